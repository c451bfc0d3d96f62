"""Sorts a patient's resources into the sections of an International Patient Summary."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from node.formats.fhir.elements import make_codeable_concept, values_at
from node.formats.fhir.relevance import clinical_relevance_of
from node.formats.summary.entries import Json, StatedDate, SummaryEntry, SummaryRow
from node.formats.summary.medicines import build_medicine_rows
from node.formats.summary.narrative import build_narrative, format_excerpt, format_rows
from node.formats.summary.outdated import (
    find_contradicted_denials,
    find_replaced_results,
    without_outdated_stays,
    without_repeated_stays,
)
from node.formats.summary.repeats import LOINC, merge_repeats
from node.summary_definition import DISPOSITION_CODE, DISPOSITION_NAMES, DISPOSITION_SYSTEMS, LIST_SECTIONS, TYPES

SUMMARY_TYPES = tuple(each.name for each in TYPES if each.is_in_ips)
_EMPTY_REASONS = "http://terminology.hl7.org/CodeSystem/list-empty-reason"
_NOTHING = "Nothing current was found in the records that you may read. This does not mean that there is nothing."
_STAY_TITLES = {"IMP": "Inpatient stay", "EMER": "Emergency care"}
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


def _is_past(entry: SummaryEntry) -> bool:
    statuses = entry.texts("clinicalStatus.coding.code")
    return bool(statuses & {"inactive", "resolved"}) and not statuses & {"active", "recurrence", "relapse"}


def _is_vital_sign(entry: SummaryEntry) -> bool:
    return "vital-signs" in entry.texts("category.coding.code")


def _is_social(entry: SummaryEntry) -> bool:
    return "social-history" in entry.texts("category.coding.code")


def _is_pregnancy(entry: SummaryEntry) -> bool:
    return bool(entry.texts("code.coding.code") & _PREGNANCY_CODES)


def _is_result(entry: SummaryEntry) -> bool:
    return entry.kind != "Observation" or not (_is_vital_sign(entry) or _is_social(entry) or _is_pregnancy(entry))


_PAST_PROBLEMS = _IpsSection("History of past problems", "11348-0", "problems", _is_past)
_PROBLEMS = _IpsSection("Problem list", "11450-4", "problems", lambda each: not _is_past(each))
_STAY_DIAGNOSES = _PROBLEMS._replace(title="Diagnoses of past stays", code="11535-2")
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
    entries: Sequence[SummaryEntry], notices: Mapping[str, str], now_ms: int, unread: Collection[str] = ()
) -> Iterator[Json]:
    """Yield the sections of the Composition. An empty one never states "none known": records may be excluded.

    ``notices`` say, by resource type, what a section may lack. Some records of the types in ``unread`` were refused.
    """
    entries = without_repeated_stays(without_outdated_stays(entries))
    past_stays = [each for each in entries if each.is_stay and each.has_ended(now_ms)]
    for section in _SECTIONS:
        kinds = section.kinds
        own = [each for each in entries if each.kind in kinds and section.takes(each)]
        if section.part_of == "medicines":
            rows = build_medicine_rows(own, entries, now_ms, is_partial=any(each in unread for each in kinds))
        else:
            rows = _build_rows(own, entries)
        if section is _PROBLEMS:
            rows = [row for row in rows if not _is_only_of_stays(row, past_stays)]
        elif section is _STAY_DIAGNOSES:
            rows = [row for row in rows if _is_only_of_stays(row, past_stays)]
            if not rows:
                continue
        is_list = section.part_of in LIST_SECTIONS and section not in (_PAST_PROBLEMS, _STAY_DIAGNOSES)
        markup = format_rows(rows)
        if is_list:
            markup += "".join(map(format_excerpt, _newest_narratives(section.part_of, entries)))
        remarks = list(dict.fromkeys(notices[kind] for kind in kinds if kind in notices))
        head = {"title": section.title, "code": make_codeable_concept(LOINC, section.code)}
        if current := [row.entries[0] for row in rows if row.is_current]:
            references = [{"reference": each.reference} for each in current]
            yield head | {"text": build_narrative(remarks, markup), "entry": references}
        elif is_list or remarks or rows:
            reason = make_codeable_concept(_EMPTY_REASONS, "unavailable")
            yield head | {"text": build_narrative(remarks or [_NOTHING], markup), "emptyReason": reason}


def _build_rows(own: Sequence[SummaryEntry], chart: Sequence[SummaryEntry]) -> list[SummaryRow]:
    rows = merge_repeats(own)
    diagnoses = [each for each in chart if each.kind == "Condition" and _holds(each)]
    outdated = dict.fromkeys(find_replaced_results(own), "Replaced by the final report")
    outdated |= dict.fromkeys(find_contradicted_denials(own), "Another entry names an allergy")
    for row in rows:
        first = row.entries[0]
        row.is_current = _holds(first)
        if all(each.reference in outdated for each in row.entries):
            row.is_current = False
            row.remarks = [outdated[first.reference]]
        if first.is_stay:
            row.entries[0] = first._replace(title=_STAY_TITLES.get(first.title, first.title))
            row.remarks = [*dict.fromkeys(_name_diagnosis(each) for each in diagnoses if each.names_stay(first))]
            row.remarks += _describe_disposition(first, chart)
    return rows


def _describe_disposition(stay: SummaryEntry, chart: Sequence[SummaryEntry]) -> list[str]:
    """Say where the patient went. A converted disposition without a visit number has the time of its stay's end."""
    concepts = stay.objects("hospitalization.dischargeDisposition")
    end = StatedDate.read(stay.resource, "period.end").text
    for each in chart:
        if each.kind == "Observation" and DISPOSITION_CODE in each.texts("code.coding.code"):
            is_at_end = each.hospital == stay.hospital and end in each.texts("effectiveDateTime")
            if each.names_stay(stay) or is_at_end:
                concepts += each.objects("valueCodeableConcept")
    names = [*map(_name_disposition, concepts), *sorted(stay.texts("hospitalization.destination.display"))]
    text = ", ".join(dict.fromkeys(filter(None, names)))
    return [f"Discharge: {text}"] if text else []


