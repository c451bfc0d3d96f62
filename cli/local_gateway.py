"""The gateway on a node's machine: its ``gateway.toml``, the files that this names, and its process.

The gateway runs as a systemd service if its node does, and otherwise as a background process. Its settings have three
sources: options on its *command* line override variables, and both override ``gateway.toml``. The command is the
service's ``ExecStart``, which a *drop-in* may replace, or it is in ``start.sh``.

So writing ``gateway.toml`` is not enough. ``save`` computes the settings with which the gateway would really start, and
refuses a change that would have no effect.

* Up to release 0.8.0, setup wrote its answers into the command. The first change of a setting moves the options of such
  a *generated* command to ``gateway.toml``.
* The operator's own drop-ins are never edited. If their command overrides a change, our drop-in ``setup.conf`` replaces
  it by one without that option. That works only if ours sorts later; otherwise the change is refused.
* ``setup.conf`` replaces the command only where that is necessary, because it then hides the operator's later changes
  to it.

Example: ``override.conf`` starts the gateway with ``--listen 0.0.0.0:8443``, and setup chooses port 443.
``gateway.toml`` gets the new address, and ``setup.conf`` gets the operator's command without ``--listen``.
"""

import os
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path

from msgspec.structs import replace

from caretrace.client.errors import CareTraceError, usage_error
from caretrace.paths import exists, glob
from cli.gateway_command import (
    GENERATED_MARK,
    gateway_arguments,
    option_of,
    settings_in_command,
    without_generated_command,
    without_settings,
)
from cli.prompts import print_status
from cli.service import BackgroundProcess
from cli.settings_file import with_settings, write_if_changed
from cli.systemd import GATEWAY, SystemdService, find_installed_service
from node.settings.addresses import is_port_open
from node.settings.config import parse_host_port
from node.settings.gateway_config import FILE_VARIABLE, GATEWAY_PREFIX, GatewayConfig, parse_gateway_config
from node.settings.home import Home

