"""``caretrace members recover``: reopens a ledger on which fewer than a quorum can vote.

An *epoch* is a run of blocks with one set of validators. The ledger itself normally decides on the next set, which it
cannot do without a quorum. A *reopening* replaces that decision: it names the last block, and the validators and new
keys of the next epoch (docs/spec/epochs.md). Stored names and output call it "recovery". Its *statement* is the digest
that is signed.

There are three steps, and each can be repeated: one member writes a draft, the organisations sign copies of it in any
order, and each operator applies the signed file. The next epoch begins only after a quorum of the old validators has
signed. They use their organisation keys, so a member whose node is lost can still sign.

The danger is a fork, and these rules guard against it:

* A member's node stops voting in the old epoch before its organisation signs, unless that node is lost. The command
  puts the file into the home, sends SIGHUP, and waits until the node's status has the statement.
* If that node has a later block than the reopening, nothing is signed, because the block would be dropped. Heights that
  other nodes report only cause a warning, because a member may lie.
* A key signs one reopening for each epoch, unless the user gives ``--instead``. A file beside the key,
  ``KEY.recoveries``, remembers which.

Example: Of four validators, east and west have lost their machines. Both make new homes, and north drafts with their
*cards*, the files with their new public keys (``--new-keys``). North, south and east sign. Each operator applies the
file, and the next epoch has all four again.
"""

import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click
import msgspec
from msgspec.structs import replace

from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import NodeClient, from_hex
from caretrace.client.locator import NodeAndWalletLocator
from caretrace.client.lookup import call_operation, fetch_current_status, fetch_member
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.wallet import load_organisation_key
from caretrace.keys.keyfile import KeyFileMissingError, load_key_file
from caretrace.keys.private_file import write_private
from caretrace.operations.ledger import EPOCHS_FILE, STATE, OneKey
from caretrace.operations.node import STATUS
from caretrace.paths import exists
from caretrace.protocol.block import CERTIFICATE, HEADER, RESULT, Validator, ValidatorSet
from caretrace.protocol.epochs import (
    EPOCHS_BYTES_MAX,
    Epochs,
    NewKeys,
    ReopenedLink,
    Reopening,
    load_draft,
    load_epochs,
    missing_signatures,
)
from caretrace.protocol.genesis import GENESIS_BYTES_MAX, Genesis, as_rendered, load_file
from caretrace.protocol.signatures import sign as sign_bytes
from cli.command import CommandGroup, CommandResult, read_file_bounded
from cli.commands.members.transactions import signing_officers_of
from cli.conditions import conditions_of
from cli.founding.draft import describe_fault_tolerance
from cli.home import (
    format_home_option,
    install_rotated_node_keys,
    run_as_home_owner,
    running_pid,
    save_rotated_public_keys,
)
from cli.layout import format_for_stderr, format_table, is_brief
from cli.lifecycle import format_restart_command
from cli.options import (
    FILE,
    FOLDER,
    allow_fewer,
    normalise_id_or_member_name,
    passphrase_option,
    with_read_only_session,
)
from cli.passphrases import CliPassphraseSource
from cli.session import resolve_home
from cli.summary import format_count
from node.settings.home import Home, load_config
from node.settings.membership import MemberCard, load_card, load_genesis, load_rotated_public_keys
lazy from cli.ledger_archiving import open_block_source
lazy from node.hospital.backup.sets import read_backup_status

# --- The file ---------------------------------------------------------------------------------------------------------


_USUAL_FILE = Path("network.recovery")
_APPLY_TIMEOUT_S = 60.0
_POLL_INTERVAL_S = 0.2


def _without_vote(node: Status, named: Reopening) -> list[str]:
    """Return the reached validators that would keep a key whose vote log is lost, and so could not vote."""
    lost = {peer.name for peer in node.peers if peer.connected and peer.votes_lost}
    if any(condition.code == "not_voting" for condition in conditions_of(node)):
        lost.add(node.member)
    return sorted((lost & named.validators.names) - {keys.name for keys in named.keys})


