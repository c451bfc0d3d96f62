"""Shows the results of requests to read records, and whether somebody could read a record now.

A read is decided twice. The ledger gives a *permit* by what it knows of the record. Then a *holder*, a member that has
the record, checks its full ``facts`` (categories, labels and days) before it *serves* the read by releasing the key.
This module writes nothing, and answers three questions:

* What became of a request? A permit is ``permitted`` while it can be served, and then ``served``, ``received`` or
  ``not-served``. A *folded* history gives repeated requests one entry with a count.
* Would a request be permitted now? The prediction uses the contracts' own functions, in their order. It adds the
  refusals of holders, such as that a researcher treats only by a consent that names them. Without the full facts, a
  permit is not certain, and ``may_refuse`` names the holders. Only the patient is told which consent decides.
* What may one practitioner read in one chart, and until when? ``PractitionerChartRights`` collects the *grounds*:
  consents, a declared treatment and open emergencies. A *grant* is the top provision of a consent or treatment that
  applies to the practitioner now. ``covers`` decides about one record, such as whether a list shows it. Summaries such
  as ``scope`` and ``granted`` ignore exclusions, so they do not show that a record may be read.

Example: a patient lets south read for treatment, and excludes records with one label. For a physician of south,
``purposes`` has ``TREAT`` and ``forbids`` is false, because the exclusion leaves some records. But ``covers`` is false
for a record whose facts have that label.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from copy import copy
from datetime import datetime
from functools import cached_property
from typing import NamedTuple

from msgspec import UNSET
from msgspec.structs import asdict, replace

from caretrace.answers.access import AccessLine, AccessPermit
from caretrace.answers.consent import ReadCheck
from caretrace.answers.emergency import Emergency
from caretrace.answers.fields import Omittable
from caretrace.answers.trail import TrailLine
from caretrace.protocol.codes import EMERGENCY_PURPOSE, PURPOSES, marks_in
from caretrace.protocol.consent import ALWAYS, Period, Provision
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.ids import IdKind
from caretrace.protocol.refusals import LEAVE_OUT_OF_STUDY, REFUSALS
from caretrace.protocol.study import EXPORT_ACTION, EXPORT_DETAIL, CohortPulled
from caretrace.protocol.treatment import BY_TREATMENT, GROUNDS
from node.ledger.contracts.access import STUDY_PURPOSE
from node.ledger.contracts.access_decisions import (
    applicable_consents,
    build_practitioner_request,
    build_read_request,
    count_consent_use,
    decide_for_delegate,
    decide_for_study,
    decide_with_delegate_exclusions,
    exhausted_consents,
    permit_refusal_code,
    with_record_facts,
)
from node.ledger.contracts.emergency import CASES, emergency_read_refusal_code
from node.ledger.contracts.entries import (
    ACCESSES,
    CONSENTS,
    PEOPLE,
    RECORDS,
    STUDIES,
    AccessEntry,
    ConsentEntry,
    Patient,
    Practitioner,
    RecordEntry,
    StudyEntry,
    latest_successor_or_self,
)
from node.ledger.contracts.policy import (
    BECAUSE_OWN,
    CLAIM,
    OWN,
    UNCOVERED,
    PolicyDecision,
    PolicyRequest,
    RecordFacts,
    binds_emergencies,
    decide_emergency,
    evaluate_consents,
    explain_decision,
    first_unmatched_criterion,
    has_usage_limits,
    provision_name,
)
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import (
    KINDS,
    is_blocked_by_erasure,
    legal_hold_access_end_s,
    load_holders,
    load_record_facts,
    serving_members,
)
from node.ledger.contracts.rule import StateOverlay
from node.ledger.contracts.signers import enrolment_refusal_code, may_read_as_patient_or_delegate
from node.ledger.contracts.standing_denials import decide_by_standing_denials, find_standing_denials
from node.ledger.contracts.study_export import is_export_only
from node.ledger.views.activations import exclusions_of_account, outdated_copies
from node.ledger.views.classes import RecordClass, RecordClasses
from node.ledger.views.emergency import list_emergencies
from node.ledger.views.rendering import format_id, format_time_ms, show_permit_basis
from node.ledger.views.roles import (
    is_barred_from_treating,
    is_researcher_treating,
    leader_role_refusal_code,
    names_reader,
)
from node.ledger.views.study_withdrawals import may_override_withdrawal

# --- Past requests ----------------------------------------------------------------------------------------------------
# Attack: somebody repeats denied requests until they hide everything else in the patient's trail. So repeated requests
# are one entry with a count.


ACTIONS = frozenset({"read", "serve", "emergency", "vouch", "review"})
"""The actions in a trail that are about reading; ``serve`` appears only if it was refused."""
SAME = ("state", "actor", "action", "record", "purpose", "consent", "study", "case", "code", "practitioner", "ground")
"""Entries repeat each other if these fields are equal."""


def mark_if_study_export(line: TrailLine, patient: str | None = None) -> TrailLine:
    """Return a trail entry, with the export action if it is a study's export. Other entries are unchanged."""
    is_export = (line.action, line.detail) == (CohortPulled.action, EXPORT_DETAIL)
    return replace(line, action=EXPORT_ACTION, patient=patient, purpose=STUDY_PURPOSE) if is_export else line


