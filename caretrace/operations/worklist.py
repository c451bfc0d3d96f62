"""API operations on the registration desk's worklist."""

from typing import Literal

from msgspec import Struct

from caretrace.answers.worklist import Worklist
from caretrace.operations.operation import NoQuestion, Operation, ShortText

Decision = Literal["same", "different", "done"]


class TaskDecision(Struct, forbid_unknown_fields=True):
    """The desk's decision about a task, and who has made it."""

    task: ShortText
    decision: Decision
    by: ShortText = ""


WORKLIST = Operation("GET /v1/patient-files/worklist", NoQuestion, Worklist)
DECIDE_TASK = Operation("POST /v1/patient-files/worklist", TaskDecision, Worklist)
