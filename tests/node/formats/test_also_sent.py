"""Each field of a clinical HL7 v2 segment reaches the reader, or the specification says why it does not."""

import json
from base64 import b64decode

import pytest

from node.formats.analysis.classification import classify_resource, coded_categories
from node.formats.analysis.identity_keys import title_of
from node.formats.conversion.datatypes import with_also_sent
from node.formats.conversion.originals import convert_cda_or_hl7v2, encode_resource
from node.formats.conversion.settings import ConversionSettings
from node.formats.fhir.elements import values_at
from node.formats.summary.entries import SummaryEntry
from node.formats.summary.sections import build_sections
from node.settings.config import EhrSettings
from tests.support.clinical_files import hl7_message
from tests.support.hl7_text_fields import MESSAGES, OMITTED, PLACES, TEXT_PLACES, message_with
from tests.support.r4_schema import faults
from tests.support.summaries import summarise_in_pages


def convert_with(place, text):
    (conversion,) = convert_cda_or_hl7v2(message_with(place[0], [place], text))
    assert conversion.gaps == [], place
    return conversion.facts


def as_records(facts):
    """Return the resources as a search has them."""
    resources = []
    for number, fact in enumerate(facts):
        resource = with_also_sent(fact.resource, fact.also_sent) | {"id": str(number)}
        if fact.results:
            resource["result"] = [{"reference": f"Observation/{facts.index(result)}"} for result in fact.results]
        resources.append(json.loads(encode_resource(resource)))
    return resources


def marker_of(place):
    return f"marker{TEXT_PLACES.index(place)}x"


@pytest.fixture(scope="module")
def marked():
    return {place: as_records(convert_with(place, marker_of(place))) for place in TEXT_PLACES}


def test_each_text_field_is_in_the_record_and_in_the_summary(marked):
    def summary_of(resources):
        return [*build_sections([SummaryEntry(each, title_of(each), "north") for each in resources], {}, 0)]

    assert [place for place, resources in marked.items() if marker_of(place) not in str(resources)] == []
    summarised = (place for place in marked if place[0] != "MDM^T02")
    assert [place for place in summarised if marker_of(place) not in str(summary_of(marked[place]))] == []


@pytest.mark.parametrize("step", [pytest.param(11, marks=pytest.mark.slow), pytest.param(1, marks=pytest.mark.long)])
def test_each_text_field_is_on_paper_and_what_was_also_sent_is_on_its_line_without_a_warning(marked, step):
    marked = {place: marked[place] for place in TEXT_PLACES[::step]}
    charts = [
        [{"record": f"r-{each['id']}", "custodian": "north", "content": json.dumps(each)} for each in resources]
        for resources in marked.values()
    ]

    screens = summarise_in_pages(charts, "2026-03-02T10:00:00Z", is_printed=True)

    for (place, resources), screen in zip(marked.items(), screens, strict=True):
        assert marker_of(place) in str(screen.pop("paper")), place
        if marker_of(place) in str([each.get("extension") for each in resources]):
            lines = (line for section in screen.values() if isinstance(section, list) for line in section)
            assert [line["mark"] for line in lines if marker_of(place) in str(line)] == [""], place


def test_people_addresses_and_billing_stay_in_the_hospital():
    private = [place for place in PLACES if OMITTED.get(place[1:], "").startswith(("a person", "billing"))]

    assert len(private) > 50
    assert [place for place in private if "Moor" in str(as_records(convert_with(place, "Moor^Moor")))] == []


def test_a_sensitive_word_in_any_field_is_only_in_labelled_records_and_only_its_substance_labels_an_allergy(marked):
    for place in TEXT_PLACES:
        is_unread = marker_of(place) in str([each.get("extension") for each in marked[place]])
        telling = []
        for resource in as_records(convert_with(place, "HIV")):
            files = [*map(b64decode, values_at(resource, "content.attachment.data"))]
            if "HIV" in str((resource, files)):
                assert "HIV" in classify_resource(resource, None, 2030).labels, place
                telling.append(resource["resourceType"])
        assert telling, place
        if (is_unread and place[1] == "RXA") or (place[1] in ("AL1", "IAM") and place[2] != 3):
            assert telling == ["DocumentReference"], place


@pytest.mark.parametrize(
    ("place", "text", "also_sent"),
    [
        (("ORU^R01", "SPM", 8), "CVC^Central line^L~^Left", ["Source site: Central line", "Source site: Left"]),
        (("ORU^R01", "OBR", 15), "SER&Serum^^^LA&Left arm", ["Specimen: Left arm"]),
        (("ORU^R01", "OBX", 8), "H^Above normal~DF^Delta check failed", ["Flag: Delta check failed"]),
        (("ORU^R01", "SPM", 14), "10^9 cells", ["Specimen: 10^9 cells"]),
        (("ADT^A08", "IAM", 9), "SE^Side effect^HL70436", ["Kind of sensitivity: Side effect"]),
        (("ADT^A08", "AL1", 2), "DA^Drug allergy", []),
        (("ADT^A08", "DG1", 4), "GOUT", []),
    ],
)
def test_only_what_the_fact_does_not_say_is_also_sent(place, text, also_sent):
    facts = convert_with(place, text)

    assert [line for fact in facts for line in fact.also_sent] == also_sent
    assert [
        fault for each in as_records(facts) if each["resourceType"] == "Observation" for fault in faults(each)
    ] == []


