"""Starts and restarts a hospital's node and gateway, under systemd or in the background, and waits for them."""

import os
import time
from collections.abc import Sequence
from contextlib import suppress

from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError
from cli.home import format_home_option, running_pid
from cli.local_gateway import LocalGateway
from cli.preflight import fetch_local_status
from cli.running import last_node_failure
from cli.service import BackgroundProcess, home_and_service, is_in_container
from cli.systemd import SystemdService
from node.settings.home import Home, load_config

START_S = 60.0
_POLL_INTERVAL_S = 0.25


def format_restart_command(home: Home) -> str:
    """Return the command that restarts a home's running node, in the way in which it was started."""
    place = format_home_option(home.path)
    if BackgroundProcess.of_node(home).running_arguments() or home_and_service(home.path)[1]:
        return f"caretrace restart {place}"
    if is_in_container():
        return "docker compose restart node"
    return f"caretrace stop {place}; caretrace start {place}"


def restart_node(home: Home, service: SystemdService | None, arguments: Sequence[str]) -> None:
    """Start a node, after stopping it if it runs. ``arguments`` are for a node without a service.

    Raises:
        CareTraceError: its service cannot restart it.
    """
    if service:
        pid = running_pid(home)
        earlier = last_node_failure(home)
        try:
            service.restart()
        except CareTraceError:
            if (ending := last_node_failure(home)) and ending != earlier:
                raise CareTraceError(ending.code, ending.message, hint=ending.hint) from None
            if not (pid and running_pid(home) == pid and os.geteuid() == 0):
                raise
        if pid and running_pid(home) == pid:
            place = format_home_option(home.path)
            detail = f"process {pid} has not restarted, because it runs outside the service {service.name}"
            hint = f"caretrace stop {place}; caretrace start --background {place}"
            raise CareTraceError("service.failed", detail, hint=hint)
    else:
        BackgroundProcess.of_node(home).restart(arguments)


def await_node(home: Home, service: SystemdService | None, patience_s: float, *, ready: bool) -> Status:
    """Wait until a node that was just started answers, or until it is ``ready``. Return its last status.

    Raises:
        CareTraceError: it has ended, or has never answered.
    """
    deadline = time.monotonic() + patience_s
    status = None
    while time.monotonic() < deadline and (service or running_pid(home)):
        with suppress(CareTraceError):
            status = fetch_local_status(home)
            if status.ready or not ready:
                return status
        time.sleep(_POLL_INTERVAL_S)
    if status and running_pid(home):
        return status
    if ending := last_node_failure(home):
        raise CareTraceError(ending.code, ending.message, hint=ending.hint)
    hint = _format_log_command(service, BackgroundProcess.of_node(home))
    raise CareTraceError("service.failed", f"the node in {home.path} has not started", hint=hint)


def find_gateway(home: Home, service: SystemdService | None) -> LocalGateway | None:
    """Return the gateway that is set up for a home on this machine; None if there is none."""
    config = load_config(home, os.environ)
    if not config.gateway.url:
        return None
    gateway = LocalGateway(home, service, home.gateway_socket(config))
    return gateway if gateway.is_set_up else None


def restart_gateway(gateway: LocalGateway) -> None:
    """Start a gateway, after stopping it if it runs, and wait until its port answers.

    Raises:
        CareTraceError: it does not.
    """
    gateway.restart()
    deadline = time.monotonic() + START_S
    while not gateway.is_listening():
        if time.monotonic() > deadline or not (gateway.service or gateway.background.running_arguments()):
            detail = f"the gateway does not answer on port {gateway.listen_address[1]}"
            raise CareTraceError(
                "service.failed", detail, hint=_format_log_command(gateway.service, gateway.background)
            )
        time.sleep(_POLL_INTERVAL_S)


def _format_log_command(service: SystemdService | None, process: BackgroundProcess) -> str:
    return f"journalctl -u {service.name}" if service else f"tail {process.log}"
