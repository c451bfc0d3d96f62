"""Classifies a FHIR R4 resource for ingest: patient, categories, days, sensitivity and version.

All imports use ``classify_resource``. It is pure, reports its guesses, and refuses a resource if it cannot decide.

Consents and exclusions select records by *category*, *days* and *labels*. So the result decides who may read a record,
and a missing value can reveal what a patient has excluded. Therefore a record gets the categories, days and labels of
all that is embedded in it. One with an unreadable document gets those of ``file_formats.UNREADABLE``, so that every
exclusion applies to it.

A *topic* is a label, or the category ``genetics``, that words or codes suggest (``sensitive_topics``). A *guess* is a
message to the sender about something that was inferred. *Hints* are what a person has stated. They add to what the
resource says, and replace only a default category or a guessed date.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import date
from typing import Any, NamedTuple

from caretrace.protocol.codes import (
    CATEGORIES,
    CONFIDENTIALITY,
    LOINC,
    PURPOSES,
    SENSITIVITIES,
    labels_including,
    sensitivities_of,
)
from caretrace.protocol.dates import end_of_month
from caretrace.protocol.record import YEAR_MIN
from node.formats.analysis.bare_codes import find_bare_codes
from node.formats.analysis.contents import EmbeddedContents, extract_embedded_contents, starts_like_hl7v2
from node.formats.analysis.sensitive_topics import (
    BETWEEN_ELEMENTS,
    GENETICS,
    collect_text_and_codes,
    find_sensitive_topics,
)
from node.formats.document_types import LOINC_CATEGORIES, name_of_coding
from node.formats.fhir.elements import FIRST_DAY, LAST_DAY, R4_TYPES, FhirError, objects_at, values_at, walk_objects
from node.formats.fhir.file_formats import UNREADABLE, convert_to_r4
from node.formats.fhir.meta import unknown_in_meta
from node.formats.fhir.patient_matching import (
    PatientReferenceMatcher,
    contained_resources_by_id,
    require_subject,
    subject_identifier_sets,
)
from node.formats.fhir.search import find_unreadable_dates
from node.formats.fhir.sections import match_section_types
from node.formats.text_extraction import extract_text

# --- Classification ---------------------------------------------------------------------------------------------------


# Supporting resources without clinical statements of their own, such as the specimen or the drug.
_BESIDE = frozenset(
    {"Binary", "Device", "DeviceMetric", "Medication", "Provenance", "Questionnaire", "ServiceRequest", "Specimen"}
)
PEOPLE_AND_PLACES = frozenset(
    {"Patient", "Practitioner", "PractitionerRole", "Organization", "Location", "RelatedPerson", "Person", "Group"}
)
# Every element by which R4 says that a resource was entered in error.
_STATUSES = ("status", "docStatus", "legalState", "lifecycleStatus", "operationalStatus", "verificationStatus")
# Elements to which R4 gives the type Attachment, beside those that are called so, such as ``contentAttachment``.
_ATTACHMENTS = frozenset({"content", "form", "image", "presentedForm"})
_OF_ATTACHMENTS = frozenset({"contentType", "data", "_data", "hash", "size", "title"})
UNKNOWN_IN_META = "META-"
"""Begins the local label that stands for an unknown element of ``meta``."""
# Security labels that HL7 defines, and that are neither a topic nor a level. HL7 v2 and C-CDA may send them without a
# system: its tables 0177 and 0719, and the purposes and usual handling instructions of version 3.
_OF_HL7 = ("http://terminology.hl7.org/", "http://hl7.org/fhir/")
_STANDARD_LABELS = frozenset(
    {*PURPOSES, "EMP", "UWM", "VIP", "DIA", "DR", "ORG", "PAT", "PHY", "REG", "NOREUSE", "NORDSCLCD", "NORDSLCD"}
    | {"NORMAL", "UNRESTRICTED"}  # Two levels by their names, which some servers send without a code.
)
LABEL_GUESSES = {
    code: f"it has no label and seems to be about {meaning}, so it is labelled {code}"
    for code, (_, meaning) in SENSITIVITIES.items()
}
"""The message about a guessed label."""
DEFAULT_CATEGORY = "{} without a known category counts as {}"
UNREAD = "not all of it is text that can be read, as in a scan: label it yourself if it is sensitive"
UNREADABLE_DOCUMENT = "a document in it cannot be read ({}), so it is filed so that every exclusion applies"
NOT_COMPARED = (
    "the patient in the document was not compared, because this hospital knows neither the MRN nor a name or birth "
    "date to compare with: check it yourself"
)
NO_CONTENT = "an attachment without data and url"
"""Stands for the address of a missing document that has none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Classification:
    """The categories, clinical dates and security labels of a record.

    Attributes:
        categories: all of them, the strictest first.
        first_day: the earliest day it is about (YYYY-MM-DD), empty if unknown.
        last_day: the latest, ``9999-12-31`` while it lasts.
        labels: the sensitivity labels of it and of its embedded content, including guessed ones.
        guessed_labels: those inferred only from its text or codes, and ``genetics`` if that category is guessed so.
        labels_left_out: other security labels.
        local_labels: those of them that HL7 does not define, in capitals.
        bare_codes: the system and the unknown code of each diagnosis or medicine in it that has no name.
        is_withdrawn: its source says that it was entered in error.
        missing: the addresses of documents that did not come with it, or ``NO_CONTENT``.
        guesses: messages about what was inferred rather than stated.
    """

    categories: tuple[str, ...]
    first_day: str = ""
    last_day: str = ""
    labels: tuple[str, ...] = ()
    guessed_labels: tuple[str, ...] = ()
    labels_left_out: tuple[str, ...] = ()
    local_labels: tuple[str, ...] = ()
    bare_codes: tuple[tuple[str, str], ...] = ()
    is_withdrawn: bool = False
    missing: tuple[str, ...] = ()
    guesses: tuple[str, ...] = ()

    @property
    def days(self) -> str | None:
        """The day, or the first and the last with a slash between them; None if unknown."""
        return (self.first_day or None) if self.first_day == self.last_day else f"{self.first_day}/{self.last_day}"


