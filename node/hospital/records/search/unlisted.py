"""Keeps records out of a practitioner's lists, counts and searches if only their custodian knows that they are closed.

Lists come from the ledger, which knows no protection, no opt-out, and no exclusion of the person's other charts. So
the reader's node asks each custodian. A gap without types or ids replaces the records, unless an exclusion is certain.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Annotated, Literal

import msgspec

from caretrace.answers.gaps import RecordGap
from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from node.hospital.member.batching import run_concurrently
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.priorities import Priority
from node.hospital.member.threads import in_thread
from node.hospital.records.release.release_classes import cached_release_refusal_code
from node.hospital.records.release.release_policy import (
    DENIED,
    IN_DOUBT,
    NOT_RELEASED,
    ListingScope,
    ReleasePolicyFactory,
    refusal_for_reader,
)
from node.hospital.records.store.held_records import HeldRecords
from node.ledger.contracts.entries import (
    CUSTODIANS,
    PEOPLE,
    RECORDS,
    Practitioner,
    is_member_or_successor,
    latest_successor_or_self,
)
from node.ledger.contracts.record_classes import AccessDecisionCache
from node.ledger.contracts.record_state import require_record
from node.ledger.views.access import PractitionerChartRights

RECORDS_MAX = 1024
TIMEOUT_S = 3.0

_Cause = Literal["excluded", "in_doubt", "not_released"]
_CAUSES: dict[str, _Cause] = {DENIED: "excluded", IN_DOUBT: "in_doubt", NOT_RELEASED: "not_released"}


class UnlistedRequest(Value, frozen=True):
    """Asks a custodian how much of a chart a reader may list, and which of some ``records`` they may not."""

    patient: Bytes32
    reader: Bytes32
    height: Uint
    records: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=RECORDS_MAX)]


class UnlistedResponse(Value, frozen=True):
    """Names ``unlisted`` records only with the scope ``some``."""

    scope: ListingScope
    unlisted: tuple[tuple[Bytes32, _Cause], ...] = ()


UNLISTED_SERVICE: PeerRpcMethod[UnlistedRequest, UnlistedResponse | None] = PeerRpcMethod(
    "custody.unlisted",
    Form(UnlistedRequest, RECORDS_MAX * 64),
    Form(UnlistedResponse | None, RECORDS_MAX * 64),
    TIMEOUT_S,
    lambda _: None,
    priority=Priority.READER,
)


class UnlistedRecords:
    """Asks custodians which records a reader may not list, and answers for this member."""

    def __init__(self, context: MemberContext, held: HeldRecords, release_policies: ReleasePolicyFactory) -> None:
        self._context = context
        self._held = held
        self._release_policies = release_policies

    def filter_for(self, patient: bytes, reader: bytes | None) -> "ListingFilter":
        """Return the filter for one request. Without a ``reader``, it passes everything."""
        return ListingFilter(self._context, self, patient, reader)

    async def ask(self, member: str, request: UnlistedRequest) -> UnlistedResponse | None:
        """Return a custodian's response; None if it is offline, or has a release before 0.9.0."""
        if member == self._context.member:
            return await in_thread(self._decide, request, reads_only=True)
        return await UNLISTED_SERVICE.try_request(self._context.peers, member, request)

    @UNLISTED_SERVICE.handler
    async def on_request(self, peer: str, request: UnlistedRequest) -> UnlistedResponse | None:
        """Answer only the reader's member, which would learn the same from refused reads."""
        if not await self._context.catch_up(request.height):
            return None
        reader = PEOPLE.get(self._context.state, request.reader)
        if reader is None or not is_member_or_successor(peer, reader.member, self._context.state):
            return None
        return await in_thread(self._decide, request, reads_only=True)

    def _decide(self, request: UnlistedRequest) -> UnlistedResponse | None:
        reader = PEOPLE.get(self._context.state, request.reader)
        if not isinstance(reader, Practitioner):
            return None
        with self._held.data_keys.store.cached_reads():
            scope = self._release_policies.listing_scope(request.patient, request.reader, reader)
            return UnlistedResponse(scope, self._find_unlisted(request, reader) if scope == "some" else ())

    def _find_unlisted(self, request: UnlistedRequest, reader: Practitioner) -> tuple[tuple[bytes, _Cause], ...]:
        state = self._context.state
        now_ms = self._context.wall_ms()
        rights = PractitionerChartRights(state, request.reader, reader, request.patient, now_ms)
        classes = AccessDecisionCache[str](state, request.reader, request.patient, now_ms // 1000, is_holder=True)
        policy_of = self._release_policies.for_request()
        known = self._held.knowledge().known
        unlisted = list[tuple[bytes, _Cause]]()
        for record in request.records:
            if (entry := RECORDS.get(state, record)) is None or entry.patient != request.patient:
                continue
            policy = policy_of(record, known(record))
            decide_alone = partial(policy.for_search, state, request.reader, rights, now_ms // 1000)
            code = cached_release_refusal_code(classes, policy, decide_alone)
            if cause := _CAUSES.get(refusal_for_reader(self._context, request.reader, code)):
                unlisted.append((record, cause))
        return tuple(unlisted)


class ListingFilter:
    """Applies the custodians' responses to one request about a chart, and collects the gaps that this leaves."""

    def __init__(
        self, context: MemberContext, custodians: UnlistedRecords, patient: bytes, reader: bytes | None
    ) -> None:
        self._context = context
        self._custodians = custodians
        self._patient = patient
        self._reader = reader
        self._scopes = dict[str, ListingScope]()
        self._gaps = set[tuple[str, str]]()

    @property
    def closed_custodians(self) -> set[str]:
        """The custodians that list nothing."""
        return {member for member, scope in self._scopes.items() if scope == "none"}

    @property
    def decides_each(self) -> bool:
        """Whether a custodian lists only some records."""
        return "some" in self._scopes.values()

    @property
    def gaps(self) -> list[RecordGap]:
        """The gaps so far. That of a closed custodian does not depend on which records it has."""
        gaps = self._gaps | {(member, "not_released") for member in self.closed_custodians}
        return [RecordGap(member=member, cause=cause, types=[]) for member, cause in sorted(gaps)]

    async def ask_custodians(self) -> None:
        """Ask how much each one lists. Repeat this after a sync, which may have found a protection in the EHR."""
        state = self._context.state
        members = {latest_successor_or_self(name, state) for name in CUSTODIANS.get(state, self._patient)}
        await run_concurrently([partial(self._ask, member, ()) for member in sorted(members)])

    async def select(self, records: Sequence[bytes]) -> Sequence[bytes]:
        """Return those of the chart's records that may be listed."""
        if {*self._scopes.values()} <= {"all"}:
            return records
        unlisted = set[bytes]()
        for member, its in (await in_thread(self._by_custodian, records, reads_only=True)).items():
            for first in range(0, len(its), RECORDS_MAX):
                unlisted |= await self._find_unlisted(member, its[first : first + RECORDS_MAX])
        return [each for each in records if each not in unlisted]

    def _by_custodian(self, records: Sequence[bytes]) -> dict[str, list[bytes]]:
        state = self._context.state
        found = defaultdict[str, list[bytes]](list)
        for record in records:
            found[latest_successor_or_self(require_record(state, record).custodian, state)].append(record)
        return found

    async def _find_unlisted(self, member: str, records: Sequence[bytes]) -> set[bytes]:
        if self._scopes.get(member) == "some":
            is_silent = (member, "unreachable") in self._gaps
            if is_silent or (response := await self._ask(member, records)) is None:
                self._gaps.add((member, "unreachable"))
                return {*records}
            if response.scope == "some":
                self._gaps.update((member, cause) for _, cause in response.unlisted if cause != "excluded")
                # Attack: a custodian keeps the records of another hospital out of the chart.
                return {record for record, _ in response.unlisted}.intersection(records)
        return {*records} if member in self.closed_custodians else set()

    async def _ask(self, member: str, records: Sequence[bytes]) -> UnlistedResponse | None:
        if self._reader is None:
            return None
        request = UnlistedRequest(self._patient, self._reader, self._context.ledger.head.height, tuple(records))
        if response := await self._custodians.ask(member, request):
            self._scopes[member] = response.scope
        return response
