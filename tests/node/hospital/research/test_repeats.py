import pytest

from node.formats.fhir.extensions import DERIVED_SYSTEM
from node.hospital.research.repeats import Listing, StatedFact, read_result, without_repeats
from tests.support.study_resources import HL7, LOINC, concept, diagnosis

FLAGS = "http://terminology.hl7.org/CodeSystem/v3-ObservationInterpretation"


def stated(results, sources):
    """Each result has an original of its own."""
    records = (
        {"effectiveDateTime": "2026-03-01", "meta": {"tag": [{"system": DERIVED_SYSTEM, "code": each}]}}
        for each in sources
    )
    pairs = enumerate(zip(results, records, strict=True))
    return [
        StatedFact(each, "2026-03-01", bytes([number]), result=read_result(each, record))
        for number, (each, record) in pairs
    ]


def test_susceptibilities_that_differ_only_in_their_flag_are_no_repeats():
    ampicillin = {"resourceType": "Observation", "status": "final", "code": concept(LOINC, "18864-9")}
    results = [ampicillin | {"interpretation": [concept(FLAGS, flag)]} for flag in "SRR"]

    assert without_repeats(stated(results, ("ccda",) * 3)) == results[:2]


@pytest.mark.parametrize(("sources", "count"), [("hl7v2 ccda", 1), ("hl7v2 hl7v2", 2), ("ccda hl7v2 hl7v2", 2)])
def test_two_equal_results_of_one_laboratory_are_no_repeats(sources, count):
    potassium = {"resourceType": "Observation", "code": concept(LOINC, "2823-3"), "valueQuantity": {"value": 4}}

    assert len(without_repeats(stated([{**potassium} for _ in sources.split()], sources.split()))) == count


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
