"""Decides what a statement about a patient does. Pure.

A live source is the hospital's own word of today. A file may be of any age, and from anybody. So a file may close a
chart, but it opens only what a file has closed, and it overrules no live source. Sharing cannot be undone, so in doubt
the chart stays closed and the desk asks the patient.

| statement | from a live source | from a file |
|---|---|---|
| opt-out, protection | counts | counts, unless it is over. If it may be, or is another organisation's, it pauses |
| the end of one, or of a death | counts, unless it is late | counts if later than the file that it ends; else a task |
| death | counts, unless it is late | counts if the patient has no live source; else a task |
| merge | counts, unless it is late | a task |
| name, address, telephone | counts, unless it is late | fills a blank, or replaces a file's; another name is a task |

What counts is stored under its source, and an end removes only what that source has stored (``protections``,
``opt_out_rules``, ``deaths``). ``mpi`` lets a merge of two different people wait for the desk.

Example: the gateway protects Ann. A file of 2019 then has her with the label ``N``. She stays protected, and the desk
gets a task. If a file had protected her, and a message with a later EVN segment ended that, she would be open again.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date
from typing import assert_never

from msgspec.structs import replace

from node.formats.fhir.consent_forms import NO_FORMS, ConsentForms
from node.formats.fhir.patient_matching import Demographics, name_tokens
from node.formats.fhir.privacy_choices import (
    OPT_OUT,
    TASK_READINGS,
    PrivacyChoice,
    has_opt_out_expired,
    is_provably_later,
    opt_out_flags,
    source_of_opt_out,
)
from node.hospital.ehr.statements.model import (
    DETAILS,
    NOBODY,
    Death,
    Decision,
    Details,
    Merge,
    Name,
    Protection,
    SharingChoice,
    Source,
    Statement,
)
from node.hospital.people.deaths import FILES, DeathStatement, day_of_death
from node.hospital.people.identity_rules import apply_demographics_update, is_late
from node.hospital.people.mpi import DemographicsReceived, MpiEntry
from node.hospital.people.opt_out_rules import (
    IN_FILE,
    StoredChoice,
    day_of,
    digest_of,
    refusals_in_force,
)
from node.hospital.people.protections import BY_FILE, is_flag_of_mark, mark_of

APPLIED = Decision("applied")
KNOWN = Decision("known")
FOR_THE_DESK = Decision("task", "CareTrace cannot apply it by itself")
_OUTDATED = Decision("ignored", "a later statement is known")
_REPEATED = Decision("ignored", "it has come before, and was decided then")
_NOT_BY_FILE = Decision("task", "a file ends only what an earlier file has set")
_UNORDERED = Decision("paused", "the opposite is known too, and nothing says which is later")


@dataclass(frozen=True, slots=True, kw_only=True)
class Known:
    """What the hospital knows of a patient. A live source needs only ``newest_s``.

    Attributes:
        newest_s: the time of the newest statement of this kind that a live source has made.
        has_live_source: a live source describes this patient, or all of the hospital's.
        person: her demographics, without placeholders.
        by_files: the parts of them that only files have stated.
        flags: the reasons of her protections, and whether each is set or has ended.
        file_times: the time of the newest file about each mark, her ``death``, her ``name`` and her ``details``.
        is_repeat: a file has made this very statement before.
        is_mergeable: the hospital knows both MRNs of a merge, and has not related them yet.
        is_placeholder: the stated name only stands in for an unknown one.
    """

    newest_s: int = 0
    has_live_source: bool = True
    person: Demographics = NOBODY
    by_files: Demographics = NOBODY
    flags: Mapping[str, bool] = field(default_factory=dict)
    choices: Sequence[StoredChoice] = ()
    deaths: Sequence[DeathStatement] = ()
    file_times: Mapping[str, int] = field(default_factory=dict)
    is_repeat: bool = False
    is_mergeable: bool = False
    is_placeholder: bool = False
    forms: ConsentForms = NO_FORMS
    today: date = date.min


def decide(statement: Statement, source: Source, known: Known) -> Decision:
    """Return what a statement does."""
    if source.is_superseded:
        return _OUTDATED
    if source.entrance != "file":
        # A late restriction counts all the same: the newer message may only have left it out.
        return _OUTDATED if is_late(source.time_s, known.newest_s) and not statement.restricts else APPLIED
    if source.is_foreign and isinstance(statement, Protection) and not statement.restricts:
        return Decision("ignored", "it only says that another organisation does not protect the patient")
    decision = _decide_for_file(statement, known)
    if decision.effect in ("known", "ignored"):
        return decision
    if known.is_repeat and not (decision.effect == "applied" and _is_stated_anew(statement, known)):
        return _REPEATED
    if source.is_stored:
        return Decision("paused", "it was in a stored file") if statement.restricts else _OUTDATED
    if source.is_foreign and statement.restricts:
        return Decision("paused", "another organisation has recorded it")
    return decision


def _is_stated_anew(statement: Statement, known: Known) -> bool:
    """She may return to a former name or address."""
    return isinstance(statement, Name | Details) and statement.time_s > known.file_times.get(statement.fact, 0) > 0


def _decide_for_file(statement: Statement, known: Known) -> Decision:
    match statement:
        case SharingChoice(choice) if choice.reading in ("unrelated", "unknown"):
            return KNOWN
        case SharingChoice(choice):
            return _refusal(choice, known) if statement.restricts else _permission(choice, known)
        case Protection(mark, restricts=True) if known.forms.step_of_flag(mark) == "nothing":
            return KNOWN
        case Protection():
            return _protection(statement, known) if statement.restricts else _end_of_protection(statement, known)
        case Death():
            return _end_of_death(statement, known) if statement.death == "no" else _death(statement, known)
        case Merge():
            return Decision("task", "a file merges no patients") if known.is_mergeable else KNOWN
        case Name():
            return _name(statement, known)
        case Details():
            return _details(statement, known)
        case _:
            assert_never(statement)


# --- What a live source's statement must not be older than ------------------------------------------------------------


def last_word_on_death_s(entry: MpiEntry, report: DemographicsReceived) -> int:
    """Return ``newest_s`` for a message's word on a death. A newer message that is silent on it denies no death."""
    state = entry.state
    stated_s = (each.event_s for each in state.deaths if each.source == report.source)
    own_s = max([state.alive_s.get(report.source, 0), *stated_s])
    is_denied_by_unknown = entry.person.death == "no" and not state.alive_s
    if report.person.has_died and not is_denied_by_unknown and own_s < state.updated_s:
        return own_s + 1  # A late message from the very second of its sender's last word may be a resend.
    return max(own_s, state.updated_s)


