"""``caretrace members``: the network's members, their votes, officers and nodes.

The members vote on admissions, roles and upgrades. A member alone names its officers, replaces its node's keys, and
announces its node's address. ``calls`` has the officers sign.
"""

import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

import click
import msgspec
from msgspec import UNSET

from caretrace.answers.members import Member, Proposal, ProposedChange
from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Hex, Json, as_answer, from_hex
from caretrace.client.lookup import ask, entries_of, find_id, member_named, status_of
from caretrace.client.receipts import Receipt
from caretrace.client.sending import Programs
from caretrace.client.session import Session
from caretrace.client.times import rfc3339
from caretrace.client.wallet import organisation_key
from caretrace.keys.did import encode_did, is_did, parse_did
from caretrace.keys.keyfile import KeyFile, KeyFileMissingError, create_key_file, load_key_file, new_secrets
from caretrace.keys.private_file import write_private
from caretrace.operations.ledger import TRANSACTION, OneTransaction
from caretrace.operations.members import MEMBER, PROPOSAL, PROPOSALS, OneMember, OneProposal
from caretrace.operations.operation import NoQuestion
from caretrace.operations.study import STUDIES
from caretrace.protocol.block import majority, quorum
from caretrace.protocol.codec import Role, Value
from caretrace.protocol.epochs import EPOCHS_BYTES_MAX, EpochError, load_epochs
from caretrace.protocol.ids import IdKind
from caretrace.protocol.members import (
    OFFICERS_MAX,
    Admit,
    Appoint,
    AssignPrefix,
    Change,
    Join,
    KeysReplaced,
    Officers,
    OfficersSet,
    ProposalCall,
    Reappoint,
    Remove,
    ReplaceKeys,
    SetOfficers,
    SetRegulator,
    SetRole,
    SetTreating,
    SetTreatmentGround,
    Succeed,
    Upgrade,
    ValidatorsChanged,
    VoteOn,
    proposal_call,
    proposed_upgrade,
)
from caretrace.protocol.receipt import STATE_RECEIPT_BYTES_MAX, ReceiptError, verify_state_receipt
from caretrace.protocol.refusals import refusal_of
from caretrace.protocol.signatures import is_sound_signing_key
from caretrace.protocol.transaction import transaction_id
from caretrace.protocol.versions import how_to_support, supported_version
from cli.command import Answer, Noun, read_input
from cli.commands.members.transactions import (
    OfficerFile,
    Signer,
    decided,
    deciding_for_member,
    file_answer,
    joining_words,
    key_option,
    load_officer_file,
    officers_of,
    out_option,
    pending_officers,
    send_signed,
    write_for_organisation,
)
from cli.founding.spoken_words import card_words
from cli.home import appoint, as_owner, home_option, listening_at, load_card, load_genesis, move_card, running_pid
from cli.layout import briefly, facts, for_standard_error, is_brief, short, table
from cli.lookup import find_evidence
from cli.options import FILE, FOLDER, INPUT, allow_fewer, any_case, passphrase, reading, signing, writing
from cli.passphrases import Passphrases
from cli.questions import say
from cli.session import home_of_node
from cli.settings_file import with_settings
from cli.summary import Summary, counted
from cli.times import MOMENT
from cli.writing import answer, reworded
from node.config import Config, Home, load_config, multiaddr, parse_config, parse_multiaddr


