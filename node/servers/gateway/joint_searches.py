"""Lets the searches of one reader share two requests to the node: their first listing, and their first reading.

The searches of a ``$summary`` form a *group*. So do those that one token sends at the same time, such as the four of a
chart. They then ask the hospitals once for gaps and matches, and get one disclosure from each custodian.

* A search waits only for those that are in its group already. So a lone one waits for nothing.
* Each shared request is sent after all its searches were asked for, and nothing is kept. So no response is stale.
* If a shared request fails, each search asks alone, and gets its own response. Only a node that is down fails them all.
* A search that cannot share a step *leaves* the group, and goes on alone: for example, a later page, a full group of
  records, one whose reads a consent counts, one that a hospital has not answered, or one in an emergency.

Example: searches for medicines, problems and results arrive. The first has found its patient, and waits for the others
to do so. One request lists all three. The results are 600, so that search leaves. The other two read their 140 records
with one request.
"""

import math
from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

import trio
from msgspec.structs import replace

from node.formats.fhir.search import JOINT_SEARCHES_MAX
from node.hospital.member.batching import run_concurrently
from node.hospital.sso.schemas import (
    CandidateRequest,
    Candidates,
    JointCandidateRequest,
    JointCandidates,
    ReadingRequest,
    Readings,
)
from node.servers.api.responses import ProblemError

ARRIVAL_S = 0.1
"""The longest wait for another request of the token, whose client may be slow to send its body."""
_NODE_IS_DOWN = ("node.not_reachable", "node.timeout")

ListJointly = Callable[[JointCandidateRequest], Awaitable[JointCandidates]]
Read = Callable[[ReadingRequest], Awaitable[Readings]]


@dataclass(slots=True)
class _Batch[Asked: Hashable, Found]:
    """What some searches ask in one request, and its outcome."""

    asked: list[Asked] = field(default_factory=list)
    is_sent: bool = False
    ended: trio.Event = field(default_factory=trio.Event)
    outcome: Mapping[Asked, Found] | ProblemError = field(default_factory=dict)


class _SharedStep[Asked: Hashable, Found]:
    """Waits until each ``expected`` search has asked or left. Then those with the same key share a request."""

    def __init__(self, wait_s: float = math.inf) -> None:
        self.expected = set[object]()
        self.has_begun = trio.Event()
        self._wait_s = wait_s
        self._batches = dict[Hashable, _Batch[Asked, Found]]()

    def stop_expecting(self, search: object) -> None:
        self.expected.discard(search)
        if not self.expected:
            self.has_begun.set()

    async def ask(
        self,
        search: object,
        key: Hashable,
        asked: Asked,
        send: Callable[[Sequence[Asked]], Awaitable[Mapping[Asked, Found]]],
    ) -> Found | None:
        """Return None if the search has to ask alone: ``send`` has nothing for it, or its task was cancelled."""
        batch = self._batches.setdefault(key, _Batch())
        batch.asked.append(asked)
        self.stop_expecting(search)
        with trio.move_on_after(self._wait_s):
            await self.has_begun.wait()
        self.expected.clear()
        self.has_begun.set()
        if not batch.is_sent:
            batch.is_sent = True
            try:
                batch.outcome = await send(batch.asked)
            except ProblemError as problem:
                batch.outcome = problem
            finally:
                batch.ended.set()
        await batch.ended.wait()
        if isinstance(batch.outcome, ProblemError):
            raise batch.outcome
        return batch.outcome.get(asked)


class SearchGroup:
    """Searches with one token. ``readings`` has a step for each shared listing, so no patient waits for another."""

    def __init__(self, wait_s: float = math.inf) -> None:
        self.listing = _SharedStep[CandidateRequest, Candidates](wait_s)
        self.readings = dict[Hashable, _SharedStep[ReadingRequest, Readings]]()
        self.size = 0

    @property
    def is_open(self) -> bool:
        """Whether another search may join."""
        return not self.listing.has_begun.is_set() and self.size < JOINT_SEARCHES_MAX


