"""Options that the commands for proposals and for officers share."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from caretrace.client.errors import usage_error
from caretrace.client.wallet import load_organisation_key
from caretrace.keys.did import is_did, parse_did
from caretrace.keys.hardware_token import is_token_uri
from caretrace.paths import is_file
from caretrace.protocol.members import (
    OFFICERS_MAX,
    Officers,
)
from caretrace.protocol.signatures import is_sound_signing_key


def officer_appointment_parameters(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the officers' keys, and how many of them must sign, to a command; ``parse_officers`` reads them."""
    keys = click.argument("keys", metavar="KEY...", nargs=-1, required=True)
    needed = click.option(
        "--needed", metavar="N", type=click.IntRange(1, OFFICERS_MAX), help="How many must sign.  [1 for one key]"
    )
    return keys(needed(function))


vote_force_option = click.option(
    "--force", "--despite-silent", "force", is_flag=True, help="Continue although the pre-flight check finds a risk."
)
"""``--force``, for the commands that had it under another name first."""


def parse_officers(keys: Sequence[str], needed: int | None) -> Officers:
    """Return the officers that the user has named.

    Raises:
        CareTraceError: a key is invalid or named twice, or ``needed`` does not fit the number of keys.
    """
    found = tuple(map(_public_key, keys))
    if len(set(found)) != len(found) or len(found) > OFFICERS_MAX:
        raise usage_error(f"name at most {OFFICERS_MAX} keys, and each only once")
    if (needed is None and len(found) > 1) or (needed or 1) > len(found):
        raise usage_error(f"--needed must say how many of the {len(found)} keys sign together")
    return Officers(found, needed or 1)


def _public_key(text: str) -> bytes:
    """Read a public key from its hexadecimal digits, its DID, or its key file."""
    if is_did(text):
        return parse_did(text)
    with suppress(ValueError):
        if len(key := bytes.fromhex(text)) == 32 and is_sound_signing_key(key):
            return key
    if is_token_uri(text) or is_file(Path(text)):
        return load_organisation_key(Path(text)).did
    detail = f"{text} is neither a valid public key nor a key file"
    raise usage_error(detail, "compare it with the 64 digits that caretrace key officer has shown")
