"""Stores which patients the EHR protects, and which were forgotten, so that no search or export registers them.

Both are flags on the hospital's MRNs, because such a patient may have neither a chart nor a name here.
``node.hospital.people.patient_erasure`` has the other members keep the flags, so that they outlast the disk.

A flag has a *reason*, which is stored text. It says what has set the flag, such as a label or a field of HL7 v2. An
opt-out's reason begins with ``OPT_OUT``.

A flag stays on the MRN under which it was set, and decisions read the patient's whole group (``person``). Charts do not
show every merge: a protected patient often has none. So a merge sets the mark ``merge from MRN`` on the survivor, which
then *inherits* each flag of that MRN as ``REASON from MRN``. Only the end of an inherited flag is stored. It leaves the
original as it is, because the merge may be wrong. Releases up to 0.13.2 stored such flags as copies, without a mark.

The *policy* says what a protection does. With ``closed``, the patient gets no unclaimed chart, and an emergency reads
only if she has a key. With ``emergency``, consents and emergencies permit reads, but no treatment does. With ``open``,
it does nothing. A reason's step gives its policy (``EhrSettings.policy_at``). An opt-out has a policy of its own, which
is never ``open``, and the strictest one counts. A patient who is not protected has the policy ``open``. So has one
whose flag is only ``in doubt``: that limits what other hospitals read, and neither her registration nor her treatment.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from threading import RLock
from typing import Any, NamedTuple, get_args

from node.formats.fhir.consent_forms import KEPT, name_of_flag
from node.formats.fhir.meta import unknown_in_meta
from node.formats.fhir.mrn import DESK_SYSTEM, Mrn, is_resource_id, normalise_mrn
from node.formats.fhir.patient_matching import patient_security_labels
from node.formats.fhir.privacy_choices import (
    OPT_OUT,
    has_opt_out_expired,
    source_of_opt_out,
)
from node.hospital.member.hooks import RequiredHook
from node.hospital.member.threads import in_thread
from node.hospital.member.unknown_codes import UnknownCodeCounts
from node.hospital.people.code_answers import CodeAnswerStore, forms_of
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.person import group_mrns
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import Import, Keep, Key, Merger, Stage
from node.hospital.vault.tables import Table
from node.ledger.views.access import PractitionerChartRights
from node.settings.config import EhrSettings, ProtectionPolicy

PROTECTED = "patient.protected"
FORGOTTEN = "patient.forgotten"
LABELS = frozenset({"R", "V", "VIP", "CEL", "EMP"})
"""HL7's security labels of a Patient: restricted, very restricted, VIP, celebrity and employee."""
_ORDINARY_LABELS = frozenset({"N", "M", "L", "U"})
# Reasons: a label on the EHR's Patient, one on a Patient from the gateway, and the beginning of each from a file.
_LABELLED = "label"
DELIVERED = "delivery"
BY_FILE = "file "
# These two are only marks, and protect nobody. The second lets an objection follow its MRN to a chart with a key.
_FORGOTTEN = "forgotten"
_MOVED_OBJECTION = "moved objection"
_NO_PROTECTIONS = {_FORGOTTEN, _MOVED_OBJECTION}
_STRICTEST = EhrSettings()
_FROM = " from "
_MERGE = "merge"
MERGE_MARK = _MERGE + _FROM
_INHERITED_OBJECTION = "objection" + _FROM


class ProtectionFlag(NamedTuple):
    """The last change of one reason to protect an MRN. Each reason has its own source, which alone can end it."""

    mrn: str
    reason: str
    time_ms: int
    is_set: bool

    @property
    def marks_erasure(self) -> bool:
        """Whether it says that the patient was forgotten. The erasure's own tombstone sets it again."""
        return self.reason == _FORGOTTEN

    @property
    def mark(self) -> str:
        """What its source has said, such as ``ARV LOC``."""
        return mark_of(self.reason)


class MergedMrn(NamedTuple):
    """An MRN that was merged into another one, written with that one's system and its normalised value, ``origin``.

    The survivor has withdrawn the objections that it had inherited up to ``withdrawn_ms``.
    """

    mrn: str
    origin: str
    merged_ms: int
    withdrawn_ms: int


def protection_flags_from_ehr(patients: Iterable[dict[str, Any]]) -> dict[str, bool]:
    """Return the protection flags that a person's current Patient resources in the EHR set or clear."""
    return {_LABELLED: not LABELS.isdisjoint(patient_security_labels(patients))}


def mark_of(reason: str) -> str:
    """Return what a flag says, whichever source has set it."""
    return reason.removeprefix(BY_FILE).partition(_FROM)[0].replace(DELIVERED, _LABELLED)