@dataclass(frozen=True, slots=True)
class ClassificationHints:
    """Metadata that a user or the enclosing Bundle states for a record, in addition to the record's own.

    ``not_about`` are topics, by their labels or ``genetics``, that a person has denied: they are not guessed.
    """

    categories: tuple[str, ...] = ()
    days: tuple[str, str] | None = None
    labels: tuple[str, ...] = ()
    not_about: tuple[str, ...] = ()


NOTHING_STATED = ClassificationHints()
_Objects = Iterable[tuple[str, dict[str, Any]]]


def classify_resource(
    resource: dict[str, Any],
    patient: PatientReferenceMatcher | None,
    year_max: int,
    hints: ClassificationHints = NOTHING_STATED,
) -> Classification:
    """Return the categories, clinical dates and labels of a patient's resource.

    Without ``patient`` its subject is not compared: the caller has named the patient. Years after ``year_max`` count
    as unknown. Documents in its attachments count like files of their own.

    Raises:
        FhirError: ``fhir.other_patient``, unless it is provably about this patient.
    """
    resource = convert_to_r4(resource)
    contained = contained_resources_by_id(resource)
    if patient and resource.get("resourceType") == "Bundle":
        patient = patient.within(resource)
    guesses = [require_subject(resource, patient, contained)] if patient else []
    contents = extract_embedded_contents(resource)
    documents = [convert_to_r4(each) for each in contents.documents]
    names, category_guess, is_default = _categories_of(resource)
    within = _clinical(contents.own[1:])
    attached = _clinical(contents.attached)
    days = _dates_with_contents(resource, [] if contents.has_loose_files else documents, [*within, *attached], year_max)
    days = merge_date_ranges(days, hints.days) if hints.days else days
    if hints.categories:
        names, category_guess = (hints.categories, "") if is_default else (hints.categories + names, category_guess)
    for each in within:
        if patient:
            require_subject(each, patient, contained)
        names += _categories_of(each).names
    names += _categories_of_attached(attached, hints.categories)
    if _is_plain_message(resource, contents) and "document" not in hints.categories:
        names = tuple(each for each in names if each != "document") or names
    if patient:
        _require_same_mrn(documents, patient)
    topics, is_whole = _topics_in(contents)
    topics -= {*hints.not_about}
    is_genetics_guessed = GENETICS in topics and "genetics" not in names
    if is_genetics_guessed:
        names = (*names, "genetics")
        category_guess = "its words or codes are those of a genetic test"
    labels = tuple(dict.fromkeys((*_labels_of(contents.own + contents.attached), *hints.labels)))
    if contents.faults:
        names = (*names, *_categories_of(UNREADABLE).names)
        days = ClinicalDateRange(FIRST_DAY, LAST_DAY)
        strictest = security_labels(UNREADABLE)
        labels = (*strictest, *_missing_labels({*labels} - {*CONFIDENTIALITY}, strictest))
        guesses.append(UNREADABLE_DOCUMENT.format(contents.faults[0]))
    guessed = _missing_labels(topics - {GENETICS}, labels)
    guesses += [category_guess, days.guess, *map(LABEL_GUESSES.__getitem__, guessed), "" if is_whole else UNREAD]
    return Classification(
        categories=sort_strictest_first(names),
        first_day=days.first,
        last_day=days.last,
        labels=(*(label for label in labels if label in SENSITIVITIES), *guessed),
        guessed_labels=(*guessed, GENETICS) if is_genetics_guessed else guessed,
        labels_left_out=tuple(label for label in labels if label not in SENSITIVITIES),
        local_labels=_local_labels_of(contents.own + contents.attached),
        bare_codes=find_bare_codes(each for _, each in contents.own + contents.attached),
        is_withdrawn=is_entered_in_error(resource),
        missing=tuple(url for url in _missing_attachments(contents) if patient is None or not patient.has_entry(url)),
        guesses=tuple(dict.fromkeys(guess for guess in guesses if guess)),
    )


