"""The first votes of a new network. The founders' commands still have their organisation keys unlocked.

They vote for sharing for treatment. If the genesis names an older protocol version, so that older releases accept it,
they also vote for the newer ones.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime

from caretrace.answers.members import Proposal
from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import call_operation, fetch_current_status
from caretrace.client.receipts import Receipt
from caretrace.client.sending import encode_transaction_body, send
from caretrace.client.session import Session
from caretrace.client.writing import await_commit
from caretrace.operations.members import PROPOSALS
from caretrace.operations.operation import NoQuestion
from caretrace.protocol.codec import Value
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.ids import IdKind
from caretrace.protocol.members import Propose, Upgrade, VoteOn
from caretrace.protocol.transaction import sign_body, transaction_id
from caretrace.protocol.versions import FOUNDING, how_to_support
from cli.founding.new_member import JoiningMember, session_for_home
from cli.prompts import print_status
from cli.sharing import SHARING_PROPOSAL, fetch_sharing_proposal, is_accepted
from cli.voting import approve_if_needed, fetch_proposals

_UPGRADE = "The change of the protocol version"
_OTHER_VOTES_S = 30.0
_OTHER_NODES_S = 100.0
"""More than the time for which a founder may think about sharing before its node starts."""
_VOTING_S = 45
_POLL_S = 0.25
_MINUTE_S = 60
_PATIENCE_S = 180.0


def vote_for_sharing(me: JoiningMember) -> None:
    """Approve sharing for treatment, and give the other founders a moment to do the same."""
    session = session_for_home(me.home)

    def commit(payload: Value) -> Receipt:
        return await_commit(session, _send(session, me, payload), time.monotonic())

    with _reporting_failure("The vote on sharing for treatment"):
        earlier = (each for each in fetch_proposals(session) if each.change.kind == SHARING_PROPOSAL.change.kind)
        if any(each.status in ("accepted", "rejected") for each in earlier):
            return  # A script that is run again must not reopen what the members have decided.
        if approve_if_needed(session, me.card.name, SHARING_PROPOSAL, commit):
            deadline = time.monotonic() + _OTHER_VOTES_S
            while not is_accepted(fetch_sharing_proposal(session)) and time.monotonic() < deadline:
                time.sleep(_POLL_S)


def vote_for_versions(me: JoiningMember, voters: Sequence[str], versions: Sequence[int]) -> None:
    """Propose or approve the versions. All are proposed for the same minute, and begin in consecutive blocks.

    The founders wait for that minute only if the network has begun below ``FOUNDING``, which their next steps need.
    """
    session = session_for_home(me.home)
    name = me.card.name
    votes = name in voters and me.organisation_seed is not None
    proposes = votes and name == voters[0]
    accepted: dict[int, Proposal] = {}
    with _reporting_failure(_UPGRADE):
        status = _await_releases(session)
        # An upgrade begins at a whole minute: the first one that leaves the founders time to vote.
        at_s = -(-(int(time.time()) + _VOTING_S) // _MINUTE_S) * _MINUTE_S
        for version in versions:
            require_founders_support_version(status, version)
            if proposes:
                _send(session, me, Propose(Upgrade(version, at_s * 1000).proposed_by(name), None))
            accepted[version] = _await_decision(session, me, version, votes=votes and not proposes)
    if accepted and min(accepted) <= FOUNDING:
        with _reporting_failure(_UPGRADE):
            newest = max(accepted)
            _await_version(session, me, accepted[newest], newest, causes_block=proposes)


def require_founders_support_version(status: Status, version: int) -> None:
    """Keep the automatic vote from stopping the node of a founder with an older release.

    Raises:
        CareTraceError: a peer does not support the version. Above ``FOUNDING``, also if it has not said so yet.
    """
    older = [
        peer.name for peer in status.peers if isinstance(peer.newest_protocol, int) and peer.newest_protocol < version
    ]
    if older:
        detail = f"for version {version}, {' and '.join(older)} must first {how_to_support(version)}"
        raise CareTraceError("founding.no_upgrade", detail)
    if version > FOUNDING and (silent := _with_unknown_release(status)):
        detail = f"{' and '.join(silent)} must first connect, because version {version} would stop an older release"
        raise CareTraceError("founding.no_upgrade", detail)


def _with_unknown_release(status: Status) -> list[str]:
    return [peer.name for peer in status.peers if not isinstance(peer.newest_protocol, int)]


def _await_releases(session: Session) -> Status:
    """Give all founders' nodes time to name their releases. A node is ready as soon as a quorum runs."""
    deadline = time.monotonic() + _OTHER_NODES_S
    status = fetch_current_status(session)
    if silent := _with_unknown_release(status):
        print_status(f"Waiting up to {_OTHER_NODES_S:.0f} seconds for {' and '.join(silent)}.")
    while _with_unknown_release(status) and time.monotonic() < deadline:
        time.sleep(_POLL_S)
        status = fetch_current_status(session)
    return status


