"""Reads what a message of HL7 version 2 announces: its event, its patients and their visit.

The feed uses this to find out whose chart a message belongs to, and whether it may be shared. So only the segments in
``_SEGMENTS`` are parsed. ``node.formats.conversion`` reads the clinical ones. The ``salvage_`` functions read a damaged
message, so that an opt-out or a protection in it is not lost.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from hashlib import blake2b
from typing import Any, NamedTuple

from caretrace.protocol.dates import parse_iso_time
from node.formats.fhir.consent_forms import IN_TYPE, NO_FORMS, ConsentForms
from node.formats.fhir.patient_matching import DeletablePart
from node.formats.fhir.privacy_choices import ConSegment, PrivacyChoice, choice_in_con_segment, opt_out_flags
from node.formats.hl7v2.charsets import Hl7File, split_header, stated_encoding
from node.formats.hl7v2.contacts import read_contact_elements
from node.formats.hl7v2.content import has_corrected_order
from node.formats.hl7v2.parser import FieldReader, Hl7Message, given_names, translate_parser_errors
from node.formats.hl7v2.segments import segments_of

_SEGMENTS = (b"MSH", b"EVN", b"PID", b"PD1", b"PV1", b"PV2", b"MRG", b"ARV", b"CON", b"NK1")
_SEGMENT_NAMES = {each.decode() for each in _SEGMENTS}
_TIME = re.compile(r"([0-9]{8,14})(?:\.[0-9]*)?([+-][0-9]{4})?")
_YEARS = range(1971, 2999)
# The protection indicators of the patient and of the visit.
_INDICATORS = (("PD1", 12), ("PV2", 22))
_YES = ("Y", "YES", "1", "TRUE", "J", "JA")
_NO = ("N", "NO", "0", "FALSE", "NEIN", '""')
_NO_RESTRICTIONS = ("NO", "OI")
"""None, and opt in."""
_US_SSN = "http://hl7.org/fhir/sid/us-ssn"
_SEXES = {"F": "female", "M": "male", "O": "other"}
# XPN-7: legal, display, maiden, birth, alias and nickname.
_NAME_USES = {"L": "official", "D": "usual", "M": "maiden", "B": "maiden", "A": "nickname", "N": "nickname"}
# XAD-7: home, permanent, legal, current, vacation, business and office. Then mailing, shipping and billing.
_ADDRESS_USES = {"H": "home", "P": "home", "L": "home", "C": "temp", "V": "temp", "B": "work", "O": "work"}
_POSTAL_ADDRESSES = ("M", "SH", "BI")
_NO_ADDRESSES = ("BA", "BDL", "N", "F")
"""A bad address, places of birth, and the country of origin."""
_OTHER_ADDRESSES = (*_POSTAL_ADDRESSES, *_NO_ADDRESSES, "B", "O")
_CORRECTIONS = (("ADT", "A08"), ("ADT", "A31"), ("ADT", "A13"))
"""Updates of a patient, and a cancelled discharge."""
SEGMENTS_BYTES_MAX = 64 << 10
_NULL = '""'


class Hl7Identifier(NamedTuple):
    """An identifier in PID-3 or MRG-1: its value, all names of its assigning authority, and its type."""

    value: str
    authorities: frozenset[str]
    kind: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Hl7Patient:
    """The patient of one PID segment, and the identifiers that a merge retires (MRG-1).

    ``protections`` are the restrictions of access that the message sets or ends, such as ``PD1-12`` or ``ARV LOC``.
    ``is_unidentified`` is PID-31. ``account`` is MRG-3, or else PID-18. ``choices`` are its CON segments.
    ``deleted`` are the parts of the demographics for which it has HL7's null.
    """

    identifiers: tuple[Hl7Identifier, ...]
    merged: tuple[Hl7Identifier, ...]
    resource: dict[str, Any]
    protections: dict[str, bool]
    is_unidentified: bool = False
    account: str = ""
    choices: tuple[PrivacyChoice, ...] = ()
    deleted: frozenset[DeletablePart] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Hl7Event:
    """A message without its clinical content. ``kind`` and ``event`` are such as ADT and A01.

    Attributes:
        fingerprint: the same if the message is sent again, also with a new time of sending.
        event_s, recorded_s: when the event happened, and when it was entered, by EVN; 0 if the message does not say.
        sent_s: MSH-7, or 0.
        sender: the application in MSH-3.
        patient_class: PV1-2, such as I for an inpatient.
        visit, former_visit: the numbers in PV1-19 and MRG-5; empty if there is none.
        moved_visits: MRG-5 of each MRG segment. One A45 may move several visits.
        occurred, sent, admitted, discharged, expected: the time of ``event_s``, MSH-7, PV1-44, PV1-45 and PV2-8. They
            have no zone if MSH-7 has none either.
        is_correction: it may report that the text of a document or a report has changed.
    """

    kind: str
    event: str
    fingerprint: str
    event_s: int
    recorded_s: int = 0
    sent_s: int = 0
    sender: str = ""
    patient_class: str
    visit: str
    former_visit: str
    moved_visits: tuple[str, ...] = ()
    occurred: datetime | None = None
    sent: datetime | None = None
    admitted: datetime | None = None
    discharged: datetime | None = None
    expected: datetime | None = None
    is_correction: bool
    subjects: tuple[Hl7Patient, ...]


def parse_hl7_event(message: bytes, forms: ConsentForms = NO_FORMS) -> Hl7Event:
    """Parse the event, the patients and the visit of a message.

    Raises:
        ValueError: it is damaged.
    """
    header = msh_fields_of(message)
    if len(header) < 9:
        raise ValueError("the message does not begin with a whole MSH segment")
    file = Hl7File.of(message)
    lines = [_without_form_text(each) for each in file.segments if each[:3] in _SEGMENT_NAMES and each[3:].strip()]
    if not lines or sum(map(len, lines)) > SEGMENTS_BYTES_MAX:
        raise ValueError(f"its segments about patients have more than {SEGMENTS_BYTES_MAX} bytes")
    text = "\r".join(lines)
    encoding = file.decoded[0].encoding
    # Since version 2.9, ARV comes before the first patient.
    start, *groups = re.split(r"\r(?=PID)", text)
    with translate_parser_errors():
        whole = Hl7Message(text, encoding)
        by_patient = [whole] if len(groups) == 1 else (Hl7Message(f"{start}\r{each}", encoding) for each in groups)
        kind, event = _message_type(whole)
        return Hl7Event(
            kind=kind,
            event=event,
            fingerprint=_fingerprint(header, message),
            event_s=_seconds(whole.first("EVN", 6) or whole.first("EVN", 2)),
            recorded_s=_seconds(whole.first("EVN", 2)),
            sent_s=_seconds(whole.first("MSH", 7)),
            sender=next((part for parts in whole.all("MSH", 3) for part in parts if part), ""),
            patient_class=whole.first("PV1", 2).upper(),
            visit=whole.first("PV1", 19).strip('"'),
            former_visit=whole.first("MRG", 5).strip('"'),
            moved_visits=tuple(parts[0] for parts in whole.all("MRG", 5) if parts[0].strip('"')),
            occurred=_instant(whole.first("EVN", 6) or whole.first("EVN", 2), header[6]),
            sent=_instant(header[6], header[6]),
            admitted=_instant(whole.first("PV1", 44), header[6]),
            discharged=_instant(whole.first("PV1", 45), header[6], time_of_day="235959"),
            expected=_instant(whole.first("PV2", 8), header[6]),
            is_correction=kind.upper() == "MDM" or has_corrected_order(file),
            subjects=tuple(_subject_of(patient, forms) for patient in by_patient),
        )


def salvage_patients(message: bytes, forms: ConsentForms) -> list[Hl7Patient]:
    """Return what can be read of a damaged message's patients and their protections. Its last segment may be cut."""
    segments = segments_of(message[:SEGMENTS_BYTES_MAX])
    if segments and segments[-1].startswith(b"PID"):
        segments.pop()  # The beginning of an MRN is another patient's.
    lines = [each for each in segments if each[:3] in (b"PID", b"PD1", b"PV2", b"ARV", b"CON") and each[3:].strip()]
    start, *groups = b"\r".join((msh_line_of(message).encode("latin-1"), *lines)).split(b"\rPID")
    patients = list[Hl7Patient]()
    for group in groups:
        text, encoding, _ = Hl7File(start + b"\rPID" + group).decoded[0]
        with suppress(ValueError), translate_parser_errors():  # The operator learns of the message in any case.
            patients.append(_subject_of(Hl7Message(text, encoding), forms))
    return patients


