"""Asks and answers nodes of release 0.15.0, which have five requests in place of ``custody.withheld``."""

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import batched

from msgspec.structs import replace

from caretrace.protocol.codec import Bytes32, DecodeError, Form, Uint, Value
from caretrace.protocol.declaring import StateReader
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.peer_service import PeerRpcMethod, optional_codec
from node.hospital.member.priorities import Priority
from node.hospital.member.threads import in_thread
from node.hospital.people.reader_rights import UnlistedCause
from node.hospital.records.search.withheld_messages import (
    CHART_TIMEOUT_S,
    RECORDS_MAX,
    TIMEOUT_S,
    WITHHELD_SERVICE,
    AskedFor,
    AskedRecords,
    ListingScope,
    WithheldCause,
    WithheldRequest,
    WithheldResponse,
    WithheldTypes,
)
from node.ledger.contracts.entries import PEOPLE, is_member_or_successor
from node.ledger.contracts.record_state import load_holders, serving_members
from node.ledger.contracts.signers import may_read_as_patient_or_delegate
from node.ledger.views.delegates import (
    find_delegate_restrictions,
    is_bound_by_exclusions,
    is_hidden_by_ledger,
    is_other_persons_guardian,
)
from node.ledger.views.rendering import walk_records


class UnlistedRequest(Value, frozen=True):
    """A question about some of a chart's records."""

    patient: Bytes32
    reader: Bytes32
    height: Uint
    records: AskedRecords


class UnlistedResponse(Value, frozen=True):
    """``unlisted`` names records with the scope ``some``, and the chart with ``none``."""

    scope: ListingScope
    unlisted: tuple[tuple[Bytes32, UnlistedCause], ...] = ()


class _HiddenRecordsRequest(Value, frozen=True):
    patient: Bytes32
    guardian: Bytes32
    height: Uint


class _HiddenRecordsResponse(Value, frozen=True):
    by_age: bool
    records: tuple[Bytes32, ...]


_REQUEST: Form[UnlistedRequest] = Form(UnlistedRequest, RECORDS_MAX * 64)
_IDS: Form[tuple[bytes, ...]] = Form(tuple[Bytes32, ...], RECORDS_MAX * 64)
UNLISTED_SERVICE: PeerRpcMethod[UnlistedRequest, UnlistedResponse | None] = PeerRpcMethod(
    "custody.unlisted",
    _REQUEST,
    Form(UnlistedResponse | None, RECORDS_MAX * 64),
    TIMEOUT_S,
    lambda _: None,
    priority=Priority.READER,
)
SILENT_REFUSALS_SERVICE: PeerRpcMethod[UnlistedRequest, tuple[bytes, ...]] = PeerRpcMethod(
    "custody.raw_messages", _REQUEST, _IDS, TIMEOUT_S, lambda _: (), priority=Priority.READER
)
WITHHELD_TYPES_SERVICE: PeerRpcMethod[UnlistedRequest, tuple[str, ...]] = PeerRpcMethod(
    "custody.withheld_types", _REQUEST, Form(WithheldTypes, 8 << 10), TIMEOUT_S, lambda _: (), priority=Priority.READER
)
HIDDEN_FROM_DELEGATE_SERVICE: PeerRpcMethod[UnlistedRequest, tuple[bytes, ...]] = PeerRpcMethod(
    "custody.hidden_from_delegate", _REQUEST, _IDS, TIMEOUT_S, lambda _: (), priority=Priority.READER
)
CLOSED_SERVICE: PeerRpcMethod[_HiddenRecordsRequest, _HiddenRecordsResponse | None] = PeerRpcMethod(
    "custody.closed_to_guardian",
    Form(_HiddenRecordsRequest, 128),
    optional_codec(Form(_HiddenRecordsResponse, 4 << 20)),
    CHART_TIMEOUT_S,
)


# --- Asking -----------------------------------------------------------------------------------------------------------


async def ask_previous_release(
    context: MemberContext, member: str, request: WithheldRequest
) -> WithheldResponse | None:
    """Put a holder's response together; None if a part of it is missing."""
    ask = _ask_for_clinician if request.asked_for == "clinician" else _ask_for_delegate
    try:
        return await ask(context, member, request)
    except (PeerUnreachableError, DecodeError) as error:
        WITHHELD_SERVICE.log_failure(member, error)
        return None


async def _ask_for_clinician(context: MemberContext, member: str, request: WithheldRequest) -> WithheldResponse | None:
    asked = UnlistedRequest(request.patient, request.reader, request.height, request.records)
    if (response := await UNLISTED_SERVICE.request(context.peers, member, asked)) is None:
        return None
    silent = await SILENT_REFUSALS_SERVICE.request(context.peers, member, asked) if asked.records else ()
    causes: dict[bytes, WithheldCause] = dict.fromkeys(silent, "silent")
    causes.update(response.unlisted)
    in_doubt = tuple(each for each in asked.records if causes.get(each) == "in_doubt")
    about_types = replace(asked, records=in_doubt)
    types = await WITHHELD_TYPES_SERVICE.request(context.peers, member, about_types) if in_doubt else ()
    return WithheldResponse(response.scope, (*causes.items(),), types)