def show_several_categories(state: StateReader, record: str | None) -> Omittable[list[str]]:
    """Return the categories of a record, unless its main one says it all."""
    kinds = KINDS.get(state, IdKind.RECORD.parse(record)) if record else None
    return [*kinds.categories] if kinds and len(kinds.categories) > 1 else UNSET


class AccessHistory:
    """Collects the entries of a trail, oldest first, with the result of each request."""

    def __init__(self, state: StateReader, time_ms: int, unreachable: Mapping[str, str], *, is_folded: bool) -> None:
        """Judge permits at this time. ``unreachable`` has the custodians that do not answer, each with since when."""
        self._state = state
        self._time_ms = time_ms
        self._unreachable = unreachable
        self._is_folded = is_folded
        self._lines: dict[object, AccessLine] = {}

    def add(self, entry: TrailLine, also: Collection[str] = ()) -> None:
        """Add the next entry of the trail (``trail.audit_trail``) if it is about reading, or one of ``also``."""
        entry = mark_if_study_export(entry)
        # A record that is back after its erasure can be read again, so the patient sees it here too.
        if entry.action not in ACTIONS and entry.action not in also and not entry.repeats:
            return
        state, why, since = self._result(entry)
        line = AccessLine(**asdict(entry), state=state, why=why, unreachable_since=since, count=1, first=entry.time)
        line.categories = show_several_categories(self._state, entry.record)
        same = tuple(getattr(line, name) or None for name in SAME) if self._is_folded else len(self._lines)
        before = self._lines.pop(same, None)
        if before is not None:
            line.count = before.count + 1
            line.first = before.first
        self._lines[same] = line

    @property
    def lines(self) -> list[AccessLine]:
        """All entries, ordered by their last time."""
        return list(self._lines.values())

    # The states beside those of a permit: "denied" is any refusal, "added-again" a record that is back after its
    # erasure, "done" one of the actions in ``also``, "opened" a break-glass access, and "agreed" a second hospital's
    # agreement to one. A review has its verdict.
    def _result(self, entry: TrailLine) -> _Result:
        if entry.outcome != "ok":
            return _Result("denied")
        if entry.repeats:
            return _Result("added-again")
        if entry.action not in ACTIONS:
            return _Result("done")
        if entry.action == "emergency":
            return _Result("opened")
        if entry.action == "vouch":
            return _Result("agreed")
        if entry.verdict:
            return _Result(entry.verdict)
        return _Result("received" if entry.received else "served") if entry.served else self._unserved(entry)

    def _unserved(self, entry: TrailLine) -> _Result:
        access = ACCESSES.get(self._state, IdKind.ACCESS.parse(entry.access)) if entry.access else None
        assert access is not None, "the state has every permit"
        return _result_of(self._state, access, self._time_ms, self._unreachable)


class _Result(NamedTuple):
    """The fields of an API response that give the result of a read request."""

    state: str
    why: Omittable[str] = UNSET
    unreachable_since: Omittable[str] = UNSET


