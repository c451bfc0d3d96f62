"""``caretrace stop``: stops the node of a home."""

import os
import signal
import time
from pathlib import Path

import click

from caretrace.client.errors import CareTraceError, Exit
from cli.command import CliCommand, CommandResult
from cli.home import (
    running_pid,
)
from cli.options import FOLDER
from cli.session import home_of

_STOP_S = 30.0
_POLL_INTERVAL_S = 0.05


@click.command(cls=CliCommand, example="caretrace stop --home /var/lib/caretrace")
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
@click.option(
    "--timeout",
    "timeout_s",
    metavar="SECONDS",
    type=click.FloatRange(min=0.1),
    default=_STOP_S,
    show_default=True,
    help="How long to wait until it has ended.",
)
def stop(home: Path | None, timeout_s: float) -> CommandResult:
    """Stop a home's node, and wait until it has ended."""
    place = home_of(home)
    pid = running_pid(place)
    if pid is None:
        raise CareTraceError("node.not_running", f"no node is running in {place.path}", exit_code=Exit.UNREACHABLE)
    os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + timeout_s
    while running_pid(place) == pid:
        if time.monotonic() > deadline:
            raise CareTraceError(
                "node.still_running", f"process {pid} has not ended in {timeout_s:g} s", hint=f"kill {pid}"
            )
        time.sleep(_POLL_INTERVAL_S)
    return CommandResult({"home": str(place.path), "pid": pid}, f"stopped: process {pid}").with_sentence(
        f"The node in {place.path} has stopped."
    )
