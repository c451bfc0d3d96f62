"""Lets requests that follow each other closely, such as the searches of one chart, share what they look up."""

from collections.abc import Callable, Hashable
from typing import NamedTuple, cast

from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.vault.store import CustodyStore


class _Moment(NamedTuple):
    writes: int
    height: int
    time_s: int


class SharedLookups:
    """Keeps results until the next write to the store, the next block, or the next second.

    Never use it for a release decision, or for anything that must be erasable: an old result stays until the next call.
    """

    def __init__(self, context: MemberContext, store: CustodyStore) -> None:
        self._context = context
        self._store = store
        self._moment: _Moment | None = None
        self._results = dict[Hashable, object]()

    async def get[*Arguments, T](
        self, look_up: Callable[[*Arguments], T], *arguments: *Arguments, reads_only: bool = True
    ) -> T:
        """Like ``in_thread``, for a function of only the store, the ledger and the time. Do not change its result."""
        now = _Moment(self._store.writes, self._context.ledger.head.height, self._context.wall_ms() // 1000)
        if now != self._moment:
            self._moment = now
            self._results = {}
        # A result belongs to the moment at which its lookup began.
        results = self._results
        key = (look_up, arguments)
        if key not in results:
            results[key] = await in_thread(look_up, *arguments, reads_only=reads_only)
        return cast("T", results[key])