def _result_of(state: StateReader, access: AccessEntry, time_ms: int, unreachable: Mapping[str, str]) -> _Result:
    """Return the result of a permit at this time: ``permitted``, ``not-served``, ``served`` or ``received``.

    If there is none and the custodian cannot be reached, ``unreachable_since`` says so, because this node cannot know.
    """
    if access.served_height is not None:
        return _Result("served" if access.received_height is None else "received")
    record = RECORDS.get(state, access.record)
    assert record is not None, "a permit is for a record that exists"
    code = permit_refusal_code(state, access, record, time_ms)
    since = unreachable.get(latest_successor_or_self(record.custodian, state))
    # The outage explains the missing read only if it began before the permit ended. Times in this form sort as text.
    is_why = since is not None and since <= format_time_ms(access.until_ms)
    return _Result("not-served" if code else "permitted", code or UNSET, since if since and is_why else UNSET)


def show_access_permit(
    state: StateReader, access: bytes, time_ms: int, unreachable: Mapping[str, str]
) -> AccessPermit | None:
    """Show one permit and its result; None if there is none."""
    entry = ACCESSES.get(state, access)
    if entry is None:
        return None
    record = RECORDS.get(state, entry.record)
    assert record is not None, "a permit is for a record that exists"
    result = _result_of(state, entry, time_ms, unreachable)
    consent, ground = show_permit_basis(entry.consent)
    return AccessPermit(
        access=format_id("access", access),
        state=result.state,
        why=result.why,
        unreachable_since=result.unreachable_since,
        record=format_id("record", entry.record),
        patient=format_id("patient", record.patient),
        custodian=record.custodian,
        requester=format_id("requester", entry.requester),
        member=entry.member,
        purpose=entry.purpose,
        consent=consent,
        ground=ground,
        study=format_id("study", entry.study),
        case=format_id("case", entry.case),
        until=format_time_ms(entry.until_ms),
        height=entry.height,
        served_height=entry.served_height,
        received_height=entry.received_height,
    )


# --- Checks -----------------------------------------------------------------------------------------------------------
# A check decides by the same rules as a request, and records nothing. The patient also sees why.


BECAUSE_DELEGATED = "the patient has let them read in their place"
_BECAUSE_CLAIM = "their hospital holds the record for a legal claim"
_BECAUSE_OF_DELEGATE = {True: BECAUSE_DELEGATED, False: "they read for the patient, but an exclusion names them"}


def predict_access_decision(
    state: StateReader,
    requester: bytes,
    record_id: bytes,
    purpose: str,
    time_s: int,
    *,
    action: str = "read",
    facts: RecordFacts | None = None,
    is_for_patient: bool = False,
) -> ReadCheck:
    """Return whether this would be permitted now, by the same rules as a request. Nothing is recorded.

    ``facts`` has the details that a holder of the record uses before it releases the key. Without it, ``may_refuse``
    names the holders of a record that the ledger would permit. ``is_for_patient``: also return the consent and the
    provision that decide, and why. Only the patient may see that.
    """
    found = _decide(state, requester, record_id, purpose, time_s * 1000, facts, action=action)
    if isinstance(found, str):
        return _checked(found)
    decision = found.decision
    shown = _checked(found.decision.code)
    if decision.is_permitted and decision not in (OWN, CLAIM) and (facts is None or facts.is_partial):
        shown.may_refuse = list_key_releasing_holders(state, record_id)
    if is_for_patient:
        _add_reasons(shown, state, decision, found.because())
    return shown


def predict_refused_reads(
    state: StateReader,
    requester: bytes,
    records: Iterable[bytes],
    purpose: str,
    time_ms: int,
    load_facts: Callable[[bytes], RecordFacts | None],
    emergency_id: bytes | None = None,
) -> dict[bytes, str]:
    """Return the codes of the records that would be refused if somebody requested these in order. Nothing is recorded.

    Readers leave them out of their requests. Before protocol version 3, the ledger accepts no more requests for a
    patient from somebody who was refused too often, not even permitted ones. ``emergency_id`` is an emergency to cite.
    """
    classes = RecordClasses(state, time_ms)
    draft = StateOverlay(classes.state)
    refused = dict[bytes, str]()

    def decide(known: RecordClass) -> _ExplainedDecision | str:
        return _decide(draft, requester, known.record, purpose, time_ms, known.facts, case=emergency_id)

    for record in records:
        if (entry := RECORDS.get(state, record)) is None:
            found = _decide(draft, requester, record, purpose, time_ms, None)
        else:
            found = classes.decide(requester, decide, RecordClass(record=record, entry=entry, facts=load_facts(record)))
        if isinstance(found, str) or not found.decision.is_permitted:
            refused[record] = found if isinstance(found, str) else found.decision.code
        else:
            draft.apply(found.uses)
    return refused


