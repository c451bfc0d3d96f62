"""Sorts a patient's resources into the sections of an International Patient Summary.

An *entry* is one resource that the reader may see. A *row* is one line of a section's text, and has all entries that
say the same, such as one allergy from two hospitals. A row's *group* says where it stands in its section. Rows that are
*set aside*, such as cancelled results, stay in the text, but get no reference in the section's ``entry``. An *excerpt*
is a piece of a document's own text, which is shown below the rows.

* The reader may lack records. So an empty section has the reason ``unavailable``, and never "none known". The lists of
  allergies, medicines and problems always appear. Other sections appear only if they have something to say.
* A visit's diagnosis often has no status, and may be a sepsis that is over or a diabetes that is not. So its visit
  decides. That of an ended visit goes under "Diagnoses of past stays and visits", and that of a current one into the
  problem list. If any entry of a row is current, the whole row is.
* An entry with a modifier that no rule here reads, such as a local extension for "discontinued", is only in the text,
  with what the modifier says.
* A visit that is hidden from the reader counts like one that was never sent. Otherwise the summary would reveal it.

Example: last year's stay had the diagnoses sepsis and diabetes, both without a status. Another hospital has the same
diabetes on its problem list. The sepsis stands under the past stays, and the diabetes once in the problem list.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from math import inf
from typing import Literal, NamedTuple

from node.formats.fhir.elements import make_codeable_concept, values_at
from node.formats.fhir.extensions import CONTRADICTION, DISPUTED_VALUE, OMITTED, RANK
from node.formats.fhir.modifiers import unknown_modifiers
from node.formats.fhir.narrative_names import name_in_narrative
from node.formats.fhir.r4_conversion import PARTLY_CONVERTED
from node.formats.fhir.relevance import clinical_relevance_of
from node.formats.summary.cancellations import (
    find_results_of_cancelled_reports,
    find_results_taken_back,
    with_visit_cancellations,
)
from node.formats.summary.conflicts import is_over, is_warning, mark_conflicts, set_denials_aside
from node.formats.summary.entries import Json, RowGroup, SummaryEntry, SummaryRow, name_concept
from node.formats.summary.medicines import build_medicine_rows, describe_missing_list
from node.formats.summary.narrative import build_narrative, format_excerpt, format_rows
from node.formats.summary.outdated import find_replaced_results, without_outdated_stays, without_repeated_stays
from node.formats.summary.ranges import describe_deviation
from node.formats.summary.repeats import LOINC, merge_repeats
from node.formats.summary.reports import arrange_reports, find_late_results
from node.formats.summary.stays import stays_in
from node.summary_definition import DISPOSITION_CODE, DISPOSITION_NAMES, DISPOSITION_SYSTEMS, LIST_SECTIONS, TYPES

SUMMARY_TYPES = tuple(each.name for each in TYPES if each.is_in_ips)
_EMPTY_REASONS = "http://terminology.hl7.org/CodeSystem/list-empty-reason"
_NOTHING = "Nothing current was found in the records that you may read. This does not mean that there is nothing."
_STAY_TITLES = {"IMP": "Inpatient stay", "EMER": "Emergency care"}
_CUSTODIAN_WARNINGS = {
    CONTRADICTION: "Its document's text does not confirm it",
    DISPUTED_VALUE: "Its sender has reported another value too",
}
# In LOINC: the pregnancy status, and three ways to estimate the day of delivery.
_PREGNANCY_CODES = frozenset({"82810-3", "11778-8", "11779-6", "11780-4"})


class _IpsSection(NamedTuple):
    """An IPS section with its LOINC code. It takes all or some entries of the summary's section ``part_of``."""

    title: str
    code: str
    part_of: str
    takes: Callable[[SummaryEntry], bool] = lambda _: True
    only_types: tuple[str, ...] = SUMMARY_TYPES

    @property
    def kinds(self) -> list[str]:
        return [each.name for each in TYPES if each.section == self.part_of and each.name in self.only_types]


def _is_directive(entry: SummaryEntry) -> bool:
    return clinical_relevance_of(entry.resource) == "lasting"


def _is_vital_sign(entry: SummaryEntry) -> bool:
    return "vital-signs" in entry.texts("category.coding.code")


def _is_social(entry: SummaryEntry) -> bool:
    return "social-history" in entry.texts("category.coding.code") and not _is_disposition(entry)


def _is_disposition(entry: SummaryEntry) -> bool:
    return entry.kind == "Observation" and DISPOSITION_CODE in entry.texts("code.coding.code")


