"""Sums up a patient's list of accesses by people, so that its size does not depend on how much each of them read."""

from collections import Counter
from collections.abc import Iterable

import msgspec

from caretrace.answers.access_log import EhrLook, LedgerLook, LookGroup, RepeatLook
from node.hospital.access_log.entries import EHR, MARK, AccessItem, collapsed_group_of, flag_mistaken_entries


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
    return [LookGroup(newest=same[0]["look"], count=len(same), records=_records(same)) for same in groups.values()]


def _kind(entry: AccessItem) -> tuple[object, ...]:
    if entry["origin"] == EHR:
        return entry["source"], entry["outcome"], collapsed_group_of(entry)
    return entry["patient"], *map(entry.get, ("action", "state", "code", "emergency", "ground")), "repeats" in entry


def _records(entries: Iterable[AccessItem]) -> dict[str, int]:
    categories = {each["record"]: each["category"] or "" for each in entries if each.get("record")}
    return dict(Counter(categories.values()))
