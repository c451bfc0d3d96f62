import pytest

from node.hospital.research.repeats import Listing, StatedFact, without_repeats
from tests.support.study_resources import HL7, LOINC, concept, diagnosis

FLAGS = "http://terminology.hl7.org/CodeSystem/v3-ObservationInterpretation"


def test_susceptibilities_that_differ_only_in_their_flag_are_no_repeats():
    ampicillin = {"resourceType": "Observation", "status": "final", "code": concept(LOINC, "18864-9")}
    results = [ampicillin | {"interpretation": [concept(FLAGS, flag)]} for flag in "SRR"]

    facts = [StatedFact(each, "2026-03-01", bytes([message])) for message, each in enumerate(results)]

    assert without_repeats(facts) == results[:2]


JANUARY = Listing("north", frozenset(), issued_s=1)
FEBRUARY = JANUARY._replace(issued_s=2)
CONFIRMED = StatedFact(diagnosis("a"), "2025-12-31", b"january", JANUARY)
REFUTED = StatedFact(diagnosis("b", verified="refuted"), "2025-12-31", b"february", FEBRUARY)


def test_a_senders_later_entry_replaces_the_earlier_one_in_any_order():
    assert without_repeats([CONFIRMED, REFUTED]) == without_repeats([REFUTED, CONFIRMED]) == [REFUTED.extract]


@pytest.mark.parametrize(
    "other",
    [
        pytest.param({"time": "2026-01-20"}, id="another start"),
        pytest.param({"listing": FEBRUARY._replace(sender="clinic")}, id="another sender"),
        pytest.param({"listing": FEBRUARY._replace(categories=frozenset({"encounter-diagnosis"}))}, id="another list"),
        pytest.param({"listing": JANUARY}, id="not later"),
    ],
)
def test_an_entry_that_may_be_no_update_replaces_nothing(other):
    assert without_repeats([CONFIRMED, REFUTED._replace(**other)]) == [CONFIRMED.extract, REFUTED.extract]


ENDED_IN_DOUBT = {"status": "unknown", "effectivePeriod": {"end": "2026-01-01"}}
PRESCRIPTION = {
    "resourceType": "MedicationRequest",
    "status": "active",
    "medicationCodeableConcept": concept("http://www.nlm.nih.gov/research/umls/rxnorm", "723"),
}


@pytest.mark.parametrize(("start", "stays"), [("", True), ("2025", True), ("2025-12", True), ("2025-12-31", False)])
@pytest.mark.parametrize(
    ("entry", "ending"),
    [
        (diagnosis("a"), {"clinicalStatus": concept(HL7 + "condition-clinical", "resolved")}),
        (PRESCRIPTION | {"resourceType": "MedicationStatement"}, ENDED_IN_DOUBT),
        (PRESCRIPTION, {"status": "completed"}),
        (PRESCRIPTION, {"status": "stopped"}),
    ],
)
def test_an_ended_episode_stays_beside_a_later_one_unless_both_began_on_one_day(entry, ending, start, stays):
    ended = StatedFact(entry | ending, start, b"january", JANUARY)
    later = StatedFact(entry, start, b"february", FEBRUARY)

    assert without_repeats([ended, later]) == ([ended.extract, entry] if stays else [entry])