def classify_named(resource: dict[str, Any], year_max: int, hints: ClassificationHints) -> Classification:
    """Like ``classify_resource``, for a resource whose patient the caller has named."""
    return classify_resource(resource, None, year_max, hints)


def _categories_of_attached(resources: Iterable[dict[str, Any]], stated: Sequence[str]) -> tuple[str, ...]:
    """A stated category replaces a default. But "document" does not say that a file's results are no laboratory's."""
    if {*stated} - _MAY_BE_ANYTHING:
        replaced = {*CATEGORIES}
    elif stated:
        replaced = {"document"}
    else:
        replaced = set[str]()
    found = map(_categories_of, resources)
    return tuple(name for each in found for name in each.names if not (each.is_default and name in replaced))


def _is_plain_message(resource: dict[str, Any], contents: EmbeddedContents) -> bool:
    """Tell whether a file is HL7 v2 without a letter. A consent for laboratory results then covers a result."""
    has_letter = contents.files or any(each["resourceType"] == "Composition" for each in contents.documents)
    return isinstance(resource.get("data"), bytes) and starts_like_hl7v2(resource["data"]) and not has_letter


def has_no_embedded_content(resource: dict[str, Any]) -> bool:
    """Tell whether a resource has no attachment and no nested resource. Its ingest then gives no warning."""
    return not any(
        place in _ATTACHMENTS
        or place.lower().endswith("attachment")
        or "data" in each
        or str(each.get("url")).startswith("data:")
        or (each is not resource and "resourceType" in each)
        for place, each in walk_objects(resource)
    )


def _topics_in(contents: EmbeddedContents) -> tuple[set[str], bool]:
    """Return the sensitive topics of a resource's contents, and whether all of them could be inspected."""
    letters = [extract_text(each) for each in contents.files]
    said = collect_text_and_codes(contents.own + contents.attached, (*contents.texts, *(each.text for each in letters)))
    topics = find_sensitive_topics(said.text, said.codes) | ({GENETICS} if _names_genetic_test(said.names) else set())
    return topics, not contents.is_partial and all(each.is_complete for each in letters)


def find_context_topics(texts: Iterable[str], codes: Collection[tuple[str, str]] = ()) -> frozenset[str]:
    """Return the labels, and ``genetics``, that some texts and codes would give a resource that had them."""
    distinct = [*filter(None, dict.fromkeys(texts))]
    if not (distinct or codes):
        return frozenset()
    topics = find_sensitive_topics(BETWEEN_ELEMENTS.join(distinct), codes)
    if _names_genetic_test(distinct) or any(_BY_LOINC.get(code) == GENETICS for _, code in codes):
        topics.add(GENETICS)
    return frozenset(_missing_labels(topics - {GENETICS}, ())) | (topics & {GENETICS})


