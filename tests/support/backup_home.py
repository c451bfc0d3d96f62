"""A hospital's home with all that a node may have in it, and the backups of it."""

import sqlite3
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pyrage import x25519

from caretrace.keys.encryption import BlobSealer, new_data_key
from caretrace.keys.keyfile import load_key_file
from cli.home import NewHomeSettings, create_home
from node.hospital.backup.backups import (
    CreatedBackup,
    RestoredHome,
    create_backup,
    restore_home,
    verify_backups,
    verify_decryption,
)
from node.hospital.backup.sets import BackupFolder
from node.hospital.vault.data_keys import DataKey, DataKeyStore
from node.hospital.vault.folder import BlobFolder, PrivateFolder
from node.hospital.vault.vault import Vault
from node.settings.home import Home, load_config
from tests.support.store_damage import store_in

NOW = datetime(2026, 11, 3, 2, 0, tzinfo=UTC)
CHAIN = bytes(range(32))
CONTENT = bytes(range(256)) * 9000  # Three pieces of a vault.
SHORT_CONTENT = CONTENT[:70_000]  # Just enough for a file of its own.


class Hospital:
    """A home with two records, the backups of it, and the key that opens them."""

    def __init__(self, folder: Path, content: bytes = SHORT_CONTENT) -> None:
        self.home = Home(folder / "north")
        address = "/ip4/127.0.0.1/tcp/4101"
        create_home(
            NewHomeSettings(
                home=self.home,
                name="north",
                listen=(address,),
                advertise=address,
                organisation_key=folder / "cold.key",
                passphrase=None,
                organisation_passphrase=None,
            )
        )
        self.home.genesis_file.write_text("the network")
        self.store = store_in(self.home.path)
        self.backups = BackupFolder(folder / "backups")
        self.identity = x25519.Identity.generate()
        self.records = [self.add(bytes([number]) * 32, content) for number in (1, 2)]
        (self.home.path / "trade").mkdir()
        # Open while it is copied, with all that it holds still in the log of writes.
        self.book = sqlite3.connect(self.home.path / "trade" / "book.db")
        self.book.execute("PRAGMA journal_mode = WAL")
        self.book.execute("CREATE TABLE keys (seed BLOB)")
        self.book.execute("INSERT INTO keys VALUES ('a key that holds goods')")
        self.book.commit()

    @property
    def vault(self) -> Vault:
        return Vault(BlobFolder(PrivateFolder(self.home.path / "vault")), self.store)

    def data_keys(self, home: Home) -> DataKeyStore:
        keys = load_key_file(home.key_file)
        secret = keys.open_secrets(None)["encryption"]
        return DataKeyStore(
            self.store if home == self.home else store_in(home.path), keys.public["encryption"], (secret,)
        )

    def add(self, record: bytes, content: bytes) -> str:
        """Keep a record as a deposit does; returns the name of its ciphertext."""
        key = new_data_key()
        sealer = BlobSealer(key)
        blob, file = self.vault.begin()
        with file:
            file.write(sealer.update(content) + sealer.finish())
            file.keep()
        self.data_keys(self.home).keep(record, DataKey(key, blob, 0))
        return blob.hex()

    def back_up(self, day: int = 0, *, keep_days: int = 28, makes_room: bool = False) -> CreatedBackup:
        config = load_config(self.home, {})
        now = NOW + timedelta(days=day)
        recipients = [self.identity.to_public()]
        oldest = now - timedelta(days=keep_days)
        return create_backup(
            self.home, config, CHAIN, self.backups, recipients, now, oldest, ignored, makes_room=makes_room
        )

    def restore(self, name: str, home: Home) -> RestoredHome:
        return restore_home(self.backups, name, [self.identity], home, ignored)

    def bad(self) -> dict[str, str]:
        """What a look at all backups finds, without any key."""
        return verify_backups(self.backups, ignored).bad

    def not_opening(self) -> dict[str, str]:
        """What does not open in the newest backup."""

        def open_keys(files: object) -> list[bytes]:
            return [load_key_file(self.home.key_file).open_secrets(None)["encryption"]]

        return verify_decryption(self.backups, self.backups.newest(), [self.identity], open_keys, ignored).bad


def ignored(_done: int, _of: int) -> None:
    """Progress, told to nobody."""
