"""Tells searches and charts which facts a reader gets only from an original, and which derived records are withheld.

An *original* is a C-CDA document or an HL7 v2 message, and its *row* is its state in the derivation table
(``store.derivation_table``). A type is *unconverted* for a reader if the original has facts of it that the reader does
not get as derived records: because of a gap in the conversion, or because such a record is refused.

A refusal is a code of ``release.release_policy``, or empty. ``RAW_MESSAGE`` means that the patient's rules permit a
fully converted message, but that it stays in its hospital. A ``SILENT`` refusal must leave no gap, which would reveal
the record.
"""

import logging
from collections.abc import Callable, Container, Hashable, Sequence
from functools import partial
from itertools import filterfalse
from typing import Annotated

import msgspec

from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from caretrace.protocol.declaring import StateReader
from node.formats.analysis.identity_keys import RESULTS
from node.formats.analysis.search_fields import SearchFields
from node.formats.analysis.unsearchable import ALL_KINDS
from node.formats.conversion.facts import ANY_TYPE, DERIVED_TYPES, EMBEDDED_CDA
from node.formats.fhir.search import DOCUMENT
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.priorities import Priority
from node.hospital.records.release.raw_messages import RAW_MESSAGE
from node.hospital.records.release.release_policy import DAMAGED, IN_DOUBT, SILENT
from node.hospital.records.search.snapshot import NEWEST_HEIGHT, is_registered_at, version_at
from node.hospital.records.store.chart_groups import GroupKey
from node.hospital.records.store.derivation_rules import resolve_fact_statements
from node.hospital.records.store.derivation_table import (
    NO_SOURCES,
    ConversionRoleFlags,
    DerivationTable,
    SourceConversionState,
    is_excerpt_name,
    is_gap_notice_name,
    is_stand_in_name,
    read_row_unless_damaged,
    resource_type_of_fact,
)
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import RECORDS, is_member_or_successor
from node.ledger.contracts.record_state import load_record_classification, load_versions, require_record

log = logging.getLogger("caretrace.custody")

ORIGINALS_MAX = 1024
WITHHELD_MAX = 65_536
TIMEOUT_S = 3.0
# The FHIR types that an original has in the search index. The empty one is a content that is no resource.
TYPES_OF_ORIGINALS = ("", "Composition", "DocumentReference")


class ConversionStatusRequest(Value, frozen=True):
    """Asks a custodian about the converted originals in a chart that a person opens."""

    patient: Bytes32
    reader: Bytes32
    height: Uint


class SourceDocumentStatus(Value, frozen=True):
    """A readable original, the FHIR types of which it has more than its records, and whether a result was corrected."""

    record: Bytes32
    unconverted: tuple[Annotated[str, msgspec.Meta(max_length=64)], ...]
    is_outdated: bool


class ConversionStatus(Value, frozen=True):
    """The newest converted originals, and the records that the ledger permits but that their custodian refuses."""

    originals: tuple[SourceDocumentStatus, ...] = ()
    withheld: tuple[Bytes32, ...] = ()

    @classmethod
    def join(cls, some: Sequence[ConversionStatus]) -> ConversionStatus:
        """Combine the responses of several custodians."""
        return cls(sum((each.originals for each in some), ()), sum((each.withheld for each in some), ()))

    def withholding(self, records: Sequence[bytes]) -> ConversionStatus:
        """Add more withheld records, as far as a response has room."""
        withheld = tuple(dict.fromkeys((*self.withheld, *records)))
        return ConversionStatus(self.originals, withheld[:WITHHELD_MAX])

    def limit_to(self, member: str, state: StateReader) -> ConversionStatus:
        """Keep what is about a member's own records. Attack: it keeps another hospital's out of the chart."""

        def is_its(record: bytes) -> bool:
            return (entry := RECORDS.get(state, record)) is not None and is_member_or_successor(
                member, entry.custodian, state
            )

        return ConversionStatus(
            tuple(each for each in self.originals if is_its(each.record)), (*filter(is_its, self.withheld),)
        )


CONVERSION_SERVICE: PeerRpcMethod[ConversionStatusRequest, ConversionStatus | None] = PeerRpcMethod(
    "custody.conversions",
    Form(ConversionStatusRequest, 128),
    Form(ConversionStatus | None, 8 << 20),
    TIMEOUT_S,
    lambda _: None,
    priority=Priority.READER,
)


