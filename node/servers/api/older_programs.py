"""Keeps the commands of releases 0.5.0 to 0.7.0, which cannot decode a disclosure, from omitting its reader.

With ``--prove`` and in an export, they take a patient's accesses from the trail's proof, and ask the node only for the
rest. So the node adds what they miss. They say of each such transaction that they have checked only its hash.
"""

from collections.abc import Iterable

from fastapi import Request
from msgspec import UNSET
from msgspec.structs import asdict

from caretrace.answers.access_log import LedgerLook
from caretrace.answers.fields import Hex, Omittable
from caretrace.protocol.access import DISCLOSURES_SINCE
from caretrace.protocol.ids import IdKind
from caretrace.protocol.versions import FIRST_PROGRAMS, FORM, PROTOCOL_HEADER, named_version
from node.hospital.access_log.entries import Line
from node.hospital.member.threads import in_thread
from node.ledger.contracts.entries import ACCESSES
from node.ledger.views.trail import find_disclosures
from node.servers.api.authorization import VIEWER_HEADER
from node.servers.api.responses import ProblemError
from storage.ledger import Ledger

_INSTALL = f"install CareTrace {FIRST_PROGRAMS[DISCLOSURES_SINCE]} or later"


class UnverifiedLook(LedgerLook, kw_only=True, tag="ledger"):
    """An access that the client cannot derive from its proof.

    ``receipt line`` of 0.6.0 needs a ``line`` in each entry. Clients do not count an entry that has ``same_as``.
    """

    line: str = ""
    same_as: Omittable[Hex] = UNSET


def client_may_miss_disclosures(request: Request, trails: str) -> bool:
    """Tell whether an older command may fill in an access history from a proof.

    ``audit patient --prove`` asks for ``none`` of the trails, and an export for the ``linked`` ones.
    """
    return _skips_disclosures(request) and (trails == "none" or (trails == "linked" and _may_be_export(request)))


def to_unverified_look(access: LedgerLook, *, is_for_export: bool) -> UnverifiedLook:
    """Return an access in the form that older commands and their verifiers accept beside a proof."""
    shown = UnverifiedLook(**asdict(access))
    shown.detail = shown.detail or "reported by the node; this program has not verified it"
    if is_for_export:
        # Their verifiers reject an entry that names the patient and is not in trail.json.
        # The caller may also be `audit patient --whole-ledger`, which has this access already.
        shown.patient = None
        shown.same_as = access.transaction
    return shown


async def refuse_old_client_repeats(request: Request, ledger: Ledger, repeats: Iterable[Line]) -> None:
    """Keep a file out of an older export for which its verifier would reject the whole export.

    The command reports this refusal, and goes on. Its access history has the same entries, with their proof.

    Raises:
        ProblemError: a key was released again under a disclosure, whose permit that verifier cannot find.
    """
    if not (_skips_disclosures(request) and _may_be_export(request)):
        return
    accesses = (IdKind.ACCESS.parse(each.what.partition(" ")[2]) for each in repeats)
    if await in_thread(lambda: any(ACCESSES.get(ledger.state, each) is None for each in accesses), reads_only=True):
        detail = "this program is too old to check those of SSO readers. looks.txt and --looks list them all"
        raise ProblemError(409, "program.too_old", detail, hint=f"leave out --whole-ledger, or {_INSTALL}")


async def refuse_old_client_erasure_proof(request: Request, ledger: Ledger, record: bytes) -> None:
    """Keep an older ``caretrace`` from making an erasure certificate that it would read as "nobody had read it".

    Raises:
        ProblemError: the record was disclosed, and the client is a release of ours that knows no disclosures.
    """
    if not 0 < _program_version(request) < DISCLOSURES_SINCE:
        return
    if await in_thread(lambda: any(find_disclosures(ledger, record, 0)), reads_only=True):
        detail = "this client is too old to check this record's erasure certificate: it would omit SSO readers"
        raise ProblemError(409, "program.too_old", detail, hint=f"{_INSTALL}; without --out, it lists all readers")


def _skips_disclosures(request: Request) -> bool:
    """Tell whether the client accepts a proof with a disclosure that it cannot decode. Release 0.5.0 rejects it."""
    # ``FORM`` is the last protocol version that changed the form of proofs. It is the newest that 0.5.0 knows.
    return FORM < _program_version(request) < DISCLOSURES_SINCE


def _may_be_export(request: Request) -> bool:
    """An export names no viewer. ``audit patient`` names one, except with ``--whole-ledger``."""
    return VIEWER_HEADER not in request.headers


def _program_version(request: Request) -> int:
    """Return the protocol version that a ``caretrace`` names; 0 for other software, which sends ``User-Agent``."""
    named = request.headers.get(PROTOCOL_HEADER, "").partition(";")[0]  # The draft knew disclosures.
    return 0 if "user-agent" in request.headers else named_version(named)
