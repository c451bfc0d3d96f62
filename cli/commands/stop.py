"""``caretrace stop``: stops the node of a home."""

import os
import signal
import time
from contextlib import suppress
from pathlib import Path

import click

from caretrace.client.errors import CareTraceError, Exit
from caretrace.paths import exists
from cli.command import CliCommand, CommandResult
from cli.home import (
    running_pid,
)
from cli.options import FOLDER
from cli.preflight import find_stop_risks, force_option, warn_or_refuse_on_risks
from cli.service import BackgroundProcess, home_and_service
from cli.session import resolve_home
from cli.summary import StatusMark
from cli.systemd import GATEWAY, find_installed_service
from node.settings.home import Home

_STOP_S = 30.0
_POLL_INTERVAL_S = 0.05


@click.command(
    "stop",
    cls=CliCommand,
    example="caretrace stop --home /var/lib/caretrace\ncaretrace stop --check && systemctl stop caretrace",
)
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
@click.option(
    "--timeout",
    "timeout_s",
    metavar="SECONDS",
    type=click.FloatRange(min=0.1),
    default=_STOP_S,
    show_default=True,
    help="How long to wait before the node is killed.",
)
@click.option("--check", is_flag=True, help="Stop nothing. Exit code 0 if the network can spare the node, else 8.")
@click.option("--all", "with_gateway", is_flag=True, help="Also stop its gateway.")
@force_option
def stop_node(home: Path | None, timeout_s: float, check: bool, with_gateway: bool, force: bool) -> CommandResult:
    """Stop a home's node, and wait until it has ended.

    If the ledger would halt without this node, the command refuses, unless you add --force.
    """
    place = resolve_home(home)
    pid = running_pid(place)
    if check and (pid or exists(place.config_file)):
        return _report_risks(place, pid)
    if pid is None:
        if with_gateway and not check and _stop_gateway_and_service(place):
            return CommandResult({"home": str(place.path), "pid": None}, "stopped: the gateway; no node was running")
        raise CareTraceError("node.not_running", f"no node is running in {place.path}", exit_code=Exit.UNREACHABLE)
    if not force:
        warn_or_refuse_on_risks(find_stop_risks(place), force=False)
    had_gateway = with_gateway and _stop_gateway_and_service(place)
    if not _ends_after(signal.SIGTERM, place, pid, timeout_s):
        # A node survives a crash at any moment. systemd would take this one for a failure, and start the node again.
        _, service = home_and_service(place.path)
        if service:
            service.stop()
        if not _ends_after(signal.SIGKILL, place, pid, _STOP_S):
            hint = "it may wait for a disk that hangs: see dmesg"
            raise CareTraceError("node.still_running", f"process {pid} does not end, although it was killed", hint=hint)
        text = f"stopped: process {pid}, which was killed after {timeout_s:g} s"
        return CommandResult({"home": str(place.path), "pid": pid}, text)
    return CommandResult({"home": str(place.path), "pid": pid}, f"stopped: process {pid}").with_sentence(
        f"The node in {place.path} {'and its gateway have' if had_gateway else 'has'} stopped."
    )


def _ends_after(number: signal.Signals, home: Home, pid: int, timeout_s: float) -> bool:
    if running_pid(home) == pid:  # It may have ended meanwhile.
        with suppress(ProcessLookupError):
            os.kill(pid, number)
    deadline = time.monotonic() + timeout_s
    while running_pid(home) == pid and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL_S)
    return running_pid(home) != pid


def _stop_gateway_and_service(home: Home) -> bool:
    """Tell whether there was a gateway. Only a stopped service keeps systemd from starting a failed node again."""
    home, node = home_and_service(home.path)
    gateway = find_installed_service(GATEWAY) if node else None
    for service in filter(None, (gateway, node)):
        service.stop()
    return gateway is not None or BackgroundProcess.of_gateway(home).stop()


def _report_risks(home: Home, pid: int | None) -> CommandResult:
    risks = list(find_stop_risks(home, with_outage=True)) if pid else []
    listed = [{"code": each.code, "what": each.what, "do": each.remedy} for each in risks]
    fields = {"home": str(home.path), "pid": pid, "safe": not risks, "risks": listed}
    if not risks:
        sentence = "The network can spare this node." if pid else f"No node is running in {home.path}."
        return CommandResult(fields, "safe to stop").with_sentence(sentence)
    text = "\n".join(each.what + (f"\n  do: {each.remedy}" if each.remedy else "") for each in risks)
    return CommandResult(fields, text, exit_code=Exit.UNHEALTHY).with_heading("Do not stop it now.", StatusMark.BAD)
