"""Adds a record to the vault of the node's member, and finds a record that has moved to another id."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import IO, TypeVar
from urllib.parse import quote

from caretrace.answers.record import FiledRecord
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.receipts import Receipt
from caretrace.client.session import Session
from caretrace.keys.file_names import UNNAMED, FileName
from caretrace.operations.record import FILE_RECORDS
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import RecordAmended, RecordRegistered

T = TypeVar("T")


def upload_record_content(
    session: Session, file: IO[bytes], query: Mapping[str, object], file_name: FileName = UNNAMED
) -> FiledRecord:
    """Send a file's content to the node, with its description.

    Raises:
        CareTraceError: the node refuses it.
    """
    size_bytes = file.seek(0, os.SEEK_END)
    file.seek(0)
    name, media_type = FileName.cleaned(*file_name)
    headers = {"Content-Type": media_type} if media_type else {}
    if name:
        headers["Content-Disposition"] = f"attachment; filename*=UTF-8''{quote(name)}"
    return session.node.upload(FILE_RECORDS.path(), file, size_bytes, FiledRecord, headers, **query)


def upload_new_record(
    session: Session,
    file: IO[bytes],
    patient: str,
    categories: Sequence[str],
    labels: Sequence[str],
    days: str | None,
    file_name: FileName = UNNAMED,
    **more: object,
) -> FiledRecord:
    """Send a file's content as a new record of a patient.

    ``days`` is one day (YYYY-MM-DD), or the first and the last with a slash between them.

    Raises:
        CareTraceError: the node refuses it.
    """
    session.require_same_network()
    session.member_of(patient)  # For somebody who is not registered, the node would only name the missing right.
    about = {"patient": patient, "category": ",".join(categories), "sensitivity": tuple(labels), "date": days}
    return upload_record_content(session, file, about | more, file_name)


@dataclass(frozen=True)
class NewRecord:
    """A record that the ledger has registered. ``guesses`` describe the metadata that the node has inferred.

    ``duplicate_of`` is an earlier record of the patient with the same content.
    """

    id: str
    guesses: tuple[str, ...]
    receipt: Receipt
    duplicate_of: str | None = None


def describe_duplicate(record: str) -> str:
    """Return the notice that a new record repeats an earlier one."""
    return f"the chart now has this content twice: it is also {record}"


def new_record_from_receipt(receipt: Receipt, deposited: FiledRecord) -> NewRecord:
    """Return the record that a receipt registers.

    Raises:
        CareTraceError: it is another record than the node's response named.
    """
    made = {event.record for event in receipt.events_of(RecordRegistered)}
    made |= {event.record for event in receipt.events_of(RecordAmended)}
    if not deposited.record or {IdKind.RECORD.id(record) for record in made} != {deposited.record}:
        detail = f"the node's response is about another record, {deposited.record}"
        raise CareTraceError("node.bad_answer", detail, exit_code=Exit.UNVERIFIED)
    return NewRecord(deposited.record, tuple(deposited.guesses), receipt, deposited.duplicate_of or None)


def retry_with_new_record_id(record: str, work: Callable[[str], T]) -> tuple[T, str]:
    """Run ``work`` on a record. If its custodian has ingested it again, use the new id, and return a notice too."""
    try:
        return work(record), ""
    except CareTraceError as error:
        new = error.facts.get("moved_to") or ""
        if not IdKind.RECORD.is_id(new):
            raise
    # The ledger does not have the old id, so nothing proves this.
    return work(new), f"The node says that {record} was ingested again, and is now {new}."
