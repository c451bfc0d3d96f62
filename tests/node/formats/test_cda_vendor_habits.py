"""Vendors state some things in their own way, and the facts still say what the document means."""

import pytest

from node.formats.conversion.originals import convert_cda_or_hl7v2
from tests.support.clinical_files import ccd


def convert_entry(section, entry):
    (found,) = convert_cda_or_hl7v2(ccd((section, entry)))
    return found.facts[0].resource


@pytest.mark.parametrize(
    ("name", "stay_class"),
    [
        ("Inpatient", "IMP"),
        ("INPATIENT ENCOUNTER", "IMP"),
        ("Hospital Admission", "IMP"),
        ("Emergency", "EMER"),
        ("Inpatient follow-up call", "UNK"),
        ("Acute", "UNK"),
    ],
)
def test_an_encounter_without_a_coded_class_is_a_stay_if_its_name_says_just_that(name, stay_class):
    code = f'<code nullFlavor="NI"><originalText>{name}</originalText></code>'

    encounter = convert_entry("46240-8", f'<encounter>{code}<effectiveTime value="20260220"/></encounter>')

    assert encounter["class"]["code"] == stay_class


@pytest.mark.parametrize("written", ["&gt;1, &lt;5", "&amp;gt;1, &amp;lt;5"])
def test_a_range_reads_the_same_if_it_was_escaped_twice(written):
    normal = f"<referenceRange><observationRange><text>{written}</text></observationRange></referenceRange>"

    result = convert_entry("30954-2", f'<observation><code code="1" displayName="Urobilin"/>{normal}</observation>')

    assert result["referenceRange"] == [{"text": ">1, <5"}]
