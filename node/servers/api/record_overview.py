"""Counts a chart's records by category, and names those of its summary. It reads only the records that it names.

An overview must be fast for a chart of many thousand records. So it works on *groups* of records that the patient's
rules usually cannot tell apart (``node.hospital.records.store.chart_groups``). ``record`` calls it in two steps:
``find_visible_groups`` applies the caller's filter, and ``show_overview`` counts the rest.

``listed`` says which records are also named:

* ``counts``: none. A category: all of its records.
* ``summary``: those that ``summary_records`` chooses.
* ``early``: the summary's records that matter for safety, but no allergies. Clients read them beside the allergies.
* ``first``: these, and all allergies.

``withheld`` records are permitted by the ledger, but their custodian would refuse them. They are not counted.
"""

import heapq
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from itertools import takewhile

from msgspec import UNSET

from caretrace.answers.record import CategoryCount, OverviewRecord, RecordOverview
from caretrace.protocol.ids import IdKind
from node.hospital.member.threads import in_thread
from node.hospital.records.release.delayed_release import WAIT_MS_MAX
from node.hospital.records.search.conversion_status import ConversionStatus
from node.hospital.records.search.withheld_messages import RECORDS_MAX
from node.hospital.records.store.chart_groups import Group, GroupKey, has_rules_within_groups, newest_in
from node.hospital.services import NodeServices
from node.ledger.contracts.entries import is_member_or_successor, latest_successor_or_self
from node.ledger.contracts.record import CORRECTIONS
from node.ledger.contracts.record_state import load_versions, require_record
from node.ledger.contracts.signers import active_members_or_successors
from node.ledger.views.rendering import format_time_ms
from node.servers.api.authorization import (
    RecordFilter,
)
from node.servers.api.summary_records import (
    FOR_SAFETY,
    SUMMARY_COUNTS,
    DatedRecord,
    choose_for_summary,
    sort_and_find_relevances,
    sort_by_year,
)

FIRST_SCREEN = "first"
_EARLY = (*FOR_SAFETY, "device", "genetics")
_PARTS = {"summary": (*SUMMARY_COUNTS,), "early": _EARLY, FIRST_SCREEN: ("allergy", *_EARLY)}
"""The categories in the overviews that have several."""

_Groups = list[tuple[GroupKey, Group]]


async def find_visible_groups(
    services: NodeServices, patient: bytes, charts: Iterable[bytes], select: RecordFilter, *, decides_each: bool
) -> _Groups:
    """Return the versions in a patient's charts that a caller may know of.

    Usually one record stands for its group. Pass ``decides_each`` if more than the patient's rules hide records.
    """
    state = services.ledger.state
    visible = _Groups()
    for chart in charts:
        groups = await in_thread(services.record_search.index.groups_of, chart, reads_only=True)
        seen = {*await select([*map(newest_in, groups.values())])}
        # Only now, because a rule about just one of these, or its correction, may have come meanwhile.
        hidden = {newest_in(group) for key, group in groups.items() if key.is_current} - seen
        is_corrected = any(load_versions(state, each)[-1] != each for each in hidden)
        # Here the newest record of a group does not stand for the others.
        if decides_each or is_corrected or has_rules_within_groups(state, patient):
            seen = {*await select([record for group in groups.values() for record in group])}
            visible += _without(groups.items(), {each for group in groups.values() for each in group} - seen)
        else:
            visible += [(key, group) for key, group in groups.items() if newest_in(group) in seen]
    return visible


async def show_overview(
    services: NodeServices,
    patient: bytes,
    reader: bytes | None,
    visible: _Groups,
    listed: str,
    conversions: ConversionStatus,
    silent: Collection[str],
) -> RecordOverview:
    """Count a patient's current records by category.

    ``listed`` is a category or one of ``_PARTS``. Its ``records`` are named, with only what a reader needs of them.
    ``reader`` is a practitioner, or None in the patient's own chart. The first screen does not wait again for
    the ``silent`` hospitals. The others do, because without a hospital's dates they may miss its newest results.
    """
    state = services.ledger.state
    withheld = {*conversions.withheld}
    current = await in_thread(_by_category, services, visible, withheld, reads_only=True)
    counts = {kind: sum(len(group) for _, group in groups) for kind, groups in current.items()}
    named = {kind: sort_by_year(current[kind]) for kind in _PARTS.get(listed, (listed,)) if kind in current}
    skipped = silent if listed == FIRST_SCREEN else ()
    relevances = await sort_and_find_relevances(services, patient, reader, named, skipped)
    summary = [each for kind in SUMMARY_COUNTS for each in choose_for_summary(kind, named.get(kind, []), relevances)]
    shown = summary if listed in _PARTS else named.get(listed, [])
    if listed == FIRST_SCREEN:
        shown = [*dict.fromkeys((*named.get("allergy", []), *shown))]  # No allergy is too old.
    delays = await _find_delays(services, [each for groups in current.values() for each in groups])
    disputes = await _find_disputes(services, shown)
    originals = {each.record: each for each in conversions.originals}

    def show(record: bytes) -> OverviewRecord:
        entry = require_record(state, record)
        versions = load_versions(state, record)
        original = originals.get(record)
        return OverviewRecord(
            record=IdKind.RECORD.id(record),
            custodian=entry.custodian,
            category=entry.category,
            waits_until=format_time_ms(delays[record]) if record in delays else None,
            earlier=[*map(IdKind.RECORD.id, versions[: versions.index(record)])],
            dispute=disputes.get(record, UNSET),
            paperwork=relevances.get(record) == "paperwork" or UNSET,
            unconverted=[*original.unconverted] if original else UNSET,
            outdated=bool(original and original.is_outdated) or UNSET,
        )

    def count(kind: str) -> CategoryCount:
        waiting = sum(require_record(state, each).category == kind for each in delays)
        paperwork = sum(relevances.get(each.record) == "paperwork" for each in named.get(kind, ()))
        return CategoryCount(category=kind, count=counts[kind], waiting=waiting, paperwork=paperwork or UNSET)

    present = partial(latest_successor_or_self, state=state)
    newest = await _find_newest(services, patient, reader, visible, withheld)
    return RecordOverview(
        kinds=[*map(count, current)],
        custodians=sorted({present(key.custodian) for key, _ in visible}),
        has_copies=any(
            {*map(present, key.holders)} - {present(key.custodian)} for key, _ in visible if not key.is_erased
        ),
        # The categories that are not named count with as many records as a summary would take.
        in_summary=len(summary) + sum(min(counts[kind], SUMMARY_COUNTS.get(kind, 0)) for kind in counts.keys() - named),
        records=await in_thread(lambda: [show(each.record) for each in shown], reads_only=True),
        newest=IdKind.RECORD.id(newest) if newest else UNSET,
    )