def texts_and_topics(kind, *more_segments):
    settings = ConversionSettings(EhrSettings(sensitive_tests={"T17": "HIV"}))
    (conversion,) = convert_cda_or_hl7v2(hl7_message(kind, *MESSAGES[kind], *more_segments), settings)
    return [
        (str((fact.also_sent, *map(b64decode, values_at(fact.resource, "content.attachment.data")))), fact.topics)
        for fact in conversion.facts
    ]


@pytest.mark.parametrize("kind", ["VXU^V04", "RDE^O11"])
@pytest.mark.parametrize("test", ["T17^Screen", "^HIV antibody", "X^Screen^L^75622-1^^LN"])
def test_a_sensitive_result_and_its_comment_keep_their_label_beside_a_vaccine_or_a_prescription(kind, test):
    facts = texts_and_topics(kind, f"OBX|1|ST|{test}||Reactive", "NTE|1||Partner not told")

    for words in ("Reactive", "Partner not told"):
        assert ["HIV" in topics for text, topics in facts if words in text] == [True]


@pytest.mark.parametrize(("status", "is_kept"), [("F", True), ("D", False), ("W", False)])
def test_a_deleted_or_another_patients_weight_does_not_stand_with_a_prescription(status, is_kept):
    assert ("Weight: 94 kg" in str(texts_and_topics("RDE^O11", f"OBX|1|NM|^Weight||94|kg|||||{status}"))) == is_kept


@pytest.mark.parametrize("between", [(), ("TQ1|1",)])
def test_the_reason_for_an_order_does_not_stand_with_the_report_before_it(between):
    facts = texts_and_topics("ORU^R01", f"ORC|RE{'|' * 15}^Partner is positive", *between, "OBR|2||8|T17^Screen")

    assert ["HIV" in topics for text, topics in facts if "Partner" in text] == [True]


@pytest.mark.parametrize(
    ("kind", "segment", "categories"),
    [
        ("RDE^O11", "OBX|1|ST|PT^Prothrombin time||14|s", [{"medication", "laboratory"}]),
        ("RDE^O11", "OBX|1|NM|29463-7^Weight^LN||94|kg", [{"medication", "vital-signs"}]),
        ("RDE^O11", "OBX|1|ST|^Diagnosis||Psoriasis", [{"medication", "condition"}]),
        ("RDE^O11", "OBX|1|TX|^Hold if||Fever", []),
        ("VXU^V04", "OBX|1|NM|30973-2^Dose number^LN||2|NA", []),
        ("ADT^A08", f"PR1|2||48^Excision{'|' * 12}C43^Melanoma", [{"procedure", "condition"}]),
        ("ORU^R01", f"OBR|2||8|^Lipids{'|' * 27}E11^Diabetes^I10", [{"laboratory", "condition"}]),
        ("ORU^R01", f"OBR|2||8|^Lipids{'|' * 27}^Yearly check", []),
    ],
)
def test_a_result_or_a_diagnosis_beside_another_fact_is_an_excerpt_of_both_categories(kind, segment, categories):
    (conversion,) = convert_cda_or_hl7v2(hl7_message(kind, *MESSAGES[kind], segment))

    assert [{*coded_categories(fact.resource)} for fact in conversion.facts if fact.is_excerpt] == categories


@pytest.mark.slow
def test_a_sensitive_reaction_stands_among_the_allergies_for_a_reader_who_may_have_it():
    resources = as_records(convert_with(("ADT^A08", "IAM", 5), "Hallucinations"))
    chart = [{"record": f"r-{each['id']}", "custodian": "north", "content": json.dumps(each)} for each in resources]

    (screen,) = summarise_in_pages([chart], "2026-03-02T10:00:00Z", is_printed=True)

    lines = [(line["title"], line["value"], line["mark"]) for line in screen["allergies"]]
    assert ("Also sent with Codeine", "Reaction: Hallucinations", "") in lines
    assert "Hallucinations" in str(screen["paper"])


def test_the_prescribers_directions_are_part_of_the_dosage():
    (prescription,) = convert_with(("RDE^O11", "RXO", 7), "^Once a week only")

    assert prescription.resource["dosageInstruction"][0]["text"].endswith("; prescriber: Once a week only")
