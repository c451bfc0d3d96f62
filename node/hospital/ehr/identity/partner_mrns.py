"""Finds this hospital's chart of a patient by her MRN at a partner. Only the partner knows whose that MRN is."""

from typing import Annotated

import msgspec

from caretrace.protocol.codec import Bytes32, Form, Value
from node.formats.fhir.mrn import Mrn
from node.hospital.ehr.identity.discovery import discoverable_demographics, sponsor_of_chart
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import run_jobs_concurrently

_TEXT_MAX = 255
_Text = Annotated[str, msgspec.Meta(max_length=_TEXT_MAX)]


class MrnRequest(Value, frozen=True):
    """Asks for the chart with one of a member's own MRNs. An empty ``value`` asks only for their system."""

    value: _Text


class MrnResponse(Value, frozen=True):
    """The ``chart`` is named only if it is matched with one of the asking hospital."""

    system: _Text
    chart: Bytes32 | None


MRN_SERVICE: PeerRpcMethod[MrnRequest, MrnResponse] = PeerRpcMethod(
    "identity.mrn", Form(MrnRequest, 2048), Form(MrnResponse, 2048), 2.0
)


class PartnerMrnResolver:
    """Sends an MRN only to the partner that has issued it."""

    def __init__(self, context: MemberContext, index: MasterPatientIndex) -> None:
        self._context = context
        self._index = index
        self._systems = dict[str, str]()

    async def systems(self) -> dict[str, str]:
        """Return the system of each partner that has told it since this node's start."""

        async def ask(member: str) -> bool:
            response = await MRN_SERVICE.try_request(self._context.peers, member, MrnRequest(""))
            if response and response.system:
                self._systems[member] = response.system
            return True

        await run_jobs_concurrently(sorted(self._index.discovery.partners() - self._systems.keys()), ask)
        return self._systems

    async def find_chart(self, mrn: Mrn) -> bytes | None:
        """Return this hospital's chart that is matched with a partner's MRN.

        Raises:
            PeerUnreachableError: that partner does not answer.
        """
        store = self._index.store
        if mrn.system in ("", store.system, store.national_system) or not 0 < len(mrn.value) <= _TEXT_MAX:
            return None
        issuers = [member for member, system in (await self.systems()).items() if system == mrn.system]
        if len(issuers) != 1:
            return None
        response = await MRN_SERVICE.try_request(self._context.peers, issuers[0], MrnRequest(mrn.value))
        if response is None:
            raise PeerUnreachableError(f"{issuers[0]}, which has issued this MRN, does not answer")
        if response.chart is None or response.system != mrn.system:
            return None
        for chart in (await in_thread(self._index.person_of, response.chart, reads_only=True)).merged:
            if await store.registrar.is_listed(chart):
                return chart
        return None

    @MRN_SERVICE.handler
    async def on_request(self, peer: str, request: MrnRequest) -> MrnResponse:
        """Answer only about a patient whom the peer has shown that it knows."""
        store = self._index.store
        chart = await self._index.chart_of(f"{store.system}|{request.value}") if request.value else None
        if chart is None or not await discoverable_demographics(store, chart):
            return MrnResponse(store.system, None)
        verified = (await in_thread(self._index.person_of, chart, reads_only=True)).verified
        is_shared = any(sponsor_of_chart(self._context.state, each) == peer for each in verified)
        return MrnResponse(store.system, chart if is_shared else None)
