"""What rules look up about a record: its versions, its categories and labels, and the members that hold it.

The header of ``record`` explains the terms. A holder's entry stays when its copy ends. Its fields, and those of the
record's ``HoldersEntry``, give its state:

| state | how it is stored |
|---|---|
| erasure requested | ``requested_ms`` is set. The record is among the pending erasures of each holder with a key |
| taken back | ``requested_ms`` is not set, but the record is among this holder's pending erasures |
| retained | ``basis`` names the law by which the holder keeps it, until ``until_s`` |
| destroyed | ``destroyed_ms`` is set |
"""

from collections.abc import Iterable
from functools import lru_cache
from itertools import chain

from caretrace.protocol.codes import CLAIM_PURPOSE, CLAIM_ROLES
from caretrace.protocol.declaring import Key, StateReader, Table, Writes
from caretrace.protocol.erasure_certificate import HOLDERS, Holder, HoldersEntry
from caretrace.protocol.record import Kinds
from node.ledger.contracts.entries import (
    RECORDS,
    Person,
    Practitioner,
    RecordEntry,
    StateEntry,
    is_member_or_successor,
    latest_successor_or_self,
)
from node.ledger.contracts.policy import DAY_MAX, CategoryLabelMask, RecordFacts
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.rule import ContractError, ExecutionContext
from node.ledger.contracts.signers import acting_member, active_members_or_successors

# --- Versions ---------------------------------------------------------------------------------------------------------
# A record and its corrections, in order. The id of any version identifies the same document.


VERSIONS_MAX = 64
"""The versions in one entry of the state. Before protocol version 3, a record has no more."""
PAGED_VERSIONS_MAX = 4096
"""The versions of a record from protocol version 3 on. Each decision about the record reads them all."""


class VersionsEntry(StateEntry, frozen=True):
    """For a correction, the ``first`` version. For the first version, the first 64 ``records``, with itself."""

    first: bytes | None
    records: tuple[bytes, ...]


VERSIONS = Table(
    Key("versions").by_id("record"), VersionsEntry, "The corrections of a record, or which record this one corrects"
)
MORE_VERSIONS = Table(
    Key("more-versions").by_id("record").by_number("page"),
    tuple[bytes, ...],
    "Up to 64 more versions of a record, under its first version; pages are counted from 1",
    default=(),
)


def load_versions(state: StateReader, record: bytes) -> tuple[bytes, ...]:
    """Return all versions of a record, the oldest first. Without corrections, return only the record."""
    entry = VERSIONS.get(state, record)
    if entry is None:
        return (record,)
    if entry.first is not None:
        return load_versions(state, entry.first)
    pages = [entry.records]
    while len(pages[-1]) == VERSIONS_MAX:
        pages.append(MORE_VERSIONS.get(state, record, len(pages)))
    return entry.records if len(pages) == 1 else tuple(chain.from_iterable(pages))


def new_version_writes(versions: tuple[bytes, ...], correction: bytes) -> Writes:
    """Return the writes that add a correction after all earlier versions."""
    first = versions[0]
    page = len(versions) // VERSIONS_MAX
    listed = (*versions[page * VERSIONS_MAX :], correction)
    writes = MORE_VERSIONS.put(listed, first, page) if page else VERSIONS.put(VersionsEntry(None, listed), first)
    return VERSIONS.put(VersionsEntry(first, ()), correction) | writes


# --- Kinds ------------------------------------------------------------------------------------------------------------
# The categories, labels and years of a record, which consents can be about.


KINDS = Table(
    Key("kinds").by_id("record"), Kinds, "What a record is of, if the entry of the record does not say it all"
)


def v0_record_classification(category: str, tags: tuple[bytes, ...], year: int) -> Kinds:
    """Return the kinds of a record of protocol version 0: one category, the tags of its labels, and one year."""
    return Kinds((category,), (tags,) if tags else (), year, year)


def load_record_classification(state: StateReader, record_id: bytes, record: RecordEntry) -> Kinds:
    """Return the categories, labels and years with which a record was registered, without its corrections."""
    return KINDS.get(state, record_id) or v0_record_classification(record.category, record.tags, record.year)


