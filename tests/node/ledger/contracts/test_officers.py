"""Who signs for a member, also after its first key was lost or stolen; and how it takes a validator's seat."""

from collections.abc import Sequence

import pytest

from caretrace.protocol.block import MEMBERS_MAX, VALIDATORS_MAX, Outcome
from caretrace.protocol.epochs import Reopening
from caretrace.protocol.members import (
    Officers,
    OfficersSet,
    Propose,
    Reappoint,
    Remove,
    ReplaceKeys,
    SetOfficers,
    SetRole,
    ValidatorsChanged,
)
from node.ledger.contracts.entries import MEMBER_KEYS, MEMBER_NAMES, MEMBERS
from node.ledger.contracts.members import OBJECTION_MS, VALIDATOR_OFFER_MS, check_members_of_network_reopening
from node.ledger.execution.includable import BlockInvalidError
from node.runtime.alerts import officer_appointment_alerts, pending_proposal_alerts
from tests.support.governance_ledger import Council, card, organisation
from tests.support.recoveries import new_keys, next_set
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S

ANN, BOB, CEM, DOT = (Actor(f"officer {name}") for name in ("ann", "bob", "cem", "dot"))
NORTH = organisation("north")
TWO_OF_THREE = Officers((ANN.key, BOB.key, CEM.key), 2)
FIRST_KEY = Officers((NORTH.key,), 1)
WEEK_S = OBJECTION_MS // 1000


@pytest.fixture
def council() -> Council:
    return Council()


def set_officers(council: Council, officers: Officers, *signers: Actor) -> Outcome:
    return council.do("network.set_officers", SetOfficers(officers), signers, "north")


def propose(council: Council, *signers: Actor) -> str:
    return council.do("network.propose", Propose(Remove("west", True), None), signers, "north").code


def rekey(council: Council, label: str, *signers: Actor) -> str:
    return council.do("network.replace_keys", ReplaceKeys(Actor(label).key, None, None), signers, "north").code


def first_officer(council: Council) -> bytes:
    return next(each.organisation_key for each in council.validators.validators if each.name == "north")


def is_retired(council: Council, actor: Actor) -> bool:
    return MEMBER_KEYS.get(council.ledger.state, actor.key).retired_ms is not None


def test_two_of_three_officers_sign_for_a_member_that_keeps_its_identity(council: Council) -> None:
    before = MEMBERS.get(council.ledger.state, "north")

    outcome = set_officers(council, TWO_OF_THREE, NORTH, ANN, BOB, CEM)

    told = OfficersSet("north", NORTH.key, TWO_OF_THREE.keys, 2, council.time_ms)
    assert outcome.events[:2] == (told, ValidatorsChanged(1))
    assert (MEMBERS.get(council.ledger.state, "north"), first_officer(council)) == (before, ANN.key)
    assert propose(council, ANN) == propose(council, ANN, BOB, CEM) == "signers.count"
    assert propose(council, ANN, NORTH) == "signers.not_organisation_key"
    assert propose(council, CEM, ANN) == rekey(council, "new node key", BOB, CEM) == "ok"
    assert is_retired(council, NORTH)
    with pytest.raises(BlockInvalidError, match="payer_unbound"):
        propose(council, NORTH)


@pytest.mark.parametrize(
    ("officers", "signers", "code"),
    [
        (TWO_OF_THREE, [NORTH, ANN, BOB], "officers.not_signed"),
        (Officers((ANN.key,), 1), [NORTH, ANN, BOB], "officers.not_signed"),
        (TWO_OF_THREE, [service("north"), ANN, BOB, CEM], "signers.not_organisation_key"),
        (Officers((ANN.key,), 2), [NORTH, ANN], "officers.number"),
        (Officers((ANN.key,), 0), [NORTH, ANN], "officers.number"),
        (Officers((ANN.key, ANN.key), 2), [NORTH, ANN], "officers.number"),
        (Officers((bytes(32),), 1), [NORTH], "member.key_unsound"),
        (Officers((service("east").key,), 1), [NORTH, service("east")], "member.key_used"),
        (FIRST_KEY, [NORTH], "officers.same"),
    ],
)
def test_invalid_officers_are_refused(
    council: Council, officers: Officers, signers: Sequence[Actor], code: str
) -> None:
    assert set_officers(council, officers, *signers).code == code


