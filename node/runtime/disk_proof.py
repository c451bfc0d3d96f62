"""Proves by synced writes that this machine still has the disk of its vote log.

A cluster manager takes the disk from a machine before it starts the node on another one. If the first machine wakes up,
its reads still come from memory. Only a write that reaches the disk tells it that it was replaced.
"""

import errno
import os
import weakref
from pathlib import Path

import trio

FILE_NAME = "alive"
EVERY_S = 2.0
SILENT_S = 10.0
_ANSWERS = (errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE)
"""These errors do not mean that the disk is gone, and other components of the node report them."""


class DiskHeartbeat:
    """Writes one byte to a file, before each connection with a member and every few seconds."""

    def __init__(self, data: Path) -> None:
        self._path = data / FILE_NAME
        self._file = -1
        # A disk that hangs takes one thread, and busy threads of other components do not look like such a disk.
        self._thread = trio.CapacityLimiter(1)
        self._waiting_since_s: float | None = None

    @property
    def problem(self) -> str:
        """Why the node should move to another machine; empty while the disk responds."""
        waited_s = 0 if self._waiting_since_s is None else trio.current_time() - self._waiting_since_s
        return f"the disk of {self._path.parent} has not answered for {waited_s:.0f} s" if waited_s > SILENT_S else ""

    async def prove(self) -> None:
        """Return when a write that began after this call is on the disk.

        Raises:
            OSError: the disk refuses it.
        """
        if self._waiting_since_s is None:
            self._waiting_since_s = trio.current_time()
        await trio.to_thread.run_sync(self._write, limiter=self._thread, abandon_on_cancel=True)  # type: ignore[call-arg]  # The types are of an older trio.
        self._waiting_since_s = None

    async def run(self) -> None:
        """Repeat the synced write until cancelled. A failure stops the node."""
        while True:
            await self.prove()
            await trio.sleep(EVERY_S)

    def _write(self) -> None:
        try:
            if self._file < 0:
                self._file = os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600)
                weakref.finalize(self, os.close, self._file)
            os.pwrite(self._file, b"\n", 0)
            os.fdatasync(self._file)
        except OSError as error:
            if error.errno not in _ANSWERS:
                raise OSError(error.errno, error.strerror, str(self._path)) from None
