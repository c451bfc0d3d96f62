"""A node of a running network makes its backups itself, and sends each write to their journal."""

from pathlib import Path

import tomlkit

from node.hospital.backup.sets import BackupFolder
from tests.support.running_network import RunningNetwork, until


def new_backup_key(network: RunningNetwork) -> str:
    """Write ``backup.key`` beside the network's folder, and return its recipient."""
    return network.ask("backup", "key", "backup.key", "--no-passphrase")["recipient"]


def back_up_with_a_journal(network: RunningNetwork, name: str, backups: Path, recipient: str) -> None:
    """Wait for the node's first backup. Its next one is due in a day, so only the journal has what follows."""
    backups.mkdir()
    path = network.place(name).home / "config.toml"
    settings = tomlkit.parse(path.read_text())
    settings.update(backup_folder=str(backups), backup_to=[recipient], backup_minutes=1440)
    path.write_text(tomlkit.dumps(settings))
    network.restart(name)
    until(lambda: any(backups.glob("sets/*.json")) and "journal_behind" not in str(network.status(name)))


def keep_only_the_first_backup(backups: Path) -> None:
    """A node makes a backup soon after each start, and a restore takes the newest."""
    for later in BackupFolder(backups).names()[1:]:
        for file in backups.glob(f"sets/{later}.*"):
            file.unlink()
