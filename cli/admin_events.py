"""Records who has run an administrative command, and which settings it has changed. The node logs that."""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import click
from click.core import ParameterSource

from caretrace.client.errors import CareTraceError
from caretrace.keys.private_file import user_name_of_uid
from caretrace.paths import exists, glob
from cli.command import CommandResult, TerminalFeedback
from cli.home import run_as_home_owner
from cli.local_gateway import LocalGateway
from cli.service import home_and_service
from cli.session import place_for_home, resolve_home
from cli.testnet_defaults import locator_of_command
from node.settings.changes import AdminChange, compare_fingerprints, fingerprint_settings, save_admin_change
from node.settings.config import ConfigError
from node.settings.home import Home

_CREATING = ("found online", "init", "join", "restore")
# What /proc/self/loginuid has for a process that no login has started.
_NO_LOGIN_UID = (1 << 32) - 1


def run_and_record(
    ctx: click.Context, command: str, run: Callable[[], CommandResult], *, is_always_a_change: bool
) -> CommandResult:
    """Run a command. One that fails or has nothing to do is recorded only if a setting has changed."""
    home = _find_home(ctx, command)
    if home is None:
        return run()
    existed = os.path.exists(home.config_file)
    before = _fingerprint(home, command)
    result = None
    try:
        result = run()
    finally:
        settings = compare_fingerprints(before, _fingerprint(home, command)) if existed else []
        has_acted = result is not None and result.fields.get("status") != "unchanged" and not ctx.params.get("dry_run")
        if settings or (is_always_a_change and has_acted):
            _save(home, _describe(ctx, command, settings, failed=result is None))
    return result


def _find_home(ctx: click.Context, command: str) -> Home | None:
    """Return the home that a command works on; None if its node is on another machine, or cannot be found."""
    options = ctx.params
    # The command itself reports options that are wrong.
    with suppress(CareTraceError, OSError):
        if "node_home" in options:
            return Home(locator_of_command(ctx).node_home().home)
        return place_for_home(options["home"]) if command in _CREATING else resolve_home(options["home"])
    return None


def _fingerprint(home: Home, command: str) -> dict[str, str]:
    settings = fingerprint_settings(home.config_file)
    with suppress(OSError):  # Then no command can create keys there either.
        # No setting names the keys for the EHR.
        settings |= {f"keys/{file.name}": "exists" for file in glob(home.ehr_key_file.parent, "source*.pem")}
    if command == "setup":
        with suppress(CareTraceError, ConfigError, OSError):  # Then setup cannot change the gateway either.
            gateway = LocalGateway(*home_and_service(home.path), node_socket=Path())
            settings |= {f"gateway.toml:{name}": value for name, value in fingerprint_settings(gateway.file).items()}
    return settings


def _describe(ctx: click.Context, command: str, settings: list[str], *, failed: bool) -> AdminChange:
    options = [param for param in ctx.command.params if isinstance(param, click.Option)]
    typed = [option for option in options if ctx.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE]
    return AdminChange(
        time_ms=time.time_ns() // 1_000_000,
        command=command,
        user=user_name_of_uid(os.getuid()),
        sudo_user=os.environb.get(b"SUDO_USER", b"").decode(errors="replace"),
        login_user=_login_user(),
        options=[option.opts[0] for option in typed],
        settings=settings,
        failed=failed,
    )


def _login_user() -> str:
    """Return who has logged in at this machine. Linux keeps that through su and runuser."""
    with suppress(OSError, ValueError):
        uid = int(Path("/proc/self/loginuid").read_text())
        if uid != _NO_LOGIN_UID:
            return user_name_of_uid(uid)
    return ""


def _save(home: Home, change: AdminChange) -> None:
    try:
        # Officers may prepare a transaction on a machine without a node.
        if exists(home.config_file):
            with run_as_home_owner(home.path):
                save_admin_change(home, change)
    except OSError as error:
        TerminalFeedback().note(f"this change is missing from the node's security events: {error}")
