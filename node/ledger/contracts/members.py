"""The rules about members: proposals and votes, keys and officers, succession, evidence, and reopenings.

A member is an organisation, known by a name that is never given again. A *validator* votes on blocks and proposals, an
*observer* only follows, and a removed member has no role. A *seat* is a place among the validators. Its *officers* are
the people whose keys sign its proposals and votes; they are not the privacy officers. A *successor* takes over a member
after a merger. docs/spec/contracts/members.md lists every check.

* A quorum of the current validators decides each change. Proposals and votes *settle* the open proposals: they carry
  out the accepted ones, and end those that are rejected, expired, or *overtaken*, which means no longer possible.
* From protocol version 3 on, a vote only offers a seat, and the member's node must take it. Otherwise a node that is
  switched off could raise the quorum until the network stops.
* A member replaces its own keys and officers without a vote, but as a rule only once a day. If it has lost its
  officers' keys, the others appoint new ones. The old ones can object for seven days, unless the vote says ``at_once``.
* A key that could sign is *retired*, not deleted. So nobody can register it again, and the ledger still knows whose it
  was.
* Evidence of two contradicting votes has no effect by itself. The members decide by vote.

Example: four validators have a quorum of three. North proposes to admit a clinic, which counts as its approval. South
approves, and then east. East's transaction also admits the clinic, as an observer.
"""

from collections.abc import Iterable, Iterator
from typing import get_args

from msgspec.structs import replace

from caretrace.protocol.block import (
    MEMBERS_MAX,
    VALIDATORS_MAX,
    Event,
    EvidenceError,
    Validator,
    ValidatorSet,
    contradict,
    evidence_id,
    verify_signatures,
)
from caretrace.protocol.codec import Role, encode
from caretrace.protocol.declaring import Key, StateReader, Table, Writes
from caretrace.protocol.epochs import NewKeys, Reopening, ReopeningError
from caretrace.protocol.genesis import Genesis, Parameters
from caretrace.protocol.members import (
    OPEN_PROPOSALS_PER_MEMBER_MAX,
    WITHDRAWAL_SINCE,
    Admit,
    Appoint,
    AssignPrefix,
    Change,
    EquivocationProven,
    Evidence,
    Join,
    KeysReplaced,
    MemberChanged,
    MemberSucceeded,
    Officers,
    OfficersSet,
    ProposalCall,
    ProposalEnded,
    ProposalEnding,
    ProposalMade,
    ProposalVoted,
    Propose,
    ProposeAnyChange,
    ProposeJoining,
    Reappoint,
    Remove,
    ReplaceKeys,
    SeatOffered,
    SetOfficers,
    SetRegulator,
    SetRole,
    SetTreating,
    SetTreatmentGround,
    Succeed,
    TakeSeat,
    ValidatorsChanged,
    VoteOn,
)
from caretrace.protocol.product_state import COMPANY_PREFIXES
from caretrace.protocol.refusals import REFUSALS
from caretrace.protocol.signatures import is_sound_sealing_key, is_sound_signing_key
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.emergency import UNJUSTIFIED
from node.ledger.contracts.entries import (
    MEMBER_KEYS,
    MEMBER_NAMES,
    MEMBERS,
    OPEN_PROPOSALS_MAX,
    PREDECESSORS,
    PROPOSAL_LIST,
    PROPOSALS,
    SUCCESSORS,
    VALIDATORS,
    KeyKind,
    MemberEntry,
    MemberKeyEntry,
    ProposalBallot,
    ProposalEntry,
    ProposalIndex,
    StateEntry,
    SuccessorEntry,
    latest_successor_or_self,
    load_validators,
    member_and_predecessors,
)
from node.ledger.contracts.product import apply_prefix_or_regulator_change, check_prefix_or_regulator_change
from node.ledger.contracts.protocol import PROTOCOL, ProtocolVersionEntry, version_in_force
from node.ledger.contracts.rule import ContractError, ExecutionContext, StateChanges, StateOverlay, rule
from node.ledger.contracts.signers import (
    OFFICERS,
    SigningOfficersEntry,
    acting_member,
    is_key_in_recovery,
    load_key_owner,
    load_officers,
    member_signed_by_officers,
)
from node.ledger.contracts.study import apply_ethics_board_change, check_ethics_board_change
from node.ledger.contracts.treatment import (
    all_members_treating_writes,
    check_treating_status_change,
    check_treatment_access_change,
    default_treating_status_writes,
    set_member_treating_status,
    set_treatment_based_access,
)

# --- Proposals and votes ----------------------------------------------------------------------------------------------
# A quorum of the current validators decides. The transaction that completes the quorum also carries the proposal out.
# This can be a vote, or a change that leaves fewer validators. So each proposal and each vote checks all open
# proposals again.


PROPOSAL_MS = 14 * 24 * 3600 * 1000
# An outcome has 8 KiB, and the end of a proposal takes up to 200 bytes of events.
ENDINGS_MAX = 16


