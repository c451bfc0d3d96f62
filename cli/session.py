"""Finds the home of a node on this machine, for commands."""

import os
from pathlib import Path

from typing_extensions import override

from caretrace.client.locator import Locator, default_node_home, path_from_environment
from caretrace.client.session import Session
from node.home import Home, load_config


def home_of(option: Path | None) -> Home:
    """Return the home that an operator's command works on: ``--home``, ``$CARETRACE_HOME``, ``~/.caretrace``."""
    return Home(option or path_from_environment("CARETRACE_HOME") or default_node_home())


def home_of_node(session: Session) -> Home:
    """Return the home of the node that a command uses.

    Raises:
        CareTraceError: it is on another machine.
    """
    return Home(session.node_folder)


class CliNodeLocator(Locator):
    """Checks all settings of a home, because a fault in them explains why its node does not answer."""

    @override
    def socket_of(self, home: Path) -> Path:
        """Return the operator's socket of the node in a home.

        Raises:
            ConfigError: the settings are missing or invalid.
        """
        return Home(home).socket(load_config(Home(home), os.environ))
