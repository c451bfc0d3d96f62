"""The holder's side of a disclosure: checks a reader's signed list, signs it too, and releases keys after the commit.

* This member signs only a list of which it would release every record. Otherwise it names the records that it
  withholds, and the reader signs the rest. So a withheld record does not count as read, and spends no use of a consent.
* Keys leave only after the commit, and after each record has been checked again.
* Lists that arrive together share a block. Full pages wait for each other, and take along the lists that are opened in
  turns with them. The other lists, such as allergies, wait only for each other. An emergency waits for nothing.
* A signed list releases its keys once.
* A request of an outage takes the same steps, and ``outage`` gives it its trace.
"""

import logging
import math
from collections.abc import Callable, Mapping
from functools import partial

from caretrace.keys.encryption import seal_disclosed_keys
from caretrace.protocol.access import DISCLOSED_MAX, READS_MAX, DiscloseRecords, RecordsDisclosed
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.refusals import refusal_of
from caretrace.protocol.transaction import Transaction, encode_envelope, sign_body
from node.hospital.member.batching import SubmissionBarrier, run_concurrently
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import DETAIL_CHARACTERS_MAX, PeerRefusal, ReleaseRefusedError, to_peer_refusal
from node.hospital.records.release.key_release import KeyReleaseService
from node.hospital.records.release.outage import OutageLog
from node.hospital.records.release.read_messages import (
    CONTENTS_BYTES_MAX,
    DISCLOSE_SERVICE,
    GROUPED_READS_MAX,
    OUTAGE_DISCLOSE_SERVICE,
    DisclosedContent,
    DisclosureRequest,
    DisclosureResponse,
    WithheldRecord,
)
from node.hospital.records.release.record_opener import PreparedKeyReleases
from node.hospital.records.release.simulation import simulate_transaction
from node.ledger.contracts.emergency import CASE_COUNTS
from node.ledger.contracts.entries import PEOPLE, Practitioner, is_member_or_successor
from node.ledger.contracts.record_state import require_record
from node.ledger.contracts.rule import ContractError, StateOverlay
from node.ledger.contracts.signers import load_key_owner
from node.ledger.execution.includable import (
    AdmissionError,
    check_method_in_protocol_version,
    decode_includable_transaction,
)
from node.ledger.views.access import PractitionerChartRights, predict_refused_reads
from node.ledger.views.disclosure import Disclosure, load_disclosure

log = logging.getLogger("caretrace.custody")


