"""Gives a study's results the visit of their report. HL7 v2, and many EHRs, state it only there. This does no I/O."""

from collections import defaultdict
from collections.abc import Hashable, Iterable

from caretrace.clinical.extracts import Resource, codes_of, is_disputed, values_at_paths
from caretrace.protocol.ids import IdKind
from node.formats.analysis.classification import is_entered_in_error
from node.hospital.research.deidentify import Deidentifier, reference_id
from node.hospital.research.repeats import exact_time


class ResultVisitLinker:
    """Collects the reports and results of one patient that a study may read."""

    def __init__(self, deidentifier: Deidentifier) -> None:
        self._deidentifier = deidentifier
        self._visits_by_result = defaultdict[str, set[str]](set)
        self._results = list[tuple[set[str], Resource]]()
        self._disputes = defaultdict[Hashable, list[Resource]](list)

    def add(self, versions: Iterable[bytes], source: Resource, extract: Resource | None) -> None:
        """Take the record with these versions. A report with only a local code has no extract, and still counts."""
        if source.get("resourceType") == "DiagnosticReport":
            visit = self._deidentifier.visit_of(source)
            if visit and not is_entered_in_error(source):
                for reference in values_at_paths(source, "result.reference"):
                    self._visits_by_result[reference_id(str(reference))].add(visit)
        elif extract and extract["resourceType"] == "Observation":
            # A report names a result by its record, or by the id that its sender gave it.
            names = {IdKind.RECORD.id(version) for version in versions}
            names.update(map(str, values_at_paths(source, "id")))
            self._results.append((names, extract))
            if is_disputed(extract):
                self._disputes[frozenset(codes_of(extract)), exact_time(source)].append(extract)

    def link(self) -> None:
        """Add the visit to each extract of a result that has none, unless its reports disagree."""
        for names, extract in self._results:
            _set_visit(extract, {visit for name in names for visit in self._visits_by_result.get(name, ())})
        # Only one of the values in a dispute is in the report.
        for rivals in self._disputes.values():
            visits = {rival["encounter"]["reference"] for rival in rivals if "encounter" in rival}
            for rival in rivals:
                _set_visit(rival, visits)


def _set_visit(extract: Resource, visits: set[str]) -> None:
    if len(visits) == 1:
        (visit,) = visits
        extract.setdefault("encounter", {"reference": visit})
