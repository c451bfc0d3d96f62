"""Hospitals with real homes and complete nodes on simulated wires, and what their operators do with them."""

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from functools import cached_property
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace
from pyrage import x25519

from caretrace.keys.keyfile import KeyFile, create_key_file, load_key_file, new_secrets
from caretrace.protocol.genesis import load_file
from caretrace.protocol.invite import INVITE_VERSION, Contact, Invite, sign_invite
from caretrace.protocol.signatures import public_key_of
from cli.home import NewHomeSettings, create_home, install_rotated_node_keys
from node.hospital.backup.backups import adopt_predecessor_backup, create_backup, restore_home
from node.hospital.backup.sets import BackupFolder
from node.hospital.vault.vault import Vault
from node.ledger.network.peers import Peer
from node.runtime import process, wiring
from node.runtime.ledger import open_ledger_and_vote_log
from node.runtime.settings_watch import ActiveSettings
from node.runtime.supervision import lock_home
from node.settings.home import Home, load_config
from storage import vote_log
from tests.simulation.whole.disks import HALF_BYTES
from tests.simulation.whole.machine import Machine
from tests.simulation.whole.port import Port
from tests.simulation.whole.wires import Line, Weather, Wires
from tests.simulation.whole.world import World, speaker
from tests.support.backup_home import ignored
from tests.support.governance_ledger import organisation

ADDRESS = "/ip4/127.0.0.1/tcp/4101"
BACKUPS_KEPT = timedelta(days=28)


class Calendar(World):
    """A world whose clocks can skip the months in which nothing happens. Any thread may read them."""

    @cached_property
    def clock(self) -> trio.abc.Clock:
        return trio.lowlevel.current_clock()

    @property
    def now_s(self) -> float:
        return self.clock.current_time()

    def wall_ms(self) -> int:
        return self._begins_ms + int(self.now_s * 1000)

    def skip(self, days: float) -> None:
        self._begins_ms += round(days * 86_400_000)


class KeyedPort(Port):
    """A port with its node's key, and with the keys that it expects of its peers."""

    def __init__(self, name: str, seed: bytes, wires: Wires) -> None:
        super().__init__(name, wires, Machine(name, Path(), wires.world.random, is_on=True), lambda *_: None)
        self.key = public_key_of(seed)
        self.expected: dict[str, bytes] = {}

    def set_peers(self, peers: Sequence[Peer]) -> None:
        before = self.expected
        self.expected = {peer.name: peer.node_key for peer in peers}
        for name, key in before.items():
            if self.expected.get(name) != key:
                self._wires.end(self._wires.line(self.name, name))
        super().set_peers(peers)


class KeyedWires(Wires):
    """Connects two nodes only if each knows the other's current key, as libp2p's handshake does."""

    def _connect(self, line: Line) -> None:
        one, other = map(self.ports.get, line.names)
        if one and other and (one.expected.get(other.name), other.expected.get(one.name)) == (other.key, one.key):
            super()._connect(line)
        else:
            line.is_dialled = False


async def _ignore_signals(*_: object) -> None:
    await trio.sleep_forever()


@contextmanager
def simulated(calendar: Calendar, names: tuple[str, ...], *, has_http: bool = False) -> Iterator[Wires]:
    """Give nodes the calendar's time and simulated wires. They get no signals, and only with ``has_http`` a socket."""
    wires = KeyedWires(calendar, names, Weather())
    with pytest.MonkeyPatch.context() as patch:
        clocks = dict.fromkeys(("time_ns", "monotonic_ns"), lambda: calendar.wall_ms() * 1_000_000)
        patch.setattr(wiring, "time", SimpleNamespace(**clocks))
        patch.setattr(wiring, "PeerNetwork", lambda name, seed, *_, **__: KeyedPort(name, seed, wires))
        patch.setattr(process, "PeerNetwork", KeyedPort)
        if not has_http:
            patch.setattr(process, "_servers", lambda *_: ([], []))
        patch.setattr(process, "_handle_signals", _ignore_signals)
        patch.setattr(vote_log, "HALF_BYTES", HALF_BYTES)
        patch.setattr(os, "sync", lambda: None)
        yield wires


