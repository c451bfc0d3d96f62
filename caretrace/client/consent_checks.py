"""Asks whether somebody could read a record now. Nothing is written to the ledger."""

from dataclasses import dataclass
from datetime import datetime

from caretrace.client.behind import known_until
from caretrace.client.lookup import call_operation, resolve_id_prefix
from caretrace.client.names import find_reader
from caretrace.client.provisions import parse_purpose
from caretrace.client.session import Session
from caretrace.operations.consent import CHECK_READ, Check
from caretrace.protocol.ids import IdKind


@dataclass(frozen=True, kw_only=True)
class ConsentCheck:
    """What the node says about a read. It counts as true only if the read ``is_permitted``.

    Attributes:
        code: ``ok``, or the code of the refusal.
        may_refuse: the record holders that know more than this node, and can be stricter.
        consent, because: which consent decides, and why. Only the patient gets them.
        known_until: the node may lack changes after this time. None if it is up to date, as far as it knows.
    """

    is_permitted: bool
    code: str
    may_refuse: tuple[str, ...]
    consent: str | None
    because: str | None
    known_until: datetime | None = None

    def __bool__(self) -> bool:
        return self.is_permitted


def check_read(session: Session, record: str, reader: str, purpose: str, asker: str) -> ConsentCheck:
    """Check one read. ``asker`` is a DID, or empty for the operator."""
    request = Check(
        requester=find_reader(session, reader),
        record=resolve_id_prefix(session, IdKind.RECORD, record),
        purpose=parse_purpose(purpose),
        asker=asker,
    )
    checked, _ = call_operation(session, CHECK_READ, request)
    return ConsentCheck(
        is_permitted=checked.decision == "permit",
        code=checked.code,
        may_refuse=tuple(checked.may_refuse or ()),
        consent=checked.consent or None,
        because=checked.because or None,
        known_until=known_until(session),
    )
