"""What a copy with 99 % of the blocks saves when a ledger is rebuilt.

Each block has one transaction. Times are processor time with child processes, without the program's start.
"""

import argparse
import json
import os
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from benchmarks.components.measure_archive import cost_of, home_with
from node.hospital.backup.ledger.segments import list_segments
from node.runtime.ledger_rebuild import rebuild_ledger
from node.settings.membership import load_genesis
from storage.files import LEDGER_FOLDER


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--blocks", type=int, default=8000)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="caretrace-ledger-copy-") as scratch:
        folder = Path(scratch)
        home = home_with(folder / "home", arguments.blocks, 1)
        genesis = load_genesis(home)
        archive = folder / "archive"
        cost_of("ledger", "export", "--blocks", archive, "--data", home.path / "data")
        blocks = list_segments(archive)[-1].last
        copied_height = blocks * 99 // 100

        def stop_early(height: int, _last: int) -> None:
            if height == copied_height:
                raise InterruptedError

        with suppress(InterruptedError):
            rebuild_ledger(folder / "copy", genesis, archive, [], stop_early)
        seconds = {}
        for name, copy in (("whole_s", None), ("from_copy_s", folder / "copy" / LEDGER_FOLDER)):
            began_s = sum(os.times()[:4])
            rebuilt = rebuild_ledger(folder / name, genesis, archive, [], lambda *_: None, copy=copy)
            seconds[name] = round(sum(os.times()[:4]) - began_s, 2)
            assert (rebuilt.head.height, rebuilt.bad) == (blocks, {})
        assert rebuilt.copied_height == copied_height
    ratio = round(seconds["from_copy_s"] / seconds["whole_s"], 3)
    sys.stdout.write(json.dumps({"blocks": blocks, **seconds, "ratio": ratio}) + "\n")


if __name__ == "__main__":
    main()
