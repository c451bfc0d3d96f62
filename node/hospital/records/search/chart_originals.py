"""Finds the status of all originals in a chart, with one decision for those that are alike.

A long stay brings thousands of messages. Nearly all are fully converted, and differ in nothing that a rule can test.
What they have in common, their *shape*, is remembered until one of its rows changes. No decision is remembered.
"""

from collections.abc import Callable, Hashable, Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from node.hospital.member.context import MemberContext
from node.hospital.records.release.chart_holds import ChartHolds
from node.hospital.records.search.conversion_status import (
    ORIGINALS_MAX,
    WITHHELD_MAX,
    ConversionStatus,
    ConversionStatusReader,
    SourceDocumentStatus,
    may_be_original,
)
from node.hospital.records.store.chart_groups import Group, GroupKey
from node.hospital.vault.errors import VaultError
from node.hospital.vault.lru_cache import BoundedCache
from node.hospital.vault.store import CustodyStore, RowWatch
from node.ledger.contracts.entries import is_member_or_successor

SHAPES_MAX = 32_768


class _KnownShape(NamedTuple):
    """An original's shape, the height up to which its records were registered, and the rows that it comes from."""

    shape: Hashable
    height: int
    watches: list[RowWatch]


class ChartOriginals:
    """Remembers the shapes of one member's originals. All methods block on the disk."""

    def __init__(self, context: MemberContext, store: CustodyStore, holds: ChartHolds) -> None:
        self._context = context
        self._store = store
        self._holds = holds
        self._shapes = BoundedCache[bytes, _KnownShape](SHAPES_MAX)

    def status_of(
        self, groups: Mapping[GroupKey, Group], reader: ConversionStatusReader, *, by_groups: bool
    ) -> ConversionStatus:
        """Return the status of this member's originals. ``by_groups``: no rule tells the records of a group apart."""
        # The erasure of a fact closes its originals, which their rows do not show.
        by_groups = by_groups and not any(key.is_erased for key in groups)
        originals = dict[int, SourceDocumentStatus]()
        withheld = set[bytes]()
        for key in filter(self._may_have_originals, groups):
            group = groups[key]
            # A row of release 0.8.0 does not say whether it is a message's. Its type does.
            is_uniform = by_groups and key.is_current and key.held.kind is not None
            for alike in self._by_shape(group, reader) if is_uniform else [[each] for each in group]:
                for status in _statuses_of(alike, reader):
                    originals |= {group[each.record]: each for each in status.originals}
                    withheld.update(status.withheld)
        newest = sorted(originals, reverse=True)[:ORIGINALS_MAX]
        return ConversionStatus(tuple(originals[each] for each in newest), tuple(sorted(withheld)[:WITHHELD_MAX]))

    def select_messages(
        self, groups: Mapping[GroupKey, Group], reader: ConversionStatusReader, is_wanted: Callable[[bytes], bool]
    ) -> Iterator[bytes]:
        """Yield the originals that pass a test for messages. One that passes it stands for all of its shape."""
        # The empty type is a content that is no FHIR resource.
        for key in (key for key in groups if self._may_have_originals(key) and not key.held.kind):
            for first, *others in self._by_shape(groups[key], reader):
                if is_wanted(first):
                    yield from (first, *others)
                else:
                    yield from filter(is_wanted, others)

    def _may_have_originals(self, key: GroupKey) -> bool:
        return may_be_original(key) and is_member_or_successor(self._context.member, key.custodian, self._context.state)

    def _by_shape(self, group: Group, reader: ConversionStatusReader) -> list[list[bytes]]:
        alike = dict[Hashable, list[bytes]]()
        for record in group:
            known = self._shapes.get(record)
            if known is None or any(each.has_changed for each in known.watches):
                known = self._read_shape(record, reader)
            alike.setdefault(known.shape if known and known.height <= reader.height else record, []).append(record)
        return [*alike.values()]

    def _read_shape(self, record: bytes, reader: ConversionStatusReader) -> _KnownShape | None:
        try:
            with self._store.watching() as watches:
                found = None if self._holds.is_misfiled(record) else reader.shape_of(record)
        except VaultError:
            return None  # It gets a decision of its own, which reports the damage.
        if found is None:
            return None
        known = _KnownShape(*found, watches)
        self._shapes.put(record, known)
        return known


def _statuses_of(alike: list[bytes], reader: ConversionStatusReader) -> list[ConversionStatus]:
    """Let one original stand for all, if the reader gets all its facts. A refusal is never taken for another's."""
    status = reader.status_of(alike[0])
    if len(alike) == 1:
        return [status]
    if reader.is_permitted(alike[0]) and not any(each.unconverted for each in status.originals):
        originals = tuple(replace(each, record=record) for each in status.originals for record in alike)
        return [ConversionStatus(originals, tuple(alike) if status.withheld else ())]
    return [status, *map(reader.status_of, alike[1:])]
