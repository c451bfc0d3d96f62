"""A wrong clock, a damaged set or a failing share costs no other backup, is named, and heals."""

import errno
import io
import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import timedelta
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from node.hospital.backup.retention import expired_backup_sets
from node.hospital.backup.sets import TIME_FORMAT, BackupError, read_backup_status
from node.hospital.vault.errors import VaultError
from node.hospital.vault.tombstones import TombstoneFile
from node.runtime.scheduled_backups import BackupScheduler
from node.settings.home import Home, load_config
from tests.support.backup_home import NOW, SHORT_CONTENT, Hospital
from tests.support.program import answer_of, caretrace

FILE_OPERATIONS = "open stat lstat scandir listdir mkdir link rename replace unlink fsync write pread"
FURTHER_SUBFOLDER = re.compile(r"/vault/(?!00)[0-9a-f]{2}$")
"""One loop tries 256 subfolders that backups do not have. The first stands for all."""


@pytest.fixture
def north(tmp_path: Path) -> Iterator[Hospital]:
    """A home whose backups have every kind of file."""
    hospital = Hospital(tmp_path)
    (month := hospital.home.access_log_folder / "2020-01.db").parent.mkdir()
    hospital.book.execute(f"VACUUM INTO '{month}'")
    os.utime(month, (0, 0))
    TombstoneFile(hospital.home.path).add("north", [b"erased"])
    with closing(hospital.book), closing(hospital.store):
        yield hospital


@contextmanager
def stale_share(folder: Path, failing: Callable[[int], bool]) -> Iterator[list[str]]:
    """Number the file operations in a folder, and let the ``failing`` ones fail. Yield those that have failed."""
    numbers = count()
    failed = list[str]()

    def wrap(real: Callable[..., Any]) -> Callable[..., Any]:
        def operate(file: Any, *arguments: Any, **options: Any) -> Any:
            path = str(Path(f"/proc/self/fd/{file}").readlink() if isinstance(file, int) else file)
            if path.startswith(str(folder)) and not FURTHER_SUBFOLDER.search(path) and failing(next(numbers)):
                failed.append(f"{real.__name__} {path}")
                raise OSError(errno.ESTALE, os.strerror(errno.ESTALE), path)
            return real(file, *arguments, **options)

        return operate

    with pytest.MonkeyPatch.context() as patch:
        for module, name in [(io, "open"), *((os, name) for name in FILE_OPERATIONS.split())]:
            patch.setattr(module, name, wrap(getattr(module, name)))
        yield failed


@pytest.mark.parametrize(
    "is_lasting",
    [pytest.param(False, marks=pytest.mark.slow, id="once"), pytest.param(True, marks=pytest.mark.long, id="lasting")],
)
def test_each_file_operation_of_a_backup_can_fail(north: Hospital, tmp_path: Path, is_lasting: bool) -> None:
    north.back_up()
    north.vault.remove(bytes.fromhex(north.records[0]))
    north.data_keys(north.home).destroy(b"\x01" * 32)
    kept = north.back_up(1).name
    north.add(b"\x03" * 32, SHORT_CONTENT)
    before = north.backups.folder.rename(tmp_path / "before")

    for number in count():
        shutil.copytree(before, north.backups.folder)
        reported = made = None
        with stale_share(north.backups.folder, number.__le__ if is_lasting else number.__eq__) as failed:
            try:
                made = north.back_up(2, keep_days=1)
            except (OSError, VaultError, BackupError) as error:
                reported = str(error)
        if not failed:
            break
        assert made.name == north.backups.newest() if made else os.strerror(errno.ESTALE) in reported, failed
        assert (kept in north.backups.names(), north.bad()) == (True, {}), failed
        healed = north.back_up(3, keep_days=1)
        assert (healed.blobs, healed.damaged, healed.older_damage, north.bad()) == (2, {}, {}, {}), failed
        assert north.records[0] not in north.backups.blobs(), failed
        shutil.rmtree(north.backups.folder)

    assert number > 100


