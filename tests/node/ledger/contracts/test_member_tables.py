"""Who belongs to the network, and who signs or acts for a member (docs/spec/contracts/members.md)."""

import pytest
from msgspec.structs import asdict, replace

from caretrace.protocol.epochs import Reopening, ReopeningError
from caretrace.protocol.members import (
    AssignPrefix,
    Join,
    MemberChanged,
    Officers,
    Reappoint,
    ReplaceKeys,
    SeatOffered,
    SetOfficers,
    SetRegulator,
    SetRole,
    SetTreating,
    Succeed,
    TakeSeat,
    TreatingChanged,
    VoteOn,
    proposal_call,
)
from caretrace.protocol.product_state import COMPANY_PREFIXES, REGULATORS, CompanyPrefix
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.entries import (
    MEMBER_KEYS,
    MEMBERS,
    PROPOSAL_LIST,
    PROPOSALS,
    VALIDATORS,
    ProposalBallot,
    ProposalEntry,
    ProposalIndex,
    is_member_or_successor,
    load_member,
    load_validators,
)
from node.ledger.contracts.members import (
    KEY_CHANGES,
    KEY_CHANGES_MAX,
    VALIDATOR_OFFERS,
    check_members_of_network_reopening,
    network_reopening_writes,
)
from node.ledger.contracts.rule import ContractError
from node.ledger.contracts.signers import OFFICERS, SigningOfficersEntry
from tests.support.chain import NAMES
from tests.support.given_state import (
    NOW_MS,
    OTHER,
    THEN_MS,
    code_of,
    execute,
    given,
    merged,
    named,
    patient,
    removed,
    together,
    version,
)
from tests.support.governance_ledger import card, organisation
from tests.support.recoveries import new_keys, next_set
from tests.support.small_ledger import Actor
from tests.support.tables import table

DAY_MS = 24 * 3600 * 1000
KEYS = {member: organisation(member).key for member in NAMES}
NEW_KEY = Actor("a new key").key
PRESENT = Officers((KEYS["west"],), 1)
NEW = Officers((NEW_KEY,), 1)
ANY_CHANGE = SetTreating("east", False)
PROPOSAL = named("proposal")


def changed(member, **changes):
    return lambda state: MEMBERS.put(replace(load_member(state, member), **changes), member)


WEST_OBSERVES = together(
    changed("west", roles=("observer",)),
    lambda state: VALIDATORS.put(next_set(load_validators(state), (), ("west",))),
)


def seat_offered(until_ms=NOW_MS):
    return VALIDATOR_OFFERS.put(until_ms, "west")


def officers_of_west(**changes):
    entry = SigningOfficersEntry(officers=PRESENT, since_ms=THEN_MS, by_vote=False, next=None, next_ms=0)
    return OFFICERS.put(replace(entry, **changes), "west")


WAITING = {"next": NEW, "next_ms": NOW_MS + DAY_MS}


def proposals(*names, member="south", **changes):
    entry = ProposalEntry(
        member=member,
        change=ANY_CHANGE,
        evidence=None,
        height=1,
        time_ms=THEN_MS,
        until_ms=NOW_MS,
        ballots=(ProposalBallot(member, True),),
        ending=None,
        ended_ms=None,
        previous=None,
    )
    writes = PROPOSAL_LIST.put(ProposalIndex(names[-1], names))
    for name in names:
        writes |= PROPOSALS.put(replace(entry, **changes), name)
    return writes


def others_proposals(count):
    return proposals(*(named(str(number)) for number in range(count)))


def prefixes(count):
    return COMPANY_PREFIXES.put(tuple(CompanyPrefix(f"1{number:06}", "south") for number in range(count)))


def vote(state, proposal, member, *, approve=True):
    return execute(state, VoteOn(proposal, approve), KEYS[member], payer=member)


def decide(state, change):
    """North proposes a change, and a quorum approves it. Return the events of the last vote."""
    execute(state, proposal_call(change, None), KEYS["north"])
    voters = ("south", "east")[: load_validators(state).quorum - 1]
    *_, last = (vote(state, derived_id(named("transaction")), member) for member in voters)
    return last.events


def decided(change, *facts):
    state = given(*facts)
    decide(state, change)
    return state


# --- Proposals and votes ----------------------------------------------------------------------------------------------


