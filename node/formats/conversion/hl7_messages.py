"""Maps an HL7 v2 message to FHIR R4: allergies, diagnoses, procedures, vaccines, prescriptions and documents.

The result is a ``Conversion``. Its *facts* are the resources, and its *gaps* tell readers what was not converted. This
module sees only one message, and stores nothing. ``docs/rules/conversion.md`` says what integrators get.

Allergies (AL1, IAM), diagnoses (DG1), problems (PRB) and procedures (PR1) are mapped in every message. The message's
type decides the rest: ADT has a stay and results, ORU results, RDE prescriptions, VXU vaccines, and MDM a document.
That is because the same segment can mean different things: an OBX is a result in an ORU, and a letter's text in an MDM.

* A fact's *key* lets a later message correct or delete it. Its first part is the allergen, or the number of the visit,
  order, problem or document. Without that part the fact has no key, and its deletion is a gap.
* Senders give all free texts one code, such as ``OTH``. Then an allergy's or a diagnosis's key has its text instead.
* Only an ADT message can be a *complete list* of the allergies, or of its visit's diagnoses. Entries that such a list
  lacks are marked later. A message with action codes has only changes, so it is no complete list.
* *Topics* are the sensitive subjects of a fact's context, such as a psychiatric ward. A document may repeat anything
  that its message says, so it inherits all labels.
* A message about several patients gives no facts, because they could reach the wrong chart.

Example: an ADT message has two AL1 segments, ``OTH^Kiwi`` and ``OTH^Latex``. They become two allergies with the keys
``kiwi`` and ``latex``. If the message is dated, they are also the sender's complete list of allergies.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence

from node.formats.analysis.classification import coded_categories
from node.formats.analysis.identity_keys import new_content_hasher
from node.formats.conversion.also_sent import UnreadText, keep_unread
from node.formats.conversion.datatypes import (
    build_coding,
    build_hl7_concept,
    build_notes,
    concept_key,
    concept_name,
    drop_empty,
    require_concept,
)
from node.formats.conversion.dispositions import map_hl7_disposition
from node.formats.conversion.facts import (
    ANY_TYPE,
    ClinicalFact,
    ClinicalFactStatus,
    Conversion,
    Json,
    StatedList,
    UnconvertibleError,
)
from node.formats.conversion.hl7_prescriptions import map_prescriptions
from node.formats.conversion.hl7_results import build_attachments, map_results
from node.formats.conversion.hl7_unconverted import copy_unconverted_segments
from node.formats.conversion.hl7_unread import (
    ALLERGEN_TYPES,
    read_comments,
    read_order_observations,
    read_unread_fields,
)
from node.formats.conversion.hl7_values import (
    Hl7Segment,
    find_segment,
    find_segment_topics,
    find_test_labels,
    group_segments,
    read_segments,
)
from node.formats.conversion.placeholders import is_placeholder, normalise_no_known_allergy
from node.formats.conversion.sensitive_allergies import separate_sensitive_text
from node.formats.conversion.settings import ConversionSettings
from node.formats.conversion.stays import (
    cancels_discharge,
    map_hl7_stay,
    may_not_have_begun,
    read_visit_authority,
    refer_to_stay,
)
from node.formats.conversion.wards import read_ward_report, read_ward_topics
from node.formats.document_types import build_standard_coding, find_hl7_document_type, is_known_document_type
from node.formats.hl7v2.parser import Hl7Message

_SEVERITIES = {"SV": "severe", "MO": "moderate", "MI": "mild"}
# IAM-17: confirmed, confirmed but inactive; unconfirmed, pending, suspect, and doubted. E is erroneous.
_VERIFICATIONS = {"C": "confirmed", "I": "confirmed", **dict.fromkeys("UPSD", "unconfirmed")}
_LOINC = "http://loinc.org"
# TXA-17: authenticated, legally authenticated; dictated, in progress, incomplete, and pre-authenticated.
_DOCUMENT_STATUSES = {"AU": "final", "LA": "final", **dict.fromkeys(("DI", "IP", "IN", "PA"), "preliminary")}
_UNKNOWN_AMOUNT = "999"
_NO_VACCINE = "998"
_VACCINE_FINDINGS = ("31044-1", "30945-0", "59784-9", "75505-8")
"""A reaction, a contraindication, and presumed or proven immunity."""
_FREE_TEXT_CODE = re.compile(r"0+|9+|-1|OTH(ER)?|UNK(NOWN)?|MISC|N/?A|FT|(FREE.?)?TEXT", re.IGNORECASE)
_UNMAPPED = {
    "OBX": "Observation",
    "OBR": "ServiceRequest",
    "RXA": "MedicationAdministration",
    "RXD": "MedicationDispense",
    **dict.fromkeys(("RXE", "RXO", "RXG"), "MedicationRequest"),
}
"""What these segments hold in a message of a type that has no mapper."""


def convert_hl7_message(message: Hl7Message, settings: ConversionSettings) -> Conversion:
    """Convert one message about one patient."""
    segments = read_segments(message, settings.time_zone)
    header = segments[0]
    sent_s = header.time(7).seconds
    sender = "|".join(header.value(each) or header.value(each, 2) for each in (3, 4))
    issued_s = find_segment(segments, "EVN").time(2).seconds or sent_s
    found = Conversion(format="hl7v2", message_type=header.code(9), sender=sender, issued_s=issued_s, sent_s=sent_s)
    if len({each.text(3) for each in segments if each.name == "PID"}) > 1:
        if any(each.name in (*_SEGMENT_MAPPERS, *_UNMAPPED, "ORC", "TXA") for each in segments):
            found.add_gap("the message is about several patients", ANY_TYPE)
        return found
    found.topics = frozenset[str]().union(*read_ward_topics(find_segment(segments, "PV1")).values())
    found.sent_offset_s = header.time(7).offset_s
    found.visit = find_segment(segments, "PV1").value(19)
    found.visit_authority = read_visit_authority(find_segment(segments, "PV1"))
    _map_segments(segments, found)
    _drop_settled_diagnoses(found)
    for rank, diagnosis in enumerate((each for each in found.facts if each.type == "Condition"), 1):
        diagnosis.rank = rank
    if map_orders := _ORDER_MAPPERS.get(header.code(9)):
        map_orders(segments, found, settings)
    elif header.code(9) == "MDM":
        _map_document(segments, found)
    else:
        _report_unmapped(segments, found)
    if header.code(9) == "ADT":
        found.ward = read_ward_report(segments)
        _map_admission(segments, found)
    copy_unconverted_segments(segments, found)
    types = sorted({each.type for each in found.facts}) or [ANY_TYPE]
    # An ADD that is still a segment continues another message.
    if find_segment(segments, "DSC").value(1) or find_segment(segments, "ADD").name:
        found.add_gap("the message is only one part of a longer one (DSC), and its parts are not joined", *types)
    if message.switches_charset:
        found.add_gap("the message changes its character set within a text, so letters may be wrong", *types)
    if message.has_misfit_escapes:
        found.add_gap("the message's hexadecimal escapes are not in its character set, so letters may be wrong", *types)
    # A letter, a file or an excerpt may repeat anything that its message says.
    topics = find_test_labels(segments, settings) | ({settings.category_of_sender(sender.partition("|")[0])} - {""})
    for fact in (each for each in found.facts if each.type == "DocumentReference"):
        fact.inherits_labels = True
        fact.topics |= topics
    return found


def _map_segments(segments: Sequence[Hl7Segment], found: Conversion) -> None:
    """Map the segments that mean the same in all messages."""
    visit = find_segment(segments, "PV1").value(19)
    is_plan = may_not_have_begun(segments)
    mapped = defaultdict[str, list[ClinicalFact]](list)
    for segment in (each for each in segments if each.name in _SEGMENT_MAPPERS):
        kind, mapper = _SEGMENT_MAPPERS[segment.name]
        with found.gap_on_failure(kind):
            fact = mapper(segment, visit)
            if segment.name == "PR1" and not is_plan and _precedes_message(segment, segments[0]):
                fact.resource["status"] = "completed"
            fact.topics = find_segment_topics([segment])
            found.facts.append(fact)
            if kind == "AllergyIntolerance":
                found.facts += separate_sensitive_text(fact)
            keep_unread(fact, read_unread_fields([segment]), found)
            mapped[segment.name].append(fact)
    _add_lists(segments, mapped["AL1"], mapped["DG1"], found)


def _add_lists(
    segments: Sequence[Hl7Segment], allergies: list[ClinicalFact], diagnoses: list[ClinicalFact], found: Conversion
) -> None:
    """Only an ADT message has all allergies, and all diagnoses of its visit. One with action codes has only changes."""
    date = find_segment(segments, "EVN").time(2).value or segments[0].time(7).value
    is_snapshot = bool(date) and segments[0].code(9) == "ADT"

    def add(subject: str, facts: list[ClinicalFact], *, has_all: bool) -> None:
        found.lists.append(StatedList(subject, "current", date, is_snapshot and has_all))
        for fact in facts:
            fact.listed = found.lists[-1]

    if allergies:
        add("allergies", allergies, has_all=len(allergies) == sum(each.name in ("AL1", "IAM") for each in segments))
    if diagnoses and is_snapshot and (visit := find_segment(segments, "PV1").value(19)):
        actions = [each.code(21) for each in segments if each.name == "DG1"]
        # The subject is stored, and must not keep the number of an erased visit.
        subject = f"diagnoses-{new_content_hasher(visit.encode(errors='replace')).hexdigest()[:16]}"
        # DG1-21 is an action code. Only S, for a snapshot, leaves the list complete.
        add(subject, diagnoses, has_all=len(diagnoses) == len(actions) and {*actions} <= {"", "S"})


def _map_admission(segments: Sequence[Hl7Segment], found: Conversion) -> None:
    """Add the stay. Its reason is a record of its own, unless the message has diagnoses."""
    if (stay := map_hl7_stay(segments)) is None:
        return
    found.facts.append(stay)
    found.visit = stay.key[1]
    found.facts += map_hl7_disposition(find_segment(segments, "PV1"), stay, is_reopened=cancels_discharge(segments))
    visit = find_segment(segments, "PV1").value(19)
    reason = find_segment(segments, "PV2").concept(3)
    key = (visit, "reason", "PV2")
    if visit and not (is_placeholder(concept_name(reason)) or find_segment(segments, "DG1").name):
        resource = {
            "resourceType": "Condition",
            "verificationStatus": build_hl7_concept("condition-ver-status", "provisional"),
            "category": [build_hl7_concept("condition-category", "encounter-diagnosis")],
            "code": reason,
            "encounter": refer_to_stay(visit),
            "note": build_notes(["Reason for the visit."]),
        }
        found.facts.append(_fact(resource, key))


def _report_unmapped(segments: Sequence[Hl7Segment], found: Conversion) -> None:
    types = {_UNMAPPED[each.name] for each in segments if each.name in _UNMAPPED}
    found.add_gap("messages of this type are not converted", *sorted(types))


def _fact(resource: Json, key: tuple[str, ...], *, is_deleted: bool = False) -> ClinicalFact:
    """A key counts only if its first part, the order or visit, is known."""
    if is_deleted and not key[0]:
        raise UnconvertibleError("a deletion names no order or visit")
    return ClinicalFact(
        drop_empty(resource),
        key if key[0] else (),
        ClinicalFactStatus.WITHDRAWN if is_deleted else ClinicalFactStatus.STATED,
    )


def _identify_concept(concept: Json) -> str:
    """Return a concept's key. Senders give all free texts one code, and kiwi must not overwrite latex."""
    key = concept_key(concept)
    return concept_name(concept).casefold() if _FREE_TEXT_CODE.fullmatch(key) else key