def test_officers_change_once_a_day_and_a_retired_key_never_returns(council: Council) -> None:
    set_officers(council, TWO_OF_THREE, NORTH, ANN, BOB, CEM)
    after = Officers((ANN.key, CEM.key, DOT.key), 2)

    assert set_officers(council, after, ANN, CEM, DOT).code == "member.keys_too_soon"
    council.wait(DAY_S)
    assert set_officers(council, after, ANN, DOT).code == "signers.not_organisation_key"
    assert set_officers(council, after, ANN, CEM, DOT).code == "ok"
    assert propose(council, ANN, BOB) == "signers.not_organisation_key"
    council.wait(DAY_S)
    assert set_officers(council, TWO_OF_THREE, ANN, CEM, BOB).code == "member.key_used"


def test_a_lost_key_is_replaced_after_a_week_and_then_leaves_the_validator_set(council: Council) -> None:
    council.decide_by_quorum(Reappoint("north", TWO_OF_THREE, False))

    assert council.propose(Reappoint("north", TWO_OF_THREE, False), "east").code == "officers.same"
    assert propose(council, ANN, BOB) == "signers.count"
    assert council.take_seat("north").code == "member.no_seat"
    council.wait(WEEK_S)
    assert set_officers(council, FIRST_KEY, NORTH).code == "signers.not_organisation_key"
    assert (propose(council, ANN, BOB), first_officer(council)) == ("ok", NORTH.key)
    assert (council.take_seat("north").code, first_officer(council)) == ("ok", ANN.key)
    assert is_retired(council, NORTH)


def test_the_holder_of_a_key_that_was_called_lost_objects_within_the_week(council: Council) -> None:
    council.decide_by_quorum(Reappoint("north", TWO_OF_THREE, False))

    assert set_officers(council, FIRST_KEY, NORTH).code == "ok"

    council.wait(WEEK_S)
    assert propose(council, NORTH) == "ok"
    with pytest.raises(BlockInvalidError, match="payer_unbound"):
        propose(council, ANN, BOB)


def test_a_member_is_alarmed_from_the_proposal_until_it_objects(council: Council) -> None:
    def duties() -> list[str]:
        about = (council.ledger.state, "north", council.time_ms)
        return [duty.kind for duty in (*pending_proposal_alerts(*about), *officer_appointment_alerts(*about))]

    council.decide_by_quorum(Reappoint("north", TWO_OF_THREE, False))
    assert duties() == ["proposal_about_us"]

    set_officers(council, FIRST_KEY, NORTH)
    assert duties() == []

    council.proposed(Reappoint("north", TWO_OF_THREE, False), "south")
    assert duties() == ["proposal_about_us"]


def test_a_member_whose_key_was_stolen_is_alarmed_until_it_replaces_its_nodes_keys(council: Council) -> None:
    council.decide_by_quorum(Reappoint("north", TWO_OF_THREE, True))
    council.wait(1)
    assert len([*officer_appointment_alerts(council.ledger.state, "north", council.time_ms)]) == 1
    assert [*officer_appointment_alerts(council.ledger.state, "north", council.time_ms + WEEK_S * 1000)] == []

    assert rekey(council, "new node key", BOB, CEM) == "ok"

    assert [*officer_appointment_alerts(council.ledger.state, "north", council.time_ms)] == []


@pytest.mark.parametrize(("version", "changes_a_day"), [(8, 1), (9, 8)])
def test_a_thief_who_objects_and_replaces_the_nodes_keys_loses_them_with_the_next_vote(
    version: int, changes_a_day: int
) -> None:
    council = Council(version=version)
    council.decide_by_quorum(Reappoint("north", TWO_OF_THREE, False))
    assert set_officers(council, Officers((DOT.key,), 1), NORTH, DOT).code == "ok"
    assert {rekey(council, f"thief {number}", DOT) for number in range(changes_a_day)} == {"ok"}

    council.decide_by_quorum(Reappoint("north", TWO_OF_THREE, True))

    assert (first_officer(council), is_retired(council, DOT)) == (ANN.key, True)
    council.wait(1)
    assert {rekey(council, f"new key {number}", BOB, CEM) for number in range(changes_a_day)} == {"ok"}
    assert rekey(council, "another", BOB, CEM) == "member.keys_too_soon"


