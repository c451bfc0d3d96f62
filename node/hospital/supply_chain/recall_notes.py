"""Stores what pharmacists note on the tasks of recalls. All methods block on the disk.

A note belongs to a recall and a recipient, so it stays in sight when a task opens again. A note may say anything about
a patient, so it is encrypted, and erased when she is forgotten.
"""

from hashlib import sha256
from threading import Lock

import msgspec
from msgspec.structs import replace

from caretrace.answers.product import EnteredRecall, RecallNotice, RecallTask, TaskNote
from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.codec import encode
from node.hospital.supply_chain.labels import normalise_lot
from node.hospital.supply_chain.stock import SupplyChainError
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_PATIENT, Erase, Key, Merge, union
from node.hospital.vault.tables import Table
from node.ledger.views.rendering import format_time_ms

PATIENT_TASKS = ("patient", "callback")
NOTES_MAX = 100
# A page sends a request again if its response is lost.
_REPEATED_WITHIN_MS = 60_000


class StoredTaskNote(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A note on a task of a ``recall``: the id of an entered one, or a GTIN and a lot."""

    recall: str = ""
    time_ms: int
    pharmacist: bytes = b""
    text: str = ""
    not_reached: bool = False


class RecallNoteStore:
    """The notes, in one row for each patient, and one for each task without a patient."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._rows = _NOTES.open(data_keys)
        self._changing = Lock()

    def of_task(self, recall: RecallNotice | EnteredRecall, task: RecallTask) -> list[TaskNote]:
        """Return a task's notes, the oldest first."""
        name = _name_of(recall, task)
        return [
            TaskNote(
                time=format_time_ms(each.time_ms),
                by=encode_did(each.pharmacist) if each.pharmacist else None,
                text=each.text,
                not_reached=each.not_reached,
            )
            for each in self._rows.get(_row_key(name, task)) or ()
            if each.recall == name
        ]

    def add(self, recall: RecallNotice | EnteredRecall, task: RecallTask, note: StoredTaskNote) -> None:
        """Add a note to a task, unless it repeats the last one at once."""
        note = replace(note, recall=_name_of(recall, task))
        key = _row_key(note.recall, task)
        with self._changing:
            stored = self._rows.get(key) or []
            own = [each for each in stored if each.recall == note.recall]
            if own and _repeats(note, own[-1]):
                return
            if len(own) >= NOTES_MAX:
                raise SupplyChainError("request.invalid", f"this task has {NOTES_MAX} notes already", "note")
            self._rows.put(key, [*stored, note])


def _repeats(note: StoredTaskNote, last: StoredTaskNote) -> bool:
    return replace(note, time_ms=last.time_ms) == last and note.time_ms - last.time_ms < _REPEATED_WITHIN_MS


def _name_of(recall: RecallNotice | EnteredRecall, task: RecallTask) -> str:
    if isinstance(recall, RecallNotice):
        return f"{recall.gtin} {normalise_lot(recall.lot)}"
    return f"{recall.gtin} {normalise_lot(task.lot)}" if task.lot else recall.recall


def _row_key(recall: str, task: RecallTask) -> bytes:
    if task.who and task.kind in PATIENT_TASKS:
        return parse_did(task.who)
    return sha256(encode((recall, task.kind, task.who))).digest()


_NOTES = Table(
    "recallnotes",
    Key[bytes]("DID, or hash of a task without a patient", forgotten=BY_PATIENT.forgotten),
    list[StoredTaskNote],
    content="pharmacists' notes on the tasks of recalls",
    on_damage="fail",
    at_merger=Merge(union),
    at_forget=Erase(),
    after_restore="backup",
)
