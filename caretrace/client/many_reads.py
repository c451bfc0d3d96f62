"""Reads many records. Up to 64 of one patient at one hospital share a permit, a response and a confirmation.

Each record is still checked separately, as by ``read_record``. Before protocol version 2, each is also requested
separately. The ledger is not asked for records that it would refuse.

A *batch* has the steps of ``reading``: the ledger permits, the custodian serves the keys, and the reader confirms. A
record that a batch leaves without a result is then read by itself. So each record gets a reading or an error.
``node/web/js/records.js`` does the same for the web pages, with its own copy of ``_BY_ITSELF``.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from io import BytesIO
from itertools import groupby
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from caretrace.answers.access import ServedRead, ServedReads
from caretrace.answers.consent import ReadsCheck
from caretrace.answers.record import Record
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.fetching import fetch_ciphertext, open_resumable_download, retry_on_transient_errors
from caretrace.client.http import from_hex
from caretrace.client.lookup import call_operation, resolve_id_prefix
from caretrace.client.outage import is_in_outage
from caretrace.client.provisions import parse_purpose
from caretrace.client.reading import (
    ContentDigest,
    Reading,
    ReadRequest,
    Writable,
    build_unconfirmed_reading,
    complete_reading,
    decrypt_and_verify_record,
    fetch_record_commitment,
    read_record,
    require_creating_transaction_id,
    require_own_hospital_node,
    unwrap_record_key,
)
from caretrace.client.receipts import Receipt
from caretrace.client.sending import encode_transaction_body
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.client.writing import await_commit, commit
from caretrace.keys.did import encode_did
from caretrace.operations.access import READ_MANY
from caretrace.operations.consent import CHECK_READ
from caretrace.operations.record import RECORD, OneRecord
from caretrace.protocol.access import READS_MAX, AccessPermitted, AccessServed, ReceiveReads, RequestReads
from caretrace.protocol.codes import EMERGENCY_PURPOSE
from caretrace.protocol.ids import IdKind
from caretrace.protocol.transaction import sign_body, transaction_id

_READS_AT_ONCE = 6
"""The number of requests to run at once: fewer than a node answers at once for one person."""
_MANY_READS_SINCE = 2
"""The first protocol version in which one transaction can request several records."""
# Read these records one by one. Either the custodian lacks the record and another hospital may have a copy, or the
# patient has too many consents for one decision.
_BY_ITSELF = {"record.not_held", "record.damaged", "access.too_many"}


Result = Reading | CareTraceError


class RecordToRead(NamedTuple):
    """A record to be read. ``newest`` is its newest version, if that is another record."""

    record: str
    custodian: str
    newest: str = ""


class Readings(list[Reading]):
    """The records that were read, in the order in which they were named.

    Attributes:
        failed: the error of each other record, by its id. It is empty if all were read.
    """

    __slots__ = ("failed",)

    def __init__(self, readings: Iterable[Reading] = (), failed: dict[str, CareTraceError] | None = None) -> None:
        super().__init__(readings)
        self.failed = failed or {}


class BatchRecordReader:
    """Reads records of one patient, for one purpose."""

    def __init__(
        self,
        session: Session,
        key: Key,
        output_for: Callable[[str], Path | Writable],
        purpose: str,
        emergency_id: str | None = None,
    ) -> None:
        """Read as the owner of ``key``, who has opened the emergency. ``output_for`` says where a record goes."""
        self._session = session
        self._key = key
        self._place = output_for
        self._purpose = EMERGENCY_PURPOSE if emergency_id else purpose
        self._emergency_id = emergency_id

    def read(self, wanted: Sequence[RecordToRead]) -> Iterator[tuple[str, Result]]:
        """Read records, and yield the id of each with its reading or its error."""
        with ExitStack() as stack:
            threads = ThreadPoolExecutor(_READS_AT_ONCE)
            # Finish the reads that have started, because each permit may be the only one.
            stack.callback(threads.shutdown, cancel_futures=True)
            for batch in _batches(wanted):
                came = self._refused(batch)
                permitted = [each for each in batch if each.record not in came]
                in_outage = self._emergency_id and is_in_outage(self._session)
                if permitted and self._session.status.protocol.version >= _MANY_READS_SINCE and not in_outage:
                    came |= self._read_together(permitted, threads)
                yield from came.items()
                left = [each.record for each in batch if each.record not in came]
                yield from zip(left, threads.map(self._read_one, left), strict=True)

    def _refused(self, batch: Sequence[RecordToRead]) -> dict[str, Result]:
        """Return the results of the records that the ledger would refuse. Many refusals would block permitted reads."""
        records = [each.record for each in batch]
        reader = encode_did(self._key.did)
        request = {"requester": reader, "records": records, "purpose": self._purpose, "case": self._emergency_id or ""}
        try:
            checked = self._session.node.post(CHECK_READ.path(), request, ReadsCheck)
        except CareTraceError as error:
            return dict.fromkeys(records, _failed(error))
        return {each.record: CareTraceError(each.code, each.message, hint=each.hint) for each in checked.refused}

    def _read_one(self, record: str) -> Result:
        purpose = None if self._emergency_id else self._purpose
        request = ReadRequest(record=record, purpose=purpose, case=self._emergency_id, out=self._place(record))
        try:
            return read_record(self._session, self._key, request)
        except CareTraceError as error:
            return _failed(error)

    def _read_together(self, batch: Sequence[RecordToRead], threads: ThreadPoolExecutor) -> dict[str, Result]:
        """Read records of one custodian together. Leave out those that must be read one by one."""
        session = self._session
        secrets = self._session.open(self._key)
        require_own_hospital_node(session, self._key)
        started = time.monotonic()
        newest = {each.record: each.newest for each in batch}
        try:
            asked, response = self._ask(batch, secrets["signing"])
            permits = {IdKind.ACCESS.id(event.access): event for event in asked.events_of(AccessPermitted)}
            answered = time.monotonic()
            served = dict[bytes, Receipt]()
            for transaction in {read.served for read in response.reads}:
                committed = await_commit(session, transaction, answered)
                served |= {event.access: committed for event in committed.events_of(AccessServed)}
        except CareTraceError as error:
            return {} if error.code in _BY_ITSELF else {each.record: _failed(error) for each in batch}

        def open_one(read: ServedRead) -> Result:
            permit = permits.get(read.access)
            if permit is None or permit.access not in served or IdKind.RECORD.id(permit.record) != read.record:
                raise CareTraceError("node.bad_answer", "the response is for another permit", exit_code=Exit.UNVERIFIED)
            try:
                written, data_key = self._open(read, permit, secrets["sealing"])
            except CareTraceError as error:
                error.facts |= {"access": read.access}
                return _failed(error)
            reading = build_unconfirmed_reading(permit, asked, served[permit.access], written, started)
            reading = complete_reading(session.feedback, reading, data_key, read.details or None)
            return replace(reading, newest=newest.get(read.record) or read.record)

        # Attack: a node lists a record twice, so that its content is written twice.
        reads = {read.record: read for read in response.reads}
        came = dict(zip(reads, threads.map(open_one, reads.values()), strict=True))
        came |= self._confirmed([each for each in came.values() if isinstance(each, Reading)], secrets)
        refused = [each for each in response.refused if each.code not in _BY_ITSELF]
        return came | {each.record: CareTraceError(each.code, each.message, hint=each.hint) for each in refused}

    def _confirmed(self, readings: Sequence[Reading], secrets: Mapping[str, bytes]) -> dict[str, Reading]:
        """Confirm on the ledger that the records were received. The reader has them also if that fails."""
        if not readings:
            return {}
        call = ReceiveReads(tuple(IdKind.ACCESS.parse(each.access) for each in readings))
        try:
            received = commit(self._session, self._key, secrets, "access.received/2", call)
        except CareTraceError as error:
            return {each.record: replace(each, not_confirmed=_failed(error).code) for each in readings}
        return {each.record: replace(each, received=received) for each in readings}

    def _ask(self, batch: Sequence[RecordToRead], seed: bytes) -> tuple[Receipt, ServedReads]:
        """Request one permit, and have the custodian release the keys of the records that it covers."""
        session = self._session
        records = tuple(IdKind.RECORD.parse(each.record) for each in batch)
        emergency_id = IdKind.CASE.parse(self._emergency_id) if self._emergency_id else None
        payer = session.member_of(encode_did(self._key.did))
        arguments = RequestReads(records, self._purpose, emergency_id)
        body = encode_transaction_body(session, payer, [self._key.signing_key], "access.request/2", arguments)
        envelope = [body, [sign_body(body, seed)]]
        transaction = transaction_id(body).hex()
        started = time.monotonic()
        try:
            # Sending the same envelope again returns the same permit.
            response = retry_on_transient_errors(
                lambda: session.node.post_msgpack(
                    READ_MANY.path(), envelope, ServedReads, contents="true", details="true"
                ),
                session.timeout_s,
            )
        except CareTraceError as error:
            if error.transaction != transaction:
                raise
            # Check the node's response against the receipt.
            await_commit(session, transaction, started)
            raise
        return await_commit(session, transaction, started), response

    def _open(self, read: ServedRead, permit: AccessPermitted, sealing_secret: bytes) -> tuple[ContentDigest, bytes]:
        """Check and write a record. Return what was written, and its data key."""
        session = self._session
        out = self._place(read.record)
        commitment = fetch_record_commitment(
            session, require_creating_transaction_id(read.registered, read.record), read.record
        )
        wrapped_key = from_hex(read.sealed_key)
        data_key = unwrap_record_key(session, sealing_secret, wrapped_key, permit, commitment, self._key)
        if read.content is not None:
            done = decrypt_and_verify_record(session.feedback, BytesIO(read.content), data_key, commitment, out)
        else:
            with open_resumable_download(read.record, out if isinstance(out, Path) else None) as ciphertext:
                fetch_ciphertext(session.node, read.access, ciphertext, session.timeout_s)
                done = decrypt_and_verify_record(session.feedback, ciphertext, data_key, commitment, out)
        return done, data_key


def read_into_memory(
    session: Session, key: Key, records: Sequence[Record | str], purpose_code: str | None, emergency_id: str | None
) -> Readings:
    """Read records of any patients, each once. Patients need no purpose for their own.

    Raises:
        CareTraceError: there is no reason or two, or an id is malformed or ambiguous.
    """
    ids = [
        each.record if isinstance(each, Record) else resolve_id_prefix(session, IdKind.RECORD, each) for each in records
    ]
    known = {each.record: each for each in records if isinstance(each, Record)}
    results = dict[str, Result]()
    for record in dict.fromkeys(each for each in ids if each not in known):
        try:
            known[record] = call_operation(session, RECORD, OneRecord(record))[0]
        except CareTraceError as error:
            results[record] = _failed(error)
    if (
        purpose_code is None
        and emergency_id is None
        and all(each.patient == encode_did(key.did) for each in known.values())
    ):
        # HL7's purpose "patient requested".
        purpose_code = "PATRQT"
    if (purpose_code is None) is (emergency_id is None):
        raise usage_error("give one of purpose= and case=", 'for example purpose="TREAT"')
    contents = {record: BytesIO() for record in known}
    reason = (
        (parse_purpose(purpose_code), None)
        if purpose_code is not None
        else ("", resolve_id_prefix(session, IdKind.CASE, emergency_id or ""))
    )
    reads = BatchRecordReader(session, key, contents.__getitem__, *reason)
    for patient in dict.fromkeys(each.patient for each in known.values()):
        own = (each for each in known.values() if each.patient == patient)
        results.update(reads.read([RecordToRead(each.record, each.custodian, each.newest) for each in own]))
    # Attack: a node leaves a record out of its response. ``read`` then requests it by itself, so each has a result.
    ordered = {record: results[record] for record in ids}
    return Readings(
        (
            replace(each, content=contents[name].getvalue())
            for name, each in ordered.items()
            if isinstance(each, Reading)
        ),
        {name: each for name, each in ordered.items() if isinstance(each, CareTraceError)},
    )


def _batches(wanted: Sequence[RecordToRead]) -> Iterator[Sequence[RecordToRead]]:
    """Yield the records that one transaction can request: they have the same custodian."""
    by_custodian = attrgetter("custodian")
    for _, group in groupby(sorted(wanted, key=by_custodian), by_custodian):
        records = list(group)
        for start in range(0, len(records), READS_MAX):
            yield records[start : start + READS_MAX]


def _failed(error: CareTraceError) -> CareTraceError:
    """Return an error as the result of a record. Ctrl-C ends all reads."""
    if error.exit_code is Exit.INTERRUPTED:
        raise error
    return error
