"""What is said beforehand of a reading for a study, held against the request that follows."""

import pytest

from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import Exclude, Grant
from caretrace.protocol.record import RequestErasure
from caretrace.protocol.transaction import derived_id
from tests.support.json_views import check_for_study
from tests.support.provisions import provision
from tests.support.research_ledger import Cohorts, rule
from tests.support.small_ledger import Actor


def why(world: Cohorts, study: bytes, record: bytes | None = None, asker: Actor | None = None) -> str:
    """Check as the patient, whom the answer tells why; it must be that of the request that follows."""
    who = asker or world.ren
    what = record or world.record
    said = check_for_study(world.ledger.state, who.key, what, study, world.time_s + 1, is_for_patient=True)
    assert said["code"] == world.read_for(study, what, who).code
    assert said["decision"] == ("permit" if said["code"] == "ok" else "deny")
    return str(said.get("because", said["code"]))


def test_a_check_answers_as_the_request_for_the_study_that_follows_it() -> None:
    world = Cohorts()
    note = world.add_record("note")
    registered = world.registered()
    assert "not approved" in why(world, registered)
    study = world.approved()
    assert "does not take part" in why(world, study)

    world.set_rule(rule())

    assert why(world, study) == "the patient takes part in the study"
    assert "category note" in why(world, study, note)
    assert why(world, study, asker=world.ben) == "study.not_yours"
    assert why(world, study, b"?" * 32) == "record.not_found"
    assert why(world, b"?" * 32) == "study.not_found"
    world.do("record.request_erasure", RequestErasure(world.record), [world.pia])
    assert why(world, study) == "record.erased"


@pytest.mark.parametrize("is_exclusion", [False, True])
def test_the_patient_is_told_which_consent_or_exclusion_decided_and_the_researcher_is_not(is_exclusion: bool) -> None:
    world = Cohorts()
    study = world.approved()
    if is_exclusion:
        world.set_rule(rule())
        made = world.do("consent.exclude", Exclude(provision("deny", members=("south",)), False), [world.pia])
    else:
        granted = provision(studies=(study,), purposes=("HRESCH",))
        made = world.do("consent.grant", Grant(granted, None), [world.pia])
    name = typed_id("x" if is_exclusion else "c", derived_id(made.id))

    assert name in why(world, study)
    said = check_for_study(world.ledger.state, world.ren.key, world.record, study, world.time_s)
    assert set(said) == (
        {"decision", "code", "message", "hint"} if is_exclusion else {"decision", "code", "may_refuse"}
    )
