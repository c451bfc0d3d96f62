"""Keeps records out of a practitioner's lists, counts and searches if only their custodian knows that they are closed.

Lists come from the ledger, which knows less than a custodian. So the reader's node asks each one (``withheld``), at
first only for its scope. What a read refuses silently is simply left out. A gap without ids replaces the records that a
protection, an opt-out or a doubt closes. Only that of single records in doubt names their types.

A silent custodian's records are left out, with the gap ``unreachable``, if it has given the scope ``some``. So are
those without a copy elsewhere, if one of the patient's exclusions applies to the reader. Otherwise the ledger lists
them, and each read reports the outage.
"""

import copy
from collections import defaultdict
from collections.abc import Collection, Sequence
from functools import partial
from itertools import batched

from caretrace.answers.gaps import EhrCopy, RecordGap
from caretrace.protocol.declaring import StateReader
from node.hospital.member.batching import run_concurrently
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.people.reader_rights import ReaderRights
from node.hospital.records.search.withheld import WithheldRecords
from node.hospital.records.search.withheld_messages import (
    RECORDS_MAX,
    ListingScope,
    WithheldCause,
    WithheldRequest,
    WithheldResponse,
)
from node.ledger.contracts.entries import CUSTODIANS, latest_successor_or_self
from node.ledger.contracts.record_state import load_holders, require_record, serving_members
from node.ledger.contracts.signers import active_member_or_successor

_NO_NEWS = ("linked", "matching", "unreachable")
"""The gaps that do not show a new visit."""