class QuorumRecoveryFile:
    """A reopening with the chain of epochs that it builds on; both were verified."""

    def __init__(self, epochs: Epochs, link: ReopenedLink, genesis: Genesis) -> None:
        self.epochs = epochs
        self.link = link
        self.genesis = genesis

    @property
    def reopening(self) -> Reopening:
        """The signed part."""
        return self.link.recovery

    @property
    def statement(self) -> str:
        """The digest that is signed. It identifies the reopening, also by telephone."""
        return self.reopening.preimage()[-32:].hex()

    @property
    def ended(self) -> tuple[Validator, ...]:
        """The validators of the epoch that ends; their organisations sign."""
        return self.epochs.newest.validators

    @property
    def signed(self) -> list[str]:
        """The members whose organisations have signed."""
        return [self.ended[signer].name for signer in self.link.signers]

    @property
    def missing(self) -> int:
        """How many more must sign."""
        return missing_signatures(self.link, self.epochs.newest)

    def with_signature(self, position: int, signature: bytes) -> QuorumRecoveryFile:
        """Return the reopening with one more signature, or with a replaced one."""
        signatures = dict(zip(self.link.signers, self.link.signatures, strict=True)) | {position: signature}
        signers = tuple(sorted(signatures))
        link = replace(self.link, signers=signers, signatures=tuple(signatures[each] for each in signers))
        return QuorumRecoveryFile(self.epochs, link, self.genesis)

    def render(self) -> bytes:
        """Write the file; with enough signatures it is also the chain of epochs for verifiers."""
        return self.epochs.render_draft(self.link)

    def fields(self) -> dict[str, Any]:
        """Return the content as JSON output fields."""
        named = self.reopening
        return {
            "network": self.genesis.body.name,
            "chain_id": named.chain_id.hex(),
            "ends_epoch": named.epoch,
            "height": named.height,
            "block_hash": named.digest.hex(),
            "statement": self.statement,
            "validators": [validator.name for validator in named.validators.validators],
            "new_keys": [keys.name for keys in named.keys],
            "dropped": self.dropped,
            "tolerance": describe_fault_tolerance(len(named.validators.validators), named.validators.engine),
            "signed": self.signed,
            "missing": self.missing,
            "may_sign": [each.name for each in self.ended if each.name not in self.signed],
        }

    @property
    def dropped(self) -> list[str]:
        """The validators that become observers."""
        after = {validator.name for validator in self.reopening.validators.validators}
        return [each.name for each in self.ended if each.name not in after]

    def describe(self) -> str:
        """Describe the effect to a person who is to sign."""
        named = self.reopening
        new = {keys.name: keys for keys in self.reopening.keys}
        rows = [
            [
                validator.name,
                "new keys, because its old ones are lost" if validator.name in new else "as before",
                validator.node_key.hex()[:16],
                ", ".join(new[validator.name].addresses) if validator.name in new else "as before",
            ]
            for validator in named.validators.validators
        ]
        lines = [
            f"RECOVERY of the network {self.genesis.body.name} ({named.chain_id.hex()[:16]}..)",
            "",
            f"It ends epoch {named.epoch} with block {named.height} ({named.digest.hex()[:16]}..).",
            f"It opens epoch {named.validators.epoch} with these validators:",
            "",
            format_table(["VALIDATOR", "KEYS", "NODE KEY", "ADDRESSES"], rows, ""),
            "",
            f"{describe_fault_tolerance(len(named.validators.validators), named.validators.engine)}.",
            f"These validators become observers: {', '.join(self.dropped) or 'none'}.",
            f"All blocks up to {named.height} stay, and nothing in them is lost.",
            f"That block is of {rfc3339_from_ms(self.link.header.time_ms)}.",
            "Later blocks that only lost nodes had are dropped, with their receipts: send those transactions again.",
            "Sign only if no lost node can ever start again: with their old keys, they could fork the ledger.",
            f"Signed by: {', '.join(self.signed) or 'nobody yet'}.",
            f"{self.missing} more must sign." if self.missing else "Enough have signed.",
            f"Statement {self.statement}",
        ]
        return "\n".join(lines)