def test_no_member_can_take_the_keys_of_proposed_officers(council: Council) -> None:
    council.proposed(Reappoint("north", TWO_OF_THREE, False), "south")

    assert council.replace_keys("west", service_key=BOB.key).code == "member.key_used"


def test_the_week_ends_without_a_quorum_and_the_others_reopen_the_ledger(council: Council) -> None:
    council.decide_by_quorum(Reappoint("north", TWO_OF_THREE, False))
    head = council.ledger.head
    ended = council.validators
    keys = (new_keys("north", "/dns4/north.example/tcp/1"),)
    named = Reopening(
        chain_id=council.genesis.chain_id,
        epoch=ended.epoch,
        height=head.height,
        digest=head.digest,
        result=head.result_digest,
        validators=next_set(ended, keys, ()),
        keys=keys,
        allow_fewer=False,
    )
    council.wait(WEEK_S)

    check_members_of_network_reopening(named, council.ledger.state)
    council.ledger.reopenings = (named,)
    council.ledger.validators = named.validators
    council.ledger.append([], council.time_ms)
    council.ledger.reopenings = ()

    assert rekey(council, "new node key", BOB, CEM) == "ok"
    assert (first_officer(council), is_retired(council, NORTH)) == (ANN.key, True)


def test_the_officers_of_a_removed_member_are_retired(council: Council) -> None:
    set_officers(council, TWO_OF_THREE, NORTH, ANN, BOB, CEM)

    council.decide_by_quorum(Remove("north", True))

    assert all(is_retired(council, officer) for officer in (ANN, BOB, CEM))


def test_a_vote_only_offers_a_seat_which_expires_and_can_be_withdrawn(council: Council) -> None:
    council.admit("lake")
    assert council.take_seat("lake").code == "member.no_seat"

    council.decide_by_quorum(SetRole("lake", "validator"))
    assert (council.validators.epoch, council.validators.quorum) == (0, 3)
    council.wait(VALIDATOR_OFFER_MS // 1000 + 1)
    assert council.take_seat("lake").code == "member.no_seat"

    council.decide_by_quorum(SetRole("lake", "validator"))
    council.decide_by_quorum(SetRole("lake", "observer"))
    assert council.take_seat("lake").code == "member.no_seat"

    council.decide_by_quorum(SetRole("lake", "validator"))
    assert [council.take_seat("lake").code for _ in range(2)] == ["ok", "member.no_seat"]
    assert "lake" in council.names()


def test_an_offer_waits_while_all_seats_are_taken(council: Council, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.ledger.contracts.members.VALIDATORS_MAX", 5)
    for name in ("lake", "river"):
        council.admit(name)
        council.decide_by_quorum(SetRole(name, "validator"))

    assert [council.take_seat(name).code for name in ("lake", "river")] == ["ok", "member.no_seat"]
    council.decide_by_quorum(SetRole("west", "observer"))
    assert council.take_seat("river").code == "ok"


@pytest.mark.parametrize(("version", "most"), [(2, VALIDATORS_MAX), (3, MEMBERS_MAX)])
def test_version_3_admits_more_members_than_there_are_seats(version: int, most: int) -> None:
    council = Council(version=version)
    names = MEMBER_NAMES.get(council.ledger.state)
    others = (f"m{number:031}" for number in range(most - len(names) - 1))
    council.ledger.state.values |= MEMBER_NAMES.put(tuple(sorted((*names, *others))))

    council.admit("lake")

    assert len(MEMBER_NAMES.get(council.ledger.state)) == most
    assert council.propose(card("river")).code == "member.too_many"


def test_no_block_of_version_2_can_hold_the_new_calls() -> None:
    with pytest.raises(BlockInvalidError, match="method_unknown"):
        set_officers(Council(version=2), TWO_OF_THREE, NORTH, ANN, BOB, CEM)
