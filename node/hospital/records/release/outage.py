"""Keeps the emergencies and reads that are made by requests, and reports them to the ledger.

``caretrace.protocol.outage`` explains requests and statements, and ``late_emergencies`` what they open. A request is
*owed* from when this node has stored it until the ledger has its statement.

* **The trace comes first.** A holder stores each read, submits its statement, and waits for the block. The key leaves
  without one only if this holder itself finds an outage. So a client that lies about an outage gains nothing.
* An emergency is sent to every member, because each holder decides by it. It stays stored until it ends, so that it
  continues after a restart. A read is kept by its holder, and by the reader's member: one lost disk loses no trace.
* The member that has accepted a request reports it as soon as there is a quorum. Those with a copy wait a little, so
  that the ledger is not sent each statement several times.
* Only the reader's member can renew the enrolment of a first login, without which the ledger takes no statement. That
  member may stay down, so the holder writes such a read to its access log too.

Example: east and west are down. Ben of south opens an emergency, which south and north store. North serves him Pia's
allergy, and both store that too. East returns. South reports the emergency, and then north reports the read. Ben reads
a letter in the same emergency, and north has that on the ledger before he gets the key.
"""

import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import override

import trio

from caretrace.answers.status import NodeCondition
from caretrace.protocol.access import DiscloseRecords
from caretrace.protocol.codec import DecodeError, Form
from caretrace.protocol.codes import EMERGENCY_PURPOSE
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.emergency import OUTAGE_SINCE, OpenEmergencyByLogin, OutageNoted, ReportEmergency
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.outage import outage_chain_id, request_in, statement_of
from caretrace.protocol.refusals import refusal_of
from caretrace.protocol.signatures import SignatureError
from caretrace.protocol.transaction import Transaction, decode_transaction, derived_id
from node.conditions import report_condition
from node.hospital.member.batching import run_concurrently
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import SERVED_TIMEOUT_S, ReleaseRefusedError, wait_for_outcome
from node.hospital.member.hooks import RequiredHook
from node.hospital.member.peer_service import RAW, PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import CommittedBlock, SingleJobWorker
from node.hospital.records.release.late_emergencies import LateEmergencies
from node.hospital.records.release.late_enrolments import LateEnrolments
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import VaultError, VaultUnreachableError
from node.hospital.vault.table_rules import NO_NAMES, Key, Merge, prefer_own
from node.hospital.vault.tables import Table
from node.ledger.contracts.emergency import CASES
from node.ledger.contracts.entries import MEMBER_NAMES
from node.ledger.contracts.outage import REPORTED, require_cited_emergency
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.rule import ContractError
from node.ledger.contracts.signers import active_members_or_successors, load_key_owner
from node.ledger.views.disclosure import Disclosure

log = logging.getLogger("caretrace.custody")

FRESH_S = 3600
"""How far a request's time may be from this node's. Clocks differ, and a second signer must be reached first."""
COPY_WAIT_S = 30
REPORT_LIFETIME_S = 60
TELL_S = 0.5
"""How long an opening waits for the other members. A holder that has missed it is told before its first read."""
NO_OUTAGE = "outage.none"
"""The node has a quorum, and serves this only in the ordinary way."""

OWED_REQUESTS = Table(
    "outage",
    Key[bytes]("request"),
    bytes,
    content="an emergency without a quorum until it ends, or a read until the ledger has it",
    on_damage="fail",
    at_merger=Merge(prefer_own),
    at_forget=NO_NAMES,
    after_restore="backup",
)
EMERGENCY_SERVICE: PeerRpcMethod[bytes, bool] = PeerRpcMethod(
    "custody.outage_emergency", RAW, Form(bool, 1), 3.0, lambda _: False
)
"""Takes the envelope of an emergency's request. The response says whether the member has stored it."""


