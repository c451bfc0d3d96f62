"""Decides whether a patient or a ward must be contacted about a recalled lot, or has heard what is true.

Each local recall that is entered or undone makes a new *version* of a lot's recall. A recipient is contacted in
numbered *rounds*, each with its own task. A task's id is a digest of its round and of the version in which it was
open. So a finished task tells what the recipient has heard, and nothing else needs to be stored.

The last contact stays valid until one of these happens. Then the next round is open.

* The class or the reasons differ from those of its version, or other packs of the recipient are named.
* A pack is assigned to the recipient after the contact.
* A *callback* has told the patient that the recall does not concern her.

Example: Ives is called about notice D-17. Notice D-18 names her lot too, with the same class and reason, so her task
stays done. D-19 raises the class, and opens the next round. If D-19 is undone before anybody calls, she needs no call.
"""

from collections.abc import Callable, Sequence
from itertools import count
from typing import NamedTuple

from caretrace.answers.product import RecallTask
from caretrace.keys.did import encode_did
from caretrace.protocol.codec import encode, tagged_digest
from caretrace.protocol.product_state import unit_count
from node.hospital.supply_chain.labels import normalise_lot
from node.hospital.supply_chain.local_recalls import Involvement
from node.hospital.supply_chain.recall_rules import LotRecall
from node.hospital.supply_chain.recipient_store import GivenItem
from node.hospital.supply_chain.stock_store.recalls import RecallStore
from node.ledger.views.rendering import format_time_s


class Contact(NamedTuple):
    """A finished task."""

    time_s: int
    pharmacist: bytes
    task: bytes
    round: int
    version: LotRecall


class LotContacts:
    """The tasks of one lot, and who has done them."""

    def __init__(
        self,
        store: RecallStore,
        recall: LotRecall,
        items: Sequence[GivenItem],
        involvement: Callable[[LotRecall, GivenItem], Involvement],
    ) -> None:
        """``items`` are all resolved entries of the lot, also those that no recall in force names."""
        self._store = store
        self._recall = recall
        self._items = items
        self._involvement = involvement
        self._versions = [(each, self._subject(each)) for each in (recall, *recall.earlier)]

    def spelling(self, version: LotRecall) -> str:
        """Return the lot as it is printed on the packs, because patients compare it with theirs."""
        lot = normalise_lot(version.lot)
        named = (each for each in self._items if normalise_lot(each.lot) == lot and self._involvement(version, each))
        return version.lot if version.series else next((each.lot for each in named), version.lot)

    def _subject(self, version: LotRecall) -> tuple[object, ...]:
        # This is stored in the ids. A change of its fields opens all finished tasks again.
        extent = sum(unit_count(each.recalled) for each in version.series.values())
        revision = sum(each.time_ms for each in version.local)
        return version.gtin, self.spelling(version), version.level, extent + revision

    def task(self, kind: str, who: str | None, number: int) -> RecallTask:
        """Return a task of the version in force. ``number`` is its round, or how many packs it is about."""
        _, subject = self._versions[0]
        return show_task(self._store, task_id((*subject, kind, who, number)), kind, who)

    def contact_task(self, kind: str, who: str, items: Sequence[GivenItem], now_ms: int) -> RecallTask:
        """Return the task to contact a patient or ward that has these items of the lot."""
        last = self.last_contact(kind, who)
        if last is None:
            return self.task(kind, who, 0)
        named = (each for each in items if self._involvement(self._recall, each))
        # A time in the future would outdate every contact.
        newest_ms = max((each.assigned_ms for each in named if each.assigned_ms <= now_ms), default=0)
        if (
            newest_ms // 1000 > last.time_s
            or self._message(last.version, items) != self._message(self._recall, items)
            or self._contact("callback", who, last.round)
        ):
            return _after(last, self.task(kind, who, last.round + 1))
        return show_task(self._store, last.task, kind, who)

    def callback_task(self, patient: str, last: Contact) -> RecallTask:
        """Return the task to take back what a patient has heard in her last contact."""
        if done := self._contact("callback", patient, last.round):
            return _after(last, show_task(self._store, done.task, "callback", patient))
        return _after(last, self.task("callback", patient, last.round))

    def last_contact(self, kind: str, who: str) -> Contact | None:
        """Return the last round in which a patient or a ward was reached."""
        last = None
        for number in count():
            if (contact := self._contact(kind, who, number)) is None:
                break
            last = contact
        return last

    def _contact(self, kind: str, who: str, number: int) -> Contact | None:
        found = []
        for version, subject in self._versions:
            name = task_id((*subject, kind, who, number))
            if done := self._store.task_done(name):
                pharmacist, time_s = done
                found.append(Contact(time_s, pharmacist, name, number, version))
        # Releases up to 0.15.0 began each version with round 0.
        return max(found, key=lambda each: each.time_s, default=None)

    def _message(self, version: LotRecall, items: Sequence[GivenItem]) -> object:
        return version.level, {*version.reasons}, [self._involvement(version, each) for each in items]


def task_id(about: tuple[object, ...]) -> bytes:
    """Return the id of the task that is about these values."""
    return tagged_digest(b"CARETRACE/recall-task/1", encode(about))


def show_task(store: RecallStore, name: bytes, kind: str, who: str | None) -> RecallTask:
    """Return a task, and who has done it."""
    pharmacist, time_s = store.task_done(name) or (b"", None)
    return RecallTask(
        task=name.hex(),
        kind=kind,
        who=who,
        done=None if time_s is None else format_time_s(time_s),
        done_by=encode_did(pharmacist) if pharmacist else None,
    )


def _after(last: Contact, task: RecallTask) -> RecallTask:
    task.contacted = format_time_s(last.time_s)
    task.contacted_by = encode_did(last.pharmacist) if last.pharmacist else None
    return task
