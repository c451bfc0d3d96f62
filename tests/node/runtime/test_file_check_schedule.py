"""A check reads the small, changed and damaged files of a home, and the other large ones in turn."""

import os
from contextlib import closing
from pathlib import Path

from node.runtime.file_check_schedule import DAY_S, SMALL_BYTES_MAX, IntegrityCheckSchedule
from tests.support.store_damage import store_in


def test_unchanged_large_files_take_turns_and_a_restart_reads_none_of_them(tmp_path: Path) -> None:
    paths = {name: tmp_path / name for name in ("small", "damaged", "current", "month 1", "month 2")}
    for name, path in paths.items():
        path.write_bytes(bytes(SMALL_BYTES_MAX + (name != "small")))
        os.utime(path, (0, 0))

    def check_on(day: float) -> set[str]:
        os.utime(paths["current"], (0, day * DAY_S))
        with closing(store_in(tmp_path / "home")) as store:
            schedule = IntegrityCheckSchedule(store, paths, int(day * DAY_S))
            schedule.record_results(chosen := schedule.choose_files(), {"damaged"})
        return chosen

    assert check_on(10) == {*paths}
    assert check_on(10.5) == {"small", "damaged"}
    for day, month in ((11, "month 1"), (12, "month 2"), (13, "month 1")):
        assert check_on(day) == {"small", "damaged", "current", month}
    assert check_on(5) == {*paths}, "a clock that was wrong postpones nothing"
