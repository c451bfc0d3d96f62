"""Tells a search what a patient's file still lacks of the hospitals' EHRs, so that it never looks complete too early.

A hospital that has not copied anything yet is no custodian on the ledger. So a node asks every hospital that has a
source. It learns which ones have by asking all of them once.
"""

import logging
import math
from collections.abc import Awaitable, Callable
from typing import Annotated, Literal

import msgspec
import trio

from caretrace.answers.gaps import RecordGap
from caretrace.protocol.codec import Bytes32, Form, MemberName, Uint, Value, encode
from node.contracts.entries import CUSTODIANS, MEMBER_NAMES, PEOPLE, present_name
from node.member.context import MemberContext
from node.member.peer_service import PeerService
from node.member.threads import in_thread
from node.source.lacks import Kinds, Lack
from node.vault.data_keys import DataKeys
from node.vault.errors import VaultError
from node.views.rendering import show_time_ms

REQUEST_TIMEOUT_S = 2.0
"""A clinician waits for this."""
SILENCE_S = 60.0
"""How long a member is not asked again if it has never answered. Older releases never do."""
_SOURCES = b"members with a source"

log = logging.getLogger("caretrace.source")


class GapRequest(Value, frozen=True):
    """Asks what a patient's file lacks. The asking node has the blocks up to ``height``."""

    patient: Bytes32
    height: Uint


class GapAnswer(Value, frozen=True):
    """What is missing. All other records are registered up to ``height``."""

    has_source: bool
    height: Uint
    lacks: Annotated[tuple[Lack, ...], msgspec.Meta(max_length=16)]


class FirstLack(Value, frozen=True):
    """A ``Lack`` in release 0.6.0, which rejects other causes."""

    cause: Literal["copying", "unreachable", "refused"]
    kinds: Kinds


class FirstGapAnswer(Value, frozen=True):
    """A ``GapAnswer`` in release 0.6.0."""

    has_source: bool
    height: Uint
    lacks: Annotated[tuple[FirstLack, ...], msgspec.Meta(max_length=8)]


GAPS_SERVICE: PeerService[GapRequest, GapAnswer] = PeerService(
    "source.gaps/2", Form(GapRequest, 64), Form(GapAnswer, 80 << 10), REQUEST_TIMEOUT_S, logger="caretrace.source"
)
FIRST_GAPS_SERVICE: PeerService[GapRequest, FirstGapAnswer] = PeerService(
    "source.gaps", Form(GapRequest, 64), Form(FirstGapAnswer, 40 << 10), REQUEST_TIMEOUT_S, logger="caretrace.source"
)
_MEMBERS: Form[tuple[str, ...]] = Form(tuple[MemberName, ...], 64 << 10)
_ANYTHING: tuple[Lack, ...] = (Lack("unreachable", ()),)


