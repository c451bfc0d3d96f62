"""Combines requests that arrive at the same time, such as the thirty results that an EHR opens at once."""

import math
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from typing import Generic, TypeVar

import trio

from caretrace.protocol.access import READS_MAX

Name = TypeVar("Name", bound=Hashable)
T = TypeVar("T")
Send = Callable[[Sequence[Name]], Awaitable[Mapping[Name, T]]]


class _Group(Generic[Name, T]):
    """The names in one request, and its answers; None if it was not sent."""

    def __init__(self) -> None:
        self.names: dict[Name, None] = {}
        self.answered = trio.Event()
        self.answers: Mapping[Name, T] | Exception | None = None


class _Line(Generic[Name, T]):
    """The requests with one key: the group that still accepts names, and a limit for those that are running."""

    def __init__(self, at_once: int) -> None:
        self.turns = trio.Semaphore(at_once)
        self.open: _Group[Name, T] | None = None
        self.users = 0


class Batcher(Generic[Name, T]):
    """Requests answers for names in groups. Names that arrive while requests are running go into the next one together.

    Each answer comes from a request that was sent after its caller had asked, so nobody gets an outdated answer.
    """

    def __init__(self, at_once: int = 1, names_max: int = READS_MAX, wait_s: float = math.inf) -> None:
        """Run up to ``at_once`` requests with the same key at a time, and more if a group has waited for ``wait_s``."""
        self._names_max = names_max
        self._wait_s = wait_s
        self._at_once = at_once
        self._lines: dict[Hashable, _Line[Name, T]] = {}

    async def ask(self, key: Hashable, name: Name, send: Send[Name, T]) -> T:
        """Return the answer for a name. ``send`` requests several names that were asked for with the same ``key``.

        Raises:
            Exception: the error of ``send``, for all names in its request.
            LookupError: its answers do not contain the name.
        """
        line = self._lines.setdefault(key, _Line(self._at_once))
        line.users += 1
        try:
            answers = None
            while answers is None:
                answers = await self._join(line, name, send)
        finally:
            line.users -= 1
            if not line.users:
                del self._lines[key]
        if isinstance(answers, Exception):
            raise answers
        if name not in answers:
            raise LookupError(name)
        return answers[name]

    async def _join(self, line: _Line[Name, T], name: Name, send: Send[Name, T]) -> Mapping[Name, T] | Exception | None:
        """Return the answers of the open group, or of a new one; None if the task that was to send it was cancelled."""
        group = line.open
        if group is not None and (name in group.names or len(group.names) < self._names_max):
            group.names[name] = None
            await group.answered.wait()
            return group.answers
        line.open = group = _Group()
        group.names[name] = None
        has_turn = False
        try:
            with trio.move_on_after(self._wait_s):
                await line.turns.acquire()
                has_turn = True
            if line.open is group:
                line.open = None
            group.answers = await _send_group(send, tuple(group.names))
        finally:
            if has_turn:
                line.turns.release()
            if line.open is group:
                line.open = None
            group.answered.set()
        return group.answers


async def _send_group(send: Send[Name, T], names: Sequence[Name]) -> Mapping[Name, T] | Exception:
    try:
        return await send(names)
    except Exception as error:  # noqa: BLE001 - each waiting task raises it
        return error
