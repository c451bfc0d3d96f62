"""Decides which processes ``caretrace setup`` must restart: those that run with other settings than the saved ones."""

from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from caretrace.paths import exists
from cli.commands.setup.wizard import SetupWizard
from cli.home import running_pid
from cli.service import is_in_container
from cli.session import find_running_settings
from node.settings.config import ConfigError, parse_config
from node.settings.running import find_changed_settings

_SHARED_TABLES = {"gateway", "log_sources"}
"""The gateway gets these from the node."""


def find_restarts(run: SetupWizard, parts: Collection[str]) -> list[str]:
    """Return which of "node" and "gateway" must start again. Both read a renewed certificate by themselves."""
    changed = _find_node_changes(run)
    # Only these parts were run, as for a renewed certificate.
    if parts and set(parts) <= {"address", "audit"}:
        # A renewal must not apply an unrelated edit that waits for a planned restart.
        changed &= _SHARED_TABLES
    restarts = []
    if changed or not running_pid(run.home):
        restarts.append("node")
    if run.config.gateway.url and (changed & _SHARED_TABLES or _must_gateway_start(run)):
        restarts.append("gateway")
    return restarts


def _find_node_changes(run: SetupWizard) -> set[str]:
    """Return the settings and tables that are not in force, also if an earlier run has saved them."""
    running = find_running_settings(run.home)
    changed = set(find_changed_settings((running and running.config) or run.first_config, run.config))
    if running:
        # The node may have variables that this command lacks. A restart would not change their settings.
        with suppress(ConfigError):
            changed &= set(find_changed_settings(parse_config(running.text.encode(), run.environment), run.config))
    # The node reads these files only when it starts. A newer one counts as a change of its table.
    read_at_start = {
        "gateway": (run.config.gateway.ca, run.config.gateway.id_token_secret),
        "source": (run.config.source.ca, str(run.home.ehr_key_file) if run.config.source.client_id else ""),
    }
    for table, files in read_at_start.items():
        if _has_changed(run, map(run.home.resolve, filter(None, files)), since=run.home.pid_file):
            changed.add(table)
    return {each.partition(".")[0] for each in changed}


def _must_gateway_start(run: SetupWizard) -> bool:
    gateway = run.gateway
    files = [Path(each) for each in (str(gateway.file), gateway.config.client_secret) if each]
    if _has_changed(run, files, since=gateway.config.start_marker):
        return True
    # The gateway's container has its own network.
    return not (is_in_container() or gateway.is_listening())


def _has_changed(run: SetupWizard, files: Iterable[Path], *, since: Path) -> bool:
    return any(each in run.gateway.written or _is_newer(each, since) for each in files)


def _is_newer(file: Path, other: Path) -> bool:
    return exists(file) and exists(other) and file.stat().st_mtime_ns > other.stat().st_mtime_ns