class ListingFilter:
    """Applies the custodians' responses to one request about a chart, and collects the gaps that this leaves."""

    def __init__(
        self, context: MemberContext, custodians: WithheldRecords, patient: bytes, reader: bytes | None
    ) -> None:
        """Without a ``reader``, ``select`` passes everything."""
        self._context = context
        self._custodians = custodians
        self._patient = patient
        self._reader = reader
        rights = None if reader is None else ReaderRights(context, reader, patient)
        # Even the name of a hospital would be news for a reader whom the chart itself blocks.
        self._is_blocked = rights is not None and rights.why_unlisted is not None
        self._has_exclusions = rights is not None and not self._is_blocked and rights.on_ledger.has_exclusions
        self._silent = set[str]()
        self._known_outages = set[str]()
        """The hospitals that have the gap ``unreachable`` already."""
        self._is_refused = dict[bytes, bool]()
        """For each record that was asked about, whether its read is refused without a gap."""
        self._asked = set[str]()
        self._with_data = set[str]()
        """The hospitals with records or gaps. A gap for any other would only reveal that the chart is closed."""
        self._scopes = dict[str, ListingScope]()
        self._why_closed = dict[str, WithheldCause]()
        self._gaps = set[tuple[str, str]]()
        self._types_in_doubt = dict[str, frozenset[str]]()
        """The types in each custodian's gap ``in_doubt``. Empty means any."""

    def copy(self) -> ListingFilter:
        """Return a filter that begins with the responses so far, for another list of the same request."""
        other = copy.copy(self)
        other._asked = {*self._asked}
        other._silent = {*self._silent}
        other._known_outages = {*self._known_outages}
        other._with_data = {*self._with_data}
        other._scopes = {**self._scopes}
        other._why_closed = {**self._why_closed}
        other._gaps = {*self._gaps}
        other._types_in_doubt = {**self._types_in_doubt}
        return other

    @property
    def closed_custodians(self) -> set[str]:
        """The custodians that list nothing."""
        return {member for member, scope in self._scopes.items() if scope == "none"}

    @property
    def is_closed(self) -> bool:
        """Whether the patient's blocks, or all hospitals with data, leave the reader nothing."""
        return self._is_blocked or (bool(self._with_data) and self._with_data <= self.closed_custodians)

    @property
    def decides_each(self) -> bool:
        """Whether a custodian lists only some records."""
        return "some" in self._scopes.values()

    @property
    def gaps(self) -> list[RecordGap]:
        """The gaps so far. That of a closed custodian does not depend on which records it has."""
        closed = self.closed_custodians & self._with_data
        gaps = self._gaps | {(member, self._why_closed[member]) for member in closed}
        gaps -= {(member, "unreachable") for member in self._known_outages - closed}
        types = {(member, "in_doubt"): each for member, each in self._types_in_doubt.items() if member not in closed}
        return [
            RecordGap(member=member, cause=cause, types=sorted(types.get((member, cause), ())))
            for member, cause in sorted(gaps)
            if cause != "excluded"
        ]

    async def ask_custodians(self) -> None:
        """Ask how much each one lists. Repeat this after a sync, which may have found a protection in the EHR."""
        state = self._context.state
        members = {latest_successor_or_self(name, state) for name in CUSTODIANS.get(state, self._patient)}
        self._with_data |= members
        await run_concurrently([partial(self._ask_scope, member) for member in sorted(members)])

    async def select_news(
        self, gaps: Sequence[RecordGap], copies: Sequence[EhrCopy]
    ) -> tuple[list[RecordGap], list[EhrCopy]]:
        """Return the gaps and the ages of copies, without those of hospitals that list nothing for the reader."""
        if self._is_blocked:
            return [], []
        self._known_outages |= {each.member for each in gaps if each.cause == "unreachable" and not each.types}
        # A hospital whose first message still waits is no custodian yet.
        news = [each for each in gaps if each.cause not in _NO_NEWS]
        # Types that a hospital never copies are a gap in all its charts, and show no data.
        self._with_data |= {each.member for each in news if not (each.cause == "not_copied" and each.types)}
        with_news = {each.member for each in news} | {each.member for each in copies}
        await run_concurrently([partial(self._ask_scope, member) for member in sorted(with_news - self._asked)])
        closed = self.closed_custodians
        # Readers still need ``linked`` to find the charts that are open to them.
        return (
            [each for each in gaps if each.member not in closed or each.cause == "linked"],
            [each for each in copies if each.member not in closed],
        )

    async def select(self, records: Sequence[bytes]) -> Sequence[bytes]:
        """Return those of the chart's records that may be listed."""
        if {*self._scopes.values()} <= {"all"} and not (self._silent and self._has_exclusions):
            return records
        unlisted = set[bytes]()
        for member, its in (await in_thread(_by_custodian, self._context.state, records, reads_only=True)).items():
            for some in batched(its, RECORDS_MAX, strict=False):
                unlisted |= await self._find_unlisted(member, some)
        return [each for each in records if each not in unlisted]

    async def silently_refused(self, reader: bytes, records: Sequence[bytes], skipped: Collection[str]) -> set[bytes]:
        """Return the records that the ledger permits, and a read refuses without a gap. Only lists need this.

        The ``skipped`` custodians are not asked, and no silent one is asked twice. ``reader`` is that of the filter, if
        it has one.
        """
        new = [each for each in records if each not in self._is_refused]

        async def ask(member: str, its: list[bytes]) -> None:
            for some in batched(its, RECORDS_MAX, strict=False):
                if member in skipped or member in self._silent or not await self._ask(reader, member, some):
                    self._is_refused |= dict.fromkeys(await self._omitted_in_silence(member, some), True)

        custodians = await in_thread(_by_custodian, self._context.state, new, reads_only=True)
        await run_concurrently([partial(ask, *each) for each in custodians.items()])
        return {each for each in records if self._is_refused.get(each)}

    async def _find_unlisted(self, member: str, records: Sequence[bytes]) -> set[bytes]:
        if self._reader is not None and self._scopes.get(member) == "some":
            response = None if member in self._silent else await self._ask(self._reader, member, records)
            if response is None:
                self._gaps.add((member, "unreachable"))
                return {*records}
            if response.scope == "some":
                self._note_gaps(member, response)
                # Attack: a custodian keeps the records of another hospital out of the chart.
                return response.with_cause("excluded", "in_doubt", "not_released").intersection(records)
        if member in self.closed_custodians:
            return {*records}
        return await self._omitted_in_silence(member, records) if member in self._silent else set()

    async def _omitted_in_silence(self, member: str, records: Sequence[bytes]) -> set[bytes]:
        """Return the records that may be hidden, and that the reader cannot get from another holder either."""
        state = self._context.state
        # Nobody will ever answer for a member that has left. Its records have a gap of their own.
        if not (self._has_exclusions and active_member_or_successor(member, state)):
            return set()
        self._gaps.add((member, "unreachable"))

        def has_no_copy(record: bytes) -> bool:
            return {*serving_members(state, load_holders(state, record, require_record(state, record)))} <= {member}

        return await in_thread(lambda: {*filter(has_no_copy, records)}, reads_only=True)

    def _note_gaps(self, member: str, response: WithheldResponse) -> None:
        causes = {cause for _, cause in response.records} & {"in_doubt", "not_released"}
        self._gaps.update((member, cause) for cause in causes)
        known = self._types_in_doubt.get(member)
        if "in_doubt" in causes and known != frozenset():
            self._types_in_doubt[member] = frozenset((*response.types, *(known or ())) if response.types else ())

    async def _ask_scope(self, member: str) -> None:
        if self._reader is not None:
            await self._ask(self._reader, member, ())

    async def _ask(self, reader: bytes, member: str, records: Sequence[bytes]) -> WithheldResponse | None:
        self._asked.add(member)
        request = WithheldRequest(self._patient, reader, self._context.ledger.head.height, "clinician", (*records,))
        if (response := await self._custodians.ask(member, request)) is None:
            self._silent.add(member)
            return None
        self._silent.discard(member)
        refused = response.with_cause("silent", "excluded")
        self._is_refused |= {record: record in refused for record in records}
        if self._reader is not None:
            self._scopes[member] = response.scope
            self._why_closed[member] = dict(response.records).get(self._patient, "not_released")
        return response


def _by_custodian(state: StateReader, records: Sequence[bytes]) -> dict[str, list[bytes]]:
    found = defaultdict[str, list[bytes]](list)
    for record in records:
        found[latest_successor_or_self(require_record(state, record).custodian, state)].append(record)
    return found
