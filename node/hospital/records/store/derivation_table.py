"""Stores which originals state each derived record (docs/rules/conversion.md).

The rows are encrypted beside the data keys, so every backup has them. A record's role is in its pointer on the ledger.
So a derived record whose rows are lost is refused, and never taken for an independent one.

An *original* is a stored C-CDA document or HL7 v2 message, and each *fact* in it becomes a derived record. The table
has three kinds of row: an original's state, a fact's *history* (each original's statement about it), and a *tombstone*
for each version that was destroyed with another one: a derived one, or the first copy of a moved record.
``records.derivation`` writes them.

An *excerpt* is a derived record with a part of an original's text. A *gap* is content that was not converted.
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import IntFlag
from typing import NamedTuple

import msgspec

from caretrace.keys.encryption import Location, SealError
from caretrace.protocol.declaring import StateReader
from node.formats.analysis.identity_keys import DeduplicationKeys
from node.formats.conversion.facts import (
    DISPUTED,
    EXCERPT_PREFIX,
    GAP_NOTICE_PREFIX,
    LEDGER_REFUSAL,
    STAND_IN_PREFIX,
    ConversionGap,
)
from node.formats.conversion.retractions import Retraction
from node.hospital.records.store.derivation_rules import SourceFactStatement
from node.hospital.records.store.identity_index import FACTS
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError
from node.hospital.vault.table_rules import BY_RECORD, NO_NAMES, PART_OF_RECORD, Import, Key, Merger, With
from node.hospital.vault.tables import MARK, ValueFamily
from node.ledger.contracts.entries import RECORDS, RecordEntry
from node.ledger.contracts.record_state import load_holders, load_versions
from node.ledger.views.rendering import walk_records

ORDER_HISTORY = "MedicationRequest/order-"
"""Begins the name of an order number's history."""
DOCUMENT_HISTORY = "Document/"
"""Begins the name of the history of a C-CDA's id. It is in ``outdated`` while that document is replaced."""

log = logging.getLogger("caretrace.custody")


class ConversionRoleFlags(IntFlag):
    """What a version has to do with conversion. These are bits of ``Location.details``.

    ``LABELLED``: the sender or a person has given an original, a letter or an allergy in FHIR a sensitive label.
    """

    NONE = 0
    LABELLED = 1 << 21
    ORIGINAL = 1 << 22
    DERIVED = 1 << 23


_ROLE_BITS = int(ConversionRoleFlags.LABELLED | ConversionRoleFlags.ORIGINAL | ConversionRoleFlags.DERIVED)


class ClinicalFactHistory(msgspec.Struct, array_like=True):
    """All statements about one fact, in the order of arrival. ``name`` is ``Type/id``, and ``sender`` a digest."""

    name: str
    sender: str
    statements: list[SourceFactStatement] = []


