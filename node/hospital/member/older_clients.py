"""Counts the clients of older releases that still write.

No write is refused for a client's age: nothing in a request tells an old ``caretrace`` from a script, and break-glass
access must always work.
"""

import logging
from collections.abc import Callable
from pathlib import Path

import msgspec

from caretrace.keys.private_file import write_private
from caretrace.protocol.versions import FORM

log = logging.getLogger("caretrace.http")

# The operator is told of older clients only for protocol versions from this one on.
COUNTED_SINCE = 3
COUNTED_DAYS = 30
CALLERS_MAX = 10_000
_HOUR_MS = 3_600_000
_LOCAL = "local"


class _Writer(msgspec.Struct, frozen=True):
    version: int
    last_ms: int


class OutdatedClientCounter:
    """Counts the callers that have recently written with a client that does not state the newest protocol version.

    A person counts once, until they write with a current client. Callers on the node's own socket cannot be told
    apart, so they count once for each version.
    """

    def __init__(self, file: Path | None = None) -> None:
        """Begin with the callers in ``file``, where ``saving`` keeps them."""
        self._file = file
        self._writers: dict[str, _Writer] = {}
        try:
            if file is not None and file.exists():
                self._writers = msgspec.json.decode(file.read_bytes(), type=dict[str, _Writer])
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warning("the count of older clients was reset: %s: %s", file, error)
        self._saved = dict(self._writers)

    def record_write(self, caller: str, version: int, now_ms: int) -> None:
        """Count a write. ``caller`` is empty for the node's own socket."""
        caller = caller or f"{_LOCAL} {version}"
        # ``FORM`` is the newest protocol version that changed receipts and proofs. A client that has it is current.
        if version >= FORM:
            self._writers.pop(caller, None)
        elif caller in self._writers or len(self._writers) < CALLERS_MAX:
            self._writers[caller] = _Writer(version, now_ms - now_ms % _HOUR_MS)

    def count(self, version: int, now_ms: int) -> int:
        """Return how many callers of the last 30 days do not support a version."""
        return sum(each.version < min(version, FORM) and _is_counted(each, now_ms) for each in self._writers.values())

    def prepare_save(self, now_ms: int) -> Callable[[], None] | None:
        """Forget old callers, and return a blocking function that stores the others; None if nothing has changed."""
        self._writers = {name: each for name, each in self._writers.items() if _is_counted(each, now_ms)}
        file = self._file
        writers = dict(self._writers)
        if file is None or writers == self._saved:
            return None

        def save() -> None:
            write_private(file, msgspec.json.encode(writers), replace=True)
            self._saved = writers

        return save


def _is_counted(writer: _Writer, now_ms: int) -> bool:
    return now_ms - writer.last_ms < COUNTED_DAYS * 24 * _HOUR_MS
