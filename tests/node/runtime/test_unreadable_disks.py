"""A disk fails under LevelDB: in a mapped table, where no exception comes, and in a sync."""

import errno
import os
import signal
import subprocess
import sys
from pathlib import Path

import plyvel
import pytest

from cli.running import last_node_failure
from node.runtime.ledger import writing_fault_file_on_crash
from node.settings.home import Home
from storage.database import DiskFailedError, DiskFullError, translate_leveldb_error

READS_A_TABLE_THAT_IS_GONE = """
import os, sys
from pathlib import Path
from node.settings.home import Home
from node.runtime.ledger import writing_fault_file_on_crash
from storage.database import STATE, Database

home = Home(Path(sys.argv[1]))
with writing_fault_file_on_crash(home, home.path / "data"):
    database = Database.open(home.path / "data" / "ledger", create=True)
    for number in range(100):
        batch = database.batch(sync=False)
        batch.put(STATE + bytes([number]) * 32, os.urandom(10_000))
        database.write(batch)
    database.compact(STATE, b"\\xff")
    assert len(list(database.scan(STATE))) == 100
    for name in database.table_names():
        os.truncate(database.path / name, 0)
    list(database.scan(STATE))
"""
HANGS = """
import resource, signal, sys
from pathlib import Path
from node.settings.home import Home
from node.runtime.ledger import writing_fault_file_on_crash

def wait_for_ever():
    signal.raise_signal(signal.SIGABRT)

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
home = Home(Path(sys.argv[1]))
with writing_fault_file_on_crash(home, home.path / "data"):
    wait_for_ever()
"""


@pytest.fixture
def home(tmp_path: Path) -> Home:
    (tmp_path / "data" / "ledger").mkdir(parents=True)
    (tmp_path / "config.toml").write_text('name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\n')
    return Home(tmp_path)


def test_a_node_that_the_kernel_ends_for_an_unreadable_page_names_its_disk(home: Home) -> None:
    done = subprocess.run([sys.executable, "-c", READS_A_TABLE_THAT_IS_GONE, home.path], check=False)

    assert done.returncode == -signal.SIGBUS
    ending = last_node_failure(home)
    assert ending is not None
    assert (ending.code, str(home.path / "data") in ending.message) == ("disk.failed", True)


def test_the_next_start_logs_once_where_a_node_hung_that_the_watchdog_has_ended(home: Home, caplog) -> None:
    done = subprocess.run([sys.executable, "-c", HANGS, home.path], check=False)

    for _ in range(2):
        with writing_fault_file_on_crash(home, home.path / "data"):
            pass

    assert done.returncode == -signal.SIGABRT
    (line,) = caplog.messages
    assert "Aborted" in line
    assert "in wait_for_ever" in line


def test_the_next_start_names_the_file_until_it_is_readable_again(home: Home) -> None:
    home.run_folder.mkdir()
    home.fault_file.write_text("Fatal Python error: Bus error\n")
    table = home.path / "data" / "ledger" / "000005.ldb"
    table.symlink_to("/proc/self/mem")  # Its first page is nobody's: reading it is an input/output error.

    for _ in range(2):
        with (
            pytest.raises(OSError, match=r"000005\.ldb") as caught,
            writing_fault_file_on_crash(home, home.path / "data"),
        ):
            pass
        assert caught.value.errno == errno.EIO
    table.unlink()
    with writing_fault_file_on_crash(home, home.path / "data"):
        pass

    assert last_node_failure(home) is None


@pytest.mark.parametrize(
    ("number", "kind"),
    [
        (errno.EIO, DiskFailedError),
        (errno.EROFS, DiskFailedError),
        (errno.EFBIG, DiskFailedError),
        (errno.ENOSPC, DiskFullError),
        (errno.EDQUOT, DiskFullError),
    ],
)
def test_a_failed_sync_of_the_ledger_names_the_file_and_is_the_disks_fault(number: int, kind: type) -> None:
    error = translate_leveldb_error(
        plyvel.IOError(f"IO error: /data/ledger/000007.log: {os.strerror(number)}".encode()), "state"
    )

    assert type(error) is kind
    assert "/data/ledger/000007.log" in str(error)
