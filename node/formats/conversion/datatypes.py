"""Builds FHIR R4 data types from HL7's times, numbers and codes. A missing value is None or empty, never a default."""

import re
from collections.abc import Iterable
from datetime import UTC, datetime
from decimal import Decimal
from functools import lru_cache
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

from caretrace.protocol.dates import parse_iso_time
from node.formats.conversion.facts import Json, UnconvertibleError
from node.formats.fhir.extensions import ALSO_SENT, CONTRADICTION

TERMINOLOGY = "http://terminology.hl7.org/CodeSystem/"
SNOMED = "http://snomed.info/sct"

# Each system's OID below 2.16.840.1.113883, and its names in HL7 v2.
_SYSTEMS = {
    "http://loinc.org": ("6.1", "LN", "LOINC"),
    SNOMED: ("6.96", "SCT", "SNOMED-CT", "SNOMEDCT"),
    "http://www.nlm.nih.gov/research/umls/rxnorm": ("6.88", "RXNORM", "RXN"),
    "http://hl7.org/fhir/sid/cvx": ("12.292", "CVX"),
    "http://hl7.org/fhir/sid/ndc": ("6.69", "NDC"),
    "http://hl7.org/fhir/sid/icd-10": ("6.3", "I10", "ICD10", "ICD-10"),
    "http://hl7.org/fhir/sid/icd-10-cm": ("6.90", "I10C", "ICD-10-CM"),
    "http://hl7.org/fhir/sid/icd-9-cm": ("6.103", "I9C", "I9CDX", "I9"),
    "http://www.cms.gov/Medicare/Coding/ICD10": ("6.4", "I10P"),
    "http://www.ama-assn.org/go/cpt": ("6.12", "C4", "CPT"),
    "http://www.whocc.no/atc": ("6.73", "WC", "ATC"),
    "http://fdasis.nlm.nih.gov": ("4.9", "UNII"),
    "http://ncicb.nci.nih.gov/xml/owl/EVS/Thesaurus.owl": ("3.26.1.1", "NCIT"),
    "http://unitsofmeasure.org": ("6.8", "UCUM"),
    f"{TERMINOLOGY}v3-ObservationInterpretation": ("5.83", "HL70078"),
    f"{TERMINOLOGY}v3-ActCode": ("5.4",),
}
_URI_OF = {name: uri for uri, (oid, *names) in _SYSTEMS.items() for name in (f"2.16.840.1.113883.{oid}", *names)}
_OID = re.compile(r"[0-2](\.[0-9]+)+")
_NUMBER = re.compile(r"[+-]?([0-9]{1,30}(\.[0-9]{0,30})?|\.[0-9]{1,30})([eE][+-]?0?[0-9]{1,2})?")
_DECIMAL_COMMA = re.compile(r"[+-]?[0-9]+,([0-9]{1,2}|[0-9]{4,})")
_TIME = re.compile(r"((?:[0-9]{2}){2,7})(?:\.[0-9]*)?([+-](?:(?:0[0-9]|1[0-3])[0-5][0-9]|1400))?")
NO_KNOWN_ALLERGIES = {
    "": ("716186003", "No known allergy"),
    "medication": ("409137002", "No known drug allergy"),
    "food": ("429625007", "No known food allergy"),
}
_YEARS = range(1880, 2200)
"""Systems write years such as 0001 and 9999 when they know none."""


class Hl7Time(NamedTuple):
    """A time as FHIR can state it. FHIR has no clock time without a zone, so such a time is left in ``clock``."""

    value: str = ""
    clock: str = ""
    seconds: int = 0
    zone: str = ""

    @property
    def key(self) -> str:
        """The same text for the same time, however many digits it was written with."""
        return str(self.seconds)

    @property
    def instant_key(self) -> str:
        """Like ``key``, and also the same in whichever zone it was written. It changes with the setting of the zone."""
        return str(int(parse_iso_time(self.value).timestamp())) if self.instant else self.key

    @property
    def instant(self) -> str:
        """The value, if it has a clock time."""
        return self.value if "T" in self.value else ""

    @property
    def offset_s(self) -> int | None:
        """How far the sender's clock is ahead of ``seconds``; None if these are that clock's own, without a zone."""
        offset = parse_iso_time(self.value).utcoffset() if self.zone and self.instant else None
        return None if offset is None else int(offset.total_seconds())

    @property
    def note(self) -> str:
        """A sentence with the clock time that ``value`` lacks."""
        # Summaries recognise this sentence by ``LOCAL_TIME_NOTE`` in ``node.summary_definition``.
        return self.clock and f"At {self.clock}; the sender gave no time zone."