@contextmanager
def _reporting_failure(step: str) -> Iterator[None]:
    """Name a failed step of the vote, and go on: the network is founded all the same."""
    try:
        yield
    except CareTraceError as error:
        print_status(f"{step} has not finished: {error.message}")


def _await_version(
    session: Session, me: JoiningMember, accepted: Proposal, version: int, *, causes_block: bool
) -> None:
    begins = datetime.fromisoformat(str(accepted.change.at)).astimezone()
    print_status(f"The founders have voted. Protocol version {version} begins at {begins:%H:%M}; waiting for that.")
    time.sleep(max(0, begins.timestamp() + 1 - time.time()))
    if causes_block:
        # An idle network would make its next block only after minutes. A second vote changes nothing.
        _send(session, me, VoteOn(IdKind.PROPOSAL.parse(accepted.proposal), True))
    deadline = time.monotonic() + _PATIENCE_S
    while fetch_current_status(session).protocol_version < version:
        if time.monotonic() > deadline:
            raise CareTraceError("founding.no_upgrade", "it was accepted, and begins with the next block")
        time.sleep(_POLL_S)


def _await_decision(session: Session, me: JoiningMember, version: int, *, votes: bool) -> Proposal:
    deadline = time.monotonic() + _PATIENCE_S
    refusal = "too few founders have voted"
    while time.monotonic() < deadline:
        proposals = call_operation(session, PROPOSALS, NoQuestion())[0].proposals
        proposal = next((each for each in proposals if _is_upgrade(each, version)), None)
        # Attack: the proposer names a day in the far future, and the others approve it unseen.
        if proposal and datetime.fromisoformat(str(proposal.change.at)).timestamp() > time.time() + _PATIENCE_S:
            raise CareTraceError("founding.no_upgrade", f"it is proposed only for {proposal.change.at}")
        if proposal and proposal.status == "accepted":
            return proposal
        if proposal and proposal.status != "open":
            raise CareTraceError("founding.no_upgrade", f"the proposal is {proposal.status}")
        if proposal and votes:
            votes = False
            try:
                _send(session, me, VoteOn(IdKind.PROPOSAL.parse(proposal.proposal), True))
            except CareTraceError as error:
                refusal = error.message  # Harmless if the others' votes have just completed the quorum.
        time.sleep(_POLL_S)
    raise CareTraceError("founding.no_upgrade", refusal)


def _is_upgrade(proposal: Proposal, version: int) -> bool:
    return (proposal.change.kind, proposal.change.version, proposal.change.holds) == ("upgrade", version, True)


def _send(session: Session, me: JoiningMember, call: Value) -> str:
    """Send a transaction in this founder's name, and return its id."""
    assert me.organisation_seed is not None, "only founders with their key at hand vote"
    body = encode_transaction_body(
        session, me.card.name, [me.card.member().organisation_key], DECLARED[type(call)].name, call
    )
    send(session, body, [sign_body(body, me.organisation_seed)])
    return transaction_id(body).hex()
