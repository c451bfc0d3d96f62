"""A node reads only new tombstones and rows, and still loses no restriction with an old, lost or damaged file."""

import shutil
import sqlite3
from collections import Counter
from contextlib import closing
from functools import partial
from unittest.mock import Mock

import pytest

from node.hospital.people import linked_charts, tombstone_replay
from node.hospital.people.linked_charts import ChartRelationStore, StoredChartRelations
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.protections import PatientProtections
from node.hospital.people.tombstone import TombstoneCipher
from node.hospital.people.unclaimed import RegistrationOptOut
from node.hospital.vault import store, tombstones
from node.hospital.vault.errors import VaultFullError
from node.hospital.vault.tombstones import FILE, TombstoneFile
from tests.support.hospitals import Hospitals
from tests.support.live_node import MemberNode
from tests.support.store_damage import damage_row

STORE = ("vault", "datakeys")


def chart(person: int, place: int = 0) -> bytes:
    return person.to_bytes(31) + bytes([place])


def mrn(person: int) -> str:
    return f"urn:north|{person + 1}"


class Town(Hospitals):
    @property
    def relations(self) -> ChartRelationStore:
        return ChartRelationStore(self.north.data_keys)

    async def restrict(self, *people: int) -> None:
        """Give each an objection, a protection, a match and two MRN moves, as if a crash came before the tombstones."""
        for each in people:
            self.north.registrar.objections.add(RegistrationOptOut(mrn(each), ChangeAttribution(1, "desk", "")))
            self.north.protections.set_flags([mrn(each)], {"VIP": True})
            self.relations.add_source(chart(each), chart(each, 9))
            for place in range(3):
                cause = ChangeAttribution(place, "desk", "")
                await self.north.mrn_index.link(chart(each, place), [mrn(each)], cause)

    def restrictions(self, person: int) -> list[bool]:
        return [
            bool(self.north.registrar.objections.find([mrn(person)])),
            self.north.protections.policy_for([mrn(person)]) == "closed",
            chart(person, 9) in self.relations.relations(chart(person)).namesakes,
            self.north.mrn_index.owner(mrn(person)) == chart(person, 2),
        ]

    async def restart(self) -> None:
        self.north.store.close()
        self.north = MemberNode("north", self.north.folder, self.chain, is_starting=True)
        self.north.peers.nodes = {"south": self.south}
        for worker in (self.north.patient_erasure, self.north.patient_erasure.exchange, self.north.patient_erasure):
            await worker.step()
        assert self.north.patient_erasure.replayed.is_set()
        await self.north.chart_matcher.pending_jobs()

    async def idle_round(self) -> None:
        for worker in (self.north.patient_erasure, self.north.patient_erasure.exchange):
            worker.rescan()
            await worker.step()

    def copy_home(self) -> None:
        shutil.copytree(self.north.folder, self.north.folder.with_name("copy"))

    def roll_back(self, *names: str) -> None:
        self.north.store.close()
        for name in names:
            if (path := self.north.folder / name).is_dir():
                shutil.rmtree(path)
            (self.north.folder.with_name("copy") / name).replace(path)

    def change_file(self, statement: str) -> None:
        with closing(sqlite3.connect(self.north.folder / FILE)) as file, file:
            file.execute(statement)

    def kept_at_south(self) -> int:
        return len(TombstoneFile(self.south.folder).ids("north"))


@pytest.fixture
def town(tmp_path):
    made = Town(tmp_path)
    yield made
    made.chain.close()


