"""Decides whether a record's content may leave this member: to a reader, in a search, as a copy, or for a study.

The ledger has decided before, by what every member knows. The holder knows more, and can only be stricter.

* The rules read nothing about a record but its ``RecordReleasePolicy``. Reads and searches give them only that of its
  class (``ledger.views.classes``). So a new rule needs a new field there, which then tells classes apart.
* Every request passes the same ``_RULES`` in the same order. The first rule that refuses gives the code.
* The patient's choices come before the hospital's holds. A hold is reported as a gap, and a gap must not reveal a
  record that she has excluded.
* A converted fact passes the rules once for each of its originals. One release is enough.
* What this member cannot judge is *in doubt*, and no other hospital's treatment reads it.
* Only two requests skip rules: a read for a legal claim, and a custodian that fetches its own record back.

Each form, flag and notice about a patient names a *step* on one scale, and her strictest step counts:

| step | another hospital's treatment gets | an emergency | rule |
|---|---|---|---|
| ``closed`` | nothing | reads only if she has a key, or the hospital says so | ``_protected`` |
| ``protected`` | nothing | reads | ``_protected`` |
| ``paused`` | nothing, and a gap | reads | ``_chart_in_doubt`` |
| ``in doubt`` | her allergies without private topics, and a gap | reads | ``_chart_in_doubt`` |

Her consents read at every step. The first two steps also decide about discovery, so they arrive as a ``protection``.

Delegates and guardians pass the same rules, and a guardian also ``for_guardian``. That needs the record's content.

A read can also fail one of the ``PermitChecks``, which may have to wait: for a restore, for that content, third
hospitals, changes in the EHR, and unprocessed messages.

``policy_factory`` loads what this member knows, and ``release_requests`` asks the ledger about the recipient. What a
reader learns beside content follows from the same facts (``people.reader_rights``).
"""

import dataclasses
from collections.abc import Callable, Iterable, Sequence
from itertools import starmap
from typing import override

from msgspec.structs import replace

from caretrace.protocol.codes import CATEGORIES, HIDDEN_LABEL, HIDDEN_MARK, NOT_FOR_GUARDIANS, TOLD_MARK
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.refusals import refusal_of
from caretrace.protocol.treatment import BY_CLAIM
from node.hospital.member.context import MemberContext
from node.hospital.people.person import RelatedCharts
from node.hospital.people.protections import PROTECTED
from node.hospital.people.unclaimed import OBJECTED
from node.hospital.records.release.derived_release import ERASED, add_labels
from node.hospital.records.release.raw_messages import RAW_MESSAGE
from node.hospital.records.release.release_requests import (
    ClinicalRead,
    ClinicalSearch,
    CopyRequest,
    ExclusionTest,
    PatientRead,
    ReleaseRequest,
    StudyRead,
    request_of_permit,
)
from node.hospital.records.store.held_records import explicitly_denied_record_ids
from node.ledger.contracts.entries import (
    PEOPLE,
    AccessEntry,
    Practitioner,
    are_same_member,
    is_member_or_successor,
)
from node.ledger.contracts.policy import UNDATED, PolicyRequest, RecordFacts
from node.ledger.contracts.record_state import load_versions
from node.ledger.views.access import PractitionerChartRights
from node.ledger.views.activations import is_activated_by
from node.ledger.views.classes import RecordClass
from node.ledger.views.delegates import FAMILY_PURPOSE
from node.settings.config import ProtectionPolicy, Step

RELEASED = ""
DENIED = "consent.denied"
MISFILED = "record.misfiled"
FROZEN = "file.frozen"
DAMAGED = "record.damaged"
DERIVED = "derived"
"""Why a copy or a study does not get a converted fact. They get a message or a gap, and not this code."""
IN_DOUBT = "record.in_doubt"
ONLY_A_COPY = "vault.unreachable"
"""A holder leaves the decision to the custodian. After this code the reader's node asks that, or reports the outage."""
NOT_RELEASED = "record.not_released"
"""What other hospitals get instead of ``_CONFIDENTIAL`` codes."""
_CONFIDENTIAL = (PROTECTED, OBJECTED)
SILENT = frozenset({DENIED, MISFILED, ERASED, RAW_MESSAGE})
"""The refusals that a response need not mention. After any other, it is incomplete."""
NOT_FOR_STUDIES = "study.no_view"


