"""Keeps a server or a share that hangs from holding up other work. Blocking, and safe for threads.

Each outside service, such as the EHR or the vault's bucket, is one ``OutsideService``.

* A call runs in one of the service's own threads. Its caller only waits, and gives up its place among the node's disk
  threads meanwhile (``while_waiting``).
* A call has no deadline here, because a large file on a slow link takes minutes. The *probe* has one: a small request
  that ``node.hospital.member.service_watch`` repeats.
* A service whose probe is overdue is *down*. All callers then get an error at once, also those who are waiting, and
  only the probe still reaches it. A call that was left in this way may yet take effect.
* A service that refuses quickly has a ``problem``, but is not down. It holds nobody up, and may still do a part of its
  work, as a read-only disk does.

Commands run no probe, so for them a service is never down.
"""

from collections.abc import Callable
from concurrent.futures import Future
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar, copy_context
from threading import Condition, Thread

THREADS_MAX = 16
CALLERS_MAX = 256
"""Each caller is a waiting thread."""

while_waiting = ContextVar[Callable[[], AbstractContextManager[object]]]("while_waiting", default=nullcontext)
"""The context in which this thread waits for an outside service."""
_inside = ContextVar[object]("inside", default=None)


class OutsideService:
    """One server or share.

    Attributes:
        name: what messages call it, such as "the EHR".
        deadline_s: how long its probe may take.
        unreachable: the error which says that no call works now.
        failure: why it could not be used when it was last tried; empty if it could.
    """

    def __init__(self, name: str, deadline_s: float, unreachable: type[Exception]) -> None:
        self.name = name
        self.deadline_s = deadline_s
        self.unreachable = unreachable
        self.failure = ""
        self._changed = Condition()
        self._why_down = ""
        self._callers = 0
        self._threads = 0

    @property
    def problem(self) -> str:
        """The text of its condition; empty while it works."""
        return self._why_down or self.failure

    @property
    def is_down(self) -> bool:
        """Whether calls fail at once."""
        return bool(self._why_down)

    def set_down(self, why: str) -> None:
        """Let all calls fail with this reason. An empty one ends that."""
        with self._changed:
            self._why_down = why
            self._changed.notify_all()

    def call[*Arguments, T](self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Call a function that waits for this service. Raise ``unreachable`` as soon as the service is down."""
        if _inside.get() is self:
            return function(*arguments)
        result = Future[T]()

        def run() -> None:
            try:
                result.set_result(self.call_directly(function, *arguments))
            except BaseException as error:  # noqa: BLE001 - the caller raises it
                result.set_exception(error)
            with self._changed:
                self._threads -= 1
                self._changed.notify_all()

        with while_waiting.get()(), self._changed:
            if self._callers == CALLERS_MAX:
                raise self.unreachable(f"{CALLERS_MAX} requests wait for {self.name} already")
            self._callers += 1
            try:
                self._wait_until(lambda: not self._why_down and self._threads < THREADS_MAX)
                # A pool would wait for its threads at the exit, and one may hang for good.
                Thread(target=copy_context().run, args=(run,), name=self.name, daemon=True).start()
                self._threads += 1
                self._wait_until(result.done)
            finally:
                self._callers -= 1
        return result.result()

    def call_directly[*Arguments, T](self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Call a function in this thread, and let its calls reach the service even if that is down."""
        with _inside.set(self):
            return function(*arguments)

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        self._changed.wait_for(lambda: condition() or self._why_down)
        if not condition():
            raise self.unreachable(self._why_down)
