"""Stores the refusals in the EHR that the node cannot apply by itself, so that each is one task for the desk."""

from collections.abc import Iterable, Iterator
from hashlib import sha256

import msgspec
from msgspec.structs import replace

from node.formats.fhir.privacy_choices import PrivacyChoice
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_MRN, Erase, Import, Merger
from node.hospital.vault.tables import Table

KEPT_MAX = 64
UNCLEAR_ORDER = "unclear order"
"""The terms of a task about a general refusal that a permission may have followed."""


class PartialRefusal(msgspec.Struct, frozen=True):
    """Where the desk finds a refusal, and a digest of its terms. It stays when it ``is_done``, because of resends."""

    mrn: str
    source: str
    digest: str
    is_done: bool = False

    @property
    def has_unclear_order(self) -> bool:
        """Whether the desk must find out which of two choices is her last."""
        return self.digest == _digest(UNCLEAR_ORDER)


def _digest(terms: str) -> str:
    return sha256(ascii(terms).encode()).hexdigest()[:16]


class PartialRefusalStore:
    """These refusals at one hospital. All methods block on the disk."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._rows = _PARTIAL_REFUSALS.open(data_keys)

    def record(self, mrn: str, choices: Iterable[PrivacyChoice]) -> None:
        """Add a patient's new partial refusals, and drop those whose source now says something else."""
        sources = set[str]()
        stated = set[tuple[str, str]]()
        for choice in choices:
            sources.add(choice.source)
            if choice.reading == "task":
                stated.add((choice.source, _digest(choice.terms)))
        with self._rows.transaction():
            before = self._rows.get(mrn) or []
            kept = [old for old in before if old.source not in sources or (old.source, old.digest) in stated]
            new = stated - {(old.source, old.digest) for old in kept}
            after = kept + [PartialRefusal(mrn, source, digest) for source, digest in sorted(new)]
            if after != before:
                self._rows.put(mrn, after[-KEPT_MAX:])

    def waiting(self) -> Iterator[PartialRefusal]:
        """Yield the refusals that the desk has not dealt with."""
        return (refusal for row in self._rows.values() for refusal in row if not refusal.is_done)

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
    content="where the EHR has [a refusal that the desk must read](ehr.md#opt-outs-in-the-ehr)",
    on_damage="fail",
    at_merger=Import(_adopt_refusals),
    at_forget=Erase(),
    after_restore="backup",
)