def _map_allergy(segment: Hl7Segment, _visit: str) -> ClinicalFact:
    allergen = normalise_no_known_allergy(require_concept(segment.concept(3)))
    is_iam = segment.name == "IAM"
    # AL1 and IAM share fields 2 to 5: type, allergen, severity and reactions. In IAM-6, D deletes the allergy.
    severity = _SEVERITIES.get(segment.code(4), "")
    signs = segment.concepts(5)
    if not (signs or severity) and is_placeholder(concept_name(allergen)):
        raise UnconvertibleError("an allergy names no substance")
    degree = "" if severity and signs else severity or concept_name(segment.concept(4))
    resource = {
        "resourceType": "AllergyIntolerance",
        "clinicalStatus": build_hl7_concept(
            "allergyintolerance-clinical", "inactive" if segment.code(17) == "I" else "active"
        ),
        "verificationStatus": build_hl7_concept(
            "allergyintolerance-verification", _VERIFICATIONS.get(segment.code(17), "")
        ),
        "category": [ALLERGEN_TYPES.get(segment.code(2))],
        "code": allergen,
        "onsetDateTime": segment.time(11).value,
        "recordedDate": segment.time(13 if is_iam else 6).value,
        "reaction": signs and [{"manifestation": signs, "severity": severity}],
        "note": build_notes((degree and f"Severity: {degree}", *segment.comments)),
    }
    return _fact(
        resource,
        (_identify_concept(allergen),),
        is_deleted=is_iam and (segment.code(6) == "D" or segment.code(17) == "E"),
    )