async def _find_newest(
    services: NodeServices, patient: bytes, reader: bytes | None, visible: _Groups, withheld: set[bytes]
) -> bytes | None:
    """Return the last change that the caller may know of: a record that they can read, or the withdrawal of one."""
    state = services.ledger.state

    def find_last_changes() -> list[bytes]:
        """Return the newest record that is not withheld, after the withheld corrections that came later."""
        groups = [reversed(group.items()) for key, group in visible if key.is_current]
        changes = list[bytes]()
        for record, _ in heapq.merge(*groups, key=lambda item: _recency_of(services, *item), reverse=True):
            if record not in withheld:
                return [*changes, record]
            if len(changes) < RECORDS_MAX and len(load_versions(state, record)) > 1:
                changes.append(record)
        return changes

    changes = await in_thread(find_last_changes, reads_only=True)
    corrections = [record for record in changes if record in withheld]
    closed = {*corrections}
    if reader and corrections:
        # Only its custodian can tell a withdrawal from the correction of a closed record.
        closed = await services.record_search.listing_for(patient, None).silently_refused(reader, corrections, ())
    return next((record for record in changes if record not in closed), None)


def _by_category(services: NodeServices, visible: _Groups, withheld: set[bytes]) -> dict[str, _Groups]:
    """Return the current records that can be read. The category with the newest one comes first. This blocks."""
    state = services.ledger.state
    served = [
        (key, group)
        for key, group in visible
        if key.is_current and not key.is_erased and active_members_or_successors(key.holders, state)
    ]
    # The ledger does not know which derived records were destroyed with an erased original.
    if any(key.is_erased for key, _ in visible):
        own = (each for key, group in served if _is_own(services, key) for each in group)
        is_destroyed = services.held_records.derivations.is_destroyed
        withheld = withheld | {each for each in own if is_destroyed(each, require_record(state, each))}
    by_category = dict[str, _Groups]()
    for key, group in sorted(_without(served, withheld), key=lambda each: _recency(services, each[1]), reverse=True):
        by_category.setdefault(key.category, []).append((key, group))
    return by_category


def _without(groups: Iterable[tuple[GroupKey, Group]], hidden: set[bytes]) -> _Groups:
    left = _Groups()
    for key, group in groups:
        gone = group.keys() & hidden
        rest = group.copy() if gone else group
        for record in gone:
            del rest[record]
        if rest:
            left.append((key, rest))
    return left


def _is_own(services: NodeServices, key: GroupKey) -> bool:
    return is_member_or_successor(services.custodian.member, key.custodian, services.ledger.state)


def _recency(services: NodeServices, group: Group) -> tuple[int, int]:
    newest = newest_in(group)
    return _recency_of(services, newest, group[newest])


def _recency_of(services: NodeServices, record: bytes, place: int) -> tuple[int, int]:
    return require_record(services.ledger.state, record).height, place


async def _find_delays(services: NodeServices, groups: _Groups) -> dict[bytes, int]:
    """Return until when this member's records wait for their release. Only new ones with a label can."""
    since_ms = services.wall_ms() - WAIT_MS_MAX

    def is_new(record: bytes) -> bool:
        return require_record(services.ledger.state, record).time_ms > since_ms

    labelled = (group for key, group in groups if key.tags and _is_own(services, key))
    records = [each for group in labelled for each in takewhile(is_new, reversed(group))]
    until = await services.delayed_releases.until(records) if records else []
    return {record: until_ms for record, until_ms in zip(records, until, strict=True) if until_ms}


async def _find_disputes(services: NodeServices, records: Sequence[DatedRecord]) -> dict[bytes, str]:
    """Return the state of each request to correct one of some current versions, unless it is withdrawn."""
    state = services.ledger.state
    ids = (each.record for each in records)
    entries = {record: entry for record in ids if (entry := CORRECTIONS.get(state, record))}
    pending = [record for record, entry in entries.items() if entry.refusal is None]
    withdrawn = await services.messaging.withdrawn_corrections.find(pending)
    return {each: "open" if each in pending else "declined" for each in entries.keys() - withdrawn}
