"""Counts what a rehearsal meets, and words it without any patient's data.

Only at the end is it known which texts are common enough to be shown. Sightings that then look alike become one
finding. Memory grows with patients and codes: one patient can bring only so many new texts.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple, get_args

from node.hospital.ehr.rehearsal.privacy import PersonalWords
from node.hospital.ehr.rehearsal.report import NOT_SHOWN, Finding, OpenSetting, Topic

NEW_TEXTS_MAX = 200
NO_PATIENT = -1
_STANDARD_FORMS = ("001", "Consent", "59284-0", "57016-8", "IDSCL", "INFA")
"""Naming one of these would change what all standard refusals do."""
_HIDDEN = "\0"
"""Stands for the further texts of one patient."""


class Sighting(NamedTuple):
    """Something in a message. Its ``names``, the most specific first, and its ``value`` are the sender's texts.

    Attributes:
        effect: what the node would do, in its own words.
        detail: says more, and may quote the sender.
        table: the setting in which the operator should name it; empty if nothing is open.
    """

    topic: Topic
    names: tuple[str, ...]
    value: str
    effect: str
    detail: str = ""
    table: str = ""


@dataclass(slots=True)
class _Count:
    times: int = 0
    patients: set[int] = field(default_factory=set)


def _keys_of(sighting: Sighting) -> tuple[str, ...]:
    """Return its keys in its setting."""
    if sighting.table == "consent_values":
        return sighting.names[0], sighting.value
    return (f"{sighting.names[0]} {sighting.value}".strip() if sighting.topic == "flag" else sighting.names[0],)


class FindingCounter:
    """Counts the sightings of one rehearsal. A patient is a number."""

    def __init__(self, words: PersonalWords) -> None:
        self._words = words
        self._counts = defaultdict[Sighting, _Count](_Count)
        self._brought = Counter[int]()

    def add(self, sighting: Sighting, patient: int) -> None:
        """Count one sighting."""
        if sighting not in self._counts and patient != NO_PATIENT:
            self._brought[patient] += 1
            if self._brought[patient] > NEW_TEXTS_MAX:
                sighting = Sighting(sighting.topic, (_HIDDEN,), "", sighting.effect)
        count = self._counts[sighting]
        count.times += 1
        count.patients.add(patient)

    def findings(self) -> list[Finding]:
        """Return the findings by topic, the most frequent first."""
        merged = defaultdict[tuple[Topic, str, str, str], _Count](_Count)
        for shown, count in self._as_shown():
            effect = ": ".join(filter(None, (shown.effect, shown.detail)))
            total = merged[shown.topic, ", ".join(shown.names), shown.value, effect]
            total.times += count.times
            total.patients |= count.patients - {NO_PATIENT}
        found = [
            Finding(topic=topic, name=name, value=value, effect=effect, count=each.times, patients=len(each.patients))
            for (topic, name, value, effect), each in merged.items()
        ]
        return sorted(found, key=lambda each: (get_args(Topic).index(each.topic), -each.count, each.name, each.value))

    def open_settings(self) -> list[OpenSetting]:
        """Return the entries that the settings lack, as far as their names may be shown."""
        hints = dict[tuple[str, tuple[str, ...]], str]()
        for shown, _ in self._as_shown():
            is_standard = shown.table == "consent_forms" and shown.names[0] in _STANDARD_FORMS
            if shown.table and not is_standard and not any(NOT_SHOWN in each for each in _keys_of(shown)):
                hints.setdefault((shown.table, _keys_of(shown)), ", ".join(shown.names[1:]))
        return [OpenSetting(table=table, keys=keys, hint=hint) for (table, keys), hint in sorted(hints.items())]

    def _as_shown(self) -> Iterator[tuple[Sighting, _Count]]:
        patients = defaultdict[tuple[Topic, str], set[int]](set)
        for sighting, count in self._counts.items():
            for text in (*sighting.names, sighting.value, sighting.detail):
                patients[sighting.topic, text] |= count.patients - {NO_PATIENT}

        def is_shown(topic: Topic, text: str) -> bool:
            count = len(patients[topic, text])
            return text != _HIDDEN and self._words.may_show(text, count, is_clinical=topic == "code")

        for sighting, count in self._counts.items():
            names = (*(each for each in sighting.names if is_shown(sighting.topic, each)),) or (NOT_SHOWN,)
            value = sighting.value if is_shown(sighting.topic, sighting.value) else NOT_SHOWN
            detail = sighting.detail if is_shown(sighting.topic, sighting.detail) else ""
            yield sighting._replace(names=names, value=value, detail=detail), count
