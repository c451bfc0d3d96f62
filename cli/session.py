"""Finds the home of a node on this machine, for commands."""

import os
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import override

from caretrace.client.http import NodeUrl
from caretrace.client.locator import LocalNode, NodeAndWalletLocator, default_node_home, pid_holding_lock
from caretrace.client.session import Session
from cli.command import TerminalFeedback
from node.settings.config import Config, ConfigError
from node.settings.home import Home, load_config
from node.settings.running import RunningSettings, load_running_settings
lazy from cli.systemd import NODE, find_installed_service


def resolve_home(option: Path | None) -> Home:
    """Return the home of the node that is meant, for a command that has ``--home`` and no session."""
    return Home(CliNodeLocator(home_option=option).node_home().home)


def place_for_home(option: Path | None) -> Home:
    """Return the home that a command creates or restores."""
    return Home(CliNodeLocator(home_option=option).place_for_home)


def home_of_node(session: Session) -> Home:
    """Return the home of the node that a command uses.

    Raises:
        CareTraceError: it is on another machine.
    """
    return Home(session.node_folder)


def find_running_settings(home: Home) -> RunningSettings | None:
    """Return the settings that a home's node has published; None if it is stopped, or this user may not read them."""
    try:
        found = load_running_settings(home)
        return found if found and found.pid == pid_holding_lock(home.pid_file) else None
    except PermissionError, NotADirectoryError:
        return None


def load_config_in_force(home: Home) -> Config:
    """Return the settings of a home's running node, or else those in its ``config.toml``.

    Raises:
        ConfigError: the file is needed, and it is missing or invalid.
    """
    running = find_running_settings(home)
    return (running and running.config) or load_config(home, os.environ)


def load_config_file_or_running(home: Home) -> Config:
    """Return the settings in a home's ``config.toml``. If they are invalid, warn, and return the running node's.

    Raises:
        ConfigError: there are neither.
    """
    try:
        return load_config(home, os.environ)
    except ConfigError as error:
        config = load_config_in_force(home)
        TerminalFeedback().note(f"using the running node's settings, because of this: {error}")
        return config


@dataclass(frozen=True)
class CliNodeLocator(NodeAndWalletLocator):
    """Finds a node's socket even if its other settings are wrong or from a newer release, and warns of them."""

    default_node: str | None = None
    """The node of the test network that stands in for a missing ``--node``."""

    @override
    @cached_property
    def _usual_homes(self) -> tuple[Path, ...]:
        """For root, the home of the installed service comes first."""
        service = find_installed_service(NODE) if os.geteuid() == 0 else None
        return (service.home, default_node_home()) if service and service.home else (default_node_home(),)

    @override
    def choose_node(self) -> LocalNode | NodeUrl:
        """Return the node that is meant, or on a test network that of the command's person."""
        usual = super().choose_node()
        if self.default_node is None or isinstance(usual, NodeUrl):
            return usual
        home = self._home_of(self.default_node)
        # The wallet caches what it needs to sign offline under the node's name, so that must not change.
        return usual if home.resolve() == usual.home.resolve() else LocalNode(self.default_node, home)

    @override
    def socket_of(self, home: Path) -> Path:
        """Return the operator's socket of the node in a home.

        Raises:
            ConfigError: the settings do not say where the socket is, and neither does a running node.
        """
        # The caller may name another way to the node, such as a proxy or the path outside its container.
        running = None if os.environ.get("CARETRACE_SOCKET") else find_running_settings(Home(home))
        try:
            config = load_config(Home(home), os.environ)
            if running is None:
                return Home(home).socket(config)
        except ConfigError as error:
            if running is None and (error.code != "config.invalid" or error.field == "socket"):
                raise
            TerminalFeedback().note(f"this release could not start the node: {error}")
        return (home / running.socket).absolute() if running else super().socket_of(home)
