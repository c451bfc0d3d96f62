"""Keeps records out of a practitioner's lists, counts and searches if only their custodian knows that they are closed.

Lists come from the ledger, which knows less than a custodian. So the reader's node asks each one, and it decides as for
a search. What a read refuses silently is simply left out. A gap without ids replaces the records that a
protection, an opt-out or a doubt closes. Only that of single records in doubt names their types (``withheld_types``).
A delegate's lists lack all that a custodian would refuse them, and have no gap for it.

A custodian first answers with its *scope*. With ``all``, this filter passes all its records, although a read may still
refuse some (``silently_refused`` asks for those). With ``none``, the whole chart is closed to this reader there. With
``some``, it is asked again about each record. If it then does not answer, those records are left out, with the gap
``unreachable``. A custodian that never gave its scope is listed by the ledger.
"""

import copy
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import batched
from typing import Annotated, Literal

import msgspec

from caretrace.answers.gaps import EhrCopy, RecordGap
from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from caretrace.protocol.declaring import StateReader
from node.hospital.member.batching import run_concurrently
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.priorities import Priority
from node.hospital.member.threads import in_thread
from node.hospital.people.reader_rights import ReaderRights, UnlistedCause
from node.hospital.records.release.derived_release import ERASED
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.records.release.release_policy import (
    DENIED,
    IN_DOUBT,
    MISFILED,
    NOT_RELEASED,
    RecordReleasePolicy,
    refusal_for_reader,
)
from node.hospital.records.search.chart_refusals import ChartRefusals
from node.hospital.records.search.decisions import SearchDecisions
from node.hospital.records.search.withheld_types import TYPES_MAX, find_withheld_types
from node.hospital.records.store.derivation_table import is_erasure_requested
from node.hospital.records.store.held_records import HeldRecords
from node.hospital.records.store.search_index import SearchIndex
from node.ledger.contracts.entries import (
    CUSTODIANS,
    PEOPLE,
    RECORDS,
    Practitioner,
    is_member_or_successor,
    latest_successor_or_self,
)
from node.ledger.contracts.record_state import require_record
from node.ledger.contracts.signers import may_read_as_patient_or_delegate
from node.ledger.views.classes import RecordClasses

RECORDS_MAX = 1024
TIMEOUT_S = 3.0

ListingScope = Literal["all", "some", "none"]
"""How many of the records that the ledger permits a custodian lets a reader list."""
_NO_NEWS = ("linked", "matching", "unreachable")
"""The gaps that do not show a new visit."""
_CAUSES: dict[str, UnlistedCause] = {DENIED: "excluded", IN_DOUBT: "in_doubt", NOT_RELEASED: "not_released"}
_Types = Annotated[
    tuple[Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z]{1,64}\Z")], ...], msgspec.Meta(max_length=TYPES_MAX)
]


class UnlistedRequest(Value, frozen=True):
    """Asks a custodian how much of a chart a reader may list, and which of some ``records`` they may not."""

    patient: Bytes32
    reader: Bytes32
    height: Uint
    records: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=RECORDS_MAX)]


class UnlistedResponse(Value, frozen=True):
    """``unlisted`` names records with the scope ``some``, and the chart with ``none``."""

    scope: ListingScope
    unlisted: tuple[tuple[Bytes32, UnlistedCause], ...] = ()


UNLISTED_SERVICE: PeerRpcMethod[UnlistedRequest, UnlistedResponse | None] = PeerRpcMethod(
    "custody.unlisted",
    Form(UnlistedRequest, RECORDS_MAX * 64),
    Form(UnlistedResponse | None, RECORDS_MAX * 64),
    TIMEOUT_S,
    lambda _: None,
    priority=Priority.READER,
)
SILENT_REFUSALS_SERVICE: PeerRpcMethod[UnlistedRequest, tuple[bytes, ...]] = PeerRpcMethod(
    "custody.raw_messages",
    Form(UnlistedRequest, RECORDS_MAX * 64),
    Form(tuple[Bytes32, ...], RECORDS_MAX * 64),
    TIMEOUT_S,
    lambda _: (),
    priority=Priority.READER,
)
"""Despite its name, it covers all records whose read is refused without a gap."""


WITHHELD_TYPES_SERVICE: PeerRpcMethod[UnlistedRequest, tuple[str, ...]] = PeerRpcMethod(
    "custody.withheld_types",
    Form(UnlistedRequest, RECORDS_MAX * 64),
    Form(_Types, 8 << 10),
    TIMEOUT_S,
    lambda _: (),
    priority=Priority.READER,
)
HIDDEN_FROM_DELEGATE_SERVICE: PeerRpcMethod[UnlistedRequest, tuple[bytes, ...]] = PeerRpcMethod(
    "custody.hidden_from_delegate",
    Form(UnlistedRequest, RECORDS_MAX * 64),
    Form(tuple[Bytes32, ...], RECORDS_MAX * 64),
    TIMEOUT_S,
    lambda _: (),
    priority=Priority.READER,
)


