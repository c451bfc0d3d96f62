"""``caretrace restart``: restarts a node, if the network can spare it and it would start again."""

from pathlib import Path

import click

from caretrace.client.errors import CareTraceError, Exit, usage_error
from cli.command import CliCommand, CommandResult
from cli.home import format_home_option, refuse_root_in_others_home, running_pid
from cli.layout import format_fields
from cli.lifecycle import START_S, await_node, find_gateway, restart_gateway, restart_node
from cli.options import FILE, FOLDER, SecondsParam
from cli.preflight import find_environment_risks, find_stop_risks, force_option, warn_or_refuse_on_risks
from cli.running import require_startable
from cli.service import BackgroundProcess, home_and_service, node_arguments
from cli.summary import StatusMark
from node.settings.home import Home


@click.command(
    "restart", cls=CliCommand, example="caretrace restart --home /var/lib/caretrace\ncaretrace restart --all"
)
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
@click.option("--all", "with_gateway", is_flag=True, help="Also restart the gateway. Staff must then log in again.")
@click.option(
    "--timeout",
    "timeout_s",
    metavar="SECONDS",
    type=SecondsParam(min=0.1),
    default=START_S,
    show_default=True,
    help="How long to wait until it is ready.",
)
@click.option("--passphrase-file", metavar="FILE", type=FILE, help="File with the node's passphrase.  [the stored one]")
@force_option
def restart_running_node(
    home: Path | None, with_gateway: bool, timeout_s: float, passphrase_file: Path | None, force: bool
) -> CommandResult:
    """Restart a node that runs as a service or in the background, and wait until it is ready.

    The command first checks the settings and the keys, and that the other validators have a quorum without this one.
    Exit code 8 if the node runs again, but is not ready in time.
    """
    place, service = home_and_service(home)
    if service and passphrase_file:
        raise usage_error("a service reads its own passphrase file", f"systemctl edit {service.name}")
    heals = bool(service) or "--no-heal" not in _find_arguments(place)
    arguments = node_arguments(place, require_startable(place, service, passphrase_file), heals=heals)
    gateway = find_gateway(place, service) if with_gateway else None
    if running_pid(place):
        warn_or_refuse_on_risks(
            [*find_stop_risks(place), *(() if service else find_environment_risks(place))], force=force
        )
    restart_node(place, service, arguments)
    status = await_node(place, service, timeout_s, ready=True)
    if gateway:
        restart_gateway(gateway)
    reasons = status.why_not or []
    fields = {"name": status.name, "gateway": gateway is not None, "ready": status.ready, "why_not": reasons}
    done = CommandResult(fields, format_fields(fields.items()), exit_code=Exit.UNHEALTHY if reasons else Exit.OK)
    if reasons:
        return done.with_sentence(f"{status.name} has restarted, but is not ready.", *reasons, mark=StatusMark.BAD)
    return done.with_sentence(f"{status.name} has restarted, and is ready.")


def _find_arguments(home: Home) -> list[str]:
    """Return the arguments of a node that runs in the background."""
    refuse_root_in_others_home(home.path)
    start = f"caretrace start --background {format_home_option(home.path)}"
    if (pid := running_pid(home)) is None:
        detail = f"no node is running in {home.path}"
        raise CareTraceError("node.not_running", detail, exit_code=Exit.UNREACHABLE, hint=start)
    if arguments := BackgroundProcess.of_node(home).running_arguments():
        return arguments
    if home.is_in_test_network:
        return node_arguments(home, None)
    detail = f"process {pid} runs in a terminal, a container or a service that CareTrace has not set up"
    raise CareTraceError("service.not_found", detail, hint=f"restart it there, or stop it and run: {start}")