def _described_concept(segment: Hl7Segment) -> Json:
    """Before version 2.3, DG1 and PR1 had the system, the code and the text in three fields."""
    if segment.value(4) and segment.text(3) == segment.value(3):
        return drop_empty({"coding": [build_coding(segment.value(2), segment.value(3))], "text": segment.text(4)})
    return require_concept(segment.concept(4) | segment.concept(3))


def _map_diagnosis(segment: Hl7Segment, visit: str) -> ClinicalFact:
    code = _described_concept(segment)
    # DG1-6: an admitting or a working diagnosis. In DG1-21, D deletes it.
    is_provisional = segment.code(6) in ("A", "W")
    resource = {
        "resourceType": "Condition",
        "verificationStatus": build_hl7_concept("condition-ver-status", "provisional" if is_provisional else ""),
        "category": [build_hl7_concept("condition-category", "encounter-diagnosis")],
        "code": code,
        "encounter": refer_to_stay(visit),
        "recordedDate": segment.time(5).value,
        "note": build_notes(segment.comments),
    }
    fact = _fact(resource, (visit, _identify_concept(code)), is_deleted=segment.code(21) == "D")
    if is_provisional and fact.has_content:
        fact.stage = ClinicalFactStatus.PRELIMINARY
    return fact


def _drop_settled_diagnoses(found: Conversion) -> None:
    """A discharge often lists one code as admitting and as final. Only the final one may have their common key."""
    diagnoses = [each for each in found.facts if each.type == "Condition" and each.key]
    final = {each.key: each for each in diagnoses if each.stage == ClinicalFactStatus.STATED}
    settled = {each for each in diagnoses if each.stage == ClinicalFactStatus.PRELIMINARY and each.key in final}
    with_own_words = {
        each for each in settled if "note" in each.resource or each.also_sent not in ((), final[each.key].also_sent)
    }
    dropped = settled - with_own_words - {quoted for fact in found.facts for quoted in fact.quotes}
    for fact in settled:
        fact.key = ()
    found.facts = [each for each in found.facts if each not in dropped]


