"""The certificate of a record's erasure: one file that proves what each holder answered, without a node."""

from collections.abc import Container, Iterable
from typing import Annotated, Literal

import msgspec

from caretrace.protocol.access import AccessServed, RecordsDisclosed
from caretrace.protocol.block import single_events
from caretrace.protocol.codec import Bytes32, Code, DecodeError, Form, MemberName, Uint, Value, encode
from caretrace.protocol.declaring import Key, Table
from caretrace.protocol.epochs import Epochs
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.members import MemberChanged
from caretrace.protocol.receipt import (
    RECEIPT_BYTES_MAX,
    STATE_RECEIPT_BYTES_MAX,
    Proven,
    ReceiptError,
    StateProven,
    verify_receipt,
    verify_state_receipt,
)
from caretrace.protocol.record import ErasureRequested, RecordDestroyed, RecordRetained

CERTIFICATE_VERSION = 0
VERSION_WITH_DISCLOSURES = 1
"""Releases up to 0.7.0 would skip the reader of a disclosure. They refuse this version instead."""
RECEIPTS_MAX = 1024
CERTIFICATE_BYTES_MAX = 32 << 20

# "requested": a holder can still answer. "complete": each has destroyed its key, or has named a law that makes it keep
# the record. "incomplete": those that have not answered were removed from the network.
ErasureStatus = Literal["requested", "incomplete", "complete"]

# The struct's tag in MessagePack. It follows the one byte that begins the array.
_BEGINS = b"\xa7erasure"


class Holder(Value, frozen=True):
    """A member with the data key: why and until when it must keep the key, or when it destroyed it.

    ``transaction`` is the one with which the member last said so.
    """

    member: MemberName
    basis: Code | None = None
    until_s: Uint | None = None
    destroyed_ms: Uint | None = None
    transaction: Bytes32 | None = None

    @property
    def is_missing(self) -> bool:
        """Whether it has neither destroyed its key nor named a law that forbids this."""
        return self.destroyed_ms is None and self.basis is None


class HoldersEntry(Value, frozen=True):
    """The present and former holders of a record, the custodian first, and the request for its erasure."""

    holders: tuple[Holder, ...]
    requested_ms: Uint | None
    transaction: Bytes32 | None

    def status(self, removed: Container[str] = ()) -> ErasureStatus | None:
        """Return the status of the requested erasure, or None if it was not requested.

        It stays incomplete if the only members that have not answered were ``removed`` from the network. Their
        signatures no longer count, and nobody knows what they did with the key.
        """
        if self.requested_ms is None:
            return None
        missing = [holder.member for holder in self.holders if holder.is_missing]
        if not missing:
            return "complete"
        return "incomplete" if all(member in removed for member in missing) else "requested"


_ENTRY: Form[HoldersEntry] = Form(HoldersEntry, 64 * 1024)


HOLDERS = Table(
    Key("holders").by_id("record"),
    HoldersEntry,
    "The members that hold a record, if it is more than its custodian or its erasure was requested",
)


class ErasureCertificate(Value, frozen=True, tag="erasure"):
    """The state receipt that names the holders of a record, and the receipts of their answers."""

    version: Uint
    record: Bytes32
    holders: Annotated[bytes, msgspec.Meta(max_length=STATE_RECEIPT_BYTES_MAX)]
    receipts: Annotated[
        tuple[Annotated[bytes, msgspec.Meta(max_length=RECEIPT_BYTES_MAX)], ...], msgspec.Meta(max_length=RECEIPTS_MAX)
    ]


_CERTIFICATE: Form[ErasureCertificate] = Form(ErasureCertificate, CERTIFICATE_BYTES_MAX)


class ErasureProven(msgspec.Struct, frozen=True):
    """What a valid certificate proves, as it stood after the block of ``state``.

    ``removals`` are of holders that were removed from the network before they had answered, by name.
    """

    record: bytes
    entry: HoldersEntry
    state: StateProven
    readings: tuple[tuple[AccessServed, Proven], ...]
    removals: dict[str, Proven]


