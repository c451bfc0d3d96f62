"""Finds the processes that listen on some TCP ports, so that an error can name them."""

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

_PROC = Path("/proc")
# The state TCP_LISTEN in the kernel's tables of sockets.
_LISTENING = "0A"


def find_listeners(ports: Collection[int]) -> dict[int, str]:
    """Return the name of each such process by its pid. Linux hides the sockets of other users' processes."""
    sockets = _listening_sockets(ports)
    found = {}
    for process in _PROC.glob("[0-9]*"):
        with suppress(OSError):  # It is another user's, or has just ended.
            if any(_target(each) in sockets for each in (process / "fd").iterdir()):
                # Not its arguments: they may have a secret.
                found[int(process.name)] = (process / "comm").read_text(errors="replace").strip()
    return dict(sorted(found.items()))


def _listening_sockets(ports: Collection[int]) -> set[str]:
    """Return the sockets on these ports, as the links of file descriptors name them. See proc_net(5)."""
    sockets = set()
    for table in _PROC.glob("net/tcp*"):
        for row in table.read_text().splitlines()[1:]:
            _, address, _, state, _, _, _, _, _, inode, *_ = row.split()
            if state == _LISTENING and int(address.rpartition(":")[2], 16) in ports:
                sockets.add(f"socket:[{inode}]")
    return sockets


def _target(descriptor: Path) -> str:
    try:
        return str(descriptor.readlink())
    except FileNotFoundError:
        return ""  # It was just closed.
