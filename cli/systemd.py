"""Reads and controls the services of node and gateway in systemd."""

import re
import shlex
import shutil
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from caretrace.client.errors import CareTraceError

NODE = "caretrace"
GATEWAY = "caretrace-gateway"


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
    def home(self) -> Path | None:
        """The home of the node that this service runs."""
        stated = self.setting("Environment=CARETRACE_HOME=")
        return Path(stated) if stated else None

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


def find_installed_service(name: str) -> SystemdService | None:
    """Return a service if systemd has it."""
    if shutil.which("systemctl") is None:
        return None
    found = subprocess.run(["systemctl", "cat", name], capture_output=True, text=True, check=False)
    return None if found.returncode else SystemdService(name, found.stdout)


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