def _load_reopening(path: Path, genesis: Genesis) -> QuorumRecoveryFile:
    """Read a reopening's file and verify all of it.

    Raises:
        EpochError: it is invalid, or belongs to another network.
    """
    epochs, link = load_draft(read_file_bounded(path, EPOCHS_BYTES_MAX), genesis)
    return QuorumRecoveryFile(epochs, link, genesis)


def _join_copies(files: Sequence[QuorumRecoveryFile]) -> QuorumRecoveryFile:
    """Combine the signatures of copies of one reopening.

    Raises:
        CareTraceError: they are different reopenings.
    """
    first, *others = files
    for other in others:
        if other.statement != first.statement:
            detail = f"the files are for two recoveries, {first.statement[:16]}.. and {other.statement[:16]}.."
            raise CareTraceError("recovery.differs", detail, hint="let all sign copies of one file")
        for signer, signature in zip(other.link.signers, other.link.signatures, strict=True):
            first = first.with_signature(signer, signature)
    return first


def _connect(home: Home) -> NodeClient:
    return NodeAndWalletLocator(home_option=home.path).connect(5.0)


def _fetch_status(home: Home) -> Status | None:
    """Ask a home's node for its state; None if it does not answer."""
    try:
        return _connect(home).get(STATUS.path(), Status)
    except CareTraceError:
        return None


def _bring_to_node(home: Home, file: QuorumRecoveryFile, is_heeded: Callable[[Status], bool]) -> Status | None:
    """Copy a reopening into a home and wait until its running node has applied it; None if no node runs.

    Raises:
        CareTraceError: the node does not apply it in time.
    """
    with run_as_home_owner(home.path):
        write_private(home.reopening_file, file.render(), replace=True)
    return _await_node(home, is_heeded)


def _await_node(home: Home, is_heeded: Callable[[Status], bool]) -> Status | None:
    """Have a running node read its home again, and wait for the result.

    Raises:
        CareTraceError: there is no result in time.
    """
    pid = running_pid(home)
    if pid is None:
        return None
    os.kill(pid, signal.SIGHUP)
    deadline = time.monotonic() + _APPLY_TIMEOUT_S
    while time.monotonic() < deadline:
        node_status = _fetch_status(home)
        if node_status is not None and is_heeded(node_status):
            return node_status
        time.sleep(_POLL_INTERVAL_S)
    detail = f"the node in {home.path} has not applied the recovery in {_APPLY_TIMEOUT_S:g} s"
    raise CareTraceError(
        "recovery.not_heeded", detail, exit_code=Exit.NOT_COMMITTED, hint="read its log, then run the command again"
    )


def format_quorum_recovery_warnings(node_status: Status, reopening: Reopening) -> str:
    """Return warnings if the network has a quorum or higher blocks, or a node could not vote; else empty."""
    found = [format_non_voting_warning(node_status, reopening)]
    # Only a warning, because a member may lie about its height.
    if ahead := [peer.name for peer in node_status.peers if peer.connected and (peer.height or 0) > reopening.height]:
        found.append(
            f"LATER BLOCKS WOULD BE LOST, which these members report: {', '.join(ahead)}. Draft there instead."
        )
    if node_status.quorum.have >= node_status.quorum.need:
        found.append(
            f"THE NETWORK STILL HAS A QUORUM: {node_status.quorum.have} validators vote, "
            f"and {node_status.quorum.need} are "
            "enough. Each signature takes one of these votes away. To change the members, vote: members propose."
        )
    return "\n".join(filter(None, found))


def format_non_voting_warning(node_status: Status, reopening: Reopening) -> str:
    """Warn if a node would count as a validator without being able to vote; empty otherwise."""
    return "\n".join(
        f"{name} HAS NO VOTE in epoch {reopening.validators.epoch} either: its node is non-voting until it has new "
        f"keys. Draft with --new-keys and its card from restore --ledger, or with --without {name}."
        for name in _without_vote(node_status, reopening)
    )


