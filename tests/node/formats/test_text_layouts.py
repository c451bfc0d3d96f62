"""The same text gets the same labels and categories in every format and layout."""

import pytest

from node.formats.analysis.classification import UNREAD, ClassificationHints, classify_resource
from node.formats.fhir.file_formats import read_file_as_resource
from node.formats.xml_tree import ELEMENTS_MAX, parse_xml
from tests.support.clinical_files import cda, message

RTF = r"{\rtf1\ansi\ansicpg1252{\fonttbl{\f0 Calibri;}}\pard %s}"
FHIR = '<Basic xmlns="http://hl7.org/fhir"><text><div xmlns="http://www.w3.org/1999/xhtml">%s</div></text></Basic>'
LAYOUTS = {
    "text": "Gout\n<1><2>\nAsthma",
    "RTF list": RTF % "Gout\\par\n<1><2>\\par\nAsthma",
    "RTF table": RTF % r"\trowd Gout\cell <1><2>\cell Asthma\cell\row",
    "RTF tabs": "\ufeff" + RTF % r"Gout\tab <1>\-<2>\line Asthma",
    "RTF runs": RTF % r"{\b <1>}{\*\bkmkstart here}{\i <2>}",
    "RTF header": RTF % r"{\header <1><2>}Asthma",
    "RTF footnote": RTF % r"Gout{\footnote <1><2>}Asthma",
    "RTF text box": RTF % r"Gout{\shp{\*\shpinst{\shptxt <1><2>}}}",
    "RTF in a result": message("OBX|1|FT|1||" + (RTF % r"Gout\par <1>\b <2>").replace("\\", "\\E\\")),
    "HTML table": "<table><tr><td>Gout<td><a title='a>b'><1></a><!-- typed --><2><td>Asthma</table>",
    "HTML attribute": '<p>Gout<img alt="<1><2>">',
    "HTML with a soft hyphen": "<p><1>&shy;<2>",
    "unclosed tag": "Sodium <normal, <1><2>",
    "Word": "<w:p><w:r><w:t>Gout</w:t><w:tab/><w:t><1></w:t></w:r><w:r><w:t><2></w:t></w:r></w:p>",
    "CDA runs": cda(body="<text><item>Gout</item><item><content><1></content><2></item></text>"),
    "CDA list": cda(body="<text><content>Gout</content><content><1><2></content></text>"),
    "FHIR XML": FHIR % "<p>Gout</p><p><b><1></b><2></p>",
}


def classify(text, *categories):
    return classify_resource(read_file_as_resource(text.encode()), None, 2030, ClassificationHints(categories))


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_diagnosis_gets_the_labels_of_its_plain_text(layout):
    for diagnosis in ("HIV infection", "Schizophrenia", "Alcohol dependence", "Syphilis", "Hypertension"):
        labels = {*classify(LAYOUTS[layout].replace("<1>", diagnosis[:2]).replace("<2>", diagnosis[2:])).labels} - {"N"}

        assert labels == {*classify(diagnosis).labels}
        assert bool(labels) == (diagnosis != "Hypertension")


@pytest.mark.parametrize("umlaut", [r"\'e4", r"\u228?", r"\u228\'e4", r"\uc0\u228 "])
def test_rtf_escapes_are_letters(umlaut):
    assert classify(RTF % f"Immunschw{umlaut}chevirus").labels == ("HIV",)


def test_a_scan_in_rtf_is_reported_as_unread_and_the_text_after_it_is_read():
    found = classify(RTF % r"{\pict\picw1654\pich2339\bin3 {{{}HIV")

    assert (found.labels, UNREAD in found.guesses) == (("HIV",), True)


@pytest.mark.parametrize(
    ("content", "category"),
    [
        (cda(body='<section><code code="75311-1"/></section>'), "medication"),
        (cda(body='<section><code code="11535-2"/></section>'), "condition"),
        (cda(body="<section><title>Allergien</title></section>"), "allergy"),
        (message("OBR|1||7|2823-3^Potassium^LN", "OBX|1|NM|2823-3^Potassium^LN||6.9"), "laboratory"),
    ],
)
def test_a_file_that_is_added_as_a_document_has_the_categories_of_its_content_too(content, category):
    assert category in classify(content, "document").categories


def test_the_patient_of_a_cda_has_each_name_and_a_sex_but_no_system_as_an_mrn():
    names = "".join(f"<name><given>Ida</given><family>{each}</family></name>" for each in ("Jung", "Alt"))
    more = f'<id root="2.16.840.1.113883.4.1"/><patient>{names}<administrativeGenderCode code="F"/></patient>'

    person = read_file_as_resource(cda().replace("</patientRole>", f"{more}</patientRole>").encode())["contained"][0]

    assert [each["value"] for each in person["identifier"]] == ["880031"]
    assert ([each["family"] for each in person["name"]], person["gender"]) == (["Jung", "Alt"], "female")


def test_xml_with_too_many_elements_is_refused_before_it_is_parsed():
    with pytest.raises(ValueError, match="elements"):
        parse_xml(b"<not well-formed" + b"<a/>" * ELEMENTS_MAX)