def is_unread_content_warning(guess: str) -> bool:
    """Tell whether a guess says that some content was not inspected."""
    return guess == UNREAD or guess.startswith(UNREADABLE_DOCUMENT.partition("{")[0])


def _clinical(objects: _Objects) -> list[dict[str, Any]]:
    """Return the resources among objects that have categories and days of their own."""
    resources = (convert_to_r4(each) for _, each in objects if isinstance(each.get("resourceType"), str))
    return [each for each in resources if each["resourceType"] not in _BESIDE | PEOPLE_AND_PLACES]


def _dates_with_contents(
    resource: dict[str, Any], documents: list[dict[str, Any]], parts: list[dict[str, Any]], year_max: int
) -> ClinicalDateRange:
    """Return the dates of a resource, or else those of its documents, extended by those of its parts."""
    days = clinical_dates_of(resource, year_max)
    if not days.first and documents:
        days = _days_of_all([clinical_dates_of(each, year_max) for each in documents])
    return extend_date_range(days, [clinical_dates_of(each, year_max) for each in parts])


def _days_of_all(found: Sequence[ClinicalDateRange]) -> ClinicalDateRange:
    """Return the days of a file that consists of documents. It has none if one of them has none."""
    if not all(each.first for each in found):
        return UNDATED
    guess = next((each.guess for each in found if each.guess), "")
    return ClinicalDateRange(min(each.first for each in found), max(each.last for each in found), guess)


def _require_same_mrn(documents: Iterable[dict[str, Any]], patient: PatientReferenceMatcher) -> None:
    """Refuse an attached document that has a different MRN in one of the patient's identifier systems.

    Raises:
        FhirError: ``fhir.other_patient``.
    """
    systems = {system for system, _ in patient.identifiers if system}
    for identifiers in (each for document in documents for each in subject_identifier_sets(document)):
        others = sorted(value for system, value in identifiers if system in systems)
        if others and identifiers.isdisjoint(patient.identifiers):
            detail = f"the attached document is about the patient {others[0][:64]}"
            raise FhirError("fhir.other_patient", "attachment", detail)


def _missing_labels(topics: set[str], labels: Iterable[str]) -> tuple[str, ...]:
    """Return the labels that a record about these topics needs beside those that it has.

    It needs none for a topic whose exclusion covers it already, by a narrower label.
    """
    return tuple(
        topic
        for topic in sorted(topics)
        if not any(topic in labels_including(other) for other in {*labels, *topics} - {topic}) and topic not in labels
    )


def security_labels(resource: dict[str, Any]) -> tuple[str, ...]:
    """Return the distinct labels of a resource and of everything nested in it, since a reader gets that too.

    A label for a law counts as its topics. A label without a code is returned as its text, so that the user is told.
    """
    return _labels_of(walk_objects(resource))


def labels_with_attachments(resource: dict[str, Any]) -> tuple[str, ...]:
    """Return the labels of a resource, as ``security_labels`` does, and those of the documents attached to it."""
    contents = extract_embedded_contents(convert_to_r4(resource))
    return _labels_of(contents.own + contents.attached)


def _labels_of(objects: _Objects) -> tuple[str, ...]:
    found: dict[str, None] = {}
    for _, each in objects:
        for coding in _label_codings(each):
            if label := _label(coding):
                found |= dict.fromkeys(sensitivities_of(label) or (label,))
    return tuple(found)


def _local_labels_of(objects: _Objects) -> tuple[str, ...]:
    codings = (coding for _, each in objects for coding in _label_codings(each) if _label(coding))
    codes = {_label(each).upper()[:64] for each in codings if not str(each.get("system")).startswith(_OF_HL7)}
    unknown = (name for _, each in objects if "resourceType" in each for name in unknown_in_meta(each))
    codes |= {f"{UNKNOWN_IN_META}{name.upper()}"[:64] for name in unknown}
    return tuple(sorted(code for code in codes - _STANDARD_LABELS if not sensitivities_of(code)))


def _label_codings(element: dict[str, Any]) -> Iterator[Any]:
    """Yield the labels that one object bears, wherever FHIR R4 and its guide for security labels (DS4P) put them."""
    if "meta" in element:
        yield from values_at(element, "meta.security")
    if element.get("resourceType") == "DocumentReference":
        for concept in values_at(element, "securityLabel"):
            if isinstance(concept, dict) and "coding" in concept:
                yield from values_at(concept, "coding")
            else:
                yield concept
    if element.get("resourceType") == "Composition":
        yield from ({"code": code} for code in values_at(element, "confidentiality"))
    if str(element.get("url")).endswith("/extension-inline-sec-label"):
        yield element.get("valueCoding")


