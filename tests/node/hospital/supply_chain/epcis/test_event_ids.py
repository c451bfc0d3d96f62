import json
from pathlib import Path
from typing import Any

import pytest

from node.hospital.supply_chain.epcis.document import read_document
from node.hospital.supply_chain.epcis.model import event_hash_id
from tests.support.partner_documents import GS1_DOCUMENTS, document, object_event

REFERENCE = json.loads((Path(__file__).parent / "gs1_event_ids.json").read_text())
"""What epcis-event-hash-generator 1.9.3 answers for GS1's documents; of three of them it can say nothing."""


def id_of(event: dict[str, Any], **fields: Any) -> str:
    content = read_document(document(event, **fields))
    return event_hash_id(content.events[0], content.prefixes)


@pytest.mark.public_samples
@pytest.mark.skipif(not GS1_DOCUMENTS.is_dir(), reason="GS1's example documents are not beside this repository")
def test_events_are_named_as_the_reference_implementation_names_them() -> None:
    ours = {}
    for name in REFERENCE:
        content = read_document((GS1_DOCUMENTS / name).read_bytes())
        ours[name] = [event_hash_id(event, content.prefixes) for event in content.events]

    assert ours == REFERENCE


@pytest.mark.parametrize(
    "fields",
    [
        {"eventTime": "2026-12-17T09:00:00Z"},
        {"bizStep": "https://ref.gs1.org/cbv/BizStep-shipping"},
        {"epcList": ["https://id.gs1.org/01/09506000134352/21/1"]},
        {"epcList": ["https://example.com/products/01/09506000134352/10/A/21/1?17=301231"]},
        {"eventID": "urn:uuid:00000000-0000-0000-0000-000000000000"},
        {"recordTime": "2026-12-18T00:00:00Z"},
        {"errorDeclaration": {"declarationTime": "2026-12-18T00:00:00Z", "reason": "incorrect_data"}},
    ],
)
def test_the_same_event_has_one_name_however_it_is_written(fields: dict[str, Any]) -> None:
    assert id_of(object_event(**fields)) == id_of(object_event())


@pytest.mark.parametrize(
    "fields",
    [
        {"eventTime": "2026-12-17T10:00:00.001+01:00"},
        {"bizStep": "receiving"},
        {"epcList": ["urn:epc:id:sgtin:9506000.013435.2"]},
        {"readPoint": {"id": "urn:epc:id:sgln:9506000.13430.0"}},
        {"example:myField": "x"},
    ],
)
def test_another_event_has_another_name(fields: dict[str, Any]) -> None:
    assert id_of(object_event(**fields)) != id_of(object_event())


def test_the_short_form_of_a_namespace_does_not_matter() -> None:
    address = "https://ns.example.com/epcis/"
    gs1 = "https://ref.gs1.org/standards/epcis/epcis-context.jsonld"

    shorter = id_of(object_event(**{"e:myField": "x"}), **{"@context": [gs1, {"e": address}]})

    assert shorter == id_of(object_event(**{"example:myField": "x"}))
