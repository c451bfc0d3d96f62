"""Takes a network that was just founded to the newest protocol version, by ordinary votes of its founders.

The genesis names an older version, so that older releases accept it. The founders' commands still have their
organisation keys unlocked, and vote as soon as their nodes run.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime

from caretrace.answers.members import Proposal
from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.lookup import call_operation, fetch_current_status
from caretrace.client.sending import encode_transaction_body, send
from caretrace.client.session import Session
from caretrace.operations.members import PROPOSALS
from caretrace.operations.operation import NoQuestion
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.ids import IdKind
from caretrace.protocol.members import Propose, Upgrade, VoteOn
from caretrace.protocol.transaction import sign_body
from caretrace.protocol.versions import FOUNDING, RELEASED, how_to_support
from cli.command import CommandResult
from cli.founding.meeting import SignedGenesis
from cli.founding.new_member import JoiningMember, await_readiness, session_for_home
from cli.home import load_genesis
from cli.prompts import print_status
from cli.summary import StatusMark, Summary, format_count

_VOTING_S = 45
_POLL_S = 0.25
_MINUTE_S = 60
_PATIENCE_S = 180.0


def start_founder(me: JoiningMember, founded: SignedGenesis, *, starts: bool) -> CommandResult:
    """Start a founder's node, take part in the first votes, and return the result of its command."""
    genesis = load_genesis(me.home)
    reasons = list[str]()
    body = genesis.body
    in_force = genesis.body.version
    # Founders who have chosen another version than the usual one keep it.
    versions = range(FOUNDING + 1, RELEASED + 1) if body.version == FOUNDING else range(0)
    if starts:
        print_status("All have signed. Starting the node.")
        me.start()
        reasons = await_readiness(me.home)
        if versions and not reasons and len(founded.voters) >= genesis.validators.quorum:
            in_force = _vote(me, founded.voters, versions)
    if reasons:
        state = "is not ready yet"
    elif starts:
        state = "is ready"
    else:
        state = "can start"
    sentence = (
        f"{me.card.name} has founded the network with {format_count(len(body.members) - 1, 'other')}, and {state}."
    )
    lines = [f"{reason}: caretrace doctor" for reason in reasons]
    if missing := [str(each) for each in versions if each > in_force]:
        lines.append(f"The founders must still vote for protocol version {', then '.join(missing)}. One proposes:")
        lines.append(f"  caretrace members propose upgrade {missing[0]} --key {me.organisation_key}")
    elif versions:
        lines.append(f"The network follows protocol version {in_force}.")
    summary = Summary(
        sentence,
        body="\n".join(lines + me.next_steps(has_started=starts)),
        mark=StatusMark.WARNING if reasons else StatusMark.GOOD,
    )
    fields = {
        "name": me.card.name,
        "home": str(me.home.path),
        "network": body.name,
        "chain_id": genesis.chain_id.hex(),
        "members": [member.name for member in body.members],
        "organisation_key": str(me.organisation_key),
        "ready": starts and not reasons,
        "protocol": in_force,
    }
    return CommandResult(fields, summary.text(), exit_code=Exit.UNHEALTHY if reasons else Exit.OK)


def _vote(me: JoiningMember, voters: Sequence[str], versions: Sequence[int]) -> int:
    """Propose or approve the versions, wait for those that are accepted, and return the version in force.

    All are proposed for the same minute, so the founders wait once. They then begin in consecutive blocks.
    """
    session = session_for_home(me.home)
    name = me.card.name
    votes = name in voters and me.organisation_seed is not None
    proposes = votes and name == voters[0]
    in_force = versions[0] - 1
    at_s = -(-(int(time.time()) + _VOTING_S) // _MINUTE_S) * _MINUTE_S
    accepted: dict[int, Proposal] = {}
    with _reporting_failure():
        for version in versions:
            require_founders_support_version(fetch_current_status(session), version)
            if proposes:
                _send(session, me, Propose(Upgrade(version, at_s * 1000).proposed_by(name), None))
            accepted[version] = _await_decision(session, me, version, votes=votes and not proposes)
    if accepted:
        with _reporting_failure():
            newest = max(accepted)
            _await_version(session, me, accepted[newest], newest, causes_block=proposes)
            in_force = newest
    return in_force


def require_founders_support_version(status: Status, version: int) -> None:
    """Keep the automatic vote from stopping the node of a founder with an older release.

    Raises:
        CareTraceError: a peer has said that it does not support the version.
    """
    older = [
        peer.name for peer in status.peers if isinstance(peer.newest_protocol, int) and peer.newest_protocol < version
    ]
    if older:
        detail = f"for version {version}, {' and '.join(older)} must first {how_to_support(version)}"
        raise CareTraceError("founding.no_upgrade", detail)


@contextmanager
def _reporting_failure() -> Iterator[None]:
    """Name a failed step of the vote, and go on: the network is founded all the same."""
    try:
        yield
    except CareTraceError as error:
        print_status(f"The change of the protocol version has not finished: {error.message}")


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


def _send(session: Session, me: JoiningMember, call: Propose | VoteOn) -> None:
    assert me.organisation_seed is not None, "only founders with their key at hand vote"
    body = encode_transaction_body(
        session, me.card.name, [me.card.member().organisation_key], DECLARED[type(call)].name, call
    )
    send(session, body, [sign_body(body, me.organisation_seed)])