def _recovery_output(file: QuorumRecoveryFile, place: Path, after: str) -> CommandResult:
    """Describe the reopening, its file, and the next step."""
    state = f"needs {format_count(file.missing, 'more signature')}" if file.missing else "has enough signatures"
    text = f"{file.describe()}\n\nThe file is {place}; {after}"
    return CommandResult(file.fields() | {"file": str(place)}, text).with_heading(f"The recovery {state}.")


# --- caretrace members recover ----------------------------------------------------------------------------------------


_genesis = click.option("--genesis", "genesis_file", metavar="FILE", type=FILE, help="Genesis file.  [the home's]")
_IN_FLIGHT = (
    "Pending when the quorum was lost, and not on the ledger; if a lost node told a client that they were committed, "
    "submit them again:"
)
_home = click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of your node.")


class _SignedReopenings(msgspec.Struct):
    """The reopening that an organisation's key has signed last, for each "chain_id/epoch"."""

    signed: dict[str, str] = {}


@click.group("recover", cls=CommandGroup)
def recover() -> None:
    """Restart a network that has lost its quorum, in a new epoch."""


@recover.command(
    "sign",
    example="caretrace members recover sign network.recovery --key north-organisation.key --home /var/lib/caretrace",
)
@click.argument("reopening_file", metavar="[FILE]", type=FILE, default=_USUAL_FILE)
@click.option("--key", "key_file", metavar="FILE", type=FILE, required=True, help="Your organisation's key.")
@_home
@_genesis
@click.option("--node-is-gone", is_flag=True, help="Your node is permanently lost, so it cannot vote any more.")
@click.option(
    "--instead",
    is_flag=True,
    help="Sign although this key has signed another recovery, if all copies of that one are destroyed.",
)
@click.option("--yes", is_flag=True, help="Do not ask; you have read what you sign.")
@passphrase_option
def sign_quorum_recovery(
    reopening_file: Path,
    key_file: Path,
    home: Path | None,
    genesis_file: Path | None,
    node_is_gone: bool,
    instead: bool,
    yes: bool,
    passphrases: CliPassphraseSource,
) -> CommandResult:
    """Sign a reopening with your organisation's key, and stop your node from voting in the current epoch.

    The command shows what the reopening changes, and asks for the network's name. Your node continues to follow, and
    votes again in the next epoch.
    """
    place = resolve_home(home)
    file = _load_reopening(reopening_file, _load_genesis(genesis_file, place))
    key = load_organisation_key(key_file)
    position = next((n for n, each in enumerate(file.ended) if each.organisation_key == key.did), None)
    if position is None:
        names = ", ".join(each.name for each in file.ended)
        hint = "for a member with officers, only the key that was its first officer's in this epoch signs"
        raise CareTraceError(
            "recovery.no_signer", f"{key.name} is not one of the organisations that can sign: {names}", hint=hint
        )
    name = file.ended[position].name
    notes_file = key_file.with_name(f"{key_file.name}.recoveries")
    notes = _load_signed_reopenings(notes_file)
    slot = f"{file.reopening.chain_id.hex()}/{file.reopening.epoch}"
    if notes.signed.get(slot, file.statement) != file.statement and not instead:
        detail = (
            f"{name} has signed another recovery that ends epoch {file.reopening.epoch}: {notes.signed[slot][:16]}.."
        )
        hint = "two completed recoveries fork the ledger; if every copy of the first is destroyed, use --instead"
        raise CareTraceError("recovery.signed_another", detail, exit_code=Exit.REFUSED, hint=hint)
    node_status = _fetch_status(place)
    if node_status is not None and (warning := format_quorum_recovery_warnings(node_status, file.reopening)):
        click.echo(format_for_stderr(warning), err=True)
    if warning := _format_newer_backup_warning(place, file.reopening):
        click.echo(format_for_stderr(warning), err=True)
    if not yes:
        _confirm(file)
    seed = passphrases.open_organisation_key(key)
    # A member that gets new keys counts as lost. If its node answers all the same, that must stop voting too.
    is_lost = node_is_gone or any(keys.name == name for keys in file.reopening.keys)
    in_flight = []
    if not is_lost:
        _require_home_of(place, file.ended[position])
    if not is_lost or (node_status is not None and node_status.member == name):
        in_flight = _stop_voting(place, file, name)
    elif not node_is_gone:
        _check_stopped_ledger(place, file)
    write_private(
        notes_file, msgspec.json.encode(_SignedReopenings({**notes.signed, slot: file.statement})) + b"\n", replace=True
    )
    signed = file.with_signature(position, sign_bytes(seed, file.reopening.preimage()))
    write_private(reopening_file, signed.render(), replace=True)
    applying = "each operator now runs: caretrace" if is_brief() else "each operator:"
    after = "pass it on to the other organisations" if signed.missing else f"{applying} members recover apply"
    answer = _recovery_output(signed, reopening_file, after)
    told = f"\n\n{_IN_FLIGHT}\n{chr(10).join(in_flight)}" if in_flight else ""
    return answer.with_fields(in_flight=in_flight).followed_by(told)


