"""The options that state the terms of a study or of a research rule, in DUO and MONDO."""

import re
from collections.abc import Callable, Sequence
from typing import Any

import click

from caretrace.client.errors import CareTraceError, Exit
from caretrace.protocol.study import (
    MODIFIERS,
    PERMISSIONS,
    TERMS,
)
from cli.layout import is_brief
from cli.options import with_options

_SHORT = {short: code for code, (short, _) in TERMS.items()}
_MONDO = re.compile(r"MONDO:\d{7}", re.ASCII)


def _short_terms(codes: Sequence[str]) -> str:
    return ", ".join(TERMS[code][0] for code in codes)


_permission_option = click.option(
    "--permission", metavar="TERM", required=True, help=f"Kind of research: {_short_terms(PERMISSIONS)}, or a DUO code."
)
_disease_option = click.option("--disease", "diseases", metavar="MONDO", multiple=True, help="With DS: MONDO:0005148.")
_modifier_option = click.option(
    "--modifier", "modifiers", metavar="TERM", multiple=True, help=f"{_short_terms(MODIFIERS)}, or a DUO code."
)
_category_option = click.option(
    "--category", "categories", metavar="CODE", multiple=True, help="Category of records that the study reads."
)


def duo_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that describe research in terms of DUO to a command."""
    return with_options(function, _permission_option, _disease_option, _modifier_option, _category_option)


def parse_duo_term(text: str) -> str:
    """Return the DUO code for a code or a short form; the ledger decides whether it is allowed here.

    Raises:
        CareTraceError: DUO has no such term.
    """
    code = _SHORT.get(text.upper(), text)
    if code not in TERMS:
        hint = f"one of {', '.join(_SHORT)}, or a code such as DUO:0000042"
        raise CareTraceError("duo.unknown", f"there is no DUO term {text}", exit_code=Exit.USAGE, hint=hint)
    return code


def describe_duo_term(term: str) -> str:
    """Return what a DUO term means. It begins with its code, as in ``DUO:0000006 HMB``; an unknown one stays."""
    known = TERMS.get(term.partition(" ")[0])
    return known[1] if known else term


def format_duo_cell(term: str) -> str:
    """Return a DUO term for a table that pipes get too: in words only if ``is_brief``."""
    return describe_duo_term(term) if is_brief() else term


def parse_mondo_term(text: str) -> str:
    """Check the form of a MONDO term.

    Raises:
        CareTraceError: it does not have this form.
    """
    if not _MONDO.fullmatch(text):
        detail = f"{text} is not a MONDO term"
        raise CareTraceError("duo.diseases", detail, exit_code=Exit.USAGE, hint="seven digits, such as MONDO:0005148")
    return text
