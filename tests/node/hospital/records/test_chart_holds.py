"""A frozen file and a misfiled record are closed on every way out, at every holder, and after a restoration."""

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
import trio
from msgspec.structs import replace

from caretrace.protocol.consent import Provision
from caretrace.protocol.record import HoldRecord
from node.hospital.member.custodian import PeerUnreachableError, ReleaseRefusedError
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release.chart_holds import DIGEST_SERVICE, HOLDS, HOLDS_SERVICE, HoldExchangeRequest
from node.hospital.records.release.copies import RecordCopyError
from node.hospital.records.release.read_messages import RecordKeyRequest
from node.hospital.vault.store import ErasableRows
from node.hospital.vault.tables import Table
from tests.support.hospitals import content_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.patience import PATIENCE_S
from tests.support.small_ledger import Actor, service

PIA = Actor("pia")
BEN = Actor("ben")
WHY = ChangeAttribution(0, "Carla", "claim in doubt")


class Town:
    """Pia is north's patient. Ben of south may read, and east may add records and have copies."""

    def __init__(self, folder: Path) -> None:
        self.chain = LiveChain(folder)
        self.folder = folder
        self.chain.register(PIA)
        self.chain.enrol(BEN)
        self.chain.grant(PIA, Provision(effect="permit", members=("south",), actions=("read",), purposes=("TREAT",)))
        more = {"actions": ("correct", "share"), "purposes": ("TREAT",)}
        self.chain.grant(PIA, Provision(effect="permit", members=("east",), **more))
        self.nodes: dict[str, MemberNode] = {}
        self.north, self.east = self.start("north"), self.start("east")

    def start(self, name: str, folder: str = "") -> MemberNode:
        node = self.nodes[name] = MemberNode(name, self.folder / (folder or name), self.chain)
        node.peers.nodes = self.nodes
        return node

    async def add(self, at: str) -> bytes:
        about = RecordMetadata(patient=PIA.key, categories=("allergy",))
        return (await self.nodes[at].uploads.upload(content_of(b"Nuts"), about)).record

    def hold(self, record: bytes) -> None:
        assert self.chain.do("record.hold", HoldRecord(record), [service("east")], "east").code == "ok"

    async def read(self, record: bytes, at: str) -> str:
        request = RecordKeyRequest(self.chain.request(BEN, record), self.chain.kept.head.height)
        try:
            await self.nodes[at].key_release.key("south", request)
        except ReleaseRefusedError as error:
            return error.code
        return "ok"


@pytest.fixture
def town(tmp_path: Path) -> Iterator[Town]:
    made = Town(tmp_path)
    yield made
    made.chain.close()


async def test_a_freeze_by_the_patients_hospital_closes_all_hospitals_records_until_it_ends(town: Town) -> None:
    own = await town.add("north")
    other = await town.add("east")

    await town.north.chart_holds.freeze(PIA.key, WHY)
    assert await town.read(own, "north") == "file.frozen"
    await town.north.chart_holds.step()
    assert await town.read(other, "east") == "file.frozen"
    assert [sorted(each.owed_to) for each in town.north.chart_holds.frozen_charts()] == [["south", "west"]]
    assert [each.cause for each in town.east.chart_holds.frozen_charts()] == [None], "the reason stays at north"

    await town.north.chart_holds.freeze(PIA.key, WHY, is_frozen=False)
    await town.north.chart_holds.step()
    assert [await town.read(own, "north"), await town.read(other, "east")] == ["ok", "ok"]


async def test_another_hospital_closes_only_what_it_has_itself(town: Town) -> None:
    own = await town.add("north")
    other = await town.add("east")

    await town.east.chart_holds.freeze(PIA.key, WHY)
    await town.east.chart_holds.mark_misfiled([own], 1, None)
    await town.east.chart_holds.step()

    assert [await town.read(own, "north"), await town.read(other, "east")] == ["ok", "file.frozen"]


async def test_a_misfiled_record_closes_at_the_holder_of_a_copy_and_no_new_copy_leaves(town: Town) -> None:
    copied = await town.add("north")
    wanted = await town.add("north")
    town.hold(copied), town.hold(wanted)
    await town.east.record_copies.fetch(copied)

    for record in (copied, wanted):
        await town.north.chart_holds.mark_misfiled([record], 1, None)
    await town.north.chart_holds.step()

    assert await town.read(copied, "east") == "record.misfiled"
    with pytest.raises(RecordCopyError, match="another patient"):
        await town.east.record_copies.fetch(wanted)


