"""Finds a hospital's questions, and stores and applies their answers.

A flag's step is looked up at each decision, so its answer counts as soon as it is stored. A form's effect is stored
with each patient, so an answer reads the kept forms again. If the node stops in between, its next start does the rest
(``undecided_choices``). A code's label counts at once, and ``on_labels_changed`` has it added to the stored records.
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime

import trio
from msgspec import UNSET

from caretrace.answers.questions import CodeQuestion, CodeQuestions
from caretrace.answers.status import NodeCondition
from node.conditions import report_condition
from node.formats.conversion.settings import ConversionSettings
from node.formats.fhir.consent_forms import KEPT, Question
from node.formats.fhir.privacy_choices import title_of
from node.hospital.ehr.identity.undecided_choices import UndecidedChoiceWorker, mrns_of_patient
from node.hospital.ehr.questions.rules import Case, HospitalScale, answers_to, id_of, judge_answers, judge_labels
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.people.code_answers import StoredAnswer
from node.hospital.people.kept_forms import KeptForm
from node.hospital.people.mpi_store import MpiStore
from node.hospital.people.protections import ProtectionFlag
from node.hospital.records.release.bare_codes import BareCodeReport
from node.hospital.records.store.held_records import HeldRecords
from node.hospital.vault.errors import VaultError
from node.ledger.views.rendering import format_time_ms
from node.settings.config import EhrSettings

QUESTIONS_SHOWN = 200
"""A sender may invent any number of codes."""
RECOUNT_EVERY_MS = 3_600_000
"""A question ends with its last patient. To notice that, the count reads all kept forms and all flags."""

log = logging.getLogger("caretrace.custody")


class QuestionError(Exception):
    """An answer is refused; ``code`` is stable."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


def flags_by_patient(store: MpiStore, mrns: Sequence[str] | None = None) -> dict[tuple[str, str], list[ProtectionFlag]]:
    """Return the unnamed flags of some patients, or of all, by each one's first MRN and their mark. This blocks."""
    found = defaultdict[tuple[str, str], list[ProtectionFlag]](list)
    for flag in store.registrar.protections.unnamed_flags(mrns):
        if own := [*filter(None, map(store.own_mrn, mrns_of_patient(store, flag.mrn)))]:
            found[min(own), flag.mark.removesuffix(KEPT)].append(flag)
    return found


def is_kept_by_desk(store: MpiStore, mrn: str, mark: str, flags: Sequence[ProtectionFlag]) -> bool:
    """Tell whether the desk has decided that an entry of ``flags_by_patient`` protects its patient. This blocks."""
    set_ms = min(each.time_ms for each in flags)
    return any(each.mark.endswith(KEPT) for each in flags) or store.opt_outs.tasks.is_noted(mrn, mark, set_ms)