def salvage_event_s(message: bytes) -> int:
    """Return the ``event_s`` of a damaged message; 0 if it cannot be read."""
    lines = (each for each in segments_of(message[:SEGMENTS_BYTES_MAX]) if each.startswith((b"MSH", b"EVN")))
    with suppress(ValueError):
        return parse_hl7_event(b"\r".join(lines)).event_s
    return 0


def is_for_training(message: bytes) -> bool:
    """Tell whether a message is for training or debugging (MSH-11)."""
    return msh_components_of(message, 11)[0] in ("T", "D")


def msh_components_of(message: bytes, field: int) -> list[str]:
    """Return the components of a field of MSH in upper case, also of a damaged message: at least two."""
    fields = msh_fields_of(message)
    if len(fields) < field:
        return ["", ""]
    return [*(each.strip().upper() for each in fields[field - 1].split(fields[1][:1] or "^")), ""]


def control_id(message: bytes) -> str:
    """Return the sender's id of a message; empty if it has none."""
    return "".join(msh_fields_of(message)[9:10])[:64]


def msh_fields_of(message: bytes) -> list[str]:
    """Return the fields of MSH byte for byte, so that MSH-n is at n - 1."""
    line = msh_line_of(message).encode("latin-1")
    return [each.decode("latin-1") for each in split_header(line, stated_encoding(line))] if line else []