class _ExplainedDecision(NamedTuple):
    """A decision, a function that explains it to the patient, and the writes that count a use of its consent."""

    decision: PolicyDecision
    because: Callable[[], str]
    uses: Mapping[bytes, bytes | None]


def _decide(
    state: StateReader,
    requester: bytes,
    record_id: bytes,
    purpose: str,
    time_ms: int,
    facts: RecordFacts | None,
    *,
    action: str = "read",
    case: bytes | None = None,
) -> _ExplainedDecision | str:
    """Decide as the ledger and then a holder would. Return a code if the request fails before any consent counts."""
    # The same order as in ``node.ledger.contracts.access.decide_request``, so that both give the same reason.
    person = PEOPLE.get(state, requester)
    record = RECORDS.get(state, record_id)
    time_s = time_ms // 1000
    if person is None:
        return "identity.unknown"
    if record is None:
        return "record.not_found"
    if purpose not in PURPOSES:
        return "purpose.unknown"
    holders = load_holders(state, record_id, record)
    is_own = may_read_as_patient_or_delegate(state, record.patient, requester, time_s)
    is_claim = (
        not is_own and case is None and legal_hold_access_end_s(state, record_id, person, purpose, time_s) is not None
    )
    if is_claim and action == "read" and isinstance(person, Practitioner):
        return enrolment_refusal_code(person, time_s, state) or _ExplainedDecision(CLAIM, lambda: _BECAUSE_CLAIM, {})
    if is_blocked_by_erasure(holders, is_own=is_own):
        return "record.erased"
    if not serving_members(state, holders):
        return "record.unservable"
    if is_own:
        own = decide_for_delegate(state, requester, record_id, record, purpose, time_s, facts)
        because = BECAUSE_OWN if requester == record.patient else _BECAUSE_OF_DELEGATE[own.is_permitted]
        return _ExplainedDecision(own, lambda: because, {})
    if isinstance(person, Patient):
        return "identity.not_practitioner"
    if code := enrolment_refusal_code(person, time_s, state):
        return code
    request = build_read_request(state, requester, person, record_id, record, purpose, time_s, action=action)
    return _by_consents(state, record.patient, request, time_ms, facts, case)


def _by_consents(
    state: StateReader,
    patient: bytes,
    request: PolicyRequest,
    time_ms: int,
    facts: RecordFacts | None,
    case: bytes | None,
) -> _ExplainedDecision | str:
    assert request.practitioner is not None, "a practitioner asks"
    consents = applicable_consents(state, patient, request)
    if case is None:
        ledgers = evaluate_consents(consents, request, exhausted_consents(state, consents, request))
    else:
        cited = CASES.get(state, case)
        categories = {*request.categories, *(facts.categories if facts else ())}
        if cited is None:
            return "case.not_found"
        if code := emergency_read_refusal_code(cited, request, patient, categories, time_ms):
            return code
        ledgers = decide_emergency(consents, request)
    decision = decide_with_delegate_exclusions(state, consents, request, facts, ledgers)
    if decision.is_permitted and case is None and is_barred_from_treating(consents, request, facts):
        return _ExplainedDecision(UNCOVERED, lambda: "a researcher treats only by a consent that names them", {})
    uses = count_consent_use(state, ledgers.consent, request) if decision.is_permitted else {}
    return _ExplainedDecision(decision, lambda: explain_decision(decision, consents, request), uses)


