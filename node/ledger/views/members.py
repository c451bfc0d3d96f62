"""Shows members, also removed ones, their proposals and votes, and the evidence against them.

``contracts.members`` explains the terms. A proposal is not always shown as it is stored:

* Its approvals and its quorum are those of the current validators, also if it has ended long ago.
* It is ``expired`` as soon as its time is over, although the state learns that only with a later proposal or vote.
* A protocol upgrade is stored as a change of a company prefix, and is shown as ``upgrade``. If it was accepted only at
  or after its time, it is ``too late``.
* A withdrawn proposal has the status ``rejected``, with ``withdrawn`` beside it.
"""

from msgspec import UNSET

from caretrace.answers import members as answers
from caretrace.answers.members import (
    Evidence,
    Member,
    MemberPage,
    NextOfficers,
    Proposal,
    ProposalPage,
    ProposedChange,
    Vote,
)
from caretrace.answers.trail import ProposalDecision, TrailLine
from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import Value
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.members import (
    Admit,
    Appoint,
    AssignPrefix,
    Change,
    Join,
    Officers,
    ProposalCall,
    ProposalEnded,
    Reappoint,
    SetRegulator,
    SetRole,
    SetTreating,
    SetTreatmentGround,
    Succeed,
    VoteOn,
    proposed_upgrade,
)
from caretrace.protocol.refusals import CLOSED_AS_WITHDRAWN
from node.ledger.contracts.emergency import load_unjustified_emergency
from node.ledger.contracts.entries import (
    MEMBER_NAMES,
    MEMBERS,
    PREDECESSORS,
    PROPOSAL_LIST,
    PROPOSALS,
    SUCCESSORS,
    ProposalEntry,
    load_validators,
)
from node.ledger.contracts.members import EVIDENCE, NEWEST_EVIDENCE, VALIDATOR_OFFERS
from node.ledger.contracts.signers import load_officers
from node.ledger.contracts.treatment import TREATING, has_other_treating_member
from node.ledger.views.rendering import LIST_LENGTH_MAX, PAGE_LENGTH_MAX, format_id, format_time_ms, walk_linked_list


def show_member(state: StateReader, name: str) -> Member | None:
    """Show a member, current or removed, with its public keys in hex; None if there never was one with this name.

    Everybody can see members, so ``second_needed_after`` must not name the emergency.
    """
    member = MEMBERS.get(state, name)
    if member is None:
        return None
    judged = (
        load_unjustified_emergency(state, member.organisation_key) if has_other_treating_member(state, name) else None
    )
    successor = SUCCESSORS.get(state, name)
    entry = load_officers(member, state)
    seat_ms = VALIDATOR_OFFERS.get(state, name)
    appointed = None
    if entry.next:
        appointed = NextOfficers(keys=_keys(entry.next), needed=entry.next.needed, from_=format_time_ms(entry.next_ms))
    return Member(
        name=member.name,
        roles=list(member.roles),
        validates=load_validators(state).position(name) is not None,
        removed=not member.roles,
        successor=None if successor is None else successor.member,
        succeeded=None if successor is None else format_time_ms(successor.time_ms),
        predecessors=list(PREDECESSORS.get(state, name)),
        treats=TREATING.get(state, name) if member.roles else False,
        second_needed_after=None if judged is None else format_time_ms(judged.reviewed_ms or 0),
        addresses=list(member.addresses),
        organisation_key=member.organisation_key.hex(),
        node_key=member.node_key.hex(),
        service_key=member.service_key.hex(),
        encryption_key=member.encryption_key.hex(),
        keys_replaced=None if member.rekeyed_ms is None else format_time_ms(member.rekeyed_ms),
        officers=answers.Officers(keys=_keys(entry.officers), needed=entry.officers.needed),
        next_officers=appointed,
        seat_offered_until=None if seat_ms is None or "validator" in member.roles else format_time_ms(seat_ms),
    )


def _keys(officers: Officers) -> list[str]:
    return [key.hex() for key in officers.keys]


def list_members(state: StateReader, after: str = "", limit: int = PAGE_LENGTH_MAX) -> MemberPage:
    """List the current members by name, from the one after ``after``; ``next`` is None on the last page."""
    names = [name for name in MEMBER_NAMES.get(state) if name > after]
    shown = [member for name in names[:limit] if (member := show_member(state, name))]
    return MemberPage(members=shown, next=names[limit - 1] if len(names) > limit else None)


def show_proposal(state: StateReader, proposal: bytes, time_ms: int) -> Proposal | None:
    """Show a proposal and its votes; only votes of current validators count."""
    entry = PROPOSALS.get(state, proposal)
    return None if entry is None else _shown(state, proposal, entry, time_ms)


def _shown(state: StateReader, proposal: bytes, entry: ProposalEntry, time_ms: int) -> Proposal:
    validators = load_validators(state)
    voters = frozenset(validator.name for validator in validators.validators)
    return Proposal(
        proposal=format_id("proposal", proposal),
        member=entry.member,
        change=_show_change(entry.change),
        evidence=None if entry.evidence is None else _cited(state, entry.evidence),
        status=_status(entry, time_ms),
        height=entry.height,
        time=format_time_ms(entry.time_ms),
        until=format_time_ms(entry.until_ms),
        ended=None if entry.ended_ms is None else format_time_ms(entry.ended_ms),
        votes=[Vote(member=ballot.member, approve=ballot.approve) for ballot in entry.ballots],
        approvals=entry.supporters(voters),
        rejections=entry.opponents(voters),
        quorum=validators.quorum,
        withdrawn=entry.is_withdrawn or UNSET,
    )


