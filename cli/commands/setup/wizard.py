"""The state of one run of ``caretrace setup``: it gets answers from options or questions, and saves settings."""

import os
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from caretrace.client.errors import usage_error
from caretrace.keys.certificates import read_certificates
from cli.home import run_as_home_owner
from cli.local_gateway import LocalGateway
from cli.prompts import print_status, prompt_user
from cli.settings_file import SettingPath, with_settings, write_if_changed
from cli.systemd import SystemdService
from node.settings.config import ENVIRONMENT_PREFIX, Config, parse_config
from node.settings.home import Home, load_config

NONE = "none"

Changes = dict[SettingPath, object]


class SetupWizard:
    """One run of ``setup``: the home, its gateway, and the answers that options have given."""

    def __init__(
        self,
        home: Home,
        service: SystemdService | None,
        options: Mapping[str, str | None],
        *,
        is_unattended: bool = False,
    ) -> None:
        """Read the current settings. A run that ``is_unattended`` takes each question's default instead of asking."""
        self.home = home
        self.service = service
        self.is_unattended = is_unattended
        # A service does not get the variables of this command.
        self.environment = service.environment if service else dict(os.environ)
        self.config = load_config(home, self.environment)
        self.first_config = self.config
        self.gateway = LocalGateway(home, service, home.gateway_socket(self.config))
        self.has_saved = False
        self._options = {f"--{name.replace('_', '-')}": value for name, value in options.items() if value is not None}
        self._earlier: dict[str, str] = {}
        self._used: set[str] = set()

    @property
    def is_interactive(self) -> bool:
        """Whether a person can correct an answer."""
        return sys.stdin.isatty() and not self.is_unattended

    @property
    def unused_options(self) -> list[str]:
        """The options that no step has needed so far."""
        return sorted(self._options.keys() - self._used)

    def option(self, name: str) -> str | None:
        """Return an option that has no question."""
        self._used.add(name)
        return self._options.get(name)

    def ask_secret(self, question: str, option: str, read: Callable[[Path], str], kept: str = "") -> str:
        """Return the secret in an option's file the first time, and else ask. Enter keeps the previous one."""
        given = self._take(option)
        kept = self._earlier.get(option, kept)
        if given is None:
            answer = self._prompt(f"{question} (Enter: {'keep it' if kept else NONE})", option, kept, is_secret=True)
        else:
            answer = given if given == NONE else read(Path(given))
        self._earlier[option] = "" if answer == NONE else answer
        return self._earlier[option]

    def ask(self, question: str, option: str, default: str | None = None) -> str:
        """Return an option's value the first time, and else ask. The answer ``none`` is returned as empty."""
        given = self._take(option)
        answer = self._prompt(question, option, self._earlier.get(option, default)) if given is None else given
        self._earlier[option] = answer
        return "" if answer.lower() == NONE else answer

    def is_given(self, option: str) -> bool:
        """Tell whether the command line has an option that no question has used yet."""
        return self._options.get(option) is not None

    def ask_authority(self, whose: str, option: str, current: str) -> str:
        """Return the file of a private CA; empty for a public one."""
        current = current and str(self.home.resolve(current))
        file = self.ask(f"File of the private authority that certifies {whose}", option, current or NONE)
        return file and str(Path(file).expanduser().absolute())

    def keep_authority(self, name: str, file: str) -> str:
        """Copy an authority's certificate to where the services can read it."""
        return file and self.gateway.store_file(name, read_certificates(Path(file)).encode(), is_secret=False)

    def keep_node_secret(self, name: str, content: bytes) -> str:
        """Store a file beside the node's keys, which the gateway cannot read. Return its path within the home."""
        file = self.home.key_file.with_name(name)
        with run_as_home_owner(self.home.path):
            write_if_changed(file, content)
        return str(file.relative_to(self.home.path))

    def preview_config(self, changes: Changes) -> Config:
        """Return the settings as they would be.

        Raises:
            ConfigError: they would be invalid.
        """
        return parse_config(self._text(changes), self.environment)

    def save(self, changes: Changes, **of_gateway: object) -> None:
        """Write the settings that differ, to ``config.toml`` and to ``gateway.toml``."""
        config = self.preview_config(changes)
        text = self._text(changes)
        if config.gateway.url:
            self.gateway.save(**of_gateway)
        with run_as_home_owner(self.home.path):
            write_if_changed(self.home.config_file, text)
        self.config = config
        self.has_saved = True
        for path, value in changes.items():
            if _value_at(config, path) != value:
                print_status(f"! {'.'.join(path)} is saved, but its CARETRACE_ variable overrides it.")

    def _take(self, option: str) -> str | None:
        # A person is asked when a step is repeated. Without one, the option also answers the next step that asks.
        return self.option(option) if self.is_unattended else self._options.pop(option, None)

    def _prompt(self, question: str, option: str, default: str | None, *, is_secret: bool = False) -> str:
        if not self.is_unattended:
            return prompt_user(question, option, default, is_secret=is_secret)
        if default is None:
            raise usage_error(f"there is no answer to: {question}", f"give {option}")
        return default

    def _is_saved(self, path: SettingPath, value: object) -> bool:
        # A script may have the answer in a variable, which the node's next start lacks.
        has_variable = ENVIRONMENT_PREFIX + "_".join(path).upper() in self.environment
        return not has_variable and _value_at(self.config, path) == value

    def _text(self, changes: Changes) -> bytes:
        new = {path: value for path, value in changes.items() if not self._is_saved(path, value)}
        return with_settings(self.home.config_text(), new).encode() if new else self.home.config_file.read_bytes()


def _value_at(config: Config, path: SettingPath) -> object:
    found: Any = config
    for name in path:
        found = found.get(name) if isinstance(found, dict) else getattr(found, name, None)
    return found
