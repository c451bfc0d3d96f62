"""EPCIS documents as trading partners write them."""

import json
from typing import Any

from tests.support.source_tree import ROOT

GS1_DOCUMENTS = ROOT.parent / "shared" / "data" / "epcis-gs1"
CONTEXT = [
    "https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld",
    {"example": "https://ns.example.com/epcis/"},
]


def object_event(**fields: Any) -> dict[str, Any]:
    """A sound event; a field given as None is left out."""
    event = {
        "type": "ObjectEvent",
        "eventTime": "2026-12-17T10:00:00.000+01:00",
        "eventTimeZoneOffset": "+01:00",
        "action": "OBSERVE",
        "bizStep": "shipping",
        "disposition": "in_transit",
        "epcList": ["urn:epc:id:sgtin:9506000.013435.1"],
    }
    return {name: value for name, value in (event | fields).items() if value is not None}


def document(*events: dict[str, Any], **fields: Any) -> bytes:
    """A document with these events; a field given as None is left out."""
    content = {
        "@context": CONTEXT,
        "type": "EPCISDocument",
        "schemaVersion": "2.0",
        "creationDate": "2026-12-17T11:00:00Z",
        "epcisBody": {"eventList": list(events)},
    }
    return json.dumps({name: value for name, value in (content | fields).items() if value is not None}).encode()


def xml_document(events: str, *, version: str = "2.0", doctype: str = "") -> bytes:
    """A document in XML with these events."""
    return f"""<?xml version="1.0" encoding="UTF-8"?>{doctype}
        <epcis:EPCISDocument xmlns:epcis="urn:epcglobal:epcis:xsd:{version[0]}" schemaVersion="{version}"
            creationDate="2026-12-17T11:00:00Z"><EPCISBody><EventList>{events}</EventList></EPCISBody>
        </epcis:EPCISDocument>""".encode()