def _is_pregnancy(entry: SummaryEntry) -> bool:
    return bool(entry.texts("code.coding.code") & _PREGNANCY_CODES)


def _is_result(entry: SummaryEntry) -> bool:
    others = (_is_vital_sign, _is_social, _is_pregnancy, _is_disposition)
    return entry.kind != "Observation" or not any(is_other(entry) for is_other in others)


_PAST_PROBLEMS = _IpsSection("History of past problems", "11348-0", "problems")
_PROBLEMS = _IpsSection("Problem list", "11450-4", "problems")
_STAY_DIAGNOSES = _IpsSection("Diagnoses of past stays and visits", "11535-2", "problems")
_SECTIONS = (
    _IpsSection("Alerts", "104605-1", "alerts", only_types=("Flag",)),
    _IpsSection("Allergies and intolerances", "48765-2", "allergies"),
    _IpsSection("Medication summary", "10160-0", "medicines"),
    _PROBLEMS,
    _STAY_DIAGNOSES,
    _IpsSection("Hospital stays", "46240-8", "stays", lambda each: each.is_stay),
    _IpsSection("Advance directives", "42348-3", "alerts", _is_directive, ("Consent", "ServiceRequest")),
    _IpsSection("Medical devices", "46264-8", "devices"),
    _IpsSection("Immunizations", "11369-6", "immunisations"),
    _IpsSection("History of procedures", "47519-4", "procedures"),
    _IpsSection("Results", "30954-2", "results", _is_result),
    _IpsSection("Vital signs", "8716-3", "results", _is_vital_sign, ("Observation",)),
    _PAST_PROBLEMS,
    _IpsSection("History of pregnancy", "10162-6", "results", _is_pregnancy, ("Observation",)),
    _IpsSection("Social history", "29762-2", "results", _is_social, ("Observation",)),
    _IpsSection("Plan of care", "18776-5", "plans"),
)


def build_sections(
    entries: Sequence[SummaryEntry],
    notices: Mapping[str, str],
    now_ms: int,
    unread: Collection[str] = (),
    incomplete: Collection[str] = (),
) -> Iterator[Json]:
    """Yield the sections of the Composition. An empty one never states "none known": records may be excluded.

    ``notices`` say, by resource type, what a section may lack. Some records of the types in ``unread`` were refused,
    and the types in ``incomplete`` have a gap of any kind.
    """
    entries = [each._replace(title=name_in_narrative(each.resource) or each.title) for each in entries]
    entries = without_repeated_stays(without_outdated_stays([*with_visit_cancellations(entries)]))
    problems = _sort_problems(entries, now_ms)
    for section in _SECTIONS:
        kinds = section.kinds
        own = [each for each in entries if each.kind in kinds and section.takes(each)]
        if section.part_of == "stays":
            # Any other disposition is a remark of its stay.
            dispositions = filter(_is_disposition, entries)
            own += [each for each in dispositions if not any(_is_disposition_of(each, stay) for stay in own)]
        remarks = list(dict.fromkeys(notices[kind] for kind in kinds if kind in notices))
        if section.part_of == "medicines":
            rows = build_medicine_rows(own, entries, now_ms, is_partial=any(each in unread for each in kinds))
            remarks += describe_missing_list(own, entries, now_ms)
        else:
            rows = problems[section] if section in problems else _build_rows(own, entries, now_ms)
        if section is _STAY_DIAGNOSES and not rows:
            continue
        _add_custodian_warnings(rows)
        _set_unclear_rows_apart(rows)
        is_list = section.part_of in LIST_SECTIONS and section not in (_PAST_PROBLEMS, _STAY_DIAGNOSES)
        if is_list:
            set_denials_aside(rows, entries, has_gap=any(each in incomplete for each in kinds))
        markup = format_rows(rows) + "".join(map(format_excerpt, _excerpts_of(section, entries)))
        head = {"title": section.title, "code": make_codeable_concept(LOINC, section.code)}
        if current := [row.entries[0] for row in rows if row.group.has_entries]:
            references = [{"reference": each.reference} for each in current]
            yield head | {"text": build_narrative(remarks, markup), "entry": references}
        elif is_list or remarks or markup:
            reason = make_codeable_concept(_EMPTY_REASONS, "unavailable")
            yield head | {"text": build_narrative(remarks or [_NOTHING], markup), "emptyReason": reason}


def _add_custodian_warnings(rows: Sequence[SummaryRow]) -> None:
    for row in rows:
        row.warnings += [text for url, text in _CUSTODIAN_WARNINGS.items() if row.entries[0].extension(url) is not None]
        if any(PARTLY_CONVERTED in each.objects("meta.tag") for each in row.entries):
            row.warnings.append("Its original does not fit FHIR R4, and says more than this row")


