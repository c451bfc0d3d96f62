"""Finds which data in the hospitals' EHRs is missing from a patient's records, and how old the copies are.

A hospital that has copied nothing yet is not a custodian on the ledger. So a node asks every hospital with an EHR
connection. It learns which ones have one by asking all of them once.
"""

import logging
from collections.abc import Awaitable, Callable
from typing import Annotated, Literal, NamedTuple

import msgspec
import trio
from msgspec.structs import replace

from caretrace.answers.gaps import EhrCopy, RecordGap
from caretrace.protocol.codec import Bytes32, DecodeError, Form, MemberName, Uint, Value, encode
from node.hospital.ehr.gap_messages import FRESH_KINDS, REREAD_S, FileCoverage, Kinds, Lack, Question, shown_gap
from node.hospital.ehr.sync_triggers import may_add
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.peer_service import PeerService
from node.hospital.member.threads import in_thread
from node.hospital.vault.data_keys import DataKeys
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import CUSTODIANS, MEMBER_NAMES, PEOPLE, acts_for, former_hospitals, present_name
from node.ledger.contracts.signers import acting_names
from node.ledger.network.peers import NO_SUCH_SERVICE
from node.ledger.views.rendering import show_time_ms

REQUEST_TIMEOUT_S = 2.0
"""A clinician waits for this."""
SILENCE_S = 60.0
"""How long an unresponsive member is skipped, if its silence does not count as a gap."""
_SOURCES = b"members with a source"

log = logging.getLogger("caretrace.source")


class GapRequest(Value, frozen=True):
    """Requests a chart's gaps. The requesting node has the blocks up to ``height``."""

    patient: Bytes32
    height: Uint
    question: Question


class GapAnswer(Value, frozen=True):
    """The coverage; None without an EHR connection. All other records are registered up to ``height``."""

    height: Uint
    coverage: FileCoverage | None


class FirstGapRequest(Value, frozen=True):
    """A ``GapRequest`` in release 0.6.0."""

    patient: Bytes32
    height: Uint


class FirstLack(Value, frozen=True):
    """A ``CoverageGap`` in release 0.6.0, which rejects other causes."""

    cause: Literal["copying", "unreachable", "refused"]
    kinds: Kinds


class FirstGapAnswer(Value, frozen=True):
    """A ``GapResponse`` in release 0.6.0."""

    has_source: bool
    height: Uint
    lacks: Annotated[tuple[FirstLack, ...], msgspec.Meta(max_length=8)]


GAPS_SERVICE: PeerService[GapRequest, GapAnswer] = PeerService(
    "source.gaps/2", Form(GapRequest, 8 << 10), Form(GapAnswer, 80 << 10), REQUEST_TIMEOUT_S, logger="caretrace.source"
)
FIRST_GAPS_SERVICE: PeerService[FirstGapRequest, FirstGapAnswer] = PeerService(
    "source.gaps",
    Form(FirstGapRequest, 64),
    Form(FirstGapAnswer, 40 << 10),
    REQUEST_TIMEOUT_S,
    logger="caretrace.source",
)
_MEMBERS: Form[tuple[str, ...]] = Form(tuple[MemberName, ...], 64 << 10)
_UNREACHABLE = FileCoverage(lacks=(Lack("unreachable", ()),))
_NO_QUESTION = Question()


class Completeness(NamedTuple):
    """The gaps in a list of records, and when the hospitals last read their EHRs."""

    gaps: list[RecordGap]
    ehr_copies: list[EhrCopy]


