"""What a grant allows each practitioner: uses, different records, and a study that reads by it."""

import pytest
from msgspec.structs import replace

from caretrace.protocol.consent import Grant, Revoke
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.policy import UNDATED, RecordFacts, decide_as_holder, evaluate_consents
from tests.support import policy_queries
from tests.support.provisions import provision
from tests.support.record_lifecycle import RecordStory
from tests.support.research_ledger import Cohorts, rule
from tests.support.story import Story

TREAT = {"purposes": ("TREAT",)}


def test_a_grant_for_two_records_permits_two_as_often_as_one_likes_and_no_third() -> None:
    story = Story()
    records = [story.record, story.add_record("note"), story.add_record("imaging")]
    granted = story.do("consent.grant", Grant(provision(**TREAT), None, None, 2), [story.pia])
    assert granted.code == "ok"

    asked = [story.request(records[number]).code for number in (0, 0, 1, 2, 1, 2)]

    assert asked == ["ok", "ok", "ok", "consent.denied", "ok", "consent.denied"]


@pytest.mark.parametrize("count", [0, 65])
def test_a_number_of_records_that_nobody_can_count_to_is_refused(count: int) -> None:
    story = Story()

    assert story.do("consent.grant", Grant(provision(**TREAT), None, None, count), [story.pia]).code == (
        "consent.records_max"
    )


def test_a_study_reads_what_a_patient_grants_it_without_taking_part_until_the_grant_ends() -> None:
    world = Cohorts()
    study = world.approved()
    assert world.read_for(study).code == "consent.denied"

    consent = world.grant(provision(studies=(study,), purposes=("HRESCH",)))
    permit = world.read_for(study)
    late = world.read_for(study)

    assert (permit.events[0].consent, permit.events[0].study) == (consent, study)
    assert world.serve_read(permit) == "ok"
    assert world.request(purpose="HRESCH").code == "consent.denied"
    world.do("consent.revoke", Revoke(consent), [world.pia])
    assert world.serve_read(late) == world.read_for(study).code == "consent.denied"


def test_of_who_withdrew_a_study_reads_by_what_was_granted_after_that_only() -> None:
    world = Cohorts()
    study = world.approved()
    to_the_study = provision(studies=(study,), purposes=("HRESCH",))
    world.grant(to_the_study)
    world.grant(provision(purposes=("HRESCH",)))
    assert world.read_for(study).code == "ok"

    world.set_rule(rule())
    world.withdraw(study)

    assert world.read_for(study).code == "consent.denied"
    world.grant(to_the_study)
    assert world.read_for(study).code == "ok"


def test_a_new_version_of_a_study_reads_by_what_was_granted_since_it_was_stated_only() -> None:
    # Attack: a researcher is granted to read for one protocol, and has another approved that asks for more.
    world = Cohorts()
    study = world.approved()
    to_the_study = provision(studies=(study,), purposes=("HRESCH",))
    world.grant(to_the_study)
    assert world.read_for(study).code == "ok"

    world.state_study(study, protocol=b"q" * 32)
    world.approve(study, version=2, protocol=b"q" * 32)

    assert world.read_for(study).code == "consent.denied"
    world.grant(to_the_study)
    assert world.read_for(study).code == "ok"


def test_a_grant_to_a_study_is_counted_like_any_other() -> None:
    world = Cohorts()
    study = world.approved()
    world.grant(provision(studies=(study,), purposes=("HRESCH",)), uses=1)

    permits = [world.read_for(study) for _ in range(2)]

    assert [permit.code for permit in permits] == ["ok", "consent.denied"]
    assert world.serve_read(permits[0]) == "ok"
    assert derived_id(permits[0].id) != derived_id(permits[1].id)


def test_a_correction_counts_as_the_record_that_it_corrects() -> None:
    story = RecordStory()
    story.do("consent.grant", Grant(provision(**TREAT), None, None, 1), [story.pia])
    records = [story.corrected(story.record), story.record, story.add_record("note")]

    assert [story.request(each).code for each in records] == ["ok", "ok", "consent.denied"]


def test_limited_grants_are_spent_one_after_the_other() -> None:
    story = Story()
    grants = [story.do("consent.grant", Grant(provision(**TREAT), 2, None, None), [story.pia]) for _ in range(2)]
    first, second = (derived_id(each.id) for each in grants)

    used = [story.request().events[0].consent for _ in range(4)]

    assert used == [first, first, second, second]
    assert story.request().code == "consent.denied"


@pytest.mark.parametrize(("uses", "records_max"), [(1, None), (None, 1), (1, 1)])
def test_a_limited_grant_is_not_spent_while_an_unlimited_one_permits(uses: int | None, records_max: int | None) -> None:
    story = Story()
    limited = derived_id(story.do("consent.grant", Grant(provision(**TREAT), uses, None, records_max), [story.pia]).id)
    unlimited = story.grant(provision(**TREAT))

    assert story.request().events[0].consent == unlimited
    story.do("consent.revoke", Revoke(unlimited), [story.pia])
    assert story.request(story.add_record("note")).events[0].consent == limited
    assert story.request().code == "consent.denied"


@pytest.mark.parametrize(("limit", "is_permitted"), [({}, True), ({"uses": 1}, False), ({"records_max": 1}, False)])
def test_a_holder_falls_back_on_another_grant_only_if_that_has_no_limit(limit: dict, is_permitted: bool) -> None:
    """The ledger counts the read under the grant that it chose, so the other's limit would never be reached."""
    narrow = policy_queries.consent(provision(categories=("laboratory",), **TREAT))
    wide = replace(policy_queries.consent(provision(**TREAT)), **limit)
    consents = [(b"narrow", narrow), (b"wide", wide)]
    request = policy_queries.ask(category="laboratory")
    facts = RecordFacts(categories=("laboratory", "note"), labels=(), days=UNDATED)

    on_the_ledger = evaluate_consents(consents, request)

    assert on_the_ledger.consent == b"narrow"
    assert decide_as_holder(consents, request, facts, on_the_ledger).is_permitted is is_permitted