def is_flag_of_mark(reason: str, mark: str) -> bool:
    """Tell whether a reason is any source's flag for a mark. ``ARV LOC`` is one for ``ARV`` too."""
    return f"{mark_of(reason)} ".startswith(f"{mark} ")


def remaining_rights(
    rights: PractitionerChartRights, protection: ProtectionPolicy, objected_ms: int | None
) -> PractitionerChartRights:
    """Return what a chart's protection and its patient's opt-out leave of a practitioner's rights."""
    if objected_ms is not None:
        return rights.by_consent(with_emergencies=False, since_ms=objected_ms)
    return rights if protection == "open" else rights.by_consent(with_emergencies=protection == "emergency")


class PatientProtections:
    """The protection flags at one hospital. The methods that are not async block on the disk.

    Attributes:
        forms, answers: what the hospital's forms and flags mean, and the answers that are part of that.
        new_marks: the marks of the flags of HL7 v2 that were set since the start.
        policy_at, opt_out_policy: the settings for the steps of protections, and for opt-outs.
        unknown_labels: the labels of Patients that neither protect nor are ordinary. Most are harmless, such as
            ``HTEST``, and an EHR may put one on everybody. So they close no chart, but the operator's status has them.
        on_change: called after ``learn`` has changed a flag.
        on_flagged: called then too, with the MRNs.
    """

    _changing = RLock()

    on_flagged = RequiredHook[Callable[[Sequence[str]], Awaitable[None]]]()

    def __init__(
        self, data_keys: DataKeyStore, settings: EhrSettings = _STRICTEST, wall_ms: Callable[[], int] = lambda: 0
    ) -> None:
        """Store them with the data keys, so that every backup has them."""
        self._rows = PROTECTIONS.open(data_keys)
        self._relations = ChartRelationStore(data_keys)
        self._mrn_index = MrnIndex(data_keys)
        self._wall_ms = wall_ms
        self.answers = CodeAnswerStore(data_keys, self._find_flag_names)
        self.forms = forms_of(settings, self.answers)
        self.new_marks = set[str]()
        self._restored_names = set[str]()
        self.policy_at = settings.policy_at
        self.opt_out_policy = settings.opt_out_policy
        self.unknown_labels = UnknownCodeCounts()
        self.on_change: Callable[[], None] = lambda: None

    def read_labels(self, patients: Sequence[dict[str, Any]], *, is_complete: bool = True) -> dict[str, bool]:
        """Return the flag that a person's Patient resources set or clear, and count their unknown labels.

        Unless the sender ``is_complete``, as the EHR is, only an ordinary label clears it. The EHR cannot be told of
        an unknown element in ``meta``, so a protecting code in one counts too.
        """
        codes = patient_security_labels(patients)
        unknown = [element for each in patients for element in unknown_in_meta(each).items()]
        self.unknown_labels.add(f"meta.{name}" for name, _ in unknown)
        self.unknown_labels.add(codes - LABELS - _ORDINARY_LABELS - {""})
        if LABELS & patient_security_labels({"meta": {"security": value}} for _, value in unknown):
            return {_LABELLED: True}
        return protection_flags_from_ehr(patients) if is_complete or codes & (LABELS | _ORDINARY_LABELS) else {}

    def flags_under(self, mrns: Iterable[str]) -> dict[str, bool]:
        """Return the reasons that protect some MRNs or have done so, and whether each is still set."""
        flags = (flag for mrn in filter(_has_system, mrns) for flag in self._of(mrn) if _protects(flag.reason))
        return {flag.reason: flag.is_set for flag in sorted(flags, key=lambda each: each.is_set)}

    def policy_for(self, mrns: Iterable[str]) -> ProtectionPolicy:
        """Return what the hospital has decided for the patient with these MRNs; ``open`` if nothing protects them."""
        return self.policy_under(self.group_mrns(mrns))

    def group_mrns(self, mrns: Iterable[str]) -> list[str]:
        """Return all MRNs that the patient with these has in the charts that this hospital has merged."""
        return group_mrns(self._relations, self._mrn_index, mrns)

    def policy_under(self, mrns: Iterable[str]) -> ProtectionPolicy:
        """Like ``policy_for``, but without the rest of the group. It only tells where a protection is."""
        policies = map(self._policy_of, self._reasons(mrns))
        return min(policies, key=get_args(ProtectionPolicy).index, default="open")

    def _policy_of(self, reason: str) -> ProtectionPolicy:
        if reason.startswith(OPT_OUT):
            return self.opt_out_policy
        return self.policy_at(self.forms.step_of_flag(mark_of(reason))) if _protects(reason) else "open"

    def is_in_doubt(self, mrns: Iterable[str]) -> bool:
        """Tell whether a flag puts the patient with these MRNs on the step ``in doubt``."""
        marks = (mark_of(reason) for reason in self._reasons(mrns))
        return self.policy_at("protected") != "open" and "in doubt" in map(self.forms.step_of_flag, marks)

    def unnamed_flags(self, mrns: Iterable[str] | None = None) -> list[ProtectionFlag]:
        """Return the flags of some patients, or of all, whose meaning is in neither the standard nor the settings."""
        if self.policy_at("protected") == "open":
            return []
        rows = self._rows.values() if mrns is None else map(self._stored, filter(_has_system, mrns))
        return [flag for row in rows for flag in row if flag.is_set and self.forms.question_of_flag(flag.mark)]

    def keep(self, flags: Iterable[ProtectionFlag]) -> None:
        """Let some flags protect their patient whatever the hospital answers. What ends them ends that too."""
        for flag in flags:
            self.set_flags([flag.mrn], {flag.reason.partition(_FROM)[0].removesuffix(KEPT) + KEPT: True})

    def _find_flag_names(self) -> set[str]:
        return {name_of_flag(flag.mark) for row in self._rows.values() for flag in row} - {""}

    def opt_out_sources(self, mrns: Iterable[str]) -> dict[str, bool]:
        """Return where the EHR has stated a patient's general refusals: True for her own, False if inherited."""
        flags = sorted(reason for reason in self._reasons(mrns) if reason.startswith(OPT_OUT))
        own = {source_of_opt_out(flag) for flag in flags if _FROM not in flag}
        return {source: source in own for source in map(source_of_opt_out, flags)}

    def restrictions_for(self, mrns: Iterable[str]) -> set[str]:
        """Tell the causes of ``policy_for`` apart, as ``opt-out`` and ``protection``."""
        reasons = (each for each in self._reasons(self.group_mrns(mrns)) if self._policy_of(each) != "open")
        return {"opt-out" if reason.startswith(OPT_OUT) else "protection" for reason in reasons}

    def may_be_matched(self, mrns: Sequence[str], *, in_emergency: bool) -> bool:
        """Tell whether another hospital's discovery may find a patient. After an opt-out, none may."""
        policy = self.policy_for(mrns)
        is_found = in_emergency and policy == "emergency" and "opt-out" not in self.restrictions_for(mrns)
        return policy == "open" or is_found

    def opt_out_times(self, mrn: str) -> dict[str, int]:
        """Return when each general refusal under one MRN was stored, by its source."""
        return {source_of_opt_out(flag.reason): flag.time_ms for flag in self._of(mrn) if self._is_opt_out(flag)}

    def all_opt_outs(self) -> list[ProtectionFlag]:
        """Return the general refusals of all patients."""
        return [flag for row in self._rows.values() for flag in row if self._is_opt_out(flag)]

    def _is_opt_out(self, flag: ProtectionFlag) -> bool:
        return flag.is_set and flag.reason.startswith(OPT_OUT) and not self._has_expired(flag)

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Let this thread read and change flags, and other rows with them, in one step."""
        with self._changing, self._rows.transaction():
            yield

    def policy_for_chart(self, mrns: Iterable[str], *, is_keyless: bool) -> ProtectionPolicy:
        """Like ``policy_for``, but a patient with a key decides about emergencies herself."""
        policy = self.policy_for(mrns)
        return "emergency" if policy == "closed" and not is_keyless else policy

    def was_forgotten(self, mrns: Iterable[str]) -> bool:
        """Tell whether a patient was ever forgotten. They may have returned since."""
        return _FORGOTTEN in self._reasons(mrns)

    def mark_forgotten(self, mrns: Iterable[str]) -> None:
        """Store that a patient was forgotten."""
        self.set_flags(mrns, {_FORGOTTEN: True})

    def has_moved_objection(self, mrns: Iterable[str]) -> bool:
        """Tell whether one of these MRNs has left a chart to which its patient had objected."""
        return _MOVED_OBJECTION in self._reasons(mrns)

    async def mark_moved_objection(self, mrn: str) -> None:
        """Store that an MRN leaves a chart to which its patient has objected."""
        await self.learn([mrn], {_MOVED_OBJECTION: True})

    async def copy_flags(self, old: str, new: str) -> None:
        """Give a patient's new MRN the flags of her old one."""
        reasons = await in_thread(self._reasons, [old]) - {_FORGOTTEN}
        await self.learn([new], {each: True for each in reasons if not each.startswith(MERGE_MARK)})

    async def mark_merge(self, duplicate: str, survivor: str) -> None:
        """Let an MRN inherit the present and future restrictions of another one."""
        await self.learn([survivor], {MERGE_MARK + normalise_mrn(duplicate): True})

    async def end_merge(self, duplicate: str, survivor: str) -> None:
        """End the mark of a merge, and the flags that the survivor has from the duplicate."""
        reasons = await in_thread(self._reasons, [survivor])
        await self.learn(
            [survivor], {each: False for each in reasons if each.endswith(_FROM + normalise_mrn(duplicate))}
        )

    def merged_into(self, mrn: str) -> list[MergedMrn]:
        """Return the MRNs whose restrictions this one inherits."""
        return [*_merged_mrns(self._stored(mrn))] if _has_system(mrn) else []

    def end_inherited_objection(self, mrn: str, origin: str, time_ms: int) -> None:
        """Store that the survivor of a merge has withdrawn the objections that it has inherited until some time."""
        self.merge([ProtectionFlag(mrn, _INHERITED_OBJECTION + origin, time_ms, False)])

    def ended_on_survivor(self, retired: str, survivors: Iterable[str]) -> set[str]:
        """Return the protections of a merged MRN that the EHR has since ended on the survivor."""
        ended = [each for mrn in survivors for each in self._of(mrn) if not each.is_set]
        reasons = set()
        for flag in self._of(retired):
            inherited = _inherited(flag.reason, normalise_mrn(retired))
            if flag.is_set and any(each.reason == inherited and each.time_ms >= flag.time_ms for each in ended):
                reasons.add(flag.reason)
        return reasons

    async def learn(self, mrns: Iterable[str], marks: Mapping[str, bool]) -> bool:
        """Set or end flags, and have the other members told. Tell whether one has changed."""
        mrns = [*mrns]
        has_changed = await in_thread(self.set_flags, mrns, marks) if marks else False
        if has_changed:
            await self.announce(mrns)
        return has_changed

    async def announce(self, mrns: Sequence[str]) -> None:
        """Have treatments and the other members follow, after ``set_flags`` has changed a flag."""
        self.on_change()
        await self.on_flagged(mrns)

    def set_flags(self, mrns: Iterable[str], marks: Mapping[str, bool]) -> bool:
        """Set or end flags, and tell whether one has changed. Ending ``ARV`` also ends ``ARV LOC``."""
        added, ended = ({mark for mark, is_set in marks.items() if is_set == wanted} for wanted in (True, False))
        changes = list[ProtectionFlag]()
        new_marks = {mark for mark in map(mark_of, added) if name_of_flag(mark)} - self.new_marks
        with self._changing:
            if any(map(self.forms.question_of_flag, new_marks)):
                self.answers.keep_met_flags()
            for mrn in filter(_has_system, mrns):
                flags = self._of(mrn)
                known = {(each.mrn, each.reason): each.is_set for each in flags}
                wanted = {key: False for key in known if any(f"{key[1]} ".startswith(f"{e} ") for e in ended)}
                wanted |= {(mrn, reason): True for reason in added}
                # The later one wins, also if the clock was set back.
                time_ms = max([self._wall_ms(), *(each.time_ms + 1 for each in (*self._read(mrn), *flags))])
                changes += [
                    ProtectionFlag(*key, time_ms, new) for key, new in wanted.items() if new != known.get(key, False)
                ]
            self._keep(changes)
            self.new_marks |= new_marks
        return bool(changes)

    def restore(self, reported_flags: Sequence[ProtectionFlag]) -> None:
        """Like ``merge``, for flags that the store may have lost. A new name protects until its answer."""
        with self._changing:
            asked = (each for each in reported_flags if each.is_set and self.forms.question_of_flag(each.mark))
            lost = {name_of_flag(each.mark) for each in asked if each not in self._read(each.mrn)}
            if names := lost - self._restored_names:
                self.answers.keep_met_flags(names - self._find_flag_names())
                self._restored_names |= names
            self.merge(reported_flags)

    def merge(self, reported_flags: Iterable[ProtectionFlag]) -> None:
        """Store the flags that are newer than the stored ones. Their order does not matter."""
        with self.transaction():
            self._keep(reported_flags)

    def _keep(self, marks: Iterable[ProtectionFlag]) -> None:
        for mark in marks:
            before = self._read(mark.mrn)
            # Sorted by MRN, reason and time, so the newest flag of each reason stays.
            newest = {(each.mrn, each.reason): each for each in sorted([*before, mark])}
            if (after := [*newest.values()]) != before:
                self._rows.put(normalise_mrn(mark.mrn), after)

    def _reasons(self, mrns: Iterable[str]) -> set[str]:
        flags = (flag for mrn in filter(_has_system, mrns) for flag in self._of(mrn))
        return {flag.reason for flag in flags if flag.is_set and not self._has_expired(flag)}

    def _has_expired(self, flag: ProtectionFlag) -> bool:
        today = datetime.fromtimestamp(self._wall_ms() / 1000, UTC).date()
        return flag.reason.startswith(OPT_OUT) and has_opt_out_expired(flag.reason, today)

    def _of(self, mrn: str, passed: frozenset[str] = frozenset()) -> list[ProtectionFlag]:
        """Return an MRN's flags, with those that it inherits. ``passed`` ends a circle of merges."""
        stored = self._stored(mrn)
        if not stored:
            return []
        passed |= {normalise_mrn(mrn)}
        inherited = [
            ProtectionFlag(mrn, _inherited(flag.reason, merged.origin), max(flag.time_ms, merged.merged_ms), True)
            for merged in _merged_mrns(stored)
            if merged.origin not in passed
            for flag in self._of(merged.mrn, passed)
            if flag.is_set and _protects(flag.reason)
        ]
        newest_ms = {each.reason: each.time_ms for each in sorted(stored, key=lambda each: each.time_ms)}
        newer = {each.reason: each for each in inherited if each.time_ms > newest_ms.get(each.reason, -1)}
        return [*(each for each in stored if each.is_set or each.reason not in newer), *newer.values()]

    def _stored(self, mrn: str) -> list[ProtectionFlag]:
        return [each for each in self._read(mrn) if _has_same_system(mrn, each.mrn)]

    def _read(self, mrn: str) -> list[ProtectionFlag]:
        """Return the flags of each MRN that has this value."""
        return self._rows.get(normalise_mrn(mrn)) or []


