"""References between records, as the JSON of a resource has them."""

import tracemalloc

from node.formats.analysis.identity_keys import bundle_entry_references_in, replace_references_with_records


def test_only_references_that_may_name_an_entry_are_found() -> None:
    content = rb"""{"subject": {"reference" : "Patient/1"}, "text": "say \"url\": \"urn:uuid:no\"", "list": ["url"],
        "extension": [{"url": "http://hl7.org/fhir/StructureDefinition/x"}, {"url": "ombCategory"}],
        "a": {"url": "urn:uuid:1-2"}, "b": {"reference": "#contained"}, "c": {"reference": "http://kis/fhir/Encounter/5"}}"""

    assert bundle_entry_references_in(content) == ("Patient/1", "urn:uuid:1-2", "http://kis/fhir/Encounter/5")


def test_references_are_replaced_and_all_other_bytes_stay() -> None:
    content = rb'{ "value": 7.10, "url":  "Binary\/1", "display": "Binary/1", "x": {"reference":"Binary/2"} }'

    linked = replace_references_with_records(content, {"Binary/1": "r-a"})

    assert linked == content.replace(rb'"Binary\/1"', b'"urn:caretrace:record:r-a"')


def test_a_reference_to_a_version_leads_to_the_record_too() -> None:
    content = b'{"reference": "Observation/5/_history/2"}'

    assert bundle_entry_references_in(content) == ("Observation/5",)
    assert (
        replace_references_with_records(content, {"Observation/5": "r-a"})
        == b'{"reference": "urn:caretrace:record:r-a"}'
    )


def test_a_whole_file_in_an_address_takes_little_memory() -> None:
    content = b'{"url": "data:application/pdf;base64,%s"}' % (b"A" * 1_000_000)
    tracemalloc.start()

    assert bundle_entry_references_in(content) == ()

    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak_bytes < 10 * len(content)
