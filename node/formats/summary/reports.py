"""Keeps the results of a report in its order. A line of a text means nothing out of its place.

Some senders write a report's text, such as a culture, as one result for each *line*. Such lines must not be merged with
equal ones from elsewhere, and a line that the reader does not get is pointed out. The pages do the same in
``node/web/pages/summary/written_reports.js``.
"""

from collections import Counter
from collections.abc import Hashable, Iterator, Sequence
from itertools import pairwise

from node.formats.fhir.elements import values_at
from node.formats.fhir.extensions import ISOLATE
from node.formats.summary.entries import StatedDate, SummaryEntry, SummaryRow
from node.formats.summary.stays import stay_of


def _find_reports(entries: Sequence[SummaryEntry]) -> Iterator[tuple[SummaryEntry, list[str]]]:
    """Yield each report with its results, the fullest first: that of a correction may have only the changed ones."""
    reports = (each for each in entries if each.kind == "DiagnosticReport")
    for report in sorted(reports, key=lambda each: -len(each.objects("result"))):
        yield report, [*map(str, values_at(report.resource, "result.reference"))]


def locate_report_lines(entries: Sequence[SummaryEntry]) -> dict[str, Hashable]:
    """Return the text and the position of each line of a written report. Only lines that agree in both repeat."""
    by_reference = {each.reference: each for each in entries}
    places = dict[str, Hashable]()
    for _, references in _find_reports(entries):
        lines = _find_text([by_reference[each] for each in references if each in by_reference])
        values = ("valueString", "valueCodeableConcept", "valueQuantity.value")
        text = repr([(each.title, sorted(each.texts(*values))) for each in lines])
        for position, line in enumerate(lines):
            places.setdefault(line.reference, (text, position))
    return places


def _find_text(results: Sequence[SummaryEntry]) -> list[SummaryEntry]:
    """A number belongs to a report's text only if it may be about one of several organisms."""
    results = [each for each in results if not (each.objects("referenceRange", "component") or each.extension(ISOLATE))]
    counts = Counter(each.title for each in results)

    def needs_context(result: SummaryEntry) -> bool:
        return result.is_susceptibility or counts[result.title] > 1

    lines = [each for each in results if "valueQuantity" not in each.resource or needs_context(each)]
    is_text = len(lines) > 1 and any("valueString" in each.resource or needs_context(each) for each in lines)
    return lines if is_text else []


def arrange_reports(rows: Sequence[SummaryRow]) -> list[SummaryRow]:
    """Put the rows of each report's results behind its own, and mark the blank and the missing lines of a text."""
    entries = [entry for row in rows for entry in row.entries]
    row_of = {entry.reference: row for row in rows for entry in row.entries}
    lines = locate_report_lines(entries)
    places = {row: (position, 0) for position, row in enumerate(rows)}
    # The fullest report comes last, and so decides.
    for report, references in reversed([*_find_reports(entries)]):
        report_position, _ = places[row_of[report.reference]]
        for position, (previous, reference) in enumerate(pairwise([report.reference, *references]), 1):
            if row := row_of.get(reference):
                places[row] = (report_position, position)
                if reference in lines and previous not in row_of:
                    row.warnings.append("The line before this one is missing")
        if not lines.keys().isdisjoint(references) and references[-1] not in row_of:
            row_of[report.reference].warnings.append("The end of this report is missing")
    for reference in lines:
        row = row_of[reference]
        line = row.entries[0]
        has_remark = row.warnings or line.objects("interpretation", "note")
        row.is_blank = "unknown" in line.texts("dataAbsentReason.coding.code") and not has_remark
    return sorted(rows, key=places.__getitem__)


def find_late_results(entries: Sequence[SummaryEntry], stays: Sequence[SummaryEntry]) -> Iterator[str]:
    """Yield the reports that were issued after the end of their stay, and their results.

    A corrected report repeats its unchanged results, so only those that it corrects count.
    """
    corrected = {each.reference for each in entries if each.texts("status") & {"corrected", "amended"}}
    for entry in (each for each in entries if "issued" in each.resource):
        stay = stay_of(entry, entry.date, stays)
        if stay and stay.end.is_before(StatedDate.read(entry.resource, "issued")):
            yield entry.reference
            results = entry.texts("result.reference")
            yield from results & corrected or results