def _label(coding: Any) -> str:
    if not isinstance(coding, dict):
        return ""
    return str(coding.get("code") or coding.get("display") or coding.get("text") or "").strip()


def is_entered_in_error(resource: dict[str, Any]) -> bool:
    """Tell whether a resource says that it was entered in error."""
    # A code, or a concept with codes and words.
    paths = (name + rest for name in _STATUSES if name in resource for rest in ("", ".coding.code", ".text"))
    stated = (str(value) for path in paths for value in values_at(resource, path))
    return any(value.casefold().replace(" ", "-") == "entered-in-error" for value in stated)


def _missing_attachments(contents: EmbeddedContents) -> Iterator[str]:
    """Yield the addresses of attachments whose content the resource does not hold."""
    for place, each in contents.own:
        # The ``content`` of a DocumentReference is no attachment, but has one.
        is_attachment = place.lower().endswith("attachment") or (place in _ATTACHMENTS and "attachment" not in each)
        if not is_attachment or each.get("data") or str(each.get("url")).startswith("data:"):
            continue
        if "url" in each:
            yield str(each["url"])
        elif place.lower().endswith("attachment") or not _OF_ATTACHMENTS.isdisjoint(each):
            yield NO_CONTENT


# --- Clinical dates ---------------------------------------------------------------------------------------------------
# The earliest and the latest day on which the events of a resource may have happened.


_NO_DATES = ("Age", "Range", "String")
_DATE = re.compile(r"([0-9]{4})(?:-([0-9]{2})(?:-([0-9]{2}))?)?")


class ClinicalDateRange(NamedTuple):
    """Two days as YYYY-MM-DD, and how they were found: ``guess`` is empty if the resource says it itself."""

    first: str
    last: str
    guess: str = ""


UNDATED = ClinicalDateRange("", "", "it has no clinical date")
UNREADABLE_DATE = "its date cannot be read, so searches by date have a gap"
"""Begins a guess."""
WRITTEN = "dated by when it was written"
BEGUN = "it does not say on which day it began, so it may be any before its other date"


def clinical_dates_of(resource: dict[str, Any], year_max: int) -> ClinicalDateRange:
    """Return the days that a resource is about; the date on which it was written counts only if there is no other.

    Years after ``year_max`` count as unknown: 9999 is what systems write when they know no date.
    """
    known = R4_TYPES.get(str(resource.get("resourceType")))
    if known is None:
        return UNDATED
    # Another of its dates must not stand in for an unreadable one.
    if unreadable := sorted(
        find_unreadable_dates(resource).keys() & {each.removesuffix("[x]") for each in known.happened}
    ):
        return UNDATED._replace(guess=f"{UNREADABLE_DATE} ({', '.join(unreadable)}); write it as 2026-12-18")
    # Many types have no other date than that on which they were written.
    found = _span(resource, known.happened, year_max)
    guess = ""
    if found is None:
        found = _span(resource, known.written, year_max)
        guess = WRITTEN if known.happened else ""
    if found is None:
        return UNDATED
    if any(_is_told_without_date(resource, path) for path in known.happened[:1]):
        return ClinicalDateRange(FIRST_DAY, found[1], BEGUN)
    return ClinicalDateRange(*found, guess)


def mentions_day(resource: dict[str, Any], day: str) -> bool:
    """Tell whether one of a resource's dates is exactly this day (YYYY-MM-DD), be it the clinical one or another."""
    known = R4_TYPES.get(str(resource.get("resourceType")))
    paths = (*known.happened, *known.written) if known else ()
    values = (value for path in paths for value in values_at(resource, path))
    return any((day, day) in _spans(value, int(day[:4])) for value in values)


def extend_date_range(days: ClinicalDateRange, nested: Iterable[ClinicalDateRange]) -> ClinicalDateRange:
    """Extend a resource's date range to the dates of its nested resources: a report may repeat old results.

    An undated resource stays undated, because it may hold other content of unknown date.
    """
    if not days.first:
        return days
    known = [each for each in nested if each.first and not each.guess]
    return days._replace(
        first=min([days.first, *(each.first for each in known)]), last=max([days.last, *(each.last for each in known)])
    )