class UnlistedRecords:
    """Asks custodians which records a reader may not list, and answers for this member."""

    def __init__(
        self, context: MemberContext, held: HeldRecords, index: SearchIndex, release_policies: ReleasePolicyFactory
    ) -> None:
        self._context = context
        self._held = held
        self._index = index
        self._release_policies = release_policies

    def filter_for(self, patient: bytes, reader: bytes | None) -> ListingFilter:
        """Return the filter for one request. Without a ``reader``, it passes everything."""
        return ListingFilter(self._context, self, patient, reader)

    async def ask(self, member: str, request: UnlistedRequest) -> UnlistedResponse | None:
        """Return a custodian's response; None if it is offline."""
        if member == self._context.member:
            return await in_thread(self._decide, request, reads_only=True)
        return await UNLISTED_SERVICE.try_request(self._context.peers, member, request)

    @UNLISTED_SERVICE.handler
    async def on_request(self, peer: str, request: UnlistedRequest) -> UnlistedResponse | None:
        """Answer only the reader's member, which would learn the same from refused reads."""
        if not await self._is_readers_member(peer, request):
            return None
        return await in_thread(self._decide, request, reads_only=True)

    async def select_permitted_by_ledger(self, patient: bytes, reader: bytes, records: Sequence[bytes]) -> list[bytes]:
        """Return the records that a practitioner may have by what every member knows."""
        decisions = SearchDecisions(self._context, self._held, self._release_policies.for_request(), patient, reader)
        return await in_thread(lambda: [*filter(decisions.is_permitted_by_ledger, records)], reads_only=True)

    async def silently_refused(
        self, patient: bytes, reader: bytes, records: Sequence[bytes], unreachable: set[str]
    ) -> set[bytes]:
        """Return those of at most ``RECORDS_MAX`` records that the ledger permits, and a read refuses without a gap.

        Custodians in ``unreachable`` are not asked. One that does not answer is added, so that a list waits only once.
        """
        return await self._ask_each(
            SILENT_REFUSALS_SERVICE, self._own_silent_refusals, patient, reader, records, unreachable
        )

    async def hidden_from_delegate(
        self, patient: bytes, delegate: bytes, records: Sequence[bytes], unreachable: set[str]
    ) -> set[bytes]:
        """Return the records that their custodians would refuse a delegate because of what the patient hides."""
        hidden = set[bytes]()
        for some in batched(records, RECORDS_MAX, strict=False):
            hidden |= await self._ask_each(
                HIDDEN_FROM_DELEGATE_SERVICE, self._own_hidden, patient, delegate, some, unreachable
            )
        return hidden

    async def withheld_types(self, member: str, request: UnlistedRequest) -> tuple[str, ...]:
        """Return the FHIR types that a reader lacks because some records are in doubt. Empty means any."""
        if member == self._context.member:
            return await in_thread(self._own_withheld_types, request, reads_only=True)
        return await WITHHELD_TYPES_SERVICE.try_request(self._context.peers, member, request) or ()

    async def _ask_each(
        self,
        service: PeerRpcMethod[UnlistedRequest, tuple[bytes, ...]],
        own: Callable[[UnlistedRequest], tuple[bytes, ...]],
        patient: bytes,
        reader: bytes,
        records: Sequence[bytes],
        unreachable: set[str],
    ) -> set[bytes]:
        """Return the records that their custodians name. ``own`` is this member's response."""
        context = self._context

        async def ask(member: str, its_records: list[bytes]) -> set[bytes]:
            request = UnlistedRequest(patient, reader, context.ledger.head.height, tuple(its_records))
            if member == context.member:
                return {*await in_thread(own, request, reads_only=True)}
            refused = await service.try_request(context.peers, member, request)
            if refused is None:
                unreachable.add(member)
                return set()
            # Attack: a custodian keeps the records of another hospital out of the chart.
            return {*its_records}.intersection(refused)

        custodians = await in_thread(_by_custodian, context.state, records, reads_only=True)
        requests = [partial(ask, member, custodians[member]) for member in custodians if member not in unreachable]
        return set[bytes]().union(*await run_concurrently(requests))

    @SILENT_REFUSALS_SERVICE.handler
    async def on_silent_refusals_request(self, peer: str, request: UnlistedRequest) -> tuple[bytes, ...]:
        """Answer only the reader's member, which would learn the same from refused reads."""
        if not await self._is_readers_member(peer, request):
            return ()
        return await in_thread(self._own_silent_refusals, request, reads_only=True)

    @WITHHELD_TYPES_SERVICE.handler
    async def on_withheld_types_request(self, peer: str, request: UnlistedRequest) -> tuple[str, ...]:
        """Answer only the reader's member, which would learn the same from the gaps of searches."""
        if not await self._is_readers_member(peer, request):
            return ()
        return await in_thread(self._own_withheld_types, request, reads_only=True)

    @HIDDEN_FROM_DELEGATE_SERVICE.handler
    async def on_hidden_request(self, peer: str, request: UnlistedRequest) -> tuple[bytes, ...]:
        """Answer only the member of a delegate who reads for the patient, and would learn the same from refusals."""
        context = self._context
        if not await context.catch_up(request.height):
            return ()
        if not may_read_as_patient_or_delegate(context.state, request.patient, request.reader, context.now_s()):
            return ()
        delegate = PEOPLE.get(context.state, request.reader)
        if delegate is None or not is_member_or_successor(peer, delegate.member, context.state):
            return ()
        return await in_thread(self._own_hidden, request, reads_only=True)

    async def _is_readers_member(self, peer: str, request: UnlistedRequest) -> bool:
        if not await self._context.catch_up(request.height):
            return False
        reader = PEOPLE.get(self._context.state, request.reader)
        return isinstance(reader, Practitioner) and is_member_or_successor(peer, reader.member, self._context.state)

    def _decide(self, request: UnlistedRequest) -> UnlistedResponse:
        policies = self._release_policies.for_request()
        with self._held.data_keys.store.cached_reads():
            if policies.is_damaged(request.patient):
                return UnlistedResponse("all")  # Each read then reports the damage.
            rights = policies.rights_of(request.reader, request.patient)
            if cause := rights.why_unlisted:
                return UnlistedResponse("none", ((request.patient, cause),))
            if not rights.may_have_unlisted_records:
                return UnlistedResponse("all")
            decisions = SearchDecisions(self._context, self._held, policies, request.patient, request.reader)
            unlisted = list[tuple[bytes, UnlistedCause]]()
            for record in self._records_in_chart(request):
                code = refusal_for_reader(self._context, request.reader, decisions.refusal_of(record))
                if code in _CAUSES:
                    unlisted.append((record, _CAUSES[code]))
            return UnlistedResponse("some", tuple(unlisted))

    def _own_silent_refusals(self, request: UnlistedRequest) -> tuple[bytes, ...]:
        policies = self._release_policies.for_request()
        with self._held.data_keys.store.cached_reads():
            chart = ChartRefusals(
                self._context, self._held, self._index, policies, patient=request.patient, reader=request.reader
            )
            refusals = chart.among(self._records_in_chart(request))
        return tuple(record for record, code in refusals.items() if not self._stays_listed(record, code))

    def _own_withheld_types(self, request: UnlistedRequest) -> tuple[str, ...]:
        policies = self._release_policies.for_request()
        with self._held.data_keys.store.cached_reads():
            if policies.is_paused(request.patient):
                return ()
            decisions = SearchDecisions(self._context, self._held, policies, request.patient, request.reader)
            entries = self._index.entries_named(request.patient, request.records)
            in_doubt = [each for each in entries if decisions.refusal_of(each.record) == IN_DOUBT]
            return find_withheld_types(self._context, self._held.derivations, self._index, in_doubt)

    def _own_hidden(self, request: UnlistedRequest) -> tuple[bytes, ...]:
        policies = self._release_policies.for_request()
        facts_of = self._held.facts_reader().facts_of
        classes = RecordClasses(self._context.state, self._context.now_ms())
        about = (classes.state, request.reader, classes.time_ms // 1000)

        def is_hidden(record: bytes) -> bool:
            policy = policies.of_record(record, facts_of(record))
            code = classes.decide(request.reader, RecordReleasePolicy.for_delegate, policy, *about)
            return code in (DENIED, IN_DOUBT, ERASED) and not self._stays_listed(record, code)

        with self._held.data_keys.store.cached_reads():
            return (*filter(is_hidden, self._records_in_chart(request)),)

    def _stays_listed(self, record: bytes, code: str) -> bool:
        """Programs remove their copies of what a list shows as withdrawn or erased."""
        return code == MISFILED or (code == ERASED and is_erasure_requested(self._context.state, record))

    def _records_in_chart(self, request: UnlistedRequest) -> list[bytes]:
        entries = ((record, RECORDS.get(self._context.state, record)) for record in request.records)
        return [record for record, entry in entries if entry and entry.patient == request.patient]


class ListingFilter:
    """Applies the custodians' responses to one request about a chart, and collects the gaps that this leaves."""

    def __init__(
        self, context: MemberContext, custodians: UnlistedRecords, patient: bytes, reader: bytes | None
    ) -> None:
        self._context = context
        self._custodians = custodians
        self._patient = patient
        self._reader = reader
        # Even the name of a hospital would be news for a reader whom the chart itself blocks.
        self._is_blocked = reader is not None and ReaderRights(context, reader, patient).why_unlisted is not None
        self._asked = set[str]()
        self._with_data = set[str]()
        """The hospitals with records or gaps. A gap for any other would only reveal that the chart is closed."""
        self._scopes = dict[str, ListingScope]()
        self._why_closed = dict[str, UnlistedCause]()
        self._gaps = set[tuple[str, str]]()
        self._types_in_doubt = dict[str, frozenset[str]]()
        """The types in each custodian's gap ``in_doubt``. Empty means any."""

    def copy(self) -> ListingFilter:
        """Return a filter that begins with the responses so far, for another list of the same request."""
        other = copy.copy(self)
        other._asked = {*self._asked}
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
        await run_concurrently([partial(self._ask, member, ()) for member in sorted(members)])

    async def select_news(
        self, gaps: Sequence[RecordGap], copies: Sequence[EhrCopy]
    ) -> tuple[list[RecordGap], list[EhrCopy]]:
        """Return the gaps and the ages of copies, without those of hospitals that list nothing for the reader."""
        if self._is_blocked:
            return [], []
        # A hospital whose first message still waits is no custodian yet.
        news = [each for each in gaps if each.cause not in _NO_NEWS]
        # Types that a hospital never copies are a gap in all its charts, and show no data.
        self._with_data |= {each.member for each in news if not (each.cause == "not_copied" and each.types)}
        with_news = {each.member for each in news} | {each.member for each in copies}
        await run_concurrently([partial(self._ask, member, ()) for member in sorted(with_news - self._asked)])
        closed = self.closed_custodians
        # Readers still need ``linked`` to find the charts that are open to them.
        return (
            [each for each in gaps if each.member not in closed or each.cause == "linked"],
            [each for each in copies if each.member not in closed],
        )

    async def select(self, records: Sequence[bytes]) -> Sequence[bytes]:
        """Return those of the chart's records that may be listed."""
        if {*self._scopes.values()} <= {"all"}:
            return records
        unlisted = set[bytes]()
        for member, its in (await in_thread(_by_custodian, self._context.state, records, reads_only=True)).items():
            for first in range(0, len(its), RECORDS_MAX):
                unlisted |= await self._find_unlisted(member, its[first : first + RECORDS_MAX])
        return [each for each in records if each not in unlisted]

    async def _find_unlisted(self, member: str, records: Sequence[bytes]) -> set[bytes]:
        if self._scopes.get(member) == "some":
            is_silent = (member, "unreachable") in self._gaps
            if is_silent or (response := await self._ask(member, records)) is None:
                self._gaps.add((member, "unreachable"))
                return {*records}
            if response.scope == "some":
                self._gaps.update((member, cause) for _, cause in response.unlisted)
                await self._learn_types(member, [record for record, cause in response.unlisted if cause == "in_doubt"])
                # Attack: a custodian keeps the records of another hospital out of the chart.
                return {record for record, _ in response.unlisted}.intersection(records)
        return {*records} if member in self.closed_custodians else set()

    async def _learn_types(self, member: str, in_doubt: Sequence[bytes]) -> None:
        known = self._types_in_doubt.get(member)
        if self._reader is None or not in_doubt or known == frozenset():
            return
        request = UnlistedRequest(
            self._patient, self._reader, self._context.ledger.head.height, (*in_doubt[:RECORDS_MAX],)
        )
        types = frozenset(await self._custodians.withheld_types(member, request))
        self._types_in_doubt[member] = types.union(known or ()) if types else types

    async def _ask(self, member: str, records: Sequence[bytes]) -> UnlistedResponse | None:
        if self._reader is None:
            return None
        self._asked.add(member)
        request = UnlistedRequest(self._patient, self._reader, self._context.ledger.head.height, tuple(records))
        if response := await self._custodians.ask(member, request):
            self._scopes[member] = response.scope
            self._why_closed[member] = dict(response.unlisted).get(self._patient, "not_released")
        return response


def _by_custodian(state: StateReader, records: Sequence[bytes]) -> dict[str, list[bytes]]:
    found = defaultdict[str, list[bytes]](list)
    for record in records:
        found[latest_successor_or_self(require_record(state, record).custodian, state)].append(record)
    return found
