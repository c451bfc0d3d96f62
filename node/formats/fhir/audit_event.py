"""Writes audit trail entries as FHIR R4 AuditEvents, by IHE BALP (the profiles Patient* and PrivacyDisclosure).

An event claims a profile only if it meets all of it: a read that was refused or not served is a plain AuditEvent.
BALP's request id is the transaction, whose receipt proves the entry.

A ``Line`` is a trail entry in its JSON form. BALP (Basic Audit Log Patterns) describes REST requests, so each action is
written as the nearest FHIR interaction, and all others as ``operation``. An event has three *agents*: the acting
member's node, the custodian's node, and the person or member who acted. Its *entities* are what it is about: the record
or the consent, the patient, and the transaction. Facts for which FHIR has no element are details of that last entity.

Example: a physician of South reads a record of North. The event is a PatientRead, with North as the source, South as
the destination, and the physician as the recipient. As a *disclosure*, the same read is an export that North has
observed.
"""

from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import Any

from caretrace.keys.did import is_did
from caretrace.protocol.codes import CATEGORIES, PURPOSE_SYSTEM, PURPOSES
from caretrace.protocol.genesis import Genesis
from node.formats.fhir.elements import URI_SYSTEM, make_coding

Resource = dict[str, Any]
Line = Mapping[str, Any]

PROFILE = "https://profiles.ihe.net/ITI/BALP/StructureDefinition/IHE.BasicAudit."
_BALP_ENTITIES = "https://profiles.ihe.net/ITI/BALP/CodeSystem/BasicAuditEntityType"
_DICOM = "http://dicom.nema.org/resources/ontology/DCM"
_TERMINOLOGY = "http://terminology.hl7.org/CodeSystem/"
_SOURCE = ("110153", "Source Role ID")
_DESTINATION = ("110152", "Destination Role ID")
_SUCCESS = "0"
_FAILURE = "4"
# For each action of a trail entry: the FHIR interaction, the action code, and the BALP profile.
_INTERACTIONS: dict[str, tuple[str, str, str | None]] = {
    "read": ("read", "R", "PatientRead"),
    "add-record": ("create", "C", "PatientCreate"),
    "amend-record": ("create", "C", "PatientCreate"),
    "release-record": ("update", "U", None),
    "list-records": ("search-type", "E", None),
    # BALP's PatientDelete is about an application and a custodian, not about two nodes.
    "destroy-record": ("delete", "D", None),
    "grant": ("create", "C", "PatientCreate"),
    "exclude": ("create", "C", "PatientCreate"),
    "revoke": ("update", "U", "PatientUpdate"),
    "stop-sharing": ("update", "U", "PatientUpdate"),
    "end-exclusion": ("update", "U", "PatientUpdate"),
}
_OTHER = ("operation", "E", None)


def audit_event_bundle(
    lines: Sequence[Line], genesis: Genesis, members: Sequence[Line], *, are_disclosures: bool = False
) -> Resource:
    """Return a Bundle with an AuditEvent for each trail entry. ``members`` provides the nodes' addresses.

    ``are_disclosures``: the entries are served reads, and are written as their custodians' disclosures.
    """
    writer = _Writer(genesis, {str(each.get("name")): list(each.get("addresses") or ()) for each in members})
    write = writer.disclosure if are_disclosures else writer.event
    entries = [{"fullUrl": _full_url(event_id(entry)), "resource": write(entry)} for entry in lines]
    return {"resourceType": "Bundle", "type": "collection", "entry": entries}


def event_id(entry: Line) -> str:
    """Return an entry's event id: its transaction, hashed with its record or log line if it stands for several."""
    transaction = str(entry["transaction"])
    if "together" not in entry and not entry.get("line"):
        return transaction
    return sha256(f"{transaction} {entry.get('line') or entry['record']}".encode()).hexdigest()


def _full_url(event: str) -> str:
    """Name an event by a UUID (RFC 9562, version 8) that is made of its id."""
    d = event
    return f"urn:uuid:{d[:8]}-{d[8:12]}-8{d[13:16]}-8{d[17:20]}-{d[20:32]}"