@pytest.fixture
def work(monkeypatch):
    """Counts decrypted rows and tombstones, and SQLite's steps at all members."""
    counts = Counter()
    connect = sqlite3.connect
    decrypt_row = store.decrypt_row
    decrypt = TombstoneCipher.decrypt

    def counting_connect(*given, **named):
        connection = connect(*given, **named)
        connection.set_progress_handler(lambda: counts.update(["steps"]), 10)
        return connection

    monkeypatch.setattr(sqlite3, "connect", counting_connect)
    monkeypatch.setattr(store, "decrypt_row", lambda *given: counts.update(["rows"]) or decrypt_row(*given))
    monkeypatch.setattr(TombstoneCipher, "decrypt", lambda *given: counts.update(["tombstones"]) or decrypt(*given))
    monkeypatch.setattr(store, "ROWS_AT_ONCE", 10)
    monkeypatch.setattr(tombstones, "UNSAVED_ROWS_MAX", 10)
    monkeypatch.setattr(tombstone_replay, "SWEEP_ROWS", 15)
    monkeypatch.setattr(linked_charts, "SWEEP_ROWS", 15)
    return counts


@pytest.mark.slow
async def test_ten_times_the_history_adds_no_work_to_a_start_an_idle_round_or_a_new_restriction(work, town):
    async def restrict(person):
        await town.north.patient_erasure.record_objection([mrn(person)], "desk", is_withdrawn=False)
        await town.restrict(person)
        town.relations.record_move(chart(person - 1, 9), chart(person - 1, 8))
        await town.north.patient_erasure.step()

    costs = []
    for people in (range(20), range(21, 200)):
        await town.restrict(*people)
        await town.restart()
        await town.restart()
        # Each pass of the background check begins again, so that both rounds are full ones.
        for kind in ("tombstones", "objection", "protected", "moved", "otherfiles", "chart relation indexes"):
            town.north.store.set_metadata(f"swept {kind}", None)
        costs.append(cost := Counter())
        for name, act in {
            "start": town.restart,
            "idle": town.idle_round,
            "new": partial(restrict, people.stop),
        }.items():
            work.clear()
            await act()
            cost.update({(name, what): count for what, count in work.items()})

    small, large = costs
    assert {key: (small[key], count) for key, count in large.items() if count > 1.5 * small[key]} == {}
    assert (large["start", "tombstones"], town.kept_at_south()) == (0, 201 * 5 + 2)


@pytest.mark.parametrize("names", [STORE, (FILE,), (*STORE, FILE)], ids=["store", "file", "machine"])
async def test_a_rollback_loses_no_restriction(town, monkeypatch, names):
    monkeypatch.setattr(tombstones, "PAGE_ROWS", 1)
    await town.restrict(0)
    await town.north.mrn_index.link(chart(1), [mrn(1)])
    await town.restart()
    town.copy_home()
    await town.restrict(1)
    await town.north.patient_erasure.record_objection([mrn(0)], "desk", is_withdrawn=True)
    await town.restart()

    town.roll_back(*names)
    await town.restart()

    assert (town.restrictions(0), town.restrictions(1)) == ([False, True, True, True], [True] * 4)


async def test_tombstones_that_only_a_rolled_back_file_had_are_made_again(town):
    await town.restrict(0)
    await town.restart()
    town.copy_home()
    town.north.peers.nodes = {}
    await town.restrict(1)
    await town.north.patient_erasure.step()

    town.roll_back(FILE)
    await town.restart()

    assert town.kept_at_south() == 10


@pytest.mark.parametrize("noticed_by", [Town.restart, Town.idle_round])
async def test_a_lost_file_is_fetched_and_fills_no_quota_with_duplicates(town, noticed_by):
    await town.restrict(*range(21))
    await town.restart()

    (town.north.folder / FILE).unlink()
    await noticed_by(town)

    assert len(TombstoneFile(town.north.folder).ids("north")) == town.kept_at_south() == 21 * 5


async def test_an_interrupted_replay_is_repeated(town, monkeypatch):
    await town.north.mrn_index.link(chart(0), [mrn(0)])
    town.copy_home()
    await town.restrict(0)
    await town.restart()
    town.roll_back(*STORE)
    with monkeypatch.context() as patch:
        patch.setattr(PatientProtections, "merge", Mock(side_effect=VaultFullError("the disk is full")))
        with pytest.raises(VaultFullError):
            await town.restart()
    assert not all(town.restrictions(0))

    await town.restart()

    assert all(town.restrictions(0))


