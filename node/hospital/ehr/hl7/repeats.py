"""Recognises ADT messages that say nothing new. Most of them repeat the patient's allergies, diagnoses and stay.

Each subject is compared by itself, because a transfer without allergies may come between two updates with them.
"""

from collections.abc import Callable
from typing import NamedTuple

from msgspec import Struct

from node.formats.conversion.dispositions import is_disposition
from node.formats.conversion.facts import Conversion
from node.formats.conversion.originals import encode_resource
from node.formats.hl7v2.content import clinical_segments
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_PATIENT, Erase, Rebuild
from node.hospital.vault.tables import Table

SUBJECTS_MAX = 32


class LastStatement(Struct, frozen=True, array_like=True):
    """The digest of what was last said about a subject, the record that says it, and the sender's newest time."""

    digest: str
    record: str
    issued_s: int


LAST_STATEMENTS = Table(
    "lastadt",
    BY_PATIENT,
    dict[str, LastStatement],
    content="digests of the allergies, diagnoses and stays in the last stored ADT messages",
    on_damage="rebuild",
    at_merger=Rebuild("the next message"),
    at_forget=Erase(),
    after_restore="backup",
)


class AdtStatements(NamedTuple):
    """What one message says, by subject: a sender's allergies, or its facts of another type in one visit."""

    contents: dict[str, str]
    issued_s: int


def statements_in(message: bytes, conversion: Conversion, mrn: str, visit: str) -> AdtStatements:
    """Take the clinical segments as they are. Of PV1 and PV2, take only what is converted, and the ward's topics."""
    segments = clinical_segments(message)
    from_visit = dict[str, list[bytes]]()
    for fact in conversion.facts:
        if fact.type in ("Encounter", "Condition") or is_disposition(fact):
            from_visit.setdefault(fact.type, []).append(encode_resource((fact.key, fact.stage, fact.resource)))
        if fact.visit_event:
            # An admission restores a cancelled visit, although an update has said the same of its stay.
            from_visit["event"] = [fact.visit_event.encode()]
    for place, topics in conversion.ward.places.items() if conversion.ward else ():
        from_visit[f"PV1-{place}"] = [topic.encode() for topic in topics]
    contents = {
        repr((conversion.sender, kind, "" if kind == "AllergyIntolerance" else visit)): repr((mrn, said))
        for kind, said in (from_visit | segments).items()
    }
    return AdtStatements(contents, conversion.issued_s)


class RepeatedAdtFilter:
    """Remembers the last stored statements of each chart. All methods block."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._rows = LAST_STATEMENTS.open(data_keys)
        self._digest = data_keys.digest

    def is_repeat(self, chart: bytes, stated: AdtStatements, is_current: Callable[[str], object]) -> bool:
        """Tell whether current records say all this. A withdrawn one does not count."""
        row = self._rows.get(chart) or {}
        for subject, content in stated.contents.items():
            last = row.get(self._digest(subject))
            if last is None or last.digest != self._digest(content) or not is_current(last.record):
                return False
        return bool(stated.contents)

    def remember(self, chart: bytes, stated: AdtStatements, record: str) -> None:
        """Store what a new record says."""
        row = self._rows.get(chart) or {}
        for subject, content in stated.contents.items():
            last = row.pop(key := self._digest(subject), None)
            if last and stated.issued_s < last.issued_s:
                # A late message does not say what is current, so the next one is stored in any case.
                row[key] = LastStatement("", "", last.issued_s)
            else:
                row[key] = LastStatement(self._digest(content), record, stated.issued_s)
        self._rows.put(chart, dict([*row.items()][-SUBJECTS_MAX:]))

    def reset(self, chart: bytes) -> None:
        """Have the next messages stored. Otherwise a parked one that they pass would later count as the newest."""
        if row := self._rows.get(chart):
            self._rows.put(chart, {key: LastStatement("", "", each.issued_s) for key, each in row.items()})