class DisclosureService:
    """Discloses this member's records to readers at all members, including its own."""

    def __init__(
        self,
        context: MemberContext,
        releases: KeyReleaseService,
        pending_state: Callable[[], StateReader],
        outage_log: OutageLog,
    ) -> None:
        """``pending_state`` returns the state after the revocations that are still pending."""
        self._context = context
        self._releases = releases
        self._pending_state = pending_state
        self.outage_log = outage_log
        self._under_way: dict[bytes, Transaction] = {}
        self._short_lists = SubmissionBarrier()
        self._pages = SubmissionBarrier()

    @DISCLOSE_SERVICE.handler
    async def on_requests(
        self, peer: str, requests: tuple[DisclosureRequest, ...]
    ) -> tuple[DisclosureResponse | PeerRefusal, ...]:
        """Answer the requests of a peer's readers, each by itself. They share the room for contents."""

        async def answer(request: DisclosureRequest) -> DisclosureResponse | PeerRefusal:
            try:
                return await self.disclose(peer, request, CONTENTS_BYTES_MAX // len(requests))
            except ReleaseRefusedError as error:
                log.warning("a disclosure to %s is refused: %s", peer, error.code)
                return to_peer_refusal(error)

        return tuple(await run_concurrently([partial(answer, request) for request in requests]))

    @OUTAGE_DISCLOSE_SERVICE.handler
    async def on_outage_request(
        self, peer: str, request: DisclosureRequest
    ) -> tuple[DisclosureResponse | PeerRefusal, bytes | None]:
        """Answer a request of an outage. With the signature, the reader's member can report the read too."""
        try:
            response = await self.disclose(peer, request, in_outage=True)
        except ReleaseRefusedError as error:
            log.warning("a disclosure to %s without a quorum is refused: %s", peer, error.code)
            return to_peer_refusal(error), None
        return response, sign_body(request.body, self._context.custodian.service_seed) if response.contents else None

    async def disclose(
        self, peer: str, request: DisclosureRequest, room_bytes: int = CONTENTS_BYTES_MAX, *, in_outage: bool = False
    ) -> DisclosureResponse:
        """Commit a disclosure, and return its keys, with ``room_bytes`` of ciphertext for each 64 records.

        Raises:
            ReleaseRefusedError: the whole request is refused, or the ledger has not committed it in time.
        """
        is_cut_off = in_outage and await self.outage_log.require_ready()
        await self._releases.wait_until_ready(request.height, in_outage=is_cut_off)
        transaction = self._countersign(peer, request, in_outage=in_outage)
        # Attack: a member repeats a signed request, and reads twice with one trace.
        is_committed = self._context.ledger.is_replay(transaction.id, transaction.body.not_after_s)
        if is_committed or transaction.id in self._under_way:
            raise ReleaseRefusedError("tx.replayed", "this disclosure was requested before; sign a new one")
        self._under_way[transaction.id] = transaction
        try:
            shares = math.ceil(len(transaction.arguments.records) / READS_MAX)
            return await self._commit_and_release(peer, transaction, shares * room_bytes)
        finally:
            del self._under_way[transaction.id]

    def _countersign(self, peer: str, request: DisclosureRequest, *, in_outage: bool) -> Transaction:
        """Return the transaction with both signatures. It must not leave this node before its records are checked."""
        context = self._context
        custodian = self._context.custodian
        envelope = encode_envelope(request.body, (request.signature, sign_body(request.body, custodian.service_seed)))
        try:
            if in_outage:
                transaction = self.outage_log.require_fresh(envelope)
            else:
                transaction = decode_includable_transaction(envelope, custodian.chain_id, context.now_s(), verify=True)
            check_method_in_protocol_version(transaction, context.state)
        except AdmissionError as error:
            raise ReleaseRefusedError(error.code, error.detail) from None
        # Attack: a peer has this member's service key sign another transaction, such as an enrolment.
        if not isinstance(transaction.arguments, DiscloseRecords):
            raise ReleaseRefusedError("request.invalid", "the transaction is not a disclosure")
        if not is_member_or_successor(peer, transaction.body.payer, context.state):
            raise ReleaseRefusedError("access.other_member", "only the reader's member can request a disclosure")
        return transaction

    async def _commit_and_release(self, peer: str, transaction: Transaction, room_bytes: int) -> DisclosureResponse:
        context = self._context
        state = self._pending_state()
        try:
            (event,) = simulate_transaction(context, state, transaction).events
        except ContractError as error:
            return self._explain_refusal(transaction, error.code)
        assert isinstance(event, RecordsDisclosed), "an accepted disclosure has this event"
        reader_key = _reader_key_of(transaction)
        expected = Disclosure(transaction.id, context.ledger.head.height + 1, reader_key, event)
        records = dict(zip(expected.accesses, event.records, strict=True))
        # The records are checked as if the ledger had their permits already.
        draft = StateOverlay(state)
        draft.apply(expected.permit_writes())
        has_allergy = any(require_record(state, each).category == "allergy" for each in event.records)
        is_full = len(records) == DISCLOSED_MAX
        is_emergency = self._is_emergency(event)
        joins_pages = len(records) > GROUPED_READS_MAX and not has_allergy and self._has_page_under_way()
        gathering = self._pages if is_full or joins_pages else self._short_lists
        with gathering.preparing():
            is_urgent = has_allergy or is_emergency
            opened = await self._releases.opener.open_records(peer, records, draft, room_bytes, is_urgent=is_urgent)
            if opened.withheld:
                return _unsigned_response(_withheld_records(opened, records))
            if not is_emergency and not (is_full and has_allergy):
                await gathering.wait(self._count_requested_by(reader_key))
        if transaction.body.chain_id == self.outage_log.chain_id:
            committed: Disclosure | None = await self.outage_log.trace_read(transaction)
        else:
            outcome = await self._releases.servings.commit_envelope(transaction.envelope)
            committed = load_disclosure(context.ledger, transaction.id)
            if committed is None:
                return self._explain_refusal(transaction, outcome.code)
        assert committed is not None, "the read has its trace"
        opened = await self._releases.opener.check_again(peer, opened, committed.permit_writes())
        return self._release(committed, records, opened)

    def _is_emergency(self, event: RecordsDisclosed) -> bool:
        """Readers cite their emergency only if nothing else permits the read."""
        state = self._context.state
        reader = PEOPLE.get(state, event.requester)
        if event.case is None and isinstance(reader, Practitioner) and CASE_COUNTS.get(state, event.patient):
            now_ms = self._context.now_ms()
            return PractitionerChartRights(state, event.requester, reader, event.patient, now_ms).is_emergency
        return event.case is not None

    def _has_page_under_way(self) -> bool:
        return any(len(each.arguments.records) == DISCLOSED_MAX for each in self._under_way.values())

    def _count_requested_by(self, reader_key: bytes) -> int:
        """Count the records that a reader waits for. A chart's only allergy belongs into the block of its results."""
        return sum(
            len(transaction.arguments.records)
            for transaction in self._under_way.values()
            if _reader_key_of(transaction) == reader_key
        )

    def _explain_refusal(self, transaction: Transaction, code: str) -> DisclosureResponse:
        """Name all records that the ledger refuses, because its outcome names only the first.

        Raises:
            ReleaseRefusedError: the refusal is not about single records.
        """
        # With too many provisions, this would be the very work that the ledger has refused to do.
        if not code.startswith("access."):
            withheld = self._refused_by_ledger(transaction)
            if withheld:
                return _unsigned_response(withheld)
        raise ReleaseRefusedError(code, refusal_of(code).words)

    def _refused_by_ledger(self, transaction: Transaction) -> tuple[WithheldRecord, ...]:
        payload: DiscloseRecords = transaction.arguments
        state = self._pending_state()
        key_owner = load_key_owner(state, _reader_key_of(transaction))
        if key_owner is None:
            return ()
        reader, _ = key_owner
        codes = predict_refused_reads(
            state,
            reader,
            payload.records,
            payload.purpose,
            time_ms=self._context.wall_ms(),
            load_facts=lambda _: None,
            emergency_id=payload.case,
        )
        return tuple(_withheld_record(record, code, refusal_of(code).words) for record, code in codes.items())

    def _release(
        self, committed: Disclosure, records: Mapping[bytes, bytes], opened: PreparedKeyReleases
    ) -> DisclosureResponse:
        reader = PEOPLE.get(self._context.state, committed.event.requester)
        assert reader is not None, "a disclosure is to a person who is registered"
        keys = [ready.data_key.key for ready in opened.ready.values()]
        return DisclosureResponse(
            height=committed.height,
            sealed_keys=seal_disclosed_keys(reader.sealing_key, keys, committed.transaction),
            contents=tuple(DisclosedContent(records[access], ready.data) for access, ready in opened.ready.items()),
            withheld=_withheld_records(opened, records),
        )


def _reader_key_of(disclosure: Transaction) -> bytes:
    """The reader signs first, and the holder second."""
    return disclosure.body.signers[0]


def _withheld_records(opened: PreparedKeyReleases, records: Mapping[bytes, bytes]) -> tuple[WithheldRecord, ...]:
    """``records`` has the record of each access id."""
    return tuple(_withheld_record(records[access], error.code, str(error)) for access, error in opened.withheld.items())


def _withheld_record(record: bytes, code: str, detail: str) -> WithheldRecord:
    return WithheldRecord(record, code, detail[:DETAIL_CHARACTERS_MAX])


def _unsigned_response(withheld: tuple[WithheldRecord, ...]) -> DisclosureResponse:
    """Nothing is disclosed. The reader may sign a new list without these records."""
    return DisclosureResponse(height=None, sealed_keys=b"", contents=(), withheld=withheld)