def msh_line_of(message: bytes) -> str:
    """Return the line with MSH byte for byte; empty if there is none."""
    segments = segments_of(message[:SEGMENTS_BYTES_MAX])
    return segments[0].decode("latin-1").partition("\n")[0] if segments else ""


def _fingerprint(header: Sequence[str], message: bytes) -> str:
    """Hash sender, event, id and patients: some senders use an id twice. The time stands in for a missing id."""
    named = (*header[2:4], header[8], "".join(header[9:10]) or header[6])
    # The stored fingerprints of release 0.8.0 do not cover NK1. None covers the further lines of a segment.
    segments = [each for each in segments_of(message) if each[:3] in _SEGMENTS and each[3:].strip()][1:]
    lines = (_without_form_text(each.decode("latin-1")) for each in segments if not each.startswith(b"NK1"))
    said = [each.encode("latin-1").partition(b"\n")[0].rstrip() for each in lines]
    return blake2b(repr((named, said)).encode(), digest_size=16).hexdigest()


def _seconds(text: str) -> int:
    """Return a time of HL7 as seconds since 1970, or 0. Without a zone, it only compares with others of its sender."""
    with suppress(ValueError):
        if found := _TIME.fullmatch(text):
            return int(datetime.strptime(found[1].ljust(14, "0") + (found[2] or "Z"), "%Y%m%d%H%M%S%z").timestamp())
    return 0


def _instant(text: str, sent: str, time_of_day: str = "") -> datetime | None:
    """Return a time with its own zone, or that of MSH-7. Placeholders, such as the years 1 and 9999, are none."""
    with suppress(ValueError):
        if found := _TIME.fullmatch(text):
            digits = (found[1] + time_of_day if len(found[1]) == len("20270301") else found[1]).ljust(14, "0")
            of_header = _TIME.match(sent)
            zone = found[2] or (of_header and of_header[2]) or ""
            moment = parse_iso_time(f"{digits[:8]}T{digits[8:]}{zone}")
            return moment if moment.year in _YEARS else None
    return None


def _subject_of(message: Hl7Message, forms: ConsentForms) -> Hl7Patient:
    def identifiers(segment: str, field: int) -> tuple[Hl7Identifier, ...]:
        found = (each for each in message.all(segment, field) if each[0])
        return tuple(Hl7Identifier(each[0], message.authorities(each[3]), each[4].upper()) for each in found)

    choices = (*_privacy_choices(message, forms),)
    # Up to version 2.3, the events about a person have their identifiers in PID-2 and MRG-4.
    return Hl7Patient(
        identifiers=identifiers("PID", 3) or identifiers("PID", 2),
        merged=(*dict.fromkeys(identifiers("MRG", 1) or identifiers("MRG", 4)),),
        resource=_patient_resource(message),
        protections=_protections(message, forms) | opt_out_flags(choices),
        choices=choices,
        deleted=_deleted_parts(message),
        is_unidentified=message.first("PID", 31).upper() == "Y",
        account=(message.first("MRG", 3) or message.first("PID", 18)).strip('"'),
    )


def _patient_resource(message: Hl7Message) -> dict[str, Any]:
    """Return the Patient with all that tells people apart. HL7's null is empty here: see ``_deleted_parts``."""

    def repetitions(field: int) -> list[list[str]]:
        return [[each.strip('"') for each in (*parts, "")] for parts in message.leading_subcomponents("PID", field)]

    patient = message.patients()[0]
    order = message.first("PID", 25)
    sent = message.first("MSH", 7)
    return patient | {
        "identifier": [*patient["identifier"], *({"system": _US_SSN, "value": each[0]} for each in repetitions(19))],
        "name": [
            {"family": each[0], "given": given_names(each), "use": _NAME_USES.get(each[6].upper())}
            for each in repetitions(5)
        ],
        "gender": _SEXES.get(message.first("PID", 8).upper(), ""),
        "address": [_address(each, sent) for each in repetitions(11) if each[6].upper() not in _NO_ADDRESSES],
        **({"deceasedBoolean": False} if _denies_death(message) else {}),
        **read_contact_elements(message),
        **({"multipleBirthInteger": int(order)} if re.fullmatch("0?[1-9]", order) else {}),
    }


