"""How the commands that set a hospital up run node and gateway: as services of systemd, or in the background."""

import os
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from caretrace.client.errors import CareTraceError
from caretrace.client.locator import pid_holding_lock
from caretrace.keys.keyfile import KeyFile, KeyFileError, load_key_file
from caretrace.paths import exists, is_file
from cli.home import start_with_pid_file, stop_by_pid_file
from cli.passphrases import CliPassphraseSource
from cli.session import resolve_home
from cli.systemd import NODE, SystemdService, find_installed_service
from node.settings.home import Home

_STOP_S = 30.0


@dataclass(frozen=True, slots=True)
class BackgroundProcess:
    """A command of this program that outlives the terminal, where no service is installed."""

    pid_file: Path
    log: Path

    @classmethod
    def of_node(cls, home: Home) -> BackgroundProcess:
        """Return the process of a home's node."""
        return cls(home.pid_file, (home.run_folder if home.is_in_test_network else home.path) / "node.log")

    @classmethod
    def of_gateway(cls, home: Home) -> BackgroundProcess:
        """Return the process of the gateway that ``setup`` has set up beside a home."""
        folder = home.path.with_name(f"{home.path.name}.gateway")
        return cls(folder / "gateway.pid", folder / "gateway.log")

    def stop(self) -> bool:
        """End the process, and tell whether it was running."""
        was_running = pid_holding_lock(self.pid_file) is not None
        stop_by_pid_file(self.pid_file, _STOP_S)
        return was_running

    def restart(self, arguments: Sequence[str]) -> None:
        """End the process if it runs, and start it with these arguments."""
        self.pid_file.parent.mkdir(mode=0o700, exist_ok=True)
        self.stop()
        with self.log.open("ab") as log:
            start_with_pid_file(
                self.pid_file, [sys.executable, "-P", "-m", "cli.main", *arguments], log, self.log.parent
            )
        self._note.write_text(shlex.join([str(pid_holding_lock(self.pid_file)), *arguments]), "utf-8")

    def running_arguments(self) -> list[str]:
        """Return the arguments of the running process; none if it has ended, or was started in another way."""
        noted = self._noted()
        return noted[1:] if noted[:1] == [str(pid_holding_lock(self.pid_file))] else []

    def last_arguments(self) -> list[str]:
        """Return the arguments of the last start in the background, also if that process has ended."""
        return self._noted()[1:]

    def _noted(self) -> list[str]:
        return shlex.split(self._note.read_text("utf-8")) if exists(self._note) else []

    @property
    def _note(self) -> Path:
        return self.pid_file.with_suffix(".started")


def is_in_container() -> bool:
    """Tell whether this runs in the image, where the container engine starts node and gateway."""
    return os.environ.get("CARETRACE_IMAGE") == "1"


def home_and_service(option: Path | None) -> tuple[Home, SystemdService | None]:
    """Return the home that a command works on, as an absolute path, and the service that runs it."""
    home = Home(resolve_home(option).path.absolute())
    service = find_installed_service(NODE)
    return home, service if service and service.home and service.home.resolve() == home.path.resolve() else None


def node_arguments(home: Home, passphrase_file: Path | None, *, heals: bool = True) -> list[str]:
    """Return the arguments that run a home's node from any folder."""
    unlock = ["--passphrase-file", str(passphrase_file.absolute())] if passphrase_file else []
    return ["start", "--home", str(home.path.absolute()), *unlock, *["--no-heal"] * (not heals)]


def passphrase_file_of(home: Home, service: SystemdService | None) -> Path:
    """Return where ``found`` and ``join`` store a node's passphrase, unless they are told another place."""
    return service.passphrase_file if service else home.path.with_name(f"{home.path.name}.passphrase")


def node_passphrases(home: Home, given: CliPassphraseSource, keys: KeyFile | None = None) -> CliPassphraseSource:
    """Return the source of a node's passphrase. Every command uses this order.

    1. The file that the command was ``given`` for it.
    2. A stored one that decrypts ``keys``, which are the home's unless they come from a backup.
    3. CARETRACE_PASSPHRASE, which is often set for people's keys, and then the terminal.
    """
    return given if given.file else find_stored_passphrase(home, keys) or given


def stored_passphrase_files(home: Home) -> list[Path]:
    """Return the places for a node's passphrase: of ``vault seal``, the last background start, and ``found``."""
    places = [dict(pairwise(BackgroundProcess.of_node(home).last_arguments())).get("--passphrase-file")]
    with suppress(OSError):
        places.insert(0, os.fsdecode(home.sealed_with_file.read_bytes()))
    usual = passphrase_file_of(*home_and_service(home.path))
    return list(dict.fromkeys([*(Path(each) for each in places if each), usual]))


def find_stored_passphrase(home: Home, keys: KeyFile | None = None) -> CliPassphraseSource | None:
    """Return the first stored passphrase that decrypts a home's keys, or these ``keys``."""
    # The caller reports a damaged key file.
    with suppress(KeyFileError, OSError):
        keys = keys or load_key_file(home.key_file)
        for file in stored_passphrase_files(home) if keys.is_sealed else ():
            with suppress(CareTraceError, KeyFileError, OSError):
                if is_file(file) and CliPassphraseSource(file).open(keys, "the node"):
                    return CliPassphraseSource(file)
    return None