class RecordReleasePolicy(RecordClass, frozen=True, kw_only=True):
    """Decides who may get a record, or a class. Its methods do no I/O, and return a refusal code or ``RELEASED``.

    Attributes:
        closed: the code of the reason why nobody gets it, as ``_closed_to_everybody`` lists them.
        objected_ms: when the patient has opted out of sharing this chart.
        protection: what opens it beside a consent: any ground (``open``), only an ``emergency``, or none (``closed``).
        step: ``paused`` or ``in doubt`` if she may have opted out.
        is_plain_allergy: it is an allergy without a label that she could hide. Only set at the step ``in doubt``.
        related_charts: the same person's other charts, whose exclusions apply to this one.
        is_sensitive: it has a label that a private topic may mean. Only set if there are ``related_charts``.
        is_in_doubt: it has the label ``V`` or a code that nobody has mapped.
        is_unreadable: it is a scan or has only unknown codes, and nobody has checked it. Only set if she hides a topic.
        is_copy: another member has the original.
        allergies: if it says "no known allergy", the person's allergies with their charts. Only ids and days count.
        told_tags: for each related chart whose hidden topics are known, the tags there of those that it is about.
        is_for_patient_only: she has erased something that it repeats, but a law retains it.
        is_text: it is a letter, a narrative or an excerpt that was converted from such an original.
        is_original: it is a C-CDA document or an HL7 v2 message.
        closed_to_others: the code of the reason why only the patient and the custodian's staff get it.
        labels_of_facts: if it is a message, its facts' sensitive labels, such as a ward's. Only if she hides a topic.
        opens_in_emergency: it is ``closed`` only by a freeze that lets break-glass access through.
        frozen_account: the account that has activated its chart, while that account's own chart is frozen.
        guardian_labels: its topics, and its labels for guardians. Only set in the policies for one guardian.
        is_teenagers: she counts as hiding each topic from that guardian.
        lapsed, unended: the patient's rules whose periods the ledger misjudges (``release_requests``).
    """

    facts: RecordFacts
    closed: str = ""
    objected_ms: int | None = None
    protection: ProtectionPolicy = "open"
    step: Step = "nothing"
    is_plain_allergy: bool = False
    related_charts: RelatedCharts = RelatedCharts()
    is_sensitive: bool = False
    told_tags: tuple[tuple[bytes, tuple[bytes, ...]], ...] = ()
    is_in_doubt: bool = False
    is_unreadable: bool = False
    is_copy: bool = False
    allergies: tuple[tuple[bytes, RecordFacts], ...] = ()
    is_for_patient_only: bool = False
    is_text: bool = False
    is_original: bool = False
    closed_to_others: str = ""
    labels_of_facts: RecordFacts | None = None
    opens_in_emergency: bool = False
    frozen_account: bytes | None = None
    guardian_labels: frozenset[str] = frozenset()
    is_teenagers: bool = False
    lapsed: frozenset[bytes] = frozenset()
    unended: tuple[tuple[bytes, int], ...] = ()

    @property
    @override
    def charts(self) -> tuple[bytes, ...]:
        return self.entry.patient, *self.related_charts.linked, *self.related_charts.possible

    @property
    @override
    def needs_own_id(self) -> bool:
        return bool(self.related_charts.moved)

    def for_permit(self, state: StateReader, permit: AccessEntry, time_ms: int) -> str:
        """Decide about a valid permit: of the patient, a delegate, a practitioner or a study."""
        request = request_of_permit(state, permit, self.entry, time_ms)
        if permit.consent == BY_CLAIM:
            # A hospital defends itself with its own copy, whatever the patient has chosen.
            return _closed_to_everybody(self, request)
        return self._decide(request)

    def for_search(self, state: StateReader, reader: bytes, rights: PractitionerChartRights, time_s: int) -> str:
        """Decide whether a practitioner may read it for any purpose, and so may learn its type and its dates."""
        return self._decide(ClinicalSearch(state, self.record, self.entry, time_s * 1000, reader=reader, rights=rights))

    def for_delegate(self, state: StateReader, delegate: bytes, time_s: int) -> str:
        """Decide whether a delegate or guardian may read it, and so may find it in a list or in the trail."""
        request = PatientRead(state, self.record, self.entry, time_s * 1000, reader=delegate, purpose=FAMILY_PURPOSE)
        # A hidden record stays hidden when it is erased or frozen.
        is_held_back = self.closed or self.is_for_patient_only
        if is_held_back and replace(self, closed="", is_for_patient_only=False)._decide(request) == DENIED:
            return DENIED
        return self._decide(request)

    def for_guardian(self) -> str:
        """Decide what the hospital itself hides from a guardian, whatever ground they read on."""
        if not self.guardian_labels.isdisjoint({*NOT_FOR_GUARDIANS, HIDDEN_LABEL}):
            return DENIED
        if not self.is_teenagers:
            return RELEASED
        is_genetic = all("genetics" in each.categories for each in self.through_originals or [self.facts])
        if self.guardian_labels or is_genetic or self.is_in_doubt:
            return DENIED
        if self.is_unreadable:
            return ONLY_A_COPY if self.is_copy else DENIED  # Its custodian may have checked it.
        return RELEASED

    def for_copy(self, state: StateReader, member: str, time_s: int) -> str:
        """Decide whether a member may have a copy. The custodian always gets its own record back."""
        if is_member_or_successor(member, self.entry.custodian, state):
            return RELEASED
        code = self._decide(CopyRequest(state, self.record, self.entry, time_s * 1000, member=member))
        if code in _CONFIDENTIAL:
            return NOT_RELEASED
        return code

    def for_study(self, state: StateReader, export: PolicyRequest) -> str:
        """Decide about a researcher's request in an export, which has no permit for each record."""
        assert export.practitioner is not None, "a researcher asks"
        request = StudyRead(
            state,
            self.record,
            self.entry,
            export.time_s * 1000,
            reader=export.practitioner,
            study=export.study,
            purpose=export.purpose,
            export=export,
        )
        code = self._decide(request)
        if code and self.through_originals:
            # Some facts have all categories of their original. A study that covers fewer must learn of the gap.
            narrowed = tuple(replace(facts, categories=self.facts.categories) for facts in self.through_originals)
            return replace(self, through_originals=narrowed)._decide(request) or DERIVED
        return code

    def for_staff_of(self, state: StateReader, member: str) -> str:
        """Decide only whether the record may leave for a member's staff at all."""
        if are_same_member(member, self.entry.custodian, state):
            return RELEASED
        return self.closed_to_others

    def as_sensitive(self) -> RecordReleasePolicy:
        """Return the policy that the record would have with an unknown sensitive label."""
        return replace(self, is_sensitive=True, told_tags=())

    def of_group(self, registered: RecordFacts) -> RecordReleasePolicy:
        """Return what a chart's records with the same categories, labels and days share. Each can only be stricter.

        ``registered`` are its facts without what its own conversion adds, such as an X-ray report in its text.
        """
        return RecordReleasePolicy(
            record=self.record,
            entry=self.entry,
            facts=replace(registered, together=(), doubtful=()),
            objected_ms=self.objected_ms,
            protection=self.protection,
            related_charts=self.related_charts,
            lapsed=self.lapsed,
            unended=self.unended,
        )

    def _decide(self, request: ReleaseRequest) -> str:
        if self.lapsed or self.unended:
            request = dataclasses.replace(request, lapsed=self.lapsed, unended=self.unended)
        if self.through_originals:
            # A reader of one original may read the facts that it states.
            policies = [replace(self, facts=facts) for facts in self.through_originals]
        else:
            policies = [self]
        codes = [_first_refusal(_RULES, policy, request) for policy in policies]
        if MISFILED in codes:
            return MISFILED
        if self.closed == MISFILED:
            # Another patient's record is never a gap. Only those who could have read it learn that it is withdrawn.
            return DENIED
        return _most_open(codes)


