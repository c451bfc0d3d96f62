"""The rest of ``restore --organisation-key``: syncs a restored node's ledger, rotates its keys, and lists losses.

It runs the commands that an operator would type, so each step has the same checks and messages. The node runs twice:

1. With the backup's keys, until it has caught up and ``members rekey`` has replaced them. A repeated command skips this
   if the home's node key is no longer the one in ``recovering.json``.
2. With the new keys, for ``vault verify --fetch`` and for the list of losses.

The ledger limits the key changes of 24 hours. Beyond that, the node keeps the backup's keys, and serves without
voting. The command ends with a backup, because no earlier one has the new keys.
"""

import math
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import click
import msgspec

from caretrace.answers.ledger import VaultReport
from caretrace.answers.status import NodeCondition, Status
from caretrace.answers.worklist import Worklist
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, NodeClient, convert_response, response_field
from caretrace.keys.keyfile import load_key_file
from caretrace.keys.private_file import write_private
from caretrace.operations.node import STATUS
from caretrace.operations.worklist import WORKLIST
from cli.commands.members.key_rotation import prepare_keys_after_restore
from cli.commands.restore.diagnosis import (
    RestoreCase,
    describe_next_step,
    diagnose,
    has_blocks_of_peers,
)
from cli.commands.restore.ownership import chown_home, find_service_owner
from cli.passphrases import CliPassphraseSource
from cli.preflight import (
    find_rekey_risks,
    find_running_node_with_same_key,
    rekey_while_running_risk,
    warn_or_refuse_on_risks,
)
from cli.running import last_node_failure
from node.hospital.backup.sets import finished_restore_file
from node.settings.home import Home, load_config

REACH_S = 120.0
"""How long the node may reach too few members, or make no progress."""
_POLL_INTERVAL_S = 0.25
_SETTLE_S = 3.0
"""After it has caught up, the node needs this long to compare its files and its goods with the ledger."""
_DUPLICATE_S = 8.0
"""A running original dials its peers again within this time, and they then report both machines."""
_DIAGNOSIS_S = 5.0
"""A diagnosis counts once it has lasted this long: the first connections may fail for other reasons."""
_COMMAND = (sys.executable, "-P", "-m", "cli.main")


class RestoreProgress(msgspec.Struct, frozen=True):
    """The state for resuming a restore: the backup set, its node key, and what was missing from it.

    ``owner`` has the user and the group of a home that root has borrowed from a service.
    """

    backup: str
    node_key: str
    ciphertexts: int
    missing: dict[str, str]
    owner: tuple[int, int] | None = None


class RecordRecoveryResult(NamedTuple):
    """The records that other members had, and what is lost: a name, and the reason or the advice.

    ``not_voting`` says when a node without new keys can get them. ``no_backup`` says why the last step has made none.
    """

    fetched: list[str]
    lost: dict[str, str]
    not_voting: NodeCondition | None
    no_backup: str


def load_restore_progress(home: Home) -> RestoreProgress | None:
    """Return the recovery that was interrupted in a home; None if there is none."""
    with suppress(FileNotFoundError, msgspec.DecodeError):
        return msgspec.json.decode(_progress_file(home).read_bytes(), type=RestoreProgress)
    return None


def create_restore_progress(home: Home, backup: str, ciphertexts: int, missing: dict[str, str]) -> RestoreProgress:
    """Record that a home was just restored. Root borrows it, because it may run a node only in a home of its own."""
    owner = find_service_owner(home)
    begun = RestoreProgress(backup, load_key_file(home.key_file).public["node"].hex(), ciphertexts, missing, owner)
    write_private(_progress_file(home), msgspec.json.encode(begun), replace=True)
    if owner:
        os.chown(home.path, 0, 0)
    return begun


def end_restore_progress(home: Home, progress: RestoreProgress) -> None:
    """Remove the files of a recovery that is finished or given up, and give a borrowed home back."""
    _progress_file(home).unlink()
    with suppress(FileNotFoundError):
        shutil.rmtree(_wallet_folder(home))
    if progress.owner:
        chown_home(home, progress.owner)


def _progress_file(home: Home) -> Path:
    return home.path / "recovering.json"


def _wallet_folder(home: Home) -> Path:
    """Return the wallet of the recovery's commands. The operator's own one may belong to another network."""
    return home.run_folder.absolute() / "recovery-wallet"


def ask_key_passphrase(files: Sequence[Path], name: str, source: CliPassphraseSource) -> bytes | None:
    """Ask for the passphrase of key files and check it, so that a wrong one fails before the long steps."""
    return source.open_together([load_key_file(path) for path in files], name)[1]


