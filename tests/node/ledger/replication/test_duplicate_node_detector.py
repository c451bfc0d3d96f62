"""A peer tells two machines with one key from a machine that restarts."""

from collections.abc import Callable
from typing import Any, cast

import trio.testing

from node.ledger.network.peers import PeerStatus
from node.ledger.replication.peer_info import FORGET_S, DuplicateNodeDetector


class Machine:
    """One start of a node, and its only connection."""

    now_ms = 0

    def __init__(self, name: str, host: str, run: int) -> None:
        self.name = name
        self.host = host
        self.twins = DuplicateNodeDetector(bytes([run]) * 32, cast(Any, self), lambda: self.now_ms)

    def on_request(self, _service: str, answer: Any) -> None:
        self.answer = answer

    def on_connected(self, listener: Callable[[str], None]) -> None:
        self.tell_connected = listener

    def statuses(self) -> list[PeerStatus]:
        return [PeerStatus(name=self.peer.name, connected=True, host=self.peer.host)]

    async def request(self, _peer: str, _service: str, payload: bytes, _timeout_s: float) -> bytes:
        return await self.peer.answer(self.name, payload)

    async def meet(self, *peers: Machine) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.twins.run)
            for self.peer in peers:
                self.tell_connected(self.peer.name)
                await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()


async def test_restarts_and_reconnections_are_no_second_machine() -> None:
    east = Machine("east", "10.0.0.9", 0)
    runs = [Machine("north", f"10.0.0.{run}", run) for run in (1, 2, 3)]

    await east.meet(runs[0], runs[0], runs[1], runs[1], runs[2])

    assert east.twins.doubled == []
    assert [each.twins.reports for each in runs] == [{}, {}, {}]


async def test_each_of_two_machines_learns_the_address_of_the_other_until_one_stops() -> None:
    east = Machine("east", "10.0.0.9", 0)
    old = Machine("north", "10.0.0.1", 1)
    new = Machine("north", "fd00::2", 2)

    await east.meet(old, new, old, new)

    assert east.twins.doubled == ["north"]
    assert (old.twins.reports, new.twins.reports) == ({"east": "fd00::2"}, {"east": "10.0.0.1"})

    east.now_ms = new.now_ms = int(FORGET_S * 1000)
    await east.meet(new)

    assert (east.twins.doubled, new.twins.reports) == ([], {})