class SourceConversionState(msgspec.Struct, omit_defaults=True, kw_only=True):
    """The state of one original's conversion. Facts are named as ``Type/id``. Stored: do not rename fields.

    Attributes:
        version: the version that was converted last.
        is_message: it is HL7 v2. Release 0.8.0 did not store that.
        is_done: the ledger has decided about all its derived records.
        is_repeated: it was done, and is converted again. Meanwhile each of its facts has a record.
        frees_allergies: all its labels are guessed, so they do not cover all its facts.
        facts: those that any version has stated, or that quote it.
        records: the record of each fact of this version, by its first id.
        disputed, outdated, misfiled: the facts whose ``FactResolution`` says so of this original.
        beside_genetics: the facts of a genetic original whose context is not genetic. Only release 0.8.0 wrote it.
        copied_gaps: those of a message whose segments an excerpt has.
        independent: the records that have the labels and categories of their context, and are released by their own.
        quoted: the facts that each narrative or disputed result repeats.
        labels_of_facts: the labels that it has only because one of its records got them later.
        retractions: what messages that were not stored have taken back of its facts.
        is_fhir_allergy: it is an ordinary record, whose only derived one is its redacted copy.
        names_all_parts: it was converted after release 0.15.0 (``derivation.unread_documents``).
    """

    version: bytes = b""
    is_message: bool | None = None
    is_done: bool = False
    frees_allergies: bool = False
    facts: set[str] = set()
    records: dict[str, bytes] = {}
    gaps: list[ConversionGap] = []
    disputed: set[str] = set()
    outdated: set[str] = set()
    misfiled: set[str] = set()
    beside_genetics: set[str] = set()
    copied_gaps: set[ConversionGap] = set()
    independent: set[bytes] = set()
    quoted: dict[str, list[str]] = {}
    labels_of_facts: set[str] = set()
    retractions: set[Retraction] = set()
    is_fhir_allergy: bool = False
    is_repeated: bool = False
    names_all_parts: bool = False

    def reopen(self) -> None:
        """Mark it as not done."""
        self.is_repeated |= self.is_done
        self.is_done = False

    @property
    def has_all_records(self) -> bool:
        """Whether ``records`` and ``gaps`` account for all its facts."""
        return self.is_done or self.is_repeated

    @property
    def is_fully_derived(self) -> bool:
        """Whether a reader of its derived records misses none of its clinical content."""
        return self.is_done and self.copied_gaps.issuperset(self.all_gaps())

    @property
    def has_records_of_files(self) -> bool:
        """Whether it is a message whose files are in its derived letters or excerpts."""
        has_letter = any(resource_type_of_fact(name) == "DocumentReference" for name in self.records)
        return bool(self.is_message) and self.has_all_records and has_letter and self.copied_gaps.issuperset(self.gaps)

    @property
    def is_replaced(self) -> bool:
        """Whether it is superseded, so that it states at most its allergies."""
        return any(name.startswith(DOCUMENT_HISTORY) for name in self.outdated)

    @property
    def has_refused_allergy(self) -> bool:
        """Whether the ledger has refused one of its allergies. After a new consent, it may accept it."""
        return any(gap.type == "AllergyIntolerance" and gap.why.startswith(LEDGER_REFUSAL) for gap in self.gaps)

    def all_gaps(self) -> list[ConversionGap]:
        """Return the gaps of the conversion, and those of open contradictions."""
        return sorted({*self.gaps, *(ConversionGap(resource_type_of_fact(each), DISPUTED) for each in self.disputed)})


class FactSources(NamedTuple):
    """A derived version's ``Type/id``, and versions of originals.

    Attributes:
        originals: those that state it, the last to arrive first. It needs one of them.
        quoted: those from which it repeats something. It needs all of them.
    """

    name: str
    originals: list[bytes]
    quoted: list[bytes]


NO_SOURCES = FactSources("", [], [])


def resource_type_of_fact(name: str) -> str:
    """Return the resource type in ``Type/id``."""
    return name.partition("/")[0]


def is_excerpt_name(name: str) -> bool:
    """Tell whether ``Type/id`` names a part of an original's text, or a disputed result."""
    return name.partition("/")[2].startswith(EXCERPT_PREFIX)


def is_stand_in_name(name: str) -> bool:
    """Tell whether ``Type/id`` names the stand-in of allergies that the sender or a person has labelled."""
    return name.startswith(f"AllergyIntolerance/{STAND_IN_PREFIX}")


def is_gap_notice_name(name: str) -> bool:
    """Tell whether ``Type/id`` names an excerpt that has only the reasons of some gaps."""
    return name.startswith(f"DocumentReference/{GAP_NOTICE_PREFIX}")


def is_erasure_requested(state: StateReader, version: bytes) -> bool:
    """Tell whether the patient has asked to erase a version."""
    entry = RECORDS.get(state, version)
    return entry is not None and load_holders(state, version, entry).requested_ms is not None


def iter_chart_versions(state: StateReader, patient: bytes) -> Iterator[bytes]:
    """Yield all versions of a patient's records, the newest first."""
    return (version for version, _ in walk_records(state, patient))