@table(
    "change, facts, code",
    {
        "an equal one is open for its last millisecond": (ANY_CHANGE, [proposals(PROPOSAL)], "proposal.already_open"),
        "it has expired": (ANY_CHANGE, [proposals(PROPOSAL, until_ms=NOW_MS - 1)], "ok"),
        "99 others are open": (SetTreating("west", False), [others_proposals(99)], "ok"),
        "100 are": (SetTreating("west", False), [others_proposals(100)], "proposal.too_many"),
        "an observer is to observe": (SetRole("west", "observer"), [WEST_OBSERVES], "member.role_same"),
        "that withdraws an offer": (SetRole("west", "observer"), [WEST_OBSERVES, seat_offered()], "ok"),
        "a validator with an old offer is to validate": (
            SetRole("west", "validator"),
            [seat_offered()],
            "member.role_same",
        ),
        "officers of whom none must sign": (Reappoint("west", replace(NEW, needed=0), False), [], "officers.number"),
        "an officer with a person's key": (Reappoint("west", NEW, False), [patient(NEW_KEY)], "member.key_used"),
        "the present officers": (Reappoint("west", PRESENT, False), [], "officers.same"),
        "the same at once": (Reappoint("west", PRESENT, True), [], "officers.same"),
        "those who wait": (Reappoint("west", NEW, False), [officers_of_west(**WAITING)], "officers.same"),
        "the end of their wait": (Reappoint("west", NEW, True), [officers_of_west(**WAITING)], "ok"),
        "the 1,024th prefix": (AssignPrefix("north", "2000000", True), [prefixes(1023)], "ok"),
        "one more": (AssignPrefix("north", "2000000", True), [prefixes(1024)], "right.too_many"),
    },
)
def test_what_may_be_proposed(change, facts, code):
    assert code_of(given(*facts), proposal_call(change, None), KEYS["north"]) == code


@table("changes, ending", {"decided": ({"ending": "rejected"}, "rejected"), "too late": ({"until_ms": 1}, "expired")})
def test_a_vote_on_a_closed_proposal_is_told_how_it_has_ended(changes, ending):
    with pytest.raises(ContractError, match=rf"proposal\.closed .*'{ending}'"):
        vote(given(proposals(PROPOSAL, **changes)), PROPOSAL, "north")


@table("opponent, ending", {"a validator": ("east", "rejected"), "a member that has left the set": ("gone", None)})
def test_a_second_vote_against_a_proposal_rejects_it_only_if_the_first_still_counts(opponent, ending):
    state = given(proposals(PROPOSAL, ballots=(ProposalBallot("south", True), ProposalBallot(opponent, False))))

    vote(state, PROPOSAL, "north", approve=False)

    assert PROPOSALS.get(state, PROPOSAL).ending == ending


# --- Roles ------------------------------------------------------------------------------------------------------------


@table(
    "change, facts, role, has_offer",
    {
        "a vote seats a validator under version 2": (SetRole("west", "validator"), [version(2)], "validator", False),
        "from version 3 on it offers the seat": (SetRole("west", "validator"), [version(3)], "observer", True),
        "and can withdraw the offer": (SetRole("west", "observer"), [version(3), seat_offered()], "observer", False),
    },
)
def test_which_role_and_which_offer_a_vote_gives(change, facts, role, has_offer):
    state = decided(change, WEST_OBSERVES, *facts)

    assert load_member(state, change.name).roles == (role,)
    assert (VALIDATOR_OFFERS.get(state, change.name) is not None) is has_offer


@table("role, offers", {"an observer": ("observer", []), "a validator": ("validator", [SeatOffered])})
def test_a_hospital_that_joins_is_admitted_and_treats_and_only_a_validator_is_offered_a_seat(role, offers):
    _vote, _ending, *events = decide(given(), Join(**asdict(card("clinic")), role=role, treats=True))

    assert [*map(type, events)] == [MemberChanged, TreatingChanged, *offers]


@table(
    "facts, code",
    {
        "in the offer's last millisecond": ([WEST_OBSERVES, seat_offered()], "ok"),
        "after that": ([WEST_OBSERVES, seat_offered(NOW_MS - 1)], "member.no_seat"),
        "a reopening has seated it meanwhile": ([seat_offered()], "member.no_seat"),
    },
)
def test_when_a_member_may_take_a_seat(facts, code):
    assert code_of(given(*facts), TakeSeat(), payer="west") == code


@table(
    "change, regulators",
    {
        "a second one": (SetRegulator("east", True), ("east", "west")),
        "none any more": (SetRegulator("west", False), ()),
    },
)
def test_who_is_a_regulator_after_a_vote(change, regulators):
    assert REGULATORS.get(decided(change, REGULATORS.put(("west",)))) == regulators


