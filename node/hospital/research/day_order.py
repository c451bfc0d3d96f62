"""Tells a study the order of one test's results on a day, because shifted dates have no time. This does no I/O."""

import re
from collections import defaultdict
from collections.abc import Hashable, Iterable

from caretrace.clinical.extracts import ORDER_IN_DAY, Resource, codes_of, values_at_paths
from caretrace.protocol.study import Dates
from node.formats.fhir.elements import FhirError, parse_span_ms
from node.summary_definition import LOCAL_TIME_NOTE

_TIMES = ("effectiveDateTime", "effectiveInstant", "effectivePeriod.start")


def mark_order_in_day(extracts: Iterable[tuple[Resource, Resource]], dates: Dates) -> None:
    """Number the results among one patient's extracts. Each comes with its source."""
    if dates != "shifted":
        return
    by_test_and_day = defaultdict[Hashable, list[tuple[Resource, int | str | None]]](list)
    for extract, source in extracts:
        if extract["resourceType"] == "Observation" and (day := next(values_at_paths(extract, *_TIMES), None)):
            by_test_and_day[frozenset(codes_of(extract)), day].append((extract, _moment_of(source)))
    for same in by_test_and_day.values():
        moments = {moment for _, moment in same if moment is not None}
        # An instant cannot be compared with a time that has no zone.
        is_known = all(moment is not None for _, moment in same) and len({*map(type, moments)}) == 1
        if is_known and len(moments) > 1:
            places = {moment: place for place, moment in enumerate(sorted(moments), 1)}
            for extract, moment in same:
                assert moment is not None
                extract.setdefault("extension", []).append({"url": ORDER_IN_DAY, "valueInteger": places[moment]})


def _moment_of(source: Resource) -> int | str | None:
    """Return a result's instant, or else the time of day that its sender has stated without a zone."""
    text = str(next(values_at_paths(source, *_TIMES), ""))
    if "T" in text:
        try:
            return int(parse_span_ms(text, "")[0])
        except FhirError:
            return None
    notes = (re.match(LOCAL_TIME_NOTE, str(note)) for note in values_at_paths(source, "note.text"))
    return next((found[1] for found in notes if found), None)
