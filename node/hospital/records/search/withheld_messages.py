"""The one question to a holder: which of a chart's records are withheld from a reader, why, and of which types.

The *scope* of a response says how much of the chart concerns the asker:

| scope | for a clinician | for a delegate or guardian |
|---|---|---|
| ``all`` | only ``silent`` records are withheld | nothing is hidden |
| ``some`` | each record must be asked about | something is hidden, or would be: she is a teenager |
| ``none`` | the whole chart is closed. ``records`` names it, with the cause | |

| cause | means |
|---|---|
| ``excluded`` | the patient hides it from the reader |
| ``closed`` | the hospital hides it from a guardian, whatever ground they read on |
| ``in_doubt``, ``not_released`` | a clinician gets a gap of that name |
| ``silent`` | a read is refused without a gap, as that of a raw message. Only lists leave it out |
"""

from typing import Annotated, Literal

import msgspec

from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.priorities import Priority
from node.hospital.records.search.withheld_types import TYPES_MAX

RECORDS_MAX = 1024
TIMEOUT_S = 3.0
CHART_TIMEOUT_S = 5.0
"""For a response about a whole chart."""

ListingScope = Literal["all", "some", "none"]
WithheldCause = Literal["excluded", "closed", "in_doubt", "not_released", "silent"]
AskedFor = Literal["clinician", "delegate", "delegate-list"]
AskedRecords = Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=RECORDS_MAX)]
WithheldTypes = Annotated[
    tuple[Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z]{1,64}\Z")], ...], msgspec.Meta(max_length=TYPES_MAX)
]


class WithheldRequest(Value, frozen=True):
    """For a clinician, it is about the scope and some ``records``. For a delegate, no ``records`` mean all.

    Only ``delegate-list`` makes a holder look for the raw messages in a chart in which nothing is hidden.
    """

    patient: Bytes32
    reader: Bytes32
    height: Uint
    asked_for: AskedFor
    records: AskedRecords = ()


class WithheldResponse(Value, frozen=True):
    """``types`` are the FHIR types that the records ``in_doubt`` hold. Empty means any."""

    scope: ListingScope
    records: tuple[tuple[Bytes32, WithheldCause], ...] = ()
    types: WithheldTypes = ()

    def with_cause(self, *causes: WithheldCause) -> set[bytes]:
        """Return the records that are withheld for some causes."""
        return {record for record, cause in self.records if cause in causes}


WITHHELD_SERVICE: PeerRpcMethod[WithheldRequest, WithheldResponse | None] = PeerRpcMethod(
    "custody.withheld",
    Form(WithheldRequest, RECORDS_MAX * 64),
    Form(WithheldResponse | None, 8 << 20),
    TIMEOUT_S,
    lambda _: None,
    priority=Priority.READER,
)