class Site:
    """One hospital: its home, its backups, who signs for it, and its node while that runs."""

    def __init__(self, name: str, folder: Path, calendar: Calendar, nursery: trio.Nursery) -> None:
        self.name = name
        self.home = Home(folder / name)
        self.officers = [organisation(name)]
        self.node: wiring.NodeComponents | None = None
        self._calendar = calendar
        self._nursery = nursery
        self._backups = BackupFolder(folder / f"{name}-backups")
        self._backup_key = x25519.Identity.generate()
        self._scope = trio.CancelScope()
        self._ended = trio.Event()
        wanted = NewHomeSettings(
            home=self.home,
            name=name,
            listen=(ADDRESS,),
            advertise=ADDRESS,
            organisation_key=folder / f"{name}.key",
            passphrase=None,
            organisation_passphrase=None,
        )
        self.card = replace(create_home(wanted).member(), organisation_key=organisation(name).key)

    def secrets(self) -> dict[str, bytes]:
        return load_key_file(self.home.key_file).open_secrets(None)

    def votes(self) -> bool:
        return self.node.votes()

    def start(self) -> None:
        self._scope = trio.CancelScope()
        self._ended = trio.Event()
        self._nursery.start_soon(self._run, name=self.name)

    async def stop(self) -> None:
        self._scope.cancel()
        await self._ended.wait()

    async def _run(self) -> None:
        """Do what ``process.run`` does, within the simulation's trio."""
        speaker.set(self.name)
        home = self.home
        config = load_config(self.home, {"CARETRACE_DRAFT_PROTOCOL": "true"})  # The stories follow the newest version.
        secrets = self.secrets()
        older = [load_key_file(path).open_secrets(None)["encryption"] for path in home.retired_key_files]
        genesis_file = home.genesis_file.read_bytes()
        genesis = load_file(genesis_file)
        with self._scope, lock_home(home):
            while True:
                with open_ledger_and_vote_log(
                    home.resolve(config.data), genesis, public_key_of(secrets["node"])
                ) as disk:
                    invite = process._invite_of(home)
                    self.node = node = wiring.NodeComponents(
                        home, config, genesis, secrets, disk, older_encryption=older, invite=invite
                    )
                    try:
                        with closing(node.hospital):
                            await process._run(home, ActiveSettings(home, {}), genesis_file, node, heals=False)
                    finally:
                        self.node = None
        self._ended.set()

    def invite(self, other: Site, members: Sequence[Site]) -> None:
        """Put an invite into another home, as ``members invite`` and ``join`` do."""
        ledger = self.node.replica.opened.ledger
        genesis = self.home.genesis_file.read_bytes()
        contacts = tuple(Contact(each.name, each.node.node_key, (ADDRESS,)) for each in members)
        head = ledger.head
        now_s = self._calendar.wall_ms() // 1000
        custodian = self.node.hospital.custodian
        invite = Invite(
            version=INVITE_VERSION,
            name=other.name,
            inviter=self.name,
            service_key=custodian.service_key,
            time_s=now_s,
            genesis=genesis,
            epochs=ledger.epochs.render(),
            members=contacts,
            header=head.header,
            result=head.result,
            certificate=head.certificate,
        )
        other.home.genesis_file.write_bytes(genesis)
        other.home.invite_file.write_bytes(sign_invite(invite, custodian.service_seed))

    def new_keys(self) -> KeyFile:
        """Make the keys that ``members rekey`` would have appointed, and keep the old encryption key."""
        old = load_key_file(self.home.key_file).public["encryption"]
        create_key_file(self.home.retired_key_file(old), "retired", {"encryption": self.secrets()["encryption"]}, None)
        return create_key_file(self.home.next_key_file, "node", new_secrets("node"), None)

    async def restart(self, keys: KeyFile | None = None) -> None:
        await self.stop()
        if keys:
            install_rotated_node_keys(self.home, keys)
        self.start()

    def back_up(self) -> None:
        now = datetime.fromtimestamp(self._calendar.wall_ms() / 1000, UTC)
        to = [self._backup_key.to_public()]
        home = self.home
        chain_id = self.node.replica.genesis.chain_id
        made = create_backup(home, load_config(home, {}), chain_id, self._backups, to, now, now - BACKUPS_KEPT, ignored)
        assert made.damaged == {}

    async def lose_home(self) -> None:
        await self.stop()
        shutil.rmtree(self.home.path)

    def restore(self) -> None:
        assert restore_home(self._backups, self._backups.newest(), [self._backup_key], self.home, ignored).missing == {}

    def adopt(self, old: Site) -> None:
        adopted = adopt_predecessor_backup(
            old._backups,
            old._backups.newest(),
            [old._backup_key],
            home=self.home,
            chain_id=self.node.replica.genesis.chain_id,
            own_name=self.name,
            own_passphrase=None,
            vault=Vault(self.node.hospital.vault.files),
            open_keys=lambda files: [each.open_secrets(None)["encryption"] for each in files],
            progress=ignored,
        )
        assert adopted.missing == {}
