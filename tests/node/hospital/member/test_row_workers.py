"""Copies and messages are found by blocks, rows and due times. Neither a start nor a day reads all of them."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import AsyncMock, patch

import pytest

import node.hospital.records.release.copies
from caretrace.protocol.consent import Exclude, Period, Revoke
from caretrace.protocol.people import ChooseMember, Delegate
from caretrace.protocol.record import HoldRecord, RequestErasure, TakeBackCopy
from node.hospital.member import row_worker
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.messages import announcements
from node.hospital.messages.store import PrivateMessageDetails, StoredMessage
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store import erasure
from node.hospital.vault import store
from tests.support.fixtures.registrations_fixtures import first_block_after
from tests.support.governance_ledger import merge
from tests.support.hospitals import PIA, Hospitals, content_of, erasures_of
from tests.support.live_node import MemberNode
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.store_damage import damage_row
from tests.support.story import DAY_S


class Network(Hospitals):
    """East has the copies and the messages of north's patients. It sees blocks only when it starts."""

    async def start(self, retain_years: int = 0) -> None:
        peers = self.east.peers.nodes
        self.east = MemberNode("east", self.east.folder, self.chain, retain_years=retain_years)
        self.east.peers.nodes = peers
        copies = self.east.copy_consents
        self.chain.followers.clear()
        self.east.messaging.announcements.on_connected("north")
        for worker in (copies, self.east.messaging.announcements) * 2:
            await worker.step()
            self.chain.wait(61)

    async def copy(self, patient: Actor = PIA, **criteria: object) -> bytes:
        about = RecordMetadata(patient=patient.key, categories=("note",))
        record = (await self.north.uploads.upload(content_of(b"note"), about)).record
        sharing = provision(members=("east",), actions=("share",), purposes=("TREAT",), **criteria)
        self.consent = self.chain.grant(patient, sharing)
        self.chain.do("record.hold", HoldRecord(record), [service("east")], "east")
        await self.east.record_copies.fetch(record)
        return record

    async def write(self, patient: Actor = PIA, author: bytes = b"") -> None:
        kind = "complaint" if author else "recall"
        details = PrivateMessageDetails()
        message = StoredMessage(id=bytes(16), kind=kind, time_ms=1, details=details, author=author)
        await self.east.messaging.store.add(patient.key, message)

    def exclude_east(self, **criteria: object) -> None:
        exclusion = Exclude(provision("deny", members=("east",), **criteria), False, None)
        assert self.chain.do("consent.exclude", exclusion, [PIA]).code == "ok"

    def rows(self, *kinds: str) -> list[str]:
        return [name for kind in kinds for name, _ in self.east.store.items(kind)]


async def is_announced(at: MemberNode, reader: Actor = PIA) -> bool:
    return [each.member for each in await at.messaging.announcements.senders(reader.key)] == ["east"]


@pytest.fixture
def network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Network]:
    """The sweep is off, because it would find everything in so small a store."""
    monkeypatch.setattr(row_worker, "ROWS_PER_MINUTE", 0)
    monkeypatch.setattr(node.hospital.records.release.copies, "BEGIN_EVERY_S", 0)
    made = Network(tmp_path)
    with closing(made.chain):
        yield made


