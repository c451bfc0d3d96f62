"""Runs a node in this process or in the background, and records how it ended."""

import gc
import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO
lazy import subprocess

import msgspec

from caretrace.client.errors import CareTraceError, Exit
from caretrace.keys.keyfile import load_key_file
from caretrace.keys.private_file import write_private
from caretrace.merkle.list_tree import IS_COMPILED
from cli.command import CommandResult
from cli.environment import warn_of_unknown_variables
from cli.home import refuse_root_in_others_home, start_with_pid_file
from cli.passphrases import CliPassphraseSource
from cli.service import node_passphrases, stored_passphrase_files
from cli.systemd import SystemdService
from node.settings.home import Home, load_config, load_http_certificate
from node.settings.membership import (
    check_membership,
)
lazy from caretrace.merkle import compiled
lazy from node.runtime import libp2p_loading


class NodeFailure(msgspec.Struct, frozen=True):
    """The error that ended a node, and a hint if there is one."""

    time_ms: int
    code: str
    message: str
    hint: str | None


def run_node(home: Home, passphrases: CliPassphraseSource, *, heals: bool = True) -> CommandResult:
    """Run a home's node in the foreground until it is stopped; ``heals`` as in ``node.runtime.process.run``.

    Raises:
        CareTraceError: the node cannot run, or failed.
    """
    warn_of_unknown_variables(os.environ)
    config = load_config(home, os.environ)
    refuse_root_in_others_home(home.path)
    keys = load_key_file(home.key_file)
    check_membership(home, config, keys)
    retired = [load_key_file(path) for path in home.retired_key_files]
    (secrets, *older), _ = node_passphrases(home, passphrases).open_together(
        [keys, *retired], f"the node {config.name}"
    )
    if IS_COMPILED:
        compiled.use_huge_pages()
    # A node's two thousand modules make little garbage, and to look for it would take a tenth of their loading time.
    gc.disable()
    libp2p_loading.load_libp2p()
    from node.runtime import process, supervision  # noqa: PLC0415  # They must be loaded before the freeze.

    gc.freeze()
    # A block allocates thousands of objects that live until it is committed. Python would search them after each 700.
    gc.set_threshold(50_000)
    gc.enable()
    _ending_file(home).unlink(missing_ok=True)

    def record(error: supervision.StartError) -> None:
        _record_failure(home, NodeFailure(round(time.time() * 1000), error.code, str(error), error.hint))

    try:
        older_secrets = [each["encryption"] for each in older]
        status: int = process.run(home.path, keys.node_keys(secrets), older_secrets, heals=heals, record_failure=record)
    except supervision.StartError as error:
        if error.code != "home.in_use":
            record(error)
        raise CareTraceError(error.code, str(error), hint=error.hint) from None
    except Exception as error:
        # Only the type: the message of a bug may have any value in it.
        hint = "read the end of its log, and start it again"
        _record_failure(home, NodeFailure(round(time.time() * 1000), "node.crashed", type(error).__name__, hint))
        raise
    return CommandResult(
        {"name": config.name, "home": str(home.path)}, exit_code=Exit.OK if status == 0 else Exit.ERROR
    )


def require_startable(home: Home, service: SystemdService | None, passphrase_file: Path | None = None) -> Path | None:
    """Check what a node needs to start without a terminal: its settings, certificate, keys and passphrase.

    Return the file with the passphrase, if it comes from one.

    Raises:
        CareTraceError, ConfigError, KeyFileError: it would not start.
    """
    config = load_config(home, os.environ)
    keys = load_key_file(home.key_file)
    load_http_certificate(home, config)
    check_membership(home, config, keys)
    if service and service.has_encrypted_passphrase:
        return None
    passphrases = node_passphrases(home, CliPassphraseSource(service.passphrase_file if service else passphrase_file))
    if keys.is_sealed and not passphrases.is_given:
        places = " or ".join(map(str, stored_passphrase_files(home)))
        detail = f"a node in the background cannot ask for its passphrase, and it is not in {places}"
        hint = "start it with --passphrase-file FILE, or set CARETRACE_PASSPHRASE"
        raise CareTraceError("passphrase.needed", detail, exit_code=Exit.USAGE, hint=hint)
    passphrases.open(keys, f"the node {config.name}")
    return passphrases.file


def last_node_failure(home: Home) -> NodeFailure | None:
    """Return the error that ended a home's node; None if it runs, was stopped, or has never failed."""
    if home.ended_by_read_error:
        data = home.resolve(load_config(home, os.environ).data)
        detail = f"the disk with {data} could not be read, so the kernel ended the node"
        hint = "check the disk (dmesg, smartctl); caretrace start then names the file"
        return NodeFailure(round(home.fault_file.stat().st_mtime * 1000), "disk.failed", detail, hint)
    try:
        return msgspec.json.decode(_ending_file(home).read_bytes(), type=NodeFailure)
    except FileNotFoundError, msgspec.DecodeError:
        return None


def _record_failure(home: Home, ending: NodeFailure) -> None:
    # The disk may be full. The error is still shown, and only doctor cannot repeat it.
    with suppress(OSError):
        write_private(_ending_file(home), msgspec.json.encode(ending), replace=True)


def _ending_file(home: Home) -> Path:
    return home.run_folder / "ending.json"


def start_in_background(home: Home, output: BinaryIO) -> subprocess.Popen[bytes] | None:
    """Start a home's node in its own session; None if a node is already running or starting there.

    The node is known to be running from the first moment, although it needs a second to start.
    """
    home.run_folder.mkdir(mode=0o700, exist_ok=True)
    command = [sys.executable, "-P", "-m", "cli.main", "start", "--home", str(home.path)]
    return start_with_pid_file(home.pid_file, command, output, home.path)
