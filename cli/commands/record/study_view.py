"""``record get --study``: writes the de-identified view of a record, without names, identifiers or free text.

What the researcher gets depends on the custodian's response to a request for the record's key:

* It refuses with ``study.view_only``. Then it builds and signs the view, which the ledger's commitment does not cover.
* It releases the key, from protocol version ``EXPORT_SINCE`` on. Then names are permitted, and the record is written.
* It releases the key before that version. Then this command decrypts the record in memory, and builds the view.
"""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from typing import IO

from caretrace.answers.access import StudyView
from caretrace.client.errors import CareTraceError, Exit, hint_for
from caretrace.client.fetching import retry_on_transient_errors
from caretrace.client.http import Json, from_hex
from caretrace.client.proven_state import fetch_proven_service_key, reporting_decryption_errors
from caretrace.client.reading import ContentDigest, StudyReadResult, Writable, decrypt_and_verify_record
from caretrace.client.receipts import Receipt
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.client.writing import await_commit
from caretrace.clinical.encrypted_extracts import DeidentifiedRecord, decrypt_signed_study_message
from caretrace.clinical.extracts import values_at_paths
from caretrace.keys.encryption import BlobError, decrypt_stream
from caretrace.keys.private_file import write_private
from caretrace.operations.access import STUDY_VIEW
from caretrace.protocol.access import AccessPermitted, AccessServed
from caretrace.protocol.ids import IdKind
from caretrace.protocol.study import EXPORT_SINCE, Ticket
from cli.encrypted_research import fetch_study_ticket_for_read
from node.hospital.research.deidentify import RECORD_BYTES_MAX, Deidentifier, parse_source_resource

_BUILT_HERE = (
    "warning: the custodian runs CareTrace 0.5.0 or older, and sent the whole record. This command has removed names, "
    "identifiers and free text, and has stored nothing else. Ask the custodian to upgrade."
)
_WITH_NAMES = (
    "This is the stored record, with its patient's name: the study's plan and the patient's consent permit it."
)


@dataclass
class StudyExtractReader:
    """Reads a record for a study into ``out``. Then ``fields`` and ``warning`` say what the researcher got."""

    session: Session
    key: Key
    out: Path | Writable
    fields: Json = field(default_factory=dict)
    warning: str = ""

    def ticket(self, record: str, study: str) -> Ticket | None:
        """Return the ticket that the read needs, if it needs one."""
        return fetch_study_ticket_for_read(self.session, self.key, record, study)

    def read(
        self,
        permitted: AccessPermitted,
        commitment: bytes,
        fetch_with_key: Callable[[], tuple[Receipt, bytes]],
        ciphertext: IO[bytes],
    ) -> StudyReadResult:
        """Write the view of a record. ``fetch_with_key`` reads as for any other purpose.

        Raises:
            CareTraceError: refused, the record has no view, or a proof does not verify.
        """
        session = self.session
        try:
            served, data_key = fetch_with_key()
        except CareTraceError as error:
            if error.code != "study.view_only":
                raise
            served, view = _fetch_view(session, session.open(self.key), permitted, commitment)
            self.fields = {"view": True, "checked_by": "custodian"}
            return StudyReadResult(served, _write(view, self.out))
        # From this version on, a custodian releases the key only if the study and the patient have both chosen names.
        if session.status.protocol.version >= EXPORT_SINCE:
            self.fields = {"view": False, "checked_by": "ledger"}
            self.warning = _WITH_NAMES
            return StudyReadResult(
                served, decrypt_and_verify_record(session.feedback, ciphertext, data_key, commitment, self.out)
            )
        self.fields = {"view": True, "checked_by": "ledger"}
        self.warning = _BUILT_HERE
        return StudyReadResult(served, _write(_build_view(ciphertext, data_key, permitted, commitment), self.out))


def _write(view: bytes, out: Path | Writable) -> ContentDigest:
    if isinstance(out, Path):
        write_private(out, view, replace=True)
    else:
        out.write(view)
    return ContentDigest(len(view), sha256(view).hexdigest())


def _fetch_view(
    session: Session, secrets: Mapping[str, bytes], permitted: AccessPermitted, commitment: bytes
) -> tuple[Receipt, bytes]:
    """Have a holder serve a study's permit. Return the proof of that, and the view that the holder has signed."""
    path = STUDY_VIEW.path(access=IdKind.ACCESS.id(permitted.access))
    handed = retry_on_transient_errors(lambda: session.node.post(path, {}, StudyView), session.timeout_s)
    served = await_commit(session, from_hex(handed.served).hex(), time.monotonic())
    event = served.event(AccessServed)
    signers = (
        fetch_proven_service_key(session, each) for each in dict.fromkeys((event.custodian, permitted.custodian))
    )
    with reporting_decryption_errors():
        sealed = from_hex(handed.sealed)
        view = decrypt_signed_study_message(
            secrets["sealing"], signers, session.genesis.chain_id, permitted.access, sealed, DeidentifiedRecord
        )
    if (event.access, view.commitment) != (permitted.access, commitment):
        raise CareTraceError("node.bad_answer", "the response is for another permit", exit_code=Exit.UNVERIFIED)
    return served, view.content


def _build_view(ciphertext: IO[bytes], data_key: bytes, permitted: AccessPermitted, commitment: bytes) -> bytes:
    """Decrypt a record in memory, and return its view. Custodians of 0.5.0 and older build none."""
    ciphertext.seek(0)
    sealed = ciphertext.read(RECORD_BYTES_MAX + 1)
    source = {}
    try:
        if len(sealed) <= RECORD_BYTES_MAX:
            source = parse_source_resource(b"".join(decrypt_stream(data_key, [sealed], commitment)))
    except BlobError as error:
        raise CareTraceError(error.code, f"{error}; nothing was written", exit_code=Exit.UNVERIFIED) from None
    numbers = map(str, values_at_paths(source, "subject.identifier.value", "patient.identifier.value"))
    deidentifier = Deidentifier(permitted.access, "year", datetime.now(UTC).date(), numbers)
    view = deidentifier.single_view(permitted.record, source)
    if view is None:
        detail = f"studies do not get {', '.join(deidentifier.left_out)}"
        raise CareTraceError("study.no_view", detail, hint=hint_for("study.no_view"))
    return view