def _warn_of_results_taken_back(rows: Sequence[SummaryRow], entries: Sequence[SummaryEntry]) -> None:
    """If one record of a row still stands, so does its result."""
    taken_back = find_results_taken_back(entries)
    for row in rows:
        if all(each.reference in taken_back for each in row.entries):
            row.warnings.append(taken_back[row.entries[0].reference])


def _set_unclear_rows_apart(rows: Sequence[SummaryRow]) -> None:
    """An unknown modifier may reverse an entry, and also the reason for which it was set aside."""
    for row in rows:
        if modifiers := unknown_modifiers(row.entries[0].resource):
            row.group = RowGroup.UNCLEAR
            row.warnings.insert(0, f"This may change its meaning: {', '.join(modifiers)}")


def _sort_problems(chart: Sequence[SummaryEntry], now_ms: int) -> dict[_IpsSection, list[SummaryRow]]:
    encounters = [each for each in chart if each.kind == "Encounter"]
    begun = (each for each in encounters if not each.texts("status") & {"planned", "cancelled"})
    past_visits = [each for each in begun if each.has_ended(now_ms) or not (each.is_stay or each.goes_on)]
    sections: dict[_IpsSection, list[SummaryRow]] = {_PROBLEMS: [], _STAY_DIAGNOSES: [], _PAST_PROBLEMS: []}
    for row in _build_rows(_diagnoses_in(chart), chart, now_ms):
        first = row.entries[0]
        origins = {_find_origin(each, encounters, past_visits) for each in row.entries}
        # The first case that fits decides. An allergy, a pregnancy or a DNR order of an unknown or cancelled visit
        # stays in the problem list.
        if unknown_modifiers(first.resource):
            sections[_PROBLEMS].append(row)
        elif is_over(first, now_ms):
            sections[_PAST_PROBLEMS].append(row)
        elif "past" in origins and "current" not in origins:
            sections[_STAY_DIAGNOSES].append(row)
        elif "current" in origins or is_warning(first) or not row.group.has_entries:
            sections[_PROBLEMS].append(row)
        elif "cancelled" in origins:
            row.group = RowGroup.CANCELLED_VISIT
            sections[_PROBLEMS].append(row)
        else:
            row.group = RowGroup.UNKNOWN_STAY
            sections[_STAY_DIAGNOSES].append(row)
    return sections


def _diagnoses_in(chart: Sequence[SummaryEntry]) -> list[SummaryEntry]:
    """Return the Conditions, those of one message in its order."""
    return sorted((each for each in chart if each.kind == "Condition"), key=_rank_of)


def _rank_of(diagnosis: SummaryEntry) -> float:
    marks = (each for each in diagnosis.objects("extension", "meta.extension") if each.get("url") == RANK)
    return next((each["valuePositiveInt"] for each in marks if isinstance(each.get("valuePositiveInt"), int)), inf)


def _build_rows(own: Sequence[SummaryEntry], chart: Sequence[SummaryEntry], now_ms: int) -> list[SummaryRow]:
    if not own:
        return []
    rows = arrange_reports(merge_repeats(own))
    if own[0].kind in ("AllergyIntolerance", "Condition"):
        mark_conflicts(rows, own, now_ms)
    diagnoses = [each for each in _diagnoses_in(chart) if each.holds and not unknown_modifiers(each.resource)]
    replaced = {*find_replaced_results(own)}
    late = {*find_late_results(own, stays_in(chart))}
    of_cancelled_reports = find_results_of_cancelled_reports(own)
    _warn_of_results_taken_back(rows, own)
    for row in rows:
        first = row.entries[0]
        references = {each.reference for each in row.entries}
        if not first.holds:
            row.group = RowGroup.NOT_CURRENT
        if first.kind == "Procedure" and first.is_of_cancelled_visit:
            row.group = RowGroup.CANCELLED_VISIT
        if first.kind in ("Observation", "DiagnosticReport") and first.is_cancelled:
            row.set_aside("Cancelled")
        elif deviation := describe_deviation(first):
            row.remarks.append(deviation)
        if references & of_cancelled_reports and not first.is_cancelled:
            row.remarks.append("Its report is cancelled")
        if references <= replaced:
            row.set_aside("Replaced by the final report")
        if references & late:
            is_corrected = first.texts("status") & {"corrected", "amended"}
            row.remarks.append(f"{'Its report was changed' if is_corrected else 'Reported'} after the discharge")
        if first.is_stay:
            row.entries[0] = first._replace(title=_STAY_TITLES.get(first.title, first.title))
            row.remarks = [*dict.fromkeys(_name_diagnosis(each) for each in diagnoses if each.names_stay(first))]
            row.remarks += _describe_disposition(first, chart)
    return rows