def load_record_facts(state: StateReader, record_id: bytes, record: RecordEntry) -> RecordFacts:
    """Return what the ledger knows of a record. The statements of its newest correction also apply to it.

    Attack: somebody corrects a record 64 times, each time with other labels. If all corrections counted, every request
    would have to read them.
    """
    known = facts_from_classification(load_record_classification(state, record_id, record))
    newest = load_versions(state, record_id)[-1]
    if newest == record_id:
        return known
    correction = RECORDS.get(state, newest)
    assert correction is not None, "a correction is a record"
    return merge_record_facts((known, facts_from_classification(load_record_classification(state, newest, correction))))


def load_category_label_mask(
    state: StateReader, versions: tuple[bytes, ...], record_id: bytes, record: RecordEntry
) -> CategoryLabelMask:
    """Return the aspects of a record that has these versions. Most records have only a category and a year."""
    if len(versions) == 1 and not record.tags and KINDS.get(state, record_id) is None:
        return _plain_aspects(record.category, record.year)
    return CategoryLabelMask(load_record_facts(state, record_id, record), record.category, record.tags)


@lru_cache(maxsize=1024)
def _plain_aspects(category: str, year: int) -> CategoryLabelMask:
    return CategoryLabelMask(facts_from_classification(v0_record_classification(category, (), year)), category, ())


def facts_from_classification(kinds: Kinds) -> RecordFacts:
    """Turn the statements about a record into facts for the policy.

    The days follow from the years, as far as they are certain.

    The ledger only knows the years. So the earliest day is the last day on which the record can begin, and the latest
    day is the first on which it can end. A rule about some days of a year is not applied here. The custodian knows the
    days, and applies it.
    """
    # A day is a number such as 20261103. So 1231 is 31 December, and 101 is 1 January. The year 0 means unknown.
    first = kinds.first_year * 10_000 + 1231 if kinds.first_year else 0
    last = kinds.last_year * 10_000 + 101 if kinds.last_year else DAY_MAX
    return RecordFacts(categories=kinds.categories, labels=kinds.labels, days=(first, last))


def possible_day_range(kinds: Kinds) -> tuple[int, int]:
    """Return the earliest and the latest possible day of a record, from its years."""
    last = kinds.last_year * 10_000 + 1231 if kinds.last_year else DAY_MAX
    return (kinds.first_year * 10_000 + 101 if kinds.first_year else 0), last


def merge_record_facts(facts: Iterable[RecordFacts]) -> RecordFacts:
    """Combine the facts from several sources."""
    sources = list(facts)
    return RecordFacts(
        categories=tuple(dict.fromkeys(category for each in sources for category in each.categories)),
        labels=tuple(dict.fromkeys(label for each in sources for label in each.labels)),
        days=(min(each.days[0] for each in sources), max(each.days[1] for each in sources)),
    )


# --- Holders ----------------------------------------------------------------------------------------------------------
# Holders are the members with the data key of a record. For most records, the custodian is the only holder and nobody
# has asked for an erasure. Then there is no entry. Each member has a numbered list of records to erase, so its node
# finds them even after a long time offline.


ERASURE_COUNTS = Table(Key("erasure-count").by_name("member"), int, "How many records a member has to erase", default=0)
ERASURE_PLACES = Table(
    Key("erasure-place").by_number("number").by_name("member"),
    bytes,
    "The id of a record that a member has to erase, counted from 0",
)
ERASURE_NUMBERS = Table(
    Key("erasure-number").by_id("record").by_name("member"),
    int,
    "The number of a record among those that a member has to erase",
)


def load_holders(state: StateReader, record: bytes, entry: RecordEntry) -> HoldersEntry:
    """Return the holders of a record; the caller also passes the record's entry."""
    found = HOLDERS.get(state, record)
    return found or HoldersEntry((Holder(entry.custodian),), None, None)


def require_record(state: StateReader, record: bytes) -> RecordEntry:
    """Return the record that a transaction names in its argument ``record``.

    Raises:
        ContractError: there is none.
    """
    entry = RECORDS.get(state, record)
    if entry is None:
        raise ContractError("record.not_found", "record")
    return entry


def require_signed_by_custodian(context: ExecutionContext, state: StateReader, record: bytes) -> RecordEntry:
    """Return the record of a transaction, if only its custodian's service key has signed the transaction."""
    acting_member(context, state, position=0, count=1)
    entry = require_record(state, record)
    if not is_member_or_successor(context.payer, entry.custodian, state):
        raise ContractError("access.not_custodian", "record")
    return entry


def holder_entries_of(state: StateReader, holders: HoldersEntry, member: str) -> tuple[Holder, ...]:
    """Return the record holders for which a member is responsible: itself, and its predecessors."""
    return tuple(holder for holder in holders.holders if is_member_or_successor(member, holder.member, state))


