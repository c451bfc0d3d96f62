"""Starts and stops the process of a test network's tour."""

import sys
import time
from pathlib import Path

from caretrace.client.locator import pid_holding_lock
from cli.home import start_with_pid_file, stop_by_pid_file
from testnet.cluster import READY_TIMEOUT_S, Cluster, ClusterError

TOUR_PORTS = 5
"""One for the page, and one for each door."""
_POLL_S = 0.02


def tour_folder(cluster: Cluster) -> Path:
    """Return the folder with the tour's files."""
    return cluster.folder / "tour"


def address_file(cluster: Cluster) -> Path:
    """Return the file into which the tour writes its address, once it listens."""
    return tour_folder(cluster) / "address"


def _pid_file(cluster: Cluster) -> Path:
    return tour_folder(cluster) / "tour.pid"


def _log_file(cluster: Cluster) -> Path:
    return tour_folder(cluster) / "tour.log"


def start_tour(cluster: Cluster, first_port: int | None) -> None:
    """Start the tour in the background, unless it runs already. With ``first_port``, it starts again on these ports."""
    if first_port is not None:
        stop_tour(cluster)
    if pid_holding_lock(_pid_file(cluster)):
        return
    tour_folder(cluster).mkdir(mode=0o700, exist_ok=True)
    address_file(cluster).unlink(missing_ok=True)
    command = [sys.executable, "-P", "-m", "testnet.tour.server", str(cluster.folder), str(first_port or 0)]
    with _log_file(cluster).open("ab") as output:
        start_with_pid_file(_pid_file(cluster), command, output, cluster.folder)


def await_tour(cluster: Cluster) -> str:
    """Wait until the tour listens, and return its address.

    Raises:
        ClusterError: it has ended, or does not listen in time.
    """
    deadline = time.monotonic() + READY_TIMEOUT_S
    while (address := tour_address(cluster)) is None:
        if pid_holding_lock(_pid_file(cluster)) is None or time.monotonic() > deadline:
            lines = _log_file(cluster).read_text(errors="replace").strip().splitlines()
            raise ClusterError(f"the nodes run, but the tour does not start: {lines[-1] if lines else 'no answer'}")
        time.sleep(_POLL_S)
    return address


def tour_address(cluster: Cluster) -> str | None:
    """Return the address of the tour, if it runs. Anybody on this machine who has it can operate the network."""
    try:
        return address_file(cluster).read_text() if pid_holding_lock(_pid_file(cluster)) else None
    except FileNotFoundError:
        return None


def stop_tour(cluster: Cluster) -> None:
    """Stop the tour, and wait until it has ended."""
    stop_by_pid_file(_pid_file(cluster))
