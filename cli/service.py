"""How the commands that set a hospital up run node and gateway: as services of systemd, or in the background."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from caretrace.client.errors import CareTraceError
from caretrace.client.locator import path_from_environment, pid_holding_lock
from caretrace.keys.keyfile import KeyFile, KeyFileError, load_key_file
from caretrace.paths import exists, is_file
from cli.home import start_with_pid_file, stop_by_pid_file
from cli.passphrases import CliPassphraseSource
from cli.session import resolve_home
from node.settings.home import Home

NODE = "caretrace"
GATEWAY = "caretrace-gateway"
_STOP_S = 30.0


@dataclass(frozen=True, slots=True)
class SystemdService:
    """An installed service: its name, and the text of its unit with all drop-ins."""

    name: str
    unit: str

    def setting(self, start: str) -> str:
        """Return the rest of the last line that begins with ``start``; empty if there is none."""
        found = self.settings(start)
        return found[-1] if found else ""

    def settings(self, start: str) -> list[str]:
        """Return the rest of each line that begins with ``start``."""
        lines = re.sub(r"(?m)^[ \t]*(\w+)[ \t]*=[ \t]*", r"\1=", self.unit.replace("\\\n", " ")).splitlines()
        return [line.removeprefix(start).strip() for line in lines if line.startswith(start)]

    def list_setting(self, start: str) -> list[str]:
        """Return the items of a list. As in systemd, each line adds to it, and an empty one clears it."""
        items: list[str] = []
        for line in self.settings(start):
            with suppress(ValueError):  # systemd too ignores a line with an open quote.
                items = [*items, *shlex.split(line)] if line else []
        return items

    @property
    def environment(self) -> dict[str, str]:
        """The variables that the unit, its drop-ins and its environment files set. The files come first."""
        assignments = (each.partition("=") for each in self.list_setting("Environment="))
        found = {name: value for name, _, value in assignments}
        for file in self.list_setting("EnvironmentFile="):
            # It may be optional, or only for root, whereas anybody may run doctor.
            with suppress(FileNotFoundError, PermissionError):
                found |= _parse_environment_file(Path(file.removeprefix("-")).read_text("utf-8", "replace"))
        return found

    def may_write(self, folder: Path) -> bool:
        """Tell whether the service's sandbox lets it write to a folder outside its home."""
        allowed = (Path(each.lstrip("-+")).resolve() for each in self.list_setting("ReadWritePaths="))
        return self.setting("ProtectSystem=") != "strict" or any(map(folder.resolve().is_relative_to, allowed))

    def reread(self) -> SystemdService:
        """Return the service with the drop-ins that it has now. systemd lists a new one only after a reload."""
        _run("systemctl", "daemon-reload")
        return find_installed_service(self.name) or self

    def open_to_network(self) -> bool:
        """Let a service talk to other machines, unless the operator filters them. Tell whether that is a change.

        The unit cannot allow all addresses itself: that would cancel the lists in existing drop-ins.
        """
        if self._has_own_filter() or self.reread()._has_own_filter():
            return False
        _run("systemctl", "set-property", self.name, "IPAddressAllow=any")
        return True

    def _has_own_filter(self) -> bool:
        # An allowed address overrides each denial, also those of the service's slice.
        if self.settings("IPAddressAllow=") != ["localhost"] or self.settings("IPAddressDeny=") != ["any"]:
            return True
        parent = find_installed_service(self.setting("Slice=") or "system.slice")
        return bool(parent and parent.settings("IPAddress"))

    @property
    def passphrase_file(self) -> Path:
        """The file from which the node's service reads its passphrase."""
        return Path(self.setting("LoadCredential=passphrase:"))

    @property
    def has_encrypted_passphrase(self) -> bool:
        """Whether only systemd can read the node's passphrase, for example with a TPM."""
        return any(self.setting(f"{each}CredentialEncrypted=passphrase") for each in ("Load", "Set"))

    def chown_folder(self, folder: Path) -> None:
        """Make the service's user the owner of a folder and its content."""
        _run("chown", "-R", f"{self.setting('User=')}:", str(folder))

    def grant_read_access(self, file: Path) -> None:
        """Let the service read a file of root's, and nobody else."""
        _run("chown", f"root:{self.setting('Group=')}", str(file))
        file.chmod(0o640)

    def enable(self) -> None:
        """Start the service at each boot. A machine with a standby must not, so a restart leaves this as it is."""
        _run("systemctl", "enable", self.name)

    def restart(self) -> None:
        """Start the service with its current settings."""
        _run("systemctl", "daemon-reload")
        _run("systemctl", "restart", self.name)

    def stop(self) -> None:
        """Stop the service until the next start or boot."""
        _run("systemctl", "stop", self.name)

    def drop_in(self, name: str) -> Path:
        """Return the place for a drop-in of this service."""
        return Path(_run("systemd-path", "systemd-system-conf").strip()) / f"{self.name}.service.d" / name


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


def find_installed_service(name: str) -> SystemdService | None:
    """Return a service if systemd has it."""
    if shutil.which("systemctl") is None:
        return None
    found = subprocess.run(["systemctl", "cat", name], capture_output=True, text=True, check=False)
    return None if found.returncode else SystemdService(name, found.stdout)


def home_and_service(option: Path | None) -> tuple[Home, SystemdService | None]:
    """Return the home that a command sets up, and the service that runs it. For root, that one is the default."""
    home = Home(resolve_home(option).path.absolute())
    service = find_installed_service(NODE)
    if service is None or not (stated := service.setting("Environment=CARETRACE_HOME=")):
        return home, None
    if os.geteuid() == 0 and not (option or path_from_environment("CARETRACE_HOME")):
        return Home(Path(stated)), service
    return home, service if Path(stated).resolve() == home.path.resolve() else None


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


def _parse_environment_file(text: str) -> dict[str, str]:
    found = {}
    for line in text.replace("\\\n", "").splitlines():
        name, equals, value = map(str.strip, line.partition("="))
        if equals and name.isidentifier():
            # As in systemd, quotes count only at the beginning of a value.
            with suppress(ValueError):
                found[name] = "".join(shlex.split(value)) if value.startswith(("'", '"')) else value
    return found


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        detail = f"{' '.join(command)} failed: {done.stderr.strip()}"
        raise CareTraceError("service.failed", detail, hint="correct that, and type this command again as root")
    return done.stdout