class _Writer:
    """Writes the events of one network."""

    def __init__(self, genesis: Genesis, addresses: Mapping[str, Sequence[str]]) -> None:
        self._network = genesis.body.name
        self._system = f"urn:caretrace:{genesis.chain_id.hex()}"
        self._addresses = addresses

    def event(self, entry: Line) -> Resource:
        """Return the AuditEvent of one trail entry."""
        interaction, action, profile = _INTERACTIONS.get(str(entry["action"]), _OTHER)
        why_not = _failure(entry)
        is_whole = profile and not why_not and entry.get("patient") and _data(entry)
        event: Resource = {
            "resourceType": "AuditEvent",
            "id": event_id(entry),
            "type": _coding(_TERMINOLOGY + "audit-event-type", "rest", "Restful Operation"),
            "subtype": [_coding("http://hl7.org/fhir/restful-interaction", interaction, interaction)],
            "action": action,
            "recorded": entry.get("served_time") or entry["time"],
            "outcome": _FAILURE if why_not else _SUCCESS,
            "agent": self._agents(entry, is_reading=action == "R"),
            "source": {
                "site": self._network,
                "observer": {"type": "Device", "identifier": {"system": URI_SYSTEM, "value": self._system}},
                "type": [_coding(_TERMINOLOGY + "security-source-type", "6", "Security Server")],
            },
            "entity": self._entities(entry),
        }
        if claimed := entry.get("claimed_time"):
            event["period"] = {"start": claimed, "end": claimed}
        if why_not:
            event["outcomeDesc"] = why_not
        if is_whole:
            event["meta"] = {"profile": [f"{PROFILE}{profile}"]}
        if entry.get("purpose"):
            event["purposeOfEvent"] = [_purpose(entry)]
        return event

    def disclosure(self, entry: Line) -> Resource:
        """Return a served read as its custodian's disclosure event."""
        observer = self._who(str(entry["custodian"] or entry["member"]), entry)
        lifecycle = _coding(_TERMINOLOGY + "iso-21089-lifecycle", "disclose", "Disclose Record Lifecycle Event")
        doubt = {"outcomeDesc": "possible: the study could fetch the records then"} if entry.get("possible") else {}
        return self.event(entry) | {
            **doubt,
            "meta": {"profile": [f"{PROFILE}PrivacyDisclosure.Source"]},
            "type": _coding(_DICOM, "110106", "Export"),
            "subtype": [lifecycle],
            "source": {"site": self._network, "observer": observer},
        }

    def _agents(self, entry: Line, *, is_reading: bool) -> list[Resource]:
        """Return the members' nodes that exchanged data, and the person for whom."""
        ours = str(entry["member"])
        theirs = str(entry.get("custodian") or entry["member"])
        ends = (_DESTINATION, _SOURCE) if is_reading else (_SOURCE, _DESTINATION)
        nodes = [
            {
                "type": {"coding": [_coding(_DICOM, *role)]},
                "who": self._who(member, entry),
                "requestor": False,
                "network": _network(member, self._addresses.get(member, ())),
            }
            for role, member in zip(ends, (ours, theirs), strict=True)
        ]
        if is_reading:
            part = ("IRCP", "information recipient")
        else:
            part = ("AUT", "author (originator)") if is_did(str(entry["actor"])) else ("CST", "custodian")
        user: Resource = {
            "type": {"coding": [_coding(_TERMINOLOGY + "v3-ParticipationType", *part)]},
            "who": self._who(str(entry["actor"]), entry),
            "requestor": True,
        }
        if entry.get("actor_name"):
            user["name"] = entry["actor_name"]
        if entry.get("actor_role"):
            user["role"] = [{"text": entry["actor_role"]}]
        if entry.get("purpose"):
            user["purposeOfUse"] = [_purpose(entry)]
        return [*nodes, user]

    def _who(self, name: str, entry: Line) -> Resource:
        """Refer to a person or a member, by the name that an entry gives its actor and their hospital."""
        if is_did(name):
            who: Resource = {"identifier": {"system": URI_SYSTEM, "value": name}}
            return who | (
                {"display": entry["actor_name"]} if name == entry["actor"] and entry.get("actor_name") else {}
            )
        display = entry.get("hospital") if name == entry["member"] else None
        identifier = {"system": self._system, "value": name}
        return {"type": "Organization", "identifier": identifier, "display": display or name}

    def _entities(self, entry: Line) -> list[Resource]:
        found = []
        if data := _data(entry):
            kind, identifier = data
            entity = _entity("2", "System Object", "4", "Domain Resource")
            entity["what"] = {"type": kind, "identifier": {"system": self._system, "value": identifier}}
            if entry.get("category") in CATEGORIES:
                entity["description"] = CATEGORIES[str(entry["category"])].display
            found.append(entity)
        if entry.get("patient"):
            entity = _entity("1", "Person", "1", "Patient")
            found.append(entity | {"what": {"type": "Patient", **self._who(str(entry["patient"]), entry)}})
        if entry.get("record") and entry.get("consent"):
            what = {"type": "Consent", "identifier": {"system": self._system, "value": entry["consent"]}}
            found.append({"type": _coding("http://hl7.org/fhir/resource-types", "Consent", "Consent"), "what": what})
        request: Resource = {
            "type": {"system": _BALP_ENTITIES, "code": "XrequestId"},
            "what": {"identifier": {"system": self._system, "value": entry["transaction"]}},
        }
        details = [
            name
            for name in ("served_transaction", "received_transaction", "second", "ask", "ground")
            if entry.get(name)
        ]
        told = [{"type": name, "valueString": entry[name]} for name in details]
        if entry["action"] == "vouch" and entry.get("practitioner"):
            told.append({"type": "agreed-to-emergency-of", "valueString": entry["practitioner"]})
        if entry["action"] == "declare-treatment" and entry.get("until"):
            period = f"{entry['reason']}, from {entry['start']} to {entry['until']}"
            told.append({"type": "treatment-declared", "valueString": period})
        if entry["action"] == "end-treatment":
            told.append({"type": "treatment-ended", "valueString": entry["time"]})
        if entry["action"] == "choose-hospital" and entry.get("other_member"):
            told.append(
                {"type": "hospital-chosen", "valueString": f"{entry['member']}, in place of {entry['other_member']}"}
            )
        if entry["action"] == "follow" and entry.get("practitioner"):
            where = f"{entry['practitioner']} may continue at {entry['other_member']}"
            told.append({"type": "practitioner-followed", "valueString": where})
        if entry.get("logged_in"):
            told.append({"type": "login", "valueString": "logged in at the hospital, which signed for them"})
        if told:
            request["detail"] = told
        return [*found, request]


