"""Tells searches and charts which facts a reader gets only from an original, and which derived records are withheld."""

import logging
from collections.abc import Callable, Container, Sequence
from itertools import filterfalse
from typing import Annotated

import msgspec

from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from caretrace.protocol.declaring import StateReader
from node.formats.analysis.identity_keys import RESULTS
from node.formats.analysis.search_fields import SearchFields
from node.formats.analysis.unsearchable import ALL_KINDS
from node.formats.conversion.facts import ANY_TYPE, DERIVED_TYPES
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.priorities import Priority
from node.hospital.records.release.raw_messages import RAW_MESSAGE
from node.hospital.records.release.release_policy import DAMAGED, IN_DOUBT, SILENT
from node.hospital.records.search.snapshot import NEWEST_HEIGHT, is_registered_at, version_at
from node.hospital.records.store.derivation_rules import resolve_fact_statements
from node.hospital.records.store.derivation_table import (
    ConversionRoleFlags,
    DerivationTable,
    SourceConversionState,
    is_excerpt_name,
    read_row_unless_damaged,
    resource_type_of_fact,
)
from node.hospital.records.store.search_index import SearchIndexEntry
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import RECORDS, is_member_or_successor, member_and_predecessors
from node.ledger.contracts.record_state import load_versions

log = logging.getLogger("caretrace.custody")

ORIGINALS_MAX = 1024
WITHHELD_MAX = 65_536
TIMEOUT_S = 3.0
_TYPES_OF_ORIGINALS = ("", "Composition", "DocumentReference")


class ConversionStatusRequest(Value, frozen=True):
    """Asks a custodian about the converted originals in a chart that a practitioner opens."""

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
    def join(cls, some: Sequence["ConversionStatus"]) -> "ConversionStatus":
        """Combine the responses of several custodians."""
        return cls(sum((each.originals for each in some), ()), sum((each.withheld for each in some), ()))

    def limit_to(self, member: str, state: StateReader) -> "ConversionStatus":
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
        self._height = height
        self._state = context.state
        self._member = context.member
        self._table = table
        self._refusal = refusal

    def narrow_unsearched(self, record: bytes, fields: SearchFields | None, kind: str) -> SearchFields | None:
        """Take a type out of an original's ``unsearched`` ones, if a search returns those facts as derived records."""
        row = self._find(record) if fields and fields.kind in _TYPES_OF_ORIGINALS else None
        if fields is None or row is None or not (row.is_done and row.version == record):
            return fields
        return msgspec.structs.replace(fields, unsearched=self._unconverted_types(row, (kind,)))

    def is_orphan(self, record: bytes) -> bool:
        """Tell whether a record is refused because its rows are lost or unfinished. A search must not hide that."""
        role = self._table.role_of(RECORDS.get(self._state, record))
        if ConversionRoleFlags.ORIGINAL in role:
            row = self._find(record)
            return not (row and row.is_done and row.version == record) and self._refusal(record) == IN_DOUBT
        return ConversionRoleFlags.DERIVED in role and self._refusal(record) == DAMAGED

    def status_of(self, entries: Sequence[SearchIndexEntry]) -> ConversionStatus:
        """Return the status of this member's originals among a chart's records."""
        names = member_and_predecessors(self._member, self._state)
        originals = list[SourceDocumentStatus]()
        withheld = set[bytes]()
        for each in reversed(entries):
            is_candidate = each.custodian in names and (each.facts is None or each.facts.kind in _TYPES_OF_ORIGINALS)
            if (row := self._find(each.record) if is_candidate else None) is None or row.version != each.record:
                continue
            code = self._refusal(each.record)
            if code == RAW_MESSAGE and not self._unconverted_types(row):
                withheld.add(each.record)
            elif code not in ("", RAW_MESSAGE):
                related = (each.record, *map(self._newest, row.records.values()))
                withheld.update(
                    one for one in related if RECORDS.get(self._state, one) and self._refusal(one) in SILENT
                )
            elif row.is_done and len(originals) < ORIGINALS_MAX:
                is_outdated = bool(row.outdated) or self._is_superseded(row)
                originals.append(SourceDocumentStatus(each.record, self._unconverted_types(row), is_outdated))
        return ConversionStatus(tuple(originals), tuple(sorted(withheld)[:WITHHELD_MAX]))

    def is_superseded(self, record: bytes) -> bool:
        """Tell whether other messages have replaced or cancelled all letters of a message that has no results."""
        return (row := self._find(record)) is not None and row.version == record and self._is_superseded(row)

    def _is_superseded(self, row: SourceConversionState) -> bool:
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
        return version_at(self._state, record, self._height) or record

    def _is_derived_later(self, first: bytes, original: bytes) -> bool:
        """Tell whether the version of a fact that an original states was registered above the request's height."""
        later = (
            each for each in load_versions(self._state, first) if not is_registered_at(self._state, each, self._height)
        )
        stated = (read_row_unless_damaged(self._table.originals_of, each) for each in later)
        return any(each is None or original in each[1] for each in stated)

    def _has_excerpts(self, row: SourceConversionState) -> bool:
        """Tell whether the reader gets the excerpts of a message. They are then named as its gaps."""
        excerpts = [record for name, record in row.records.items() if is_excerpt_name(name)]
        return bool(excerpts) and all(
            RECORDS.get(self._state, each) and not self._refusal(self._newest(each)) for each in excerpts
        )

    def _unconverted_types(self, row: SourceConversionState, wanted: Container[str] = DERIVED_TYPES) -> tuple[str, ...]:
        """Add the types whose records are closed to the reader, by one record of each type and all labelled ones.

        A consent may name the original alone, and a repeated fact keeps the labels of the original that came first.
        """
        found = {each.type for each in row.all_gaps() if not (each in row.copied_gaps and self._has_excerpts(row))}
        checked = set[str]()
        for name, first in row.records.items():
            if (kind := resource_type_of_fact(name)) in wanted and not is_excerpt_name(name):
                entry = RECORDS.get(self._state, newest := self._newest(first))
                if entry is None or ((entry.tags or kind not in checked) and self._refusal(newest)):
                    found.add(kind)
                if self._is_derived_later(first, row.version):
                    found.add(kind)
                checked.add(kind)
        return tuple(sorted(ALL_KINDS if ANY_TYPE in found else found))