def role_in(location: Location) -> ConversionRoleFlags:
    """Return the role that a version's pointer states."""
    return ConversionRoleFlags(location.details & _ROLE_BITS)


class DerivationTable:
    """One member's table. All methods block on the disk, and raise ``DataKeyDamagedError`` for a damaged row."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._data_keys = data_keys

    def role_of(self, entry: RecordEntry | None) -> ConversionRoleFlags:
        """Return a version's role; none for another member's. This reads no row."""
        if entry is not None:
            with suppress(SealError):
                return role_in(self._data_keys.decrypt_pointer(entry.pointer, entry.commitment))
        return ConversionRoleFlags.NONE

    def find_original(self, first: bytes) -> SourceConversionState | None:
        """Return the conversion of a record, by its first version; None if it was never converted."""
        return _ORIGINALS.open(self._data_keys).get(first)

    def store_original(self, first: bytes, converted: SourceConversionState) -> None:
        """Replace the conversion of a record."""
        _ORIGINALS.open(self._data_keys).put(first, converted)

    def find_history(self, name: str) -> ClinicalFactHistory | None:
        """Return the statements about a fact; None if there are none."""
        return self.find_history_by_digest(self._data_keys.digest(name))

    def find_history_by_digest(self, digest: str) -> ClinicalFactHistory | None:
        """Do the same for a name as a record's stored identity keys have it."""
        return HISTORIES.open(self._data_keys).get(digest)

    def store_history(self, *histories: ClinicalFactHistory) -> None:
        """Replace the statements about some facts."""
        for history in histories:
            HISTORIES.open(self._data_keys).put(self._data_keys.digest(history.name), history)

    def originals_of(self, version: bytes) -> tuple[str, list[bytes]]:
        """Return a derived version's type, and the versions of originals that state it, the last to arrive first."""
        sources = self.sources_of(version)
        return resource_type_of_fact(sources.name), sources.originals

    def sources_of(self, version: bytes) -> FactSources:
        """Return what a derived version rests on; nothing for any other record."""
        keys, history = self._find_fact(version)
        if keys is None or history is None:
            return NO_SOURCES
        # A withdrawal repeats the content that it withdraws. A successor has digested it anew.
        # The withdrawal's content is "withdrawn DIGEST" (``register_again`` in ``ingest.executor``).
        content = keys.content.rpartition(" ")[2]
        found = [each for each in history.statements if self._data_keys.digest(each.content) == content]
        found = found or [each for each in history.statements if keys.withdrawn and each.content]
        originals = dict.fromkeys(each.original for each in reversed(found))
        # After an erasure, a repeat of the erased message may give the same quotation.
        quoting = [each for each in found if each.is_current] or found
        return FactSources(history.name, [*originals], sorted({one for each in quoting for one in each.quoted}))

    def allergy_behind(self, state: StateReader, version: bytes) -> bytes | None:
        """Return the allergy in FHIR of which a derived version is the redacted copy; None for any other record."""
        _, originals = self.originals_of(version)
        if not originals or RECORDS.get(state, originals[0]) is None:
            return None
        first = load_versions(state, originals[0])[0]
        row = self.find_original(first)
        return first if row and row.is_fhir_allergy else None

    def allergies_quoted_by(self, state: StateReader, name: str, originals: Iterable[bytes]) -> set[bytes]:
        """Return the first versions of the derived allergies for which some originals state a stand-in."""
        rows = filter(None, (self.find_original(load_versions(state, original)[0]) for original in originals))
        return {row.records[fact] for row in rows for fact in row.quoted.get(name, ()) if fact in row.records}

    def name_of(self, version: bytes) -> str:
        """Return a derived version's ``Type/id``; empty for any other record."""
        history = self.history_of(version)
        return history.name if history else ""

    def history_of(self, version: bytes) -> ClinicalFactHistory | None:
        """Return the statements about a derived version's fact; None for any other record."""
        _, history = self._find_fact(version)
        return history

    def _find_fact(self, version: bytes) -> tuple[DeduplicationKeys | None, ClinicalFactHistory | None]:
        stored = FACTS.open(self._data_keys).get_or_fail(version)
        keys = stored.facts if stored else None
        history = self.find_history_by_digest(keys.address.name) if keys else None
        return keys, history

    def has_tombstone(self, version: bytes) -> bool:
        """Tell whether a version was destroyed with another one. The ledger does not know that."""
        return _TOMBSTONES.open(self._data_keys).get(version) is not None

    def is_destroyed(self, version: bytes, entry: RecordEntry) -> bool:
        """Tell whether a record is a derived version with a tombstone. For other records, this reads no row."""
        return ConversionRoleFlags.DERIVED in self.role_of(entry) and self.may_have_tombstone(version)

    def may_have_tombstone(self, version: bytes) -> bool:
        """Like ``has_tombstone``, but a damaged tombstone is still one."""
        try:
            return self.has_tombstone(version)
        except DataKeyDamagedError:
            return True

    def store_tombstone(self, version: bytes) -> None:
        """Note that a version is destroyed on purpose."""
        _TOMBSTONES.open(self._data_keys).put(version, MARK)

    def histories_of(self, first: bytes) -> Iterator[ClinicalFactHistory]:
        """Yield the history of each fact that an original has stated."""
        converted = self.find_original(first)
        return filter(None, map(self.find_history, sorted(converted.facts) if converted else ()))

    def forget_statements(self, state: StateReader, version: bytes) -> None:
        """Destroy the digests of what an erased version has stated."""
        for history in self.histories_of(load_versions(state, version)[0]):
            history.statements = [each for each in history.statements if each.original != version]
            if history.statements:
                self.store_history(history)
            else:
                HISTORIES.open(self._data_keys).erase(self._data_keys.digest(history.name))

    def adopt_chart(self, predecessor: DerivationTable, state: StateReader, patient: bytes) -> None:
        """Copy what a predecessor's table has about a patient's records."""
        for version in iter_chart_versions(state, patient):
            self._adopt_version(predecessor, version)

    def _adopt_version(self, predecessor: DerivationTable, version: bytes) -> None:
        if predecessor.has_tombstone(version):
            self.store_tombstone(version)
        if (converted := predecessor.find_original(version)) is not None:
            for history in predecessor.histories_of(version):
                own = self.find_history(history.name)
                history.statements = [*dict.fromkeys((*history.statements, *(own.statements if own else ())))]
                self.store_history(history)
            self.store_original(version, converted)


