"""The systemd services of the node and the gateway, for the commands that set a hospital up."""

import os
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from caretrace.client.errors import CareTraceError
from caretrace.client.locator import path_from
from cli.session import home_of
from node.config import Home

NODE, GATEWAY = "caretrace", "caretrace-gateway"


@dataclass(frozen=True, slots=True)
class Service:
    """An installed service: its name, and the text of its unit with all drop-ins."""

    name: str
    unit: str

    def setting(self, start: str) -> str:
        """Return the rest of the last line that begins so; empty if there is none."""
        found = re.findall(f"^{re.escape(start)}(.*)", self.unit.replace("\\\n", " "), re.MULTILINE)
        return found[-1].strip() if found else ""

    @property
    def passphrase_file(self) -> Path:
        """The file from which the node's service reads its passphrase."""
        return Path(self.setting("LoadCredential=passphrase:"))

    def give(self, folder: Path) -> None:
        """Make the service's user the owner of a folder and its content."""
        _run("chown", "-R", f"{self.setting('User=')}:", str(folder))

    def share(self, file: Path) -> None:
        """Let the service read a file of root's, and nobody else."""
        _run("chown", f"root:{self.setting('Group=')}", str(file))
        file.chmod(0o640)

    def restart(self) -> None:
        """Start the service with its current settings, now and at each boot."""
        _run("systemctl", "daemon-reload")
        _run("systemctl", "enable", self.name)
        _run("systemctl", "restart", self.name)

    def drop_in(self, name: str) -> Path:
        """Return the place for a drop-in of this service."""
        return Path(_run("systemd-path", "systemd-system-conf").strip()) / f"{self.name}.service.d" / name


def installed(name: str) -> Service | None:
    """Return a service if systemd has it."""
    if shutil.which("systemctl") is None:
        return None
    found = subprocess.run(["systemctl", "cat", name], capture_output=True, text=True, check=False)
    return None if found.returncode else Service(name, found.stdout)


def home_and_service(option: Path | None) -> tuple[Home, Service | None]:
    """Return the home that a command sets up, and the service that runs it. For root, that one is the default."""
    home, service = Home(home_of(option).path.absolute()), installed(NODE)
    if service is None or not (stated := service.setting("Environment=CARETRACE_HOME=")):
        return home, None
    if os.geteuid() == 0 and not (option or path_from("CARETRACE_HOME")):
        return Home(Path(stated)), service
    return home, service if Path(stated).resolve() == home.path.resolve() else None


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        detail = f"{' '.join(command)} failed: {done.stderr.strip()}"
        raise CareTraceError("service.failed", detail, hint="correct that, and type this command again as root")
    return done.stdout