class Gaps:
    """Asks the hospitals what a file lacks, and answers them.

    Attributes:
        own: returns what a file lacks of this hospital's EHR; None if the hospital has no source.
    """

    def __init__(self, context: MemberContext, data_keys: DataKeys) -> None:
        """Begin without a source."""
        self._context, self._data_keys = context, data_keys
        self.own: Callable[[bytes], Awaitable[tuple[Lack, ...]]] | None = None
        self._sources: set[str] | None = None
        self._skipped_until: dict[str, float] = {}

    def on_connected(self, member: str) -> None:
        """Ask a member again. Its node restarts to get a source."""
        self._skipped_until.pop(member, None)

    async def find(self, patient: bytes) -> list[RecordGap]:
        """Return what a file lacks. Call it before looking at the records: the ledger then has all the others."""
        if self._sources is None:
            stored = await in_thread(self._data_keys.find_known, _SOURCES, reads_only=True)
            self._sources = {*_MEMBERS.decode(stored)} if stored else set()
        gaps, sources, now = list[RecordGap](), self._sources, trio.current_time()
        before = {*sources}

        async def ask(member: str) -> None:
            lacks = await self._lacks_at(member, patient, sources)
            gaps.extend(_shown(member, each) for each in lacks)

        async with trio.open_nursery() as nursery:
            for member in MEMBER_NAMES.get(self._context.state):
                if self._skipped_until.get(member, now) <= now:
                    nursery.start_soon(ask, member)
        if sources != before:
            try:
                await in_thread(self._data_keys.keep_known, _SOURCES, encode(sorted(sources)))
            except VaultError as error:
                log.warning("cannot store which members have a source: %s", error)
        return sorted(gaps, key=lambda each: each.member)

    async def _lacks_at(self, member: str, patient: bytes, sources: set[str]) -> tuple[Lack, ...]:
        context = self._context
        if member == context.member:
            return await self.own(patient) if self.own else ()
        answer = await self._ask(member, GapRequest(patient, context.ledger.head.height))
        if answer is None:
            if member in sources and member in self._hospitals_of(patient):
                return _ANYTHING
            self._skipped_until[member] = trio.current_time() + (0 if member in sources else SILENCE_S)
            return ()
        if not answer.has_source:
            sources.discard(member)
            self._skipped_until[member] = math.inf
            return ()
        sources.add(member)
        with trio.move_on_after(REQUEST_TIMEOUT_S):
            if await context.catch_up(answer.height):
                return answer.lacks
        return (Lack("copying", ()),) if member in self._hospitals_of(patient) else answer.lacks

    async def _ask(self, member: str, request: GapRequest) -> GapAnswer | None:
        """Return a member's answer, in the form of its release."""
        peers, deadline = self._context.peers, trio.current_time() + REQUEST_TIMEOUT_S
        if answer := await GAPS_SERVICE.ask(peers, member, request):
            return answer
        left_s = deadline - trio.current_time()
        first = await FIRST_GAPS_SERVICE.ask(peers, member, request, left_s) if left_s > 0 else None
        if first is None:
            return None
        return GapAnswer(first.has_source, first.height, tuple(Lack(each.cause, each.kinds) for each in first.lacks))

    def _hospitals_of(self, patient: bytes) -> set[str]:
        """Return the members that the ledger connects with a patient."""
        state = self._context.state
        person = PEOPLE.get(state, patient)
        return (
            {present_name(name, state) for name in (*CUSTODIANS.get(state, patient), person.member)}
            if person
            else set()
        )

    @GAPS_SERVICE.handler
    async def on_request(self, _peer: str, request: GapRequest) -> GapAnswer:
        """Answer any member. Nothing is said of a patient unless the ledger lets somebody read their file."""
        return await self._answer(request)

    async def _answer(self, request: GapRequest) -> GapAnswer:
        if self.own is None:
            return GapAnswer(has_source=False, height=0, lacks=())
        is_current, lacks = False, _ANYTHING
        # Without the asker's blocks, this node may not know of the emergency yet.
        with trio.move_on_after(REQUEST_TIMEOUT_S / 2):
            is_current = await self._context.catch_up(request.height)
        try:
            if is_current or self._context.member not in self._hospitals_of(request.patient):
                lacks = await self.own(request.patient)
        except VaultError as error:
            log.error("cannot tell what a patient's file lacks: %s", error)
        return GapAnswer(has_source=True, height=self._context.ledger.head.height, lacks=lacks)

    @FIRST_GAPS_SERVICE.handler
    async def on_first_request(self, _peer: str, request: GapRequest) -> FirstGapAnswer:
        """Answer a member with release 0.6.0."""
        answer = await self._answer(request)
        return FirstGapAnswer(answer.has_source, answer.height, tuple(map(_as_first, answer.lacks)))


def _as_first(lack: Lack) -> FirstLack:
    if lack.cause == "copying":
        return FirstLack("copying", lack.kinds)
    return FirstLack("unreachable" if lack.cause in ("unreachable", "outdated") else "refused", lack.kinds)


def _shown(member: str, lack: Lack) -> RecordGap:
    as_of = show_time_ms(lack.as_of_ms) if lack.as_of_ms else None
    return RecordGap(member=member, cause=lack.cause, types=[*lack.kinds], as_of=as_of)
