"""Groups a chart's records by what its patient's rules can test, so that an overview decides once for each group.

A chart of 20,000 results has a few dozen groups. They follow the ledger record by record, and are only in memory.

Groups do not always help. An overview looks at each record for a restricted delegate, or if the patient's rules name
records or days. The custodian also looks at each original that it refuses, and at all originals in a chart with an
erasure, a hold, an objection or a protection.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from caretrace.protocol.declaring import StateReader
from caretrace.protocol.record import Kinds
from node.hospital.member.context import MemberContext
from node.hospital.records.store.held_records import all_provisions_of
from node.ledger.contracts.record_state import (
    holder_entries_of,
    load_holders,
    load_record_classification,
    load_versions,
    require_record,
)


class HeldFacts(NamedTuple):
    """What only a holder knows: the flags in a record's pointer, and its FHIR type if it was decrypted."""

    flags: int = 0
    kind: str | None = None


class GroupKey(msgspec.Struct, frozen=True, kw_only=True, cache_hash=True):
    """What the versions in a group have in common. ``holders`` are the members that have not destroyed them."""

    is_current: bool
    custodian: str
    holders: tuple[str, ...]
    is_erased: bool
    category: str
    tags: tuple[bytes, ...]
    kinds: Kinds
    held: HeldFacts


Group = dict[bytes, int]
"""Versions, each with its place in the chart, the oldest first. It is never empty."""


def newest_in(group: Group) -> bytes:
    """Return the version of a group that was registered last."""
    return next(reversed(group))


def has_rules_within_groups(state: StateReader, patient: bytes) -> bool:
    """Tell whether a patient's rules can tell the records of one group apart, because they name records or days."""
    return any(each.records or each.days.start or each.days.end for each in all_provisions_of(state, patient))


class ChartGroups:
    """The groups of one chart. One thread at a time may call ``update``.

    Attributes:
        changed: records whose holders or ``HeldFacts`` have changed since the last update. Any thread may add to it.
    """

    def __init__(self) -> None:
        self.changed = set[bytes]()
        self._groups = dict[GroupKey, dict[bytes, int]]()
        self._distinct_keys = dict[GroupKey, GroupKey]()
        self._keys = dict[bytes, GroupKey]()

    @property
    def count(self) -> int:
        """How many versions are grouped."""
        return len(self._keys)

    def update(
        self, context: MemberContext, new: Sequence[bytes], held_facts: Callable[[int], HeldFacts]
    ) -> dict[GroupKey, Group]:
        """Add the chart's next versions, and return the groups, which no later update changes."""
        places = {record: place for place, record in enumerate(new, self.count)}
        changed = {self.changed.pop() for _ in range(len(self.changed))}
        try:
            if self._keys:
                for record in (*new, *changed):
                    # A correction ends the version before it, and an erasure may cover all versions.
                    for version in filter(self._keys.__contains__, load_versions(context.state, record)):
                        places[version] = self._groups[self._keys[version]][version]
            keys = {record: self._key_of(context, record, places, held_facts) for record in places}
        except BaseException:
            self.changed |= changed
            raise
        self._move({record: key for record, key in keys.items() if key != self._keys.get(record)}, places)
        return {**self._groups}

    def _key_of(
        self, context: MemberContext, record: bytes, places: Mapping[bytes, int], held_facts: Callable[[int], HeldFacts]
    ) -> GroupKey:
        state = context.state
        entry = require_record(state, record)
        holders = load_holders(state, record, entry)
        # A correction that was committed a moment ago counts at the next update, which lists it.
        newest = next(each for each in reversed(load_versions(state, record)) if each in places)
        key = GroupKey(
            is_current=record == newest,
            custodian=entry.custodian,
            holders=tuple(each.member for each in holders.holders if each.destroyed_ms is None),
            is_erased=holders.requested_ms is not None,
            category=entry.category,
            tags=entry.tags,
            kinds=load_record_classification(state, record, entry),
            held=held_facts(places[record]) if holder_entries_of(state, holders, context.member) else HeldFacts(),
        )
        return self._distinct_keys.setdefault(key, key)

    def _move(self, keys: Mapping[bytes, GroupKey], places: Mapping[bytes, int]) -> None:
        touched: set[GroupKey] = {*keys.values(), *(self._keys[each] for each in keys if each in self._keys)}
        copies = {key: dict(self._groups.get(key, ())) for key in touched}
        unsorted = set[GroupKey]()
        for record in sorted(keys, key=places.__getitem__):
            if record in self._keys:
                del copies[self._keys[record]][record]
            key = self._keys[record] = keys[record]
            if (group := copies[key]) and places[record] < group[newest_in(group)]:
                unsorted.add(key)
            group[record] = places[record]
        for key in unsorted:
            copies[key] = dict(sorted(copies[key].items(), key=lambda each: each[1]))
        self._groups = {key: group for key, group in (self._groups | copies).items() if group}