def merge_date_ranges(found: ClinicalDateRange, stated: tuple[str, str]) -> ClinicalDateRange:
    """Return the range that covers both the resource's own dates and those that a user has stated."""
    if found.guess:
        return ClinicalDateRange(*stated)
    if (found.first, found.last) == stated:
        return found
    guess = f"it says {found.first} to {found.last} itself, so both dates count"
    return ClinicalDateRange(min(found.first, stated[0]), max(found.last, stated[1]), guess)


def _is_told_without_date(resource: dict[str, Any], path: str) -> bool:
    """Tell whether something is said to have begun "at 17" or "in childhood"."""
    return path.endswith("[x]") and any(path.removesuffix("[x]") + kind in resource for kind in _NO_DATES)


def _span(resource: dict[str, Any], paths: Iterable[str], year_max: int) -> tuple[str, str] | None:
    spans = [span for path in paths for value in values_at(resource, path) for span in _spans(value, year_max)]
    return (min(first for first, _ in spans), max(last for _, last in spans)) if spans else None


def _spans(value: Any, year_max: int) -> Iterator[tuple[str, str]]:
    """Yield the days of a date, a Period or a Timing."""
    if isinstance(value, str):
        if found := _days(value, year_max):
            yield found
    elif isinstance(value, dict):
        start, end = (_days(value.get(name), year_max) for name in ("start", "end"))
        if start or end:
            yield start[0] if start else FIRST_DAY, end[1] if end else LAST_DAY
        for event in values_at(value, "event"):
            yield from _spans(event, year_max)
        for bounds in values_at(value, "repeat.boundsPeriod"):
            yield from _spans(bounds, year_max)


def _days(text: Any, year_max: int) -> tuple[str, str] | None:
    """Return the first and the last day of a year, a month, a day or a moment; a moment counts by its local day."""
    if not isinstance(text, str) or text[10:11] not in ("", "T", " ") or not (found := _DATE.fullmatch(text[:10])):
        return None
    year, month, day = found.groups()
    try:
        first = date(int(year), int(month or 1), int(day or 1))
    except ValueError:
        return None
    last = first if day else end_of_month(first.replace(month=int(month or 12)))
    return (first.isoformat(), last.isoformat()) if YEAR_MIN <= first.year <= year_max else None


# --- Categories -------------------------------------------------------------------------------------------------------
# A resource's own codings count first, then its LOINC codes, and then its type.


STRICTEST_FIRST = (
    "genetics",
    "laboratory",
    "condition",
    "medication",
    "procedure",
    "imaging",
    "allergy",
    "immunization",
    "vital-signs",
    "device",
    "note",
    "document",
)
"""The order in which a record's categories are named: where only one can be stored, it is the first."""

_CODES_OF = {
    # HL7 v2-0074, diagnostic service sections; HL7 observation-category; US Core; LOINC's classes of reports; and
    # SNOMED CT's categories of orders.
    "genetics": "GE CG 405824009",
    "laboratory": "108252007 LAB laboratory BG BLB CH CP HM IMM MB MCB MYC OSL PAR PAT SP SR TX URN VR LP7839-6",
    "imaging": "363679005 RAD imaging CT CUS IMG NMR NMS OUS RUS RX VUS XRC LP29684-5",
    "procedure": "procedure therapy clinical-test AU CTH EC EN OT PF PT RC RT LP29708-2",
    "vital-signs": "vital-signs ICU",
    "medication": "PHR",
    "note": "clinical-note NRS PHY social-history survey exam activity sdoh functional-status disability-status "
    "cognitive-status treatment-intervention-preference care-experience-preference",
    "condition": "problem-list-item encounter-diagnosis health-concern",
}
_BY_CODE = {code.casefold(): name for name, codes in _CODES_OF.items() for code in codes.split()}

