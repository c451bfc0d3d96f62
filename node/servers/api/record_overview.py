"""Counts a chart's records by category, and chooses those of its summary. It reads only the records that it names."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import islice, takewhile
from typing import NamedTuple

import trio
from msgspec import UNSET

from caretrace.answers.record import CategoryCount, OverviewRecord, RecordOverview
from caretrace.protocol.ids import IdKind
from node.formats.fhir.relevance import Relevance
from node.formats.fhir.search import FILED_BY
from node.hospital.member.batching import run_both, run_concurrently
from node.hospital.member.threads import in_thread
from node.hospital.records.release.delayed_release import WAIT_MS_MAX
from node.hospital.records.search.conversion_status import ConversionStatus
from node.hospital.records.search.record_search import FOUND_MAX, RecordRelevanceRequest, RecordSearchRequest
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

SUMMARY_COUNTS = dict.fromkeys(("allergy", "device", "immunization"), 1000) | {"medication": 256, "condition": 256}
SUMMARY_COUNTS |= {"laboratory": 128, "vital-signs": 32, "imaging": 8, "procedure": 64, "note": 24, "document": 16}
SUMMARY_COUNTS |= {"genetics": 32}  # Inherited diseases are in this category.
"""How many of the newest records of each category a summary reads. Each read is an entry in the audit trail."""
_SORTED_TYPES = {"medication": "MedicationRequest", "laboratory": "Observation", "vital-signs": "Observation"}
"""The type of record in each category that custodians can sort by date."""
_WITH_PAPERWORK = ("laboratory", "note", "document")
_WITH_LASTING = ("medication", "condition", "vital-signs", "imaging", "procedure")
"""Custodians are asked about these categories only if the summary cannot read all of their records."""
_FOR_SAFETY = ("medication", "condition", "document")
"""A summary reads all current medicines, problems and alerts, however many there are. Alerts are documents."""
_PARTS = {"summary": (*SUMMARY_COUNTS,), "early": (*_FOR_SAFETY, "device", "genetics")}
"""The categories in the overviews that have several."""
_UNDATED = 10_000


_Groups = list[tuple[GroupKey, Group]]


class _Listed(NamedTuple):
    """A current record. ``year`` is its last one; a record without a year may be the newest."""

    year: int
    place: int
    record: bytes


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
) -> RecordOverview:
    """Count a patient's current records by category.

    ``listed`` is a category or one of ``_PARTS``. Its ``records`` are named, with only what a reader needs of them.
    The ledger knows only their years. For a practitioner, the ``reader``, the custodians sort them by date,
    and tell their relevance.
    """
    state = services.ledger.state
    current = await in_thread(_by_category, services, visible, {*conversions.withheld}, reads_only=True)
    counts = {kind: sum(len(group) for _, group in groups) for kind, groups in current.items()}
    named = {kind: _newest_first(current[kind]) for kind in _PARTS.get(listed, (listed,)) if kind in current}
    relevances = await _sort_and_find_relevances(services, patient, reader, named) if reader else {}
    summary = [each for kind in SUMMARY_COUNTS for each in _for_summary(kind, named.get(kind, []), relevances)]
    shown = summary if listed in _PARTS else named.get(listed, [])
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
    newest = max((group for _, group in visible), key=partial(_recency, services), default=None)
    return RecordOverview(
        kinds=[*map(count, current)],
        custodians=sorted({present(key.custodian) for key, _ in visible}),
        has_copies=any(
            {*map(present, key.holders)} - {present(key.custodian)} for key, _ in visible if not key.is_erased
        ),
        in_summary=len(summary) + sum(min(counts[kind], SUMMARY_COUNTS.get(kind, 0)) for kind in counts.keys() - named),
        records=await in_thread(lambda: [show(each.record) for each in shown], reads_only=True),
        newest=IdKind.RECORD.id(newest_in(newest)) if newest else UNSET,
    )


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
    return require_record(services.ledger.state, newest).height, group[newest]


def _newest_first(groups: _Groups) -> list[_Listed]:
    listed = (
        _Listed(key.kinds.last_year or _UNDATED, place, record)
        for key, group in groups
        for record, place in group.items()
    )
    return sorted(listed, reverse=True)


async def _find_delays(services: NodeServices, groups: _Groups) -> dict[bytes, int]:
    """Return until when this member's records wait for their release. Only new ones with a label can."""
    since_ms = services.wall_ms() - WAIT_MS_MAX

    def is_new(record: bytes) -> bool:
        return require_record(services.ledger.state, record).time_ms > since_ms

    labelled = (group for key, group in groups if key.tags and _is_own(services, key))
    records = [each for group in labelled for each in takewhile(is_new, reversed(group))]
    until = await services.delayed_releases.until(records) if records else []
    return {record: until_ms for record, until_ms in zip(records, until, strict=True) if until_ms}


