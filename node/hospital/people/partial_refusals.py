"""Stores the choices in the EHR that the node cannot apply by itself, each as one task.

While a patient has an open task, her chart is on that task's step (``release_policy``). The desk's list leaves out a
task whose form is an open question to the hospital (``ehr.questions``).
"""

from collections.abc import Iterable, Iterator
from hashlib import sha256

import msgspec
from msgspec.structs import replace

from node.formats.fhir.privacy_choices import TASK_READINGS, ChoiceOriginal, PrivacyChoice
from node.hospital.people.opt_out_rules import UNCLEAR_ORDER
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_MRN, Erase, Import, Merger
from node.hospital.vault.tables import Table
from node.settings.config import Step

KEPT_MAX = 64
"""Above this number under one MRN, the oldest done tasks are dropped. Open ones always stay."""
PAUSE = "file"
"""The source of a patient's one task about the refusals and protections in files."""


class PartialRefusal(msgspec.Struct, frozen=True, kw_only=True):
    """Where the desk finds a refusal, and a digest of its terms. It stays when it ``is_done``, because of resends.

    With its ``original``, naming the form can decide it. It is undecided, unless it ``is_refusal``.
    """

    mrn: str
    source: str
    digest: str
    is_done: bool = False
    original: ChoiceOriginal | None = None
    is_refusal: bool = False
    step: Step = "paused"

    @property
    def has_unclear_order(self) -> bool:
        """Whether the desk must find out which of two choices is her last."""
        return self.digest == _digest(UNCLEAR_ORDER)


def _task_for(mrn: str, choice: PrivacyChoice) -> PartialRefusal:
    # What the desk has decided about one signature does not hold for the next.
    is_refusal = choice.reading == "task"
    digest = _digest(choice.terms if is_refusal else f"{choice.terms} {choice.value} {choice.signature}")
    return PartialRefusal(
        mrn=mrn,
        source=choice.source,
        digest=digest,
        original=choice.original,
        is_refusal=is_refusal,
        step=choice.step,
    )


def _noted(mrn: str, flag: str, time_ms: int) -> PartialRefusal:
    return PartialRefusal(mrn=mrn, source=flag, digest=str(time_ms), is_done=True, step="protected")


def _digest(terms: str) -> str:
    return sha256(ascii(terms).encode()).hexdigest()[:16]


def _trimmed(tasks: list[PartialRefusal]) -> list[PartialRefusal]:
    excess = max(len(tasks) - KEPT_MAX, 0)
    dropped = [each for each in tasks if each.is_done][:excess]
    return [each for each in tasks if each not in dropped]


class PartialRefusalStore:
    """These refusals at one hospital. All methods block on the disk."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._rows = _PARTIAL_REFUSALS.open(data_keys)

    def record(self, mrn: str, choices: Iterable[PrivacyChoice]) -> bool:
        """Add a patient's new partial refusals, drop those whose source says something else, and tell if it has."""
        sources = set[str]()
        stated = dict[tuple[str, str], PartialRefusal]()
        for choice in choices:
            sources.add(choice.source)
            if choice.reading in TASK_READINGS:
                task = _task_for(mrn, choice)
                stated[task.source, task.digest] = task
        with self._rows.transaction():
            before = self._rows.get(mrn) or []
            after = []
            for old in before:
                if old.source not in sources:
                    after.append(old)
                elif again := stated.pop((old.source, old.digest), None):
                    after.append(replace(again, is_done=old.is_done))
            after += (stated[key] for key in sorted(stated))
            if after != before:
                self._rows.put(mrn, _trimmed(after))
        return after != before

    def waiting(self) -> Iterator[PartialRefusal]:
        """Yield the refusals that the desk has not dealt with."""
        return (refusal for row in self._rows.values() for refusal in row if not refusal.is_done)

    def waiting_of(self, mrns: Iterable[str]) -> list[PartialRefusal]:
        """Return those of one patient."""
        return [refusal for mrn in mrns for refusal in self._rows.get(mrn) or () if not refusal.is_done]

    def done_of(self, mrns: Iterable[str]) -> list[PartialRefusal]:
        """Return one patient's refusals that the desk has dealt with."""
        return [refusal for mrn in mrns for refusal in self._rows.get(mrn) or () if refusal.is_done]

    def is_noted(self, mrn: str, flag: str, time_ms: int) -> bool:
        """Tell whether the desk has read a flag that was set at some time."""
        return _noted(mrn, flag, time_ms) in (self._rows.get(mrn) or ())

    def note(self, mrn: str, flag: str, time_ms: int) -> None:
        """Store that it has. A flag's task is not stored itself, because it ends with that flag."""
        with self._rows.transaction():
            others = [each for each in self._rows.get(mrn) or () if each.source != flag]
            self._rows.put(mrn, _trimmed([*others, _noted(mrn, flag, time_ms)]))

    def remove(self, refusal: PartialRefusal) -> None:
        """Forget a task, so that its choice is a new one if it comes again."""
        with self._rows.transaction():
            self._rows.put(refusal.mrn, [old for old in self._rows.get(refusal.mrn) or () if old != refusal])

    def mark_done(self, refusal: PartialRefusal) -> None:
        """Close the task of a refusal's source."""
        with self._rows.transaction():
            row = self._rows.get(refusal.mrn) or []
            self._rows.put(
                refusal.mrn, [replace(old, is_done=True) if old.source == refusal.source else old for old in row]
            )


def _adopt_refusals(merger: Merger) -> None:
    own = _PARTIAL_REFUSALS.open(merger.own)
    for row in filter(None, _PARTIAL_REFUSALS.open(merger.old).values()):
        mrn = merger.renamed(row[0].mrn)
        adopted = [replace(refusal, mrn=mrn) for refusal in row]
        own.put(mrn, [*dict.fromkeys((*(own.get(mrn) or ()), *adopted))])


_PARTIAL_REFUSALS = Table(
    "refusals",
    BY_MRN,
    list[PartialRefusal],
    content="where the EHR has a refusal that the desk must read",
    on_damage="fail",
    at_merger=Import(_adopt_refusals),
    at_forget=Erase(),
    after_restore="backup",
)