def _map_problem(segment: Hl7Segment, _visit: str) -> ClinicalFact:
    code = require_concept(segment.concept(3))
    end = segment.time(9).value
    # The tables of these statuses are local, so only plain words count.
    statuses = [concept_name(each) for number in (13, 14) for each in segment.concepts(number)]
    words = {*map(str.casefold, statuses)}
    is_refuted = not words.isdisjoint(("refuted", "ruled out"))
    status = "resolved" if end else min(words & {"active", "inactive", "resolved"}, default="")
    resource = {
        "resourceType": "Condition",
        "clinicalStatus": build_hl7_concept("condition-clinical", status),
        "verificationStatus": build_hl7_concept("condition-ver-status", "refuted" if is_refuted else ""),
        "category": [build_hl7_concept("condition-category", "problem-list-item")],
        "code": code,
        "onsetDateTime": segment.time(16).value,
        "abatementDateTime": end,
        "recordedDate": segment.time(7).value,
        "note": build_notes((*(f"Status: {each}" for each in statuses), *segment.comments)),
    }
    return _fact(resource, (segment.value(4), concept_key(code), "problem"), is_deleted=segment.code(1) == "DE")


def _map_procedure(segment: Hl7Segment, visit: str) -> ClinicalFact:
    code = _described_concept(segment)
    time = segment.time(5)
    resource = {
        "resourceType": "Procedure",
        "status": "unknown",
        "code": code,
        "performedDateTime": time.value,
        "note": build_notes((time.note, *segment.comments)),
    }
    fact = _fact(resource, (visit, _identify_concept(code), time.key), is_deleted=segment.code(20) == "D")
    if fact.key and _FREE_TEXT_CODE.fullmatch(concept_key(code)):
        fact.former_key = (visit, concept_key(code), time.key)
    return fact


