"""``record get --study``: writes the de-identified view of a record, without names, identifiers or free text.

What the researcher gets depends on the custodian's response to a request for the record's key:

* It refuses with ``study.view_only``. Then it builds and signs the view, which the ledger's commitment does not cover.
* It releases the key, because the study and the patient have both chosen names. Then the record is written.
"""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import IO

from caretrace.answers.access import StudyView
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.fetching import retry_on_transient_errors
from caretrace.client.http import Json, from_hex
from caretrace.client.proven_state import fetch_proven_service_key, reporting_decryption_errors
from caretrace.client.reading import ContentDigest, StudyReadResult, Writable, decrypt_and_verify_record
from caretrace.client.receipts import Receipt
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.client.writing import await_commit
from caretrace.clinical.encrypted_extracts import DeidentifiedRecord, decrypt_signed_study_message
from caretrace.keys.private_file import write_private
from caretrace.operations.access import STUDY_VIEW
from caretrace.protocol.access import AccessPermitted, AccessServed
from caretrace.protocol.ids import IdKind
from caretrace.protocol.study import Ticket
from cli.encrypted_research import fetch_study_ticket_for_read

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
        self.fields = {"view": False, "checked_by": "ledger"}
        self.warning = _WITH_NAMES
        written = decrypt_and_verify_record(session.feedback, ciphertext, data_key, commitment, self.out)
        return StudyReadResult(served, written)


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