@pytest.mark.slow
@pytest.mark.parametrize("add", [Network.copy, Network.write])
async def test_a_start_and_the_officers_inbox_read_no_more_rows_with_ten_times_the_patients(
    network: Network, add, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(row_worker, "ROWS_PER_MINUTE", 1)
    await network.write(author=PIA.key)
    reads = []
    for numbers in (range(4), range(4, 40)):
        for number in numbers:
            network.chain.register(patient := Actor(f"patient {number}"))
            await add(network, patient)
        await network.start()
        first_block_after(network.chain, DAY_S)
        await network.start()
        with patch.object(store, "decrypt_row", wraps=store.decrypt_row) as decrypt:
            await network.start()
            assert await network.east.messaging.store.open_counts() == {PIA.key: 1}
        reads.append(decrypt.call_count)

    assert reads[1] <= 1.5 * reads[0]


@pytest.mark.parametrize("how", ["consent ends", "exclusion begins", "queue is damaged"])
async def test_a_copy_is_destroyed_when_its_time_has_come_and_leaves_no_row(network: Network, how: str) -> None:
    then_s = network.chain.time_s + DAY_S
    record = await network.copy(period=Period(None, None if how == "exclusion begins" else then_s))
    await network.start()
    if how == "exclusion begins":
        network.exclude_east(period=Period(then_s, None))
    first_block_after(network.chain, DAY_S - 600)
    await network.start()
    assert network.east.data_keys.has(record)

    first_block_after(network.chain, 600)
    if how == "queue is damaged":
        damage_row(network.east.store.place, *network.rows("copydue"))
        await network.start()
    await network.start()

    assert network.rows("record", "copy", "copied", "copydue") == []


async def test_a_copy_that_a_law_has_kept_is_destroyed_when_that_time_ends(network: Network) -> None:
    record = await network.copy()
    network.chain.do("consent.revoke", Revoke(network.consent), [PIA])
    await network.start(retain_years=1)
    assert network.east.data_keys.has(record)

    first_block_after(network.chain, 3 * 366 * DAY_S)
    await network.start(retain_years=1)

    assert not network.east.data_keys.has(record)


@pytest.mark.parametrize("is_pruned", [False, True])
async def test_a_revocation_in_a_missed_block_destroys_a_copy(network: Network, is_pruned: bool) -> None:
    record = await network.copy()
    for _ in range(2):
        await network.start()

    network.chain.do("consent.revoke", Revoke(network.consent), [PIA])
    if is_pruned:
        network.chain.kept.history_from = network.chain.kept.head.height + 1
    await network.start()

    assert not network.east.data_keys.has(record)


async def test_the_sweep_finds_what_the_indexes_have_lost(network: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    record = await network.copy()
    await network.write(author=PIA.key)
    await network.start()
    network.east.store.erase(*network.rows("copied", "requesting"))
    await network.north.messaging.announcements.forget(PIA.key)
    network.exclude_east()

    monkeypatch.setattr(row_worker, "ROWS_PER_MINUTE", 100)
    await network.start()

    assert not network.east.data_keys.has(record)
    assert await network.east.messaging.store.open_counts() == {PIA.key: 1}
    assert await is_announced(network.north)


async def test_a_link_that_arrives_after_an_exclusion_destroys_the_copy_of_the_part(network: Network) -> None:
    whole = await network.copy()
    part = await network.copy()
    network.exclude_east(records=(whole,))
    for _ in range(2):
        await network.start()
    assert network.east.data_keys.has(part)

    await network.east.part_links.link(PIA.key, {whole: [part]})
    await network.start()

    assert not network.east.data_keys.has(part)


async def test_a_label_key_that_arrives_later_has_its_patients_copies_checked(network: Network) -> None:
    network.chain.register(dora := Actor("dora"))
    record = await network.copy()
    _ = await network.copy(dora)
    for _ in range(2):
        await network.start()

    await network.east.label_keys.keep(PIA.key, b"k" * 32)
    with patch.object(erasure, "must_destroy_copy", wraps=erasure.must_destroy_copy) as decide:
        await network.start()

    assert [call.args[2] for call in decide.call_args_list] == [record]


async def test_retained_records_are_read_again_only_when_their_time_ends(network: Network) -> None:
    worker = erasures_of(network.east, retain_years=1)
    records = [await network.copy() for _ in range(5)]
    reads = []
    for record in records:
        network.chain.do("record.request_erasure", RequestErasure(record), [PIA])
        with patch.object(erasure, "load_pending_erasure_at", wraps=erasure.load_pending_erasure_at) as load:
            for _ in range(3):
                await worker.do()
        reads.append(load.call_count)
    assert all(map(network.east.data_keys.has, records))

    first_block_after(network.chain, 3 * 366 * DAY_S)
    await worker.do()

    assert reads == [2] * 5
    assert not any(map(network.east.data_keys.has, records))


@pytest.mark.parametrize("is_block_skipped", [False, True])
async def test_a_request_that_takes_the_place_of_a_retained_one_is_answered(
    network: Network, is_block_skipped: bool
) -> None:
    chain = network.chain
    first = await network.copy()
    second = await network.copy()
    worker = erasures_of(network.east, retain_years=1)
    chain.do("record.take_back", TakeBackCopy(first, "east"), [PIA])
    assert [await worker.do(), await worker.do()] == [False, True]

    with patch.object(chain, "followers", [] if is_block_skipped else chain.followers):
        assert chain.do("record.hold", HoldRecord(first), [service("east")], "east").code == "ok"
    chain.do("record.take_back", TakeBackCopy(second, "east"), [PIA])

    assert [await worker.do(), await worker.do()] == [False, True]


@pytest.mark.parametrize("how", ["at once", "after a kill midway", "with an older release"])
async def test_a_hospital_that_goes_back_a_month_gets_all_announcements_when_it_connects(
    network: Network, how: str, tmp_path: Path
) -> None:
    def restart_north(source: Path, target: Path) -> None:
        network.north.store.close()
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(source, target)
        network.north = network.east.peers.nodes["north"] = MemberNode("north", network.north.folder, network.chain)

    await network.write()
    await network.start()
    restart_north(network.north.folder, tmp_path / "snapshot")
    patients = [Actor(f"patient {number}") for number in range(3)]
    for patient in patients:
        network.chain.register(patient)
        await network.write(patient)
    await network.start()
    first_block_after(network.chain, 30 * DAY_S)
    restart_north(tmp_path / "snapshot", network.north.folder)
    assert not await is_announced(network.north, patients[0])

    if how == "after a kill midway":
        with patch.object(announcements, "REPEATS_PER_TURN", 1):
            await network.start()
    elif how == "with an older release":
        network.north.messaging.announcements.watermarks.on_update = AsyncMock(side_effect=PeerUnreachableError(""))
    await network.start()

    assert all([await is_announced(network.north, patient) for patient in patients])
    assert await network.east.messaging.announcements.watermarks.is_complete_at("north") == ("older" not in how)


@pytest.mark.parametrize("how", ["move", "merger"])
async def test_a_delegates_new_hospital_learns_of_earlier_messages(network: Network, how: str) -> None:
    network.chain.register(dora := Actor("dora"))
    network.chain.do("identity.delegate", Delegate(dora.key, ("read",), network.chain.time_s + DAY_S), [PIA])
    await network.write()
    await network.start()

    if how == "move":
        network.chain.do("identity.choose_member", ChooseMember(None), [dora, service("south")], "south")
    else:
        merge(network.chain, "north", "south")
    await network.start()

    assert await is_announced(network.south, dora)


async def test_no_index_of_messages_names_a_forgotten_patient(network: Network) -> None:
    await network.write(author=PIA.key)
    await network.start()
    assert len(network.rows("requesting")) == 1

    await network.east.messaging.forget(PIA.key)

    assert network.rows("messages", "requesting") == []