def check_study_may_read(
    state: StateReader,
    requester: bytes,
    record_id: bytes,
    study_id: bytes,
    time_s: int,
    *,
    facts: RecordFacts | None = None,
    is_for_patient: bool = False,
) -> ReadCheck:
    """Return whether a study's researcher could read this for the study, like ``predict_access_decision``."""
    person = PEOPLE.get(state, requester)
    record = RECORDS.get(state, record_id)
    study = STUDIES.get(state, study_id)
    if record is None:
        return _checked("record.not_found")
    if study is None:
        return _checked("study.not_found")
    if study.researcher != requester or not isinstance(person, Practitioner):
        return _checked("study.not_yours")
    holders = load_holders(state, record_id, record)
    if is_blocked_by_erasure(holders, is_own=False):
        return _checked("record.erased")
    if not serving_members(state, holders):
        return _checked("record.unservable")
    if code := enrolment_refusal_code(person, time_s, state) or leader_role_refusal_code(state, study):
        return _checked(code)
    request = build_read_request(state, requester, person, record_id, record, STUDY_PURPOSE, time_s, study=study_id)
    code, decision = decide_for_study(state, record.patient, request, facts=facts)
    consents = (entry for _, entry in applicable_consents(state, record.patient, request))
    if not code and is_export_only(state, study_id, study, consents):
        return _checked("study.export_only")
    if not code and may_override_withdrawal(state, study_id, study, decision.consent):
        refused = _checked("consent.denied")
        refused.hint = LEAVE_OUT_OF_STUDY
        return refused
    shown = _checked(code or "ok")
    if code == "consent.denied":
        shown.hint = LEAVE_OUT_OF_STUDY
    if not code and (facts is None or facts.is_partial):
        shown.may_refuse = list_key_releasing_holders(state, record_id)
    if is_for_patient:
        because = _why_for_study(state, record, study, request.with_facts(facts) if facts else request, code, decision)
        _add_reasons(shown, state, decision, because)
    return shown


def list_key_releasing_holders(state: StateReader, record_id: bytes) -> list[str]:
    """Return the holders of a record, which check all its categories, labels and days before they release the key."""
    record = RECORDS.get(state, record_id)
    assert record is not None, "the caller has found the record"
    return list(serving_members(state, load_holders(state, record_id, record)))


def _why_for_study(
    state: StateReader,
    record: RecordEntry,
    study: StudyEntry,
    request: PolicyRequest,
    code: str,
    decision: PolicyDecision,
) -> str:
    if decision.consent is not None:
        return explain_decision(decision, applicable_consents(state, record.patient, request), request)
    if not code:
        return "the patient takes part in the study"
    if code == "study.not_open":
        return "the study is not approved, has not started, or has ended"
    if others := sorted(request.categories - set(study.terms.categories)):
        return f"the study is not for records of the category {', '.join(others)}"
    return "the patient does not take part in the study, and has not granted it access"


def _checked(code: str) -> ReadCheck:
    if code == "ok":
        return ReadCheck(decision="permit", code=code)
    return ReadCheck(decision="deny", code=code, message=REFUSALS[code].words, hint=REFUSALS[code].hint)


def _add_reasons(shown: ReadCheck, state: StateReader, decision: PolicyDecision, because: str) -> None:
    shown.because = because
    if decision.consent in GROUNDS:
        shown.ground = GROUNDS[decision.consent]
    elif decision.consent is not None:
        entry = CONSENTS.get(state, decision.consent)
        assert entry is not None, "the consent that decided exists"
        shown.consent = format_id("exclusion" if entry.is_exclusion else "consent", decision.consent)
        shown.provision = provision_name(decision.path)


# --- Until when a practitioner may read -------------------------------------------------------------------------------


