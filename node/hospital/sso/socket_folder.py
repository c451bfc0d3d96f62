"""Explains how to create the folder of the token socket, which the node and the gateway share."""

import shlex
from pathlib import Path

from caretrace.paths import is_dir
from node.settings.home import Home


def diagnose_missing_socket_folder(home: Home, socket: Path) -> tuple[str, str] | None:
    """Return the problem and its remedy if a socket's folder is missing, and the node does not create it itself."""
    folder = socket.parent
    if is_dir(folder) or folder == home.run_folder.absolute():
        return None
    create = f"install -d -m 2750 -o caretrace -g caretrace-gateway {shlex.quote(str(folder))}"
    remedy = f"create it for the node's user and the gateway's group: {create}"
    if folder.is_relative_to("/run"):
        remedy += ". A reboot empties /run: the comments in caretrace-gateway.service show how to keep it"
    return f"gateway.socket: there is no folder {folder}", remedy