def _precedes_message(procedure: Hl7Segment, header: Hl7Segment) -> bool:
    """PR1 has no status. A bare day or month must be over, because the procedure may be planned for its rest."""
    is_over = not header.value(7).startswith(procedure.value(5))
    return is_over and bool(procedure.time(5).value) and procedure.time(5).seconds < header.time(7).seconds


def _map_vaccinations(segments: Sequence[Hl7Segment], found: Conversion, settings: ConversionSettings) -> None:
    if any(each.name == "OBX" and each.value(3) in _VACCINE_FINDINGS for each in segments):
        found.add_gap("a reaction, a contraindication or an immunity is not converted", "Immunization")
    for order in group_segments(segments, "ORC"):
        control = find_segment(order, "ORC")
        ordered, *groups = group_segments(order, "RXA")
        head = [segment for segment in ordered if segment.name in ("ORC", "TQ1")]
        for given, *details in groups:
            with found.gap_on_failure("Immunization"):
                fact = _map_vaccination(given, find_segment(details, "RXR"), control)
                found.facts.append(fact)
                others = [*head, *(segment for segment in details if segment.name == "RXR")]
                unread = (*read_unread_fields([given, *others]), *read_comments(others))
                keep_unread(fact, (*unread, *read_order_observations(details, settings)), found)


def _map_vaccination(given: Hl7Segment, route: Hl7Segment, control: Hl7Segment) -> ClinicalFact:
    vaccine = require_concept(given.concept(5))
    time = given.time(3)
    # RXA-20: complete, partially administered, refused, or not administered. RXA-18 is the reason for a refusal.
    if concept_key(vaccine) == _NO_VACCINE or given.code(20) not in ("", "CP", "PA", "RE", "NA"):
        raise UnconvertibleError("a vaccine is neither given nor refused")
    is_refused = given.code(20) in ("RE", "NA") or bool(given.concept(18) and not given.code(20))
    resource = {
        "resourceType": "Immunization",
        "status": "not-done" if is_refused else "completed",
        "statusReason": given.concept(18) if is_refused else None,
        "vaccineCode": vaccine,
        **({"occurrenceDateTime": time.value} if time.value else {"occurrenceString": "unknown"}),
        "lotNumber": given.value(15),
        "site": route.concept(2),
        "route": route.concept(1),
        "doseQuantity": None if given.value(6) in (_UNKNOWN_AMOUNT, "0") else given.quantity(6, 7),
        "isSubpotent": given.code(20) == "PA" or None,
        "note": build_notes(given.comments),
    }
    key = (control.value(3) or control.value(2), concept_key(vaccine), time.key)
    return _fact(resource, key, is_deleted=given.code(21) == "D")


def _map_document(segments: Sequence[Hl7Segment], found: Conversion) -> None:
    header = find_segment(segments, "TXA")
    event = segments[0].value(9, 2).upper()
    # TXA-12 is the document's number, and TXA-13 its parent's. TXA-19 is CA if it is cancelled, and OB if obsolete. The
    # events T05 and T06 add to the parent, T09 and T10 replace it, and T11 cancels the document.
    own = header.text(12)
    parent = header.text(13)
    time = header.time(4, 6, 7)
    is_addendum = event in ("T05", "T06")
    replaces_parent = event in ("T09", "T10") and parent not in ("", own)
    relation = "Addendum" if is_addendum else "Replaces an earlier letter." if replaces_parent else ""
    # TXA-9 has the authors: id, family name, given name, further names, suffix and prefix.
    authors = [" ".join(filter(None, (each[5], each[2], each[1]))) for each in header.repetitions(9)]
    status = _DOCUMENT_STATUSES.get(header.code(17))
    bare: Json = {"resourceType": "DocumentReference"}
    with found.gap_on_failure("DocumentReference"):
        if event == "T11" or header.code(19) == "CA":
            # A cancellation states no reason, and it is how an EHR takes back a note in the wrong chart.
            cancellation = _fact(bare, (own,), is_deleted=True)
            cancellation.stage = ClinicalFactStatus.WRONG_PATIENT
            found.facts.append(cancellation)
        elif content := build_attachments([each for each in segments if each.name == "OBX"]):
            resource = bare | {
                "status": "superseded" if header.code(19) == "OB" else "current",
                "docStatus": status,
                "type": _read_document_type(segments),
                "date": time.instant,
                "author": [{"display": name} for name in authors if name],
                "description": " ".join(filter(None, (relation, header.value(25)))),
                "context": {
                    "period": {"start": time.value, "end": time.value},
                    "encounter": [refer_to_stay(find_segment(segments, "PV1").value(19))],
                },
                "content": content,
            }
            # An addendum under its document's own number must not replace that document.
            fact = _fact(resource, ("" if is_addendum and parent in ("", own) else own,))
            fact.stage = ClinicalFactStatus.PRELIMINARY if status == "preliminary" else ClinicalFactStatus.STATED
            found.facts.append(fact)
            keep_unread(fact, _read_unread_of_document(segments), found)
            found.unknown_document_type = _find_unknown_type(segments)
            if replaces_parent:
                found.facts.append(_fact(bare, (parent,), is_deleted=True))
        elif replaces_parent:
            found.facts.append(_fact(bare, (parent,), is_deleted=True))
            found.add_gap("a letter is replaced by one whose text was not sent", "DocumentReference")
        elif header.code(19) == "OB":
            found.facts.append(_fact(bare, (own,), is_deleted=True))


