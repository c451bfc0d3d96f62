"""What all views use: formats ids, times and events, and reads lists in the state in pages."""

import sys
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator
from datetime import UTC, datetime, timedelta
from functools import lru_cache, partial
from typing import Any, Protocol, overload

import msgspec
from msgspec import UNSET

from caretrace.answers import events
from caretrace.answers.fields import Omittable
from caretrace.keys.did import encode_did
from caretrace.protocol.block import Event, Outcome, Refused, RefusedFor
from caretrace.protocol.declaring import StateReader, Table
from caretrace.protocol.ids import IdKind
from caretrace.protocol.refusals import explain
from caretrace.protocol.treatment import GROUNDS
from node.ledger.contracts.entries import (
    CONSENTS,
    MEMBER_KEYS,
    MEMBERS,
    PEOPLE,
    PREDECESSORS,
    RECORDS,
    ConsentEntry,
    Patient,
    Practitioner,
    ProposalEntry,
    RecordEntry,
)
from node.ledger.contracts.members import EquivocationEvidenceEntry

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# 9999-12-31T23:59:59Z.
_LAST_S = 253_402_300_799
# An event's field is formatted by its name. So a new field with an id or a DID must be in one of these tables, or it is
# shown in hexadecimal. ``_THINGS`` are typed ids, ``_PEOPLE`` DIDs, ``_LISTED`` lists of either, and ``_NESTED`` lists
# of structs.
_THINGS = {thing.field: thing for thing in IdKind} | {"amends": IdKind.RECORD, "repeats": IdKind.RECORD}
_PEOPLE = frozenset(
    {"patient", "practitioner", "requester", "person", "delegate", "by", "party", "researcher", "board", "second"}
)
_LISTED = {
    "patients": "patient",
    "joined": "study",
    "left": "study",
    "joining": "practitioner",
    "leaving": "practitioner",
    "sources": "holding",
    "records": "record",
}
_NESTED = frozenset({"participants", "permitted", "refused", "reads", "grounds"})


@lru_cache(maxsize=256)  # The records of one block have the same time.
def format_time_ms(time_ms: int) -> str:
    """Format a time in milliseconds since 1970 as RFC 3339 UTC, at most the end of the year 9999."""
    moment = _EPOCH + timedelta(milliseconds=min(time_ms, _LAST_S * 1000))
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_time_s(time_s: int) -> str:
    """Format a time in seconds since 1970 as RFC 3339 UTC, at most the end of the year 9999."""
    moment = _EPOCH + timedelta(seconds=min(time_s, _LAST_S))
    return moment.isoformat().replace("+00:00", "Z")


@overload
def format_id(kind: str, raw: bytes) -> str: ...
@overload
def format_id(kind: str, raw: bytes | None) -> str | None: ...
def format_id(kind: str, raw: bytes | None) -> str | None:
    """Format an identifier: a DID for a person, a typed id for anything that the ledger created."""
    if raw is None:
        return None
    return encode_did(raw) if kind in _PEOPLE else _THINGS[kind].id(raw)


def show_permit_basis(consent: bytes | None) -> tuple[str | None, Omittable[str]]:
    """Show the consent that a permit names, or the legal basis (``ground``) that it names instead."""
    return (None, GROUNDS[consent]) if consent in GROUNDS else (format_id("consent", consent), UNSET)


def show_events(outcome: Outcome) -> list[events.Event]:
    """Show an outcome's events: the kind of each, then its fields. Names of times lose their unit.

    A refusal has the same form for every protocol version.
    """
    return [msgspec.convert(_refusal(outcome, event) or _shown(event), events.Event) for event in outcome.events]


def _refusal(outcome: Outcome, event: Event) -> dict[str, Any]:
    if not isinstance(event, Refused | RefusedFor):
        return {}
    field, detail = explain(outcome)
    data = {"data": dict(event.data)} if isinstance(event, RefusedFor) else {}
    return {"kind": "refused", "field": field, "detail": detail, **data}


def _shown(event: Event) -> dict[str, Any]:
    return {"kind": str(event.__struct_config__.tag), **_fields(event)}


def _fields(struct: msgspec.Struct) -> dict[str, Any]:
    shown: dict[str, Any] = {}
    for name in struct.__struct_fields__:
        value = getattr(struct, name)
        if name == "consent":
            consent, ground = show_permit_basis(value)
            shown |= {"consent": consent} | ({"ground": ground} if ground else {})
        elif name in _PEOPLE or name in _THINGS:
            shown[name] = format_id(name, value)
        elif name.endswith("_ms"):
            shown[name.removesuffix("_ms")] = format_time_ms(value)
        elif name.endswith("_s"):
            shown[name.removesuffix("_s")] = format_time_s(value)
        elif isinstance(value, bytes):
            shown[name] = value.hex()
        elif name in _LISTED:
            shown[name] = [format_id(_LISTED[name], each) for each in value]
        elif name == "officers":
            shown[name] = [key.hex() for key in value]
        elif name in _NESTED:
            shown[name] = [_fields(each) for each in value]
        else:
            shown[name] = value
    return shown