def recover_restored_node(
    home: Home,
    progress: RestoreProgress,
    node_passphrase: bytes | None,
    key: Path,
    key_passphrase: bytes | None,
    *,
    force: bool,
) -> RecordRecoveryResult:
    """Run the node until it has new keys and has checked its records, and stop it again.

    ``node_passphrase`` unlocks the node's keys, and ``key_passphrase`` the organisation's ``key``.

    Raises:
        CareTraceError: a step has failed. The same command continues with that step.
    """
    config = load_config(home, os.environ)
    if load_key_file(home.key_file).public["node"].hex() == progress.node_key:
        # Ask before the copy starts, because it would take the original's connections.
        if address := find_running_node_with_same_key(config, bytes.fromhex(progress.node_key)):
            warn_or_refuse_on_risks([rekey_while_running_risk(config.name, f"it answers at {address}")], force=force)
        for token_key in load_key_file(home.key_file).token_keys.values():
            token_key.check()
        _say("The node fetches the ledger from the other members.")
        with _running(home, node_passphrase, _CaseWatch(home, node_passphrase), must_be_alone=not force):
            _say("The organisation appoints new keys.")
            secrets = {"--node-passphrase-file": node_passphrase, "--organisation-passphrase-file": key_passphrase}
            try:
                _run(home, ("members", "rekey", f"--key={key}", *["--force"] * force), secrets)
            except CareTraceError as error:
                if error.code != "member.keys_too_soon":
                    raise
                write_private(finished_restore_file(home), b"", replace=True)
    _say("The node checks its records, and fetches those that other members have.")
    with _running(home, node_passphrase) as node:
        report = _run(home, ("vault", "verify", "--fetch"), {})
        time.sleep(_SETTLE_S)
        status = node.get(STATUS.path(), Status)
        tasks = _lost_mrns(node)
    checked = convert_response(report, VaultReport)
    lost = {each.record: each.why for each in checked.damaged} | tasks
    for alert in status.duties or ():
        # Missing records and lost MRNs are already listed one by one.
        if alert.kind in ("files_damaged", "closed_in_doubt"):
            lost[alert.what] = alert.do
    no_backup = _back_up(home) if config.backup_folder else "the node has no backup_folder"
    end_restore_progress(home, progress)
    not_voting = next((each for each in status.conditions or () if each.code == "not_voting"), None)
    return RecordRecoveryResult(checked.restored, progress.missing | lost, not_voting, no_backup)


def _back_up(home: Home) -> str:
    """Make a backup, and return why that has failed. The restore has succeeded all the same."""
    _say("The node makes a backup.")
    try:
        _run(home, ("backup", "create", "--only", "records"), {})
    except CareTraceError as error:
        return error.message
    return ""


def _lost_mrns(node: NodeClient) -> dict[str, str]:
    """Return the patients whose MRNs the backup may lack, each with what to do."""
    try:
        tasks = node.get(WORKLIST.path(), Worklist).tasks
    except CareTraceError as error:
        return {"patients' MRNs": f"they cannot be checked now ({error.message}): caretrace patient worklist"}
    advice = "the MRN of this patient may be lost: caretrace patient worklist"
    return {each.first.patient: advice for each in tasks if each.kind == "lost_mrn" and each.first.patient}


def _say(words: str) -> None:
    click.echo(words, err=True)


