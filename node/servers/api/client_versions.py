"""Reads from a request which protocol version its client supports."""

from hashlib import sha256

from fastapi import Request

from caretrace.protocol.access import DISCLOSURES_SINCE, disclosures_subject
from caretrace.protocol.versions import FIRST_PROGRAMS, PROTOCOL_HEADER, named_version
from node.hospital.member.older_clients import OutdatedClientCounter
from node.hospital.member.threads import in_thread
from node.ledger.views.trail import find_disclosures
from node.servers.api.responses import ProblemError
from storage.ledger import Ledger


def record_client_version(counter: OutdatedClientCounter, request: Request, now_ms: int) -> None:
    """Count a write under the protocol version that its request names."""
    if not _is_other_software(request):
        counter.record_write(_caller(request), named_version(request.headers.get(PROTOCOL_HEADER, "")), now_ms)


async def refuse_old_client_erasure_proof(request: Request, ledger: Ledger, record: bytes) -> None:
    """Keep an older ``caretrace`` from making an erasure certificate that it would read as "nobody had read it".

    Raises:
        ProblemError: the record was disclosed, and the client is a release of ours that knows no disclosures.
    """
    if not _predates_disclosures(request):
        return
    if await in_thread(lambda: any(find_disclosures(ledger, record, 0)), reads_only=True):
        detail = "this client is too old to check this record's erasure certificate: it would omit SSO readers"
        hint = f"install CareTrace {FIRST_PROGRAMS[DISCLOSURES_SINCE]} or later; without --out, it lists all readers"
        raise ProblemError(409, "program.too_old", detail, hint=hint)


def client_would_miss_disclosures(request: Request, ledger: Ledger, patient: bytes) -> bool:
    """Tell whether the client would miss reads if it derived this patient's accesses from the trail's proof."""
    return _predates_disclosures(request) and any(ledger.trail(disclosures_subject(patient), limit=1))


def _predates_disclosures(request: Request) -> bool:
    named = request.headers.get(PROTOCOL_HEADER, "").partition(";")[0]  # The draft knew disclosures.
    return "user-agent" not in request.headers and 0 < named_version(named) < DISCLOSURES_SINCE


def _is_other_software(request: Request) -> bool:
    """Tell whether a request without a version comes from software that is not ours, which is not counted.

    No release of ``caretrace`` sends ``User-Agent``. Our pages run in browsers, which add ``Sec-Fetch-Site``.
    """
    headers = request.headers
    return PROTOCOL_HEADER not in headers and "user-agent" in headers and "sec-fetch-site" not in headers


def _caller(request: Request) -> str:
    """Return a short name for the person who signed a request; empty for callers on the node's own machine."""
    caller = request.scope.get("caller")
    return "" if caller is None else sha256(caller.did).hexdigest()[:16]
