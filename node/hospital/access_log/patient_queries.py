"""Serves a patient's access log entries and their proofs, from this member and from others.

Another member responds only if the patient or a delegate has signed a pass for the requesting member. So no hospital
learns by itself who has accessed a patient's data in another one.

A *pass* is the text ``PATIENT.SIGNER.UNTIL.SIGNATURE``, with two DIDs and a time in seconds. An *unclaimed* chart was
registered without a key. A patient's own pass also opens the unclaimed charts that this member has matched with hers.
"""

import logging
from collections.abc import Sequence
from functools import partial
from typing import Annotated, Any, Literal, NamedTuple

import msgspec

from caretrace.answers.access_log import SourceDays
from caretrace.keys.did import DidError, encode_did, is_did, parse_did
from caretrace.protocol.codec import Bytes32, DecodeError, Uint, encode
from caretrace.protocol.own_log import log_fetch_grant_signing_bytes
from caretrace.protocol.signatures import SignatureError, verify_signature
from node.hospital.access_log.checkpoints import (
    AccessLog,
)
from node.hospital.access_log.days import Zone
from node.hospital.access_log.entries import (
    PROGRAM,
    Line,
    LogEntryMasker,
    LogPage,
)
from node.hospital.access_log.store import END_MS, StoredLogEntry
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.peer_service import RAW, MessageCodec, PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.person import person_of
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import PEOPLE
from node.ledger.contracts.signers import is_unclaimed_patient, may_read_as_patient_or_delegate
from node.ledger.views.people import registration_time_ms

log = logging.getLogger("caretrace.own_log")


LINES_TIMEOUT_S = 3.0
PROOFS_TIMEOUT_S = 20.0
PASS_S_MAX = 2 * 3600
PAGE_LINES_MAX = 1000
MATCHES_MAX = 64
SAME_TIME_LINES_MAX = 10_000
ANSWER_BYTES_MAX = 7 << 20

# What patients see of the staff: name and role, only the role, or neither.
Names = Literal["name", "role", "withheld"]
_Ms = Annotated[int, msgspec.Meta(ge=0, le=END_MS)]
_Short = Annotated[str, msgspec.Meta(max_length=16)]


class StaffNameDisclosurePolicy(NamedTuple):
    """What a hospital tells patients about its staff, and why it withholds the rest."""

    names: Names = "name"
    reason: str = ""


class EntriesQuery(msgspec.Struct, frozen=True, tag="lines"):
    """Requests about ``limit`` entries, from ``from_ms`` and before ``until_ms``. See ``EntriesResponse``."""

    from_ms: _Ms
    until_ms: _Ms
    limit: Annotated[int, msgspec.Meta(ge=1, le=PAGE_LINES_MAX)]


class LogPageQuery(msgspec.Struct, frozen=True, tag="seals"):
    """Asks for a ``LogPage`` of one of the patient's ids."""

    log: _Short
    seal: _Ms | None


class EntryProofQuery(msgspec.Struct, frozen=True, tag="proof"):
    """Asks for the encoded proof of one entry."""

    line: _Short


Query = EntriesQuery | LogPageQuery | EntryProofQuery


class DisclosedEntry(msgspec.Struct, frozen=True, array_like=True):
    """A masked entry, with the name and the role as far as the hospital tells them."""

    log: _Short
    line: Line
    seal: Uint | None
    name: str | None
    role: str


class EntriesResponse(msgspec.Struct, frozen=True, kw_only=True):
    """A patient's newest entries at one member. It never ends between two entries of the same time.

    Attributes:
        period: the times of the first and the last entry that the member's systems have sent about any patient.
        knows_number: whether the member knows an MRN of this patient.
        logs: the short names of the patient's ids that have entries.
        sources: the days that each of the member's systems has delivered.
        matches: the unclaimed charts that the member has matched with this one.
        chart: the matched chart that was asked for.
        has_loss: whether the log may have lost entries since the period began.
    """

    lines: tuple[DisclosedEntry, ...]
    has_more: bool
    period: tuple[Uint, Uint] | None
    knows_number: bool
    logs: tuple[_Short, ...]
    names: Names
    reason: str
    sources: Annotated[list[SourceDays], msgspec.Meta(max_length=1000)] = []
    matches: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=MATCHES_MAX)] = ()
    chart: Bytes32 | None = None
    has_loss: bool = False


class _Request(msgspec.Struct, frozen=True):
    signed_pass: Annotated[str, msgspec.Meta(max_length=512)]
    height: Uint
    query: Query
    chart: Bytes32 | None = None