def serving_members(state: StateReader, holders: HoldersEntry) -> tuple[str, ...]:
    """Return the current members that have a record and its key, the custodian or its successor first."""
    return _serving(state, holders.holders)


def _serving(state: StateReader, holders: Iterable[Holder]) -> tuple[str, ...]:
    return active_members_or_successors([holder.member for holder in holders if holder.destroyed_ms is None], state)


def members_with_valid_copy(state: StateReader, record: bytes, holders: HoldersEntry) -> tuple[str, ...]:
    """Return the serving members whose copy the patient has not taken back.

    The first has the original: the custodian, or the oldest copy if the custodian has left the network.
    """
    taken_back = _taken_back(state, record, holders)
    return _serving(state, (holder for holder in holders.holders if holder not in taken_back))


def members_with_revoked_copy(state: StateReader, record: bytes, holders: HoldersEntry) -> tuple[str, ...]:
    """Return the members that still have a copy which the patient has taken back."""
    taken_back = _taken_back(state, record, holders)
    keeping = members_with_valid_copy(state, record, holders) if taken_back else ()
    names = dict.fromkeys(latest_successor_or_self(holder.member, state) for holder in taken_back)
    return tuple(name for name in names if name not in keeping)


def _taken_back(state: StateReader, record: bytes, holders: HoldersEntry) -> tuple[Holder, ...]:
    if holders.requested_ms is not None:
        return ()
    # The first holder is the custodian, whose original cannot be taken back.
    return tuple(holder for holder in holders.holders[1:] if is_erasure_pending(state, record, holder.member))


def is_blocked_by_erasure(holders: HoldersEntry, *, is_own: bool) -> bool:
    """Tell whether nobody may read a record any more, because its patient wants it erased.

    If a law requires a holder to keep it, only the patient may still read it (GDPR, article 18).
    """
    if holders.requested_ms is None:
        return False
    return not (is_own and any(_is_kept(holder) for holder in holders.holders))


def legal_hold_access_end_s(state: StateReader, record: bytes, person: Person, purpose: str, time_s: int) -> int | None:
    """Return until when somebody may read a record because their hospital holds it for a legal claim; else None.

    Neither an erasure that was asked for nor an exclusion prevents this (GDPR, article 18(2)).
    """
    if purpose != CLAIM_PURPOSE or not isinstance(person, Practitioner) or person.role not in CLAIM_ROLES:
        return None
    holders = HOLDERS.get(state, record) if version_in_force(state) >= 3 else None
    if holders:
        for holder in holders.holders:
            if holder.member == person.member and holder.basis == "legal-claims" and _is_kept(holder):
                return holder.until_s if time_s <= (holder.until_s or 0) else None
    return None


def _is_kept(holder: Holder) -> bool:
    return holder.basis is not None and holder.destroyed_ms is None


def load_pending_erasure_at(state: StateReader, index: int, member: str) -> bytes:
    """Return the record at this index among those that a member still has to erase."""
    record = ERASURE_PLACES.get(state, index, member)
    assert record is not None, "the list has as many entries as the count says"
    return record


def is_erasure_pending(state: StateReader, record: bytes, member: str) -> bool:
    """Tell whether a member still has to erase a record, or its copy of one."""
    return ERASURE_NUMBERS.get(state, record, member) is not None


def add_pending_erasure(state: StateReader, record: bytes, member: str) -> Writes:
    """Return the writes that add a record to those that a member has to erase."""
    index = ERASURE_COUNTS.get(state, member)
    return (
        ERASURE_PLACES.put(record, index, member)
        | ERASURE_NUMBERS.put(index, record, member)
        | ERASURE_COUNTS.put(index + 1, member)
    )


def remove_pending_erasure(state: StateReader, record: bytes, member: str) -> Writes:
    """Return the writes that remove a record from those that a member has to erase.

    The last record in the list takes its index.
    """
    index = ERASURE_NUMBERS.get(state, record, member)
    assert index is not None, "each holder lists the requested erasures"
    last = ERASURE_COUNTS.get(state, member) - 1
    moved = load_pending_erasure_at(state, last, member)
    return (
        ERASURE_PLACES.put(moved, index, member)
        | ERASURE_NUMBERS.put(index, moved, member)
        | ERASURE_PLACES.put(None, last, member)
        | ERASURE_NUMBERS.put(None, record, member)
        | ERASURE_COUNTS.put(last or None, member)
    )