def _protects(reason: str) -> bool:
    return reason not in _NO_PROTECTIONS and not reason.startswith(MERGE_MARK)


def _inherited(reason: str, origin: str) -> str:
    return reason.partition(_FROM)[0] + _FROM + origin


def _merged_mrns(stored: Sequence[ProtectionFlag]) -> Iterator[MergedMrn]:
    for mark in stored:
        if mark.is_set and mark.reason.startswith(MERGE_MARK):
            origin = mark.reason.removeprefix(MERGE_MARK)
            ends_ms = (each.time_ms for each in stored if each.reason == _INHERITED_OBJECTION + origin)
            yield MergedMrn(f"{Mrn.parse(mark.mrn).system}|{origin}", origin, mark.time_ms, max(ends_ms, default=-1))


def _has_system(mrn: str) -> bool:
    return not is_resource_id(mrn)


def _has_same_system(mrn: str, other: str) -> bool:
    """An MRN that was typed without a system may be of any."""
    systems = {Mrn.parse(mrn).system, Mrn.parse(other).system}
    return len(systems) == 1 or DESK_SYSTEM in systems


def _adopt_flags(merger: Merger) -> None:
    own = merger.component(PatientProtections)
    # Only the predecessor knew what its flags mean. They protect until this hospital is asked.
    old = PatientProtections(merger.old)
    own.answers.keep_met_flags(old._find_flag_names())
    for flags in PROTECTIONS.open(merger.old).values():
        for flag in flags:
            if flag.is_set:
                own.set_flags([merger.renamed(flag.mrn)], {flag.reason: True})
                # Its earlier answer was about its own patients, and the question does not come again.
                is_answered = not own.forms.names_flag(flag.mark) and own.forms.step_of_flag(flag.mark) == "nothing"
                if is_answered and _FROM not in flag.reason and old.forms.step_of_flag(flag.mark) != "nothing":
                    own.keep([flag._replace(mrn=merger.renamed(flag.mrn))])
            # Whether a flag is inherited depends on the times of the original, the merge and the end.
            if flag.is_set or _FROM in flag.reason:
                own.merge([flag._replace(mrn=merger.renamed(flag.mrn))])


PROTECTIONS = Table(
    "protected",
    Key[str]("normalised MRN"),
    list[ProtectionFlag],
    content="whether a patient is protected or forgotten, and merged MRNs",
    on_damage="fail",
    at_merger=Import(_adopt_flags, Stage.RESTRICTIONS),
    at_forget=Keep("it keeps the EHR from bringing the name back"),
    after_restore="peers",
)