# --- Keys and officers ------------------------------------------------------------------------------------------------


@table(
    "payer, facts, code",
    {
        "after 24 hours": ("west", [officers_of_west(since_ms=NOW_MS - DAY_MS)], "ok"),
        "earlier": ("west", [officers_of_west(since_ms=NOW_MS - DAY_MS + 1)], "member.keys_too_soon"),
        "a vote has just appointed the present ones": ("west", [officers_of_west(since_ms=NOW_MS, by_vote=True)], "ok"),
        "it objects to those who wait": ("west", [officers_of_west(since_ms=NOW_MS, **WAITING)], "ok"),
        "it was removed": ("west", [removed("west")], "member.removed"),
        "it is unknown": ("nowhere", [], "member.removed"),
    },
)
def test_when_a_member_may_set_its_officers(payer, facts, code):
    assert code_of(given(*facts), SetOfficers(NEW), KEYS["west"], NEW_KEY, payer=payer) == code


NEW_SERVICE_KEY = ReplaceKeys(None, NEW_KEY, None)
JUST_NOW_MS = NOW_MS - 1000


@table(
    "officers, code",
    {
        "a vote has replaced its officers since": ({"by_vote": True, "since_ms": NOW_MS}, "ok"),
        "in the same block": ({"by_vote": True, "since_ms": JUST_NOW_MS}, "ok"),
        "before": ({"by_vote": True, "since_ms": JUST_NOW_MS - 1}, "member.keys_too_soon"),
        "it has replaced them itself": ({"since_ms": NOW_MS}, "member.keys_too_soon"),
    },
)
@pytest.mark.parametrize(
    "limit_reached",
    [version(8), KEY_CHANGES.put((JUST_NOW_MS,) * KEY_CHANGES_MAX, "west")],
    ids=["one change under version 8", "eight changes"],
)
def test_when_a_member_may_replace_its_keys_beyond_the_days_limit(officers, code, limit_reached):
    state = given(limit_reached, changed("west", rekeyed_ms=JUST_NOW_MS), officers_of_west(**officers))

    assert code_of(state, NEW_SERVICE_KEY, KEYS["west"], payer="west") == code


def retired_keys_of_west(state):
    west = load_member(given(), "west")
    kinds = ("organisation", "node", "service", "encryption")
    return [kind for kind in kinds if MEMBER_KEYS.get(state, getattr(west, f"{kind}_key")).retired_ms]


def test_only_the_replaced_key_is_retired():
    state = given()

    execute(state, NEW_SERVICE_KEY, KEYS["west"], payer="west")

    assert retired_keys_of_west(state) == ["service"]


# --- Mergers and reopenings -------------------------------------------------------------------------------------------


@table(
    "acting, may",
    {
        "itself": ("west", True),
        "its last successor": ("north", True),
        "the successor in between": ("east", False),
        "another member": ("south", False),
    },
)
def test_who_counts_as_a_member_that_has_merged_twice(acting, may):
    state = given(merged("west", into="east"), merged("east", into="north"))

    assert is_member_or_successor(acting, "west", state) is may


def test_a_successor_gets_only_the_prefixes_of_its_predecessor():
    held = COMPANY_PREFIXES.put((CompanyPrefix("1000000", "west"), CompanyPrefix("2000000", "south")))

    state = decided(Succeed("west", "north", True), held)

    assert [each.member for each in COMPANY_PREFIXES.get(state)] == ["north", "south"]


def reopening_with_all_four():
    """West has lost the keys of its node (docs/spec/epochs.md)."""
    keys = (new_keys("west", "/dns4/west.example/tcp/4001"),)
    validators = next_set(load_validators(given()), keys, ())
    head = {"epoch": 0, "height": 1, "digest": OTHER, "result": OTHER}
    return Reopening(chain_id=OTHER, validators=validators, keys=keys, allow_fewer=False, **head)


def test_a_reopening_seats_an_observer_and_retires_all_its_keys_but_the_organisations():
    state = given(WEST_OBSERVES)

    state |= network_reopening_writes(reopening_with_all_four(), state, NOW_MS)

    assert load_member(state, "west").roles == ("validator",)
    assert retired_keys_of_west(state) == ["node", "service", "encryption"]


def test_a_reopening_cannot_seat_a_removed_member():
    with pytest.raises(ReopeningError, match="west is not a member"):
        check_members_of_network_reopening(reopening_with_all_four(), given(removed("west")))
