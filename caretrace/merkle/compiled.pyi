from collections.abc import Callable, Mapping
from typing import Any

type _Subtrees = dict[int, tuple[bytes, bytes]]
type _Load = Callable[[int, bytes], bytes]

SOURCE: str

def digest(data: bytes | bytearray, /) -> bytes: ...
def root(leaves: bytes, /) -> bytes: ...
def make_key(word: bytes, parts: tuple[Any, ...], /) -> bytes: ...
def getter(word: bytes, decoded: Mapping[bytes, Any], default: Any, /) -> Any: ...
def entry_leaves(writes: dict[bytes, bytes | None], /) -> dict[bytes, bytes | None]: ...
def changed_subtrees(
    leaves: dict[bytes, bytes | None],
    depth: int,
    level: bytearray,
    load: _Load,
    splits: bool,
    split: Callable[[int, bytes, _Subtrees], tuple[bytes, bytes]],
    merged: Callable[[int, bytes, _Subtrees, _Load], bytes],
    changed: _Subtrees,
    /,
) -> dict[int, bytes]: ...
def changed_parents(level: bytearray, hashes: dict[int, bytes], /) -> dict[int, bytes]: ...
def set_hashes(level: bytearray, hashes: dict[int, bytes], /) -> None: ...
def stage_all(
    put: Callable[[bytes, bytes], None],
    delete: Callable[[bytes], None],
    area: bytes,
    groups: tuple[Mapping[bytes, bytes | None], ...],
    endings: tuple[bytes, ...],
    /,
) -> None: ...
def use_huge_pages() -> None: ...