# --- The rules, in their order ----------------------------------------------------------------------------------------


def _erased(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """Nobody gets what the patient has erased. What a law retains, only she gets."""
    if policy.closed == ERASED:
        return ERASED
    if policy.is_for_patient_only and not _is_the_patient(request):
        return ERASED
    return RELEASED


def _converted_fact_as_copy(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """A converted fact is not copied, because only its custodian knows the originals that restrict it."""
    if isinstance(request, CopyRequest) and policy.through_originals:
        return DERIVED
    return RELEASED


def _text_for_study(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """A study gets converted facts, but neither their originals nor text from them, which names people."""
    if not isinstance(request, StudyRead):
        return RELEASED
    if policy.is_text:
        return NOT_FOR_STUDIES
    # An export never contains an original. It asks about one to report the facts that are not converted.
    if policy.is_original and request.export is None:
        return NOT_FOR_STUDIES
    return RELEASED


def _not_permitted(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """The patient's consents and exclusions must permit the record with all its facts, not only the ledger's."""
    if request.unended and all(test(policy.entry, policy.facts) for test in request.exclusion_tests(policy.facts)):
        return DENIED
    if request.is_permitted(policy.facts):
        return RELEASED
    if policy.facts.doubtful and request.is_permitted(policy.facts.without_uncertain_links()):
        # It only might be part of an excluded record, whose links this member has lost. That is a gap.
        return DAMAGED
    return DENIED


def _opted_out(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """After an opt-out, only the patient's later choices open her chart: no older consent, treatment or emergency."""
    if policy.objected_ms is None:
        return RELEASED
    if _after_opt_out(policy, request).is_permitted(policy.facts):
        return RELEASED
    return OBJECTED


def _protected(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """A declared treatment does not open a protected patient's chart. The hospital chooses if an emergency does."""
    if policy.protection == "open":
        return RELEASED
    if _after_protection(policy, request).is_permitted(policy.facts):
        return RELEASED
    return PROTECTED


def _excluded_in_another_chart(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """An exclusion is the person's, so it applies in all her charts (docs/dev/decisions/people.md)."""
    if policy.related_charts.is_empty or _is_the_patient(request):
        return RELEASED
    remaining = _after_opt_out(policy, _after_protection(policy, request))
    tests = remaining.exclusion_tests(policy.facts)
    return _most_open([_decide_in_related_charts(policy, request.state, is_excluded) for is_excluded in tests])


def _awaits_a_hospital(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """A hospital that has yet to answer may have her chart with a private topic. An emergency waits for none."""
    if not policy.is_sensitive or _is_the_patient(request):
        return RELEASED
    related = policy.related_charts
    is_waiting = bool(related.unanswered)
    if isinstance(request, ClinicalRead | ClinicalSearch):
        is_waiting = is_waiting or related.is_still_asking(request.state, request.member)
        if is_waiting and _has_emergency(policy, request):
            return RELEASED
    return IN_DOUBT if is_waiting else RELEASED


def _denies_a_hidden_allergy(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """A reader from whom she hides an allergy gets no "no known allergy". That is silent, like her exclusion."""
    if not policy.allergies or _is_the_patient(request):
        return RELEASED
    charts = [(replace(policy.entry, patient=chart, tags=()), facts) for chart, facts in policy.allergies]
    tests = request.exclusion_tests(policy.facts)
    return _most_open([DENIED if any(starmap(is_excluded, charts)) else RELEASED for is_excluded in tests])


_PATIENTS_CHOICES = (_not_permitted, _opted_out, _protected, _excluded_in_another_chart, _awaits_a_hospital)


def _only_by_frozen_account(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """A frozen account may be in the wrong hands. It neither reads nor shares the charts that it has activated."""
    if policy.frozen_account is None:
        return RELEASED
    if _first_refusal(_PATIENTS_CHOICES, policy, request.without_account(policy.frozen_account)):
        return FROZEN
    return RELEASED


def _closed_to_everybody(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """Nobody gets a closed record, not even the patient.

    * ``MISFILED``: it, or its original, is withdrawn or is another patient's.
    * ``IN_DOUBT``: it came during a wrong merge. Or it awaits conversion, and may repeat a fact that she has hidden.
    * ``DAMAGED``: this member has lost its restrictions, or its originals.
    * ``ERASED``: it was destroyed with its original.
    * ``FROZEN``: a hospital has frozen the chart. That hospital may let break-glass access through.
    * ``OBJECTED``: the patient has opted out, and has no key to choose again.
    """
    if policy.opens_in_emergency and request.has_broken_glass:
        return RELEASED
    return policy.closed


def _raw_message(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """An HL7 v2 message has addresses, relatives and insurance, which no consent names. Others get its facts.

    The patient gets it. So do the custodian's clinicians, unless she hides something from them: then they get only a
    message that has more than its facts, and no fact that she hides.
    """
    code = policy.closed_to_others
    if not code or isinstance(request, StudyRead):
        return RELEASED
    if isinstance(request, PatientRead):
        is_hers = _is_the_patient(request) or is_activated_by(request.state, policy.entry.patient, request.reader)
        return RELEASED if is_hers else _refusal_of_its_facts(policy, request) or code
    if isinstance(request, ClinicalRead | ClinicalSearch) and _is_own_staff(policy, request):
        if code == RAW_MESSAGE and _hides_anything_from(request, policy):
            return code
        return _refusal_of_its_facts(policy, request)
    if isinstance(request, ClinicalSearch) and code != RAW_MESSAGE:
        return RELEASED  # It has more than its converted facts, so the search must find it and name it as a gap.
    return code


def _chart_in_doubt(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """If she may have opted out, all her records are in doubt. If only the form is unknown, her allergies are not."""
    if policy.step == "nothing" or (policy.step == "in doubt" and policy.is_plain_allergy):
        return RELEASED
    return _in_doubt(replace(policy, is_in_doubt=True), request)


def _in_doubt(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """Other hospitals get a record in doubt only by her consent, or in an emergency."""
    if policy.is_in_doubt and isinstance(request, ClinicalRead | ClinicalSearch) and _needs_certainty(policy, request):
        return IN_DOUBT
    return RELEASED


def _copy_for_treatment(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """The holder of a copy knows none of its custodian's doubts, so it serves only what no doubt would close."""
    if policy.is_copy and isinstance(request, ClinicalRead) and _needs_certainty(policy, request):
        return ONLY_A_COPY
    return RELEASED


def _unreadable(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """What the node cannot read counts as having each topic that she hides. A delegate gets no sign of it.

    The custodian's clinicians see the same in their EHR. So only a rule that names them keeps it from them.
    """
    if not policy.is_unreadable or _is_the_patient(request) or not _hides_a_topic_from(request, policy):
        return RELEASED
    if isinstance(request, ClinicalRead | ClinicalSearch) and _is_own_staff(policy, request) and not policy.is_copy:
        return IN_DOUBT if _is_denied_in_any_chart(_with_every_topic(policy), request, request.is_named) else RELEASED
    if policy.is_copy and isinstance(request, ClinicalRead | PatientRead):
        return ONLY_A_COPY  # Its custodian may have checked it.
    return DENIED if isinstance(request, PatientRead) else IN_DOUBT


_RULES = (
    _erased,
    _converted_fact_as_copy,
    _text_for_study,
    *_PATIENTS_CHOICES,
    _denies_a_hidden_allergy,
    _only_by_frozen_account,
    _closed_to_everybody,
    _raw_message,
    _chart_in_doubt,
    _in_doubt,
    _unreadable,
    _copy_for_treatment,
)


# --- What the rules share ---------------------------------------------------------------------------------------------


_Rule = Callable[[RecordReleasePolicy, ReleaseRequest], str]


def _first_refusal(rules: Iterable[_Rule], policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    for rule in rules:
        code = rule(policy, request)
        if code:
            return code
    return RELEASED


def _most_open(codes: Sequence[str]) -> str:
    """Release if one of several ways does. Otherwise prefer a refusal that the reader must learn of."""
    if RELEASED in codes:
        return RELEASED
    return min(codes, key=lambda code: code in SILENT, default=DENIED)


def _is_the_patient(request: ReleaseRequest) -> bool:
    return isinstance(request, PatientRead) and request.reader == request.entry.patient


def _is_own_staff(policy: RecordReleasePolicy, request: ClinicalRead | ClinicalSearch) -> bool:
    return are_same_member(request.member, policy.entry.custodian, request.state)


def _has_emergency(policy: RecordReleasePolicy, request: ClinicalRead | ClinicalSearch) -> bool:
    """A clinician breaks the glass in the own hospital's chart, and reads its matches by the treatment."""
    related = policy.related_charts
    return any(map(request.has_emergency_in, (policy.entry.patient, *related.linked, *related.possible)))


def _needs_certainty(policy: RecordReleasePolicy, request: ClinicalRead | ClinicalSearch) -> bool:
    """Tell whether the reader is another hospital's, and has neither an emergency nor a consent for the record."""
    if _is_own_staff(policy, request) or _has_emergency(policy, request):
        return False
    trusted = request.without_account(policy.frozen_account) if policy.frozen_account else request
    return not trusted.by_consent().is_permitted(policy.facts)


def _hides_a_topic_from(request: ReleaseRequest, policy: RecordReleasePolicy) -> bool:
    """Tell whether the recipient would not get the record if it were about every topic."""
    supposed = _with_every_topic(policy)
    if isinstance(request, ClinicalRead | ClinicalSearch) and _has_emergency(policy, request):
        # The ledger sees no topic, so the permit may name a treatment or a consent although the glass is broken.
        return _is_denied_in_any_chart(supposed, request, request.is_excluded_in_emergencies)
    if isinstance(request, StudyRead):
        # A study needs even an incidental category in its plan, so only her exclusions are asked about genetics.
        if any(is_excluded(policy.entry, supposed.facts) for is_excluded in request.exclusion_tests(policy.facts)):
            return True
        supposed = replace(supposed, facts=replace(policy.facts, marks=(HIDDEN_MARK,)))
    return bool(_first_refusal((_not_permitted, _excluded_in_another_chart), supposed, request))


def _hides_anything_from(request: ReleaseRequest, policy: RecordReleasePolicy) -> bool:
    """Tell whether an exclusion keeps any record from the recipient: by its category, day, label or id."""
    denied = (record for chart in policy.charts for record in explicitly_denied_record_ids(request.state, chart))
    anything = RecordFacts(
        categories=(*CATEGORIES,), labels=(), days=UNDATED, together=(*denied,), marks=(HIDDEN_MARK,)
    )
    supposed = replace(policy.as_sensitive(), facts=anything)
    return all(_is_denied_in_any_chart(supposed, request, test) for test in request.exclusion_tests(policy.facts))


def _is_denied_in_any_chart(policy: RecordReleasePolicy, request: ReleaseRequest, is_excluded: ExclusionTest) -> bool:
    return is_excluded(policy.entry, policy.facts) or bool(
        _decide_in_related_charts(policy, request.state, is_excluded)
    )


def _refusal_of_its_facts(policy: RecordReleasePolicy, request: ReleaseRequest) -> str:
    """Decide as if a message had the labels of its facts. They may have them from a stay that it only names."""
    if policy.labels_of_facts is None:
        return RELEASED
    supposed = replace(policy.as_sensitive(), facts=add_labels(policy.facts, policy.labels_of_facts))
    return _first_refusal((_not_permitted, _excluded_in_another_chart), supposed, request)


def _with_every_topic(policy: RecordReleasePolicy) -> RecordReleasePolicy:
    """Return the policy of a record that each denial of a label or of genetics covers. Grants need not name these."""
    facts = policy.facts
    unstated = () if "genetics" in facts.categories else ("genetics",)
    about_anything = replace(
        facts,
        marks=(HIDDEN_MARK,),
        categories=(*facts.categories, *unstated),
        incidental=(*facts.incidental, *unstated),
    )
    return replace(policy.as_sensitive(), facts=about_anything)


def _after_opt_out(policy: RecordReleasePolicy, request: ReleaseRequest) -> ReleaseRequest:
    if policy.objected_ms is None:
        return request
    return request.by_choices_since(policy.objected_ms)


def _after_protection(policy: RecordReleasePolicy, request: ReleaseRequest) -> ReleaseRequest:
    if policy.protection == "open":
        return request
    return request.by_consent(or_emergency=policy.protection == "emergency")


def _decide_in_related_charts(policy: RecordReleasePolicy, state: StateReader, is_excluded: ExclusionTest) -> str:
    """Decide as if the record were in each of the person's other charts. Only a certain exclusion is silent."""
    related = policy.related_charts
    # Labels belong to one chart, and mean nothing in another. A link may lead to a twin in a merged chart.
    together = (*policy.facts.together, *_former_ids(policy, state))
    facts = replace(policy.facts, labels=(), suspected=(), marks=(), together=together)

    def is_excluded_in(charts: Iterable[bytes], facts: RecordFacts) -> bool:
        return any(is_excluded(replace(policy.entry, patient=chart, tags=()), facts) for chart in charts)

    if is_excluded_in(related.linked, facts):
        return DENIED
    if is_excluded_in(related.possible, facts):
        return IN_DOUBT
    if not policy.is_sensitive:
        return RELEASED
    if related.has_lost_charts:
        return IN_DOUBT
    told = dict(policy.told_tags)
    for chart in (*related.linked, *related.possible):
        # By these marks, a rule whose topic this member was not told counts for each sensitive record.
        mark = TOLD_MARK if chart in told else HIDDEN_MARK
        if is_excluded_in([chart], replace(facts, marks=(mark,), suspected=told.get(chart, ()))):
            return IN_DOUBT
    return RELEASED


def _former_ids(policy: RecordReleasePolicy, state: StateReader) -> tuple[bytes, ...]:
    """Return the ids that the record, its wholes and its parts had in a chart from which they have moved."""
    if not policy.related_charts.moved:
        return ()
    present_ids = {*load_versions(state, policy.record), *policy.facts.together}
    former_ids = list[bytes]()
    for present, former in policy.related_charts.moved:
        if present in present_ids:
            former_ids += load_versions(state, former)
    return tuple(former_ids)


# --- What the reader is told ------------------------------------------------------------------------------------------


def refusal_message(code: str) -> str:
    """Return the message for a refusal code of ``RecordReleasePolicy``."""
    if code == DERIVED:
        return "this record was converted from a document or message; hold a copy of that original instead"
    if code == ONLY_A_COPY:
        return "the custodian cannot send this record now; a consent or an emergency may open its copy"
    if code == DAMAGED:
        return "the custodian has lost data that it needs to decide about this record; ask that hospital"
    return refusal_of(code).words


def refusal_for_reader(context: MemberContext, reader: bytes, code: str) -> str:
    """Return the code that a reader gets. Other hospitals' staff do not learn of a protection or an opt-out."""
    if code not in _CONFIDENTIAL:
        return code
    person = PEOPLE.get(context.state, reader)
    if isinstance(person, Practitioner) and not is_member_or_successor(context.member, person.member, context.state):
        return NOT_RELEASED
    return code
