"""The command line that runs a hospital's gateway, and the files that it names. ``caretrace setup`` keeps both.

The gateway cannot read the node's home, so its settings are options: in a drop-in of its service, or else in a script.
"""

import shlex
from pathlib import Path

from caretrace.client.errors import CareTraceError
from caretrace.keys.private_file import write_private
from cli.addresses import is_port_open
from cli.service import GATEWAY, BackgroundProcess, SystemdService, find_installed_service
from node.config import parse_host_port
from node.home import Home

BEHIND_PROXY = "127.0.0.1:8120"
_DROP_IN = "setup.conf"
"""Its name comes after override.conf, whose options ``setup`` has taken over."""
_NOTE = "# Written by caretrace setup, which keeps options that you add to the command.\n"
_FIRST_FREE_PORT = 1024


class GatewayCommandOptions:
    """The options of ``caretrace gateway`` on this machine."""

    def __init__(self, home: Home, node: SystemdService | None, node_socket: Path) -> None:
        """Read the current options. ``node`` is the service of the node, if it has one."""
        self.service = find_installed_service(GATEWAY) if node else None
        if node and not self.service:
            hint = "install it as the comments in caretrace-gateway.service say"
            raise CareTraceError("service.not_found", f"the service {GATEWAY} is not installed", hint=hint)
        self.background = BackgroundProcess.of_gateway(home)
        self.folder = node.passphrase_file.parent if node else self.background.pid_file.parent
        self.script = self.folder / "start.sh"
        line = shlex.join(["--socket", str(node_socket), "--data", str(self.folder / "data")])
        if self.service:
            line = self.service.setting("ExecStart=")
        elif self.script.exists():
            line = self.script.read_text("utf-8").replace("\\\n", " ")
        self._options: list[list[str]] = []
        for word in shlex.split(line, comments=True):
            if word.startswith("--"):
                self._options.append(word.split("=", 1))
            elif self._options:
                self._options[-1].append(word)

        self._first_options = sorted(self._options)

    @property
    def has_changed(self) -> bool:
        """Whether an option differs from those that were read."""
        return sorted(self._options) != self._first_options

    @property
    def listen_address(self) -> tuple[str, int]:
        """The host and port on which the gateway listens."""
        place = parse_host_port(self.get("--listen")) or parse_host_port(BEHIND_PROXY)
        assert place is not None
        return place

    def is_listening(self) -> bool:
        """Tell whether the gateway's port answers."""
        return is_port_open(*self.listen_address)

    def get(self, option: str) -> str:
        """Return the value of an option; empty if it is not given."""
        return next((each[-1] for each in self._options if each[0] == option), "")

    def set(self, option: str, value: str | Path | None) -> None:
        """Give an option one value, or remove it."""
        self._options = [each for each in self._options if each[0] != option] + [[option, str(value)]] * bool(value)

    def store_file(self, name: str, content: bytes, *, is_secret: bool, reader: SystemdService | None = None) -> Path:
        """Store a file where both services can read it. A secret is only for the gateway, or for another ``reader``."""
        self.folder.mkdir(exist_ok=True)
        self.folder.chmod(0o755 if self.service else 0o700)
        write_private(file := self.folder / name, content, replace=True)
        if not is_secret:
            file.chmod(0o644)
        elif self.service:
            (reader or self.service).grant_read_access(file)
        return file

    def restart(self) -> None:
        """Start the gateway with these options."""
        if self.service:
            self.service.restart()
        else:
            self.background.stop()
            if self.is_listening():
                detail = f"a process that CareTrace has not started listens on port {self.listen_address[1]}"
                raise CareTraceError("service.failed", detail, hint="stop it, then: caretrace start --background")
            self.background.restart(["gateway", *(word for each in self._options for word in each)])

    def save(self) -> None:
        """Write the command where it is started from."""
        command = " \\\n    ".join(["caretrace gateway", *map(shlex.join, self._options)])
        if self.service is None:
            # The script holds the same lock as a background process, so that stop and restart find its gateway.
            pid_file = shlex.quote(str(self.background.pid_file.absolute()))
            lock = f"exec 9<>{pid_file}\nflock -n 9 || {{ echo 'the gateway runs already' >&2; exit 1; }}\n"
            self.store_file(
                self.script.name, f"{_NOTE}{lock}echo $$ >{pid_file}\nexec {command}\n".encode(), is_secret=True
            )
            return
        lines = ["[Service]", "ExecStart=", f"ExecStart={command}"]
        if self.service.setting("IPAddressAllow=") in ("localhost", "any"):
            lines += ["# It talks to the staff's PCs, the login provider and DNS. You may list their networks instead."]
            lines += ["IPAddressAllow=any"]
        else:
            lines += [f"IPAddressAllow={self.service.setting('IPAddressAllow=')}"]
        places = (parse_host_port(self.get(option)) for option in ("--listen", "--atna"))
        if any(place and place[1] < _FIRST_FREE_PORT for place in places):
            lines += ["CapabilityBoundingSet=CAP_NET_BIND_SERVICE", "AmbientCapabilities=CAP_NET_BIND_SERVICE"]
        file = self.service.drop_in(_DROP_IN)
        file.parent.mkdir(parents=True, exist_ok=True)
        write_private(file, (_NOTE + "\n".join(lines) + "\n").encode(), replace=True)
        file.chmod(0o644)
