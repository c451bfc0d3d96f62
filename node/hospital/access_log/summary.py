"""Sums up a patient's list of accesses by people, so that its size does not depend on how much each of them read."""

from collections import Counter
from collections.abc import Iterable

import msgspec

from caretrace.answers.access_log import EhrLook, LedgerLook, LookGroup, RepeatLook
from node.hospital.access_log.entries import DAILY, EHR, MARK, AccessItem, collapsed_group_of, flag_mistaken_entries


def group_access_events(access_events: Iterable[LedgerLook | EhrLook | RepeatLook]) -> list[LookGroup]:
    """Return a group for each person and kind of access. Input and result are ordered newest first.

    Entries that a hospital has marked as mistaken are left out, and so are the marks.
    """
    groups: dict[object, list[AccessItem]] = {}
    for each in flag_mistaken_entries(
        msgspec.to_builtins(access_event) | {"look": access_event} for access_event in access_events
    ):
        if "mistaken" not in each and each["action"] != MARK:
            groups.setdefault((each["origin"], each["member"], each["actor"], _kind(each)), []).append(each)
    # Groups can share records, so a client cannot add them up.
    reads: dict[object, list[AccessItem]] = {}
    for same in groups.values():
        if reader := _reader_and_chart(same[0]):
            reads.setdefault(reader, []).extend(same)
    totals = {reader: _records(entries) for reader, entries in reads.items()}
    return [_group(same, totals.get(_reader_and_chart(same[0]))) for same in groups.values()]


def _group(entries: list[AccessItem], total: dict[str, int] | None) -> LookGroup:
    group = LookGroup(newest=entries[0]["look"], count=len(entries), records=_records(entries))
    if total and total != group.records:
        group.all_records = total
    return group


def _reader_and_chart(entry: AccessItem) -> tuple[str, str] | None:
    """Return None unless the ledger says that a record was handed over to a reader."""
    is_read = entry["action"] == "read" and entry.get("state") in ("served", "received")
    return (entry["actor"], entry["patient"]) if is_read else None


def _kind(entry: AccessItem) -> tuple[object, ...]:
    if entry["origin"] == EHR:
        daily_kind = entry["what"] if entry["purpose"] == DAILY else None
        return entry["source"], entry["outcome"], collapsed_group_of(entry), daily_kind
    return entry["patient"], *map(entry.get, ("action", "state", "code", "emergency", "ground")), "repeats" in entry


def _records(entries: Iterable[AccessItem]) -> dict[str, int]:
    categories = {each["record"]: each["category"] or "" for each in entries if each.get("record")}
    return dict(Counter(categories.values()))