async def _ask_for_delegate(context: MemberContext, member: str, request: WithheldRequest) -> WithheldResponse | None:
    """Such a holder knows nothing of the exclusions that bind a later guardian, so the ledger decides about these."""
    state = context.state
    patient, reader = request.patient, request.reader
    now_s = context.now_s()
    causes = dict[bytes, WithheldCause]()
    is_teenager = False
    is_bound = is_bound_by_exclusions(state, reader, patient, now_s)
    is_guardian = is_other_persons_guardian(state, patient, reader)
    own, copies = (
        await in_thread(_held_by, state, member, patient, reads_only=True) if is_bound or is_guardian else ([], [])
    )
    if is_bound:
        is_hidden = partial(is_hidden_by_ledger, state, reader, time_s=now_s)
        causes |= dict.fromkeys(await in_thread(lambda: [*filter(is_hidden, own)], reads_only=True), "excluded")
        if find_delegate_restrictions(state, patient, reader, now_s):
            if not _is_told_about_delegate(context, request):
                return None
            for some in batched(own, RECORDS_MAX, strict=False):
                asked = UnlistedRequest(patient, reader, request.height, some)
                hidden = await HIDDEN_FROM_DELEGATE_SERVICE.request(context.peers, member, asked)
                causes |= dict.fromkeys(hidden, "excluded")
    if is_guardian:
        about_guardian = _HiddenRecordsRequest(patient, reader, request.height)
        if (closed := await CLOSED_SERVICE.request(context.peers, member, about_guardian)) is None:
            return None
        causes |= dict.fromkeys(closed.records, "closed")
        is_teenager = closed.by_age
    scope: ListingScope = "some" if causes or is_teenager else "all"
    # It does not judge its copies.
    for record in copies:
        causes.setdefault(record, "excluded")
    return WithheldResponse(scope, (*causes.items(),))


def _held_by(state: StateReader, member: str, patient: bytes) -> tuple[list[bytes], list[bytes]]:
    """Return the versions of which a member has the original, and those of which it has a copy."""
    own, copies = list[bytes](), list[bytes]()
    for record, entry in walk_records(state, patient):
        holders = serving_members(state, load_holders(state, record, entry))
        if is_member_or_successor(member, entry.custodian, state) or holders[:1] == (member,):
            own.append(record)
        elif member in holders:
            copies.append(record)
    return own, copies


def _is_told_about_delegate(context: MemberContext, request: WithheldRequest) -> bool:
    """It answers only the member of a delegate who may read. The others would take its refusal for "nothing"."""
    delegate = PEOPLE.get(context.state, request.reader)
    if delegate is None or not is_member_or_successor(context.member, delegate.member, context.state):
        return False
    return may_read_as_patient_or_delegate(context.state, request.patient, request.reader, context.now_s())


# --- Answering --------------------------------------------------------------------------------------------------------


class PreviousReleaseAnswers:
    """Gives each request its part of today's answer."""

    def __init__(self, answer: Callable[[str, WithheldRequest], Awaitable[WithheldResponse | None]]) -> None:
        """``answer`` takes the name of the asking member."""
        self._answer = answer

    async def _answer_to(self, peer: str, old: UnlistedRequest, asked_for: AskedFor) -> WithheldResponse | None:
        return await self._answer(peer, WithheldRequest(old.patient, old.reader, old.height, asked_for, old.records))

    @UNLISTED_SERVICE.handler
    async def on_unlisted(self, peer: str, request: UnlistedRequest) -> UnlistedResponse | None:
        """The scope, and the records that are no business of a clinician."""
        if (response := await self._answer_to(peer, request, "clinician")) is None:
            return None
        unlisted = ((each, cause) for each, cause in response.records if cause != "silent" and cause != "closed")
        return UnlistedResponse(response.scope, (*unlisted,))

    @SILENT_REFUSALS_SERVICE.handler
    async def on_silent_refusals(self, peer: str, request: UnlistedRequest) -> tuple[bytes, ...]:
        """The records whose read is refused without a gap."""
        response = await self._answer_to(peer, request, "clinician")
        return _among(request, response.with_cause("silent", "excluded")) if response else ()

    @WITHHELD_TYPES_SERVICE.handler
    async def on_withheld_types(self, peer: str, request: UnlistedRequest) -> tuple[str, ...]:
        """The types of the records in doubt."""
        response = await self._answer_to(peer, request, "clinician")
        return response.types if response else ()

    @HIDDEN_FROM_DELEGATE_SERVICE.handler
    async def on_hidden_from_delegate(self, peer: str, request: UnlistedRequest) -> tuple[bytes, ...]:
        """The records that a delegate's list must lack."""
        response = await self._answer_to(peer, request, "delegate-list")
        return _among(request, response.with_cause("excluded", "closed", "silent")) if response else ()

    @CLOSED_SERVICE.handler
    async def on_closed_to_guardian(self, peer: str, request: _HiddenRecordsRequest) -> _HiddenRecordsResponse | None:
        """The records that are hidden from a guardian."""
        asked = WithheldRequest(request.patient, request.guardian, request.height, "delegate")
        if (response := await self._answer(peer, asked)) is None:
            return None
        return _HiddenRecordsResponse(response.scope == "some", (*sorted(response.with_cause("excluded", "closed")),))


def _among(request: UnlistedRequest, withheld: set[bytes]) -> tuple[bytes, ...]:
    return tuple(each for each in request.records if each in withheld)
