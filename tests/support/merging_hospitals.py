"""North has a home with backups, which east adopts."""

from datetime import timedelta
from pathlib import Path

from pyrage import x25519

from caretrace.keys.keyfile import create_key_file, load_key_file
from caretrace.protocol.versions import RELEASED
from cli.home import NewHomeSettings, create_home
from node.hospital.backup.backups import AdoptedPredecessorBackup, adopt_predecessor_backup, create_backup
from node.hospital.backup.sets import BackupFolder
from node.hospital.people.demographics_store import DemographicsStore
from node.hospital.vault.vault import Vault
from node.settings.home import Home, load_config
from tests.support.backup_home import NOW, ignored
from tests.support.governance_ledger import merge
from tests.support.hospitals import BEN, CONTENT, Hospitals, blob_of, erasing, read
from tests.support.live_node import MemberNode


class Merger(Hospitals):
    """North has a home with pia's record. East's node has north's encryption key, as after a restart."""

    def __init__(self, folder: Path, version: int = RELEASED) -> None:
        self.old = Home(folder / "north")
        self.home = Home(folder / "east")
        address = "/ip4/127.0.0.1/tcp/4101"
        for home in (self.old, self.home):
            name = home.path.name
            create_home(
                NewHomeSettings(
                    home=home,
                    name=name,
                    listen=(address,),
                    advertise=address,
                    organisation_key=folder / f"{name}.key",
                    passphrase=None,
                    organisation_passphrase=None,
                )
            )
        super().__init__(folder, version=version)
        secrets = load_key_file(self.old.key_file).open_secrets(None)
        self.old.key_file.unlink()
        (old_secret,) = self.north.custodian.encryption_secrets
        create_key_file(self.old.key_file, "node", secrets | {"encryption": old_secret}, None)
        self.east = self.east.with_key_of(self.north)
        self.backups = BackupFolder(folder / "backups")
        self.identity = x25519.Identity.generate()

    def names(self, node: MemberNode) -> DemographicsStore:
        return DemographicsStore(node.data_keys, node.mrn_index)

    def back_up(self) -> None:
        now = NOW + timedelta(days=len(self.backups.names()))
        to = [self.identity.to_public()]
        create_backup(
            self.old, load_config(self.old, {}), self.chain.genesis.chain_id, self.backups, to, now, NOW, ignored
        )

    def adopt(self, **other) -> AdoptedPredecessorBackup:
        given = {
            "home": self.home,
            "chain_id": self.chain.genesis.chain_id,
            "own_name": "east",
            "own_passphrase": None,
            "vault": Vault(self.east.vault.files),
            "open_keys": lambda files: [each.open_secrets(None)["encryption"] for each in files],
            "progress": ignored,
        }
        return adopt_predecessor_backup(self.backups, self.backups.newest(), [self.identity], **given | other)

    def vote(self) -> None:
        merge(self.chain, "north", "east")

    async def take_in(self) -> list[str]:
        """Start east's node, let it take in what it can, and return its warnings."""
        east = self.east
        async with erasing(east):
            east.adoptions.rescan()
            await east.adoptions.step()
        return list(east.adoptions.warnings.values())

    async def is_served(self) -> bool:
        access = self.permit()
        released = await self.south.record_fetcher.fetch_key(access)
        blob = await blob_of(self.south, access)
        return read(released, blob, self.release(access), BEN) == CONTENT
