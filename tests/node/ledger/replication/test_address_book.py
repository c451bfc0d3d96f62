"""Members that move while others are away, over a network that only carries requests between those on the cable."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import cast

import pytest
import trio

from caretrace.protocol.members import NodeAddress, encode_addresses, sign_address
from caretrace.protocol.signatures import public_key_of
from node.ledger.network.peers import (
    Peer,
    PeerFaultError,
    PeerMessaging,
    PeerStatus,
    PeerUnreachableError,
)
from node.ledger.replication.peer_info import SIGN_EVERY_S, AddressBook

CHAIN = bytes(32)
OLD = ("/ip4/192.0.2.1/tcp/1",)
NEW = ("/ip4/192.0.2.1/tcp/2",)
NEWER = ("/dns/north.example/tcp/3",)


def seed(name: str) -> bytes:
    return name.encode().ljust(32, b"\x00")


class Cable:
    """Who is plugged in hears all others that are."""

    def __init__(self) -> None:
        self.nodes: dict[str, End] = {}
        self.away: set[str] = set()

    def plug(self, *names: str) -> None:
        self.away -= set(names)
        for name, node in self.nodes.items():
            for other in names:
                if other != name and name not in self.away:
                    node.connected(other)
                    self.nodes[other].connected(name)


class End:
    """What one node sees of the cable."""

    def __init__(self, name: str, cable: Cable) -> None:
        self.name = name
        self.cable = cable
        self.answer: Callable[[str, bytes], Awaitable[bytes]]
        self.connected: Callable[[str], None]
        self.dropped: list[str] = []
        cable.nodes[name] = self

    def statuses(self) -> list[PeerStatus]:
        present = [name for name in self.cable.nodes if name not in {self.name, *self.cable.away}]
        return [
            PeerStatus(name=name, connected=self.name not in self.cable.away, latency_ms=None, why="")
            for name in present
        ]

    def on_request(self, _service: str, answer: Callable[[str, bytes], Awaitable[bytes]]) -> None:
        self.answer = answer

    def on_connected(self, connected: Callable[[str], None]) -> None:
        self.connected = connected

    async def request(self, peer: str, _service: str, payload: bytes, _timeout_s: float) -> bytes:
        if {peer, self.name} & self.cable.away:
            raise PeerUnreachableError("away")
        return await self.cable.nodes[peer].answer(self.name, payload)

    def drop(self, peer: str, _reason: str) -> None:
        self.dropped.append(peer)


class Town:
    """The members of a network and their address books."""

    def __init__(self, folder: Path, *names: str) -> None:
        self.folder = folder
        self.cable = Cable()
        self.stated = {name: Peer(name, public_key_of(seed(name)), OLD) for name in names}
        self.books = {name: self.open(name) for name in names}

    def open(self, name: str) -> AddressBook:
        end = cast(PeerMessaging, End(name, self.cable))
        file = self.folder / f"{name}.addresses"
        return AddressBook(name, seed(name), CHAIN, file, lambda: tuple(self.stated.values()), end)

    def where(self, name: str, asked: str) -> tuple[str, ...]:
        return self.books[asked].locate(self.stated[name]).addresses


@pytest.fixture
def town(tmp_path: Path) -> Town:
    return Town(tmp_path, "east", "north", "south")


async def run_for(seconds: float, *books: AddressBook) -> None:
    async with trio.open_nursery() as nursery:
        for book in books:
            nursery.start_soon(book.run)
        await trio.sleep(seconds)
        nursery.cancel_scope.cancel()


async def test_two_that_moved_while_the_other_was_away_find_each_other_through_a_third(
    town: Town, autojump_clock: trio.abc.Clock
) -> None:
    town.cable.away.add("south")
    town.books["north"].advertise(NEW)
    town.cable.plug("north", "east")
    await run_for(1, *town.books.values())
    assert (town.where("north", "east"), town.where("north", "south")) == (NEW, OLD)

    town.cable.away.add("north")
    town.books["south"].advertise(NEWER)
    town.cable.plug("south")
    await run_for(1, town.books["east"], town.books["south"])
    assert town.where("north", "south") == NEW

    town.cable.away.add("south")
    town.cable.plug("north")
    await run_for(1, town.books["east"], town.books["north"])
    assert town.where("south", "north") == NEWER


async def test_an_address_that_the_members_know_is_not_announced(town: Town, autojump_clock: trio.abc.Clock) -> None:
    town.books["north"].advertise(OLD)
    await run_for(60, *town.books.values())

    assert town.books["east"].find("north") is None
    assert not (town.folder / "north.addresses").exists()


async def test_what_a_node_heard_survives_its_restart(town: Town, autojump_clock: trio.abc.Clock) -> None:
    town.books["north"].advertise(NEW)
    town.cable.plug("north", "east")
    await run_for(30, *town.books.values())

    town.books["east"] = town.open("east")

    assert town.where("north", "east") == NEW


async def test_a_restored_node_that_forgot_its_moves_is_believed_again(
    town: Town, autojump_clock: trio.abc.Clock
) -> None:
    for addresses in (NEW, NEWER):
        town.books["north"].advertise(addresses)
        town.cable.plug("north", "east", "south")
        await run_for(2 * SIGN_EVERY_S, *town.books.values())
    assert town.where("north", "east") == NEWER

    (town.folder / "north.addresses").unlink()
    town.books["north"] = town.open("north")
    town.books["north"].advertise(NEW)
    town.cable.plug("north")
    await run_for(4 * SIGN_EVERY_S, *town.books.values())

    assert town.where("north", "east") == town.where("north", "south") == NEW


async def test_a_move_signed_by_a_replaced_key_or_by_another_member_counts_for_nothing(town: Town) -> None:
    east = town.books["east"]
    stated = NodeAddress(CHAIN, "north", 7, NEW)
    elsewhere = NodeAddress(b"\x01" * 32, "north", 7, NEW)

    end = town.cable.nodes["east"]
    await end.answer("south", encode_addresses([sign_address(seed("south"), stated)]))
    await end.answer("south", encode_addresses([sign_address(seed("north"), elsewhere)]))
    assert east.find("north") is None

    await end.answer("south", encode_addresses([sign_address(seed("north"), stated)]))
    assert east.find("north") == NEW

    town.stated["north"] = Peer("north", public_key_of(seed("fresh")), OLD)
    assert east.find("north") is None
    await end.answer("south", encode_addresses([sign_address(seed("fresh"), NodeAddress(CHAIN, "north", 1, NEWER))]))
    assert east.find("north") == NEWER


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x91\x01", encode_addresses([])[:0] + b"\x90\x90"])
async def test_malformed_moves_are_a_fault_of_the_peer(town: Town, payload: bytes) -> None:
    with pytest.raises(PeerFaultError):
        await town.cable.nodes["east"].answer("south", payload)


async def test_what_is_learned_while_a_member_answers_is_passed_on_to_it(
    town: Town, autojump_clock: trio.abc.Clock
) -> None:
    east = town.cable.nodes["east"]
    north = town.cable.nodes["north"]
    answer = east.answer

    async def answer_late(peer: str, payload: bytes) -> bytes:
        await trio.sleep(1)
        return await answer(peer, payload)

    async def hear_of_a_move() -> None:
        await trio.sleep(0.5)
        moved = sign_address(seed("south"), NodeAddress(CHAIN, "south", 1, NEW))
        await north.answer("south", encode_addresses([moved]))

    east.answer = answer_late
    town.cable.away.add("south")
    town.cable.plug("east")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hear_of_a_move)
        await run_for(5, town.books["north"])

    assert town.where("south", "east") == NEW
