"""The switches of "Hide a topic" name the labels that the command line names, and the default consent fits."""

import json
import subprocess

from caretrace.protocol.codes import OBSERVATION_CATEGORY, SENSITIVITIES, labels_meant
from node.formats.analysis.classification import classify_resource
from node.formats.analysis.sensitive_topics import RULES
from tests.support.required_programs import require_nodejs
from tests.support.source_tree import ROOT

TABLES = """
    const [{ LABELS }, { TOPICS }] = await Promise.all([import('./js/labels.js'), import('./pages/topics.js')]);
    console.log(JSON.stringify([LABELS, TOPICS]));"""


def test_each_switch_has_the_labels_of_its_codes_and_each_guessed_topic_has_a_switch() -> None:
    command = [require_nodejs(), "--input-type=module", "--eval", TABLES]
    labels, topics = json.loads(subprocess.run(command, cwd=ROOT / "node/web", check=True, capture_output=True).stdout)

    assert labels == [*SENSITIVITIES]
    for topic in topics:
        meant = dict.fromkeys(label for code in topic["codes"] for label in labels_meant(code, "deny"))
        assert (topic["labels"], len(topic["codes"]) <= 2) == ([*meant], True)
    assert {each for topic in topics for each in (*topic["labels"], *topic["categories"])} >= {*RULES}


def test_the_default_consent_has_the_categories_of_the_patient_summary_and_imaging() -> None:
    scope = "console.log((await import('./pages/scope.js')).USUAL.join(' '))"
    command = [require_nodejs(), "--input-type=module", "--eval", scope]
    usual = subprocess.run(command, cwd=ROOT / "node/web", check=True, capture_output=True, text=True).stdout.split()
    types = ("AllergyIntolerance", "Condition", "Device", "Flag", "Immunization", "MedicationStatement", "Procedure")
    summary = [{"resourceType": name} for name in types] + [
        {"resourceType": "Observation", "category": [{"coding": [{"system": OBSERVATION_CATEGORY, "code": code}]}]}
        for code in ("laboratory", "vital-signs", "social-history", "imaging")
    ]

    assert {name for each in summary for name in classify_resource(each, None, 2030).categories} == {*usual}