@pytest.mark.parametrize("program", ["/bin/false", "/missing/python"])
async def test_the_node_never_touches_the_share_and_reports_a_backup_that_has_died(
    north: Hospital, monkeypatch: pytest.MonkeyPatch, program: str
) -> None:
    config = replace(load_config(north.home, {}), backup_folder=str(north.backups.folder))
    monkeypatch.setattr("sys.executable", program)

    with stale_share(north.backups.folder, lambda _: True) as touched:
        await BackupScheduler(north.home, config, north.store, lambda: True).back_up()

    assert (touched, read_backup_status(north.home).failure) == ([], "system.error")


@pytest.mark.parametrize(
    ("days", "expired"),
    [
        pytest.param(range(30), [0], id="daily"),
        pytest.param(range(0, 43, 7), [0, 7], id="weekly"),
        pytest.param([*range(29), 400], [0], id="a year ahead"),
        pytest.param([0, 400, 400.01], [], id="ahead after the first"),
        pytest.param([*range(27), 400, 27, 401, 28], [], id="back and forth"),
        pytest.param([*range(28), -9000, 28], [], id="decades behind"),
        pytest.param([400, *range(30)], [400, 0], id="a set from the future"),
    ],
)
def test_a_set_ages_only_as_later_sets_are_made(days: list[float], expired: list[int]) -> None:
    names = {day: (NOW + timedelta(days=day)).strftime(TIME_FORMAT) for day in days}

    assert expired_backup_sets([*names.values()], timedelta(days=28)) == {names[day] for day in expired}


@pytest.mark.parametrize("wrong_day", [365, -365])
def test_the_last_backup_is_restored_whatever_the_clock_said(north: Hospital, tmp_path: Path, wrong_day: int) -> None:
    made = [north.back_up(day).name for day in (0, 1, wrong_day)]
    north.add(b"\x03" * 32, b"a later record")
    made.append(north.back_up(2).name)

    assert north.backups.names() == made
    assert north.restore(north.backups.newest(), Home(tmp_path / "other")).blobs == 3


@pytest.mark.parametrize("ending", ["json", "months", "lacks"])
def test_a_damaged_set_is_named_until_it_expires_and_stops_no_backup(north: Hospital, ending: str) -> None:
    damaged = north.back_up().name
    (north.backups.folder / f"sets/{damaged}.{ending}").write_bytes(b"")

    assert ([*north.back_up(1).older_damage], [*north.bad()], north.not_opening()) == ([damaged], [damaged], {})
    assert (north.back_up(2, keep_days=1).older_damage, north.bad()) == ({}, {})


@pytest.mark.parametrize("pattern", ["vault/rows/*", "datakeys/*", "vault/[0-9a-f]*", "log/*.age"])
def test_no_backup_builds_on_an_overwritten_file(north: Hospital, pattern: str) -> None:
    north.back_up()
    north.add(b"\x03" * 32, b"a later record")
    file = next(north.backups.folder.glob(pattern))
    file.write_bytes(bytes(file.stat().st_size))

    made = north.back_up(1)

    assert (made.older_damage.keys(), north.not_opening()) == (north.bad().keys(), {})


def test_the_list_shows_the_order_a_wrong_clock_and_a_damaged_set(north: Hospital, tmp_path: Path) -> None:
    names = [north.back_up(day).name for day in (0, 365, 1)]
    (north.backups.folder / f"sets/{names[0]}.json").write_bytes(b"")

    listed = answer_of(caretrace("backup", "list", "backups", "--json", folder=tmp_path), 6)["backups"]

    assert [each["backup"] for each in listed] == names
    assert [(each["damaged"], each["ciphertexts"]) for each in listed] == [(True, None), (False, 2), (False, 2)]
    assert [each["notes"] for each in listed[1:]] == [["the clock went back after it"], []]