def genesis_state(genesis: Genesis) -> dict[bytes, bytes]:
    """Return the state of height 0, sorted by key: the founders, and the owner of each of their keys."""
    state = MEMBER_NAMES.put(tuple(member.name for member in genesis.body.members)) | VALIDATORS.put(genesis.validators)
    if genesis.body.version > 0:
        state |= PROTOCOL.put(ProtocolVersionEntry(genesis.body.version, 0))
    if genesis.body.version >= 3:
        state |= all_members_treating_writes(member.name for member in genesis.body.members)
    for member in genesis.body.members:
        state |= new_member_writes(
            MemberEntry(
                name=member.name,
                organisation_key=member.organisation_key,
                node_key=member.node_key,
                service_key=member.service_key,
                encryption_key=member.encryption_key,
                addresses=member.addresses,
                roles=member.roles,
                rekeyed_ms=None,
            )
        )
    return {key: value for key, value in sorted(state.items()) if value is not None}


@rule(ProposeJoining)
@rule(ProposeAnyChange)
@rule(Propose)
def propose_change(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Propose a change of the network. This also counts as the proposer's approval."""
    arguments: ProposalCall = context.arguments
    member = _voter(context, state)
    if isinstance(arguments.change, Admit):
        _check_sound(arguments.change, "change.")
    # So nobody gets duties that it has not accepted.
    if isinstance(arguments.change, Succeed) and arguments.change.successor != member.name:
        raise ContractError("succession.by_successor", "change.successor")
    _check_change(arguments.change, state, context.parameters)
    standing = [entry for _, entry in _open_proposals(state) if entry.until_ms >= context.time_ms]
    if any(entry.change == arguments.change for entry in standing):
        raise ContractError("proposal.already_open", "change")
    own = sum(entry.member == member.name for entry in standing)
    if own >= OPEN_PROPOSALS_PER_MEMBER_MAX or len(standing) >= OPEN_PROPOSALS_MAX:
        raise ContractError(
            "proposal.too_many", "change", of_member=OPEN_PROPOSALS_PER_MEMBER_MAX, of_all=OPEN_PROPOSALS_MAX
        )
    listed = PROPOSAL_LIST.get(state)
    proposal = derived_id(context.tx_id)
    entry = ProposalEntry(
        member=member.name,
        change=arguments.change,
        evidence=arguments.evidence,
        height=context.height,
        time_ms=context.time_ms,
        until_ms=context.time_ms + PROPOSAL_MS,
        ballots=(ProposalBallot(member.name, True),),
        ending=None,
        ended_ms=None,
        previous=listed.newest,
    )
    draft = StateOverlay(state)
    draft.apply(PROPOSALS.put(entry, proposal))
    draft.apply(PROPOSAL_LIST.put(ProposalIndex(proposal, (*listed.open, proposal))))
    about = member.name if isinstance(arguments.change, SetTreatmentGround) else arguments.change.name
    code = arguments.change.kind.replace("_", "-")  # A code in an event has no underscore.
    return _settled(draft, context, ProposalMade(proposal, member.name, code, about))


@rule(VoteOn)
def vote_on_proposal(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Approve or reject an open proposal. Each current validator has one vote, and cannot change it.

    Only the proposer can, from protocol version 8 on. That withdraws the proposal, which then ends as rejected.
    """
    arguments: VoteOn = context.arguments
    member = _voter(context, state)
    entry = PROPOSALS.get(state, arguments.proposal)
    if entry is None:
        raise ContractError("proposal.not_found", "proposal")
    if entry.ending is not None or entry.until_ms < context.time_ms:
        raise ContractError("proposal.closed", "proposal", ending=entry.ending or "expired")
    withdraws = context.version >= WITHDRAWAL_SINCE and member.name == entry.member and not arguments.approve
    others = tuple(ballot for ballot in entry.ballots if ballot.member != member.name)
    if others != entry.ballots and not withdraws:
        raise ContractError("proposal.already_voted", "proposal")
    draft = StateOverlay(state)
    voted = replace(entry, ballots=(*others, ProposalBallot(member.name, arguments.approve)))
    draft.apply(PROPOSALS.put(voted, arguments.proposal))
    return _settled(draft, context, ProposalVoted(arguments.proposal, member.name, arguments.approve))


def _voter(context: ExecutionContext, state: StateReader) -> MemberEntry:
    member = member_signed_by_officers(context, state)
    if load_validators(state).position(member.name) is None:
        raise ContractError("network.not_validator", "signers")
    return member


def _open_proposals(state: StateReader) -> Iterator[tuple[bytes, ProposalEntry]]:
    for proposal in PROPOSAL_LIST.get(state).open:
        entry = PROPOSALS.get(state, proposal)
        assert entry is not None, "every listed proposal exists"
        yield proposal, entry


def _settled(overlay: StateOverlay, context: ExecutionContext, *told: Event) -> StateChanges:
    """End all proposals that are over, and carry out those that are accepted.

    Each change may affect other proposals.
    """
    events = list(told)
    for _ in range(ENDINGS_MAX):
        ended = _next_ending(overlay, context)
        if ended is None:
            break
        proposal, entry, ending = ended
        overlay.apply(PROPOSALS.put(replace(entry, ending=ending, ended_ms=context.time_ms), proposal))
        listed = PROPOSAL_LIST.get(overlay)
        still_open = tuple(other for other in listed.open if other != proposal)
        overlay.apply(PROPOSAL_LIST.put(ProposalIndex(listed.newest, still_open)))
        events.append(ProposalEnded(proposal, ending))
        if ending == "accepted":
            done = _carry_out(entry.change, context, overlay)
            overlay.apply(done.writes)
            events += done.events
    return StateChanges(overlay.writes(), tuple(events))


def _next_ending(
    overlay: StateOverlay, context: ExecutionContext
) -> tuple[bytes, ProposalEntry, ProposalEnding] | None:
    """Find an accepted proposal, or else the first one that has ended differently.

    So accepted proposals never wait for others.
    """
    first: tuple[bytes, ProposalEntry, ProposalEnding] | None = None
    validators = load_validators(overlay)
    for proposal, entry in _open_proposals(overlay):
        ending = _ending(entry, validators, context, overlay)
        if ending == "accepted":
            return proposal, entry, ending
        if ending is not None and first is None:
            first = (proposal, entry, ending)
    return first


def _ending(
    entry: ProposalEntry, validators: ValidatorSet, context: ExecutionContext, state: StateReader
) -> ProposalEnding | None:
    if entry.until_ms < context.time_ms:
        return "expired"
    if entry.is_withdrawn:
        return "rejected"
    if not _is_possible(entry, state, context.parameters):
        return "overtaken"
    voters = validators.names
    if entry.supporters(voters) >= validators.quorum:
        return "accepted"
    return "rejected" if len(voters) - entry.opponents(voters) < validators.quorum else None


def _is_possible(entry: ProposalEntry, state: StateReader, parameters: Parameters) -> bool:
    try:
        _check_change(entry.change, state, parameters)
    except ContractError:
        return False
    return True


# --- Changes of members -----------------------------------------------------------------------------------------------


VALIDATOR_OFFER_MS = 14 * 24 * 3600 * 1000
VALIDATOR_OFFERS = Table(
    Key("seat").by_name("member"), int, "Until when a member's node may start validating, in milliseconds"
)


def _check_change(change: Change, state: StateReader, parameters: Parameters) -> None:
    """Check that a change is possible with the current members.

    Raises:
        ContractError: it is not possible. An open proposal for it then ends.
    """
    if isinstance(change, Admit):
        _check_new_member(change, state)
        return
    if isinstance(change, SetTreatmentGround):
        check_treatment_access_change(change, state)
        return
    if isinstance(change, AssignPrefix | SetRegulator):
        # A right can be ended even if its member was removed. Otherwise, nobody else could ever use the company prefix.
        if change.holds if isinstance(change, AssignPrefix) else change.regulates:
            _present_member(change.name, state)
        check_prefix_or_regulator_change(change, state)
        return
    member = _check_succession(change, state) if isinstance(change, Succeed) else _present_member(change.name, state)
    if isinstance(change, Appoint):
        check_ethics_board_change(change, state)
        return
    if isinstance(change, SetTreating):
        check_treating_status_change(change, state)
        return
    if isinstance(change, Reappoint):
        _check_reappointment(change, member, state)
        return
    # What is left may take a validator away: a new role, a removal or a succession.
    if isinstance(change, SetRole):
        _check_role(change, member, state)
    if "validator" in member.roles:
        _check_fewer(load_validators(state), 1 if change.allow_fewer else parameters.validators_min)


def _check_role(change: SetRole, member: MemberEntry, state: StateReader) -> None:
    validates = "validator" in member.roles
    ends_an_offer = not validates and VALIDATOR_OFFERS.get(state, member.name) is not None
    if (change.role == "validator") is validates and not ends_an_offer:
        raise ContractError("member.role_same", "change.role")


def _present_member(name: str, state: StateReader) -> MemberEntry:
    """Return the member that a change names.

    Raises:
        ContractError: there is none, or it has been removed.
    """
    member = MEMBERS.get(state, name)
    if member is None:
        raise ContractError("member.unknown", "change.name")
    if not member.roles:
        raise ContractError("member.removed", "change.name")
    return member


# A *card* is what a joining hospital states about itself: its name, its public keys and its addresses.
def _check_new_member(card: Admit, state: StateReader) -> None:
    if MEMBERS.get(state, card.name) is not None:
        raise ContractError("member.name_used", "change.name")
    most = MEMBERS_MAX if version_in_force(state) >= 3 else VALIDATORS_MAX
    if len(MEMBER_NAMES.get(state)) >= most:
        raise ContractError("member.too_many", "change", most=most)
    _check_unused(_keys_of(card), state, "change.")


def _check_sound(named: Admit | ReplaceKeys, where: str = "") -> None:
    """Check that the keys are secure, so that nobody else can sign or decrypt in the member's name.

    Raises:
        ContractError: names the key.
    """
    for kind, key in _keys_of(named).items():
        is_sound = is_sound_sealing_key(key) if kind == "encryption" else is_sound_signing_key(key)
        if not is_sound:
            raise ContractError("member.key_unsound", f"{where}{kind}_key")


def _keys_of(named: Admit | ReplaceKeys | MemberEntry | NewKeys) -> dict[KeyKind, bytes]:
    """Return the present keys by their kind."""
    found = {kind: getattr(named, f"{kind}_key", None) for kind in get_args(KeyKind)}
    return {kind: key for kind, key in found.items() if key is not None}


def _check_unused(keys: dict[KeyKind, bytes], state: StateReader, where: str = "") -> None:
    """Check that nobody has or had any of these keys, and that they are different.

    Raises:
        ContractError: names the invalid key.
    """
    for kind, key in keys.items():
        is_shared = list(keys.values()).count(key) > 1
        if is_shared or MEMBER_KEYS.get(state, key) is not None or load_key_owner(state, key) is not None:
            raise ContractError("member.key_used", f"{where}{kind}_key")


def _check_fewer(validators: ValidatorSet, least: int) -> None:
    count = len(validators.validators)
    if count - 1 < least:
        raise ContractError("network.too_few_validators", "change", least=least, count=count)


def _carry_out(change: Change, context: ExecutionContext, state: StateReader) -> StateChanges:
    """Apply an accepted change. ``_check_change`` must have checked it."""
    if isinstance(change, Admit):
        return _admit(change, context, state)
    if isinstance(change, SetTreatmentGround):
        return set_treatment_based_access(change, context)
    if isinstance(change, Appoint):
        return apply_ethics_board_change(change, state)
    if isinstance(change, AssignPrefix | SetRegulator):
        return apply_prefix_or_regulator_change(change, state)
    if isinstance(change, Succeed):
        return _succeed(change, context, state)
    before = _present_member(change.name, state)
    if isinstance(change, SetTreating):
        return set_member_treating_status(change, before)
    if isinstance(change, Reappoint):
        return _with_validator_change(_reappoint(change, before, context.time_ms, state), before, context, state)
    if isinstance(change, SetRole):
        return _set_role(change, before, context, state)
    return _remove(before, context, state)


def _set_role(change: SetRole, member: MemberEntry, context: ExecutionContext, state: StateReader) -> StateChanges:
    if context.version < 3 or change.role != "validator":
        return _with_roles(member, (change.role,), context, state)
    # A node that is switched off never accepts the validator role. So this vote cannot raise the quorum above the
    # number of running validators.
    until_ms = context.time_ms + VALIDATOR_OFFER_MS
    return StateChanges(
        VALIDATOR_OFFERS.put(until_ms, member.name), (SeatOffered(member.name, member.organisation_key, until_ms),)
    )


def _remove(member: MemberEntry, context: ExecutionContext, state: StateReader) -> StateChanges:
    done = _with_roles(member, (), context, state)
    names = tuple(name for name in MEMBER_NAMES.get(state) if name != member.name)
    retired = _retire(_keys_of(member), member.name, context.time_ms) | _retire_officers(member, context.time_ms, state)
    return StateChanges(done.writes | MEMBER_NAMES.put(names) | retired, done.events)


def _with_roles(
    before: MemberEntry, roles: tuple[Role, ...], context: ExecutionContext, state: StateReader
) -> StateChanges:
    after = replace(before, roles=roles)
    writes = MEMBERS.put(after, after.name)
    if context.version >= 3:
        writes |= default_treating_status_writes(after, state) | VALIDATOR_OFFERS.put(None, after.name)
    return _with_validator_change(
        StateChanges(writes, (MemberChanged(after.name, after.organisation_key, roles),)), after, context, state
    )


def _succeed(change: Succeed, context: ExecutionContext, state: StateReader) -> StateChanges:
    handed = _hand_over(change, context, state)
    if change.name not in MEMBER_NAMES.get(state):
        return handed
    removed = _carry_out(Remove(change.name), context, state)
    return StateChanges(removed.writes | handed.writes, (*removed.events, *handed.events))


def _admit(card: Admit, context: ExecutionContext, state: StateReader) -> StateChanges:
    member = MemberEntry(
        name=card.name,
        organisation_key=card.organisation_key,
        node_key=card.node_key,
        service_key=card.service_key,
        encryption_key=card.encryption_key,
        addresses=card.addresses,
        roles=("observer",),
        rekeyed_ms=None,
    )
    writes = MEMBER_NAMES.put(tuple(sorted((*MEMBER_NAMES.get(state), card.name))))
    writes |= new_member_writes(member)
    events: tuple[Event, ...] = (MemberChanged(member.name, member.organisation_key, member.roles),)
    if isinstance(card, Join):
        seat = [_set_role(SetRole(card.name, card.role), member, context, state)] if card.role == "validator" else []
        for done in (set_member_treating_status(SetTreating(card.name, card.treats), member), *seat):
            writes = writes | done.writes
            events = (*events, *done.events)
    return StateChanges(writes, events)


def new_member_writes(member: MemberEntry) -> Writes:
    """Return the writes for a new member: its entry, and the owner of each of its keys."""
    state = MEMBERS.put(member, member.name)
    for kind, key in _keys_of(member).items():
        state |= MEMBER_KEYS.put(MemberKeyEntry(kind, member.name, None), key)
    return state


def _rekeyed_state(member: MemberEntry) -> Writes:
    """Return the writes for a member with new keys for its node. Its organisation key may be retired, and stays so."""
    state = new_member_writes(member)
    del state[MEMBER_KEYS.key(member.organisation_key)]
    return state


def _retire(keys: dict[KeyKind, bytes], member: str, time_ms: int) -> Writes:
    """Return the writes for keys that are no longer valid."""
    return {MEMBER_KEYS.key(key): encode(MemberKeyEntry(kind, member, time_ms)) for kind, key in keys.items()}


def _with_validator_change(
    done: StateChanges, member: MemberEntry, context: ExecutionContext, state: StateReader
) -> StateChanges:
    """Add the change of the validator set to a change of a member. The set names its first officer.

    Even if a block changes the set several times, the next set belongs to the current epoch plus one.
    """
    draft = StateOverlay(state)
    draft.apply(done.writes)
    draft.apply(_settle_officers(member, context.time_ms, draft))
    first = load_officers(member, draft).officers.keys[0]
    before = load_validators(state)
    others = [validator for validator in before.validators if validator.name != member.name]
    seats = [Validator(member.name, first, member.node_key)] if "validator" in member.roles else []
    after = _set_of((*others, *seats), context.validators)
    if after == before:
        return StateChanges(draft.writes(), done.events)
    return StateChanges(draft.writes() | VALIDATORS.put(after), (*done.events, ValidatorsChanged(after.epoch)))


def _set_of(validators: Iterable[Validator], in_force: ValidatorSet) -> ValidatorSet:
    ordered = tuple(sorted(validators, key=lambda validator: validator.name))
    if ordered == in_force.validators:
        return in_force
    return ValidatorSet(in_force.epoch + 1, in_force.engine, ordered)


@rule(ReplaceKeys)
def replace_keys(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Replace keys of a member without a vote. Its officers sign. Each change may be an epoch, so there is a limit."""
    arguments: ReplaceKeys = context.arguments
    before = member_signed_by_officers(context, state)
    keys = _keys_of(arguments)
    if not keys:
        raise ContractError("member.keys_none")
    if context.time_ms < next_key_change_ms(before, context.time_ms, context.version, state):
        raise ContractError("member.keys_too_soon")
    _check_sound(arguments)
    _check_unused(keys, state)
    _check_not_awaited(keys, context.time_ms, state)
    after = replace(before, **{f"{kind}_key": key for kind, key in keys.items()}, rekeyed_ms=context.time_ms)
    retired = {kind: key for kind, key in _keys_of(before).items() if kind in keys}
    writes = _retire(retired, before.name, context.time_ms) | _rekeyed_state(after)
    if context.version >= 9:
        times_ms = (*KEY_CHANGES.get(state, before.name), context.time_ms)
        writes |= KEY_CHANGES.put(times_ms[-KEY_CHANGES_MAX:], before.name)
    event = KeysReplaced(
        before.name, before.organisation_key, arguments.node_key, arguments.service_key, arguments.encryption_key
    )
    return _with_validator_change(StateChanges(writes, (event,)), after, context, state)


KEY_CHANGES_MAX = 8
KEY_CHANGES = Table(
    Key("key-changes").by_name("member"),
    tuple[int, ...],
    "When a member last replaced its keys, at most 8 times, from version 9 on",
    default=(),
)


def next_key_change_ms(member: MemberEntry, time_ms: int, version: int, state: StateReader) -> int:
    """Return from when a member may replace its keys: eight times in 24 hours, and before version 9 once."""
    times_ms = KEY_CHANGES.get(state, member.name)
    if member.rekeyed_ms is None or (version >= 9 and len(times_ms) < KEY_CHANGES_MAX):
        return 0
    oldest_ms = times_ms[0] if version >= 9 else member.rekeyed_ms
    # Attack: a thief replaces the node's keys, so that the officers whom the members appoint must wait for a day.
    officers = load_officers(member, state).at(time_ms)
    return 0 if officers.by_vote and officers.since_ms >= oldest_ms else oldest_ms + REKEY_PAUSE_MS


@rule(SetOfficers)
def set_officers(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Replace a member's officers without a vote. This ends an appointment for lost keys that has not begun yet."""
    member = MEMBERS.get(state, context.payer)
    if member is None or not member.roles:
        raise ContractError("member.removed", "payer")
    return _with_validator_change(_change_officers(context, member, state), member, context, state)


@rule(TakeSeat)
def accept_validator_role(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Begin to validate after the members have voted for it, or retire officers whose time for objections is over."""
    member = acting_member(context, state, position=0, count=1)
    if has_validator_offer(member, context.time_ms, state):
        return _with_roles(member, ("validator",), context, state)
    if not _settle_officers(member, context.time_ms, state):
        raise ContractError("member.no_seat", "payer")
    return _with_validator_change(
        StateChanges({}, (MemberChanged(member.name, member.organisation_key, member.roles),)), member, context, state
    )


def has_validator_offer(member: MemberEntry, time_ms: int, state: StateReader) -> bool:
    """Tell whether an observer may become a validator at this time. An offer waits while the validator set is full."""
    is_offered = "validator" not in member.roles and time_ms <= (VALIDATOR_OFFERS.get(state, member.name) or -1)
    return is_offered and len(load_validators(state).validators) < VALIDATORS_MAX


def _check_not_awaited(keys: dict[KeyKind, bytes], time_ms: int, state: StateReader) -> None:
    """Attack: a member registers the key of a proposed hospital or officer, or of a patient's recovery, as its own.

    This needs no proof. A single member could then prevent an admission or a recovery.
    """
    proposed = [PROPOSALS.get(state, proposal) for proposal in PROPOSAL_LIST.get(state).open]
    changes = [entry.change for entry in proposed if entry is not None]
    named = {key for card in changes if isinstance(card, Admit) for key in _keys_of(card).values()}
    officers = {key for change in changes if isinstance(change, Reappoint) for key in change.officers.keys}
    for kind, key in keys.items():
        if key in named:
            proposal = "admission"
        elif key in officers:
            proposal = "appointment"
        else:
            proposal = ""
        pending = proposal or ("recovery" if is_key_in_recovery(state, key, time_ms) else "")
        if pending:
            raise ContractError("member.key_used", f"{kind}_key", pending=pending)


# --- Officers ---------------------------------------------------------------------------------------------------------
# Officers are the people who sign for a member, each with a key of their own.


REKEY_PAUSE_MS = 24 * 3600 * 1000
# Officers whom the members have appointed begin after this time, unless the present ones object by ``SetOfficers``. An
# appointment with ``at_once`` does not wait.
OBJECTION_MS = 7 * 24 * 3600 * 1000


def _change_officers(context: ExecutionContext, member: MemberEntry, state: StateReader) -> StateChanges:
    """Replace a member's officers, as its current ones and each new one have signed.

    Raises:
        ContractError: other signers, invalid officers, or a second change within 24 hours that is no objection.
    """
    arguments: SetOfficers = context.arguments
    stored = load_officers(member, state)
    entry = stored.at(context.time_ms)
    wanted = arguments.officers
    signers = set(context.signers)
    current = set(entry.officers.keys)
    if len(signers & current) != entry.officers.needed:
        raise ContractError("signers.not_organisation_key", "signers")
    _check_officers(wanted, entry, state, "officers.")
    # A new officer signs to prove that the key exists.
    if signers - current != set(wanted.keys) - current:
        raise ContractError("officers.not_signed", "signers")
    if entry.next is None and wanted == entry.officers:
        raise ContractError("officers.same", "officers")
    # The pause does not hold for an objection to appointed officers (``next``), nor for officers that a vote appointed.
    if entry.next is None and not entry.by_vote and context.time_ms < entry.since_ms + REKEY_PAUSE_MS:
        raise ContractError("member.keys_too_soon")
    after = SigningOfficersEntry(officers=wanted, since_ms=context.time_ms, by_vote=False, next=None, next_ms=0)
    return StateChanges(
        _with_officers(member, stored, after, context.time_ms), (_officers_set(member, wanted, context.time_ms),)
    )


def _check_reappointment(change: Reappoint, member: MemberEntry, state: StateReader) -> None:
    """Check that the members can appoint these officers, and that it would change something.

    Raises:
        ContractError: the officers are invalid, or appointed already.
    """
    entry = load_officers(member, state)
    _check_officers(change.officers, entry, state, "change.officers.")
    ends_the_wait = change.at_once and entry.next is not None
    if change.officers == (entry.next or entry.officers) and not ends_the_wait:
        raise ContractError("officers.same", "change.officers")


def _reappoint(change: Reappoint, member: MemberEntry, time_ms: int, state: StateReader) -> StateChanges:
    """Store the officers that the members have voted for."""
    stored = load_officers(member, state)
    from_ms = time_ms if change.at_once else time_ms + OBJECTION_MS
    after = replace(stored.at(time_ms), next=change.officers, next_ms=from_ms).at(time_ms)
    return StateChanges(
        _with_officers(member, stored, after, time_ms), (_officers_set(member, change.officers, from_ms),)
    )


def _settle_officers(member: MemberEntry, time_ms: int, state: StateReader) -> Writes:
    """Return the writes that retire the previous officers after the time for objections; empty if none are due."""
    stored = load_officers(member, state)
    after = stored.at(time_ms)
    return {} if after == stored else _with_officers(member, stored, after, time_ms)


def _retire_officers(member: MemberEntry, time_ms: int, state: StateReader) -> Writes:
    """Return the writes that retire the officers' keys of a member that leaves."""
    return _officer_keys(load_officers(member, state).all_keys(), member, time_ms)


def _check_officers(officers: Officers, entry: SigningOfficersEntry, state: StateReader, where: str) -> None:
    keys = officers.keys
    if not 1 <= officers.needed <= len(keys) or len(set(keys)) != len(keys):
        raise ContractError("officers.number", f"{where}needed", keys=len(set(keys)))
    own = entry.all_keys()
    for key in (key for key in keys if key not in own):
        if not is_sound_signing_key(key):
            raise ContractError("member.key_unsound", f"{where}keys")
        if MEMBER_KEYS.get(state, key) is not None or load_key_owner(state, key) is not None:
            raise ContractError("member.key_used", f"{where}keys")


def _with_officers(
    member: MemberEntry, stored: SigningOfficersEntry, after: SigningOfficersEntry, time_ms: int
) -> Writes:
    """Return the writes for a new entry, and for the owner of each key.

    A key that could sign is retired. A key that was only appointed is free again: if a thief objects, the members can
    appoint the same officers at once.
    """
    writes: Writes = {MEMBER_KEYS.key(key): None for key in stored.all_keys()}
    writes |= _officer_keys((*stored.officers.keys, *stored.at(time_ms).officers.keys), member, time_ms)
    return writes | _officer_keys(after.all_keys(), member, None) | OFFICERS.put(after, member.name)


def _officer_keys(keys: Iterable[bytes], member: MemberEntry, retired_ms: int | None) -> Writes:
    writes: Writes = {}
    for key in keys:
        writes |= MEMBER_KEYS.put(MemberKeyEntry("organisation", member.name, retired_ms), key)
    return writes


def _officers_set(member: MemberEntry, officers: Officers, from_ms: int) -> OfficersSet:
    return OfficersSet(member.name, member.organisation_key, officers.keys, officers.needed, from_ms)


# --- Succession -------------------------------------------------------------------------------------------------------
# A member leaves, and another one takes over its patients, staff, records and goods.


def _check_succession(change: Succeed, state: StateReader) -> MemberEntry:
    """Return the member that a successor would take over from. It may have been removed without one before.

    Raises:
        ContractError: the member is unknown or has a successor, or the successor cannot take over.
    """
    member = MEMBERS.get(state, change.name)
    if member is None:
        raise ContractError("member.unknown", "change.name")
    if SUCCESSORS.get(state, change.name) is not None:
        raise ContractError("succession.done", "change.name", successor=latest_successor_or_self(change.name, state))
    successor = MEMBERS.get(state, change.successor)
    if change.successor == change.name or successor is None or not successor.roles:
        raise ContractError("succession.no_successor", "change.successor")
    return member


def _hand_over(change: Succeed, context: ExecutionContext, state: StateReader) -> StateChanges:
    """Make the successor act for a member. The writes do not grow with the number of its people or records."""
    left = MEMBERS.get(state, change.name)
    successor = MEMBERS.get(state, change.successor)
    assert left is not None, "the change was checked"
    assert successor is not None, "the change was checked"
    writes = SUCCESSORS.put(SuccessorEntry(successor.name, context.height, context.time_ms), left.name)
    former = (*PREDECESSORS.get(state, successor.name), *member_and_predecessors(left.name, state))
    writes |= PREDECESSORS.put(former, successor.name) | PREDECESSORS.put(None, left.name)
    prefixes = COMPANY_PREFIXES.get(state)
    moved = tuple(replace(each, member=successor.name) if each.member == left.name else each for each in prefixes)
    if moved != prefixes:
        writes |= COMPANY_PREFIXES.put(moved)
    # Attack: a hospital gets rid of a verdict by a merger.
    if (case := UNJUSTIFIED.get(state, left.organisation_key)) is not None:
        writes |= UNJUSTIFIED.put(case, successor.organisation_key) | UNJUSTIFIED.put(None, left.organisation_key)
    event = MemberSucceeded(left.name, left.organisation_key, successor.name, successor.organisation_key)
    return StateChanges(writes, (event,))


# --- Evidence ---------------------------------------------------------------------------------------------------------
# Any member can report two votes that an honest node never signs both. The transaction itself proves to anyone who
# knows the network that one key signed them. The members then decide by vote what to do.


# A week of blocks at one a minute. Older evidence is for an auditor, who has a copy of the ledger.
HEIGHTS_BACK_MAX = 10_000


class EquivocationEvidenceEntry(StateEntry, frozen=True, kw_only=True):
    """Proof of two contradicting votes: the member, the key, the place, the transaction, and the previous evidence."""

    member: str
    node_key: bytes
    reporter: str
    epoch: int
    view: int
    height: int
    transaction: bytes
    time_ms: int
    previous: bytes | None


EVIDENCE = Table(
    Key("evidence").by_id("evidence"), EquivocationEvidenceEntry, "The evidence against one node key at one height"
)
NEWEST_EVIDENCE = Table(Key("newest-evidence"), bytes, "The id of the newest evidence")


@rule(Evidence)
def prove_equivocation(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Record that a current or former node key of a member signed two contradicting votes."""
    arguments: Evidence = context.arguments
    reporter = acting_member(context, state, position=0, count=1)
    key = MEMBER_KEYS.get(state, arguments.node_key)
    if key is None or key.kind != "node":
        raise ContractError("evidence.not_node_key", "node_key")
    if not context.height - HEIGHTS_BACK_MAX <= arguments.height <= context.height:
        raise ContractError("evidence.out_of_range", "height", most=HEIGHTS_BACK_MAX)
    evidence = evidence_id(arguments.node_key, arguments.height)
    if EVIDENCE.get(state, evidence) is not None:
        raise ContractError("evidence.known", "height")
    if not contradict(arguments.first, arguments.second):
        raise ContractError("evidence.no_conflict", "second")
    try:
        verify_signatures(arguments, context.chain_id)
    except EvidenceError as error:
        raise ContractError("evidence.forged", error.field) from None
    place = (arguments.epoch, arguments.view, arguments.height)
    previous = NEWEST_EVIDENCE.get(state)
    entry = EquivocationEvidenceEntry(
        member=key.member,
        node_key=arguments.node_key,
        reporter=reporter.name,
        epoch=arguments.epoch,
        view=arguments.view,
        height=arguments.height,
        transaction=context.tx_id,
        time_ms=context.time_ms,
        previous=previous,
    )
    return StateChanges(
        EVIDENCE.put(entry, evidence) | NEWEST_EVIDENCE.put(evidence),
        (EquivocationProven(evidence, key.member, reporter.name, *place),),
    )


# --- Reopening a stuck ledger -----------------------------------------------------------------------------------------
# There is no transaction for this: the organisations have signed the reopening, and the next block applies it.


def check_members_of_network_reopening(reopening: Reopening, state: StateReader) -> None:
    """Check the parts of a reopening that depend on the state: the members, their kept keys, and their new keys.

    Raises:
        ReopeningError: names the invalid part.
    """
    new = {keys.name: keys for keys in reopening.keys}
    for validator in reopening.validators.validators:
        member = MEMBERS.get(state, validator.name)
        if member is None or not member.roles:
            raise ReopeningError(f"{validator.name} is not a member of this network")
        if load_officers(member, state).officers.keys[0] != validator.organisation_key:
            raise ReopeningError(f"the organisation key of {validator.name} does not match the ledger")
        keys = new.get(validator.name)
        if keys is None and member.node_key != validator.node_key:
            raise ReopeningError(f"the node key of {validator.name} does not match the ledger")
        try:
            _check_unused({} if keys is None else _keys_of(keys), state)
        except ContractError as error:
            why = REFUSALS[error.code].text(error.data)
            raise ReopeningError(f"the new keys of {validator.name} cannot be used: {why}") from None


def network_reopening_writes(reopening: Reopening, state: StateReader, time_ms: int) -> Writes:
    """Return the writes of a reopening. ``check_members_of_network_reopening`` must have checked it.

    Validators that the reopening leaves out become observers. The members can vote to let them validate again.
    """
    writes = VALIDATORS.put(reopening.validators)
    new = {keys.name: keys for keys in reopening.keys}
    seated = {validator.name for validator in reopening.validators.validators}
    for name in MEMBER_NAMES.get(state):
        before = MEMBERS.get(state, name)
        assert before is not None, "every listed member exists"
        after = before
        if (name in seated) is not ("validator" in before.roles):
            after = replace(after, roles=("validator",) if name in seated else ("observer",))
        if name in new:
            keys = new[name]
            after = replace(
                after,
                node_key=keys.node_key,
                service_key=keys.service_key,
                encryption_key=keys.encryption_key,
                addresses=keys.addresses,
            )
            retired: dict[KeyKind, bytes] = {
                kind: key for kind, key in _keys_of(before).items() if kind != "organisation"
            }
            writes |= _retire(retired, name, time_ms) | _rekeyed_state(after)
        if after is not before:
            writes |= MEMBERS.put(after, name)
    return writes
