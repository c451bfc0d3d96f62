"""Writes a visit as HL7 v2.5.1 messages. The texts of histories contain none of its separators."""

import re
from datetime import datetime
from hashlib import sha256

from testnet.histories import codes
from testnet.histories.model import (
    NATIONAL_AUTHORITY,
    Concept,
    Culture,
    ImagingReport,
    Panel,
    Person,
    Report,
    Visit,
    WardOrder,
)

_STATUSES = {"preliminary": "P", "final": "F", "corrected": "C"}
_ADT_STRUCTURES = {"A01": "ADT_A01", "A02": "ADT_A02", "A03": "ADT_A03", "A04": "ADT_A01", "A08": "ADT_A01"}
_CONTROL_ID_LENGTH = 20


def visit_messages(person: Person, visit: Visit) -> list[str]:
    """Return all messages of a visit, in the order in which they are sent."""
    arrival, *departure = adt_messages(person, visit)
    timed = [(order.ordered, _order_message(person, visit, order)) for order in visit.ward_orders]
    timed += [(report.issued, result_message(person, visit, report)) for report in visit.reports]
    return [arrival, *(message for _, message in sorted(timed)), *departure]


def adt_messages(person: Person, visit: Visit) -> list[str]:
    """Return the admission or registration, and the discharge if the visit has ended."""
    messages = [adt_message(person, visit, "A01" if visit.is_inpatient else "A04", visit.start)]
    if visit.end:
        messages.append(adt_message(person, visit, "A03", visit.end))
    return messages


def adt_message(person: Person, visit: Visit, event: str, sent: datetime) -> str:
    """Return an ADT message, which repeats the allergies and the visit's diagnosis."""
    allergies = visit.summary.allergies if event == "A03" and visit.summary else visit.known_allergies
    about_visit = [_pv1(visit, sent), _segment("PV2", {3: _coded(visit.reason)})]
    for position, allergy in enumerate(allergies, 1):
        about_visit.append(f"AL1|{position}|DA|{_coded(allergy.substance)}||{allergy.reaction.name}")
    final_or_admitting = "F" if event == "A03" else "A"
    about_visit.append(f"DG1|1||{_coded(visit.reason)}|||{final_or_admitting}")
    relatives = []
    if kin := person.next_of_kin:
        relatives.append(f"NK1|1|{kin.family}^{kin.given}|CHD^Child^HL70063||{kin.phone}||C^Emergency contact^HL70131")
    # Only in a discharge does NK1 follow the visit.
    details = about_visit + relatives if event == "A03" else relatives + about_visit
    segments = [f"EVN|{event}|{_timestamp(sent)}", _pid(person, visit), *details]
    return _message(visit, "EHR", f"ADT^{event}^{_ADT_STRUCTURES[event]}", sent, segments)


def merge_message(survivor: Person, duplicate: Person, visit: Visit, sent: datetime) -> str:
    """Return the ADT message by which the visit's hospital merges two of its MRNs."""
    merged = f"MRG|{duplicate.mrns[visit.hospital]}^^^{visit.hospital.authority}^MR"
    return _message(
        visit, "EHR", "ADT^A40^ADT_A39", sent, [f"EVN|A40|{_timestamp(sent)}", _pid(survivor, visit), merged]
    )


def result_message(person: Person, visit: Visit, *reports: Report) -> str:
    """Return an ORU message with reports of one department."""
    sent = max(report.issued for report in reports)
    segments = [_pid(person, visit), _pv1(visit, sent)]
    for position, report in enumerate(reports, 1):
        segments += _report_segments(report, position)
    application = "RIS" if isinstance(reports[0], ImagingReport) else "LAB"
    return _message(visit, application, "ORU^R01^ORU_R01", sent, segments)


def without_offsets(message: str) -> str:
    """Return one of these messages as most hospitals send it: with local times that do not name their zone."""
    return re.sub(r"(?<=\|\d{14})[+-]\d{4}", "", message)