def last_word_on_relation_s(one: MpiEntry, other: MpiEntry) -> int:
    """Return ``newest_s`` for a merge, a renumbering, a link or an unlink of two MRNs."""
    return max(one.state.linked_s.get(other.mrn, 0), other.state.linked_s.get(one.mrn, 0))


# --- Choices about sharing --------------------------------------------------------------------------------------------


def _refusal(choice: PrivacyChoice, known: Known) -> Decision:
    if any(has_opt_out_expired(flag, known.today) for flag in opt_out_flags([choice])):
        return Decision("ignored", "it has expired")
    if any(each.digest == digest_of(choice) for each in refusals_in_force(known.choices, known.forms)):
        return KNOWN
    on_form = _on_form(choice, known.choices, known.forms)
    if any(each.is_ended_by_desk and each.digest == digest_of(choice) for each in on_form):
        return Decision("ignored", "the desk has ended it")
    # The desk ends a refusal after asking the patient, so that is a permission of that day.
    permitted = [each.decided for each in on_form if not each.is_refusal]
    permitted += [day_of(each.seen_ms) for each in on_form if each.is_ended_by_desk]
    if any(is_provably_later(each, choice.decided) for each in permitted):
        return _OUTDATED
    if _was_withdrawn(choice, known):
        return _UNORDERED
    return APPLIED if all(is_provably_later(choice.decided, each) for each in permitted) else _UNORDERED


def _was_withdrawn(choice: PrivacyChoice, known: Known) -> bool:
    """A live source that withdraws a refusal leaves no choice and no date, but only an ended flag."""
    ended = (reason for reason, is_set in known.flags.items() if reason.startswith(OPT_OUT) and not is_set)
    return choice.source in {*map(source_of_opt_out, ended)} - {each.source for each in known.choices}


def _permission(choice: PrivacyChoice, known: Known) -> Decision:
    """Decide about an opt-in, or a form that refuses no longer."""
    opposed = refusals_opposed_by(choice, known)
    if not opposed and refusals_in_force(known.choices, known.forms):
        return Decision("ignored", "her opt-out is on another form, or later")
    is_proved = choice.reading == "opt-in" and all(
        each.source.startswith(IN_FILE) and is_provably_later(choice.decided, each.decided) for each in opposed
    )
    if opposed and not is_proved:
        return _NOT_BY_FILE
    # Without a refusal it is stored too: an older file may still come.
    return APPLIED if is_proved and digest_of(choice) not in (each.digest for each in known.choices) else KNOWN


def result_of_choice(choice: PrivacyChoice, after: Known) -> Decision:
    """Tell what has come of a live source's choice, which ``opt_out_rules`` has ordered among her other ones."""
    in_force = _on_form(choice, refusals_in_force(after.choices, after.forms), after.forms)
    if choice.reading in TASK_READINGS:
        return FOR_THE_DESK
    if choice.reading == "opt-out":
        return APPLIED if in_force else _OUTDATED
    if choice.reading == "opt-in" and in_force:
        return FOR_THE_DESK if refusals_opposed_by(choice, after) else _OUTDATED
    return APPLIED if choice.reading in ("opt-in", "ended") else KNOWN


def refusals_opposed_by(choice: PrivacyChoice, known: Known) -> list[StoredChoice]:
    """Return the refusals in force that a permission would end, if it were her last word."""
    on_form = _on_form(choice, refusals_in_force(known.choices, known.forms), known.forms)
    return [each for each in on_form if not is_provably_later(each.decided, choice.decided)]


