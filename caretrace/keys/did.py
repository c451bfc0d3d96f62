"""Identifiers made from keys: ``did:key`` of an Ed25519 key, as text and as the 32 raw bytes on the ledger.

The text is ``did:key:z`` and base58btc of the multicodec prefix 0xed01 with the key (W3C did:key method, 3.1). A DID
stays the same when its person's keys are replaced: the ledger says which keys are valid for it.

Tables print a *short DID*, such as ``did:haXg..FcbDix``. Its beginning lets a node find the person in its sorted index.
Its end is the code that the pages show.
"""

import re
from functools import lru_cache

from base58 import b58decode, b58decode_int, b58encode

_PREFIX = "did:key:z"
_ED25519 = b"\xed\x01"
_KEY_BYTES = 32
_TEXT_LENGTH_MAX = 64
_COMMON_START = "did:key:z6Mk"
_OTHER_DIGITS = 44
_SHORT = re.compile(r"did:([1-9A-HJ-NP-Za-km-z]{4})\.\.[1-9A-HJ-NP-Za-km-z]{6}")


class DidError(ValueError):
    """A text is not the ``did:key`` of an Ed25519 key."""

    code = "did.malformed"


@lru_cache(maxsize=1024)
def encode_did(key: bytes) -> str:
    """Return the DID of a raw Ed25519 public key."""
    assert len(key) == _KEY_BYTES, "a DID names an Ed25519 key of 32 bytes"
    return _PREFIX + b58encode(_ED25519 + key).decode()


def parse_did(text: str) -> bytes:
    """Return the raw Ed25519 public key that a DID is made from.

    Raises:
        DidError: another method, another kind of key, or another spelling than the standard one.
    """
    if is_short_did(text):
        raise DidError(f"{text} is shortened, and the whole DID is needed here; --json shows it")
    if not text.startswith(_PREFIX) or len(text) > _TEXT_LENGTH_MAX:
        raise DidError("a DID here begins with did:key:z and names an Ed25519 key")
    try:
        key = b58decode(text.removeprefix(_PREFIX)).removeprefix(_ED25519)
    except ValueError:
        raise DidError("the text has a character that is not valid in base58btc") from None
    if len(key) != _KEY_BYTES or encode_did(key) != text:
        raise DidError("not the did:key of an Ed25519 key")
    return key


def is_did(text: str) -> bool:
    """Return whether a text is meant as a DID, well-formed or not, and not as a name."""
    return text.startswith("did:")


def shorten_did(did: str) -> str:
    """Return the short form of a whole DID."""
    return f"did:{did.removeprefix(_COMMON_START)[:4]}..{did[-6:]}"


def is_short_did(text: str) -> bool:
    """Return whether a text has the form of a short DID."""
    return _SHORT.fullmatch(text) is not None


def key_range_of(short_did: str) -> tuple[int, int]:
    """Return the lowest and the highest key, as numbers, whose DID can begin like a short one."""
    found = _SHORT.fullmatch(short_did)
    assert found, "the caller has checked the form"
    first_key = int.from_bytes(_ED25519 + bytes(_KEY_BYTES))
    start = _COMMON_START.removeprefix(_PREFIX)
    low, high = (b58decode_int(start + found[1].ljust(_OTHER_DIGITS, digit)) - first_key for digit in "1z")
    return max(low, 0), min(high, 256**_KEY_BYTES - 1)