def add_vote_fields(line: TrailLine, state: StateReader, payload: Value, outcome: Outcome) -> None:
    """Add to an entry what it proposes or votes on, for or against, and the proposals that have ended with it.

    This reads the payload, because the events of a refusal do not say what was tried.
    """
    if isinstance(payload, ProposalCall):
        line.change = _show_change(payload.change)
    elif isinstance(payload, VoteOn):
        line.proposal = format_id("proposal", payload.proposal)
        line.approve = payload.approve
        if entry := PROPOSALS.get(state, payload.proposal):
            line.change = _show_change(entry.change)
            if outcome.code == "proposal.closed" and entry.is_withdrawn:
                line.detail = CLOSED_AS_WITHDRAWN
    ended = [event for event in outcome.events if isinstance(event, ProposalEnded)]
    line.decided = [_show_decision(state, event) for event in ended] or UNSET


def _show_decision(state: StateReader, event: ProposalEnded) -> ProposalDecision:
    entry = _entry(state, event.proposal)
    return ProposalDecision(
        proposal=format_id("proposal", event.proposal),
        change=_show_change(entry.change),
        ending="withdrawn" if entry.is_withdrawn else _status(entry, entry.ended_ms or 0),
    )


def _cited(state: StateReader, evidence: bytes) -> str | None:
    # The contract accepts any 32 bytes, so unknown ones must not look like evidence.
    return evidence.hex() if EVIDENCE.get(state, evidence) is None else format_id("evidence", evidence)


def _show_change(change: Change) -> ProposedChange:
    """Show the change in a proposal; for a new hospital, with everything on its card."""
    if isinstance(change, SetTreatmentGround):
        return ProposedChange(kind=change.kind, name=None, permits=change.permits)
    shown = ProposedChange(kind=change.kind, name=change.name)
    match change:
        case Appoint():
            shown.practitioner = format_id("practitioner", change.practitioner)
            shown.office = change.office
        case SetRole():
            shown.role = change.role
        case Reappoint():
            shown.keys = _keys(change.officers)
            shown.needed = change.officers.needed
            shown.at_once = change.at_once
        case AssignPrefix():
            shown.prefix = change.prefix
            shown.holds = change.holds
            if upgrade := proposed_upgrade(change):
                shown.kind = "upgrade"
                shown.version = upgrade.version
                shown.at = format_time_ms(upgrade.at_ms)
        case SetRegulator():
            shown.regulates = change.regulates
        case SetTreating():
            shown.treats = change.treats
        case Succeed():
            shown.successor = change.successor
        case Admit():
            shown.organisation_key = change.organisation_key.hex()
            shown.node_key = change.node_key.hex()
            shown.service_key = change.service_key.hex()
            shown.encryption_key = change.encryption_key.hex()
            shown.addresses = list(change.addresses)
    if isinstance(change, Join):
        shown.role = change.role
        shown.treats = change.treats
    return shown


def list_proposals(
    state: StateReader, time_ms: int, before: bytes | None = None, limit: int = PAGE_LENGTH_MAX
) -> ProposalPage:
    """List proposals, the newest first, or those older than ``before``; ``next`` is None on the last page."""
    found = PROPOSAL_LIST.get(state).newest if before is None else _entry(state, before).previous
    shown: list[Proposal] = []
    while found is not None and len(shown) < limit:
        entry = _entry(state, found)
        shown.append(_shown(state, found, entry, time_ms))
        found = entry.previous
    return ProposalPage(proposals=shown, next=None if found is None else shown[-1].proposal)


def _entry(state: StateReader, proposal: bytes) -> ProposalEntry:
    entry = PROPOSALS.get(state, proposal)
    assert entry is not None, "a linked list leads to entries that exist"
    return entry


def _status(entry: ProposalEntry, time_ms: int) -> str:
    upgrade = proposed_upgrade(entry.change)
    if entry.ending == "accepted" and upgrade is not None and (entry.ended_ms or 0) >= upgrade.at_ms:
        return "too late"
    if entry.ending is not None:
        return entry.ending
    return "expired" if entry.until_ms < time_ms else "open"


def show_equivocation_evidence(state: StateReader, evidence: bytes) -> Evidence | None:
    """Show which member signed two contradicting votes, and the transaction that proves it; None if there is none."""
    entry = EVIDENCE.get(state, evidence)
    if entry is None:
        return None
    return Evidence(
        evidence=format_id("evidence", evidence),
        member=entry.member,
        node_key=entry.node_key.hex(),
        reporter=entry.reporter,
        epoch=entry.epoch,
        view=entry.view,
        height=entry.height,
        transaction=entry.transaction.hex(),
        time=format_time_ms(entry.time_ms),
    )


def list_equivocation_evidence(
    state: StateReader, limit: int = LIST_LENGTH_MAX, before: bytes | None = None
) -> list[Evidence]:
    """List all evidence, the newest first, or that which is older than ``before``."""
    found = walk_linked_list(NEWEST_EVIDENCE.get(state), lambda evidence: EVIDENCE.get(state, evidence), limit, before)
    return [shown for evidence, _ in found if (shown := show_equivocation_evidence(state, evidence)) is not None]