def _confirm(file: QuorumRecoveryFile) -> None:
    if not sys.stdin.isatty():
        raise usage_error("there is no terminal to ask for confirmation", "read it, then give --yes")
    click.echo(f"{format_for_stderr(file.describe())}\n", err=True)
    wanted = file.genesis.body.name
    if click.prompt(f"Type the network's name ({wanted}) to sign", err=True) != wanted:
        raise CareTraceError("recovery.not_confirmed", "the typed name does not match; nothing was signed")


def _format_newer_backup_warning(home: Home, reopening: Reopening) -> str:
    """Warn if a restored home's records show that the ledger was higher; empty otherwise."""
    height = read_backup_status(home).restored_height or 0
    if height <= reopening.height:
        return ""
    return (
        f"BLOCKS {reopening.height + 1} TO {height} WILL BE LOST: your backup was made at block {height}. "
        "If any member has a newer archive, restore that first, and draft again."
    )


def _check_stopped_ledger(home: Home, file: QuorumRecoveryFile) -> None:
    """Refuse to drop blocks that ``restore --ledger`` has put into a home whose node was not started."""
    if not exists(home.next_card_file):
        return
    with open_block_source(home, load_config(home, os.environ)) as ledger:
        _check_position(ledger.epochs.newest.epoch, ledger.head, file.reopening)


def _require_home_of(home: Home, mine: Validator) -> None:
    try:
        is_here = load_key_file(home.key_file).public["node"] == mine.node_key
    except KeyFileMissingError:
        is_here = False
    if not is_here:
        detail = f"{home.path} is not the home of {mine.name}'s node, which must stop voting before you sign"
        raise CareTraceError(
            "recovery.node_needed", detail, hint="--home DIR; if the node is lost for good: --node-is-gone"
        )


def _stop_voting(home: Home, file: QuorumRecoveryFile, name: str) -> list[str]:
    """Stop the organisation's node from voting in the epoch that ends, before the organisation signs.

    Returns the ids of the transactions that the node had voted to commit, because a lost node may have committed them.

    Raises:
        CareTraceError: the node does not run, or the reopening would drop a certified block of it.
    """
    before = _fetch_status(home)
    if before is None:
        hint = f"caretrace start {format_home_option(home.path)}; it needs no connection"
        raise CareTraceError("recovery.node_not_running", f"{name}'s node is not running", hint=hint)
    _check_node_status(before, file)
    # ``sealed`` is the node's status once it has the reopening, and no longer votes in this epoch.
    sealed = _bring_to_node(home, file, lambda node_status: _holds(node_status, file))
    if sealed is None or sealed.height > file.reopening.height:
        # The node has committed another block in the meantime. Nothing is signed yet, so it may vote again.
        home.reopening_file.unlink()
        _await_node(home, lambda node_status: not node_status.recovery)
    if sealed is None:
        raise CareTraceError("recovery.node_not_running", f"{name}'s node has stopped in the meantime")
    _check_node_status(sealed, file)
    return sealed.recovery.in_flight if sealed.recovery is not msgspec.UNSET else []


def _holds(node_status: Status, file: QuorumRecoveryFile) -> bool:
    return node_status.recovery is not msgspec.UNSET and node_status.recovery.statement == file.statement


