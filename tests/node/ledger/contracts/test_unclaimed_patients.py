"""Patients whom a hospital has registered without a key: what their file allows, and who can get it."""

import pytest

from caretrace.protocol.access import RequestAccess, RequestReads
from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import Exclude, Grant
from caretrace.protocol.people import (
    AppointGuardian,
    Delegate,
    FinishRecovery,
    RegisterPatient,
    RotateKey,
    SetRecovery,
)
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts.people import CLAIMS
from node.ledger.execution.includable import BlockInvalidError
from tests.support.governance_ledger import merge
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, of_member, service
from tests.support.story import DAY_S, Story

UNA = Actor("una")
NEW = Actor("una at the desk")
SCOPES = ("read", "consent", "care-team")


def with_una(version: int = RELEASED) -> tuple[Story, bytes]:
    story = Story(version=version)
    call = RegisterPatient(of_member("north", "encryption").sealing_key)
    assert story.do("identity.register_patient", call, [UNA, service("north")]).code == "ok"
    return story, derived_id(add(story, "north").id)


def add(story: Story, member: str) -> Outcome:
    call = RegisterRecord(UNA.key, "allergy", (), 2020, b"c" * 32, b"pointer")
    return story.do("record.register", call, [service(member)], member)


def claim(story: Story, *members: str, key: Actor = NEW) -> str:
    call = FinishRecovery(UNA.key, key.sealing_key)
    return story.do("identity.finish_recovery", call, [key, *map(service, members)], members[-1]).code


def appoint(story: Story, *members: str) -> str:
    call = AppointGuardian(UNA.key, story.pia.key, SCOPES, story.time_s + DAY_S)
    return story.do("identity.appoint_guardian", call, [*map(service, members)], members[-1]).code


def test_the_key_of_the_registration_signs_nothing_else() -> None:
    story, record = with_una()
    calls = {
        "consent.grant": Grant(provision(purposes=("TREAT",)), None),
        "consent.exclude": Exclude(provision("deny"), True),
        "identity.delegate": Delegate(story.pia.key, SCOPES, story.time_s + DAY_S),
        "access.request": RequestAccess(record, "PATRQT"),
        "access.request/2": RequestReads((record,), "PATRQT", None, b"l" * 32),
    }

    codes = {story.do(method, call, [UNA]).code for method, call in calls.items()}
    codes.add(story.do("identity.rotate_key", RotateKey(NEW.sealing_key), [UNA, NEW]).code)

    assert codes == {"identity.unclaimed"}


def test_version_3_knows_no_such_patient() -> None:
    story, _ = with_una(3)

    assert story.do("consent.grant", Grant(provision(purposes=("TREAT",)), None), [UNA]).code == "ok"
    assert (claim(story, "north"), appoint(story, "north")) == ("recovery.not_found", "signers.count")


def test_an_unclaimed_patient_acts_for_nobody() -> None:
    story, _ = with_una()
    delegation = Delegate(UNA.key, SCOPES, story.time_s + DAY_S)
    helpers = SetRecovery((UNA.key, story.ben.key))

    assert story.do("identity.delegate", delegation, [story.pia]).code == "delegation.kept_key"
    assert story.do("identity.set_recovery", helpers, [story.pia]).code == "recovery.kept_key"


def test_the_file_is_claimed_once_and_only_at_its_hospital() -> None:
    story, record = with_una()

    assert (
        claim(story, "south") == claim(story, "south", "east") == appoint(story, "south") == "identity.other_hospital"
    )
    assert claim(story, "north") == "ok"
    assert CLAIMS.get(story.ledger.state, UNA.key) == story.ledger.head.height
    assert story.do("access.request", RequestAccess(record, "PATRQT"), [NEW]).code == "ok"
    assert claim(story, "north", key=Actor("a clerk")) == "recovery.not_found"
    assert appoint(story, "north") == "signers.count"


def test_a_successor_can_give_the_file_to_its_patient() -> None:
    story, _ = with_una()
    merge(story, "north", "west")

    assert claim(story, "west") == "ok"


def test_once_another_hospital_has_records_of_a_child_two_hospitals_sign() -> None:
    story, _ = with_una()
    assert appoint(story, "north") == "ok"
    adding = provision(members=("south",), actions=("correct",), purposes=("TREAT",))
    assert story.do("consent.grant", Grant(adding, None, UNA.key), [story.pia]).code == "ok"
    assert add(story, "south").code == "ok"

    assert {claim(story, "north"), claim(story, "south"), appoint(story, "north")} == {"identity.second_member_needed"}
    assert claim(story, "south", "north") == "ok"


def test_a_claim_needs_a_key_that_is_nobodys_and_the_discarded_key_stays_useless() -> None:
    story, record = with_una()

    assert claim(story, "north", key=story.pia) == claim(story, "north", key=UNA) == "identity.key_in_use"
    assert claim(story, "north") == "ok"
    assert story.do("consent.grant", Grant(provision(purposes=("TREAT",)), None), [NEW]).code == "ok"
    with pytest.raises(BlockInvalidError):
        story.do("access.request", RequestAccess(record, "PATRQT"), [UNA])