def _read_document_type(segments: Sequence[Hl7Segment]) -> Json:
    """Return TXA-2 with the LOINC codes by which clients search: that of HL7's type, and that of the whole text."""
    header = find_segment(segments, "TXA")
    stated = header.concept(2)
    code, text, system = (header.value(2, component) for component in (1, 2, 3))
    name, loinc = find_hl7_document_type(code, system) or ("", "")
    standard = build_standard_coding(code, text, system)
    if name and concept_name(stated).upper() == code.upper():
        stated = {"coding": [standard]} | stated | {"text": name}
    if standard and not loinc and standard not in stated["coding"]:
        stated["coding"].append(standard)  # The sender's own text may not tell its topic.
    codes = [loinc]
    parts = [segment.concept(3) for segment in segments if segment.name == "OBX"]
    # Different codes are those of its sections. One with a category, such as imaging, would change who may read it.
    if len({*map(concept_key, parts)}) == 1 and _categories_of_type(parts[0]) == _categories_of_type(stated):
        codes += _loinc_codes_of(parts[0])
    added = [
        {"system": _LOINC, "code": code} for code in dict.fromkeys(codes) if code not in ("", *_loinc_codes_of(stated))
    ]
    if not stated and added:
        return parts[0]
    return stated | {"coding": [*stated.get("coding", ()), *added]}


def _find_unknown_type(segments: Sequence[Hl7Segment]) -> str | None:
    """Return the code in TXA-2, which may be empty, if nothing in that field tells the letter's topic."""
    header = find_segment(segments, "TXA")
    stated = ([header.value(2, first + offset) for offset in range(3)] for first in (1, 4))
    return None if any(is_known_document_type(*each) for each in stated) else header.value(2)


def _categories_of_type(concept: Json) -> set[str]:
    return {*coded_categories({"resourceType": "DocumentReference", "type": concept})}


def _loinc_codes_of(concept: Json) -> list[str]:
    return [coding["code"] for coding in concept.get("coding", ()) if coding.get("system") == _LOINC]


def _read_unread_of_document(segments: Sequence[Hl7Segment]) -> Iterator[UnreadText]:
    around = [segment for segment in segments if segment.name in ("TXA", "ORC", "OBR", "TQ1")]
    lines = [segment for segment in segments if segment.name == "OBX"]
    yield from (UnreadText("Order", concept_name(order.concept(4))) for order in around if order.name == "OBR")
    yield from (UnreadText("Part", line.value(3, 2)) for line in lines)
    yield from read_unread_fields((*around, *lines))
    yield from read_comments(around)


_SEGMENT_MAPPERS: dict[str, tuple[str, Callable[[Hl7Segment, str], ClinicalFact]]] = {
    "AL1": ("AllergyIntolerance", _map_allergy),
    "IAM": ("AllergyIntolerance", _map_allergy),
    "DG1": ("Condition", _map_diagnosis),
    "PRB": ("Condition", _map_problem),
    "PR1": ("Procedure", _map_procedure),
}
_ORDER_MAPPERS: dict[str, Callable[[Sequence[Hl7Segment], Conversion, ConversionSettings], None]] = {
    "ADT": map_results,
    "ORU": map_results,
    "RDE": map_prescriptions,
    "VXU": _map_vaccinations,
}
"""An OBX in a VXU or RDE describes the order, and is no result."""