class OutageLog(SingleJobWorker):
    """Accepts the requests of an outage, and keeps each until the ledger has its statement.

    Attributes:
        owed: the requests that the ledger lacks, by their ids.
    """

    name = "outage"
    retry_s = 1.0

    log_read = RequiredHook[Callable[[bytes, bytes], Awaitable[None]]]()
    """Writes to the access log that a practitioner has read a patient's records."""

    def __init__(
        self,
        context: MemberContext,
        parameters: Parameters,
        data_keys: DataKeyStore,
        foreseen: Callable[[], StateReader],
    ) -> None:
        """``foreseen`` returns the ledger's state after the restrictions that are still pending."""
        super().__init__(context)
        self._rows = OWED_REQUESTS.open(data_keys)
        self.enrolments = LateEnrolments(context, data_keys, foreseen)
        self.late = LateEmergencies(context, parameters, foreseen, self.enrolments)
        self.enrolments.on_change = self.late.publish
        self.chain_id = outage_chain_id(context.custodian.chain_id)
        self.owed: dict[bytes, Transaction] = {}
        self._stored: set[bytes] = set()
        self._told: set[tuple[bytes, str]] = set()
        self._report_at: dict[bytes, float] = {}
        self._statements: dict[bytes, bytes] = {}
        self._reporting = trio.Lock()

    # --- Checking requests --------------------------------------------------------------------------------------------

    def require_fresh(self, envelope: bytes) -> Transaction:
        """Return a request that was just signed. A read must be new, and cite an emergency of its signer.

        Raises:
            ReleaseRefusedError: it is none.
        """
        request = self._verified(envelope)
        if request.body.not_after_s < self._context.now_s() - FRESH_S:
            raise _refusal("tx.expired")
        if isinstance(request.arguments, DiscloseRecords):
            if request.id in self.owed or self.is_reported(request):
                raise _refusal("tx.replayed")
            self._require_open(request)
        return request

    def _require_open(self, read: Transaction) -> None:
        context = self._context
        case = read.arguments.case
        # This node may have seen the outage only since it was told of the emergency.
        if self.late.admit(case):
            self.late.publish()
        if self.late.is_refused(case):
            raise _refusal("emergency.second_needed" if context.is_in_outage() else NO_OUTAGE)
        # The ordinary rule ignores the emergency that a patient or a delegate cites.
        try:
            require_cited_emergency(context.state, read, context.ledger.head.height + 1)
        except ContractError as error:
            raise _refusal(error.code) from None

    def _verified(self, envelope: bytes) -> Transaction:
        try:
            request = decode_transaction(envelope)
            request.verify_signatures()
        except (DecodeError, SignatureError) as error:
            raise ReleaseRefusedError(error.code, str(error)) from None
        state = self._context.state
        payload = request.arguments
        is_read = isinstance(payload, DiscloseRecords) and payload.case and payload.purpose == EMERGENCY_PURPOSE
        is_known = is_read or isinstance(payload, OpenEmergencyByLogin)
        if request.body.chain_id != self.chain_id or not is_known or version_in_force(state) < OUTAGE_SINCE:
            raise ReleaseRefusedError("request.invalid", "without a quorum, only emergencies are served")
        if request.body.not_after_s > self._context.now_s() + FRESH_S:
            raise _refusal("tx.too_far_future")
        # A pending change of keys may never commit, and the request could then never be reported.
        if load_key_owner(state, request.body.signers[0]) is None:
            raise _refusal("identity.unknown")
        if self.enrolments.is_being_revoked(request.body.signers[0]):
            raise _refusal("identity.revoked")
        return request

    def is_reported(self, request: Transaction) -> bool:
        """Tell whether the ledger has a request's statement."""
        return REPORTED.get(self._context.ledger.state, request.id)

    # --- Emergencies --------------------------------------------------------------------------------------------------

    async def open_emergency(self, envelope: bytes) -> bytes:
        """Open a late emergency here and at the members that answer. Return its id, also for a repeated request.

        The caller has found an outage.

        Raises:
            ReleaseRefusedError: the ledger would refuse it.
        """
        request = self.require_fresh(envelope)
        await self._keep_emergency(request, is_lenient=False)
        with trio.move_on_after(TELL_S):
            await self._tell_members()
        return derived_id(request.id)

    @EMERGENCY_SERVICE.handler
    async def on_emergency(self, peer: str, envelope: bytes) -> bool:
        """Keep another member's emergency for its trace, even if it opens nothing here."""
        try:
            await self._keep_emergency(self._verified(envelope), is_lenient=True)
        except ReleaseRefusedError as error:
            log.warning("an emergency that %s has opened without a quorum is refused: %s", peer, error.code)
            return False
        return True

    async def _keep_emergency(self, request: Transaction, *, is_lenient: bool) -> None:
        if not isinstance(request.arguments, OpenEmergencyByLogin):
            raise ReleaseRefusedError("request.invalid", "the request is not an emergency")
        if request.id not in self._stored:
            if error := self.late.refusal_of(request, is_lenient=is_lenient):
                raise _by_rule(error)
            await self._store(request)
        self.late.add(request)
        self.late.publish()

    async def tell(self, member: str, case: bytes) -> None:
        """Send a late emergency to a member, unless it has answered about it."""
        request = self.late.requests().get(case)
        if request is None or (case, member) in self._told:
            return
        await self.enrolments.tell(member, request.body.signers[0])
        if await EMERGENCY_SERVICE.try_request(self._context.peers, member, request.envelope) is not None:
            self._told.add((case, member))

    async def _tell_members(self) -> None:
        """Send the emergencies that the ledger lacks. The members find the others in their blocks."""
        context = self._context
        others = {*active_members_or_successors(MEMBER_NAMES.get(context.state), context.state)} - {context.member}
        cases = [case for case, request in self.late.requests().items() if request.id in self.owed]
        await run_concurrently([partial(self.tell, member, case) for case in cases for member in sorted(others)])

    # --- Reads --------------------------------------------------------------------------------------------------------

    async def require_ready(self) -> bool:
        """As a holder, find out whether a block is coming. Return whether there is an outage.

        Raises:
            ReleaseRefusedError: none is coming, and this node may lack restrictions that others know.
        """
        quorum = self._context.quorum
        is_in_outage = await quorum.finds_outage()
        if quorum.is_missing() and not is_in_outage:
            detail = "the custodian's node has no quorum, and is still catching up; try again"
            raise ReleaseRefusedError(VaultUnreachableError.code, detail)
        return is_in_outage

    async def trace_read(self, read: Transaction) -> Disclosure:
        """As the holder, store a read, and put it on the ledger unless there is an outage. No key may leave before.

        Raises:
            ReleaseRefusedError: it has no trace, or this node or the ledger knows a reason against it.
        """
        # Attack: the reader's member holds the emergency's statement back, so that no read can be reported.
        if emergency := self.late.requests().get(read.arguments.case):
            await self._commit_statement(emergency)
        await self._store(read)
        await self._commit_statement(read)
        disclosure = self.permits_of(read)
        if self.enrolments.is_owed(disclosure.event.requester):
            try:
                await self.log_read(disclosure.event.requester, disclosure.event.patient)
            except VaultError as error:
                # The read itself is stored, so the emergency need not fail.
                log.error("a first login's read without a quorum is not in the access log: %s", error)
        return disclosure

    async def _commit_statement(self, request: Transaction) -> None:
        if not (self.is_reported(request) or self._context.is_in_outage()):
            await self._context.quorum.unless_outage(partial(self._report_and_wait, request))

    async def _report_and_wait(self, request: Transaction) -> None:
        context = self._context
        await self.enrolments.commit(request.body.signers[0])
        statement = await self._report(request, at_once=True)
        outcome = statement and await wait_for_outcome(context.ledger, context.commits, statement, SERVED_TIMEOUT_S)
        if not outcome:
            if not self.is_reported(request):
                raise ReleaseRefusedError("access.not_served", "the custodian's transaction timed out; try again")
        elif not self.is_reported(request):
            raise _refusal(NO_OUTAGE)
        elif isinstance(note := outcome.events[-1], OutageNoted) and note.would_refuse:
            raise _refusal(note.would_refuse)

    async def keep_read(self, envelope: bytes) -> Disclosure:
        """As the reader's member, store a read that its holder has signed too, and return its permits.

        Raises:
            ReleaseRefusedError: it is not stored, or this node knows a reason against it.
        """
        read = self._verified(envelope)
        if not self.is_reported(read):
            await self._store(read)
        return self.permits_of(read)

    def permits_of(self, read: Transaction) -> Disclosure:
        """Return the permits of a read that has its trace, or raise ``ReleaseRefusedError``."""
        try:
            return self.late.permit(read, self._context.now_ms())
        except ContractError as error:
            raise _by_rule(error) from None

    # --- Storing and reporting ----------------------------------------------------------------------------------------

    async def _store(self, request: Transaction) -> None:
        try:
            # A row must not stay unknown because its caller was cancelled.
            with trio.CancelScope(shield=True):
                await in_thread(self._rows.put, request.id, request.envelope)
        except VaultError as error:
            log.error("an emergency without a quorum is refused, because its trace cannot be stored: %s", error)
            raise ReleaseRefusedError(VaultUnreachableError.code, "the trace cannot be stored; try again") from None
        self._note_stored(request)
        self.enqueue(None)

    def _note_stored(self, request: Transaction) -> None:
        self._stored.add(request.id)
        if not self.is_reported(request):
            self.owed[request.id] = request

    @override
    def on_block(self, block: CommittedBlock) -> None:
        """Learn of the emergencies that the block reports, and let all open ones continue."""
        try:
            for each in block.calls(ReportEmergency):
                with suppress(DecodeError):
                    request = request_in(each.arguments, self._context.custodian.chain_id)
                    # Only the ledger's acceptance says that its signatures are right.
                    if REPORTED.get(self._context.ledger.state, request.id):
                        self.late.add(request)
        finally:
            self.late.publish()
        if self._stored or self.late.requests():
            self.enqueue(None)

    @override
    async def pending_jobs(self) -> list[None]:
        """Load the stored requests, and open again what they have opened."""
        await self.enrolments.pending_jobs()  # An emergency may need its signer's.
        envelopes = await in_thread(lambda: [*self._rows.values()], reads_only=True)
        requests = sorted(map(decode_transaction, envelopes), key=_reporting_order)
        for request in requests:
            self._note_stored(request)
            if not _is_read(request):
                self.late.add(request)
        self.late.publish()
        for read in filter(_is_read, requests):
            self.late.permit_again(read)
        return [None]

    @override
    async def do(self) -> bool:
        """Report what is owed, or else pass the emergencies on. Then remove the rows that are no longer needed."""
        context = self._context
        if any(not self.is_reported(each) for each in self.owed.values()):
            await run_concurrently([partial(context.quorum.ask_validators, again=True), partial(self._tell_members)])
            if context.is_current() and not context.quorum.is_missing():
                for request in sorted(self.owed.values(), key=_reporting_order):
                    await self._report(request)
        await self._tidy()
        return not self.owed

    async def _tidy(self) -> None:
        for reported in [each.id for each in self.owed.values() if self.is_reported(each)]:
            del self.owed[reported]
            self._report_at.pop(reported, None)
            self._statements.pop(reported, None)
        emergencies = self.late.requests()
        self._told = {each for each in self._told if each[0] in emergencies}
        for unneeded in self._stored - self.owed.keys() - {each.id for each in emergencies.values()}:
            await in_thread(self._rows.remove, unneeded)
            self._stored.discard(unneeded)
        for request in emergencies.values():
            if request.id not in self._stored:
                await in_thread(self._rows.put, request.id, request.envelope)
                self._note_stored(request)

    async def _report(self, request: Transaction, *, at_once: bool = False) -> bytes | None:
        """Submit a request's statement if that is due. Return the transaction that has it, if there is one."""
        context = self._context
        payload = request.arguments
        is_own = context.member == (payload.custodian if _is_read(request) else request.body.payer)
        async with self._reporting:
            now = trio.current_time()
            due = self._report_at.setdefault(request.id, now if is_own else now + COPY_WAIT_S)
            is_due = now >= due or (at_once and request.id not in self._statements)
            if is_due and self._can_report(request) and not self.is_reported(request):
                result = await context.send(statement_of(request), context.now_s() + REPORT_LIFETIME_S)
                self._report_at[request.id] = now + REPORT_LIFETIME_S
                if isinstance(result, bytes):
                    self._statements[request.id] = result
                else:
                    log.warning("the request %s of an outage is not reported yet: %s", request.id.hex(), result.code)
        return self._statements.get(request.id)

    def _can_report(self, request: Transaction) -> bool:
        """The ledger needs the signer's enrolment first, and for a read also its emergency."""
        state, signer = self._context.ledger.state, request.body.signers[0]
        if self.enrolments.is_owed(signer) or load_key_owner(state, signer) is None:
            return False
        return not _is_read(request) or CASES.get(state, request.arguments.case) is not None

    def conditions(self) -> Iterator[NodeCondition]:
        """Report that patients' trails lack entries."""
        if self.owed:
            text = f"patients' trails lack emergencies and reads that happened without a quorum: {len(self.owed)}"
            yield report_condition("trail_entries_owed", text)


def _is_read(request: Transaction) -> bool:
    return isinstance(request.arguments, DiscloseRecords)


def _reporting_order(request: Transaction) -> tuple[bool, int]:
    return _is_read(request), request.body.not_after_s


def _refusal(code: str) -> ReleaseRefusedError:
    return ReleaseRefusedError(code, refusal_of(code).words)


def _by_rule(error: ContractError) -> ReleaseRefusedError:
    return ReleaseRefusedError(error.code, refusal_of(error.code).text(error.data))