class QuestionService:
    """The questions of one hospital.

    Attributes:
        open_count: how many questions had no answer at the last ``refresh``.
        on_labels_changed: called after an answer has changed the ``conversion_settings``.
        on_flags_changed: called with the MRNs whose flag has got an answer.
    """

    def __init__(
        self,
        context: MemberContext,
        settings: EhrSettings,
        store: MpiStore,
        held: HeldRecords,
        bare_codes: BareCodeReport,
        choices: UndecidedChoiceWorker,
    ) -> None:
        self._context = context
        self._settings = settings
        self._named = ConversionSettings(settings)
        self._store = store
        self._protections = store.registrar.protections
        self._answers = self._protections.answers
        self._scale = HospitalScale(settings, self._protections.forms)
        self._held = held
        self._bare_codes = bare_codes
        self._choices = choices
        self._answering = trio.Lock()
        self._raised = set[Question]()
        self._counted_at: object = None
        self.open_count = 0
        self.on_labels_changed: Callable[[], None] = lambda: None
        self.on_flags_changed: Callable[[Sequence[str]], Awaitable[None]] | None = None
        with suppress(VaultError):  # Their records stay withheld until ``refresh`` can read the answers.
            held.conversion_settings = ConversionSettings(self._answers.completing(settings))

    # --- The count ----------------------------------------------------------------------------------------------------

    async def refresh(self) -> int:
        """Count the open questions. This reads all patients' forms and flags only if a new code has come."""
        await self._apply_labels()
        moment = (
            len(self._store.opt_outs.kept.raised),
            len(self._protections.new_marks),
            self._answers.all(),
            bool(self.open_count) and self._context.wall_ms() // RECOUNT_EVERY_MS,
        )

        def count() -> int:
            if moment != self._counted_at:
                self._raised = {*self._find_forms(), *self._find_flags()}
                self._counted_at = moment
            return len({*self._raised, *self._find_codes()} - self._answers.all().keys())

        self.open_count = await in_thread(count, reads_only=True)
        return self.open_count

    def conditions(self) -> Iterator[NodeCondition]:
        """Report the open questions. This works without a disk, and names no code."""
        if self.open_count:
            text = f"the node guesses what some forms, flags or codes mean ({self.open_count})"
            yield report_condition("questions_open", text)

    def _find_forms(self) -> dict[Question, list[KeptForm]]:
        """A form that the node takes for unrelated is a question once somebody has refused it."""
        found = defaultdict[Question, list[KeptForm]](list)
        raised = {*self._answers.all()}
        for form in self._store.opt_outs.kept.all():
            for asked in form.asked:
                found[asked.question].append(form)
                if asked.is_raised:
                    raised.add(asked.question)
        return {question: forms for question, forms in found.items() if question in raised}

    def _find_flags(self) -> dict[Question, dict[tuple[str, str], list[ProtectionFlag]]]:
        found = defaultdict[Question, dict[tuple[str, str], list[ProtectionFlag]]](dict)
        for (mrn, mark), flags in flags_by_patient(self._store).items():
            if question := self._scale.question_of_flag(mark):
                found[question][mrn, mark] = flags
        return found

    def _find_codes(self) -> set[Question]:
        self._bare_codes.refresh()
        questions = {Question("confidentiality", code) for code in self._held.doubts.codes()}
        questions.update(Question("clinical", code) for code in self._bare_codes.patient_counts)
        return {each for each in questions if not self._is_named(each)}

    def _is_named(self, question: Question) -> bool:
        """Tell whether ``config.toml`` has a code, so that an answer would do nothing."""
        match question:
            case ("confidentiality", code):
                return bool(self._named.label_of_code(code))
            case ("clinical", code):
                return bool(self._named.label_of_clinical_code(code))
            case ("flag", name):
                return self._scale.forms.names_flag_called(name)
            case (kind, code):
                return kind == "form" and self._scale.forms.is_named(code.split(", "))

    # --- The list -----------------------------------------------------------------------------------------------------

    async def show(self) -> CodeQuestions:
        """Return the open questions and then the answered ones, each with the most patients first."""
        found = await in_thread(self._show_all, reads_only=True)
        found.sort(key=lambda each: (each.answer is not None, -each.patients, each.kind, each.code))
        self._counted_at = None
        self.open_count = sum(each.answer is None for each in found)
        return CodeQuestions(open=self.open_count, total=len(found), questions=found[:QUESTIONS_SHOWN])

    def _show_all(self) -> list[CodeQuestion]:
        self._bare_codes.refresh(is_due=True)
        forms, flags = self._find_forms(), self._find_flags()
        answered = (each for each in self._answers.all() if not self._is_named(each))
        shown = []
        for question in {*forms, *flags, *self._find_codes(), *answered}:
            cases = [*map(self._case_of, forms.get(question, ()))]
            for (mrn, mark), its in flags.get(question, {}).items():
                cases.append(Case(mrn, mark, is_decided=is_kept_by_desk(self._store, mrn, mark, its)))
            shown.append(self._show(question, cases, forms.get(question, ())))
        return shown

    def _case_of(self, form: KeptForm) -> Case:
        is_opt_out = form.source in self._protections.opt_out_sources([form.mrn])
        is_decided = form.source in self._store.opt_outs.sources_opened_by_desk([form.mrn])
        return Case(form.mrn, form.original, is_opt_out, is_decided)

    def _show(self, question: Question, cases: Sequence[Case], forms: Sequence[KeptForm]) -> CodeQuestion:
        stored = self._answers.all().get(question)
        titles = Counter(title_of(each.original) for each in forms[:QUESTIONS_SHOWN])
        title = next((text for text, _ in titles.most_common(1)), "")
        if question.kind == "clinical":
            count = self._bare_codes.patient_counts[question.code]
            title = self._bare_codes.systems.get(question.code, "")
        elif question.kind == "confidentiality":
            count = len(self._held.doubts.charts_with(question.code))
        else:
            count = len({each.patient for each in cases})
        if question.kind in ("clinical", "confidentiality"):
            now, effects = judge_labels(question, stored.answer if stored else "", count)
        else:
            today = datetime.fromtimestamp(self._context.now_s(), UTC).date()
            now, effects = judge_answers(question, cases, self._scale, today)
        return CodeQuestion(
            question=id_of(question),
            kind=question.kind,
            code=question.code,
            title=title,
            statuses=dict(Counter(each.value for each in forms).most_common(8)) or UNSET,
            patients=count,
            now=now,
            answer=stored.answer if stored else None,
            answered_by=stored.by if stored else UNSET,
            answered=format_time_ms(stored.time_ms) if stored else UNSET,
            answers=effects,
        )

    # --- An answer ----------------------------------------------------------------------------------------------------

    async def check(self, question_id: str, answer: str) -> Question:
        """Return the question with an id, if it can have an answer.

        Raises:
            QuestionError: there is no such question, or it has no such answer.
        """
        await self.refresh()
        known = {*self._raised, *await in_thread(self._find_codes, reads_only=True), *self._answers.all()}
        question = next((each for each in known if id_of(each) == question_id and not self._is_named(each)), None)
        if question is None:
            raise QuestionError("question.not_found", "the node has no such question")
        if answer not in answers_to(question):
            raise QuestionError("request.invalid", f"the answer can be: {', '.join(answers_to(question))}")
        return question

    async def answer(self, question: Question, answer: str, by: str) -> None:
        """Store an answer, and apply it to all patients."""
        now_ms = self._context.wall_ms()
        stored = StoredAnswer(kind=question.kind, code=question.code, answer=answer, by=by, time_ms=now_ms)
        async with self._answering:
            with trio.CancelScope(shield=True):  # A caller who leaves must not leave it half applied.
                flagged = await in_thread(self._keep_decided_flags) if question.kind == "flag" else []
                async with self._store.opt_outs.recording:
                    await in_thread(self._answers.put, stored)
                log.warning("%s answers the question %s about a %s: %s", by, id_of(question), question.kind, answer)
                await self._apply_labels()
                self._choices.rescan()  # It tries again if the disk fails now.
            await self._choices.work(await self._choices.pending_jobs())
            if flagged:
                await self._protections.announce(flagged)
                if self.on_flags_changed:
                    await self.on_flags_changed(flagged)
        await self.refresh()

    def _keep_decided_flags(self) -> list[str]:
        """Mark the flags that the desk has kept, so that no answer opens them. Return all MRNs with unnamed flags."""
        mrns = list[str]()
        with self._protections.transaction():
            for (mrn, mark), flags in flags_by_patient(self._store).items():
                mrns.append(mrn)
                if is_kept_by_desk(self._store, mrn, mark, flags):
                    self._protections.keep(flags)
        return [*dict.fromkeys(mrns)]

    async def _apply_labels(self) -> None:
        await in_thread(self._answers.all, reads_only=True)
        settings = ConversionSettings(self._answers.completing(self._settings))
        if settings.digest != self._held.conversion_settings.digest:
            self._held.conversion_settings = settings
            self.on_labels_changed()
