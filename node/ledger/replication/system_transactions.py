"""Transactions that a node submits by itself: study enrolment, accepting the validator role, equivocation evidence."""

import logging
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import median_low

import trio

from caretrace.protocol.block import EvidenceError, ValidatorSet, evidence_id, verify_evidence
from caretrace.protocol.codec import Value
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.members import Evidence, SignedVote, TakeSeat
from caretrace.protocol.study import EnrolPortion
from consensus.engine import ReportEquivocation
from consensus.pbft.state import MESSAGE
from consensus.votes import Vote
from node.ledger.contracts.entries import MEMBER_NAMES, MEMBERS, STUDIES
from node.ledger.contracts.members import EVIDENCE, HEIGHTS_BACK_MAX, has_validator_offer
from node.ledger.contracts.signers import load_officers
from node.ledger.contracts.study import ENROLLING, PORTIONS_PER_BLOCK_MAX, EnrolmentCursor
from node.ledger.execution.includable import Submit, TransactionRejection
from node.ledger.replication.chain import Blockchain, NewlyCommittedBlock

# If any member could submit a transaction, they take turns of this length.
TURN_S = 3.0
POLL_EVERY_S = 0.5
LIFETIME_S = 60

# Takes the expiry in seconds since 1970, the method and its arguments. Returns the encoded body and the envelope.
Sign = Callable[[int, str, Value], tuple[bytes, bytes]]

log = logging.getLogger("caretrace.replication")


# --- A study's enrolment ----------------------------------------------------------------------------------------------


# A *portion* matches one page of patients with a study (``node.ledger.contracts.study``). After this time without a new
# submission, this node no longer counts on its earlier ones.
PORTIONS_AGAIN_S = 5.0


class StudyEnrolmentSubmitter:
    """Watches the state for enrolments, one study after the other, and keeps one block's worth of portions pending.

    So an enrolment also proceeds in an idle network. The leading member's node submits at once. The others take turns
    if there is no progress for a while, so enrolment needs only one running member. It does not matter who submits: a
    portion that is not the study's next one is refused.
    """

    def __init__(self, name: str, chain: Blockchain, sign: Sign, submit: Submit, now_ms: Callable[[], int]) -> None:
        """Submit as the member ``name``; ``sign`` signs with its service key."""
        self._name = name
        self._chain = chain
        self._sign = sign
        self._submit = submit
        self._now_ms = now_ms
        self._wake = trio.Event()
        self._seen: EnrolmentCursor | None = None
        self._progress_s = 0.0
        self._submitted_s = 0.0
        # The current study with its version, and its first page that was not submitted yet.
        self._submitted: tuple[bytes, int, int] = (b"", 0, 0)
        chain.listen(self._on_block)

    def _on_block(self, _committed: NewlyCommittedBlock) -> None:
        if self._chain.ledger.state.get(ENROLLING.key()) is not None:
            self._wake.set()

    async def run(self) -> None:
        """Submit due portions, until cancelled."""
        while True:
            while work := ENROLLING.get(self._chain.ledger.state).work:
                self._wake = trio.Event()
                await self._continue(work[0])
                with trio.move_on_after(POLL_EVERY_S):
                    await self._wake.wait()
            await self._wake.wait()
            self._wake = trio.Event()

    async def _continue(self, cursor: EnrolmentCursor) -> None:
        now_s = trio.current_time()
        if cursor != self._seen:
            self._seen = cursor
            self._progress_s = now_s
        entry = STUDIES.get(self._chain.ledger.state, cursor.study)
        assert entry is not None, "an enrolment belongs to a study"
        study, version, submitted = self._submitted
        # Each version's enrolment begins at the first page again.
        is_same = (study, version) == (cursor.study, entry.version)
        # If this node is already submitting this enrolment, it continues without waiting for its turn.
        is_mine = is_same and cursor.page <= submitted and now_s < self._submitted_s + PORTIONS_AGAIN_S
        if not is_mine:
            due_s = self._progress_s + TURN_S * enrolment_submitter_rank(
                self._chain.ledger.state, self._name, cursor.study
            )
            if now_s < due_s:
                return
            submitted = cursor.page
        until = min(cursor.pages, cursor.page + PORTIONS_PER_BLOCK_MAX)
        if submitted >= until:
            return
        self._submitted = (cursor.study, entry.version, until)
        self._submitted_s = now_s
        await self._submit_portions([EnrolPortion(cursor.study, page) for page in range(submitted, until)])

    async def _submit_portions(self, portions: Sequence[EnrolPortion]) -> None:
        not_after_s = self._now_ms() // 1000 + LIFETIME_S
        envelopes = [self._sign(not_after_s, "study.enrol", portion)[1] for portion in portions]
        for portion, result in zip(portions, await self._submit(envelopes), strict=True):
            if isinstance(result, TransactionRejection):
                log.warning("batch %d of a study's enrolment was rejected: %s", portion.page, result.detail)


