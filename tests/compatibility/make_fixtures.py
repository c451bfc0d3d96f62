"""Make the fixtures in ``version_0`` again, with the real program of 77cfba0.

    .venv/bin/python -m tests.compatibility.make_fixtures

It takes about a quarter of an hour. ``play_network.py`` and ``call_recorder.py`` do the work: they run with the Python,
the packages and the tests of 77cfba0, and never with those of today.
"""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.past_release import PastRelease, past_release, set_up
from tests.support.stored_files import FIXTURES

HERE = Path(__file__).parent
# Logs and locks of processes that have ended, and what SQLite and LevelDB make anew.
LEFT_OUT = ("run", "LOG", "LOG.old", "LOCK", "*.db-shm")


def main() -> None:
    release = past_release()
    set_up(release.folder, "dev")
    FIXTURES.mkdir(exist_ok=True)
    # A short name: the path of a Unix socket has 107 bytes.
    with TemporaryDirectory(prefix="ct") as folder:
        played = Path(folder) / "n"
        stored = Path(folder) / "stored"
        played.mkdir()
        stored.mkdir()
        run(release, str(HERE / "play_network.py"), str(played), str(stored))
        pack(stored, FIXTURES / "stored.tar.xz")
    recorded = str(FIXTURES / "calls.json.xz")
    tests = ("tests/node/ledger/contracts", "tests/node/ledger/execution")
    run(release, "-m", "pytest", "-q", "-p", "call_recorder", "--recorded-calls", recorded, *tests)


def run(release: PastRelease, *arguments: str) -> None:
    """Run the Python of a release in its folder, where its tests are found, and those here after them."""
    path = os.pathsep.join(map(str, (release.folder, HERE)))
    subprocess.run([release.python, *arguments], cwd=release.folder, env=os.environ | {"PYTHONPATH": path}, check=True)


def pack(folder: Path, archive: Path) -> None:
    """Pack a folder; the vote logs are mostly holes, which GNU tar keeps."""
    sparse = ("--sparse", "--hole-detection=raw", "--sort=name", "--owner=0", "--group=0")
    left_out = [f"--exclude={pattern}" for pattern in LEFT_OUT]
    command = ["tar", "--create", "--xz", f"--file={archive}", *sparse, *left_out, f"--directory={folder}", "."]
    subprocess.run(command, env=os.environ | {"XZ_OPT": "-9e"}, check=True)


if __name__ == "__main__":
    sys.exit(main())