# LOINC codes of documents and their sections, and of results: HLA-B27, those of HL7's Genomics Reporting guide (with
# SNOMED CT's code of a genetic test), and of FHIR's vital signs profile. LOINC's table of classes is not included.
_LOINC_OF = {
    "laboratory": "11502-2 30954-2",
    "medication": "56445-0",
    "genetics": "405824009 26043-0 4821-5 21636-6 36908-2 48002-0 48003-8 48004-6 48005-3 48018-6 48019-4 "
    "51958-7 51963-7 51964-5 51968-6 51969-4 53034-5 53037-8 55233-1 69548-6 81247-9 81252-9 81290-9 84413-4 84414-2",
    "vital-signs": "8716-3 85353-1 9279-1 8867-4 2708-6 8310-5 8302-2 9843-4 29463-7 39156-5 85354-9 8480-6 "
    "8462-4 8478-0 3141-9 3137-7 59408-5",
}
_CATEGORIES_OF_REPORTS = frozenset(LOINC_CATEGORIES.values())
_BY_LOINC = {**LOINC_CATEGORIES}
_BY_LOINC |= {code: name for name, codes in _LOINC_OF.items() for code in codes.split()}
_BY_LOINC |= {category.code: name for name, category in CATEGORIES.items() if category.system == LOINC}

# Words for human genetic tests and their results, in English, German and the Romance languages. "By Molecular genetics
# method" is LOINC's name for every PCR, of a virus too; viruses have genotypes as well.
_GENETIC_WORDS = re.compile(
    r"\b(?:BRCA ?[12]?\b|kar[iy]ot[iy]p|exome?\b|germline|keimbahn"
    r"|gene (?:mutation|variant|deletion|duplication|allele|full|targeted|[cgp]\.)|NIPT\b|NGS\b|G20210A\b"
    r"|(?:factor|faktor|facteur)[ -]?(?:V|5)[ -]leiden|MTHFR\b|HFE\b|APO ?E\b(?!.*protein)|CYP[1-4][A-Z]\d"
    r"|HLA[- ]?(?:Typ|(?:A|B|C|DQ|DR|DP)(?:\b|\d))|(?:hetero|homo)zyg"
    # Variants as HGVS writes them: c.68_69delAG, p.(Arg506Gln).
    r"|[cgm]\.[\d_+-]+(?:[ACGT]>|del|dup|ins)|p\.\(?[A-Z]{3}\d)"
    r"|g[ée]n[ée]ti(?:c(?!s method)|[ck]?s?ch|k|que)",
    re.IGNORECASE | re.DOTALL,
)
_GENOTYPE, _VIRUS = (re.compile(each, re.IGNORECASE) for each in (r"g[ée]not[iy]p", r"vir[ue]s|\bH[BCIP]V"))
_PIECE = 16 * 1024
_OVERLAP = 128
"""A search blocks all other threads, so long texts are searched in pieces. No word is longer than the overlap."""
# Names of imaging studies. "CT" alone is no such word: in a laboratory it is a bacterium.
_IMAGING_WORDS = re.compile(
    r"x-?rays?\b|r[öo]e?ntgen|radiogra|ultraso|sonogra|[ée]chogra|mammogra|tomogra|s[cz]intigra|\b(?:MRI|MRT|IRM)\b"
    r"|diagnostic imaging|\b(?:CXR|XR|CTPA|PET.CT)\b(?! level)"
    r"|\b(?:CTA?|MRA?|US|NM|PET|DE?XA)[ ,:_-]{1,3}(?:(?:of|the|left|right|des) ){0,3}"
    r"(?:scan|angio|head|brain|neck|chest|thora|abd|pelvi|(?:[ctl].?|cervical )?spine|lumbar|sinus|renal|kidney|liver"
    r"|lung|cardiac|coronary|carotid|thyroid|breast|bone|knee|hip|shoulder|upper|lower|whole|kopf|sch[äa]e?del)"
    r"|\b(?:head|brain|neck|chest|thorax|abdomen|abdominal|pelvis|spine|sch[äa]e?del)[ ,-]{1,2}(?:CTA?|MRA?|US)\b",
    re.IGNORECASE,
)

# The codings of these types decide their category. The default applies if they have no known one.
_SAID_BY_CODING = {"Observation": "laboratory", "DiagnosticReport": "laboratory", "ServiceRequest": "procedure"}
_SAID_BY_TYPE = {
    kind: category.name for category in CATEGORIES.values() for kind in category.resource_types if kind != "Bundle"
} | {
    "AdverseEvent": "condition",
    "BodyStructure": "condition",
    "DetectedIssue": "condition",
    "DeviceRequest": "device",
    "EpisodeOfCare": "note",
    "FamilyMemberHistory": "condition",
    "ImmunizationEvaluation": "immunization",
    "ImmunizationRecommendation": "immunization",
    "QuestionnaireResponse": "note",
    "RiskAssessment": "condition",
    "VisionPrescription": "device",
}
_SECTIONS = ("section.code", "section.section.code")
_MAY_BE_ANYTHING = frozenset({"document", "note"})


