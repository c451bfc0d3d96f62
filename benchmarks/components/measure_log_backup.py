"""Measures backups of a growing access log: ``python -m benchmarks.components.measure_log_backup LINES``.

The month has that many lines of 30,000 patients, written by SQL. Before each backup 1,000 more arrive, as in five
minutes of a large hospital. The time is processor time of the whole command. At the end, the month is restored.
The first backup of an hour also makes a checked copy, which is measured alone.
"""

import sys
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import process_time

from benchmarks.components.measure_backup import IDENTITY, TURNS, back_up, fill
from node.hospital.access_log.schemas import MONTH_SCHEMA
from node.hospital.backup.backups import restore_home
from node.hospital.backup.sets import BackupFolder
from node.hospital.backup.snapshots import open_checked_copy
from node.settings.home import Home
from storage.sqlite import query_integer
from tests.support.backup_home import ignored

NEW = 1000
ADD = """
WITH RECURSIVE times(ms) AS (SELECT ?1 UNION ALL SELECT ms + 1 FROM times LIMIT ?2)
INSERT INTO lines SELECT abs(random()) % 30000, ms, 0, abs(random()) % 1500, '', randomblob(64), '', '', NULL, NULL
    FROM times
"""


def main(folder: Path, lines: int) -> None:
    fill(folder, 1000)
    backups = BackupFolder(folder / "backups")
    month = f"own_log/{datetime.now(UTC):%Y-%m}.db"
    turns = []
    with closing(MONTH_SCHEMA.open(folder / "north" / month)) as file:
        file.execute("PRAGMA cache_size = -500000")
        for turn, count in enumerate([lines, *[NEW] * TURNS]):
            with file:
                file.execute(ADD, (turn * (lines + NEW), count))
            before = {*backups.months_folder.glob("*")}
            seconds = back_up(folder)
            turns.append((seconds, sum(path.stat().st_size for path in {*backups.months_folder.glob("*")} - before)))
    for name, some in (("first of a day", turns[:1]), ("later ones", turns[1:])):
        seconds, size_bytes = map(median, zip(*some, strict=True))
        sys.stdout.write(f"{name}: {seconds:.1f} s, {size_bytes / 1e6:.1f} MB\n")
    began_s = process_time()
    with open_checked_copy(folder / "north" / month):
        sys.stdout.write(f"first of an hour: {process_time() - began_s:.1f} s more\n")
    assert not restore_home(backups, backups.newest(), [IDENTITY], Home(folder / "new"), ignored).missing_files
    assert query_integer(folder / "new" / month, "SELECT count(*) FROM lines") == lines + NEW * TURNS


if __name__ == "__main__":
    with TemporaryDirectory() as scratch:
        main(Path(scratch), int(sys.argv[1]))
