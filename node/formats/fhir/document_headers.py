"""Reads a CDA document's own type, title and date. Its custodian sorts by them, and the gateway lists them."""

import re
from contextlib import suppress
from typing import Any

from caretrace.protocol.dates import parse_iso_time
from node.formats.fhir.elements import objects_at, values_at
from node.formats.fhir.file_formats import CDA_TIME

_SYSTEMS = {"urn:oid:2.16.840.1.113883.6.1": "http://loinc.org", "urn:oid:": ""}
_TIME = re.compile(r"(?P<day>[0-9]{8})(?:(?P<clock>[0-9]{2,6})(?:\.[0-9]*)?(?P<zone>[+-][0-9]{4}))?")
_TITLE_CHARACTERS_MAX = 1000
_ORIGINAL_TEXT = "http://hl7.org/fhir/StructureDefinition/originalText"


def read_document_header(resource: dict[str, Any]) -> dict[str, Any]:
    """Return elements of a DocumentReference for what ``cda_to_composition`` has made; none for anything else."""
    if (written := next(values_at(resource, f"meta.{CDA_TIME}"), None)) is None:
        return {}
    codings = [_in_fhir(each) for each in objects_at(resource, "type.coding") if each.get("code")]
    header = {
        "type": codings and {"coding": codings},
        "description": " ".join(str(resource.get("title", "")).split())[:_TITLE_CHARACTERS_MAX],
        **_read_date(str(written)),
    }
    return {name: each for name, each in header.items() if each}


def _in_fhir(coding: dict[str, Any]) -> dict[str, Any]:
    system = str(coding.get("system", ""))
    return {name: each for name, each in (coding | {"system": _SYSTEMS.get(system, system)}).items() if each}


def _read_date(time: str) -> dict[str, Any]:
    """FHIR needs a clock and a zone. Without them, noon in UTC stands for the day, beside the time as written."""
    if found := _TIME.match(time):
        with suppress(ValueError):
            instant = parse_iso_time(f"{found['day']}T{found['clock'] or '12'}{found['zone'] or 'Z'}")
            as_written = {"extension": [{"url": _ORIGINAL_TEXT, "valueString": time[:32]}]}
            return {"date": instant.isoformat(), "_date": None if found["zone"] else as_written}
    return {}