class _Categories(NamedTuple):
    """The categories of a resource, the strictest first; ``guess`` is empty if it states them itself.

    ``is_default`` means that they come from its type alone. A category that a person states then replaces them.
    """

    names: tuple[str, ...]
    guess: str = ""
    is_default: bool = False


def coded_categories(resource: dict[str, Any]) -> tuple[str, ...]:
    """Return the categories that a resource has by its type and codes. Its text and attachments may add others."""
    return _categories_of(resource).names


def _categories_of(resource: dict[str, Any]) -> _Categories:
    """Return all categories of a resource. The sections of a document have categories too."""
    found, guess = _by_codings(resource)
    found |= {name for code in _measured(resource, _SECTIONS) if (name := _BY_LOINC.get(code))}
    for section in objects_at(resource, "section", "section.section"):
        types = match_section_types(_measured(section, ("code",)), str(section.get("title", "")))
        found |= {each.category for each in types if each.category}
    if (guess or found == {"document"}) and any(map(names_imaging_study, _names(resource))):
        # A document stays one, for patients who exclude documents.
        return _Categories(
            sort_strictest_first({"imaging"} | (found & {"document"})), "its name is that of an imaging study"
        )
    return _Categories(sort_strictest_first(found), guess, is_default=bool(guess))


def names_imaging_study(name: str) -> bool:
    """Tell whether a name is that of an imaging study, such as "CT HEAD WO CONTRAST"."""
    return _IMAGING_WORDS.search(name) is not None


def _names_genetic_test(names: Iterable[str]) -> bool:
    """Tell whether one of these names, titles or results is that of a human genetic test."""
    return any(map(_is_genetic, set(names)))


def _is_genetic(name: str) -> bool:
    if any(_GENETIC_WORDS.search(name, at, at + _PIECE + _OVERLAP) for at in range(0, len(name), _PIECE)):
        return True
    return bool(_GENOTYPE.search(name)) and not _VIRUS.search(name)


def category_of_code(code: str) -> str:
    """Return the category that a code of a service section, a category or LOINC stands for; empty if none."""
    return _BY_CODE.get(code.casefold()) or _BY_LOINC.get(code, "")


def _by_codings(resource: dict[str, Any]) -> tuple[set[str], str]:
    kind = str(resource.get("resourceType"))
    stated = {name for code in _stated(resource) if (name := category_of_code(code))}
    measured = {*filter(None, map(_BY_LOINC.get, _measured(resource)))}
    if kind in _SAID_BY_CODING:
        default = _SAID_BY_CODING[kind]
        found = stated | (measured & _CATEGORIES_OF_REPORTS if stated else measured)
    else:
        default = _SAID_BY_TYPE.get(kind, "document")
        found = stated | measured | (set() if default in _MAY_BE_ANYTHING else {default})
    if found or (kind in _SAID_BY_TYPE and kind not in _SAID_BY_CODING):
        return found or {default}, ""
    return {default}, DEFAULT_CATEGORY.format(kind, default)


def sort_strictest_first(names: Iterable[str]) -> tuple[str, ...]:
    """Return categories once each, the strictest first."""
    return tuple(sorted(set(names), key=STRICTEST_FIRST.index))


def _stated(resource: dict[str, Any]) -> Iterator[str]:
    yield from _measured(resource, ("category",))
    # Some systems give the category as words alone.
    yield from (str(each["text"]).replace(" ", "-") for each in objects_at(resource, "category") if "text" in each)


def _measured(resource: dict[str, Any], paths: Iterable[str] = ("code", "type", "component.code")) -> Iterator[str]:
    return (str(each["code"]) for path in paths for each in objects_at(resource, f"{path}.coding") if "code" in each)


def _names(resource: dict[str, Any]) -> Iterator[str]:
    for concept in objects_at(resource, "code", "type"):
        yield from map(str, (*values_at(concept, "text"), *values_at(concept, "coding.display")))
        yield from (name_of_coding(each.get("system"), each.get("code")) for each in objects_at(concept, "coding"))
