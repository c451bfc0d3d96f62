"""The gateway on a node's machine: its ``gateway.toml``, the files that this names, and its process."""

import os
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path

from caretrace.client.errors import CareTraceError, usage_error
from cli.addresses import is_port_open
from cli.gateway_command import (
    GENERATED_MARK,
    gateway_arguments,
    option_of,
    settings_in_command,
    without_generated_command,
)
from cli.prompts import print_status
from cli.service import GATEWAY, BackgroundProcess, SystemdService, find_installed_service
from cli.settings_file import with_settings, write_if_changed
from node.config import parse_host_port
from node.gateway_config import FILE_VARIABLE, GATEWAY_PREFIX, GatewayConfig, parse_gateway_config
from node.home import Home

_HEADING = "# The settings of the gateway; example-gateway.toml explains all of them.\n"
# systemctl set-property writes the two names as networks.
_EVERYBODY = {"any", "0.0.0.0/0", "::/0"}
_THIS_MACHINE = {"localhost", "127.0.0.0/8", "::1/128"}


class LocalGateway:
    """The gateway of one home, as a service or in the background.

    Attributes:
        config: the settings with which it would start now.
        written: the files that this object has changed.
    """

    def __init__(self, home: Home, node: SystemdService | None, node_socket: Path) -> None:
        """Read the current settings. ``node`` is the service of the node, if it has one."""
        self.service = find_installed_service(GATEWAY) if node else None
        if node and not self.service:
            hint = "install it as the comments in caretrace-gateway.service say"
            raise CareTraceError("service.not_found", f"the service {GATEWAY} is not installed", hint=hint)
        self.background = BackgroundProcess.of_gateway(home)
        self.folder = node.passphrase_file.parent if node else self.background.pid_file.parent
        self.written: set[Path] = set()
        self._script = self.folder / "start.sh"
        self._environment: Mapping[str, str] = self.service.environment if self.service else os.environ
        self._named_file = settings_in_command(self._command).get("config") or self._environment.get(FILE_VARIABLE)
        self.file = Path(str(self._named_file or self.folder / "gateway.toml"))
        self._first_text = _HEADING
        if not self.service:
            self._first_text = with_settings(_HEADING, {("socket",): str(node_socket), ("data",): "data"})
        self.config = self._parse(self._text, self._command)

    @property
    def is_set_up(self) -> bool:
        """Whether commands know how to start it."""
        return bool(self.service) or self.file.exists() or self._script.exists()

    @property
    def listen_address(self) -> tuple[str, int]:
        """The host and port on which the gateway listens."""
        if place := parse_host_port(self.config.listen):
            return place
        raise usage_error(self.config.find_problem(), f"correct {self.file}")

    def is_listening(self) -> bool:
        """Tell whether the gateway's port answers."""
        return is_port_open(*self.listen_address)

    def store_file(self, name: str, content: bytes, *, is_secret: bool, reader: SystemdService | None = None) -> str:
        """Store a file where both services can read it. A secret is only for the gateway, or for another ``reader``."""
        self.folder.mkdir(exist_ok=True)
        self.folder.chmod(0o755 if self.service else 0o700)
        file = self.folder / name
        if write_if_changed(file, content):
            self.written.add(file)
        if not is_secret:
            file.chmod(0o644)
        elif self.service:
            (reader or self.service).grant_read_access(file)
        return str(file)

    def restart(self) -> None:
        """Start the gateway with its current settings."""
        if self.service:
            self.service.restart()
            return
        self.background.stop()
        if self.is_listening():
            detail = f"a process that CareTrace has not started listens on port {self.listen_address[1]}"
            raise CareTraceError("service.failed", detail, hint="stop it, then: caretrace start --background")
        config = ["--config", str(self.file)] if self.file.exists() else []
        self.background.restart(["gateway", *config, *gateway_arguments(self._command)])

    def save(self, **settings: object) -> None:
        """Write the settings that differ to ``gateway.toml``.

        Raises:
            CareTraceError: they are invalid, or would have no effect. Nothing is written then.
        """
        changes = {name: value for name, value in settings.items() if getattr(self.config, name) != value}
        if self.is_set_up and not changes:
            return
        if self.service and not self._named_file:
            detail = f"the installed {GATEWAY}.service is of an earlier release, and does not read {self.file}"
            raise usage_error(detail, "replace it with the one in share/caretrace")
        command = self._command
        if generated := self._find_generated_file():
            changes = _options_in(command) | changes
            command = self._command_without(generated)
        text = with_settings(self._text, {(name,): value for name, value in changes.items()})
        config = self._parse(text, command)
        self._require_in_force(changes, config, command)
        self.store_file(str(self.file.absolute()), text.encode(), is_secret=False)
        self.config = config
        if generated:
            self._retire(generated)

    def find_ignored_lines(self) -> Iterator[str]:
        """Describe the restrictions in the service's drop-ins that have no effect."""
        if self.service is None:
            return
        for command in self.service.settings("ExecStart=")[:-1]:
            if "proxies" in settings_in_command(command) and not self.config.proxies:
                yield f"--proxy has no effect, because a later drop-in replaces ExecStart. Set proxies in {self.file}"
        allowed = set(self.service.list_setting("IPAddressAllow="))
        if allowed & _EVERYBODY and allowed - _EVERYBODY - _THIS_MACHINE:
            yield f"IPAddressAllow=any cancels your list of networks. See systemctl cat {GATEWAY}, and data-centre.md"

    @property
    def _text(self) -> str:
        return self.file.read_text("utf-8-sig") if self.file.exists() else self._first_text

    @property
    def _command(self) -> str:
        if self.service:
            return self.service.setting("ExecStart=")
        return self._script.read_text("utf-8") if self._script.exists() else ""

    def _parse(self, text: str, command: str) -> GatewayConfig:
        return parse_gateway_config(text.encode(), self.file, self._environment, _options_in(command))

    def _require_in_force(self, changes: Mapping[str, object], config: GatewayConfig, command: str) -> None:
        if problem := config.find_problem():
            raise usage_error(problem)
        for name, value in changes.items():
            if getattr(config, name) != value:
                winner = option_of(name) if name in _options_in(command) else GATEWAY_PREFIX + name.upper()
                place = f"systemctl edit {GATEWAY}" if self.service else f"in {self._script}, or your environment"
                raise usage_error(
                    f"the gateway starts with {winner}, which overrides {self.file}", f"remove it: {place}"
                )

    # --- Installations of release 0.8.0: the first change moves their options into gateway.toml -----------------------

    def _find_generated_file(self) -> Path | None:
        file = self.service.drop_in("setup.conf") if self.service else self._script
        # Only systemd or the shell can expand what an operator has added with these characters.
        is_literal = not any("$" in word or "%" in word for word in gateway_arguments(self._command))
        return file if is_literal and file.exists() and GENERATED_MARK in file.read_text("utf-8") else None

    def _command_without(self, generated: Path) -> str:
        if self.service is None:
            return ""
        unit = self.service.unit.replace(generated.read_text("utf-8"), "")
        return SystemdService(GATEWAY, unit).setting("ExecStart=")

    def _retire(self, generated: Path) -> None:
        text = without_generated_command(generated.read_text("utf-8"))
        if self.service is None:
            # The operator's own boot script may call it.
            text += f"exec caretrace gateway --config {shlex.quote(str(self.file))}\n"
        mode = generated.stat().st_mode
        write_if_changed(generated, text.encode())
        generated.chmod(mode)
        self.service = find_installed_service(GATEWAY) if self.service else None
        print_status(f"The gateway's options have moved from {generated} to {self.file}.")


def _options_in(command: str) -> dict[str, object]:
    return {name: value for name, value in settings_in_command(command).items() if name != "config"}