def _deleted_parts(message: Hl7Message) -> frozenset[DeletablePart]:
    """An empty field keeps a value, and two quotes delete it. What identifies a patient is only ever replaced."""
    homes = (each for each in message.all("PID", 11) if "".join(each[6:7]).upper() not in _OTHER_ADDRESSES)
    nulls: dict[DeletablePart, bool] = {
        "address": any(each[0] == _NULL for each in homes),
        "further given names": next((each[2] == _NULL for each in message.all("PID", 5)), False),
        "phone": message.first("PID", 13) == _NULL,
        "sex": message.first("PID", 8) == _NULL,
    }
    return frozenset(part for part, is_null in nulls.items() if is_null)


def _address(parts: Sequence[str], message_time: str) -> dict[str, Any]:
    """Return an XAD as an Address, with its type (XAD-7) and its expiry (XAD-14)."""
    kind = parts[6].upper()
    expiry = "".join(parts[13:14])
    return {
        "line": [parts[0], parts[1]],
        "city": parts[2],
        "postalCode": parts[4],
        "use": _ADDRESS_USES.get(kind),
        "type": "postal" if kind in _POSTAL_ADDRESSES else None,
        "period": {"end": expiry if expiry < message_time else ""},
    }


def _message_type(message: Hl7Message) -> tuple[str, str]:
    """Return the message code and the trigger event."""
    kind, event, *_ = next(message.all("MSH", 9), ["", ""])
    return kind.upper(), (event or message.first("EVN", 1)).upper()


def _denies_death(message: Hl7Message) -> bool:
    """Tell whether a correction says that the patient is alive. In other messages, N may be a mere default."""
    time = message.first("PID", 29)
    indicator = message.first("PID", 30).upper()
    return _message_type(message) in _CORRECTIONS and time in ("", '""') and (indicator or time) in ("N", '""')


def _protections(message: Hl7Message, forms: ConsentForms) -> dict[str, bool]:
    """Only ADT ends a flag. Another type sets flags of its own. A message without a readable type may be ADT."""
    kind, _ = _message_type(message)
    flags = _stated_flags(message, forms)
    if kind == "ADT":
        return flags
    ending = IN_TYPE + kind if re.fullmatch("[A-Z0-9]{3}", kind) else ""
    return {mark + ending: True for mark, is_set in flags.items() if is_set}


def _stated_flags(message: Hl7Message, forms: ConsentForms) -> dict[str, bool]:
    """Read the protection indicators and the access restrictions. A field that is empty changes nothing."""
    found = dict[str, bool]()
    for segment, number in _INDICATORS:
        field = f"{segment}-{number}"
        value = message.first(segment, number).upper()[:32]
        mark = f"{field} {value}"
        if value in _YES:
            found[field] = True
        elif value in _NO or (value and _is_own_word_for_no(mark, field, forms)):
            found[field] = False
        elif value:
            found[mark] = True
    for action, value in message.pairs("ARV", 2, 3):
        if value.upper() in _NO_RESTRICTIONS:
            found["ARV"] = False
        else:
            found[f"ARV {value.upper()[:32]}".strip()] = action.upper() != "D"
    return found


def _is_own_word_for_no(mark: str, field: str, forms: ConsentForms) -> bool:
    """Only a setting says so. An answer may be changed, and so must end no protection."""
    return forms.names_flag(mark) and forms.step_of_flag(mark) == "nothing" != forms.step_of_flag(field)


def _privacy_choices(message: Hl7Message, forms: ConsentForms) -> Iterator[PrivacyChoice]:
    for name, fields in message.segments():
        if name == "CON" and (choice := choice_in_con_segment(_con_segment(fields, message), forms)):
            yield choice


def _con_segment(fields: FieldReader, message: Hl7Message) -> ConSegment:
    def component(number: int, position: int = 1) -> str:
        return next(fields(number), ["", "", ""])[position - 1].strip('"').upper()

    sent = _instant(message.first("MSH", 7), "")
    return ConSegment(
        type_code=component(2),
        type_text=component(2, 2),
        type_system=component(2, 3),
        form=component(3),
        form_number=component(4),
        limits=component(9),
        status=component(11) or component(11, 2),
        decided=component(13),
        start=component(14),
        end=component(15),
        sent=sent.date() if sent else None,
    )


def _without_form_text(segment: str) -> str:
    """Blank CON-5 to CON-8, which may have the pages of a consent form."""
    if not segment.startswith("CON"):
        return segment
    separator = segment[3:4]
    fields = segment.split(separator, 9)
    return separator.join("" if 5 <= number <= 8 else field for number, field in enumerate(fields))