@contextmanager
def _started(
    home: Home, arguments: Sequence[str], secrets: dict[str, bytes | None], output: int, errors: int
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command for a home. Passphrases go through pipes, so that neither a disk nor ``ps`` sees them."""
    with ExitStack() as stack:
        # By default these signals end this process at once, and the child would keep running.
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is signal.SIG_DFL:
                signal.signal(number, _exit_on_signal)
                stack.callback(signal.signal, number, signal.SIG_DFL)
        command = [*_COMMAND, *arguments, "--home", str(home.path), "--json"]
        pipes = []
        environment = os.environ | {"CARETRACE_WALLET": str(_wallet_folder(home))}
        for option, secret in secrets.items():
            if secret is not None:
                reading, writing = os.pipe()
                stack.callback(os.close, reading)
                with open(writing, "wb") as pipe:
                    pipe.write(secret + b"\r\n")
                command += [option, f"/dev/fd/{reading}"]
                pipes.append(reading)
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=errors, pass_fds=pipes, env=environment
        )
        stack.enter_context(process)
        stack.callback(process.terminate)
        yield process


def _exit_on_signal(number: int, _frame: object) -> None:
    sys.exit(128 + number)


def _run(home: Home, arguments: Sequence[str], secrets: dict[str, bytes | None]) -> Json:
    """Return the JSON output of a command, or raise its error."""
    with _started(home, arguments, secrets, subprocess.PIPE, subprocess.DEVNULL) as process:
        output, _ = process.communicate()
    try:
        answer = msgspec.json.decode(output, type=Json)
    except msgspec.DecodeError:
        answer = {"error": {"message": f"it has ended with exit code {process.returncode}"}}
    if "error" in answer:
        error = response_field(answer, "error", dict[str, str])
        detail = f"{' '.join(arguments[:2])}: {error['message']}"
        hint = "; ".join(filter(None, (error.get("hint"), "then run this command again: it continues here")))
        code = Exit(process.returncode) if process.returncode in set(Exit) - {Exit.OK} else Exit.ERROR
        raise CareTraceError(error.get("code", "system.error"), detail, hint=hint, exit_code=code)
    return answer


class _CaseWatch:
    """Watches a node that has its backup's keys, and tells the operator what keeps it out."""

    def __init__(self, home: Home, passphrase: bytes | None) -> None:
        self._home = home
        self._passphrase = passphrase
        self._case: RestoreCase | None = None
        self._due = math.inf

    def observe(self, status: Status, *, is_last: bool) -> None:
        """Take the node's newest status.

        Raises:
            CareTraceError: a case has lasted and is final, or the time is up.
        """
        found = diagnose(status)
        case = found.case if found else None
        if case != self._case:
            self._case = case
            self._due = time.monotonic() + _DIAGNOSIS_S
        if found is None or not (is_last or time.monotonic() > self._due):
            return
        self._due = math.inf
        step = describe_next_step(found.case, status.member, self._home)
        if not (found.is_final or is_last):
            _say(f"So far, {found.evidence}.\nIt keeps trying for {REACH_S:g} s. Meanwhile, {step}")
            return
        if found.case is RestoreCase.OWN_KEYS_REPLACED:
            prepare_keys_after_restore(self._home, status.member, CliPassphraseSource(known=self._passphrase))
        facts = {"diagnosis": found.case.value}
        raise CareTraceError("node.behind", found.evidence, hint=step, exit_code=Exit.UNREACHABLE, facts=facts)


@contextmanager
def _running(
    home: Home, passphrase: bytes | None, watch: _CaseWatch | None = None, *, must_be_alone: bool = False
) -> Iterator[NodeClient]:
    """Run the node of a home, from the moment at which it has the other members' blocks.

    With ``must_be_alone``, it is stopped as soon as they report another machine with its key.
    """
    config = load_config(home, os.environ)
    log = home.run_folder / "recovery.log"
    home.run_folder.mkdir(mode=0o700, exist_ok=True)
    with (
        log.open("ab") as file,
        _started(home, ("start",), {"--passphrase-file": passphrase}, file.fileno(), file.fileno()) as process,
    ):
        node = NodeClient(config.name, home.socket(config), REACH_S)
        progress = None
        deadline = 0.0
        why = "it does not answer"
        # From this time on, the node counts as the only machine with its key. It is set at the first connection.
        alone_from = math.inf if must_be_alone else 0.0
        while process.poll() is None:
            status: Status | None = None
            with suppress(CareTraceError):
                status = node.get(STATUS.path(), Status)
                why = "; ".join(status.why_not or ())
            if status and must_be_alone:
                risks = find_rekey_risks(status, config.name, is_home_running=True)
                warn_or_refuse_on_risks((each for each in risks if each.code == "node.runs_elsewhere"), force=False)
                if any(each.connected for each in status.peers):
                    alone_from = min(alone_from, time.monotonic() + _DUPLICATE_S)
            if status and _is_caught_up(status) and time.monotonic() > alone_from:
                yield node
                return
            # Without a peer, the reasons change only as time passes.
            is_connected = status and any(each.connected for each in status.peers)
            # Each new height, and each new reason for not being ready, starts the time limit again.
            if progress != (progress := (status and status.height, is_connected and why)):
                deadline = time.monotonic() + REACH_S
            is_late = time.monotonic() > deadline
            if status and watch:
                watch.observe(status, is_last=is_late)
            if is_late:
                hint = "see docs/operating/restore.md; then run this command again"
                raise CareTraceError("node.behind", why, hint=hint, exit_code=Exit.UNREACHABLE)
            time.sleep(_POLL_INTERVAL_S)
        if ending := last_node_failure(home):
            raise CareTraceError(ending.code, ending.message, hint=ending.hint)
        raise CareTraceError("node.not_running", f"the node has ended; {log} says why", exit_code=Exit.UNREACHABLE)


def _is_caught_up(status: Status) -> bool:
    """Tell whether a node reaches a quorum, and has as many blocks as most of its peers."""
    return status.quorum.have >= status.quorum.need and has_blocks_of_peers(status)
