"""Follows one patient's forms and flags in memory, by the rules that the node applies to its stored rows."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import date

from node.formats.fhir.consent_forms import ConsentForms, strictest
from node.formats.fhir.privacy_choices import TASK_READINGS, PrivacyChoice, has_opt_out_expired, opt_out_flags
from node.hospital.ehr.questions.rules import HospitalScale
from node.hospital.ehr.statements.model import Protection, SharingChoice, Source, Statement
from node.hospital.ehr.statements.rules import APPLIED, Known, decide
from node.hospital.people.opt_out_rules import StoredChoice, apply_choices, choices_for_tasks, refusals_in_force
from node.hospital.people.protections import is_flag_of_mark
from node.settings.config import Step


@dataclass(slots=True)
class RehearsedPatient:
    """Her general ``choices``, her open ``tasks`` by their sources and terms, and her flags' ``marks``."""

    choices: list[StoredChoice] = field(default_factory=list)
    tasks: dict[tuple[str, str], PrivacyChoice] = field(default_factory=dict)
    marks: set[str] = field(default_factory=set)
    protected_s: int = 0

    def take(self, statements: Sequence[Statement], source: Source, forms: ConsentForms, now_ms: int) -> None:
        """Apply what one message or resource says."""
        counting = [each for each in statements if decide(each, source, Known(newest_s=self.protected_s)) == APPLIED]
        if choices := [each.choice for each in counting if isinstance(each, SharingChoice)]:
            self._choose(choices, forms, now_ms)
        flags = [each for each in counting if isinstance(each, Protection)]
        ended = [each.mark for each in flags if not each.restricts]
        self.marks = {mark for mark in self.marks if not any(is_flag_of_mark(mark, each) for each in ended)}
        self.marks.update(each.mark for each in flags if each.restricts)
        if any(each.fact in ("protection", "opt-out") for each in counting):
            self.protected_s = max(self.protected_s, source.time_s)

    def _choose(self, choices: Sequence[PrivacyChoice], forms: ConsentForms, now_ms: int) -> None:
        flagged = {each.source for each in refusals_in_force(self.choices, forms)}
        self.choices = apply_choices(self.choices, choices, now_ms)
        stated = [*choices_for_tasks(self.choices, choices, flagged, forms)]
        sources = {each.source for each in stated}
        self.tasks = {key: task for key, task in self.tasks.items() if key[0] not in sources}
        self.tasks |= {(each.source, each.terms): each for each in stated if each.reading in TASK_READINGS}

    def step(self, scale: HospitalScale, today: date) -> Step:
        """Return her place on the scale."""
        refusals = refusals_in_force(self.choices, scale.forms)
        flags = opt_out_flags(PrivacyChoice(source=e.source, reading="opt-out", last_day=e.last_day) for e in refusals)
        steps = [*(task.step for task in self.tasks.values()), *map(scale.step_of_flag, self.marks)]
        if any(is_set and not has_opt_out_expired(flag, today) for flag, is_set in flags.items()):
            steps.append(scale.step_of_opt_out)
        return strictest(steps)

    def count_tasks(self) -> int:
        """Count the desk's tasks about her forms."""
        return len({task.source for task in self.tasks.values() if not task.open_question})