_HEADING = "# The settings of the gateway; example-gateway.toml explains all of them.\n"
_DROP_IN = "setup.conf"
"""Its name comes after override.conf, which ``systemctl edit`` writes."""
_REPLACES_COMMAND = "# This replaces the command of the unit and of earlier drop-ins. Change gateway.toml instead.\n"
_LOW_PORTS = "CapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n"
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
        self.file = Path(self._file_named_by(self._command) or self.folder / "gateway.toml")
        self._first_text = _HEADING
        if not self.service:
            self._first_text = with_settings(_HEADING, {("socket",): str(node_socket), ("data",): "data"})
        self.config = self._parse(self._text, self._command)

    @property
    def is_set_up(self) -> bool:
        """Whether commands know how to start it."""
        return bool(self.service) or exists(self.file) or exists(self._script)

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
        config = ["--config", str(self.file)] if exists(self.file) else []
        self.background.restart(["gateway", *config, *gateway_arguments(self._command)])

    def save(self, **settings: object) -> None:
        """Write the settings that differ to ``gateway.toml``.

        Raises:
            CareTraceError: they are invalid, or would have no effect. Nothing is written then.
        """
        changes = {name: value for name, value in settings.items() if getattr(self.config, name) != value}
        if self.is_set_up and not changes:
            return
        is_generated = self._has_generated_command()
        if is_generated:
            changes = _options_in(self._command) | changes
        text = with_settings(self._text, {(name,): value for name, value in changes.items()})
        if self.service is None:
            command = "" if is_generated else self._command
        else:
            command = self._choose_command(self.service, text, changes, is_generated=is_generated)
        self._require_in_force(changes, text, command)
        self.store_file(str(self.file.absolute()), text.encode(), is_secret=False)
        self.config = self._parse(text, command)
        if self.service is None:
            if not command:
                self._write_script()
        elif command != self._command:
            self._write_drop_in(self.service, command)
        if is_generated:
            print_status(f"The gateway's options have moved to {self.file}.")

    def find_ignored_lines(self) -> Iterator[str]:
        """Describe the restrictions in the service's drop-ins that have no effect."""
        if self.service is None:
            return
        for command in self.service.settings("ExecStart=")[:-1]:
            if "proxies" in settings_in_command(command) and not self.config.proxies:
                yield f"--proxy has no effect, because a later drop-in replaces ExecStart. Set proxies in {self.file}"
        allowed = set(self.service.list_setting("IPAddressAllow="))
        # The drop-in of set-property also clears the lists that sort before it.
        listed = set(" ".join(self.service.settings("IPAddressAllow=")).split())
        if allowed & _EVERYBODY and listed - _EVERYBODY - _THIS_MACHINE:
            yield f"IPAddressAllow=any cancels your list of networks. See systemctl cat {GATEWAY}, and data-centre.md"

    @property
    def _text(self) -> str:
        return self.file.read_text("utf-8-sig") if exists(self.file) else self._first_text

    @property
    def _command(self) -> str:
        if self.service:
            return self.service.setting("ExecStart=")
        return _read(self._script)

    def _parse(self, text: str, command: str) -> GatewayConfig:
        return parse_gateway_config(text.encode(), self.file, self._environment, _options_in(command))

    def _file_named_by(self, command: str) -> str:
        return str(settings_in_command(command).get("config") or self._environment.get(FILE_VARIABLE, ""))

    def _require_in_force(self, changes: Mapping[str, object], text: str, command: str) -> None:
        config = self._parse(text, command)
        if problem := config.find_problem():
            raise usage_error(problem)
        stored = parse_gateway_config(text.encode(), self.file, {}, {})
        for name in changes:
            if getattr(config, name) != getattr(stored, name):
                winner = option_of(name) if name in _options_in(command) else GATEWAY_PREFIX + name.upper()
                place = f"systemctl edit {GATEWAY}" if self.service else f"in {self._script}, or your environment"
                raise usage_error(
                    f"the gateway starts with {winner}, which overrides {self.file}", f"remove it: {place}"
                )

    # --- Command lines from before gateway.toml: a change of settings makes them give way to it -----------------------

    def _has_generated_command(self) -> bool:
        text = _read(self.service.drop_in(_DROP_IN) if self.service else self._script)
        # Only systemd or the shell can expand what an operator has added with these characters.
        is_literal = not any("$" in word or "%" in word for word in gateway_arguments(self._command))
        return is_literal and GENERATED_MARK in text

    def _choose_command(
        self, service: SystemdService, text: str, changes: Mapping[str, object], *, is_generated: bool
    ) -> str:
        """Return a command with which the changes, and no others, take effect. Prefer one that needs no drop-in."""
        usual = _command_without_drop_in(service) if is_generated else self._command
        found = self._parse(text, usual)
        # A --proxy that the generated command has hidden applies from now on.
        wanted = replace(self.config, **{"proxies": found.proxies, **changes})
        if self._file_named_by(usual) and found == wanted:
            return usual
        for other in sorted(glob(service.drop_in(_DROP_IN).parent, "*.conf")):
            if other.name > _DROP_IN and SystemdService(GATEWAY, _read(other)).setting("ExecStart="):
                hint = f"move its options to that file, and add --config {self.file}"
                raise usage_error(f"the command in {other} would override {self.file}", hint)
        command = without_settings(self._command, changes)
        return command if self._file_named_by(command) else f"{command} --config {shlex.quote(str(self.file))}"

    def _write_drop_in(self, service: SystemdService, command: str) -> None:
        """Let the service start with this command. All other lines, and the operator's own files, stay."""
        file = service.drop_in(_DROP_IN)
        text = without_generated_command(_read(file)).replace(_REPLACES_COMMAND, "")
        if command != _command_without_drop_in(service):
            lines = f"[Service]\n{_REPLACES_COMMAND}ExecStart=\nExecStart={command}\n"
            is_older_unit = FILE_VARIABLE not in self._environment
            if is_older_unit and _LOW_PORTS not in text:
                lines += _LOW_PORTS
            text = lines + text.removeprefix("[Service]\n")
            print_status(f"! {file} replaces the service's ExecStart, with which {self.file} would not apply.")
        file.parent.mkdir(parents=True, exist_ok=True)
        write_if_changed(file, text.encode())
        file.chmod(0o644)
        # Settings that the command has overridden are new to the gateway, also if the file had them before.
        self.file.touch()
        self.written.add(self.file)
        self.service = service.reread()

    def _write_script(self) -> None:
        """Write the ``start.sh`` that boot scripts call. It has no settings, so it never changes again."""
        # It holds the same lock as a background process, so that stop and restart find its gateway.
        pid_file = shlex.quote(str(self.background.pid_file.absolute()))
        text = f"exec 9<>{pid_file}\nflock -n 9 || {{ echo 'the gateway runs already' >&2; exit 1; }}\n"
        text += f"echo $$ >{pid_file}\n"
        mode = 0o600
        if exists(self._script):
            text = without_generated_command(_read(self._script))
            mode = self._script.stat().st_mode
        text += f"exec caretrace gateway --config {shlex.quote(str(self.file.absolute()))}\n"
        write_if_changed(self._script, text.encode())
        self._script.chmod(mode)


def _read(file: Path) -> str:
    return file.read_text("utf-8") if exists(file) else ""


def _command_without_drop_in(service: SystemdService) -> str:
    unit = service.unit.replace(_read(service.drop_in(_DROP_IN)), "")
    return SystemdService(GATEWAY, unit).setting("ExecStart=")


def _options_in(command: str) -> dict[str, object]:
    return {name: value for name, value in settings_in_command(command).items() if name != "config"}