async def test_a_home_without_its_closures_gets_them_back_from_another_member(town: Town, monkeypatch) -> None:
    monkeypatch.setattr("node.hospital.records.release.chart_holds.PAGE_LENGTH", 1)
    monkeypatch.setattr("node.hospital.records.release.chart_holds.START_WAIT_S", PATIENCE_S)
    record = await town.add("north")
    await town.north.chart_holds.freeze(PIA.key, WHY)
    await town.north.chart_holds.mark_misfiled([record], 1, None)
    await town.north.chart_holds.step()

    restored = town.start("north", "restored").chart_holds
    async with trio.open_nursery() as nursery:
        nursery.start_soon(restored.step)
        await restored.wait_for_others()

        assert (len(restored.freezes(PIA.key)), restored.is_misfiled(record)) == (1, True)


async def test_a_damaged_freeze_keeps_the_file_closed_until_another_member_returns_it(town: Town) -> None:
    record = await town.add("north")
    await town.north.chart_holds.freeze(PIA.key, WHY)
    await town.north.chart_holds.step()
    ErasableRows(town.north.store, "closure").put(PIA.key, b"not sealed")

    assert await town.read(record, "north") == "record.damaged"
    await town.start("north").chart_holds.step()
    assert await town.read(record, "north") == "file.frozen"


async def test_no_member_ends_another_ones_freeze_and_an_old_word_does_not_return(town: Town) -> None:
    closures = town.north.chart_holds
    await closures.freeze(PIA.key, WHY)
    (frozen,) = (each.signed for each in closures.freezes(PIA.key))
    forged = replace(frozen, closure=replace(frozen.closure, count=0, time_ms=frozen.closure.time_ms + 1))

    await HOLDS_SERVICE.request(town.east.peers, "north", HoldExchangeRequest((forged,), 0))
    assert closures.freezes(PIA.key)
    await closures.freeze(PIA.key, WHY, is_frozen=False)
    await HOLDS_SERVICE.request(town.east.peers, "north", HoldExchangeRequest((frozen,), 0))
    assert not closures.freezes(PIA.key)


async def test_a_start_and_a_new_freeze_read_no_more_with_ten_times_the_holds(town: Town) -> None:
    async def count_reads(more: int) -> int:
        await town.nodes["north"].chart_holds.freeze(PIA.key, WHY, is_frozen=False)
        for _ in range(more):
            await town.nodes["north"].chart_holds.mark_misfiled([await town.add("north")], 1, None)
        for node in town.nodes.values():
            node.chart_holds.rescan()
            await node.chart_holds.step()
        with patch.object(Table, "decode", autospec=True, side_effect=Table.decode) as decode:
            north = town.start("north").chart_holds
            east = town.start("east").chart_holds
            await east.step()
            await north.step()
            await north.freeze(PIA.key, WHY)
            await north.step()
            assert len(east.frozen_charts()) == 1
        return sum(call.args[0] is HOLDS for call in decode.call_args_list)

    await town.north.chart_holds.freeze(PIA.key, WHY)

    assert await count_reads(2) == await count_reads(18)


async def test_a_hold_that_the_stored_summary_lacks_is_listed_and_sent_after_a_kill(town: Town) -> None:
    """An older release leaves such a summary too."""
    for is_frozen in (True, False):
        await town.north.chart_holds.freeze(PIA.key, WHY, is_frozen=is_frozen)
        await town.north.chart_holds.step()
    await town.north.chart_holds.freeze(PIA.key, WHY)

    north = town.start("north").chart_holds
    await north.step()

    assert (len(north.frozen_charts()), len(town.east.chart_holds.frozen_charts())) == (1, 1)


async def test_a_lost_hold_returns_at_a_start_and_a_damaged_one_without_it(town: Town) -> None:
    record = await town.add("north")
    rows = ErasableRows(town.north.store, "closure")
    await town.north.chart_holds.freeze(PIA.key, WHY)
    await town.north.chart_holds.step()

    rows.put(PIA.key, b"not encrypted")
    assert await town.read(record, "north") == "record.damaged"
    town.north.chart_holds.rescan()
    await town.north.chart_holds.step()
    assert await town.read(record, "north") == "file.frozen"

    rows.remove(PIA.key)
    await town.start("north").chart_holds.step()
    assert await town.read(record, "north") == "file.frozen"


async def test_holds_are_fetched_from_a_release_that_compares_no_digests(town: Town) -> None:
    async def refuse_digests(member: str, name: str, *rest, request=town.east.peers.request) -> bytes:
        if name == DIGEST_SERVICE.name:
            raise PeerUnreachableError("no such service")
        return await request(member, name, *rest)

    await town.north.chart_holds.freeze(PIA.key, WHY)
    with patch.object(town.east.peers, "request", refuse_digests):
        await town.east.chart_holds.step()

    assert town.east.chart_holds.is_frozen(PIA.key)
