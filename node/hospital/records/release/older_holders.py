"""Finds the members whose release ignores standing denials, and gives raw HL7 v2 messages to other hospitals.

A *standing denial* is an exception in a patient's consent that also binds declared treatments. Only a record's holder
applies it, and the ledger does not (``node.ledger.contracts.standing_denials``). So the operator is warned of each
hospital whose release lacks the service below. Nothing is refused because of it.
"""

from collections.abc import Sequence

from typing_extensions import override

from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.peer_service import RAW, PeerRpcMethod
from node.hospital.member.workers import Worker, run_jobs_concurrently
from node.ledger.contracts.treatment import TREATMENT_GROUND, other_treating_members
from node.ledger.network.peers import NO_SUCH_SERVICE

STANDING_DENIALS_SERVICE: PeerRpcMethod[bytes, bytes] = PeerRpcMethod("custody.standing_denials", RAW, RAW, 3.0)
"""Both messages are empty. A node that responds enforces standing denials."""


class OlderHolderFinder(Worker[str]):
    """Asks each other hospital when it connects, and from time to time."""

    name = "older_holders"
    rescan_s = 600.0

    def __init__(self, context: MemberContext) -> None:
        super().__init__(context)
        self._older = set[str]()

    def warning(self) -> str:
        """Return the operator's warning about members with such a release; empty if there is none."""
        names = ", ".join(sorted(self._older.intersection(self._hospitals())))
        return names and f"until they upgrade, a treatment opens what consents except in the records of: {names}"

    @STANDING_DENIALS_SERVICE.handler
    async def on_request(self, _peer: str, _request: bytes) -> bytes:
        """Send the empty response, which shows that this node enforces standing denials."""
        return b""

    @override
    async def pending_jobs(self) -> tuple[str, ...]:
        """Return the other hospitals."""
        return self._hospitals()

    @override
    async def work(self, keys: Sequence[str]) -> list[str]:
        """Ask some members. One that is offline keeps its last response."""
        return await run_jobs_concurrently([each for each in keys if each in self._hospitals()], self._ask)

    async def _ask(self, member: str) -> bool:
        try:
            await STANDING_DENIALS_SERVICE.request(self._context.peers, member, b"")
            self._older.discard(member)
        except PeerUnreachableError as error:
            if str(error) == NO_SUCH_SERVICE:
                self._older.add(member)
        return True

    def _hospitals(self) -> tuple[str, ...]:
        state = self._context.state
        return () if TREATMENT_GROUND.get(state) is None else other_treating_members(state, self._context.member)