def is_erasure_certificate(data: bytes) -> bool:
    """Tell from the first bytes whether a file is the certificate of an erasure."""
    return data[1 : 1 + len(_BEGINS)] == _BEGINS


def build_erasure_certificate(
    record: bytes, holders: bytes, receipts: tuple[bytes, ...], genesis: Genesis, epochs: Epochs | None = None
) -> bytes:
    """Return a verified certificate, in the oldest version whose verifiers show all of its readers.

    Raises:
        ReceiptError: the receipts do not prove the erasure.
    """
    proven = verify_erasure(encode(ErasureCertificate(CERTIFICATE_VERSION, record, holders, receipts)), genesis, epochs)
    is_disclosed = any(isinstance(receipt.outcome.events[0], RecordsDisclosed) for _, receipt in proven.readings)
    version = VERSION_WITH_DISCLOSURES if is_disclosed else CERTIFICATE_VERSION
    return encode(ErasureCertificate(version, record, holders, receipts))


def verify_erasure(data: bytes, genesis: Genesis, epochs: Epochs | None = None) -> ErasureProven:
    """Verify a certificate: the holders, the patient's request, each member's signed answer, and each read.

    Raises:
        ReceiptError: names the step that failed. Then do not trust anything in the certificate.
    """
    try:
        certificate = _CERTIFICATE.decode(data)
        if certificate.version not in (CERTIFICATE_VERSION, VERSION_WITH_DISCLOSURES):
            raise ReceiptError(f"certificate version {certificate.version} is not known here")
        state = verify_state_receipt(certificate.holders, genesis, epochs)
        if state.key != HOLDERS.key(certificate.record) or state.value is None:
            raise ReceiptError("it does not show who holds this record")
        entry = _ENTRY.decode(state.value)
    except DecodeError as error:
        raise ReceiptError(str(error)) from None
    proven = [verify_receipt(receipt, genesis, epochs) for receipt in certificate.receipts]
    if unknown := [name for each in proven for name in each.unknown]:
        raise ReceiptError(f"it may name readers that only a newer CareTrace can show: {unknown[0]!a}")
    _check_said(certificate.record, entry, proven)
    readings = tuple((event, each) for each in proven for event in _readings(certificate.record, each))
    return ErasureProven(certificate.record, entry, state, readings, _removals(entry, state, proven))


def _readings(record: bytes, proven: Proven) -> Iterable[AccessServed]:
    events = single_events(proven.outcome)
    return (event for event in events if isinstance(event, AccessServed) and event.record == record)


def _removals(entry: HoldersEntry, state: StateProven, proven: Iterable[Proven]) -> dict[str, Proven]:
    missing = {holder.member for holder in entry.holders if holder.is_missing}
    return {
        event.member: each
        for each in proven
        # Attack: combine an old list of holders with a later removal. The member may have answered in between.
        if each.header.height <= state.header.height
        for event in each.outcome.events
        if isinstance(event, MemberChanged) and not event.roles and event.member in missing
    }


def _check_said(record: bytes, entry: HoldersEntry, proven: Iterable[Proven]) -> None:
    if entry.transaction is None:
        raise ReceiptError("the patient has not asked for the erasure of this record")
    said = {each.transaction.id: each.outcome.events for each in proven}
    asked = said.get(entry.transaction, ())
    if not any(isinstance(event, ErasureRequested) and event.record == record for event in asked):
        raise ReceiptError("the certificate lacks the receipt of the patient's erasure request")
    for holder in entry.holders:
        told = said.get(holder.transaction, ()) if holder.transaction else ()
        answers = (event for event in told if isinstance(event, RecordDestroyed | RecordRetained))
        # The proved entry names this transaction as the holder's answer. The holder's successor may have signed it.
        is_proven = any(event.record == record for event in answers)
        if not holder.is_missing and not is_proven:
            raise ReceiptError(f"the certificate lacks the receipt of what {holder.member} answered")