class Gaps:
    """Requests a chart's gaps from the other hospitals, and serves their requests.

    Attributes:
        own: returns this hospital's coverage. It is None, or returns None, without an EHR connection.
    """

    def __init__(self, context: MemberContext, data_keys: DataKeys) -> None:
        """Begin without an EHR connection."""
        self._context, self._data_keys = context, data_keys
        self.own: Callable[[bytes, Question], Awaitable[FileCoverage | None]] | None = None
        self._sources: set[str] | None = None
        self._without_source: set[str] = set()
        self._skipped_until: dict[str, float] = {}

    def on_connected(self, member: str) -> None:
        """Stop skipping a member that has reconnected: it may have restarted with an EHR connection."""
        self._without_source.discard(member)
        self._skipped_until.pop(member, None)

    async def find(self, patient: bytes, question: Question = _NO_QUESTION) -> Completeness:
        """Return a chart's gaps. Call this before listing records: the ledger then has all that are not in a gap."""
        if self._sources is None:
            stored = await in_thread(self._data_keys.find_known, _SOURCES, reads_only=True)
            self._sources = {*_MEMBERS.decode(stored)} if stored else set()
        found, sources, now = dict[str, FileCoverage](), self._sources, trio.current_time()
        # A hospital can import its first export without a restart, so those of the patient are always asked.
        skipped = {member for member, until in self._skipped_until.items() if now < until}
        before, unasked = {*sources}, (self._without_source | skipped) - self._hospitals_of(patient)

        async def ask(member: str) -> None:
            found[member] = await self._coverage_at(member, patient, question, sources)
            while found[member].is_rereading and trio.current_time() < now + REREAD_S:
                found[member] = await self._coverage_at(member, patient, replace(question, is_export=False), sources)

        async with trio.open_nursery() as nursery:
            for member in acting_names(MEMBER_NAMES.get(self._context.state), self._context.state):
                if member not in unasked and not (member in skipped and member in self._without_source):
                    nursery.start_soon(ask, member)
        if sources != before:
            try:
                await in_thread(self._data_keys.keep_known, _SOURCES, encode(sorted(sources)))
            except VaultError as error:
                log.warning("cannot store which members have an EHR connection: %s", error)
        return _completeness(found)

    async def _coverage_at(self, member: str, patient: bytes, question: Question, sources: set[str]) -> FileCoverage:
        context = self._context
        if member == context.member:
            return await self._own_coverage(patient, question) or FileCoverage()
        answer = await self._ask(member, GapRequest(patient, context.ledger.head.height, question))
        if answer is None:
            may_copy = member in sources and may_add(context.state, patient, member, context.wall_ms())
            if may_copy or (member not in self._without_source and member in self._hospitals_of(patient)):
                return _UNREACHABLE
            self._skipped_until[member] = trio.current_time() + (0 if member in sources else SILENCE_S)
            return FileCoverage()
        if answer.coverage is None:
            sources.discard(member)
            self._without_source.add(member)
            return FileCoverage()
        sources.add(member)
        self._without_source.discard(member)
        with trio.move_on_after(REQUEST_TIMEOUT_S):
            if await context.catch_up(answer.height):
                return answer.coverage
        if member in self._hospitals_of(patient):
            return FileCoverage(lacks=(Lack("copying", ()),))
        return FileCoverage(lacks=answer.coverage.lacks)

    async def _own_coverage(self, patient: bytes, question: Question) -> FileCoverage | None:
        try:
            return await self.own(patient, question) if self.own else None
        except VaultError as error:
            log.error("cannot determine the gaps in a patient's chart: %s", error)
            return _UNREACHABLE

    async def _ask(self, member: str, request: GapRequest) -> GapAnswer | None:
        """Return a member's response, even from release 0.6.0. Earlier releases have no EHR connection."""
        peers, deadline = self._context.peers, trio.current_time() + REQUEST_TIMEOUT_S
        if answer := await GAPS_SERVICE.ask(peers, member, request):
            return answer
        left_s, asked = deadline - trio.current_time(), FirstGapRequest(request.patient, request.height)
        if left_s <= 0:
            return None
        try:
            first = await FIRST_GAPS_SERVICE.request(peers, member, asked, left_s)
        except (PeerUnreachableError, DecodeError) as error:
            return GapAnswer(0, None) if str(error) == NO_SUCH_SERVICE else None
        coverage = FileCoverage(lacks=tuple(Lack(each.cause, each.kinds) for each in first.lacks))
        return GapAnswer(first.height, coverage if first.has_source else None)

    def _hospitals_of(self, patient: bytes) -> set[str]:
        """Return the members that the ledger connects with a patient."""
        state = self._context.state
        if (person := PEOPLE.get(state, patient)) is None:
            return set()
        names = (*CUSTODIANS.get(state, patient), person.member, *former_hospitals(state, patient))
        return {present_name(name, state) for name in names}

    @GAPS_SERVICE.handler
    async def on_request(self, peer: str, request: GapRequest) -> GapAnswer:
        """Respond to any member. Reveal nothing about a patient unless the ledger lets somebody read their chart."""
        return await self._answer(peer, request)

    @FIRST_GAPS_SERVICE.handler
    async def on_first_request(self, peer: str, request: FirstGapRequest) -> FirstGapAnswer:
        """Answer a member with release 0.6.0."""
        answer = await self._answer(peer, GapRequest(request.patient, request.height, Question(fresh=FRESH_KINDS)))
        lacks = answer.coverage.lacks if answer.coverage else ()
        return FirstGapAnswer(answer.coverage is not None, answer.height, tuple(map(_as_first, lacks)))

    async def _answer(self, peer: str, request: GapRequest) -> GapAnswer:
        if self.own is None:
            return GapAnswer(0, None)
        context, patient, is_current = self._context, request.patient, False
        # Without the asker's blocks, this node may not know of the emergency yet.
        with trio.move_on_after(REQUEST_TIMEOUT_S / 2):
            is_current = await context.catch_up(request.height)
        person, is_concerned = PEOPLE.get(context.state, patient), context.member in self._hospitals_of(patient)
        # Attack: a member falsely claims that the patient is reading, so that a sync puts the chart's categories on the
        # ledger.
        is_believed = person is not None and acts_for(peer, person.member, context.state)
        question = request.question if is_believed else Question(fresh=request.question.fresh)
        coverage = await self._own_coverage(patient, question) if is_current or not is_concerned else _UNREACHABLE
        if coverage == FileCoverage() and is_concerned and question != request.question:
            coverage = FileCoverage(lacks=(Lack("not_copied", ()),))
        return GapAnswer(context.ledger.head.height, coverage)


def _completeness(found: dict[str, FileCoverage]) -> Completeness:
    members = sorted(found)
    copies = [
        EhrCopy(member=member, as_of={kind: show_time_ms(time_ms) for kind, time_ms in found[member].read_ms})
        for member in members
        if found[member].read_ms
    ]
    return Completeness([shown_gap(member, each) for member in members for each in found[member].lacks], copies)


def _as_first(lack: Lack) -> FirstLack:
    if lack.cause == "copying":
        return FirstLack("copying", lack.kinds)
    return FirstLack("unreachable" if lack.cause in ("unreachable", "outdated") else "refused", lack.kinds)
