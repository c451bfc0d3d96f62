"""API operations on the registration desk's worklist."""

from typing import Literal

from msgspec import UNSET, Struct, UnsetType

from caretrace.answers.emergency import LinkedFiles
from caretrace.answers.worklist import ActivationResult, DiscoveryResult, OwnCharts, Worklist
from caretrace.operations.operation import NoQuestion, OfPatient, Operation, ShortText

# What each means depends on the task's kind: see ``WorklistTask``.
Decision = Literal["same", "different", "done", "staying", "left", "end"]


class TaskDecision(Struct, forbid_unknown_fields=True):
    """The desk's decision about a task, and who has made it. ``patient`` is the chart for which it was listed.

    ``of_second`` are the records of a task ``assign`` that are about its second person.
    """

    task: ShortText
    decision: Decision
    by: ShortText = ""
    patient: ShortText | UnsetType = UNSET
    of_second: tuple[ShortText, ...] | UnsetType = UNSET


class HospitalToAsk(Struct, forbid_unknown_fields=True):
    """The hospital (``member``) that may have another chart of a ``patient``, and who says so."""

    patient: ShortText
    member: ShortText
    by: ShortText = ""


class ChartToActivate(Struct, forbid_unknown_fields=True):
    """The hospital (``member``) of a patient's other chart, and the ``code`` of its letter once she has it."""

    member: ShortText
    code: ShortText | None = None


WORKLIST = Operation("GET /v1/patient-files/worklist", NoQuestion, Worklist)
CHART_TASKS = Operation(WORKLIST.name, OfPatient, Worklist)
DECIDE_TASK = Operation("POST /v1/patient-files/worklist", TaskDecision, Worklist)
ASK_HOSPITAL = Operation("POST /v1/patient-files/discoveries", HospitalToAsk, DiscoveryResult)
MATCHED_CHARTS = Operation("GET /v1/patient-files/matches", OfPatient, LinkedFiles)
OWN_CHARTS = Operation("GET /v1/patient-files/own", OfPatient, OwnCharts)
ACTIVATE_CHART = Operation("POST /v1/people/{did}/activations", ChartToActivate, ActivationResult)
