"""Stores which patients the EHR protects, and which were forgotten, so that no search or export registers them.

Both are marks on the hospital's numbers, because such a patient may have neither a file nor a name here.
"""

from collections.abc import Callable, Iterable, Mapping
from threading import Lock
from typing import Any

import msgspec

from node.config import ProtectionPolicy
from node.fhir.elements import values_at
from node.people.patient_names import DESK_SYSTEM, plain_number
from node.vault.data_keys import DataKeys

PROTECTED, FORGOTTEN = "patient.protected", "patient.forgotten"
LABELS = frozenset({"R", "V", "VIP", "CEL", "EMP"})
"""HL7's security labels of a Patient: restricted, very restricted, VIP, celebrity and employee."""
_LABELLED, _FORGOTTEN = "label", "forgotten"


class Protections:
    """The marks at one hospital. All methods block on the disk.

    Attributes:
        policy: the setting ``source.protected_patients``.
    """

    _changing = Lock()

    def __init__(self, data_keys: DataKeys, policy: ProtectionPolicy = "closed") -> None:
        """Store them with the data keys, so that every backup has them."""
        self._digest, self._rows, self.policy = data_keys.digest, data_keys.rows("protected"), policy

    def policy_for(self, numbers: Iterable[str]) -> ProtectionPolicy:
        """Return what the hospital has decided for the patient with some numbers; ``open`` if nothing protects them."""
        return self.policy if self.policy != "open" and self._marks(numbers) - {_FORGOTTEN} else "open"

    def was_forgotten(self, numbers: Iterable[str]) -> bool:
        """Tell whether a patient was ever forgotten. They may have returned since."""
        return _FORGOTTEN in self._marks(numbers)

    def note_forgotten(self, numbers: Iterable[str]) -> None:
        """Store that a patient was forgotten."""
        self.note(numbers, {_FORGOTTEN: True})

    def note_labels(self, numbers: Iterable[str], patients: Iterable[dict[str, Any]]) -> None:
        """Store whether one of a person's current Patient resources has a label that protects them."""
        codes = {str(code).strip().upper() for each in patients for code in values_at(each, "meta.security.code")}
        self.note(numbers, {_LABELLED: not LABELS.isdisjoint(codes)})

    def pass_on(self, old: str, new: str) -> None:
        """Give the survivor of a merge the protections of a duplicate."""
        self.note([new], dict.fromkeys(self._marks([old]) - {_FORGOTTEN}, True))

    def note(self, numbers: Iterable[str], marks: Mapping[str, bool]) -> None:
        """Set or remove marks. Removing ``ARV`` also removes ``ARV LOC``. The others stay: each has its own source."""
        added, ended = ({mark for mark, is_set in marks.items() if is_set == wanted} for wanted in (True, False))
        with self._changing:
            for number in filter(_has_system, numbers):
                before = self._read(number)
                after = {number: set[str]()} | before
                for each in _spellings(number, after):
                    after[each] = {mark for mark in after[each] if ended.isdisjoint((mark, mark.partition(" ")[0]))}
                after[number] |= added
                if (after := {each: kept for each, kept in after.items() if kept}) == before:
                    continue
                if after:
                    self._rows.put(self._name(number), msgspec.msgpack.encode(after))
                else:
                    self._rows.remove(self._name(number))

    def adopt(self, old: DataKeys, renamed: Callable[[str], str]) -> None:
        """Add a predecessor's marks. ``renamed`` returns what one of its numbers is called here."""
        for _, row in [*old.rows("protected").items()]:
            for number, marks in msgspec.msgpack.decode(row, type=dict[str, set[str]]).items():
                self.note([renamed(number)], dict.fromkeys(marks, True))

    def _marks(self, numbers: Iterable[str]) -> set[str]:
        rows = ((each, self._read(each)) for each in filter(_has_system, numbers))
        return {mark for number, row in rows for each in _spellings(number, row) for mark in row[each]}

    def _read(self, number: str) -> dict[str, set[str]]:
        """Return the marks of each number that has this value."""
        row = self._rows.get(self._name(number))
        return msgspec.msgpack.decode(row, type=dict[str, set[str]]) if row else {}

    def _name(self, number: str) -> bytes:
        return self._digest(plain_number(number)).encode()


def _has_system(number: str) -> bool:
    return not number.startswith("|")


def _spellings(number: str, others: Iterable[str]) -> list[str]:
    """Return the numbers of the same system. One that was typed without a system may be of any."""
    pairs = ((each, {number.rpartition("|")[0], each.rpartition("|")[0]}) for each in others)
    return [each for each, systems in pairs if len(systems) == 1 or DESK_SYSTEM in systems]
