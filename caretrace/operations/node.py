"""API operations on the node's status and its newest blocks."""

from msgspec import Struct

from caretrace.answers.checks import MachineChecks
from caretrace.answers.network import BlockList
from caretrace.answers.status import ConfirmedHeight, Hospitals, Status
from caretrace.operations.operation import NoQuestion, Operation


class BlocksQuestion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How many blocks below the height ``before`` to list, and how many transactions of each to examine."""

    before: int | None = None
    limit: int = 5
    calls: int = 20


STATUS = Operation("GET /v1/status", NoQuestion, Status)
HOSPITALS = Operation("GET /v1/hospitals", NoQuestion, Hospitals)
CONFIRMED = Operation("GET /v1/confirmed", NoQuestion, ConfirmedHeight)
BLOCKS = Operation("GET /v1/blocks", BlocksQuestion, BlockList)
CHECK_MACHINE = Operation("POST /v1/checks", NoQuestion, MachineChecks, in_url=True)