def _check_node_status(node_status: Status, file: QuorumRecoveryFile) -> None:
    named = file.reopening
    if node_status.chain_id != named.chain_id.hex():
        raise CareTraceError(
            "network.other", "the node and the recovery belong to different networks", exit_code=Exit.UNVERIFIED
        )
    _check_position(node_status.epoch, node_status.height, named)


def _check_position(epoch: int, height: int, named: Reopening) -> None:
    if epoch > named.epoch:
        detail = f"epoch {named.epoch} has already ended: the node is in epoch {epoch}"
        raise CareTraceError("recovery.epoch_over", detail, exit_code=Exit.REFUSED)
    if epoch == named.epoch and height > named.height:
        detail = f"it builds on block {named.height}, but the node has certified blocks up to {height}"
        hint = "draft it again on this node: caretrace members recover draft"
        raise CareTraceError("recovery.stale_height", detail, exit_code=Exit.REFUSED, hint=hint)


@recover.command(
    "apply",
    example="caretrace members recover apply network.recovery --home /var/lib/caretrace\n"
    "caretrace members recover apply north.recovery south.recovery --home east --genesis genesis.json",
)
@click.argument("files", metavar="FILE...", nargs=-1, required=True, type=FILE)
@_home
@_genesis
def apply_quorum_recovery(files: tuple[Path, ...], home: Path | None, genesis_file: Path | None) -> CommandResult:
    """Combine the signed copies of a reopening, and start the next epoch on your node.

    Nodes with their old keys also receive it from each other. In a restored home, the command installs the new keys;
    then restart the node. A new home (init --rejoin) also needs the genesis file, and then caretrace start.
    """
    place = resolve_home(home)
    genesis = _load_genesis(genesis_file, place)
    file = _join_copies([_load_reopening(path, genesis) for path in files])
    if file.missing:
        names = ", ".join(each for each in file.fields()["may_sign"])
        detail = f"{file.missing} more organisations must sign; signed: {', '.join(file.signed) or 'none'}"
        raise CareTraceError("recovery.too_few", detail, exit_code=Exit.REFUSED, hint=f"ask {names}")
    node_status = _fetch_status(place)
    if node_status is not None and not _has_adopted(place, node_status, file):
        _check_node_status(node_status, file)
    _make_ready(place, file, genesis_file)
    now = _bring_to_node(place, file, lambda each: _holds(each, file) and not _is_waiting(each))
    if now is not None and now.recovery is not msgspec.UNSET and now.recovery.is_.startswith("refused"):
        raise CareTraceError("recovery.refused", now.recovery.is_, exit_code=Exit.REFUSED)
    after = f"the node is in epoch {now.epoch}" if now else f"now: caretrace start {format_home_option(place.path)}"
    must_restart = now is not None and now.service_key != load_key_file(place.key_file).public["service"].hex()
    if must_restart:
        after = f"restart the node with its new keys: {format_restart_command(place)}"
    fields = file.fields() | {"file": str(place.reopening_file), "restart": must_restart}
    answer = CommandResult(
        fields, f"The recovery is applied. Statement {file.statement}\n\nThe file is {place.reopening_file}; {after}"
    )
    return answer.with_fields(home=str(place.path), epoch=now.epoch if now else None).with_sentence(
        f"The recovery is applied in {place.path}.",
        f"validators: {', '.join(each.name for each in file.reopening.validators.validators)}",
        after,
    )


def _has_adopted(home: Home, node_status: Status, file: QuorumRecoveryFile) -> bool:
    """Tell whether a node follows this reopening already. Another member's node may have passed it on."""
    if node_status.epoch <= file.reopening.epoch:
        return False
    if _holds(node_status, file):
        return True
    if not exists(home.next_key_file):
        return False
    epochs = load_epochs(_connect(home).get_bytes(EPOCHS_FILE.path()), file.genesis)
    return epochs.newest == file.reopening.validators


def _is_waiting(node_status: Status) -> bool:
    # ``node.runtime.status`` writes this text, and the one that begins with "refused". Change both sides together.
    return node_status.recovery is not msgspec.UNSET and node_status.recovery.is_ == "waits for signatures"