def read_row_unless_damaged[T, Row](find: Callable[[T], Row | None], name: T) -> Row | None:
    """Read a row of the table. A damaged one counts as missing, so that converting the originals again mends it."""
    try:
        return find(name)
    except DataKeyDamagedError as error:
        log.error("the derivation table is damaged; run caretrace record review --convert: %s", error)
        return None


def _adopt_conversions(merger: Merger) -> None:
    for patient in merger.patients:
        DerivationTable(merger.own).adopt_chart(DerivationTable(merger.old), merger.state, patient)


_ORIGINALS = ValueFamily(
    "conversion of ",
    BY_RECORD,
    SourceConversionState,
    content="the facts and gaps of a converted message or document",
    on_damage="fail",
    at_merger=Import(_adopt_conversions),
    at_forget=PART_OF_RECORD,
    after_restore="backup",
)
HISTORIES = ValueFamily(
    "statements about ",
    Key[str]("keyed digest of a fact"),
    ClinicalFactHistory,
    content="what each original has stated about a fact",
    on_damage="fail",
    at_merger=With("conversion of"),
    at_forget=PART_OF_RECORD,
    after_restore="backup",
)
_TOMBSTONES = ValueFamily(
    "erased with its original ",
    BY_RECORD,
    bytes,
    content="says that a derived version, or the first copy of a moved record, was destroyed on purpose",
    on_damage="fail",
    at_merger=With("conversion of"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
