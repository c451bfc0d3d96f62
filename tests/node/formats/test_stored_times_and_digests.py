"""The times and digests of a record identify stored facts, so they are the same in every release."""

import pytest

from caretrace.protocol.dates import parse_iso_time
from node.formats.analysis.identity_keys import deduplication_keys_of_content
from node.formats.conversion.datatypes import Hl7Time, parse_time
from node.formats.fhir.document_headers import read_document_header
from node.formats.fhir.elements import FhirError, parse_unix_seconds
from node.formats.fhir.file_formats import CDA_TIME


@pytest.mark.parametrize(
    ("text", "seconds"), [("202601012359+0100", 1_767_308_340), ("202601012400+0100", Hl7Time().seconds)]
)
def test_a_day_ends_before_hour_24(text, seconds):
    assert parse_time(text).seconds == seconds


@pytest.mark.parametrize(
    "written", ["2024-05-24T{}:00:00Z", "2024-05-24 {}:00", "20240524T{}0000+0200", "2024-W21-5T{}"]
)
def test_hour_24_is_refused_in_each_spelling(written):
    assert parse_iso_time(written.format(23)).timetuple()[:4] == (2024, 5, 24, 23)
    with pytest.raises(ValueError, match="no hour 24"):
        parse_iso_time(written.format(24))


@pytest.mark.parametrize(("hour", "header"), [(23, {"date": "2026-01-01T23:00:00+01:00"}), (24, {})])
def test_a_document_of_hour_24_is_not_dated_to_the_next_day(hour, header):
    assert read_document_header({"meta": {CDA_TIME: f"20260101{hour}0000+0100"}}) == header


def test_a_period_in_fhir_cannot_end_at_hour_24():
    with pytest.raises(FhirError, match="no such time"):
        parse_unix_seconds("2027-03-01T24:00:00Z", "period.end", is_end=True)


@pytest.mark.parametrize(("data", "file"), [("QUJDREVG", b"ABCDEF"), ("QUJD=\r\nREVG", b"ABCDEF"), ("QQ==QkM=", b"A")])
def test_the_digest_of_an_attachment_ends_at_the_first_padding_that_is_needed(data, file):
    keys = deduplication_keys_of_content(b"{}", {"resourceType": "Binary", "data": data})

    assert keys.holds == {deduplication_keys_of_content(file, None).content}