def _make_ready(home: Home, file: QuorumRecoveryFile, genesis_file: Path | None) -> None:
    """Install the keys that a reopening appoints, and copy genesis into a new home."""
    keys = load_key_file(home.key_file)
    config_name = load_card(home.card_file).name if exists(home.card_file) else None
    for new in file.reopening.keys:
        if new.name == config_name:
            stated = {"node": new.node_key, "service": new.service_key, "encryption": new.encryption_key}
            if exists(home.next_key_file) and dict(load_key_file(home.next_key_file).public) == stated:
                install_rotated_node_keys(home, load_key_file(home.next_key_file))
            elif dict(keys.public) != stated:
                detail = f"{home.key_file} does not contain the keys that the recovery appoints for {new.name}"
                raise CareTraceError(
                    "member.keys_differ", detail, hint="use the home whose card is in the draft: --home"
                )
            if load_rotated_public_keys(home) != stated:
                save_rotated_public_keys(home, stated)
    if genesis_file is not None and not exists(home.genesis_file):
        with run_as_home_owner(home.path):
            write_private(home.genesis_file, as_rendered(genesis_file.read_bytes()), replace=False)


def _load_genesis(path: Path | None, home: Home) -> Genesis:
    if path is None:
        return load_genesis(home)
    return load_file(read_file_bounded(path, GENESIS_BYTES_MAX))


def _load_signed_reopenings(path: Path) -> _SignedReopenings:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_SignedReopenings)
    except FileNotFoundError:
        return _SignedReopenings()
    except msgspec.DecodeError as error:
        raise CareTraceError("recovery.notes_damaged", f"{path} is damaged: {error}") from None


# --- The draft --------------------------------------------------------------------------------------------------------


@recover.command(
    "draft",
    example="caretrace members recover draft --without west --new-keys east/card.json --home /var/lib/caretrace",
)
@click.option(
    "--without",
    "gone",
    metavar="NAME",
    type=normalise_id_or_member_name,
    multiple=True,
    help="A lost validator; it becomes an observer.",
)
@click.option(
    "--new-keys",
    "cards",
    metavar="CARD",
    multiple=True,
    type=FILE,
    help="Card of a validator with new keys.",
)
@click.option(
    "--keep",
    "kept",
    metavar="NAME",
    type=normalise_id_or_member_name,
    multiple=True,
    help="A validator that is offline but will return.",
)
@allow_fewer
@click.option("--out", metavar="FILE", type=FILE, default=_USUAL_FILE, show_default=True, help="Where to write it.")
@with_read_only_session
def draft_quorum_recovery(
    session: Session,
    gone: tuple[str, ...],
    cards: tuple[Path, ...],
    kept: tuple[str, ...],
    allow_fewer: bool,
    out: Path,
) -> CommandResult:
    """Draft a reopening from the last certified block of a running node.

    Use the node with the greatest height. Every validator stays unless you exclude it with --without, and keeps its
    keys unless you give a new card (from restore --ledger, or init --rejoin). Nothing changes yet: the organisations
    sign the file first.
    """
    genesis = session.genesis
    epochs = session.epochs
    # The proof of any key contains the newest certified block, so any key will do.
    head, _ = call_operation(session, STATE, OneKey("00", proof=True))
    if not (head.header and head.result and head.certificate):
        detail = "this node has no certified block, so there is nothing to recover"
        hint = (
            "after a restore, add the archived blocks: caretrace restore --ledger; or draft at a member that has them"
        )
        raise CareTraceError("recovery.too_early", detail, hint=f"{hint}. A network that never ran: caretrace found")
    header = HEADER.decode(from_hex(head.header))
    result = RESULT.decode(from_hex(head.result))
    new = {card.name: card for card in map(load_card, cards)}
    ended = epochs.newest
    after = _next_set(ended, gone, new)
    for card in new.values():
        _check_card(session, card, epochs)
    named = Reopening(
        chain_id=genesis.chain_id,
        epoch=ended.epoch,
        height=header.height,
        digest=header.digest(),
        result=result.digest(),
        validators=after,
        keys=tuple(_new_keys(new[name]) for name in sorted(new)),
        allow_fewer=allow_fewer,
    )
    node_status = fetch_current_status(session)
    _check_reached(node_status, named, kept)
    least = genesis.parameters.validators_min
    if len(after.validators) < least and not allow_fewer:
        count = len(after.validators)
        detail = f"{count} validators would be left, but this network requires {least}"
        hint = f"--allow-fewer-than-four; of {describe_fault_tolerance(count, after.engine)}"
        raise CareTraceError("network.too_few_validators", detail, hint=hint)
    link = ReopenedLink(header, result, CERTIFICATE.decode(from_hex(head.certificate)), named, (), ())
    epochs.check_draft(link)
    file = QuorumRecoveryFile(epochs, link, genesis)
    try:
        write_private(out, file.render(), replace=False)
    except FileExistsError:
        raise CareTraceError("recovery.exists", f"{out} exists", hint="sign it, remove it, or --out FILE") from None
    after_words = (
        f"{file.missing} of {', '.join(each.name for each in file.ended)} sign: caretrace members recover sign"
    )
    answer = _recovery_output(file, out, after_words)
    if warning := format_quorum_recovery_warnings(node_status, named):
        return answer.with_fields(warning=warning).followed_by(f"\n\n{warning}")
    return answer