def _decode(data: bytes, form: Any = Any) -> Any:
    """Decode a message of this service. Its structs are maps, so that later releases can add fields."""
    try:
        return msgspec.msgpack.decode(data, type=form)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError("bytes.malformed", type(error).__name__) from None


LOG_SERVICE: PeerRpcMethod[_Request, bytes] = PeerRpcMethod(
    "custody.log",
    MessageCodec(partial(_decode, form=_Request), msgspec.msgpack.encode),
    RAW,
    PROOFS_TIMEOUT_S,
    logger=log.name,
)


class PeerLogUnavailableError(Exception):
    """Another member did not answer, refused the pass, or cannot read its log."""

    code = "log.unavailable"


def is_patients_own_pass(signed_pass: str) -> bool:
    """Tell whether the patient herself has signed a valid pass, and not a delegate."""
    patient, signer, *_ = signed_pass.split(".")
    return patient == signer


class PatientLogService:
    """Serves one patient's entries and proofs, from this member's access log and from those of other members."""

    def __init__(
        self,
        context: MemberContext,
        access_log: AccessLog,
        policy: StaffNameDisclosurePolicy,
        mrns: MrnIndex,
        relations: ChartRelationStore,
        zone: Zone = None,
    ) -> None:
        """Tell patients as much about the staff as ``policy`` says."""
        self._context = context
        self._log = access_log
        self.policy = policy
        self._mrns = mrns
        self._relations = relations
        self._zone = zone

    def patient_of(self, signed_pass: str, member: str) -> bytes | None:
        """Return the patient whose entries a member may fetch with a pass; None if the pass is not valid for it now."""
        if (named := self.verify_pass(signed_pass, member)) is None:
            return None
        patient, signer = named
        now_s = self._context.wall_ms() // 1000
        return patient if may_read_as_patient_or_delegate(self._context.state, patient, signer, now_s) else None

    def verify_pass(self, signed_pass: str, member: str) -> tuple[bytes, bytes] | None:
        """Return the patient and the signer of a current pass for a member, whatever the signer may do; or None."""
        try:
            patient_did, signer_did, until, signature = signed_pass.split(".")
            patient = parse_did(patient_did)
            signer = parse_did(signer_did)
            now_s = self._context.wall_ms() // 1000
            person = PEOPLE.get(self._context.state, signer)
            if person is None or not now_s <= int(until) <= now_s + PASS_S_MAX:
                return None
            message = log_fetch_grant_signing_bytes(self._context.custodian.chain_id, member, patient_did, int(until))
            verify_signature(person.signing_key, message, bytes.fromhex(signature))
        except ValueError, DidError, SignatureError:
            return None
        return patient, signer

    def charts_opened_by(self, signed_pass: str, member: str) -> tuple[bytes, ...]:
        """Return the unclaimed charts whose accesses a pass shows too. A delegate's pass shows none. This blocks."""
        patient = self.patient_of(signed_pass, member)
        return self.auditable_charts(patient) if patient and is_patients_own_pass(signed_pass) else ()

    async def own(self, patient: str, query: Query) -> Any:
        """Answer from this member's log, for a DID with its MRNs, or for one MRN.

        Raises:
            VaultError: the log or the MRNs cannot be read.
        """
        return await in_thread(self._answer, patient, query, reads_only=True)

    async def of_peer[T](
        self, member: str, signed_pass: str, query: Query, form: type[T], chart: bytes | None = None
    ) -> T | None:
        """Ask another member about the patient of a pass, or about her unclaimed ``chart``.

        Return None if it has no such log or entry.

        Raises:
            PeerLogUnavailableError: it gave no answer.
        """
        request = _Request(signed_pass, self._context.ledger.head.header.height, query, chart)
        timeout_s = LINES_TIMEOUT_S if isinstance(query, EntriesQuery) else None
        try:
            response: T | None = _decode(
                await LOG_SERVICE.request(self._context.peers, member, request, timeout_s), form | None
            )
        except (PeerUnreachableError, DecodeError) as error:
            log.warning("%s did not return a patient's access log entries: %s", member, type(error).__name__)
            raise PeerLogUnavailableError(f"{member} did not return its access log") from None
        return response

    @LOG_SERVICE.handler
    async def on_request(self, peer: str, request: _Request) -> bytes:
        """Answer a member that has a patient's pass. The answer is empty if it is refused."""
        # Attack: a member uses the pass of a key that was replaced, at a node that lags behind.
        patient = self.patient_of(request.signed_pass, peer) if await self._context.catch_up(request.height) else None
        if patient is None:
            return b""
        try:
            response = msgspec.msgpack.encode(await self._answer_peer(peer, patient, request))
        except VaultError as error:
            log.error("%s asked for a patient's access log entries, but %s", peer, error)
            return b""
        return response if len(response) <= ANSWER_BYTES_MAX else b""

    async def _answer_peer(self, peer: str, patient: bytes, request: _Request) -> Any:
        query = request.query
        if request.chart is None and (found := await self.own(encode_did(patient), query)):
            return found
        charts = await in_thread(self.charts_opened_by, request.signed_pass, peer, reads_only=True)
        if isinstance(query, EntriesQuery):
            if request.chart is None or request.chart not in charts:
                return None
            entries = await self.own(encode_did(request.chart), query)
            person = await in_thread(person_of, self._relations, self._context.state, request.chart, reads_only=True)
            duplicates = tuple(each for each in charts if each in (*person.merged, *person.emptied_with))
            return msgspec.structs.replace(entries, chart=request.chart, matches=duplicates)
        # A proof is asked for by its log or its entry, whichever of her charts has it.
        for chart in charts:
            if found := await self.own(encode_did(chart), query):
                return found
        return None

    def _answer(self, patient: str, query: Query) -> EntriesResponse | LogPage | bytes | None:
        mrns = self._mrns.mrns_of(parse_did(patient)) if is_did(patient) else [patient]
        masks = {each: mask for each in (patient, *mrns) if (mask := self._log.mask_of(each))}
        with_names = self.policy.names == "name"
        match query:
            case EntriesQuery():
                found, has_more = self._lines(list(masks), query)
                entries = tuple(self._shown(each, masks[each.patient]) for each in found if each.patient)
                logs = tuple(mask.log for mask in masks.values())
                return EntriesResponse(
                    lines=entries,
                    has_more=has_more,
                    period=self._log.ehr_period(),
                    knows_number=bool(mrns),
                    logs=logs,
                    names=self.policy.names,
                    reason=self.policy.reason,
                    sources=self._log.coverage(self._zone),
                    has_loss=self._has_loss(patient, mrns, query.from_ms),
                    matches=self.auditable_charts(parse_did(patient)) if is_did(patient) else (),
                )
            case LogPageQuery():
                ids = (each for each, mask in masks.items() if mask.log == query.log)
                return next((self._log.page(each, query.seal, with_names=with_names) for each in ids), None)
            case EntryProofQuery():
                proofs = (self._log.prove(each, query.line, with_name=with_names) for each in masks)
                return next((encode(proof) for proof in proofs if proof), None)

    def _has_loss(self, patient: str, mrns: Sequence[str], from_ms: int) -> bool:
        """Tell whether the log may have lost entries about a patient from a time on."""
        if not self._log.has_loss_since(from_ms):
            return False
        # The hospital's systems log by MRN, also before a patient is registered.
        if not is_did(patient) or (mrns and self._log.ehr_period()):
            return True
        return self._log.has_loss_since(registration_time_ms(self._context.ledger, parse_did(patient)) or 0)

    def auditable_charts(self, chart: bytes) -> tuple[bytes, ...]:
        """Return the unclaimed charts of a patient with a key. For any other, only guardians can ask. This blocks."""
        state = self._context.state
        if is_unclaimed_patient(state, chart):
            return ()
        return person_of(self._relations, state, chart).auditable[:MATCHES_MAX]

    def _lines(self, ids: Sequence[str], query: EntriesQuery) -> tuple[list[StoredLogEntry], bool]:
        """Return the newest entries, and whether there are older ones."""
        page = self._log.entries_of(ids, from_ms=query.from_ms, until_ms=query.until_ms, limit=query.limit)
        if page.next is None:
            return page.lines, False
        last_ms = page.next.time_ms
        same = self._log.entries_of(ids, from_ms=last_ms, after=page.next, limit=SAME_TIME_LINES_MAX)
        older = self._log.entries_of(ids, from_ms=query.from_ms, until_ms=last_ms, limit=1)
        return page.lines + same.lines, bool(older.lines)

    def _shown(self, stored: StoredLogEntry, mask: LogEntryMasker) -> DisclosedEntry:
        entry = mask(stored.line)
        names = self.policy.names
        name = mask.people.get(entry.who) if names == "name" else None
        role = stored.role if names != "withheld" or stored.role == PROGRAM else ""
        return DisclosedEntry(mask.log, entry, stored.seal, name.text if name else None, role)