# --- Lists in the state -----------------------------------------------------------------------------------------------
# A list is linked, where each entry names the one before it, or it is numbered. Both are read the newest first.


LIST_LENGTH_MAX = 1000
PAGE_LENGTH_MAX = 100
# The two tables of a numbered list: its length by subject, and its ids by subject and number.
NumberedTables = tuple[Table[int, int, bytes], Table[bytes, None, bytes, int]]
# A page looks at no more entries than this. So it may be short, or empty, and still have a next one.
PLACES_READ_MAX = 1000


class _WithStatus(Protocol):
    status: str


EntryFilter = Callable[[bytes], bool] | None
"""Tells by its id whether a list shows an entry. None shows all."""


def walk_linked_list[T: (Practitioner, RecordEntry, ConsentEntry, EquivocationEvidenceEntry, ProposalEntry)](
    newest: bytes | None,
    load: Callable[[bytes], T | None],
    limit: int = sys.maxsize,
    before: bytes | None = None,
    entry_filter: EntryFilter = None,
) -> Iterator[tuple[bytes, T]]:
    """Yield the entries of a list in the state, with their ids, the newest first and at most ``limit``.

    With ``before``, the id of an entry, only older ones.
    """
    if before is not None:
        last = load(before)
        assert last is not None, "a page begins after an entry that exists"
        newest = last.previous
    while limit > 0 and newest is not None:
        entry = load(newest)
        assert entry is not None, "a chain leads to entries that exist"
        if entry_filter is None or entry_filter(newest):
            limit -= 1
            yield newest, entry
        newest = entry.previous


def walk_records(state: StateReader, patient: bytes) -> Iterator[tuple[bytes, RecordEntry]]:
    """Yield all versions of a patient's records, the newest first; none for anybody else."""
    person = PEOPLE.get(state, patient)
    return walk_linked_list(person.newest_record if isinstance(person, Patient) else None, partial(RECORDS.get, state))


def walk_consents(state: StateReader, patient: bytes) -> Iterator[tuple[bytes, ConsentEntry]]:
    """Like ``walk_records``, for her consents and exclusions, also those that have ended."""
    person = PEOPLE.get(state, patient)
    newest = person.newest_consent if isinstance(person, Patient) else None
    return walk_linked_list(newest, partial(CONSENTS.get, state))


def load_numbered_list(
    state: StateReader, subject: bytes, counts: Table[int, int, bytes], places: Table[bytes, None, bytes, int]
) -> tuple[tuple[bytes, ...], int, Callable[[int], bytes]]:
    """Return the owners and the length of a subject's numbered list, and a function that loads an id by its number.

    A member's list, by its organisation key, begins with the lists of its predecessors, which no longer grow.
    """
    owner = MEMBER_KEYS.get(state, subject)
    predecessors = PREDECESSORS.get(state, owner.member) if owner else ()
    former = (MEMBERS.get(state, name) for name in predecessors)
    lengths = {each: counts.get(state, each) for each in (*(one.organisation_key for one in former if one), subject)}

    def load(number: int) -> bytes:
        for each, length in lengths.items():
            if number < length and (found := places.get(state, each, number)):
                return found
            number -= length
        raise AssertionError("a list in the state is shorter than its stored count")

    return tuple(lengths), sum(lengths.values()), load


def numbered_page[S: _WithStatus](
    state: StateReader,
    subject: bytes,
    tables: NumberedTables,
    show: Callable[[bytes], S | None],
    *,
    before: int | None,
    limit: int,
    is_open: bool,
    entry_filter: EntryFilter = None,
    among: Collection[int] | None = None,
) -> tuple[list[S], int | None]:
    """Show a page of a subject's numbered list, and return the ``before`` of the next page; None after the last.

    ``tables`` have its length and its ids. ``is_open``: only entries with the status ``open``. Entries for which
    ``show`` returns None are skipped. Without a filter, ``among`` limits the numbers that are read.
    """
    _, count, load = load_numbered_list(state, subject, *tables)
    if entry_filter is not None:
        # Only the kept entries have numbers, so that the number of a page does not count hidden ones.
        kept = list(filter(entry_filter, map(load, range(count))))
        count = len(kept)
        load = kept.__getitem__
    numbers = range(count) if among is None or entry_filter else sorted(among)
    place = len(numbers) if before is None else bisect_left(numbers, before)
    last = max(0, place - PLACES_READ_MAX)
    # Hospitals that have merged may both have an entry in their lists.
    listed: dict[bytes, S] = {}
    while place > last and len(listed) < limit:
        place -= 1
        shown = show(raw := load(numbers[place]))
        if shown is not None and (shown.status == "open" or not is_open):
            listed[raw] = shown
    return list(listed.values()), numbers[place] if place else None