def enrolment_submitter_rank(state: StateReader, name: str, study: bytes) -> int:
    """Return how many members submit before this one: none for the leading member, then in the order of the names."""
    entry = STUDIES.get(state, study)
    assert entry is not None, "an enrolment belongs to a study"
    members = MEMBER_NAMES.get(state)
    if name not in members:
        return len(members)
    first = members.index(entry.member) if entry.member in members else 0
    return (members.index(name) - first) % len(members)


# --- Accepting the validator role -------------------------------------------------------------------------------------


ROLE_POLL_EVERY_S = 1.0


class ValidatorRoleAcceptor:
    """Submits ``network.take_seat`` when this member is offered the validator role, or has new officers.

    It does so as soon as this node has all blocks and can vote. So a node that is switched off never raises the quorum.
    The same transaction puts the new first officer into the validator set when the week for objections is over.
    """

    def __init__(
        self,
        name: str,
        chain: Blockchain,
        sign: Sign,
        submit: Submit,
        now_ms: Callable[[], int],
        heights: Callable[[], dict[str, int]],
        can_vote: Callable[[bytes], bool],
    ) -> None:
        """Submit as the member ``name``. ``can_vote`` tells whether this node could vote with a node key."""
        self._name = name
        self._chain = chain
        self._sign = sign
        self._submit = submit
        self._now_ms = now_ms
        self._heights = heights
        self._can_vote = can_vote
        self._wake = trio.Event()
        self._seen_ms: int | None = None
        chain.listen(self._on_block)

    def _on_block(self, committed: NewlyCommittedBlock) -> None:
        if committed.header.version >= 3 and self._due_ms() != self._seen_ms:
            self._wake.set()

    async def run(self) -> None:
        """Submit the transaction whenever it is due, until cancelled."""
        if self._due_ms() is not None:
            # The engine, which knows the others' heights, starts at the same moment as this task.
            await trio.sleep(ROLE_POLL_EVERY_S)
        while True:
            self._wake = trio.Event()
            self._seen_ms = self._due_ms()
            with trio.move_on_after(await self._step(self._seen_ms)):
                await self._wake.wait()

    async def _step(self, due_ms: int | None) -> float:
        """Submit the transaction if it is due. Return the seconds until the next check, unless the state changes."""
        if due_ms is None:
            return math.inf
        if due_ms > self._now_ms():
            return LIFETIME_S
        if not self._is_ready():
            return ROLE_POLL_EVERY_S
        _, envelope = self._sign(self._now_ms() // 1000 + LIFETIME_S, "network.take_seat", TakeSeat())
        (result,) = await self._submit([envelope])
        if isinstance(result, TransactionRejection):
            log.warning("cannot accept the validator role yet: %s", result.detail)
        return LIFETIME_S

    def _due_ms(self) -> int | None:
        """Return the time from which the ledger accepts the transaction; None if nothing is pending."""
        state = self._chain.ledger.state
        member = MEMBERS.get(state, self._name)
        if member is None or not member.roles:
            return None
        if has_validator_offer(member, self._now_ms(), state):
            return 0
        officers = load_officers(member, state)
        return None if officers.next is None else officers.next_ms

    def _is_ready(self) -> bool:
        member = MEMBERS.get(self._chain.ledger.state, self._name)
        heights = self._heights().values()
        assert member is not None, "only members are offered the validator role"
        # Attack: one validator reports a height that does not exist, so that this node never becomes a validator.
        is_level = bool(heights) and self._chain.head.header.height >= median_low(heights)
        return is_level and self._can_vote(member.node_key)


# --- Reporting contradicting votes ------------------------------------------------------------------------------------


REPORTS_PENDING_MAX = 64
REPORT_LIFETIME_S = 300


@dataclass(slots=True)
class _Report:
    member: str
    evidence: Evidence
    due_s: float


class EquivocationReporter:
    """Reports each accusation once, as evidence on the ledger.

    Each accusation by the engine becomes one transaction, ``network.evidence``. The members that saw it take turns, in
    an order that the evidence determines, so usually only one reports it. Pending reports are lost when the process
    ends: other members have them too.
    """

    def __init__(self, name: str, chain: Blockchain, sign: Sign, submit: Submit, now_ms: Callable[[], int]) -> None:
        """Report as the member ``name``; ``sign`` signs with its service key."""
        self._name = name
        self._chain = chain
        self._sign = sign
        self._submit = submit
        self._now_ms = now_ms
        self._pending: dict[bytes, _Report] = {}
        self._wake = trio.Event()

    def accuse(self, accusation: ReportEquivocation) -> None:
        """Accept an accusation from the engine, which has checked both votes."""
        first = MESSAGE.decode(accusation.first)
        second = MESSAGE.decode(accusation.second)
        assert isinstance(first, Vote), "an accusation consists of two votes"
        assert isinstance(second, Vote), "an accusation consists of two votes"
        # The engine's set. After a reopening, the state has the previous one until the first block is committed.
        validators = self._chain.ledger.epochs.newest
        position = validators.position(accusation.member)
        if position is None:
            log.warning("%s is no longer a validator, so its conflicting votes are not reported", accusation.member)
            return
        key = validators.validators[position].node_key
        evidence = Evidence(key, first.epoch, first.view, first.height, _signed(first), _signed(second))
        try:
            verify_evidence(evidence, self._chain.genesis.chain_id)
        except EvidenceError as error:
            # The member's key was replaced in this epoch, but an old key signed the votes.
            log.warning("the conflicting votes of %s are no longer valid evidence: %s", accusation.member, error)
            return
        name = evidence_id(key, first.height)
        if name not in self._pending and len(self._pending) < REPORTS_PENDING_MAX:
            due_s = trio.current_time() + TURN_S * equivocation_reporter_rank(
                validators, self._name, accusation.member, name
            )
            self._pending[name] = _Report(accusation.member, evidence, due_s)
            self._wake.set()

    async def run(self) -> None:
        """Report pending accusations that no other member has reported, until cancelled."""
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            while self._pending:
                await trio.sleep(POLL_EVERY_S)
                for name in list(self._pending):
                    await self._report(name)

    async def _report(self, name: bytes) -> None:
        report = self._pending[name]
        chain = self._chain
        height = report.evidence.height
        next_height = chain.head.header.height + 1
        if height < next_height - HEIGHTS_BACK_MAX or EVIDENCE.get(chain.ledger.state, name) is not None:
            del self._pending[name]
        elif height <= next_height and trio.current_time() >= report.due_s:
            report.due_s = trio.current_time() + REPORT_LIFETIME_S
            _, envelope = self._sign(self._now_ms() // 1000 + REPORT_LIFETIME_S, "network.evidence", report.evidence)
            (result,) = await self._submit((envelope,))
            if isinstance(result, TransactionRejection):
                log.error("the evidence against %s was rejected: %s", report.member, result.detail)
            else:
                log.warning("reported that %s signed two conflicting votes: %s", report.member, result.hex())


def equivocation_reporter_rank(validators: ValidatorSet, name: str, accused: str, evidence: bytes) -> int:
    """Return how many validators report before this one. Members without a vote report last."""
    others = [each.name for each in validators.validators if each.name != accused]
    if name not in others:
        return len(others)
    return (others.index(name) - int.from_bytes(evidence[:8], "big")) % len(others)


def _signed(vote: Vote) -> SignedVote:
    return SignedVote(vote.kind.value, vote.digest, vote.result, vote.signature)
