"""The routes with which the privacy officer and the operator say what the hospital's forms, flags and codes mean.

``routes`` explains the arguments of ``@route``.
"""

from fastapi import Request

from caretrace.answers.questions import CodeQuestions, OpenQuestions
from caretrace.operations import questions as operations
from node.hospital.access_log.officer import AccessReviewLog, OfficerQueryDetails
from node.hospital.member.threads import in_thread
from node.hospital.services import NodeServices
from node.servers.api.routes import OFFICER, DisclosureLevel, route
from node.servers.api.staff_access_events import calling_officer


class QuestionRoutes:
    """The routes of the questions about codes."""

    def __init__(self, services: NodeServices) -> None:
        self._questions = services.ehr.questions
        self._reviews = AccessReviewLog(services.access_log, services.custodian, services.ledger, services.wall_ms)

    @route(operations.QUESTIONS, reveals=DisclosureLevel.NOTHING, offices=[OFFICER])
    async def code_questions(self) -> CodeQuestions:
        """The forms, flags and codes whose meaning the node asks for, and what each answer would do."""
        return await self._questions.show()

    @route(operations.OPEN_QUESTIONS, reveals=DisclosureLevel.NOTHING, offices=[OFFICER])
    async def open_code_questions(self) -> OpenQuestions:
        """How many of these questions have no answer. It is quicker than their list."""
        return OpenQuestions(open=await self._questions.refresh())

    @route(operations.ANSWER, reveals=DisclosureLevel.NOTHING, offices=[OFFICER], fresh="an answer about a code")
    async def answer_code_question(self, request: Request, body: operations.CodeAnswer) -> OpenQuestions:
        """Say what a form, a flag or a code means, or change that. It counts for all patients when this responds.

        It ends no stored opt-out, and no decision of the desk.
        """
        question = await self._questions.check(body.question, body.answer)
        officer = calling_officer(request, body.by)
        act = f"answer {body.question}: {body.answer}"
        await in_thread(self._reviews.record_activity, act, OfficerQueryDetails(officer))
        await self._questions.answer(question, body.answer, officer.name)
        return OpenQuestions(open=self._questions.open_count)
