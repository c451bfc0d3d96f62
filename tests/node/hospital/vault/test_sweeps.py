"""Background jobs read the store in parts, and continue after a restart."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from caretrace.keys.keyfile import public_key
from node.hospital.ehr.stays import history
from node.hospital.ehr.stays.history import KEPT_MS, VisitHistory, VisitHistoryStore
from node.hospital.people.key_backups import WrappedKeyBackupStore
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.store import CustodyStore, ErasableRows
from tests.support.store_damage import damage_row, store_in

NAMES = [bytes([number]) for number in range(1, 7)]
SECRET = b"s" * 32


@pytest.fixture
def store(tmp_path: Path) -> Iterator[CustodyStore]:
    with closing(store_in(tmp_path)) as opened:
        yield opened


def test_a_sweep_meets_each_intact_row_of_its_kind_once_despite_restarts(store: CustodyStore, tmp_path: Path) -> None:
    store.change({f"{kind}-{name.hex()}": b"content" for kind in ("swept", "other") for name in NAMES})
    store.close()
    damage_row(store.place, "swept-01")

    turns = []
    for _ in range(4):
        with closing(store_in(tmp_path)) as restarted:
            turns.append(ErasableRows(restarted, "swept").sweep_names(2))

    assert sorted(name for names, _ in turns[:3] for name in names) == NAMES[1:]
    assert ([has_more for _, has_more in turns], turns[3]) == ([True, True, False, True], turns[0])


def test_old_visits_expire_a_few_at_a_time_and_recent_ones_stay(
    store: CustodyStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "EXPIRY_CHECKS_AT_ONCE", 2)
    histories = VisitHistoryStore(DataKeyStore(store, public_key("sealing", SECRET), [SECRET]))
    histories.store(["a", "b", "c", "d"], VisitHistory(messages={"old": 1}))
    histories.store(["e"], VisitHistory(messages={"recent": 2}))

    kept = []
    for _ in range(3):
        histories.expire(KEPT_MS + 2)
        kept.append([mrn for mrn in "abcde" if histories.of([mrn]).messages])

    assert len(kept[0]) >= 3
    assert kept[2] == ["e"]


def test_a_start_reads_only_new_key_backups_unless_their_index_is_an_old_copy(
    store: CustodyStore, tmp_path: Path
) -> None:
    backups = WrappedKeyBackupStore(tmp_path / "key_boxes.db", store)

    def add_and_count_checked(patients: list[bytes]) -> int:
        for patient in patients:
            backups.keep(patient, "", b"list", [patient], b"")
        return len([*WrappedKeyBackupStore(backups.path, store).complete_index()])

    assert add_and_count_checked(NAMES[:4]) == 4
    old_copy = shutil.copy(backups.path, tmp_path / "old")
    assert (add_and_count_checked(NAMES[4:]), add_and_count_checked([])) == (2, 0)
    shutil.copy(old_copy, backups.path)

    assert (backups.find(NAMES[5]), add_and_count_checked([]), backups.find(NAMES[5])) == (b"", 6, b"list")