def _report_segments(report: Report, position: int) -> list[str]:
    service = _coded(report.service)
    request = {
        1: str(position),
        3: report.order,
        4: service,
        7: _timestamp(report.collected),
        22: _timestamp(report.issued),
        25: _STATUSES[report.status],
    }
    match report:
        case Panel():
            results = [
                {
                    2: "NM",
                    3: _coded(each.analyte.test),
                    5: str(each.value),
                    6: f"{each.analyte.unit}^^UCUM",
                    7: f"{each.analyte.low}-{each.analyte.high}",
                    8: each.flag,
                }
                for each in report.results
            ]
            return _order_group(request | {24: "CH"}, results)
        case ImagingReport():
            return _order_group(request | {24: "RAD"}, [{2: "ST", 3: service, 5: line} for line in report.lines])
        case Culture():
            return _culture_segments(report, request | {24: "MB"})


def _culture_segments(culture: Culture, request: dict[int, str]) -> list[str]:
    """Return the organism, and its susceptibilities as a child order."""
    service = _coded(culture.service)
    segments = _order_group(request, [{2: "CWE", 3: service, 4: "1", 5: _coded(culture.organism), 8: "A"}])
    if not culture.susceptibilities:
        return segments
    child = {
        1: str(int(request[1]) + 1),
        3: f"{culture.order}S",
        4: _coded(codes.SUSCEPTIBILITY_PANEL),
        26: f"{service.replace('^', '&')}^1^{culture.organism.name}",
        29: f"^{culture.order}",
    }
    results = [
        {2: "SN", 3: _coded(each.test), 4: "1", 5: f"{each.comparator}^{each.concentration}", 6: "ug/mL", 8: each.flag}
        for each in culture.susceptibilities
    ]
    return segments + _order_group(request | child, results)


def _order_group(request: dict[int, str], results: list[dict[int, str]]) -> list[str]:
    """Return an OBR and its OBX segments, which get its status and its time."""
    shared = {11: request[25], 14: request[7]}
    observations = [_segment("OBX", {1: str(position)} | each | shared) for position, each in enumerate(results, 1)]
    return [_segment("OBR", request), *observations]


def _order_message(person: Person, visit: Visit, order: WardOrder) -> str:
    ordered = _timestamp(order.ordered)
    segments = [
        _pid(person, visit),
        _pv1(visit, order.ordered),
        _segment("ORC", {1: "NW", 2: f"{visit.number}-{order.drug.code}", 9: ordered, 29: "I"}),
        f"RXE||{_coded(order.drug)}|{order.dose_mg}||mg",
        _segment("TQ1", {1: "1", 3: f"Q{order.every_hours}H", 7: ordered}),
        f"RXR|{_coded(order.route)}",
    ]
    return _message(visit, "EHR", "RDE^O11^RDE_O11", order.ordered, segments)


def _message(visit: Visit, application: str, kind: str, sent: datetime, segments: list[str]) -> str:
    body = "".join(f"{segment}\r" for segment in segments)
    control_id = sha256(body.encode()).hexdigest()[:_CONTROL_ID_LENGTH]
    facility = visit.hospital.authority
    route = f"{application}|{facility}|CARETRACE|{facility}"
    return f"MSH|^~\\&|{route}|{_timestamp(sent)}||{kind}|{control_id}|P|2.5.1||||||UNICODE UTF-8\r{body}"


def _pid(person: Person, visit: Visit) -> str:
    mrn = f"{person.mrns[visit.hospital]}^^^{visit.hospital.authority}^MR"
    national_id = f"{person.national_id}^^^{NATIONAL_AUTHORITY}^NH"
    fields = {
        1: "1",
        3: f"{mrn}~{national_id}",
        5: f"{person.family}^{person.given}",
        7: f"{person.born:%Y%m%d}",
        8: person.sex[0].upper(),
        11: f"{person.street}^^{person.city}",
        13: person.phone,
    }
    return _segment("PID", fields)


def _pv1(visit: Visit, sent: datetime) -> str:
    fields = {1: "1", 2: "I" if visit.is_inpatient else "O", 7: "77^Brandt^Ilse", 19: visit.number}
    fields[44] = _timestamp(visit.start)
    if visit.end and visit.end <= sent:
        fields[45] = _timestamp(visit.end)
    return _segment("PV1", fields)


def _segment(name: str, fields: dict[int, str]) -> str:
    return "|".join([name, *(fields.get(position, "") for position in range(1, max(fields) + 1))])


def _coded(concept: Concept) -> str:
    return f"{concept.code}^{concept.name}^{concept.system.hl7}"


def _timestamp(moment: datetime) -> str:
    return f"{moment:%Y%m%d%H%M%S%z}"
