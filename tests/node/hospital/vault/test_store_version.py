"""Every store and every backup has the newest version, which earlier releases refuse. The lower ones still open."""

import json
import sqlite3
from contextlib import closing

import pytest

from node.hospital.backup.sets import BackupFolder
from node.hospital.vault.store import CustodyStore
from node.hospital.vault.store_files import StorePaths
from node.hospital.vault.store_repair import rebuild_database
from node.settings.config import Config
from node.settings.home import Home
from tests.support.backup_home import Hospital


def version_of(store):
    with closing(sqlite3.connect(store.place.database)) as database:
        return database.execute("PRAGMA user_version").fetchone()[0]


def test_a_new_store_has_version_8_also_after_a_restore_and_a_repair_and_its_backup_has_schema_10(tmp_path):
    north = Hospital(tmp_path)
    with closing(north.book), closing(north.store):
        backup = north.back_up().name
    north.restore(backup, home := Home(tmp_path / "restored"))
    restored = north.data_keys(home).store

    assert BackupFolder(tmp_path / "backups").load(backup).schema == "caretrace.backup-set/10"
    assert version_of(north.store) == version_of(restored) == 8
    rebuild_database(restored.place)
    assert version_of(restored) == 8


@pytest.mark.parametrize("version", range(8))
def test_a_store_of_a_lower_version_and_its_backup_open_with_their_marks(tmp_path, version):
    north = Hospital(tmp_path)
    with closing(north.book), closing(north.store):
        north.data_keys(north.home).rows("derived").put(b"\x07", b"\x01")
        backup = north.back_up().name
        rows = dict(north.store.rows(strict=True))
    with closing(sqlite3.connect(north.store.place.database)) as database:
        database.execute(f"PRAGMA user_version = {version}")
    description = tmp_path / "backups" / "sets" / f"{backup}.json"
    older = json.loads(description.read_text()) | {"schema": f"caretrace.backup-set/{version + 2}"}
    description.write_text(json.dumps(older))
    north.restore(backup, restored := Home(tmp_path / "restored"))

    for home in (north.home, restored):
        with closing(CustodyStore(StorePaths.of(home, Config(name="north", listen=())))) as store:
            assert dict(store.rows(strict=True)) == rows
            assert version_of(store) == 8
