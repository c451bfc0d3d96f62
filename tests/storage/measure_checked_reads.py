"""Measures what it costs a transaction that the state compares each read with its tree.

``python -m tests.storage.measure_checked_reads [ENTRIES]`` commits the blocks of ``measure_state`` in two processes, in
turns. One has the state of release 0.6.0, from git. Before each block of the second half, both forget all values, so
that every entry comes from LevelDB.
"""

import subprocess
import sys
from multiprocessing import get_context
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from types import ModuleType

from tests.storage import measure_state
from tests.storage.measure_state import BLOCK, TURNS, commit, results
from tests.support.source_tree import ROOT
from tests.support.story import Story

RELEASE = "e06513fe"


def run(pipe: Connection, folder: Path, entries: int, *, is_old: bool) -> None:
    turns = iter(range(TURNS))

    def commit_and_forget(story: Story, envelopes: list[bytes]) -> None:
        if next(turns) >= TURNS // 2:
            story.ledger.ledger.state._values.young.clear()
            story.ledger.ledger.state._values.old.clear()
        commit(story, envelopes)

    if is_old:
        old = sys.modules["old_state"] = ModuleType("old_state")
        exec(subprocess.check_output(["git", "show", f"{RELEASE}:storage/state.py"], cwd=ROOT), vars(old))  # noqa: S102
        measure_state.State, measure_state.BucketHashFile = old.State, old.KeptHashes
    measure_state.commit, measure_state.WRITES_PER_TURN = commit_and_forget, 1
    measure_state.run(pipe, folder, entries, 4)


def main(entries: int) -> None:
    context, pipes, processes = get_context("fork"), [], []
    with TemporaryDirectory() as folder:
        for is_old in (True, False):
            ours, theirs = context.Pipe()
            arguments = (theirs, Path(folder, str(is_old)), entries)
            processes.append(context.Process(target=run, args=arguments, kwargs={"is_old": is_old}, daemon=True))
            processes[-1].start()
            theirs.close()
            pipes.append(ours)
        old, new = (each[0].turns_s for each in results(pipes))
        for process in processes:
            process.join()
    for name, half in (("entries in memory", slice(TURNS // 2)), ("entries from LevelDB", slice(TURNS // 2, None))):
        more = median(100 * (b / a - 1) for a, b in zip(old[half], new[half], strict=True))
        before, after = (1e6 * median(each[half]) / BLOCK for each in (old, new))
        sys.stdout.write(f"{name}: {before:.0f} µs, then {after:.0f} µs; median of single blocks {more:+.1f} %\n")


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 1_000_000)