async def test_a_damaged_row_delays_only_its_own_tombstone(town, caplog):
    town.relations.add_source(chart(0), chart(0, 8))
    await town.north.mrn_index.link(chart(0), [mrn(0)])
    town.copy_home()
    await town.restrict(0)
    await town.restart()
    town.roll_back(*STORE)
    damage_row(town.north.store.place, f"otherfiles-{chart(0).hex()}")

    await town.restart()
    assert "damaged rows block 2 tombstones" in caplog.text
    town.north.data_keys.rows("otherfiles").remove(chart(0))
    assert town.restrictions(0) == [True, True, False, True]
    await town.restart()

    assert all(town.restrictions(0))


async def test_the_background_check_repairs_silent_losses_in_the_store_and_in_the_file(town, monkeypatch):
    monkeypatch.setattr(tombstone_replay, "SWEEP_ROWS", 2)
    await town.restrict(0)
    await town.restart()
    town.north.data_keys.rows("otherfiles").remove(chart(0))
    town.change_file("UPDATE tombstones SET content = zeroblob(592) WHERE rowid = 1")

    for _ in range(4):
        await town.idle_round()

    assert (town.restrictions(0), town.kept_at_south()) == ([True] * 4, 6)


async def test_a_copied_objection_remains_after_a_restart_when_another_copy_is_withdrawn(town):
    for origin in ("7", "8"):
        await town.north.patient_erasure.record_objection([mrn(0)], "desk", is_withdrawn=False, origin=origin)
    town.change_file("UPDATE checkpoints SET content = substr(content, 2)")
    await town.restart()

    await town.north.patient_erasure.record_objection([mrn(0)], "desk", is_withdrawn=True, origin="7")

    assert town.north.registrar.objections.find([mrn(0)]).origin == "8"


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_indexed_and_newer_charts_are_found_for_a_move_and_for_a_start(town, is_damaged):
    old = chart(9)
    new = chart(8)
    known = StoredChartRelations(namesakes=(old,), former=frozenset({(chart(7), "south")}))
    town.relations.change(chart(0), lambda _: known)
    await town.restart()
    town.relations.change(chart(1), lambda _: known)
    if is_damaged:
        for name in (f"matchedby-{old.hex()}", f"peerwork-{chart(0).hex()}"):
            damage_row(town.north.store.place, name)

    assert sorted(await town.north.chart_matcher.pending_jobs()) == [chart(0), chart(1)]
    town.relations.record_move(old, new)

    assert [town.relations.relations(chart(each)).namesakes for each in (0, 1)] == [(old, new)] * 2


async def test_the_background_check_adds_lost_index_entries_and_removes_outdated_ones(town, monkeypatch):
    for module in (linked_charts, tombstone_replay):
        monkeypatch.setattr(module, "SWEEP_ROWS", 1)
    old = chart(9)
    new = chart(8)
    waiting = StoredChartRelations(former=frozenset({(chart(7), "south")}))
    for each in range(3):
        town.relations.change(chart(each), lambda _: waiting)
    for each in range(2):
        town.relations.add_source(chart(each), old)
    await town.restart()
    marks = town.north.data_keys.rows("peerwork")
    marks.remove(chart(0))
    damage_row(town.north.store.place, f"peerwork-{chart(1).hex()}")
    town.north.data_keys.rows("matchedby").remove(old)
    town.relations.change(chart(2), lambda _: StoredChartRelations())

    for _ in range(4):
        await town.idle_round()
    town.relations.record_move(old, new)

    assert sorted(dict(marks.items())) == [chart(0), chart(1)]
    assert [town.relations.relations(chart(each)).namesakes for each in (0, 1)] == [(old, new)] * 2
