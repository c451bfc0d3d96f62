import pytest

from caretrace.protocol.consent import Exclude
from caretrace.protocol.record import RecordAmended
from caretrace.protocol.transaction import derived_id
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts import record as rules
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_versions
from tests.support.json_views import show_record
from tests.support.provisions import provision
from tests.support.record_lifecycle import RecordStory


def test_a_correction_points_at_what_it_corrects_and_both_stay() -> None:
    story = RecordStory()

    outcome = story.amend(story.record, category="note")

    correction = derived_id(outcome.id)
    state = story.ledger.state
    assert outcome.events == (RecordAmended(correction, story.record, story.pia.key, "north", "note"),)
    assert load_versions(state, story.record) == load_versions(state, correction) == (story.record, correction)
    before = RECORDS.get(state, story.record)
    after = RECORDS.get(state, correction)
    assert before is not None
    assert after is not None
    assert (before.commitment, after.commitment, after.previous) == (b"c" * 32, b"d" * 32, story.record)


def test_only_the_newest_version_is_corrected_so_that_none_is_hidden_by_another() -> None:
    story = RecordStory()
    second = story.corrected(story.record)

    assert story.amend(story.record).code == "record.amended_before"
    third = story.corrected(second)
    assert load_versions(story.ledger.state, second) == (story.record, second, third)


def test_another_member_corrects_what_a_consent_lets_it_and_the_first_custodian_may_answer() -> None:
    story = RecordStory()

    assert story.amend(story.record, "south").code == "record.not_permitted"
    story.let("south", "correct")
    theirs = story.corrected(story.record, "south")

    assert story.amend(theirs, "north").code == "ok"
    assert RECORDS.get(story.ledger.state, theirs).custodian == "south"  # type: ignore[union-attr]


def test_what_shuts_a_record_out_shuts_out_its_corrections_and_what_lets_it_be_read_lets_them() -> None:
    story = RecordStory()
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",), records=(story.record,)))
    correction = story.corrected(story.record)

    granted = story.request(correction).code
    story.do("consent.exclude", Exclude(provision("deny", records=(correction,)), False), [story.pia])
    excluded = (story.request(correction).code, story.request(story.record).code)

    assert (granted, excluded) == ("ok", ("consent.denied", "consent.denied"))


@pytest.mark.parametrize(
    ("change", "code"),
    [({"category": "gossip"}, "category.unknown"), ({"record": b"?" * 32}, "record.not_found")],
)
def test_a_correction_that_cannot_be_meant_is_refused(change: dict[str, object], code: str) -> None:
    story = RecordStory()

    assert story.amend(**({"record": story.record} | change)).code == code  # type: ignore[arg-type]


def corrected_often(story: RecordStory, count: int) -> list[bytes]:
    versions = [story.record]
    while len(versions) < count:
        versions.append(story.corrected(versions[-1]))
    return versions


def test_before_protocol_version_3_a_record_has_at_most_64_versions() -> None:
    story = RecordStory(version=2)

    assert story.amend(corrected_often(story, 64)[-1]).code == "record.too_many_versions"


@pytest.mark.parametrize("version", [3, RELEASED])
def test_from_version_3_on_all_versions_stay_listed_up_to_a_far_limit(
    monkeypatch: pytest.MonkeyPatch, version: int
) -> None:
    story = RecordStory(version=version)
    monkeypatch.setattr(rules, "PAGED_VERSIONS_MAX", 130)

    versions = corrected_often(story, 130)

    state = story.ledger.state
    assert {load_versions(state, versions[place]) for place in (0, 63, 64, 128, 129)} == {tuple(versions)}
    assert story.amend(versions[-1]).code == "record.too_many_versions"
    listed = [show_record(state, versions[place], is_in_list=True) for place in (99, 129)]
    assert [(each["version"], len(each["versions"])) for each in listed] == [(100, 64), (130, 130)]


@pytest.mark.parametrize("excluded", [0, 30, 64, 69])
def test_an_exclusion_of_any_of_many_versions_holds_for_all(excluded: int) -> None:
    story = RecordStory()
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
    versions = corrected_often(story, 70)
    before = story.request(versions[-1]).code

    story.do("consent.exclude", Exclude(provision("deny", records=(versions[excluded],)), False), [story.pia])

    asked = (versions[0], versions[65], story.corrected(versions[-1]))
    assert (before, {story.request(each).code for each in asked}) == ("ok", {"consent.denied"})
