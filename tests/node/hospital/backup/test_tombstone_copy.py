"""A frequent backup reads only new tombstones, and still has all of them."""

import sqlite3
from collections import Counter
from datetime import timedelta

import pytest

from node.hospital.backup.backups import create_backup
from node.hospital.vault.tombstones import FILE, TombstoneFile, tombstone_id
from node.settings.home import load_config
from tests.support.backup_home import CHAIN, NOW, Hospital, ignored
from tests.support.store_damage import flip


class North(Hospital):
    now = NOW

    def add_tombstones(self, *serials: int, member: str = "north") -> None:
        TombstoneFile(self.home.path).add(member, [b"tombstone %d" % each for each in serials])

    def back_up_changes(self, days: int = 0) -> list[str]:
        """Return the names of the damaged files."""
        self.now += timedelta(days=days, seconds=1)
        config = load_config(self.home, {})
        to = [self.identity.to_public()]
        return [*create_backup(self.home, config, CHAIN, self.backups, to, self.now, NOW, ignored, thins=True).damaged]

    def count_copied(self, member: str = "north") -> int:
        return len(TombstoneFile(self.backups.folder).of(member))


@pytest.fixture
def north(tmp_path):
    hospital = North(tmp_path)
    hospital.add_tombstones(*range(300))
    hospital.back_up_changes()
    hospital.back_up_changes()
    yield hospital
    hospital.book.close()
    hospital.store.close()


def test_ten_times_the_tombstones_add_no_work(north, monkeypatch):
    steps = Counter()
    costs = []
    connect = sqlite3.connect

    def counting_connect(path, **named):
        connection = connect(path, **named)
        connection.set_progress_handler(lambda: steps.update([FILE in str(path)]), 1)
        return connection

    for count in (300, 3000):
        north.add_tombstones(*range(count))
        for _ in range(3):
            north.back_up_changes()
        north.add_tombstones(count)
        with monkeypatch.context() as patch:
            patch.setattr(sqlite3, "connect", counting_connect)
            north.back_up_changes()
        costs.append(steps.pop(True))

    assert (costs[1] < 1.5 * costs[0], north.count_copied()) == (True, 3001), costs


@pytest.mark.parametrize("is_home", [True, False], ids=["home", "backups"])
def test_no_tombstone_is_skipped_after_a_rollback(north, is_home):
    path = (north.home.path if is_home else north.backups.folder) / FILE
    before = path.read_bytes()
    north.add_tombstones(300)
    north.back_up_changes()

    path.write_bytes(before)
    north.add_tombstones(301)
    north.add_tombstones(302, member="south")

    assert (north.back_up_changes(), north.count_copied(), north.count_copied("south")) == ([], 302, 1)


@pytest.mark.parametrize("find", [bytes.index, bytes.rindex], ids=["first copy", "second copy"])
def test_a_damaged_id_of_a_new_tombstone_is_reported_at_once(north, find):
    north.add_tombstones(300)
    path = north.home.path / FILE
    flip(path, find(path.read_bytes(), tombstone_id(b"tombstone 300")))

    assert north.back_up_changes() == [FILE]


def test_the_first_backup_of_a_day_checks_the_old_tombstones_too(north):
    path = north.home.path / FILE
    flip(path, path.read_bytes().index(tombstone_id(b"tombstone 150") + b"tombstone 150"))

    assert north.back_up_changes(days=1) == [FILE]
