"""Finds the home of a node on this machine, for commands."""

import os
from dataclasses import dataclass
from pathlib import Path

from typing import override

from caretrace.client.locator import NodeAndWalletLocator, default_node_home, path_from_environment, pid_holding_lock
from caretrace.client.session import Session
from cli.command import TerminalFeedback
from node.settings.config import Config, ConfigError
from node.settings.home import Home, load_config
from node.settings.running import RunningSettings, load_running_settings


def resolve_home(option: Path | None) -> Home:
    """Return the home that an operator's command works on: ``--home``, ``$CARETRACE_HOME``, ``~/.caretrace``."""
    return Home(option or path_from_environment("CARETRACE_HOME") or default_node_home())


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
    except (PermissionError, NotADirectoryError):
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

    @property
    def names_a_node(self) -> bool:
        """Whether an option or a variable names the node."""
        return self._home_named

    @override
    def node_home(self, wallet_home: Path | None = None) -> tuple[str, Path]:
        """Return the node's name and its home; ``wallet_home`` is the wallet's home node."""
        usual_name, usual_home = super().node_home(wallet_home)
        home = self._home_of(self.default_node) if self.default_node else usual_home
        # The wallet caches what it needs to sign offline under the node's name, so that must not change.
        if self.default_node is None or home.resolve() == usual_home.resolve():
            return usual_name, usual_home
        return self.default_node, home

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