def _name_disposition(concept: Json) -> str:
    name = _name_concept(concept)
    codings = (each for each in values_at(concept, "coding") if isinstance(each, dict))
    is_bare_code = any(each.get("code") == name and each.get("system") in DISPOSITION_SYSTEMS for each in codings)
    return DISPOSITION_NAMES.get(name, name) if is_bare_code else name


def _name_concept(concept: Json) -> str:
    names = (each for path in ("text", "coding.display", "coding.code") for each in values_at(concept, path))
    return str(next(names, ""))


def _name_diagnosis(entry: SummaryEntry) -> str:
    statuses = entry.texts("verificationStatus.coding.code")
    if statuses & {"unconfirmed", "differential"}:
        return f"{entry.title} (suspected, not confirmed)"
    return f"{entry.title} (provisional)" if "provisional" in statuses else entry.title


def _is_only_of_stays(row: SummaryRow, stays: Sequence[SummaryEntry]) -> bool:
    """Tell whether nobody says if a diagnosis goes on after its stay: it may be a sepsis, or a diabetes."""
    return all(
        "encounter-diagnosis" in each.texts("category.coding.code")
        and not each.texts("clinicalStatus.coding.code")
        and any(map(each.names_stay, stays))
        for each in row.entries
    )


def _holds(entry: SummaryEntry) -> bool:
    return not entry.texts("status", "verificationStatus.coding.code") & {"inactive", "refuted"}


def _newest_narratives(section: str, entries: Sequence[SummaryEntry]) -> list[SummaryEntry]:
    narratives = sorted((each for each in entries if each.excerpt == section), key=lambda each: each.date.first_ms)
    newest = {each.sender: each.date for each in narratives}
    return [each for each in reversed(narratives) if not each.date.is_before(newest[each.sender])]
