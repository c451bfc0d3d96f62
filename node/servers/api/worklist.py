"""The routes of the registration desk's worklist."""

from fastapi import Request

from caretrace.answers.worklist import Worklist
from caretrace.operations import worklist as operations
from caretrace.operations.worklist import TaskDecision
from node.formats.fhir.patient_matching import sanitise_text
from node.hospital.ehr.worklist import WorklistError
from node.hospital.services import NodeServices
from node.servers.api.patient_index import attribute_change, translate_index_errors
from node.servers.api.responses import ProblemError, read_body
from node.servers.api.routes import DESK, JSON, OWN_DATA, Reveals, route


class WorklistRoutes:
    """The routes that list and decide questions of identity."""

    def __init__(self, services: NodeServices) -> None:
        """Use a node's components."""
        self._services = services

    @route(operations.WORKLIST.name, reveals=Reveals.IDENTITY, offices=[DESK], view=OWN_DATA)
    async def worklist(self) -> Worklist:
        """The questions of identity that wait for the desk, each with both entries. At most 100 are listed."""
        return await self._services.source.worklist.show_tasks()

    @route(
        operations.DECIDE_TASK.name, reveals=Reveals.IDENTITY, offices=[DESK], view=OWN_DATA, body=JSON.of(TaskDecision)
    )
    async def decide_task(self, request: Request) -> Worklist:
        """Decide a task: the ``same`` person, ``different`` people, or ``done``. The response has the other tasks."""
        stated = await read_body(request, TaskDecision)
        by = attribute_change(self._services, request, sanitise_text(stated.by) or "operator", "").by
        try:
            with translate_index_errors():
                await self._services.source.worklist.decide_task(sanitise_text(stated.task), stated.decision, by)
        except WorklistError as error:
            status, hint = 404 if error.code == "task.not_found" else 400, "list the tasks: caretrace patient worklist"
            raise ProblemError(status, error.code, str(error), hint=hint) from None
        return await self.worklist()
