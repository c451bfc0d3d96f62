import pytest

from node.hospital.research.repeats import Listing, StatedFact, without_repeats
from tests.support.studies import LOINC, concept, diagnosis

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


def test_an_ended_episode_without_a_start_stays():
    ended = CONFIRMED._replace(extract=CONFIRMED.extract | {"abatementDateTime": "2026-01-01"}, time="")

    assert without_repeats([ended, REFUTED._replace(time="")]) == [ended.extract, REFUTED.extract]