def _failure(entry: Line) -> str:
    if entry["outcome"] != "ok":
        often = f" ({entry['refused_so_far']} so far; not all are shown)" if "refused_so_far" in entry else ""
        return f"refused: {entry['code']}{often}"
    return "permitted, not served" if entry["action"] == "read" and not entry.get("served") else ""


def _data(entry: Line) -> tuple[str, str] | None:
    """Return what an act was about: the resource's type, and its id on the ledger."""
    if entry.get("record"):
        return "DocumentReference", str(entry["record"])
    return ("Consent", str(entry["consent"])) if entry.get("consent") else None


def _entity(kind: str, kind_display: str, role: str, role_display: str) -> Resource:
    return {
        "type": _coding(_TERMINOLOGY + "audit-entity-type", kind, kind_display),
        "role": _coding(_TERMINOLOGY + "object-role", role, role_display),
    }


def _purpose(entry: Line) -> Resource:
    code = str(entry["purpose"])
    return {"coding": [_coding(PURPOSE_SYSTEM, code, PURPOSES.get(code, code))]}


def _coding(system: str, code: str, display: str) -> Resource:
    return make_coding(system, code) | {"display": display}


def _network(member: str, addresses: Sequence[str]) -> Resource:
    """Return where a member's node is, by its first address (a multiaddr): 1 is a name, 2 an IP address."""
    _, protocol, host, *_ = (*(addresses[0] if addresses else "").split("/"), "", "", "")
    return {"address": host or member, "type": "2" if protocol in ("ip4", "ip6") else "1"}