async def _find_disputes(services: NodeServices, records: Sequence[_Listed]) -> dict[bytes, str]:
    """Return the state of each request to correct one of some current versions, unless it is withdrawn."""
    state = services.ledger.state
    ids = (each.record for each in records)
    entries = {record: entry for record in ids if (entry := CORRECTIONS.get(state, record))}
    pending = [record for record, entry in entries.items() if entry.refusal is None]
    withdrawn = await services.messaging.withdrawn_corrections.find(pending)
    return {each: "open" if each in pending else "declined" for each in entries.keys() - withdrawn}


async def _sort_and_find_relevances(
    services: NodeServices, patient: bytes, reader: bytes, kinds: Mapping[str, list[_Listed]]
) -> dict[bytes, Relevance]:
    """Have the custodians sort the long categories by date, and return the relevances of the newest records."""
    long = [kind for kind in _SORTED_TYPES if len(kinds.get(kind, [])) > SUMMARY_COUNTS[kind]]
    sortings = [partial(_sort_by_date, services, patient, reader, kind, kinds[kind]) for kind in long]
    find_relevances = partial(_relevances, services, patient, reader, kinds)
    if any(len(kinds[kind]) > FOUND_MAX for kind in long):  # The order then decides which records to ask about.
        await run_concurrently(sortings)
        return await find_relevances()
    return (await run_both(partial(run_concurrently, sortings), find_relevances))[1]


async def _relevances(
    services: NodeServices, patient: bytes, reader: bytes, kinds: Mapping[str, Sequence[_Listed]]
) -> dict[bytes, Relevance]:
    """Ask the custodians for paperwork and lasting facts among the newest ``FOUND_MAX`` records of each category."""
    crowded = [kind for kind in _WITH_LASTING if len(kinds.get(kind, [])) > SUMMARY_COUNTS[kind]]
    checked = (each.record for kind in (*_WITH_PAPERWORK, *crowded) for each in kinds.get(kind, [])[:FOUND_MAX])
    found = dict[bytes, Relevance]()

    async def ask(records: tuple[bytes, ...]) -> None:
        request = RecordRelevanceRequest(patient, reader, services.ledger.head.header.height, records)
        found.update(await services.record_search.relevances(request))

    records = tuple(checked)
    async with trio.open_nursery() as nursery:
        for first in range(0, len(records), FOUND_MAX):
            nursery.start_soon(ask, records[first : first + FOUND_MAX])
    return found


def _for_summary(category: str, same: Sequence[_Listed], relevances: Mapping[bytes, Relevance]) -> list[_Listed]:
    """Return what a summary reads of a category: the newest, older lasting facts, and no paperwork."""
    most = SUMMARY_COUNTS[category]
    wanted = [each for each in same[:FOUND_MAX] if relevances.get(each.record) != "paperwork"]
    newest = wanted[:most]
    if category == "laboratory" and same:
        # Results of earlier years are not worth the reads that the questionnaires have saved.
        since = min(each.year for each in same[:most])
        newest = [each for each in newest if each.year >= since]
    taken = {each.record for each in newest}
    lasting = (each for each in wanted if each.record not in taken and relevances.get(each.record) == "lasting")
    return [*newest, *islice(lasting, None if category in _FOR_SAFETY else most)]


async def _sort_by_date(
    services: NodeServices, patient: bytes, reader: bytes, category: str, same: list[_Listed]
) -> None:
    """Sort a category's records, which are in order by year, so that a summary gets the newest."""
    kind = _SORTED_TYPES[category]
    most = SUMMARY_COUNTS[category]
    since = same[most - 1].year
    request = RecordSearchRequest(
        patient=patient,
        reader=reader,
        height=services.ledger.head.header.height,
        kind=kind,
        category=category,
        records=(),
        dates=() if since == _UNDATED else ((FILED_BY[kind], f"ge{since:04}"),),
        order=f"-{FILED_BY[kind]}",
        after=None,
        limit=FOUND_MAX,
    )
    # Records of other types have no dates to sort by.
    found = [each for each in (await services.record_search.select(request)).found if each.kind in (kind, None)]
    places = {each.record: place for place, each in enumerate(found)}
    dated = sorted((each for each in same if each.record in places), key=lambda each: places[each.record])
    # The last quarter is left for records that no custodian has sorted, such as a laboratory's reports.
    first = {each.record for each in dated[: most - most // 4]}
    same.sort(key=lambda each: (each.record not in first, -each.year, places.get(each.record, -1)))
