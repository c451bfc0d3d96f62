"""Release 0.15.0 would misread what today's stores, so it refuses today's homes, backups and journals."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from node.hospital.backup.journal.restore_point import read_restore_point
from node.hospital.backup.sets import BackupFolder
from node.settings.home import Home
from tests.support.own_backups import back_up_with_a_journal, keep_only_the_first_backup, new_backup_key
from tests.support.past_release import PREVIOUS, past_release
from tests.support.running_network import RunningNetwork, installed_program, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@dataclass(frozen=True)
class Upgraded:
    """North has stored one record under each release, and is stopped. Only the journal has these records."""

    old: RunningNetwork
    new: RunningNetwork
    record: str

    @property
    def home(self) -> str:
        return str(self.old.place("north").home)


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Upgraded]:
    folder = tmp_path_factory.mktemp("r") / "net"
    with running_network(folder, "--no-people", program=past_release(PREVIOUS).program) as old:
        new = replace(old, program=installed_program())
        old.enrol()
        back_up_with_a_journal(old, "north", folder.parent / "backups", new_backup_key(old))
        record = old.add_record()
        old.ask("testnet", "down")
        new.ask("testnet", "up")
        (later := folder.parent / "later.txt").write_text("Written after the upgrade.")
        new.ask("record", "add", str(later), "--patient", "pia", "--category", "document", "--node", "north")
        new.ask("stop", "--force", "--home", str(new.place("north").home))
        keep_only_the_first_backup(folder.parent / "backups")
        yield Upgraded(old, new, record)


def test_only_todays_release_replays_the_journal_beyond_the_upgrade(upgraded: Upgraded, tmp_path: Path) -> None:
    restore = ("restore", "backups", "--key", "backup.key", "--home")

    by_old = upgraded.old.run(*restore, str(tmp_path / "old"))
    upgraded.new.ask(*restore, str(tmp_path / "new"))

    old_point, new_point = (read_restore_point(Home(tmp_path / each)) for each in ("old", "new"))
    assert "THERE IS A GAP" in by_old.stdout
    assert "of a newer release" in old_point.gap
    assert (new_point.gap, new_point.until_ms > old_point.until_ms) == ("", True)


def test_an_earlier_release_neither_makes_nor_restores_a_backup_of_an_upgraded_home(
    upgraded: Upgraded, tmp_path: Path
) -> None:
    recipient = upgraded.new.ask("backup", "key", str(tmp_path / "key"), "--no-passphrase")["recipient"]
    create = ("backup", "create", str(tmp_path / "backups"), "--to", recipient, "--home", upgraded.home)
    restore = ("restore", str(tmp_path / "backups"), "--key", str(tmp_path / "key"), "--home", str(tmp_path / "home"))

    not_made = upgraded.old.run(*create)
    upgraded.new.ask(*create)
    not_restored = upgraded.old.run(*restore)

    backups = BackupFolder(tmp_path / "backups")
    (name,) = backups.names()
    assert "Install the newer release" in not_made.stderr
    assert backups.load(name).schema in not_restored.stderr
    assert not (tmp_path / "home" / "config.toml").exists()


def test_an_earlier_release_serves_nothing_of_an_upgraded_home_and_leaves_it_whole(upgraded: Upgraded) -> None:
    old, new = upgraded.old, upgraded.new
    read = ("record", "get", upgraded.record, "--purpose", "PATRQT", "--as", "pia", "--node", "north")

    with old.begin("start", "--home", upgraded.home) as rolled_back:
        try:
            until(lambda: "Install the newer release" in old.run("status", "--node", "north").stdout)
            refused = old.run(*read)
        finally:
            rolled_back.terminate()
            rolled_back.communicate()
    new.start("north")

    assert refused.returncode != 0
    assert "Observation" not in refused.stdout
    assert "Observation" in new.run(*read).stdout
    assert new.ask("vault", "verify", "--node", "north")["ok"]
