"""Kills a process at a chosen step of its work on the disk."""

import os
import signal
import sys
import traceback
import warnings
from collections.abc import Callable

_STEPS = frozenset(
    {"pwrite", "write", "fsync", "fdatasync", "sync", "unlink", "rename", "replace", "link", "mkdir", "rmdir"}
    | {"executemany", "executescript", "commit", "__exit__"}
)


def killed_at_step(step: int, work: Callable[[Callable[[], None]], None]) -> int:
    """Run ``work`` in a child, which gets SIGKILL before its ``step``-th write, sync, rename, removal or commit.

    ``work`` gets a function by which it confirms progress. Return how often it has called that.
    """
    reading, writing = os.pipe()
    # The other threads of a test process are idle, and the child ends without returning.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        pid = os.fork()
    if not pid:
        left = step

        def count(_frame: object, event: str, function: object) -> None:
            nonlocal left
            if event == "c_call" and function.__name__ in _STEPS and not (left := left - 1):
                os.kill(os.getpid(), signal.SIGKILL)

        try:
            sys.setprofile(count)
            work(lambda: os.writev(writing, [b"."]))
        except BaseException:  # noqa: BLE001 - the parent reports it
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    os.close(writing)
    _, status = os.waitpid(pid, 0)
    assert os.waitstatus_to_exitcode(status) in (0, -signal.SIGKILL), "the work has failed by itself"
    with open(reading, "rb") as confirmations:
        return len(confirmations.read())
