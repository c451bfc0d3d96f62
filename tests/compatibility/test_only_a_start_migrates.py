"""An earlier release may still run in a home, or start there again. So no command raises the version of its files."""

import sqlite3
from contextlib import closing

import pytest

from tests.support.program import caretrace
from tests.support.stored_files import unpack_release

pytestmark = pytest.mark.slow


def versions_in(home):
    found = {}
    for path in home.rglob("*.db"):
        with closing(sqlite3.connect(path)) as file:
            found[str(path.relative_to(home))] = file.execute("PRAGMA user_version").fetchone()[0]
    return found


@pytest.mark.parametrize("release", ["0.6.0", "0.14.0"])
def test_commands_leave_the_files_of_an_earlier_release_at_their_versions(release, tmp_path):
    stored = unpack_release(tmp_path, release)
    home = stored.folder / "network" / "north"
    before = versions_in(home)
    key, backups = str(tmp_path / "new.key"), str(tmp_path / "new-backups")
    recipient = stored.ask("backup", "key", key, "--no-passphrase")["recipient"]

    for _ in ("a whole backup", "one that continues it"):
        stored.ask("backup", "create", backups, "--to", recipient, "--home", str(home))
    refused = stored.ask("vault", "discard-row", "99999", "--yes", "--home", str(home), exit_code=2)
    caretrace("doctor", "--home", str(home), folder=stored.folder)

    assert any(name.endswith("store.db") for name in before)
    assert versions_in(home) == before
    assert "no damaged row" in refused["error"]["message"]
    assert stored.ask("backup", "verify", backups, "--key", key)["records"] == stored.expected["vault"]["records"]
