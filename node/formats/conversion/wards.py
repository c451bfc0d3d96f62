"""Decides which records of a stay get the label of a ward, such as ``PSY`` for psychiatry.

Each ADT message is a ``WardReport``. It has the topics of the *places* that its PV1 states: the ward, the service, and
so on. A place keeps its topics until a later message states that place again. ``WardTimes`` joins the reports of one
stay to *stints*: a label, with the times at which it began and ended.

* An admission or a transfer begins a stint at its own time. If only an update or the discharge reveals the ward, the
  stint begins with the report before. If there is none, it has no beginning.
* A record gets the labels of the stints that its time may lie in. So one without a time gets them all.
* A letter gets them from their beginning on, because a later one tells of the whole stay.
* A record that was sent before a stint began never gets its label. A letter with a new text counts as sent anew.
* A message that names such a ward itself gives its records that label, unless they come from before the stint.

Example: she is admitted to cardiology on Monday, moved to psychiatry on Wednesday, and back on Friday. Thursday's
result and Saturday's discharge letter get ``PSY``. The results of Tuesday and Saturday do not.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from node.formats.analysis.classification import find_context_topics
from node.formats.conversion.datatypes import Hl7Time
from node.formats.conversion.facts import WardReport, When
from node.formats.conversion.hl7_values import Hl7Segment, find_segment
from node.formats.conversion.stays import read_event
from node.formats.hl7v2.visit_events import ARRIVALS, CLASS_CHANGES

LETTERS = ("DocumentReference", "Composition")
# PV1's fields for the ward, the admission type, the hospital service, the patient type and the facility.
_PLACES = (3, 4, 10, 18, 39)
_SERVICE = 10
_TRANSFER = "A02"
_CANCELLED_TRANSFER = "A12"


def read_ward_topics(visit: Hl7Segment) -> dict[int, tuple[str, ...]]:
    """Return the topics of each place that a PV1 states."""
    topics = {field: {*find_context_topics([text])} for field in _PLACES if (text := visit.text(field))}
    if visit.code(_SERVICE) == "PSY":
        topics[_SERVICE].add("PSY")
    return {field: (*sorted(found),) for field, found in topics.items()}


def read_ward_report(segments: Sequence[Hl7Segment]) -> WardReport:
    """Return where an ADT message says that the patient is."""
    visit = find_segment(segments, "PV1")
    event = read_event(segments)
    times = [find_segment(segments, "EVN").time(6, 2), segments[0].time(7)]
    times += [visit.time(44)] if event in ARRIVALS else []
    earliest = min((each for each in times if each.value), key=lambda each: each.seconds, default=Hl7Time())
    return WardReport(
        read_ward_topics(visit),
        When(earliest.value, earliest.seconds, earliest.offset_s),
        is_move=event in (*ARRIVALS, *CLASS_CHANGES, _TRANSFER),
        is_transfer=event == _TRANSFER,
        cancels_transfer=event == _CANCELLED_TRANSFER,
    )


class Stint(NamedTuple):
    """The time during which a place has given a stay a label. An unknown ``When`` is an open end.

    ``reported`` is the time of the first report with the label.
    """

    label: str
    began: When
    reported: When
    ended: When = When()


@dataclass(frozen=True, slots=True)
class WardTimes:
    """The stints of one stay. ``labels`` also has those of withdrawn reports, which the stay's record keeps."""

    stints: tuple[Stint, ...] = ()
    labels: frozenset[str] = frozenset()

    def labels_for(self, kind: str, when: When) -> frozenset[str]:
        """Return the labels that a record of the stay gets, by its FHIR type and its time."""
        if kind == "Encounter":
            return frozenset(each.label for each in self.stints)
        if kind in LETTERS:
            # Its clinical time may be the admission's.
            return frozenset(each.label for each in self.stints if not when.was_sent_before(each.began))
        return frozenset(each.label for each in self.stints if _may_lie_in(each, when))

    def begun_between(self, record: When, message: When) -> frozenset[str]:
        """Return the labels that began after a record, and before a message that states it."""
        begun = (each for each in self.stints if not message.was_sent_before(each.began))
        return frozenset(each.label for each in begun if _precedes(each, record))


def _precedes(stint: Stint, when: When) -> bool:
    return when.was_sent_before(stint.began) or when.is_before(stint.began)


def _may_lie_in(stint: Stint, when: When) -> bool:
    if _precedes(stint, when):
        return False
    return not (stint.ended.is_before(when) if when.time else stint.ended.was_sent_before(when))


def join_reports(reports: Iterable[WardReport]) -> tuple[Stint, ...]:
    """Return the stints of a stay, from its reports in the sender's order."""
    stints = list[Stint]()
    running = dict[tuple[int, str], Stint]()
    last_stated = dict[int, When]()
    is_first = True
    for report in reports:
        for place, topics in report.places.items():
            ended = [each for each in running if each[0] == place and each[1] not in topics]
            stints += (running.pop(each)._replace(ended=report.when) for each in ended)
            # Records of the admission may be dated before it.
            has_begun_now = report.is_transfer or (report.is_move and not is_first)
            began = report.when if has_begun_now else last_stated.get(place, When())
            for label in topics:
                running.setdefault((place, label), Stint(label, began, report.when))
            last_stated[place] = report.when
        is_first = False
    return (*stints, *running.values())