def _next_set(ended: ValidatorSet, gone: Sequence[str], new: dict[str, MemberCard]) -> ValidatorSet:
    names = [each.name for each in ended.validators]
    for name in [*gone, *new]:
        if name not in names:
            raise usage_error(f"{name} is not a validator in epoch {ended.epoch}: {', '.join(names)}")
        if name in gone and name in new:
            raise usage_error(f"{name} cannot have both --without and --new-keys")
    after = []
    for each in ended.validators:
        card = new.get(each.name)
        if each.name not in gone:
            node_key = bytes.fromhex(card.node_key) if card else each.node_key
            after.append(Validator(each.name, each.organisation_key, node_key))
    if not after:
        raise usage_error("at least one validator must remain")
    return ValidatorSet(ended.epoch + 1, ended.engine, tuple(after))


def _check_card(session: Session, card: MemberCard, epochs: Epochs) -> None:
    """Refuse another organisation's card. That of a restored home has its first key, even if that was replaced."""
    validators = (validator for epoch in range(epochs.newest.epoch + 1) for validator in epochs.of(epoch).validators)
    own_keys = {validator.organisation_key for validator in validators if validator.name == card.name}
    key = bytes.fromhex(card.organisation_key)
    if key not in own_keys and key not in signing_officers_of(fetch_member(session, card.name)).keys:
        detail = f"the card of {card.name} has another organisation key than the ledger"
        hint = f"make the home with its own key, or an officer's: caretrace init --name {card.name} --rejoin FILE"
        raise CareTraceError("recovery.other_organisation", detail, hint=hint)


def _check_reached(node_status: Status, named: Reopening, kept: Sequence[str]) -> None:
    reached = {node_status.member, *(peer.name for peer in node_status.peers if peer.connected)}
    names = [each.name for each in named.validators.validators]
    new = {each.name for each in named.keys}
    away = [name for name in names if name not in reached and name not in new and name not in kept]
    if away:
        detail = f"{node_status.member} cannot reach {', '.join(away)}, which would have to vote"
        hint = f"--without {away[0]}, or --new-keys with its new card, or --keep {away[0]} if it will come back"
        raise CareTraceError("recovery.not_reached", detail, hint=hint)
    there = sum(name in reached or name in new for name in names) - len(_without_vote(node_status, named))
    needed = named.validators.quorum
    if there < needed:
        detail = f"{needed} of {len(names)} validators must agree, but only {there} would be available"
        hint = format_non_voting_warning(node_status, named) or "leave out lost validators: --without NAME"
        raise CareTraceError("recovery.no_quorum", detail, hint=hint)


def _new_keys(card: MemberCard) -> NewKeys:
    member = card.member()
    return NewKeys(card.name, member.node_key, member.service_key, member.encryption_key, member.addresses)