class JointSearch:
    """One search's place in a group. Without a group, it always asks alone. Call ``leave`` when the search ends."""

    def __init__(self, group: SearchGroup | None = None) -> None:
        self._group = group
        self._reading: _SharedStep[ReadingRequest, Readings] | None = None
        if group:
            group.size += 1
            group.listing.expected.add(self)

    def leave(self) -> None:
        """Let the other searches go on without this one."""
        if self._group:
            self._group.listing.stop_expecting(self)
        if self._reading:
            self._reading.stop_expecting(self)

    async def list_candidates(self, asked: CandidateRequest, list_jointly: ListJointly) -> Candidates | None:
        """Return the search's part of a shared listing; None if it has to ask alone."""
        group = self._group
        found = None
        if group and self in group.listing.expected and asked.joinable:
            self._reading = group.readings.setdefault(asked.joinable, _SharedStep())
            self._reading.expected.add(self)
            found = await group.listing.ask(self, asked.joinable, asked, partial(_list_together, list_jointly))
        if found is None or found.unanswered:
            self.leave()
        return found

    async def read(self, asked: ReadingRequest, read: Read, records_max: int) -> Readings:
        """Read fewer than ``records_max`` records, if possible together with those of the other searches."""
        found = None
        if self._reading and self in self._reading.expected:
            but_for_records = replace(asked, records=())
            found = await self._reading.ask(self, but_for_records, asked, partial(_read_together, read, records_max))
        return found or await read(asked)


class ArrivingSearches:
    """Groups the searches that are under way by their token."""

    def __init__(self) -> None:
        self._newest = dict[str, SearchGroup]()

    @contextmanager
    def joining(self, token: str) -> Iterator[JointSearch]:
        """Put a search into the token's open group, or into a new one."""
        group = self._newest.get(token)
        if group is None or not group.is_open:
            group = self._newest[token] = SearchGroup(ARRIVAL_S)
        search = JointSearch(group)
        try:
            yield search
        finally:
            search.leave()
            if self._newest.get(token) is group and group.listing.has_begun.is_set():
                del self._newest[token]


async def _list_together(
    list_jointly: ListJointly, searches: Sequence[CandidateRequest]
) -> dict[CandidateRequest, Candidates]:
    if len(searches) == 1:
        return {}
    try:
        found = await list_jointly(JointCandidateRequest(searches=tuple(searches)))
    except ProblemError as problem:
        if problem.code in _NODE_IS_DOWN:
            raise
        return {}
    return dict(zip(searches, found.results, strict=True))


async def _read_together(
    read: Read, records_max: int, requests: Sequence[ReadingRequest]
) -> dict[ReadingRequest, Readings]:
    if len(requests) == 1:
        return {}
    packs = [list[ReadingRequest]()]
    for request in sorted(requests, key=lambda each: len(each.records)):
        if sum(len(each.records) for each in (*packs[-1], request)) > records_max:
            packs.append([])
        packs[-1].append(request)

    async def read_pack(pack: Sequence[ReadingRequest]) -> dict[ReadingRequest, Readings]:
        records = dict.fromkeys(record for request in pack for record in request.records)
        try:
            found = await read(replace(pack[0], records=tuple(records)))
        except ProblemError as problem:
            if problem.code in _NODE_IS_DOWN:
                raise
            return {}
        return {request: _part_of(found, request.records) for request in pack}

    parts = await run_concurrently([partial(read_pack, pack) for pack in packs])
    return {request: part for some in parts for request, part in some.items()}


def _part_of(found: Readings, records: Sequence[str]) -> Readings:
    versions = {record: found.versions[record] for record in records if record in found.versions}
    read = {*versions.values()}
    return Readings(
        read=tuple(each for each in found.read if each.permit.record in read),
        refused=tuple(each for each in found.refused if each.record in records),
        patients=found.patients,
        versions=versions,
    )
