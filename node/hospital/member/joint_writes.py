"""Lets the writes of several tasks share one commit of the custody store, and so one sync."""

from collections.abc import Callable, Sequence
from typing import cast

import trio

from node.hospital.member.batching import RequestBatcher
from node.hospital.member.threads import in_thread
from node.hospital.member.waves import is_in_wave
from node.hospital.vault.store import CustodyStore

type _Write = Callable[[], object]


class JointWriter:
    """Makes one kind of write. A commit is synced as its first writer wants it, so all must want the same."""

    def __init__(self, store: CustodyStore) -> None:
        self._store = store
        self._batcher = RequestBatcher[_Write, object]()

    async def write[T](self, function: Callable[[], T]) -> T:
        """Call a function in a transaction, and return after the commit. If it fails, the others are still written.

        It must be quick, and change only rows. No lock that it takes lasts until the commit.
        """
        with trio.CancelScope(shield=True):  # Another task may write it, and then its caller must know.
            # A task that is no rider of a wave does not wait for that wave's commit.
            result = await self._batcher.ask(is_in_wave(), function, lambda all_: in_thread(self._write_all, all_))
        if isinstance(result, Exception):
            raise result
        return cast("T", result)

    def _write_all(self, functions: Sequence[_Write]) -> dict[_Write, object]:
        results = dict[_Write, object]()
        with self._store.transaction():
            for function in functions:
                try:
                    with self._store.savepoint():
                        results[function] = function()
                except Exception as error:  # noqa: BLE001 - its own task raises it
                    results[function] = error
        return results
