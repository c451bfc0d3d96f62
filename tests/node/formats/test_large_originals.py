"""A large C-CDA document or HL7 v2 message is converted in another process, with the same result."""

import dataclasses

import pytest

from node.formats.analysis import isolated
from node.formats.conversion import originals
from node.formats.conversion.originals import convert_cda_or_hl7v2
from node.formats.conversion.settings import ConversionSettings
from node.settings.config import EhrSettings

pytestmark = pytest.mark.slow

SETTINGS = ConversionSettings(EhrSettings(time_zone="Asia/Tokyo", sensitive_tests={"X1": "HIV"}))
MESSAGE = b"\r".join(
    (
        b"MSH|^~\\&|LAB|NORTH|||20260105100000||ORU^R01|1|P|2.5",
        b"PID|1",
        b"OBR|1||F1|P1^Panel^L|||202601050900" + b"|" * 18 + b"F",
        b"OBX|1|NM|X1^Load^L||4.10|/mL|||||F",
        b"OBX|2|NM|X2^Count^L||60|/min|||||F",
    )
)
DOCUMENT = b"""<ClinicalDocument xmlns="urn:hl7-org:v3" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance">
<id root="2.999.7" extension="1"/><effectiveTime value="20260105"/><component><structuredBody><component><section>
<code code="30954-2" codeSystem="2.16.840.1.113883.6.1"/><title>Results</title><text>Well controlled: 5.40 %</text>
<entry><observation classCode="OBS" moodCode="EVN"><id root="2.999.8" extension="1"/>
<code code="4548-4" codeSystem="2.16.840.1.113883.6.1" displayName="Haemoglobin A1c"/><statusCode code="completed"/>
<effectiveTime value="202601050900"/><value xsi:type="PQ" value="5.40" unit="%"/></observation></entry>
</section></component></structuredBody></component></ClinicalDocument>"""


def in_full(conversions):
    return repr([dataclasses.asdict(each) for each in conversions]).replace("Decimal('60')", "60")


@pytest.mark.parametrize("content", [MESSAGE, DOCUMENT], ids=["HL7 v2", "C-CDA"])
def test_the_node_parses_no_large_original_and_gets_the_same_facts(content, monkeypatch):
    usual = convert_cda_or_hl7v2(content, SETTINGS)
    monkeypatch.setattr(isolated, "IN_NODE_BYTES_MAX", 10)
    monkeypatch.delattr(originals, "_convert")

    assert usual[0].facts
    assert in_full(convert_cda_or_hl7v2(content, SETTINGS)) == in_full(usual)


def test_a_report_and_its_order_still_refer_to_the_very_results(monkeypatch):
    monkeypatch.setattr(isolated, "IN_NODE_BYTES_MAX", 10)

    (message,) = convert_cda_or_hl7v2(MESSAGE)

    (report,) = (each for each in message.facts if each.results)
    assert {*message.lab_orders[0].facts} == {report, *report.results} == {*message.facts}


def test_a_process_that_fails_loses_no_fact(monkeypatch):
    usual = convert_cda_or_hl7v2(MESSAGE)
    monkeypatch.setattr(isolated, "IN_NODE_BYTES_MAX", 10)
    monkeypatch.setattr(isolated, "SECONDS_MAX", 0)

    assert in_full(convert_cda_or_hl7v2(MESSAGE)) == in_full(usual)