@lru_cache(maxsize=64)  # The entries of an original share a few times.
def parse_time(text: str, zone: str = "") -> Hl7Time:
    """Parse ``20240502101500+0200`` or its beginning. ``zone`` applies if it has none. An invalid time is empty.

    ``zone`` is an offset, or a name such as ``Europe/Berlin``. A name leaves ``seconds`` as they are without a zone:
    they identify and order stored facts, which must not change with a setting.
    """
    if zone[:1].isalpha():
        return _in_named_zone(parse_time(text), ZoneInfo(zone))
    if not (found := _TIME.fullmatch(text.strip())):
        return Hl7Time()
    digits = found[1]
    zone = found[2] or zone
    whole = digits + "00000101000000"[len(digits) :]
    try:
        moment = parse_iso_time(f"{whole[:8]}T{whole[8:]}{zone}")
    except ValueError:
        return Hl7Time()
    if moment.year not in _YEARS:
        return Hl7Time()
    written = moment.isoformat()
    seconds = int((moment if zone else moment.replace(tzinfo=UTC)).timestamp())
    if len(digits) <= 8:
        # Keep the sender's precision: 4, 6 or 8 digits are 4, 7 or 10 characters of a date.
        return Hl7Time(written[: len(digits) * 3 // 2 - 2], "", int(moment.replace(tzinfo=UTC).timestamp()), zone)
    if zone:
        return Hl7Time(written, "", seconds, zone)
    # Many systems pad a date with zeros.
    return Hl7Time(written[:10], written[11:].removesuffix(":00") if int(whole[8:]) else "", seconds)


def _in_named_zone(time: Hl7Time, zone: ZoneInfo) -> Hl7Time:
    if not time.clock:
        return time
    moment = datetime.fromisoformat(f"{time.value}T{time.clock}").replace(tzinfo=zone)
    # When clocks go back, an hour occurs twice. And FHIR cannot state the seconds of some historical offsets.
    if moment.utcoffset() != moment.replace(fold=1).utcoffset() or len(f"{moment:%z}") != len("+0100"):
        return time
    return time._replace(value=moment.isoformat(), clock="")


def parse_decimal(text: str) -> Decimal | None:
    """Parse a number, and keep its digits: 7.10 is not 7.1."""
    return Decimal(text) if _NUMBER.fullmatch(text.strip()) else None


def with_decimal_point(number: str) -> str:
    """Write ``6,4`` as ``6.4``. Before exactly three digits, a comma may group thousands, so it stays."""
    return number.replace(",", ".") if _DECIMAL_COMMA.fullmatch(number.strip()) else number


def build_quantity(number: str, unit: str) -> Json:
    """Return a Quantity with the unit as it was written; empty if there is no number."""
    return {} if (value := parse_decimal(number)) is None else {"value": value, "unit": unit}


def is_valid_range(ends: Json) -> bool:
    """Tell whether the known ends of a Range have one unit, and are in order."""
    low = ends.get("low")
    high = ends.get("high")
    return not (low and high) or (low["unit"] == high["unit"] and low["value"] <= high["value"])


def build_period(start: Hl7Time, end: Hl7Time) -> Json:
    """Return a Period. FHIR forbids an end before the start, so such an end is left out."""
    is_ordered = start.seconds <= end.seconds or start.value.startswith(end.value) or not start.value
    return {"start": start.value, "end": end.value if is_ordered else ""}


def build_coding(system: str, code: str, display: str = "") -> Json:
    """Return a Coding for a system's OID or HL7 v2 name. A local name is no URI, so it is left out."""
    uri = _URI_OF.get(system.upper()) or (f"urn:oid:{system}" if _OID.fullmatch(system) else "")
    return {"system": uri, "code": " ".join(code.split()), "display": display.strip()} if code.strip() else {}


def build_hl7_concept(code_system: str, code: str) -> Json:
    """Return a CodeableConcept of one of HL7's own code systems; empty without a code."""
    return {"coding": [{"system": TERMINOLOGY + code_system, "code": code}]} if code else {}


def build_no_known_allergy(category: str) -> Json:
    """Return the concept that denies all allergies, or those to ``medication`` or ``food``."""
    code, display = NO_KNOWN_ALLERGIES[category]
    return {"coding": [{"system": SNOMED, "code": code, "display": display}], "text": display}


def build_notes(texts: Iterable[str]) -> list[Json]:
    """Return an Annotation for each distinct text."""
    return [{"text": each} for each in dict.fromkeys(texts) if each.strip()]


def build_extension(url: str, **parts: tuple[str, object]) -> Json:
    """Return a complex extension. Each part is its FHIR type and its value; those with an empty text are left out."""
    stated = [{"url": name, f"value{kind}": value} for name, (kind, value) in parts.items() if value != ""]
    return {"url": url, "extension": stated}


def with_medicine_category(medicine: Json, category: str, stay: Json) -> Json:
    """Return a MedicationRequest or a MedicationStatement that says where it is taken."""
    if medicine["resourceType"] == "MedicationRequest":
        return medicine | drop_empty(
            {"category": [build_hl7_concept("medicationrequest-category", category)], "encounter": stay}
        )
    return medicine | drop_empty(
        {"category": build_hl7_concept("medication-statement-category", category), "context": stay}
    )


def add_mark(resource: Json, extension: Json, note: str) -> Json:
    """Return a resource with an extension for programs, and a first note that tells people the same."""
    return resource | {
        "extension": [*resource.get("extension", ()), extension],
        "note": [{"text": note}, *resource.get("note", ())],
    }


def with_also_sent(resource: Json, texts: Iterable[str]) -> Json:
    """Return a resource with the texts that have no place in its elements."""
    extensions = [{"url": ALSO_SENT, "valueString": text} for text in texts]
    return resource | {"extension": [*resource.get("extension", ()), *extensions]} if extensions else resource


def mark_contradiction(resource: Json, subject: str, detail: str) -> Json:
    """Return a resource that says what its document's text does not confirm."""
    note = f"The coded {subject} could not be confirmed: {detail}"
    return add_mark(resource, {"url": CONTRADICTION, "valueCode": subject}, note)


def date_by_report(resource: Json, element: str, reported: str) -> Json:
    """Give an undated resource the day of its message, and say so. Without a date, it would never count as old."""
    if element in resource or not reported:
        return resource
    # Summaries recognise this sentence by ``REPORT_DAY_NOTE`` in ``node.summary_definition``.
    note = {"text": f"Reported on {reported[:10]}; the sender gave no other date."}
    return resource | {element: reported[:10], "note": [*resource.get("note", ()), note]}


def require_concept(concept: Json) -> Json:
    """Return the concept that an entry is about.

    Raises:
        UnconvertibleError: it is empty.
    """
    if not concept:
        raise UnconvertibleError("an entry has neither a code nor a name")
    return concept


def concept_key(concept: Json) -> str:
    """Return a concept's first code, or else its text."""
    return str(concept["coding"][0]["code"] if "coding" in concept else concept.get("text", "").casefold())


def concept_name(concept: Json) -> str:
    """Return a concept's text, or else its first code."""
    return str(concept.get("text") or concept_key(concept))


def drop_empty(element: Json) -> Json:
    """Remove the empty elements at any depth, as FHIR requires. Zero and false are values."""
    return {
        name: kept
        for name, value in element.items()
        if (kept := _without_empty(value) if value and isinstance(value, (dict, list)) else value) or kept == 0
    }


def _without_empty(value: Any) -> Any:
    if isinstance(value, list):
        return [*filter(None, map(_without_empty, value))]
    return drop_empty(value) if isinstance(value, dict) else value
