"""Finds a patient's linked charts during a break-glass access.

A link between two charts is encrypted to the patient's own hospital. So the node where the emergency was opened asks
that hospital's node, which responds while the emergency is open on its own ledger. Like a search, this identifies a
patient, and releases no record.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from caretrace.keys.encryption import read_link
from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from caretrace.protocol.declaring import StateReader
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import Custodian
from node.hospital.member.hooks import RequiredHook
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.people.name_requests import REQUEST_TIMEOUT_S
from node.hospital.people.reader_rights import visible_matches
from node.hospital.people.received_notices import ReceivedNoticeStore
from node.ledger.contracts.emergency import CASES, EmergencyEntry, emergency_permits_reads
from node.ledger.contracts.entries import PEOPLE, is_member_or_successor, latest_successor_or_self
from node.ledger.contracts.people import LINKS, IdentityLinkEntry
from node.ledger.contracts.signers import load_signing_keys


class LinkedChartsRequest(Value, frozen=True):
    """Asks for the patient's other charts in an emergency that is on the ledger since ``height``."""

    case: Bytes32
    height: Uint


LINKED_SERVICE: PeerRpcMethod[LinkedChartsRequest, tuple[bytes, ...] | None] = PeerRpcMethod(
    "custody.linked",
    Form(LinkedChartsRequest, 64),
    Form(tuple[Bytes32, ...] | None, 1024),
    REQUEST_TIMEOUT_S,
    lambda _: None,
)


class DecryptedChartLink(NamedTuple):
    """An active link, with the other DID if this member can decrypt the link and the other DID has signed it."""

    entry: IdentityLinkEntry
    other: bytes | None


def decrypt_chart_links(custodian: Custodian, state: StateReader, patient: bytes) -> Iterator[DecryptedChartLink]:
    """Yield a patient's links. Only those encrypted to this member show the other DID."""
    for entry in LINKS.get(state, patient):
        found = read_link(custodian.encryption_secrets, entry.sealed, custodian.chain_id, patient)
        # Attack: a patient says that somebody else's DID is theirs, and signs it with a key of their own.
        is_signed = found is not None and found[1] in load_signing_keys(state, found[0])
        yield DecryptedChartLink(entry, found[0] if found is not None and is_signed else None)


class LinkedChartFinder:
    """Finds the other charts of a patient for an emergency, here and at the patient's hospital."""

    matches = RequiredHook[Callable[[bytes], list[bytes]]]()
    """Returns the charts that the master patient index has matched with one. It blocks."""

    def __init__(self, context: MemberContext, relations: ChartRelationStore, notices: ReceivedNoticeStore) -> None:
        self._context = context
        self._notices = notices
        self._relations = relations

    async def find(self, emergency_id: bytes, entry: EmergencyEntry) -> tuple[list[bytes], list[str]]:
        """Return the DIDs of the patient's other charts, and the name of the member that did not answer, if any."""
        found = await self._known(entry)
        patient = PEOPLE.get(self._context.state, entry.patient)
        assert patient is not None, "an emergency is about a patient"
        member = self._context.member
        hospital = latest_successor_or_self(patient.member, self._context.state)
        if hospital == member or not is_member_or_successor(member, entry.member, self._context.state):
            return found, []
        others = await LINKED_SERVICE.try_request(
            self._context.peers, hospital, LinkedChartsRequest(emergency_id, entry.height)
        )
        return list(dict.fromkeys([*found, *(others or ())])), [hospital] if others is None else []

    async def has_opted_out(self, chart: bytes) -> bool:
        """Tell whether another emergency would be in vain, as far as this hospital was told."""
        return await in_thread(self._notices.is_closed_by_opt_out, chart, reads_only=True)

    @LINKED_SERVICE.handler
    async def on_request(self, peer: str, request: LinkedChartsRequest) -> tuple[bytes, ...] | None:
        """Answer the member whose practitioner has opened the emergency. Answer None if this node cannot tell."""
        if not await self._context.catch_up(request.height):
            return None
        entry = CASES.get(self._context.state, request.case)
        # Attack: a member asks for a patient's other charts without an emergency of its own.
        if (
            entry is None
            or not is_member_or_successor(peer, entry.member, self._context.state)
            or not emergency_permits_reads(entry, self._context.clock.now_for(entry.time_ms))
        ):
            return None
        return tuple(await self._known(entry))

    async def _known(self, entry: EmergencyEntry) -> list[bytes]:
        patient = entry.patient
        links = decrypt_chart_links(self._context.custodian, self._context.state, patient)
        linked = [link.other for link in links if link.other is not None]
        charts = [*dict.fromkeys((*linked, *await in_thread(self.matches, patient, reads_only=True)))]
        stored = await in_thread(
            self._relations.linked_with_each, self._context.state, (patient, *charts), reads_only=True
        )
        return visible_matches(self._context, entry.practitioner, patient, charts, stored)