class PractitionerChartRights:
    """One practitioner and one patient: the consents and emergencies that give access."""

    def __init__(
        self, state: StateReader, did: bytes, practitioner: Practitioner, patient: bytes, time_ms: int
    ) -> None:
        """Use the consents and emergencies in force at this time."""
        self._state = state
        self._patient = patient
        self._time_ms = time_ms
        self._asked = build_practitioner_request(
            state,
            did,
            practitioner,
            patient,
            action="read",
            purpose="",
            study=None,
            time_s=time_ms // 1000,
            version=version_in_force(state),
        )
        # For a chart that a patient has activated, the choices of their own DID count too (``activations``).
        outdated = outdated_copies(state, patient, self._asked.time_s)
        self._consents = [each for each in applicable_consents(state, patient, self._asked) if each[0] not in outdated]
        self._consents += exclusions_of_account(state, patient, self._asked)
        # The lists of consents only name hospitals, not people, and include consents that have not begun. So check each
        # consent.
        self._grants = [
            entry.provision
            for _, entry in self._consents
            if not entry.is_exclusion
            and first_unmatched_criterion(entry.provision, self._asked_under(entry)) not in ("period", "actor")
            and "read" in (entry.provision.actions or ("read",))
        ]
        self._purposes = self._purposes_of(self._grants)

    def _purposes_of(self, grants: list[Provision]) -> set[str]:
        return {
            purpose
            for grant in grants
            for purpose in grant.purposes
            if not is_researcher_treating(replace(self._asked, purpose=purpose)) or names_reader(grant, self._asked)
        }

    def by_consent(self, *, with_emergencies: bool, since_ms: int = 0) -> PractitionerChartRights:
        """Return what is left without a declared treatment and older grants, and perhaps without emergencies."""
        rest = self._with_grants(lambda name, grant: name != BY_TREATMENT and since_ms <= grant.time_ms)
        rest._emergencies = self._emergencies if with_emergencies else []
        return rest

    def without_grants_of(self, delegate: bytes) -> PractitionerChartRights:
        """Return what is left without the grants that a delegate has signed."""
        return self._with_grants(lambda _, grant: grant.delegate != delegate)

    def without_grants(self, consents: Collection[bytes]) -> PractitionerChartRights:
        """Return what is left without the grants of these ids."""
        return self._with_grants(lambda name, _: name not in consents) if consents else self

    def for_classes(self, classes: RecordClasses) -> PractitionerChartRights:
        """Return the same rights, which also know the records that stand for some classes."""
        same = copy(self)
        same._state = classes.state
        return same

    def _with_grants(self, is_kept: Callable[[bytes, ConsentEntry], bool]) -> PractitionerChartRights:
        rest = copy(self)
        rest._consents = [(name, each) for name, each in self._consents if each.is_exclusion or is_kept(name, each)]
        kept = {each.provision for _, each in rest._consents}
        rest._grants = [each for each in self._grants if each in kept]
        rest._purposes = self._purposes_of(rest._grants)
        vars(rest).pop("purposes", None)  # It is cached.
        return rest

    # A consent from before the practitioner changed hospital no longer permits them by name.
    def _asked_under(self, entry: ConsentEntry) -> PolicyRequest:
        return self._asked.of_colleague() if entry.time_ms <= self._asked.asleep_until_ms else self._asked

    @cached_property
    def _emergencies(self) -> list[set[str]]:
        return [set(case.categories) for case in self._open_emergencies()]

    def _open_emergencies(self) -> list[Emergency]:
        did = self._asked.practitioner
        assert did is not None, "a practitioner treats"
        cases = [case for case in list_emergencies(self._state, did, self._time_ms).cases if case.permits]
        about = format_id("patient", self._patient)
        member = self._asked.member
        return [case for case in cases if (case.patient, case.member) == (about, member)]

    @property
    def newest_ground_ms(self) -> int:
        """When the last of the consents, treatments and emergencies in force was added, or began."""
        added = [entry.time_ms for _, entry in self._consents if entry.provision in self._grants]
        begun = [(permit.period.start or 0) * 1000 for permit in (*self._grants, *self.granted)]
        opened = [round(datetime.fromisoformat(case.time).timestamp() * 1000) for case in self._open_emergencies()]
        return max((*added, *begun, *opened), default=0)

    @property
    def is_under_way(self) -> bool:
        """Whether a consent or an open emergency gives the practitioner access to this patient."""
        return bool(self._purposes or self._emergencies)

    @property
    def is_emergency(self) -> bool:
        """Whether the practitioner has an open emergency about this patient."""
        return bool(self._emergencies)

    @property
    def scope(self) -> set[str] | None:
        """The categories that the consents and emergencies name; None if one covers all. It ignores exclusions."""
        named = [*(set(grant.categories) for grant in self._grants), *self._emergencies]
        return set[str]().union(*named) if all(named) else None

    @property
    def granted(self) -> list[Provision]:
        """The outermost permits of all grounds, which name their records. It ignores exceptions and exclusions."""
        permits = [Provision(effect="permit", categories=tuple(sorted(opened))) for opened in self._emergencies]
        for grant in self._grants:
            permits += self._outermost_permits(grant)
        return permits

    def _outermost_permits(self, provision: Provision) -> list[Provision]:
        """A FHIR Consent with several permits has a denial as its root, whose limits they inherit."""
        if provision.effect == "permit":
            return [provision]
        permits = list[Provision]()
        for child in provision.provisions:
            if first_unmatched_criterion(child, self._asked) not in ("period", "actor"):
                limited = replace(
                    child,
                    categories=child.categories or provision.categories,
                    tags=child.tags or provision.tags,
                    records=child.records or provision.records,
                    days=Period(child.days.start or provision.days.start, child.days.end or provision.days.end),
                )
                permits += self._outermost_permits(limited)
        return permits

    def covers_all_of(self, categories: set[str]) -> bool:
        """Tell whether a consent or a treatment permits any record of some categories, whatever it says."""
        if any(
            entry.is_exclusion or entry.provision.provisions or has_usage_limits(entry) for _, entry in self._consents
        ):
            return False
        if BY_TREATMENT in dict(self._consents) and self.has_exclusions:
            return self.by_consent(with_emergencies=False).covers_all_of(categories)
        return any(
            "TREAT" in self._purposes_of([grant]) and categories <= set(grant.categories or categories)
            for grant in (entry.provision for _, entry in self._consents)
            if grant in self._grants and not (grant.tags or grant.records or grant.days.start or grant.days.end)
        )

    def emergency_opens(self, categories: set[str]) -> bool:
        """Tell whether an open emergency has all of some categories. It ignores exclusions."""
        return any(categories <= opened for opened in self._emergencies)

    @property
    def has_emergency_exclusions(self) -> bool:
        """Whether an exclusion that may apply to the practitioner also holds in emergencies."""
        return any(binds_emergencies(entry, self._asked.genetics_height) for _, entry in self._consents)

    @property
    def has_exclusions(self) -> bool:
        """Whether the patient has an exclusion or a standing denial that may apply to the practitioner."""
        has_denials = bool(find_standing_denials(self._state, self._patient))
        return has_denials or any(entry.is_exclusion for _, entry in self._consents)

    @property
    def has_treatment(self) -> bool:
        """Whether a declared treatment covers the practitioner. It ignores exclusions."""
        return any(name == BY_TREATMENT and entry.provision in self._grants for name, entry in self._consents)

    @cached_property
    def forbids_treatment(self) -> bool:
        """Whether an exclusion or a standing denial forbids the practitioner every read under a declared treatment."""
        if self.forbids("TREAT"):
            return True
        request = replace(self._asked, purpose="TREAT")
        refusal = decide_by_standing_denials(self._state, self._patient, request, None)
        # A denial with exceptions of its own may leave some records.
        return refusal is not None and not any(
            each.provision.provisions
            for each in find_standing_denials(self._state, self._patient)
            if (each.consent, each.path) == (refusal.consent, refusal.path)
        )

    @property
    def forbids_emergencies(self) -> bool:
        """Whether an exclusion forbids the practitioner every read in an emergency."""
        return self.forbids(EMERGENCY_PURPOSE, is_emergency=True)

    @property
    def is_by_name(self) -> bool:
        """Whether a consent in force names the practitioner, or a care team that they belong to."""
        return any(map(self._is_named_in, self._grants))

    def _is_named_in(self, grant: Provision) -> bool:
        return self._asked.practitioner in grant.practitioners or any(
            team in grant.care_teams for team in self._asked.care_teams
        )

    @cached_property
    def purposes(self) -> list[str]:
        """The purposes for which consents let the practitioner read something."""
        return sorted(purpose for purpose in self._purposes if not (self.forbids(purpose) or self._excepts(purpose)))

    def _excepts(self, purpose: str) -> bool:
        """Tell whether each grant for a purpose leaves the practitioner out, as in "south, except Ben"."""
        request = replace(self._asked, purpose=purpose)
        for name, grant in self._consents:
            root = grant.provision
            if root in self._grants and purpose in root.purposes:
                widened = _for_any_record(_without_record_criteria(root) if root.effect == "permit" else root)
                if evaluate_consents([(name, replace(grant, provision=widened))], request).reason != "narrowed":
                    return False
        return True

    def forbids(self, purpose: str, *, is_emergency: bool = False) -> bool:
        """Tell whether an exclusion forbids the practitioner everything, not only some records."""
        exclusions = [
            (name, replace(each, provision=_for_any_record(each.provision)))
            for name, each in self._consents
            if each.is_exclusion and (each.emergency or not is_emergency)
        ]
        request = replace(self._asked, purpose=purpose)
        return any(
            evaluate_consents(exclusions, each).reason == "excluded" for each in (request, *request.at_holder(None))
        )

    @property
    def until_s(self) -> int | None:
        """The time at which the last of these consents ends, in seconds since 1970. None if one has no end."""
        ends = [grant.period.end for grant in self._grants if not set(self.purposes).isdisjoint(grant.purposes)]
        return None if None in ends else max(filter(None, ends), default=None)

    def covers(self, record_id: bytes, facts: RecordFacts | None = None) -> bool:
        """Whether the practitioner may read one of the patient's records, for any purpose.

        ``facts`` has the details that a holder of the record checks before it releases the key.
        """
        request = self._about(record_id)
        entry = RECORDS.get(self._state, record_id)
        if facts is None and entry is not None and (marks := marks_in(entry.tags)):
            facts = replace(load_record_facts(self._state, record_id, entry), marks=marks)
        categories = request.categories if facts is None else request.categories | facts.required_categories
        if any(categories <= opened for opened in self._emergencies):
            in_need = replace(request, purpose=EMERGENCY_PURPOSE)
            if self._is_served(in_need, facts, decide_emergency(self._consents, in_need)):
                return True
        requests = (replace(request, purpose=purpose) for purpose in self._purposes)
        allowed = (each for each in requests if not is_barred_from_treating(self._consents, each, facts))
        return any(self._is_served(each, facts, evaluate_consents(self._consents, each)) for each in allowed)

    def covers_class(self, known: RecordClass) -> bool:
        """Like ``covers``, for ``RecordClasses.decide``."""
        return self.covers(known.record, known.facts)

    def is_counted(self, record_id: bytes) -> bool:
        """Whether a read of one of the patient's records may count against the limits of a consent."""
        if not (limited := {name for name, entry in self._consents if has_usage_limits(entry)}):
            return False
        requests = (replace(self._about(record_id), purpose=purpose) for purpose in self._purposes)
        return any(evaluate_consents(self._consents, each).consent in limited for each in requests)

    def _about(self, record_id: bytes) -> PolicyRequest:
        record = RECORDS.get(self._state, record_id)
        assert record is not None, "the caller has found the record"
        return with_record_facts(self._state, self._asked, record_id, record)

    def _is_served(self, request: PolicyRequest, facts: RecordFacts | None, ledger_decision: PolicyDecision) -> bool:
        return decide_with_delegate_exclusions(
            self._state, self._consents, request, facts, ledger_decision
        ).is_permitted


