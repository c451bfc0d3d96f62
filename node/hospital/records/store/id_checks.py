"""Tells a lost record from another resource of the same kind, day and length (docs/spec/records.md, Blob ids).

A record's blob id is in its pointer, so it outlasts the loss of the store. It ends with a short check of the sender's
id for the resource. Without the member's key of names, all of it looks random.
"""

from collections.abc import Callable

from nacl.utils import random

from caretrace.keys.encryption import BLOB_ID_BYTES

_MARK_BYTES = 3
_CHECK_BYTES = 2
_RANDOM_BYTES = BLOB_ID_BYTES - _MARK_BYTES - _CHECK_BYTES

KeyedDigest = Callable[[str], str]


def new_blob_id(digest: KeyedDigest, resource_id: str) -> bytes:
    """Return an id for a new ciphertext. Without a ``resource_id``, it has no check."""
    return _with_check(digest, random(_RANDOM_BYTES), resource_id) if resource_id else random(BLOB_ID_BYTES)


def has_id_check(digest: KeyedDigest, blob: bytes) -> bool:
    """Tell whether a blob id was made for a resource with a stable id. Older releases made none."""
    return _with_check(digest, blob[:_RANDOM_BYTES], "")[:-_CHECK_BYTES] == blob[:-_CHECK_BYTES]


def is_blob_id_of_resource(digest: KeyedDigest, blob: bytes, resource_id: str) -> bool:
    """Tell whether a blob id was made for this resource. One in 65,536 other resources passes too."""
    return bool(resource_id) and _with_check(digest, blob[:_RANDOM_BYTES], resource_id) == blob


def is_blob_id_of_other_resource(digest: KeyedDigest, blob: bytes, resource_id: str) -> bool:
    """Tell whether a blob id has a check, and was made for another resource than this one."""
    own = _with_check(digest, blob[:_RANDOM_BYTES], resource_id)
    return bool(resource_id) and own != blob and own[:-_CHECK_BYTES] == blob[:-_CHECK_BYTES]


def _with_check(digest: KeyedDigest, start: bytes, resource_id: str) -> bytes:
    mark, check = (bytes.fromhex(digest(f"blob {start.hex()} {each}")) for each in ("", resource_id))
    return start + mark[:_MARK_BYTES] + check[:_CHECK_BYTES]
