from pathlib import Path

import pytest

from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import ConsentGranted, Grant, Revoke
from caretrace.protocol.people import EnrolPractitioner, KeyRotated, RegisterPatient, RevokePractitioner, RotateKey
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.entries import MEMBERS, PEOPLE
from node.ledger.contracts.signers import load_key_owner, load_signing_keys
from node.ledger.execution.includable import payer_refusal_code
from tests.support.json_views import audit
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, of_member, service
from tests.support.story import DAY_S, Story

TREATMENT = provision(purposes=("TREAT",))


def rotate(story: Story, old: Actor, new: Actor, payer: str = "north") -> Outcome:
    return story.do("identity.rotate_key", RotateKey(new.sealing_key), [old, new], payer)


def test_the_new_key_speaks_for_the_same_person() -> None:
    story = Story()
    consent = story.grant(TREATMENT)

    anew = story.replace_key(story.pia)

    entry = PEOPLE.get(story.ledger.state, story.pia.key)
    assert entry is not None
    assert (entry.signing_key, entry.sealing_key) == (anew.key, anew.sealing_key)
    assert load_key_owner(story.ledger.state, anew.key) == (story.pia.key, entry)
    granted = story.do("consent.grant", Grant(TREATMENT, None), [anew])
    assert granted.events == (ConsentGranted(derived_id(granted.id), story.pia.key, None),)
    assert story.do("consent.revoke", Revoke(consent), [anew]).code == "ok"


def test_a_reader_reads_with_the_new_key_what_was_granted_to_the_did() -> None:
    story = Story()
    story.grant(provision(purposes=("TREAT",), practitioners=(story.ben.key,)))

    story.ben = story.replace_key(story.ben)
    asked = story.request()

    assert asked.code == "ok"
    assert story.serve(derived_id(asked.id)).code == "ok"


def test_keys_can_be_replaced_again_and_again_and_each_is_remembered() -> None:
    story = Story()
    second = Actor("pia's second")
    third = Actor("pia's third")

    assert rotate(story, story.pia, second).events == (KeyRotated(story.pia.key, "north"),)
    assert rotate(story, second, third).code == "ok"

    assert load_signing_keys(story.ledger.state, story.pia.key) == [third.key, second.key, story.pia.key]


@pytest.mark.parametrize("taken", ["pia", "pia, anew", "ben"])
def test_no_key_that_ever_was_a_persons_serves_again(taken: str) -> None:
    story = Story()
    anew = story.replace_key(story.pia)

    rotated = rotate(story, anew, Actor(taken)) if taken != "pia, anew" else None
    registered = story.register(Actor(taken), "west")

    assert rotated is None or rotated.code == "identity.key_in_use"
    assert registered.code == "identity.already_registered"


def test_a_members_key_becomes_no_persons() -> None:
    story = Story()

    assert rotate(story, story.pia, of_member("west", "node")).code == "identity.key_in_use"


def test_a_rotation_that_the_new_key_has_not_signed_is_refused() -> None:
    # Attack: naming somebody else's public key as one's own, so that their calls seem one's own.
    story = Story()

    alone = story.do("identity.rotate_key", RotateKey(Actor("anew").sealing_key), [story.pia])
    member = story.do("identity.rotate_key", RotateKey(Actor("anew").sealing_key), [service("north"), Actor("anew")])

    assert alone.code == "signers.count"
    assert member.code == "identity.unknown"


def test_a_weak_sealing_key_is_refused() -> None:
    story = Story()

    outcome = story.do("identity.rotate_key", RotateKey(bytes(32)), [story.pia, Actor("anew")])

    assert outcome.code == "identity.sealing_key_unsound"


def test_a_revoked_practitioner_gets_no_new_keys() -> None:
    story = Story()
    ben = story.ben
    anew = Actor("anew")
    transaction = story.sign("identity.rotate_key", RotateKey(anew.sealing_key), [ben, anew], "south")
    story.do("identity.revoke_practitioner", RevokePractitioner(ben.key), [service("south")], "south")

    assert story.order(transaction)[0].code == "identity.revoked"


def test_a_member_renews_an_enrolment_under_the_key_of_now() -> None:
    story = Story()
    anew = story.replace_key(story.ben)
    times = (story.time_s, story.time_s + DAY_S)
    arguments = EnrolPractitioner(anew.sealing_key, "nurse", *times)

    renewed = story.do("identity.enrol_practitioner", arguments, [anew, service("south")], "south")

    entry = PEOPLE.get(story.ledger.state, story.ben.key)
    assert renewed.code == "ok"
    assert entry is not None
    assert (entry.role, entry.signing_key) == ("nurse", anew.key)
    assert PEOPLE.get(story.ledger.state, anew.key) is None


def test_a_replaced_key_binds_no_payer_and_so_enters_no_block() -> None:
    story = Story()
    story.replace_key(story.pia)
    late = story.sign("consent.grant", Grant(TREATMENT, None), [story.pia])
    state = story.ledger.state

    assert payer_refusal_code(late.body, MEMBERS.get(state, "north"), state) == "tx.payer_unbound"


def test_the_trail_of_a_person_holds_what_was_refused_to_each_of_their_keys(tmp_path: Path) -> None:
    story = Story(path=tmp_path / "ledger")
    before = story.do("consent.revoke", Revoke(bytes(32)), [story.pia])
    anew = story.replace_key(story.pia)
    after = story.do("consent.revoke", Revoke(bytes(32)), [anew])

    lines = list(audit(story.ledger, story.pia.key, story.ledger.head.height))

    refused = [line["transaction"] for line in lines if line["outcome"] == "refused"]
    assert refused == [before.id.hex(), after.id.hex()]
    assert len({line["actor"] for line in lines if line["action"] in ("revoke", "rotate-key")}) == 1


def test_a_patient_is_not_registered_under_the_new_key_of_another() -> None:
    story = Story()
    anew = story.replace_key(story.pia)
    arguments = RegisterPatient(anew.sealing_key)

    outcome = story.do("identity.register_patient", arguments, [anew, service("west")], "west")

    assert outcome.code == "identity.already_registered"