def may_be_original(key: GroupKey) -> bool:
    """Tell whether a group's records may be C-CDA documents or HL7 v2 messages. Those of release 0.7.0 have no role."""
    return not key.held.flags & ConversionRoleFlags.DERIVED.value and key.held.kind in (None, *TYPES_OF_ORIGINALS)


class ConversionStatusReader:
    """Reads the derivation table for one practitioner's request. All methods block on the disk."""

    def __init__(
        self,
        context: MemberContext,
        table: DerivationTable,
        refusal: Callable[[bytes], str],
        height: int = NEWEST_HEIGHT,
    ) -> None:
        """``refusal`` returns why the practitioner may not read a record; empty if they may.

        The request sees the records up to ``height``.
        """
        self.height = height
        self._state = context.state
        self._table = table
        self._refusal = refusal

    def has_facts_of(self, record: bytes, fields: SearchFields, kind: str) -> bool:
        """Tell whether a record is of a type, or may hold facts of it that a search does not get as derived records."""
        if fields.kind == "AllergyIntolerance" and self.is_needless_copy(record):
            return False
        if kind in (fields.kind, DOCUMENT):
            return True
        row = self._find(record) if fields.kind in TYPES_OF_ORIGINALS else None
        if row is None or not (row.has_all_records and row.version == record):
            return kind in fields.unsearched and not self._repeats_named_gap(record)
        return kind in self._unconverted_types(row, (kind,))

    def is_needless_copy(self, record: bytes) -> bool:
        """Tell whether a record is the redacted copy or the stand-in of allergies that the reader gets whole."""
        if ConversionRoleFlags.DERIVED not in self._table.role_of(RECORDS.get(self._state, record)):
            return False
        allergy = read_row_unless_damaged(partial(self._table.allergy_behind, self._state), record)
        if allergy is not None:
            return not self._refusal(self._newest(allergy))
        name, originals, _ = read_row_unless_damaged(self._table.sources_of, record) or NO_SOURCES
        find_quoted = partial(self._table.allergies_quoted_by, self._state, name)
        allergies = read_row_unless_damaged(find_quoted, originals) if is_stand_in_name(name) else None
        return allergies is not None and not any(self._refusal(self._newest(each)) for each in allergies)

    def _repeats_named_gap(self, record: bytes) -> bool:
        """Tell whether a record is only the notice of a gap, and the reader gets the original that has the facts."""
        if not is_gap_notice_name(read_row_unless_damaged(self._table.name_of, record) or ""):
            return False
        _, originals = self._table.originals_of(record)
        return any(RECORDS.get(self._state, each) and not self._refusal(each) for each in originals)

    def is_orphan(self, record: bytes) -> bool:
        """Tell whether a record is refused because its rows are lost or unfinished. A search must not hide that."""
        role = self._table.role_of(RECORDS.get(self._state, record))
        if ConversionRoleFlags.ORIGINAL in role:
            row = self._find(record)
            return not (row and row.is_done and row.version == record) and self._refusal(record) == IN_DOUBT
        return ConversionRoleFlags.DERIVED in role and self._refusal(record) == DAMAGED

    def status_of(self, original: bytes) -> ConversionStatus:
        """Return the status of one of this member's records; an empty one if it is no original."""
        row = self._find(original) if is_registered_at(self._state, original, self.height) else None
        if row is None or row.version != original or row.is_fhir_allergy:
            return ConversionStatus()
        code = self._refusal(original)
        if code not in ("", RAW_MESSAGE):
            related = (original, *map(self._newest, row.records.values()))
            listed = (each for each in related if is_registered_at(self._state, each, self.height))
            return ConversionStatus(withheld=tuple(each for each in listed if self._refusal(each) in SILENT))
        unconverted = self._unconverted_types(row)
        if code == RAW_MESSAGE and not unconverted:
            return ConversionStatus(withheld=(original,))
        if not row.has_all_records:
            return ConversionStatus()
        is_outdated = bool(row.outdated) or self._is_superseded(row)
        return ConversionStatus((SourceDocumentStatus(original, unconverted, is_outdated),))

    def shape_of(self, original: bytes) -> tuple[Hashable, int] | None:
        """Return all that an original's status depends on, beside its group, and the height of its newest record.

        Return None if it needs a decision of its own. Raise ``VaultError`` if its row cannot be read.
        """
        height = require_record(self._state, original).height
        if (row := self._table.find_original(load_versions(self._state, original)[0])) is None:
            return (), height
        if not row.is_done or row.version != original or row.misfiled or row.all_gaps():
            return None
        derived = set[Hashable]()
        for name, first in row.records.items():
            newest = load_versions(self._state, first)[-1]
            if (entry := RECORDS.get(self._state, newest)) is None:
                return None
            categories = load_record_classification(self._state, newest, entry).categories
            derived.add((resource_type_of_fact(name), categories, entry.tags))
            height = max(height, entry.height)
        return (row.is_message, bool(row.outdated) or self._is_superseded(row), frozenset(derived)), height

    def is_permitted(self, original: bytes) -> bool:
        """Tell whether the patient's rules let the reader have an original, even if it is a raw message."""
        return self._refusal(original) in ("", RAW_MESSAGE)

    def is_superseded(self, record: bytes) -> bool:
        """Tell whether others have replaced or cancelled a C-CDA, or all letters of a message without results."""
        return (row := self._find(record)) is not None and row.version == record and self._is_superseded(row)

    def _is_superseded(self, row: SourceConversionState) -> bool:
        if row.is_replaced:
            return True
        if row.disputed or any(resource_type_of_fact(each) in RESULTS for each in row.facts):
            return False
        letters = (each for each in row.facts if resource_type_of_fact(each) == "DocumentReference")
        replaced = list[bool]()
        for name in filterfalse(is_excerpt_name, letters):
            if (history := read_row_unless_damaged(self._table.find_history, name)) is None:
                return False
            current = resolve_fact_statements(history.statements).current
            own = (each for each in history.statements if each.original == row.version and each.is_current)
            replaced += (each.content != current.content for each in own if each.content and current)
        return bool(replaced) and all(replaced)

    def _find(self, record: bytes) -> SourceConversionState | None:
        try:
            return self._table.find_original(load_versions(self._state, record)[0])
        except VaultError as error:
            log.error("record %s counts as not converted: %s", record.hex(), error)
            return None

    def _newest(self, record: bytes) -> bytes:
        return version_at(self._state, record, self.height) or record

    def _is_derived_later(self, first: bytes, original: bytes) -> bool:
        """Tell whether the version of a fact that an original states was registered above the request's height."""
        later = (
            each for each in load_versions(self._state, first) if not is_registered_at(self._state, each, self.height)
        )
        stated = (read_row_unless_damaged(self._table.originals_of, each) for each in later)
        return any(each is None or original in each[1] for each in stated)

    def _has_excerpts(self, row: SourceConversionState) -> bool:
        """Tell whether the reader gets the excerpts of a message. They are then named as its gaps."""
        excerpts = [record for name, record in row.records.items() if is_excerpt_name(name)]
        return bool(excerpts) and all(
            RECORDS.get(self._state, each) and not self._refusal(self._newest(each)) for each in excerpts
        )

    def _is_missed(self, fact: bytes, row: SourceConversionState) -> bool:
        """Tell whether the reader is refused a converted fact, and must be pointed to its original.

        A readable document is the way to it: a consent may name the original alone, and a repeated fact keeps the
        labels of each original. Pointing to a message would only reveal what the patient has closed, or repeat the gap
        of a fact in doubt.
        """
        code = self._refusal(fact)
        if code in SILENT or code == IN_DOUBT:
            return not row.is_message
        return bool(code)

    def _unconverted_types(self, row: SourceConversionState, wanted: Container[str] = DERIVED_TYPES) -> tuple[str, ...]:
        """Add the types that the reader misses, by one record of each type and all labelled ones."""
        gaps = {*row.all_gaps()} - {EMBEDDED_CDA}
        found = {each.type for each in gaps if not (each in row.copied_gaps and self._has_excerpts(row))}
        checked = set[str]()
        for name, first in row.records.items():
            if (kind := resource_type_of_fact(name)) in wanted and not is_excerpt_name(name):
                entry = RECORDS.get(self._state, newest := self._newest(first))
                if entry is None or ((entry.tags or kind not in checked) and self._is_missed(newest, row)):
                    found.add(kind)
                if self._is_derived_later(first, row.version):
                    found.add(kind)
                checked.add(kind)
        return tuple(sorted(ALL_KINDS if ANY_TYPE in found else found))