def _on_form(choice: PrivacyChoice, stored: Iterable[StoredChoice], forms: ConsentForms) -> list[StoredChoice]:
    return [each for each in stored if forms.is_same_form(choice.form, each.form)]


# --- Protections and deaths -------------------------------------------------------------------------------------------


def _protection(statement: Protection, known: Known) -> Decision:
    flags = flags_of(statement, known)
    if any(flags.values()):
        return KNOWN
    ended_s = _file_time_s(statement, known)
    if is_late(statement.time_s, ended_s):
        return _OUTDATED
    is_last = statement.time_s > ended_s > 0 and all(each.startswith(BY_FILE) for each in flags)
    return _UNORDERED if (flags or ended_s) and not is_last else APPLIED


def _end_of_protection(statement: Protection, known: Known) -> Decision:
    in_force = [reason for reason, is_set in flags_of(statement, known).items() if is_set]
    return _end([each.startswith(BY_FILE) for each in in_force], statement.time_s, _file_time_s(statement, known))


def flags_of(statement: Protection, known: Known) -> dict[str, bool]:
    """Return the flags that any source has stored for a statement's mark. Only an end covers all values of a field."""
    mark = statement.mark
    flags = ((reason, is_set) for reason, is_set in known.flags.items() if is_flag_of_mark(reason, mark))
    return {reason: is_set for reason, is_set in flags if not statement.restricts or mark_of(reason) == mark}


def _file_time_s(statement: Protection, known: Known) -> int:
    """The end of ``ARV`` is also that of ``ARV LOC``."""
    own = statement.mark
    times = known.file_times.items()
    return max(
        (time_s for mark, time_s in times if is_flag_of_mark(mark, own) or is_flag_of_mark(own, mark)), default=0
    )


def _death(statement: Death, known: Known) -> Decision:
    if known.deaths and statement.death in ("yes", day_of_death(known.deaths)):
        return KNOWN
    if is_late(statement.time_s, known.file_times.get("death", 0)):
        return _OUTDATED
    return Decision("task", "only the hospital's own systems report its deaths") if known.has_live_source else APPLIED


def _end_of_death(statement: Death, known: Known) -> Decision:
    decision = _end([each.source == FILES for each in known.deaths], statement.time_s, known.file_times.get("death", 0))
    # Each message from her lifetime says that she is alive. A day of grace stands in for time zones.
    died = (day_of_death(known.deaths) or "").replace("-", "")
    is_from_lifetime = statement.time_s > 0 and is_provably_later(died, day_of(statement.time_s * 1000, 1))
    return _OUTDATED if decision.effect == "task" and is_from_lifetime else decision


def _end(are_by_files: Sequence[bool], time_s: int, set_s: int) -> Decision:
    """Decide about the end of what is in force, given whether a file has set each, and when the last one has."""
    if not are_by_files:
        return KNOWN
    if is_late(time_s, set_s):
        return _OUTDATED
    return APPLIED if all(are_by_files) and time_s > set_s > 0 else _NOT_BY_FILE


# --- Demographics -----------------------------------------------------------------------------------------------------


def _name(statement: Name, known: Known) -> Decision:
    person = known.person
    if known.is_placeholder and person.given:
        return Decision("ignored", "it has no real given name")
    after = apply_demographics_update(person, statement.person)
    if after == person:
        return Decision("ignored", "it is a former name") if statement.person.version in person.earlier else KNOWN
    if is_late(statement.time_s, known.file_times.get("name", 0)):
        return _OUTDATED
    if not known.has_live_source or person.version == known.by_files.version or _only_adds(person, after):
        return APPLIED
    # Another spelling, a title or a middle name is no other name.
    has_name = person.has_name_of(after) and name_tokens(after.family) == name_tokens(person.family)
    if has_name and after.birth_date.startswith(person.birth_date):
        return Decision("ignored", "the hospital's own systems spell the name otherwise")
    return Decision("task", "the hospital's own systems have another name or birth date")


def _only_adds(person: Demographics, after: Demographics) -> bool:
    parts = ((person.given, after.given), (person.family, after.family), (person.national_id, after.national_id))
    return all(old in ("", new) for old, new in parts) and after.birth_date.startswith(person.birth_date)


def _details(statement: Details, known: Known) -> Decision:
    after = known.person.updated(statement.person)
    new = [part for part in DETAILS if getattr(after, part) != getattr(known.person, part)]
    is_outdated = is_late(statement.time_s, known.file_times.get("details", 0))

    def may_change(part: str) -> bool:
        present = getattr(known.person, part)
        is_by_file = not known.has_live_source or present == getattr(known.by_files, part)
        return not present or (is_by_file and not is_outdated)

    taken = {part: getattr(statement.person, part) for part in new if may_change(part)}
    if len(taken) == len(new):
        return APPLIED if new else KNOWN
    kept = _OUTDATED if is_outdated else Decision("ignored", "the hospital's own systems have other details")
    return Decision("applied", f"in part: {kept.why}", Details(replace(NOBODY, **taken))) if taken else kept