def _is_disposition_of(disposition: SummaryEntry, stay: SummaryEntry) -> bool:
    """A converted disposition without a visit number has the time of its stay's end."""
    is_at_end = disposition.hospital == stay.hospital and stay.end.text in disposition.texts("effectiveDateTime")
    return disposition.names_stay(stay) or is_at_end


def _describe_disposition(stay: SummaryEntry, chart: Sequence[SummaryEntry]) -> list[str]:
    """Say where the patient went."""
    concepts = stay.objects("hospitalization.dischargeDisposition")
    for each in filter(_is_disposition, chart):
        concepts += each.objects("valueCodeableConcept") if _is_disposition_of(each, stay) else ()
    names = [*map(_name_disposition, concepts), *sorted(stay.texts("hospitalization.destination.display"))]
    text = ", ".join(dict.fromkeys(filter(None, names)))
    return [f"Discharge: {text}"] if text else []


def _name_disposition(concept: Json) -> str:
    name = name_concept(concept)
    codings = (each for each in values_at(concept, "coding") if isinstance(each, dict))
    is_bare_code = any(each.get("code") == name and each.get("system") in DISPOSITION_SYSTEMS for each in codings)
    return DISPOSITION_NAMES.get(name, name) if is_bare_code else name


def _name_diagnosis(entry: SummaryEntry) -> str:
    statuses = entry.texts("verificationStatus.coding.code")
    doubts = []
    if statuses & {"unconfirmed", "differential"}:
        doubts.append("suspected, not confirmed")
    elif "provisional" in statuses:
        doubts.append("provisional")
    if entry.extension(OMITTED) is not None:
        doubts.append("no longer listed")
    return f"{entry.title} ({', '.join(doubts)})" if doubts else entry.title


def _find_origin(
    diagnosis: SummaryEntry, encounters: Sequence[SummaryEntry], past_visits: Sequence[SummaryEntry]
) -> Literal["current", "past", "unknown", "cancelled"]:
    """Tell of which visit a diagnosis is, if nobody says whether it goes on: it may be a sepsis, or a diabetes.

    ``past`` and ``cancelled`` describe that visit. ``unknown``: it names a visit that is not among the entries.
    ``current``: it has a status of its own, names no visit, or its visit is not over.

    A visit that is hidden from the reader counts like one that was never sent, or the summary would reveal it.
    """
    categories = diagnosis.texts("category.coding.code")
    if "encounter-diagnosis" not in categories:
        return "current"
    if diagnosis.is_of_cancelled_visit and "problem-list-item" not in categories:
        return "cancelled"
    if diagnosis.texts("clinicalStatus.coding.code"):
        return "current"
    # A document names its earlier visits only in words.
    is_in_words = any(each.keys() == {"display"} for each in diagnosis.objects("encounter"))
    if is_in_words or any(map(diagnosis.names_stay, past_visits)):
        return "past"
    has_visit = diagnosis.objects("encounter") or diagnosis.visit_cancellation
    return "unknown" if has_visit and not any(map(diagnosis.names_stay, encounters)) else "current"


def _excerpts_of(section: _IpsSection, entries: Sequence[SummaryEntry]) -> list[SummaryEntry]:
    """Return a section's distinct texts, the newest first. A sender's list replaces its earlier ones."""
    excerpts = [each for each in entries if each.kind == "DocumentReference" and _section_of(each) is section]
    excerpts.sort(key=lambda each: each.date.first_ms)
    newest = {each.sender: each.date for each in excerpts if each.excerpt in LIST_SECTIONS}
    distinct = {
        (each.hospital, each.title, *each.texts("content.attachment.data")): each
        for each in excerpts
        if not (each.excerpt in LIST_SECTIONS and each.date.is_before(newest[each.sender]))
    }
    return [*reversed(distinct.values())]


def _section_of(excerpt: SummaryEntry) -> _IpsSection | None:
    codes = excerpt.texts("category.coding.code")
    fitting = [section for section in _SECTIONS if section.part_of in codes]
    if excerpt.excerpt == "results":
        fitting.sort(key=lambda section: section.code not in excerpt.texts("type.coding.code"))
    return fitting[0] if fitting else None
