"""Approves a change so that the command can be repeated, and all members can type the same one.

A proposal is *standing* if it is open, or accepted and not undone since. The first member's command proposes the
change, the next ones vote for that proposal, and later ones have nothing to do.
"""

from collections.abc import Callable, Sequence

import msgspec

from caretrace.answers.members import Proposal
from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import iter_list_entries
from caretrace.client.session import Session
from caretrace.keys.did import encode_did
from caretrace.operations.members import PROPOSALS
from caretrace.operations.operation import NoQuestion
from caretrace.protocol.codec import Value
from caretrace.protocol.ids import IdKind
from caretrace.protocol.members import Change, ProposalCall, Reappoint, VoteOn

# The refusals which say that the change is in force already.
_IN_FORCE = ("right.same", "office.same")


def fetch_proposals(session: Session) -> list[Proposal]:
    """Return all proposals, the newest first."""
    return [each for each, _ in iter_list_entries(session, PROPOSALS, NoQuestion(), Proposal)]


def is_proposal_of(proposal: Proposal, change: Change) -> bool:
    """Return whether a proposal, as a node shows it, is for this change; fields that are not shown are ignored."""
    shown = msgspec.to_builtins(proposal.change)
    if isinstance(change, Reappoint) and proposal.change.keys != [key.hex() for key in change.officers.keys]:
        return False
    # On the ledger, an upgrade is the assignment of a reserved company prefix (``caretrace.protocol.members``).
    kind = "prefix" if proposal.change.kind == "upgrade" else proposal.change.kind
    return kind == change.kind and all(
        shown[name] in (value, encode_did(value), value.hex()) if isinstance(value, bytes) else shown[name] == value
        for name, value in msgspec.structs.asdict(change).items()
        if name in shown and name != "addresses"
    )


def find_standing_proposal(proposals: Sequence[Proposal], change: Change) -> Proposal | None:
    """Return the open or accepted proposal of a change, unless a later decision may have undone it."""
    subject = (change.kind, getattr(change, "name", None))
    same = [each for each in proposals if is_proposal_of(each, change)]
    if still_open := [each for each in same if each.status == "open"]:
        return still_open[0]
    accepted = (each for each in proposals if each.status == "accepted")
    newest = next((each for each in accepted if (each.change.kind, each.change.name) == subject), None)
    return newest if newest in same else None


def is_vote_needed(proposal: Proposal, member: str, *, approve: bool) -> bool:
    """Return False if a member has cast this vote, or the others have decided so without it."""
    if proposal.status == "open":
        return not any(vote.member == member and vote.approve is approve for vote in proposal.votes)
    return proposal.status != ("accepted" if approve else "rejected")


def approve_if_needed[T](
    session: Session, member: str, proposal: ProposalCall, submit: Callable[[Value], T]
) -> T | None:
    """Propose a change, or vote for its open proposal. Return what ``submit`` returns; None if neither is needed.

    Raises:
        CareTraceError: the ledger has refused it.
    """

    def find_payload() -> Value | None:
        standing = find_standing_proposal(fetch_proposals(session), proposal.change)
        if standing is None:
            return proposal
        if is_vote_needed(standing, member, approve=True):
            return VoteOn(IdKind.PROPOSAL.parse(standing.proposal), True)
        return None

    return submit_if_needed(find_payload, submit)


def submit_if_needed[T](find_payload: Callable[[], Value | None], submit: Callable[[Value], T]) -> T | None:
    """Submit the transaction that is needed, if any. Look again after a refusal: another member may have been faster.

    Raises:
        CareTraceError: the ledger has refused it, and it is still needed.
    """
    tried = list[Value]()
    payload = find_payload()
    while payload is not None:
        try:
            return submit(payload)
        except CareTraceError as error:
            if error.code in _IN_FORCE:
                return None
            tried.append(payload)
            payload = find_payload()
            if payload in tried:
                raise
    return None
