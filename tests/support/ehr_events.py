"""Invented events in the forms in which hospitals' systems report them."""

from collections.abc import Sequence
from typing import Any

TIME = "2026-12-20T09:15:00+01:00"
TIME_MS = 1_797_754_500_000
MRN = "urn:oid:2.999.1"
_TERMS = "http://terminology.hl7.org/CodeSystem/"
_DICOM = "http://dicom.nema.org/resources/ontology/DCM"
_SERVER = "https://ehr.north.example/fhir"


def _entity(kind: str, role: str, reference: str) -> dict[str, Any]:
    return {
        "what": {"reference": reference},
        "type": {"system": f"{_TERMS}audit-entity-type", "code": kind},
        "role": {"system": f"{_TERMS}object-role", "code": role},
    }


def _machine(code: str, address: str) -> dict[str, Any]:
    kind = {"coding": [{"system": _DICOM, "code": code}]}
    return {"type": kind, "who": {"display": address}, "requestor": False, "network": {"address": address}}


def audit_event(
    patients: Sequence[object] = (17,),
    time: str = TIME,
    who: str = "nils",
    name: str = "Nils Berg",
    what: str = "Observation/5",
    **more: Any,
) -> dict[str, Any]:
    """An AuditEvent after BALP: a read, a search if it has several patients, or a login if it has none."""
    is_read = len(patients) == 1
    user = {"who": {"identifier": {"value": who}, "display": name}, "requestor": True, "role": [{"text": "nurse"}]}
    rest = {"system": f"{_TERMS}audit-event-type", "code": "rest", "display": "Restful Operation"}
    things = [_entity("2", "4", what)] if is_read else []
    return {
        "resourceType": "AuditEvent",
        "type": rest if patients else {"system": _DICOM, "code": "110114"},
        "subtype": [
            {"system": "http://hl7.org/fhir/restful-interaction", "code": "read" if is_read else "search-type"}
        ],
        "action": "R" if is_read else "E",
        "recorded": time,
        "outcome": "0",
        "agent": [_machine("110153", _SERVER), _machine("110152", "10.1.2.3"), user],
        "source": {"observer": {"display": _SERVER}},
        "entity": things + [_entity("1", "1", f"Patient/{each}") for each in patients],
    } | more


def bundle(kind: str, *events: Any) -> dict[str, Any]:
    entries = [{"resource": each, "request": {"method": "POST", "url": "AuditEvent"}} for each in events]
    return {"resourceType": "Bundle", "type": kind, "entry": entries}


def as_xml(value: Any, name: str = "") -> str:
    """A resource in FHIR's XML."""
    if isinstance(value, list):
        return "".join(as_xml(each, name) for each in value)
    if not isinstance(value, dict):
        return f'<{name} value="{str(value).lower() if isinstance(value, bool) else value}"/>'
    inner = "".join(as_xml(each, key) for key, each in value.items() if key != "resourceType")
    if kind := value.get("resourceType"):
        inner = f"<{kind}{'' if name else ' xmlns=' + repr('http://hl7.org/fhir')}>{inner}</{kind}>"
    return f"<{name}>{inner}</{name}>" if name else inner


def openemr_message(patient: str = "254", time: str = TIME) -> bytes:
    """RFC 3881 with the program as the requestor, and the person as an object."""
    return f"""<13>{time} emr
<?xml version="1.0" encoding="ASCII"?>
<AuditMessage><EventIdentification EventActionCode="R" EventDateTime="{time}" EventOutcomeIndicator="0">
<EventID code="eventIDcode" displayName="Patient Record"/></EventIdentification>
<ActiveParticipant UserID="emr|OpenEMR" UserIsRequestor="true"><RoleIDCode code="110153"/></ActiveParticipant>
<ActiveParticipant UserID="gateway" UserIsRequestor="false"><RoleIDCode code="110152"/></ActiveParticipant>
<AuditSourceIdentification AuditSourceID="emr|OpenEMR"/>
<ParticipantObjectIdentification ParticipantObjectID="nils" ParticipantObjectTypeCodeRole="6"/>
<ParticipantObjectIdentification ParticipantObjectID="{patient}" ParticipantObjectTypeCodeRole="1"/>
</AuditMessage>""".encode()


def dicom_message(patient: str = "254^^^NORTH&amp;2.999.1&amp;ISO") -> bytes:
    """DICOM's form, after a header of RFC 5424 and a byte order mark."""
    return f"""<85>1 {TIME} pacs arc - IHE+RFC-3881 - \ufeff<?xml version="1.0" encoding="UTF-8"?>
<AuditMessage><EventIdentification EventActionCode="R" EventDateTime="{TIME}" EventOutcomeIndicator="4">
<EventID csd-code="110106" originalText="Export"/><PurposeOfUse csd-code="TREAT"/></EventIdentification>
<ActiveParticipant UserID="ARC" UserIsRequestor="true"><RoleIDCode csd-code="110153"/></ActiveParticipant>
<ActiveParticipant UserID="jm" UserName="Jörg Müller" UserIsRequestor="true">
<RoleIDCode csd-code="66862007" originalText="Radiologist"/></ActiveParticipant>
<ParticipantObjectIdentification ParticipantObjectID="1.2.3" ParticipantObjectTypeCodeRole="3"/>
<ParticipantObjectIdentification ParticipantObjectID="{patient}" ParticipantObjectTypeCodeRole="1"/>
</AuditMessage>""".encode()