def _without_record_criteria(provision: Provision) -> Provision:
    return replace(provision, categories=(), tags=(), records=(), days=ALWAYS)


def _for_any_record(provision: Provision, *, is_partial: bool = False) -> Provision:
    """Turn each part that concerns only some records into a permit for all. What is still denied, is denied for all."""
    whole = _without_record_criteria(provision)
    is_partial = is_partial or whole != provision
    nested = tuple(_for_any_record(each, is_partial=is_partial) for each in provision.provisions)
    return replace(whole, effect="permit" if is_partial else provision.effect, provisions=nested)


def has_care_relationship(
    state: StateReader, did: bytes, practitioner: Practitioner, patient: bytes, time_ms: int
) -> bool:
    """Tell whether a practitioner may read for a patient's treatment, or still has to answer for an emergency.

    That lasts until the emergency is over, and its review is done or due. The verdict "unjustified" ends it at once.
    """
    if not isinstance(PEOPLE.get(state, patient), Patient):
        return False
    if "TREAT" in PractitionerChartRights(state, did, practitioner, patient, time_ms).purposes:
        return True
    patient_did = format_id("patient", patient)
    for emergency in list_emergencies(state, did, time_ms).cases:
        awaits_review = emergency.status == "open" and not emergency.overdue
        if emergency.patient == patient_did and (emergency.permits or awaits_review):
            return True
    return False
