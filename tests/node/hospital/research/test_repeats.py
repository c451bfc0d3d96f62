from node.hospital.research.repeats import StatedFact, without_repeats
from tests.support.studies import LOINC, concept

FLAGS = "http://terminology.hl7.org/CodeSystem/v3-ObservationInterpretation"


def test_susceptibilities_that_differ_only_in_their_flag_are_no_repeats():
    ampicillin = {"resourceType": "Observation", "status": "final", "code": concept(LOINC, "18864-9")}
    results = [ampicillin | {"interpretation": [concept(FLAGS, flag)]} for flag in "SRR"]

    facts = [StatedFact(each, "2026-03-01", bytes([message])) for message, each in enumerate(results)]

    assert without_repeats(facts) == results[:2]