def _naming_officers(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the officers' keys, and how many of them must sign, to a command; ``_read_officers`` reads them."""
    keys = click.argument("keys", metavar="KEY...", nargs=-1, required=True)
    needed = click.option(
        "--needed", metavar="N", type=click.IntRange(1, OFFICERS_MAX), help="How many must sign.  [1 for one key]"
    )
    return keys(needed(function))


_despite_silent = click.option(
    "--despite-silent", is_flag=True, help="Continue even if this node cannot reach enough of the next validators."
)


# --- Members and their votes ------------------------------------------------------------------------------------------


_PROPOSAL_COLUMNS = ("PROPOSAL", "CHANGE", "BY", "STATUS", "FOR", "AGAINST", "NEEDED", "UNTIL", "EVIDENCE")
_REMOVED = "removed: its keys are no longer valid, and the records that it holds cannot be served"


@click.group(
    cls=Noun,
    elsewhere={
        "invite": "cli.commands.members.invite:invite",
        "recover": "cli.commands.members.recover:recover",
    },
)
def members() -> None:
    """The members of the network, and votes about them."""


@members.command("list", example="caretrace members list --node north")
@reading
def list_members(session: Session) -> Answer:
    """List the current members, which of them vote on blocks, which treat patients, and who signs for each."""
    fields = session.members()
    found = as_answer(fields, list[Member])
    columns: dict[str, Callable[[Member], object]] = {
        "MEMBER": lambda each: each.name,
        "ROLE": lambda each: each.roles,
        "VALIDATES": lambda each: each.validates,
        **({"TREATS": _treats, "SIGNED BY": _signed_by} if session.status.protocol.version >= 3 else {}),
        "ADDRESSES": lambda each: each.addresses,
    }
    rows = [[cell(each) for cell in columns.values()] for each in found]
    agreement = {"engine": session.status.engine, "epoch": session.status.epoch}
    pending = [line for member in found for line in _pending(member)]
    listed = table(list(columns), rows, "no members")
    voting = sum(each.validates for each in found)
    sentence = f"The network has {counted(len(found), 'member')}, and {voting} of them validate."
    summary = Summary(sentence, body="\n\n".join([listed, *pending]), mark=None)
    text = "\n\n".join([listed, *pending, facts(agreement.items())])
    return Answer({**agreement, "members": fields}, text).summarised(lambda: summary)


def _signed_by(member: Member) -> str:
    found = officers_of(member)
    if found.keys == (from_hex(member.organisation_key),):
        return "organisation key"
    return f"{found.needed} of {', '.join(key.hex()[:8] for key in found.keys)}"


def _pending(member: Member) -> Iterator[str]:
    """Yield what the members have decided about one, and what has not taken effect yet."""
    until = member.seat_offered_until or ""
    if until > rfc3339(int(time.time() * 1000)):
        yield f"{member.name} is offered a seat until {until}. Its node takes it when it runs and has all blocks."
    if appointed := pending_officers(member):
        keys = ", ".join(key[:8] for key in appointed.keys)
        yield (
            f"From {appointed.from_} on, {appointed.needed} of {keys} sign for {member.name}. "
            "If its keys are not lost: caretrace members officers object"
        )


def _treats(member: Member) -> object:
    if member.treats is None:
        return "not voted on"
    return "yes, next emergency with a second" if member.treats and member.second_needed_after else member.treats


@members.command("show", example="caretrace members show north")
@click.argument("name", metavar="NAME", type=any_case)
@reading
def show(session: Session, name: str) -> Answer:
    """Show a current or removed member: roles, keys, addresses.

    Without a successor, the records of a removed member cannot be served, and its practitioners cannot read. Its
    patients can still decide.
    """
    found, fields = ask(session, MEMBER, OneMember(name))
    words = f"\n\n{_REMOVED}" if found.removed else ""
    if found.successor:
        words = f"\n\nremoved: {found.successor} has taken over its patients, staff, records and goods"
    standing = (
        "was removed" if found.removed else "validates" if found.validates else "is a member, and does not validate"
    )
    about = {
        "roles": found.roles,
        "addresses": found.addresses,
        "signed by": _signed_by(found),
        "treats": _treats(found),
        "took over from": found.predecessors or None,
        "keys replaced": found.keys_replaced,
    }
    body = "\n\n".join([facts(about.items()), *_pending(found)])
    return (
        Answer(fields, facts(fields.items())).said(f"{found.name} {standing}.", body=body, mark=None).followed_by(words)
    )


@members.command("proposals", example="caretrace members proposals --open --node north")
@click.option("--open", "only_open", is_flag=True, help="Only proposals that are still open.")
@click.option(
    "--limit", metavar="N", type=click.IntRange(1, 1000), default=100, show_default=True, help="Rows at most."
)
@reading
def proposals(session: Session, only_open: bool, limit: int) -> Answer:
    """List proposals and their votes, the newest first."""
    listed = entries_of(session, PROPOSALS, NoQuestion(), Proposal)
    found = list(islice(((each, fields) for each, fields in listed if not only_open or _is_open(each)), limit))
    cards = filter(None, (_card_in(each) for each, _ in found))
    note = "\n".join(filter(None, (*map(_card_note, cards), _add_left_behind(session, found))))
    text = table(
        _PROPOSAL_COLUMNS,
        [_proposal_row(session, each) for each, _ in found],
        "nothing is proposed",
        minor=("BY",),
    )
    return Answer({"proposals": [fields for _, fields in found]}, text, note).listing(
        found, f"Found {counted(len(found), 'proposal')}. Open: {sum(_is_open(each) for each, _ in found) or 'none'}."
    )


def _change_words(session: Session, change: ProposedChange) -> str:
    if change.kind == "upgrade":
        what = "upgrade to" if change.holds else "cancel the upgrade to"
        words: list[object] = [what, "version", change.version, "at", change.at]
    elif change.kind == "treatment_ground":
        words = ["a treatment permits", "reads" if change.permits else "no reads"]
    elif change.kind == "succeed":
        words = [change.successor, "takes over from", change.name]
    elif change.kind == "officers":
        keys = ",".join(key[:8] for key in change.keys or ())
        why = "stolen" if change.at_once else "lost"
        if is_brief():
            officers = f"{change.needed} of the officers {keys.replace(',', ', ')}"
            return f"replace the {why} keys of {change.name} with {officers}"
        words = ["officers of", change.name, f"({why}):", change.needed, "of", keys]
    elif change.kind == "join":
        words = ["admit", change.name, "as", joining_words(change.role or "", treats=bool(change.treats))]
    elif change.kind == "treating":
        words = [change.name, "treats patients" if change.treats else "treats no patients"]
    elif is_brief():
        return _plain_words(session, change)
    else:
        words = [change.kind, change.name, change.role, change.office, change.prefix]
    return " ".join(str(word) for word in words if word)


def _plain_words(session: Session, change: ProposedChange) -> str:
    """Say whether a change gives a right or ends it. Pipes get only its kind and its subjects."""
    match change.kind:
        case "prefix":
            return f"{change.name} {'gets' if change.holds else 'loses'} the company prefix {change.prefix}"
        case "regulator":
            return f"{change.name} {'oversees' if change.regulates else 'no longer oversees'} products"
        case "role":
            return f"{change.name} gets the role {change.role}"
        case "appoint":
            office = f"gets the office {change.office}" if change.office else "loses their office"
            return f"{session.wallet.shown(change.practitioner or '')} of {change.name} {office}"
    return f"{change.kind} {change.name}"


def _with_tally(session: Session, done: Answer, call: Value) -> Answer:
    """Say in a terminal what a member has proposed or voted on, and how the vote stands."""
    act = f"votes {'for' if call.approve else 'against'}" if isinstance(call, VoteOn) else "proposes"

    def sentence() -> str:
        found, _ = ask(session, PROPOSAL, OneProposal(done.fields["proposal"]))
        tally = (
            f"has {found.approvals} of the {found.quorum} votes that it needs"
            if _is_open(found)
            else f"is {found.status}"
        )
        return briefly(f"{done.fields['member']} {act}: {_change_words(session, found.change)}. The proposal {tally}.")

    return reworded(done, sentence)


def _proposal_row(session: Session, proposal: Proposal) -> list[object]:
    change = proposal.change
    # Votes after the time of an upgrade have no effect.
    until = min(proposal.until, str(change.at)) if change.kind == "upgrade" else proposal.until
    counts: list[int | None] = [proposal.approvals, proposal.rejections, proposal.quorum]
    if not _is_open(proposal):
        # The node counts as if it decided now, and the validators may have changed since the decision.
        approved = [vote.approve for vote in proposal.votes]
        counts = [approved.count(True), approved.count(False), None]
    return [
        short(proposal.proposal),
        _change_words(session, change),
        proposal.member,
        proposal.status,
        *counts,
        until,
        short(proposal.evidence),
    ]


def _proposing(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the signer, and evidence for a proposal about a member, to the options."""
    option = click.option(
        "--evidence", metavar="EVIDENCE", type=any_case, help="Evidence against the member that supports the proposal."
    )
    return option(deciding_for_member(function))


@members.group("propose", cls=Noun)
def propose() -> None:
    """Propose a change; this also counts as your approval."""


@propose.command("admit", example="caretrace members propose admit harbour/card.json --key north-organisation.key")
@click.argument("card_file", metavar="CARD", type=FILE)
@click.option("--role", type=click.Choice(["observer", "validator"]), help="With validator, also offer it a seat.")
@click.option("--treats", metavar="yes|no", type=bool, help="Whether it treats patients.  [yes for a validator]")
@deciding_for_member
def admit(session: Session, card_file: Path, role: Role | None, treats: bool | None, signer: Signer) -> Answer:
    """Propose to admit a hospital with its card, from `members invite` or from its `init`.

    It joins as an observer. From protocol version 5 on, --role and --treats decide more with the same vote. Before
    that, each needs a proposal of its own.

    Each of its emergencies needs a second hospital until it becomes a validator, or you vote that it treats patients.
    """
    card = load_card(card_file).member()
    keys = (card.organisation_key, card.node_key, card.service_key, card.encryption_key)
    change = Admit(card.name, *keys, card.addresses)
    if role or treats is not None:
        treats = role == "validator" if treats is None else treats
        change = Join(card.name, *keys, card.addresses, role=role or "observer", treats=treats)
    if sys.stderr.isatty():
        say(_card_note(change))
    return _propose(session, signer, change)


def _card_note(card: Admit) -> str:
    return f"Before you sign, have {card.name} read you the words of its card:\n  {card_words(card)}"


def _card_in(proposal: Proposal) -> Admit | None:
    """Return the card of the hospital that an open proposal would admit."""
    change = proposal.change
    if not (_is_open(proposal) and change.node_key):
        return None
    keys = (change.organisation_key, change.node_key, change.service_key, change.encryption_key)
    organisation, node, service, encryption = (bytes.fromhex(key or "") for key in keys)
    return Admit(change.name or "", organisation, node, service, encryption, ())


@propose.command(
    "role",
    example="caretrace members propose role harbour validator --key north-organisation.key\n"
    "caretrace members propose role harbour observer --evidence e-5f3a --key north-organisation.key",
)
@click.argument("name", metavar="NAME", type=any_case)
@click.argument("role", metavar="ROLE", type=click.Choice(["observer", "validator"]))
@allow_fewer
@_despite_silent
@_proposing
def change_role(
    session: Session,
    name: str,
    role: Any,
    signer: Signer,
    evidence: str | None,
    allow_fewer: bool,
    despite_silent: bool,
) -> Answer:
    """Propose that a member votes on blocks (validator), or only follows (observer).

    To suspend a validator, propose the observer role. The command refuses a change after which too few validators
    would answer.

    The vote only offers a seat. The member's node takes it within 14 days, when it runs and has all blocks. A new
    validator counts as treating patients, unless the members have voted that it treats none.
    """
    return _propose(session, signer, SetRole(name, role, allow_fewer), evidence, despite_silent=despite_silent)


@propose.command("remove", example="caretrace members propose remove harbour --key north-organisation.key")
@click.argument("name", metavar="NAME", type=any_case)
@allow_fewer
@_despite_silent
@_proposing
def remove(
    session: Session, name: str, signer: Signer, evidence: str | None, allow_fewer: bool, despite_silent: bool
) -> Answer:
    """Propose to remove a member permanently.

    Its keys become invalid, its practitioners cannot read, and its records cannot be served. Its patients can still
    grant and revoke consents. No other member can have its name later. To keep its records readable, let another
    member take over: `members propose succeed`.
    """
    return _propose(session, signer, Remove(name, allow_fewer), evidence, despite_silent=despite_silent)


@propose.command("succeed", example="caretrace members propose succeed north east --key east-organisation.key")
@click.argument("name", metavar="NAME", type=any_case)
@click.argument("successor", metavar="SUCCESSOR", type=any_case)
@allow_fewer
@_despite_silent
@deciding_for_member
def succeed(
    session: Session, name: str, successor: str, signer: Signer, allow_fewer: bool, despite_silent: bool
) -> Answer:
    """Propose that SUCCESSOR takes over the patients, staff, records and goods of NAME, which leaves permanently.

    Only the successor may propose this. NAME may have been removed before. The change lets nobody new read anything.

    The vote moves no contents: first adopt the last backup of NAME with `caretrace vault adopt`.
    """
    return _propose(session, signer, Succeed(name, successor, allow_fewer), despite_silent=despite_silent)


@propose.command(
    "officers",
    example="caretrace members propose officers north ANN-KEY BOB-KEY --needed 2 --lost --key south-organisation.key",
)
@click.argument("name", metavar="MEMBER", type=any_case)
@_naming_officers
@click.option("--lost", is_flag=True, help="Its keys are lost. The new ones sign after seven days, unless it objects.")
@click.option("--stolen", is_flag=True, help="Its keys are stolen. The new ones sign at once.")
@deciding_for_member
def reappoint(
    session: Session, name: str, keys: tuple[str, ...], needed: int | None, lost: bool, stolen: bool, signer: Signer
) -> Answer:
    """Propose new officers for a member that cannot sign any more.

    Each KEY is a public key from `caretrace key officer`. Every voter should first compare the keys by telephone with
    somebody they know at MEMBER.
    """
    if lost is stolen:
        raise usage_error("choose --lost or --stolen")
    return _propose(session, signer, Reappoint(name, _read_officers(keys, needed), stolen))


@propose.command(
    "appoint", example="caretrace members propose appoint east board --office ethics --key north-organisation.key"
)
@click.argument("member", metavar="MEMBER", type=any_case)
@click.argument("who", metavar="PRACTITIONER")
@click.option("--office", type=click.Choice(["ethics"]), help="The office: ethics board.")
@click.option("--end", "ends", is_flag=True, help="End the practitioner's appointment.")
@_proposing
def propose_appointment(
    session: Session, member: str, who: str, office: Any, ends: bool, signer: Signer, evidence: str | None
) -> Answer:
    """Propose to appoint a practitioner enrolled by MEMBER to an office, or to end the appointment.

    An ethics board approves and stops studies for the whole network.
    """
    if ends is (office is not None):
        raise usage_error("choose --office or --end", "--office ethics, or --end")
    return _propose(session, signer, Appoint(member, session.wallet.did(who, member), office), evidence)


@propose.command("prefix", example="caretrace members propose prefix maker 0614141 --key north-organisation.key")
@click.argument("name", metavar="MEMBER", type=any_case)
@click.argument("prefix", metavar="DIGITS")
@click.option("--end", "ends", is_flag=True, help="End the member's right to this prefix.")
@_proposing
def assign_prefix(session: Session, name: str, prefix: str, ends: bool, signer: Signer, evidence: str | None) -> Answer:
    """Propose that MEMBER makes the products with a GS1 company prefix.

    Only then may it commission them. A prefix that overlaps with another member's is refused.
    """
    from caretrace.protocol.gs1 import company_prefix

    return _propose(session, signer, AssignPrefix(name, company_prefix(prefix), not ends), evidence)


@propose.command("regulator", example="caretrace members propose regulator ministry --key north-organisation.key")
@click.argument("name", metavar="MEMBER", type=any_case)
@click.option("--end", "ends", is_flag=True, help="End the member's oversight.")
@_proposing
def set_regulator(session: Session, name: str, ends: bool, signer: Signer, evidence: str | None) -> Answer:
    """Propose that MEMBER oversees products: it may recall any lot, and sees who has it."""
    return _propose(session, signer, SetRegulator(name, not ends), evidence)


@propose.command(
    "treating",
    example="caretrace members propose treating harbour --key north-organisation.key\n"
    "caretrace members propose treating maker --end --key north-organisation.key",
)
@click.argument("name", metavar="MEMBER", type=any_case)
@click.option("--end", "ends", is_flag=True, help="Propose that it treats no patients, like a manufacturer.")
@_proposing
def set_treating(session: Session, name: str, ends: bool, signer: Signer, evidence: str | None) -> Answer:
    """Propose that MEMBER treats patients: its clinicians may open emergencies, and agree to those of others.

    With --end, nobody there can do either. Emergencies that are open go on.
    """
    return _propose(session, signer, SetTreating(name, not ends), evidence)


@propose.command("treatment-ground", example="caretrace members propose treatment-ground --key north-organisation.key")
@click.option("--end", "ends", is_flag=True, help="Propose to switch the rule off. That ends all treatments.")
@deciding_for_member
def set_treatment_ground(session: Session, ends: bool, signer: Signer) -> Answer:
    """Propose that clinicians may read without a consent while their hospital has declared a treatment.

    The patients' exclusions always win. Tell patients before you vote for it.
    """
    return _propose(session, signer, SetTreatmentGround(not ends))


@propose.command(
    "upgrade",
    example="caretrace members propose upgrade 5 --at 2027-03-01T02:00:00Z --key north-organisation.key\n"
    "caretrace members propose upgrade 5 --cancel --key north-organisation.key",
)
@click.argument("version", metavar="VERSION", type=click.IntRange(1, 99))
@click.option(
    "--at",
    "at_s",
    metavar="TIME",
    type=MOMENT,
    help="When the version starts, rounded up to a full minute.  [default: in 14 days]",
)
@click.option("--cancel", "cancels", is_flag=True, help="Propose to cancel the upgrade that was accepted.")
@deciding_for_member
def upgrade(session: Session, version: int, at_s: int | None, cancels: bool, signer: Signer) -> Answer:
    """Propose that the network moves to the next protocol version.

    Every member needs a program that supports it before that time. The command names those that do not have one.
    """
    known = _ask_upgrades(session)
    if cancels:
        if at_s is not None:
            raise usage_error("--cancel takes no --at", "leave --at out: the accepted upgrade has a time")
        return _propose(session, signer, known.cancellation(version))
    at_s = MOMENT.convert("14d", None, None) if at_s is None else at_s
    change = known.upgrade(version, at_s)
    proposed = proposed_upgrade(change)
    assert proposed is not None, "the change is an upgrade"
    at = rfc3339(proposed.at_ms)
    others = _open_upgrades(session, version)
    if at in others:
        # The ledger accepts it, because another member proposes it. Then the votes would be split.
        error = CareTraceError("proposal.already_open", refusal_of("proposal.already_open").words)
        raise _pointing_to(error, others[at])
    answer = _propose(session, signer, change)
    fields = answer.fields | {"left_behind": known.left_behind(version)}
    begins = f"Version {version} begins at {at}, if enough members vote for it before that time."
    rivals = [f"It is also proposed for {time}: caretrace members vote {other}" for time, other in others.items()]
    return replace(answer, fields=fields, note="\n".join(filter(None, (begins, *rivals, known.warning(version)))))


def _open_upgrades(session: Session, version: int) -> dict[str, str]:
    """Return the open proposals of an upgrade to a version, by the time at which it would begin."""
    return {
        str(each.change.at): each.proposal for each in _open_proposals(session) if _upgrade_to(each.change) == version
    }


def _upgrade_to(change: ProposedChange) -> int | None:
    """Return the version to which a change moves the network; None for other changes, and for a cancellation."""
    return change.version if change.kind == "upgrade" and change.holds and change.version is not UNSET else None


def _open_proposals(session: Session) -> Iterator[Proposal]:
    return (each for each, _ in entries_of(session, PROPOSALS, NoQuestion(), Proposal) if _is_open(each))


def _is_open(proposal: Proposal) -> bool:
    return proposal.status == "open"


def _pointing_to(error: CareTraceError, proposal: str) -> CareTraceError:
    """Add the open proposal for the same change to a refusal."""
    error.facts = {"proposal": proposal}
    error.hint = f"each member can vote for it once: caretrace members vote {proposal}"
    return error


def _propose(
    session: Session, signer: Signer, change: Change, evidence: str | None = None, *, despite_silent: bool = False
) -> Answer:
    against = (
        None if evidence is None or isinstance(change, SetTreatmentGround) else _against(session, change.name, evidence)
    )
    arguments = proposal_call(change, against)
    if not despite_silent:
        _require_turnout(session, arguments)
    try:
        return _decide(session, signer, arguments)
    except CareTraceError as error:
        if error.code == "proposal.already_open":
            same = (each for each in _open_proposals(session) if _proposes(each, change))
            if found := next(same, None):
                _pointing_to(error, found.proposal)
        raise


def _decide(session: Session, signer: Signer, call: Value) -> Answer:
    return _with_tally(session, write_for_organisation(session, signer, signer.member(session), call, decided), call)


def _proposes(proposal: Proposal, change: Change) -> bool:
    """Return whether a proposal, as a node shows it, is for this change; fields that are not shown are ignored."""
    shown = msgspec.to_builtins(proposal.change)
    if isinstance(change, Reappoint) and proposal.change.keys != [key.hex() for key in change.officers.keys]:
        return False
    kind = "prefix" if proposal.change.kind == "upgrade" else proposal.change.kind
    return kind == change.kind and all(
        shown[name] in (value, encode_did(value), value.hex()) if isinstance(value, bytes) else shown[name] == value
        for name, value in msgspec.structs.asdict(change).items()
        if name in shown and name != "addresses"
    )


def _against(session: Session, name: str, which: str) -> bytes:
    # The ledger accepts any 32 bytes as evidence, and the other members rely on it when they vote.
    found, _ = find_evidence(session, which)
    member = found.member
    if member != name:
        raise usage_error(f"{which} is evidence against {member}, not against {name}", "caretrace evidence list")
    return IdKind.EVIDENCE.parse(found.evidence)


@members.command(
    "vote",
    example="caretrace members vote p-5qk3 --key south-organisation.key\n"
    "caretrace members vote p-5qk3 --reject --key south-organisation.key",
)
@click.argument("proposal", metavar="PROPOSAL")
@click.option("--reject", is_flag=True, help="Vote against it.")
@_despite_silent
@deciding_for_member
def vote(session: Session, proposal: str, reject: bool, signer: Signer, despite_silent: bool) -> Answer:
    """Vote on a proposal. You cannot change your vote.

    The change takes effect with the vote that completes the quorum. The command refuses to approve a change after which
    too few validators would answer.
    """
    raw = IdKind.PROPOSAL.parse(find_id(session, IdKind.PROPOSAL, proposal))
    arguments = VoteOn(raw, not reject)
    if sys.stderr.isatty() and (card := _card_in(ask(session, PROPOSAL, OneProposal(IdKind.PROPOSAL.id(raw)))[0])):
        say(_card_note(card))
    if not despite_silent:
        _require_turnout(session, arguments)
    answer = _decide(session, signer, arguments)
    if "decision" not in answer.fields:
        return answer
    found = ask(session, PROPOSAL, OneProposal(IdKind.PROPOSAL.id(raw)))[0]
    change = found.change
    if found.status == "too late":
        return replace(answer, note="The time of this upgrade has passed, so it has no effect. Propose another time.")
    if (version := _upgrade_to(change)) and not reject:
        return replace(answer, note=_ask_upgrades(session).warning(version))
    if answer.fields["decision"] == "accepted" and (name := change.name):
        return replace(answer, note="\n".join(_pending(member_named(session, name))))
    return answer


# --- Enough validators ------------------------------------------------------------------------------------------------
# Enough validators must answer after a vote about them. Otherwise nobody could vote to take it back.


def check_turnout(status: Status, kind: str, name: str, role: str | None) -> None:
    """Refuse a change after which too few validators would answer.

    Raises:
        CareTraceError: names the silent ones.
    """
    before = set(status.validators)
    answering = {status.name, *(peer.name for peer in status.peers if peer.connected)}
    if status.voters:  # Older nodes do not name them.
        answering -= before - set(status.voters)
    needed_of = majority if status.engine == "raft" else quorum
    # A validator that is just restarting looks silent. If the vote needs it, it will be back, and then be missed.
    is_missed = name in answering or (bool(before) and len(before & answering) + 1 == needed_of(len(before)))
    if role == "validator" and status.protocol_version < 3:
        after = before | {name}
    elif (role == "observer" or kind in ("remove", "succeed")) and is_missed:
        after = before - {name}
    else:
        # A silent validator that leaves cannot make things worse. Nor can a seat that its node must take itself.
        return
    if not before or not after or after == before:
        return
    # An older node only counts those that are connected and have no vote, for example after a restoration.
    unnamed = max(0, len(before & answering) - status.quorum.have)
    needed, count = needed_of(len(after)), len(after & answering) - unnamed
    if count < needed:
        silent = sorted(after - answering)
        named = ", ".join(silent + ["a connected one without a vote"] * unnamed)
        detail = (
            f"after this vote {needed} of {len(after)} validators must agree, and {count} answer now. "
            f"Nothing could be committed any more. Silent: {named}"
        )
        hint = "start these nodes, or first remove a dead one. If only this node is cut off: --despite-silent"
        raise CareTraceError("network.would_stop", detail, exit_code=Exit.REFUSED, hint=hint, facts={"silent": silent})


def _require_turnout(session: Session, call: Value) -> None:
    """Refuse a proposal or an approval that would stop the network. Other calls pass.

    Raises:
        CareTraceError: too few validators would answer.
    """
    if isinstance(call, VoteOn) and call.approve:
        change = ask(session, PROPOSAL, OneProposal(IdKind.PROPOSAL.id(call.proposal)))[0].change
        kind, name, role = change.kind, change.name, change.role or None
    elif isinstance(call, ProposalCall):
        kind, name, role = call.change.kind, getattr(call.change, "name", None), getattr(call.change, "role", None)
    else:
        return
    check_turnout(status_of(session), kind, name or "", role)


# --- Upgrades of the protocol -----------------------------------------------------------------------------------------


_MINUTE_MS = 60_000


class Upgrades(Programs):
    """Builds proposals about the protocol version, and says whom an upgrade would leave behind."""

    def upgrade(self, version: int, at_s: int) -> AssignPrefix:
        """Return the change that moves the network to a version, from the next full minute on.

        Raises:
            CareTraceError: another version is next, this node lacks it, the time has passed, or the members have
                already accepted an upgrade.
        """
        self._require_upgrades()
        in_force, accepted = self.protocol.version, self.protocol.upgrade
        if version <= in_force:
            raise CareTraceError("upgrade.not_next", f"The network already follows protocol version {in_force}.")
        if version > in_force + 1:
            detail = f"The network follows protocol version {in_force}, so the next one is {in_force + 1}."
            raise CareTraceError("upgrade.not_next", detail, hint="move to one version after the other")
        if not self.supports(version):
            detail = f"The node of {self.name} does not support protocol version {version}."
            raise CareTraceError("upgrade.not_supported", detail, hint=how_to_support(version))
        if accepted:
            detail = f"The members have already accepted an upgrade to version {accepted.version} at {accepted.at}."
            hint = f"to choose another time, cancel it first: members propose upgrade {accepted.version} --cancel"
            raise CareTraceError("upgrade.already_accepted", detail, hint=hint)
        if at_s <= time.time():
            raise CareTraceError("upgrade.too_late", "The time of the upgrade has passed.", hint="give a later --at")
        return Upgrade(version, -(-at_s * 1000 // _MINUTE_MS) * _MINUTE_MS).proposed_by(self.name)

    def cancellation(self, version: int) -> AssignPrefix:
        """Return the change that cancels the accepted upgrade to a version.

        Raises:
            CareTraceError: the members have accepted none, or this node does not know upgrades.
        """
        self._require_upgrades()
        accepted = self.protocol.upgrade
        if not accepted or accepted.version != version:
            raise CareTraceError("upgrade.not_found", f"The members have not accepted an upgrade to version {version}.")
        return Upgrade(version, accepted.at_ms).proposed_by(accepted.member, holds=False)

    def _require_upgrades(self) -> None:
        if self.release is None:
            detail = f"The node of {self.name} runs CareTrace 0.1.0, which does not know upgrades."
            hint = "name a node that runs 0.2.0 or later with --node, or upgrade this one"
            raise CareTraceError("upgrade.not_supported", detail, hint=hint)

    def left_behind(self, version: int) -> list[str]:
        """Return the members whose node does not support a version, or has not said that it does."""
        own = [self.name] if not self.supports(version) else []
        newest = {peer.name: supported_version(peer.release or "", peer.newest_protocol or 0) for peer in self.peers}
        return sorted([*own, *(name for name in newest if newest[name] < version)])

    def warning(self, version: int) -> str:
        """Name the members and count the programs that an upgrade would leave behind; empty if there are none."""
        return "\n".join(filter(None, (self._members_warning(version), self._programs_warning(version))))

    def _programs_warning(self, version: int) -> str:
        if not self.older_programs or version != self.protocol.version + 1:
            return ""
        return (
            f"Older programs that wrote through {self.name} in the last 30 days: {self.older_programs}. "
            f"From protocol version {version} on, they cannot verify their calls, or open records. "
            "Each member's node counts its own callers: caretrace status."
        )

    def _members_warning(self, version: int) -> str:
        names = ", ".join(self.left_behind(version))
        if not names:
            return ""
        return (
            f"Left behind by protocol version {version}: {names}. These nodes do not support it, or cannot be reached. "
            f"A node that does not support it stops when it begins. Before that time, {how_to_support(version)}."
        )


def _ask_upgrades(session: Session) -> Upgrades:
    return Upgrades(status_of(session))


def _add_left_behind(session: Session, proposals: list[tuple[Proposal, Json]]) -> str:
    """Add the members that it would leave behind to each open proposal of an upgrade; returns the warnings.

    The warnings include members that an accepted upgrade leaves behind: it is no longer open, but now it matters.
    """
    known = _ask_upgrades(session)
    accepted = known.protocol.upgrade
    versions = {accepted.version} if accepted else set()
    for proposal, fields in proposals:
        if _is_open(proposal) and (version := _upgrade_to(proposal.change)):
            versions.add(version)
            fields.update(left_behind=known.left_behind(version), older_programs=known.older_programs)
    return "\n".join(filter(None, map(known.warning, sorted(versions))))


# --- Officers ---------------------------------------------------------------------------------------------------------


_FINISH_REKEY = "Now type caretrace members rekey again on the node's machine. It puts the new keys in place."


def _read_officers(keys: Sequence[str], needed: int | None) -> Officers:
    """Return the officers that the user has named.

    Raises:
        CareTraceError: a key is invalid or named twice, or the numbers do not fit.
    """
    found = tuple(map(_public_key, keys))
    if len(set(found)) != len(found) or len(found) > OFFICERS_MAX:
        raise usage_error(f"name at most {OFFICERS_MAX} keys, and each only once")
    if (needed is None and len(found) > 1) or (needed or 1) > len(found):
        raise usage_error(f"--needed must say how many of the {len(found)} keys sign together")
    return Officers(found, needed or 1)


def _public_key(text: str) -> bytes:
    """Read a public key from its hexadecimal digits, its DID, or its key file."""
    if is_did(text):
        return parse_did(text)
    with suppress(ValueError):
        if len(key := bytes.fromhex(text)) == 32 and is_sound_signing_key(key):
            return key
    if Path(text).is_file():
        return organisation_key(Path(text)).did
    detail = f"{text} is not a valid public key, and no key file"
    raise usage_error(detail, "compare it with the 64 digits that caretrace key officer has shown")


@members.group(cls=Noun)
def officers() -> None:
    """The people who sign for your member, in place of its organisation key."""


@officers.command(
    "set", example="caretrace members officers set ANN-KEY BOB-KEY CEM-KEY --needed 2 --out officers.json"
)
@_naming_officers
@deciding_for_member
def set_officers(session: Session, keys: tuple[str, ...], needed: int | None, signer: Signer) -> Answer:
    """Choose one to three officers who sign for your member instead of the current ones, at most once in 24 hours.

    Each KEY is a public key from `caretrace key officer`, or a key file. The current officers sign, and so does each
    new one. A key that you leave out is never valid again.

    The first KEY alone signs reopenings (`members recover`), so keep a copy of its file in a safe.
    """
    call = SetOfficers(_read_officers(keys, needed))
    return write_for_organisation(session, signer, signer.member(session), call, _officers_fields)


@officers.command("object", example="caretrace members officers object --key north-organisation.key")
@deciding_for_member
def object_to(session: Session, signer: Signer) -> Answer:
    """Keep your current officers, after the other members have appointed new ones for lost keys.

    This works for seven days after their vote.
    """
    member = signer.member(session)
    if pending_officers(member) is None:
        detail = f"no new officers are waiting to sign for {member.name}"
        raise CareTraceError(
            "officers.not_found", detail, hint="to reject an open proposal: caretrace members vote --reject"
        )
    done = write_for_organisation(session, signer, member, SetOfficers(officers_of(member)), _officers_fields)
    return reworded(done, lambda: f"The appointment of new officers is stopped. {member.name} keeps its keys.")


def _officers_fields(committed: Receipt) -> dict[str, Any]:
    event = committed.event(OfficersSet)
    return {"member": event.member, "officers": [key.hex() for key in event.officers], "needed": event.needed}


@members.command("sign", example="caretrace members sign vote.json --key ann.key")
@click.argument("path", metavar="FILE", type=FILE)
@click.option("--key", "key_file", metavar="FILE", type=FILE, help="Your key. Without it, the call is only shown.")
@click.option("--yes", is_flag=True, help="Do not ask; you have read what you sign.")
@passphrase
def sign(path: Path, key_file: Path | None, yes: bool, passphrases: Passphrases) -> Answer:
    """Show the call in a file that --out has written, and add your signature. This needs no node and no network."""
    file = load_officer_file([path])
    if key_file is None:
        return file_answer(file, path)
    key = organisation_key(key_file)
    if key.did in file.may_sign:
        file.require_valid()
        if not yes:
            _confirm_signing(file)
        file = file.signed_with(passphrases.open(key.file, key.name)["organisation"])
        file.write(path, is_new=False)
    elif key.did not in file.signed:
        detail = f"{key.name} is not one of the keys that sign {path}"
        raise CareTraceError("officers.not_named", detail, hint=f"see them: caretrace members sign {path}")
    return file_answer(file, path)


def _confirm_signing(file: OfficerFile) -> None:
    click.echo(f"{for_standard_error(file.text())}\n", err=True)
    if not sys.stdin.isatty():
        raise usage_error("there is no terminal to ask for confirmation", "read it, then give --yes")
    if not click.confirm("Sign this?", err=True):
        raise CareTraceError("officers.not_confirmed", "nothing was signed")


@members.command("send", example="caretrace members send vote.json\ncaretrace members send ann.json bob.json")
@click.argument("paths", metavar="FILE...", nargs=-1, required=True, type=FILE)
@_despite_silent
@writing
def send(session: Session, paths: tuple[Path, ...], despite_silent: bool) -> Answer:
    """Send a call that enough officers have signed, in one file or in copies of it. Any member's node accepts it."""
    file = load_officer_file(paths)
    call, complete = file.call.arguments, file.complete()
    if file.call.body.chain_id != session.genesis.chain_id:
        raise CareTraceError("network.other", f"{paths[0]} is for another network", exit_code=Exit.UNVERIFIED)
    made = (
        _officers_fields if isinstance(call, SetOfficers) else _replaced if isinstance(call, ReplaceKeys) else decided
    )
    if known := _sent_before(session, list(complete)):
        done = answer(session, known, time.monotonic(), made)
    else:
        file.require_valid()
        if not complete:
            detail = f"{file.missing} more of these keys must sign: {', '.join(key.hex() for key in file.may_sign)}"
            hint = f"caretrace members sign {paths[0]} --key KEY"
            raise CareTraceError("officers.too_few", detail, exit_code=Exit.REFUSED, hint=hint)
        if not despite_silent:
            _require_turnout(session, call)
        if isinstance(call, ReplaceKeys):
            _await_others(session)
        done = send_signed(session, *next(iter(complete.items())), made)
    if made is decided:
        return _with_tally(session, done, call)
    return replace(done, note=_FINISH_REKEY) if isinstance(call, ReplaceKeys) else done


def _sent_before(session: Session, bodies: Sequence[bytes]) -> str | None:
    """Return the transaction of a body that the node has already. Another body would make the call a second time."""
    for transaction in (transaction_id(body).hex() for body in bodies):
        try:
            ask(session, TRANSACTION, OneTransaction(transaction))
        except CareTraceError as error:
            if error.exit_code not in (Exit.NOT_FOUND, Exit.NOT_COMMITTED):
                raise
        else:
            return transaction
    return None


# --- New keys for a node ----------------------------------------------------------------------------------------------
# This needs only the member's own officers. After an interruption, either the old keys or the new ones are in use, and
# the same command finishes the change. The new keys are on disk before the ledger learns of them, and replace the old
# ones only after it has appointed them.


_KINDS = ("node", "service", "encryption")
_LOOK_EVERY_S = 0.1


class _ProvenKeys(msgspec.Struct):
    node_key: Hex
    service_key: Hex
    encryption_key: Hex


class _Member(msgspec.Struct, array_like=True):
    """The beginning of a member's value in the state (docs/reference/state.md)."""

    name: str
    organisation_key: bytes
    node_key: bytes
    service_key: bytes
    encryption_key: bytes


@members.command(
    "rekey",
    example="caretrace members rekey --home /var/lib/caretrace --key north-organisation.key\n"
    "caretrace members rekey --only service --home /var/lib/caretrace --key north-organisation.key",
)
@click.option("--only", "kinds", multiple=True, type=click.Choice(_KINDS), help="Replace only this key.  [all three]")
@click.option("--of", "folder_of", metavar="DIR", type=FOLDER, help="Home with the keys.  [that of --node]")
@key_option
@out_option
@click.option("--organisation-passphrase-file", metavar="FILE", type=FILE, help="File with that key's passphrase.")
@click.option(
    "--appointed", metavar="FILE", type=INPUT, help="Proof that the ledger has accepted the new keys in the home."
)
@click.option("--epochs", metavar="FILE", type=INPUT, help="The chain of epochs, for that proof.")
@signing
def rekey(
    session: Session,
    kinds: tuple[str, ...],
    folder_of: Path | None,
    key_file: Path | None,
    out: Path | None,
    organisation_passphrase_file: Path | None,
    appointed: Path | None,
    epochs: Path | None,
) -> Answer:
    """Rotate a node's keys, without a vote, at most once in 24 hours.

    The organisation's key appoints the new keys, and the old ones become invalid. The old encryption key is kept to
    open older data. If the command is interrupted, run it again. If the old keys are lost, submit through another
    member's node: --node.

    If several officers sign for your member, give --out. After `members sign` and `members send`, run this command
    again without --out: it puts the new keys in place.

    If the node was offline while its keys were replaced, the other nodes may already reject the old keys. Then another
    member can send you the proof: caretrace receipt state member NAME and caretrace ledger export --epochs. Use both
    files with --appointed and --epochs.
    """
    home = Home(folder_of) if folder_of else home_of_node(session)
    name = load_config(home, os.environ).name
    cold = Passphrases(organisation_passphrase_file) if organisation_passphrase_file else None
    signer = Signer(organisation_key(key_file) if key_file else None, out, cold)
    proven = _proven(home, name, appointed, epochs) if appointed else None
    is_interrupted = home.next_key_file.exists()
    if not is_interrupted and not proven:
        signer.require_enough(name, 1)
    is_at_work = proven and not is_interrupted  # The home has lost its note that these keys are appointed.
    assert isinstance(session.passphrases, Passphrases), "a command can ask for a new passphrase"
    fresh = (
        load_key_file(home.key_file) if is_at_work else _fresh_keys(home, name, kinds or _KINDS, session.passphrases)
    )
    changed = None
    try:
        changed = _await_ready(session, name, fresh, signer, proven)
        told = _have_appointed(session, name, fresh, signer, changed) if changed else Answer({})
    except BaseException as error:
        is_unsent = changed is None or getattr(error, "code", "").startswith(("passphrase.", "officers."))
        if is_unsent and not is_interrupted:
            # If these keys stayed, the next command would appoint them, whatever --only says then.
            home.next_key_file.unlink(missing_ok=True)
        raise
    if changed and out:
        return told
    appoint(home, fresh)
    keys = {f"{kind}_key": key.hex() for kind, key in fresh.public.items()}
    runs = running_pid(home) is not None
    fields = {"name": name, "home": str(home.path), **told.fields, **keys, "restart": runs}
    place = home_option(home.path)
    after = f"Restart the node: caretrace stop {place}; caretrace start {place}" if runs else f"caretrace start {place}"
    return Answer(fields, facts(fields.items())).said(f"The node of {name} has new keys.").followed_by(f"\n\n{after}")


def _fresh_keys(home: Home, name: str, kinds: Sequence[str], passphrases: Passphrases) -> KeyFile:
    """Return the keys to appoint: those of an interrupted command, or new ones."""
    if home.next_key_file.exists():
        return load_key_file(home.next_key_file)
    made = new_secrets("node")
    try:
        old = load_key_file(home.key_file)
    except KeyFileMissingError:
        if set(kinds) != set(_KINDS):
            raise
        passphrase = passphrases.choose(f"the node {name}")
        with as_owner(home.path):
            return create_key_file(home.next_key_file, "node", made, passphrase)
    (secrets,), passphrase = passphrases.open_together([old], f"the node {name}")
    wanted = {kind: made[kind] if kind in kinds else secret for kind, secret in secrets.items()}
    retired = home.retired_key_file(old.public["encryption"])
    with as_owner(home.path):
        if "encryption" in kinds and not retired.exists():
            create_key_file(retired, "retired", {"encryption": secrets["encryption"]}, passphrase)
        return create_key_file(home.next_key_file, "node", wanted, passphrase)


def _proven(home: Home, name: str, receipt: Path, epochs: Path | None) -> _ProvenKeys:
    """Return a member's keys on the ledger, from the proof that another member sent.

    Raises:
        CareTraceError: it is not such a proof.
    """
    genesis = load_genesis(home)
    try:
        known = load_epochs(read_input(epochs, EPOCHS_BYTES_MAX), genesis) if epochs else None
        proven = verify_state_receipt(read_input(receipt, STATE_RECEIPT_BYTES_MAX), genesis, known)
    except (ReceiptError, EpochError) as error:
        hint = None if epochs else "--epochs FILE, as another member's caretrace ledger export --epochs writes it"
        raise CareTraceError(error.code, f"{receipt}: {error}", exit_code=Exit.UNVERIFIED, hint=hint) from None
    if proven.value is None or proven.key != f"member/{name}".encode():
        raise CareTraceError(
            "receipt.of_other", f"{receipt} does not contain the keys of {name}", exit_code=Exit.UNVERIFIED
        )
    member = msgspec.msgpack.decode(proven.value, type=_Member)
    keys = (member.node_key, member.service_key, member.encryption_key)
    return _ProvenKeys(*(key.hex() for key in keys))


def _await_ready(
    session: Session, name: str, fresh: KeyFile, signer: Signer, proven: _ProvenKeys | None
) -> dict[str, bytes]:
    """Wait until the node can send the replacement; returns the keys that the ledger does not have yet.

    Raises:
        CareTraceError: the key does not sign for this member, a proof shows other keys, or the node is not ready.
    """
    stated = proven or member_named(session, name)
    if signer.key and not proven and signer.key.did not in officers_of(member_named(session, name)).keys:
        detail = f"{signer.key.name} does not sign for {name} now"
        raise CareTraceError("organisation_key.other_member", detail, hint="see who signs: caretrace members list")
    changed = _differing(stated, fresh)
    if changed and proven:
        detail = f"the ledger has other keys for {name} than {fresh.path}: {', '.join(changed)}"
        raise CareTraceError("keys.not_appointed", detail, hint="to appoint these, leave --appointed out")
    if changed:
        _require_restarted(session, fresh)
        _await_others(session)
    return changed


def _have_appointed(session: Session, name: str, fresh: KeyFile, signer: Signer, changed: dict[str, bytes]) -> Answer:
    """Have the ledger appoint these keys, or write the call for the officers.

    Raises:
        CareTraceError: the ledger refuses.
    """
    arguments = ReplaceKeys(changed.get("node"), changed.get("service"), changed.get("encryption"))
    try:
        return write_for_organisation(session, signer, member_named(session, name), arguments, _replaced)
    except CareTraceError as error:
        # An interrupted command may already have done this.
        if _differing(member_named(session, name), fresh):
            if error.exit_code is Exit.REFUSED:
                # Attack: unused new keys stay on this disk, are stolen with it, and are appointed later.
                fresh.path.unlink()
            raise
        return Answer({})


def _require_restarted(session: Session, fresh: KeyFile) -> None:
    """Refuse to replace the keys of a node that was not restarted since the last time. The new keys are removed.

    Raises:
        CareTraceError: the node still uses keys that were replaced.
    """
    try:
        session.node.get(STUDIES.path(), Json, limit=1)  # Such a node only answers requests about the network.
    except CareTraceError as error:
        if error.code == "node.keys_replaced":
            fresh.path.unlink()
            raise


def _await_others(session: Session) -> None:
    """Wait until the node reaches a quorum, and has the same height as the others.

    After the block that replaces its key, the other nodes reject its connections. If it was behind, it would never get
    that block.

    Raises:
        CareTraceError: this takes too long; nothing was sent.
    """
    deadline = time.monotonic() + session.timeout_s
    while True:
        standing = status_of(session)
        have, need = standing.quorum.have, standing.quorum.need
        # Attack: a member claims a height that does not exist, so that others cannot replace a stolen key.
        heights = sorted(peer.height for peer in standing.peers if peer.height is not None)
        middle = heights[(len(heights) - 1) // 2] if heights else 0
        if standing.height >= middle and have >= need:
            return
        if time.monotonic() > deadline and have < need:
            raise CareTraceError(
                "node.no_quorum",
                f"{session.node.name} reaches {have} validators, but {need} are required; nothing was sent",
                exit_code=Exit.NOT_COMMITTED,
                hint="if its keys were replaced just now, restart it; or use another member's node: --node; "
                "or have another member prove that they are appointed already: --appointed",
            )
        if time.monotonic() > deadline:
            raise CareTraceError(
                "node.behind",
                f"{session.node.name} is at block {standing.height}, but the others are at {middle}; nothing was sent",
                exit_code=Exit.NOT_COMMITTED,
                hint="run the command again when caretrace status shows that it has caught up",
            )
        time.sleep(_LOOK_EVERY_S)


def _differing(stated: Member | _ProvenKeys, fresh: KeyFile) -> dict[str, bytes]:
    keys = {"node": stated.node_key, "service": stated.service_key, "encryption": stated.encryption_key}
    return {kind: key for kind, key in fresh.public.items() if keys[kind] != key.hex()}


def _replaced(committed: Receipt) -> dict[str, Any]:
    """Return the answer's fields for replaced keys."""
    committed.event(KeysReplaced)
    epochs = [event.epoch for event in committed.events_of(ValidatorsChanged)]
    return {"epoch": epochs[0]} if epochs else {}


# --- A new address for a node -----------------------------------------------------------------------------------------


@members.command(
    "move",
    example="caretrace members move --host north-2.example --home /var/lib/caretrace\n"
    "caretrace members move --port 4102 --home /var/lib/caretrace",
)
@click.option("--host", help="Address or name by which others find the node now.  [as before]")
@click.option("--port", type=click.IntRange(1, 65535), help="TCP port by which others find it.  [as before]")
@reading
def move(session: Session, host: str | None, port: int | None) -> Answer:
    """Announce your node's new address to all members.

    It is written into the node's settings. The node signs it and sends it to the other members, and they pass it on
    to those that are away now. Nobody else has to do anything.
    """
    if host is None and port is None:
        raise usage_error("say where the node is now: --host or --port, or both")
    home = home_of_node(session)
    config = load_config(home, os.environ)
    old = parse_multiaddr(config.addresses[0])
    new = (host or old[0], port or old[1])
    advertise, listen = (multiaddr(*new),), _listen_after(config, old, new)
    text = home.config_file.read_text()
    settings = with_settings(
        text, {("advertise",): advertise} | ({("listen",): listen} if listen != config.listen else {})
    )
    planned = parse_config(settings.encode(), os.environ)
    if (planned.advertise, planned.listen) != (advertise, listen):
        raise usage_error("an environment variable overrides the settings: change CARETRACE_ADVERTISE or _LISTEN there")
    with as_owner(home.path):
        write_private(home.config_file, settings.encode(), replace=True)
        move_card(home, advertise)
    pid = running_pid(home)
    needs_restart = pid is not None and listen != config.listen
    if pid is not None and not needs_restart:
        os.kill(pid, signal.SIGHUP)
        _await_announcement(session, config.name, advertise)
    fields = {"name": config.name, "addresses": advertise, "listen": listen, "restart": needs_restart}
    done = Answer(fields, facts(fields.items())).said(
        f"The settings of {config.name} have its new address.", *advertise
    )
    return done.followed_by(f"\n\n{_next_step(home.path, pid, needs_restart=needs_restart)}")


def _next_step(home: Path, pid: int | None, *, needs_restart: bool) -> str:
    if pid and not needs_restart:
        return "The node has announced it."
    stop = f"caretrace stop {home_option(home)}; " if pid else ""
    return f"The node announces it when it starts: {stop}caretrace start {home_option(home)}"


def _listen_after(config: Config, old: tuple[str, int], new: tuple[str, int]) -> tuple[str, ...]:
    """Return the node's listening addresses after the move.

    A port that a gateway forwards to, and an interface other than the former address, do not change.
    """
    listen: list[str] = []
    for address in config.listen:
        host, port = parse_multiaddr(address)
        port = new[1] if port == old[1] else port
        moved = listening_at(new[0], port) if host == old[0] != new[0] else (multiaddr(host, port),)
        listen += [each for each in moved if each not in listen]
    return tuple(listen)


def _await_announcement(session: Session, name: str, addresses: tuple[str, ...]) -> None:
    deadline = time.monotonic() + session.timeout_s
    while tuple(member_named(session, name).addresses) != addresses:
        if time.monotonic() > deadline:
            detail = f"the node has not announced its new address within {session.timeout_s:g} s"
            hint = "the address is in its settings, and it keeps trying: caretrace members list"
            raise CareTraceError("address.not_announced", detail, exit_code=Exit.NOT_COMMITTED, hint=hint)
        time.sleep(_LOOK_EVERY_S)
