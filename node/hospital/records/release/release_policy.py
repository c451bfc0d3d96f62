"""Decides whether a record's content may leave this member: to a reader, in a search, as a copy, or for a study.

The ledger has decided before, by what every member knows. The holder knows more, and can only be stricter. It asks in
this order:

1. Is the record blocked for everybody? It is another patient's, or its chart is frozen or objected to.
2. Do the patient's rules permit it, with all its categories, days, labels, wholes and parts?
3. Do the exclusions in the same person's other charts permit it (docs/adr/0079)?
4. Is it a raw HL7 v2 message, and the reader from another hospital (``raw_messages``)?

A record that was derived from C-CDA or HL7 v2 may also be bound by its originals' labels, categories and days
(``derived_release``). What a reader learns beside content follows from the same facts (``people.reader_rights``).
"""

import dataclasses
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import cache, partial
from typing import NamedTuple

from msgspec.structs import replace

from caretrace.protocol.codes import EMERGENCY_PURPOSE, HIDDEN_MARK, marks_in
from caretrace.protocol.consent import Provision
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.refusals import refusal_of
from caretrace.protocol.treatment import BY_CLAIM, BY_TREATMENT
from node.formats.analysis.identity_keys import NOT_STRICT
from node.hospital.member.context import MemberContext
from node.hospital.member.hooks import RequiredHook
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.people.lost_mrns import ChartsMissingMrnStore
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.person import RelatedCharts, person_of
from node.hospital.people.protections import PROTECTED, PatientProtections
from node.hospital.people.reader_rights import UNRESTRICTED, ChartRestrictions, Ground, ReaderRights
from node.hospital.people.record_provenance import RecordProvenance
from node.hospital.people.unclaimed import OBJECTED, ChartOptOutStore
from node.hospital.records.labels.tags import decode_label_tags, unreadable_tags
from node.hospital.records.release.chart_holds import ChartHolds
from node.hospital.records.release.derived_release import ERASED, NO_LIMITS, DerivedRestrictionReader
from node.hospital.records.release.raw_messages import RAW_MESSAGE, RawMessageDetector
from node.hospital.records.store.chart_groups import has_rules_within_groups
from node.hospital.records.store.held_records import HeldRecords, all_provisions_of, find_label_key
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError
from node.ledger.contracts.access_decisions import (
    applicable_consents,
    build_read_request,
    decide_for_delegate,
    decide_for_study,
    decide_with_delegate_exclusions,
    find_other_ground,
    is_denied_by_holder,
    with_record_facts,
)
from node.ledger.contracts.entries import (
    CONSENTS,
    PEOPLE,
    RECORDS,
    AccessEntry,
    Practitioner,
    RecordEntry,
    are_same_member,
    is_member_or_successor,
)
from node.ledger.contracts.policy import PolicyRequest, RecordFacts, evaluate_consents
from node.ledger.contracts.record import is_copy_permitted
from node.ledger.contracts.record_state import load_record_facts, load_versions
from node.ledger.contracts.signers import is_unclaimed_patient
from node.ledger.contracts.standing_denials import decide_by_standing_denials
from node.ledger.contracts.study import RESEARCH_RULES, SEALED_RULES
from node.ledger.views.access import PractitionerChartRights
from node.ledger.views.activations import activating_account, outdated_copies, unexpired_grants
from node.settings.config import ProtectionPolicy

log = logging.getLogger("caretrace.custody")

DENIED = "consent.denied"
MISFILED = "record.misfiled"
FROZEN = "file.frozen"
DAMAGED = "record.damaged"
DERIVED = "derived"
"""Why a copy or a study does not get a converted fact. They get a message or a gap, and not this code."""
IN_DOUBT = "record.in_doubt"
NOT_RELEASED = "record.not_released"
"""What other hospitals get instead of ``_CONFIDENTIAL`` codes."""
_CONFIDENTIAL = (PROTECTED, OBJECTED)
SILENT = frozenset({DENIED, MISFILED, ERASED, RAW_MESSAGE})
"""The refusals that a response need not mention. After any other, it is incomplete."""
_NOT_FOR_STUDIES = "study.no_view"
_COPYING = ("share", "read")
_DAMAGE = (RowDamagedError, DataKeyDamagedError)

_IsExcluded = Callable[[RecordEntry, RecordFacts], bool]
"""Tells whether an exclusion would apply to a record with these facts, in the chart that its entry names."""


def refusal_message(code: str) -> str:
    """Return the message for a refusal code of ``RecordReleasePolicy``."""
    if code == DERIVED:
        return "this record was converted from a document or message; hold a copy of that original instead"
    if code == DAMAGED:
        return "the custodian has lost data that it needs to decide about this record; ask that hospital"
    return refusal_of(code).words


def refusal_for_reader(context: MemberContext, reader: bytes, code: str) -> str:
    """Return the code that a reader gets. Other hospitals' staff do not learn of a protection or an opt-out."""
    person = PEOPLE.get(context.state, reader) if code in _CONFIDENTIAL else None
    if isinstance(person, Practitioner) and not is_member_or_successor(context.member, person.member, context.state):
        return NOT_RELEASED
    return code


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class RecordReleasePolicy:
    """Decides who may get one record. Its methods do no I/O, and return a refusal code or an empty string.

    Attributes:
        refusal_code: the code of the reason why nobody gets it.
        objected_ms: when the patient has objected to the chart, which she has claimed. Only her later choices open it.
        protection: what opens it beside a consent: ``open`` is anything, and ``emergency`` no declared treatment.
        is_sensitive: it has a label that a private topic may mean. Only set if the person has ``other_files``.
        is_for_patient_only, through_originals, is_text: as in ``DerivedRecordRestrictions``.
        is_original: it is a C-CDA document or an HL7 v2 message, which not even a study with names gets.
        closed_to_others: the code of the reason why only the patient and the custodian's staff get it.
        opens_in_emergency: it is ``closed`` only by a freeze that lets break-glass access through.
        frozen_account: the account that has activated its chart, while that account's own chart is frozen.
    """

    record: bytes
    entry: RecordEntry
    known: RecordFacts
    closed: str
    objected_ms: int | None
    protection: ProtectionPolicy
    other_files: RelatedCharts
    is_sensitive: bool
    is_for_patient_only: bool = False
    through_originals: tuple[RecordFacts, ...] = ()
    is_text: bool = False
    is_original: bool = False
    closed_to_others: str = ""
    opens_in_emergency: bool = False
    frozen_account: bytes | None = None

    def for_permit(self, state: StateReader, permit: AccessEntry, time_ms: int) -> str:
        """Decide about a valid permit: of the patient, a delegate, a practitioner or a study."""
        if self.opens_in_emergency and self._has_broken_glass(state, permit, time_ms):
            return self._reopened().for_permit(state, permit, time_ms)
        if self.closed or permit.consent == BY_CLAIM:
            return self.closed
        if permit.requester == self.frozen_account:
            return FROZEN
        if self.is_for_patient_only and permit.requester != self.entry.patient:
            return ERASED
        if self.through_originals:
            return self._by_any_original(lambda each: each.for_permit(state, permit, time_ms))
        return self._for_reader(state, permit, time_ms)

    def _by_any_original(self, decide: Callable[["RecordReleasePolicy"], str]) -> str:
        """Permit if one original does. Otherwise prefer a refusal that the reader must learn of."""
        codes = (decide(dataclasses.replace(self, known=each, through_originals=())) for each in self.through_originals)
        return min(codes, key=lambda code: (bool(code), code in SILENT))

    def _has_broken_glass(self, state: StateReader, permit: AccessEntry, time_ms: int) -> bool:
        """Clients cite an emergency only if nothing else permits, so the permit may name a treatment."""
        reader = PEOPLE.get(state, permit.requester)
        if permit.study or not isinstance(reader, Practitioner):
            return False
        return PractitionerChartRights(state, permit.requester, reader, self.entry.patient, time_ms).is_emergency

    def _reopened(self) -> "RecordReleasePolicy":
        return dataclasses.replace(self, closed="", opens_in_emergency=False)

    def _void_grants(self, state: StateReader, time_s: int) -> set[bytes]:
        """Return the grants of an activated chart by which only the ledger still permits."""
        if self.frozen_account is None:
            return outdated_copies(state, self.entry.patient, time_s)
        grants = unexpired_grants(state, self.entry.patient, time_s)
        return {name for name, each in grants.items() if each.delegate == self.frozen_account}

    def _for_reader(self, state: StateReader, permit: AccessEntry, time_ms: int) -> str:
        void = self._void_grants(state, time_ms // 1000)
        if permit.consent in void:
            ground = find_other_ground(state, permit, self.entry, time_ms, void)
            if ground is None:
                return FROZEN if self.frozen_account else DENIED
            permit = replace(permit, consent=ground)
        if self.objected_ms is not None and self._is_permit_objected(state, permit, time_ms // 1000):
            return OBJECTED
        if is_denied_by_holder(state, permit, self.entry, time_ms, self.known, void):
            return self._denial(lambda known: not is_denied_by_holder(state, permit, self.entry, time_ms, known, void))
        if (self.protection != "open" and permit.consent == BY_TREATMENT) or (
            self.protection == "closed" and permit.case
        ):
            return PROTECTED
        if permit.requester == self.entry.patient:
            return ""
        if (permit.consent, permit.study, permit.case) == (None, None, None):
            return self._in_related_charts(state, partial(self._hides_from_delegate, state, permit, time_ms // 1000))
        about = (permit.requester, permit.purpose, time_ms // 1000, permit.study)
        is_excluded = partial(self._excludes_reader, state, *about, _ground_of(permit))
        if code := self._in_related_charts(state, is_excluded):
            return code
        if permit.study and (self.is_original or self.is_text):
            return _NOT_FOR_STUDIES
        return self.for_staff_of(state, permit.member)

    def for_staff_of(self, state: StateReader, member: str) -> str:
        """Decide only whether the record may leave for a member's staff at all."""
        is_other = self.closed_to_others and not are_same_member(member, self.entry.custodian, state)
        return self.closed_to_others if is_other else ""

    def for_search(self, state: StateReader, reader: bytes, treatment: PractitionerChartRights, time_s: int) -> str:
        """Decide whether a practitioner may read it for any purpose, and so may learn its type and its dates.

        A message that has more than its derived records passes, so that the response names it as a gap.
        """
        if self.opens_in_emergency and treatment.is_emergency:
            return self._reopened().for_search(state, reader, treatment, time_s)
        if self.closed == MISFILED:
            # Lists and polls name it as withdrawn, so the reader must be one who could have read it.
            is_permitted = self._reopened().for_search(state, reader, treatment, time_s) in ("", RAW_MESSAGE)
            return MISFILED if is_permitted else DENIED
        code = self._by_rights(state, reader, treatment, time_s)
        account = self.frozen_account
        if not code and account and self._by_rights(state, reader, treatment.without_grants_of(account), time_s):
            return FROZEN
        if not code and self.closed_to_others == RAW_MESSAGE and (person := PEOPLE.get(state, reader)):
            return self.for_staff_of(state, person.member)
        return code

    def _by_rights(self, state: StateReader, reader: bytes, treatment: PractitionerChartRights, time_s: int) -> str:
        if self.is_for_patient_only or self.closed == ERASED:
            return ERASED
        if self.through_originals:
            return self._by_any_original(lambda each: each.for_search(state, reader, treatment, time_s))
        if not treatment.covers(self.record, self.known):
            return self._denial(partial(treatment.covers, self.record))
        if self.objected_ms is not None:
            treatment = treatment.by_consent(with_emergencies=False, since_ms=self.objected_ms)
            if not treatment.covers(self.record, self.known):
                return OBJECTED
        if self.protection != "open" and not self.closed:
            treatment = treatment.by_consent(with_emergencies=self.protection == "emergency")
            if not treatment.covers(self.record, self.known):
                return PROTECTED
        if self.closed or not any(self.other_files):
            return self.closed
        has_consent = treatment.by_consent(with_emergencies=False).covers(self.record, self.known)
        usual: Ground = "consent" if has_consent else "treatment"
        ways: list[tuple[str, Ground]] = [(each, usual) for each in treatment.purposes]
        if treatment.is_emergency:
            ways.append((EMERGENCY_PURPOSE, "emergency"))
        codes = {
            self._in_related_charts(state, partial(self._excludes_reader, state, reader, purpose, time_s, None, ground))
            for purpose, ground in ways
        }
        if "" in codes:
            return ""
        if IN_DOUBT in codes:
            return IN_DOUBT
        return DENIED

    def for_copy(self, state: StateReader, member: str, time_s: int) -> str:
        """Decide whether a member may have a copy. The custodian always gets its own record back."""
        if is_member_or_successor(member, self.entry.custodian, state):
            return ""
        if self.through_originals or self.is_for_patient_only:
            return DERIVED if self.through_originals else ERASED
        if self.closed == OBJECTED:
            return NOT_RELEASED
        if self.closed or not is_copy_permitted(state, member, self.record, self.entry, time_s, facts=self.known):
            return self.closed or DENIED
        sharing = PolicyRequest.of_member(member, action="share", purpose="TREAT", time_s=time_s)
        if self._is_objected(state, with_record_facts(state, sharing, self.record, self.entry)):
            return NOT_RELEASED

        def is_excluded(entry: RecordEntry, known: RecordFacts) -> bool:
            requests = (
                PolicyRequest.of_member(member, action=each, purpose="TREAT", time_s=time_s) for each in _COPYING
            )
            return any(
                _is_excluded(state, entry, with_record_facts(state, e, self.record, entry), known) for e in requests
            )

        return self._in_related_charts(state, is_excluded) or self.closed_to_others

    def for_study(self, state: StateReader, request: PolicyRequest) -> str:
        """Decide about a researcher's request in an export, which has no permit for each record."""

        def permits(known: RecordFacts) -> bool:
            return not decide_for_study(state, self.entry.patient, request, None, known)[0]

        if self.is_for_patient_only or self.is_text or self.closed == ERASED:
            return DENIED
        if self.through_originals:
            if not self._by_any_original(lambda each: each.for_study(state, request)):
                return ""
            # Some facts have all categories of their original. A study that covers fewer must learn of the gap.
            narrowed = tuple(replace(each, categories=self.known.categories) for each in self.through_originals)
            policy = dataclasses.replace(self, through_originals=narrowed)
            return policy._by_any_original(lambda each: each.for_study(state, request)) or DERIVED
        if self.closed or not permits(self.known):
            return self.closed or self._denial(permits)
        if self._is_objected(state, request):
            return OBJECTED
        assert request.practitioner is not None, "a researcher asks"
        about = (request.practitioner, request.purpose, request.time_s, request.study)
        return self._in_related_charts(state, partial(self._excludes_reader, state, *about, "consent"))

    def as_sensitive(self) -> "RecordReleasePolicy":
        """Return the policy that the record would have with a sensitive label."""
        return dataclasses.replace(self, is_sensitive=True)

    def _is_permit_objected(self, state: StateReader, permit: AccessEntry, time_s: int) -> bool:
        """Decide by all later consents, because the ledger may have named an earlier one in the permit."""
        reader = PEOPLE.get(state, permit.requester)
        if not isinstance(reader, Practitioner) or (permit.consent, permit.study, permit.case) == (None, None, None):
            return False
        grant = CONSENTS.get(state, permit.consent) if permit.consent else None
        if grant and (self.objected_ms or 0) <= grant.time_ms:  # This permit may have used its last read.
            return False
        about = (self.record, self.entry, permit.purpose, time_s)
        asked = build_read_request(state, permit.requester, reader, *about, study=permit.study)
        return permit.case is not None or self._is_objected(state, asked)

    def _is_objected(self, state: StateReader, request: PolicyRequest) -> bool:
        """Tell whether the patient has objected, and none of her later choices permits a request."""
        if (since_ms := self.objected_ms) is None:
            return False
        rule = SEALED_RULES.get(state, self.entry.patient) or RESEARCH_RULES.get(state, self.entry.patient)
        if request.study and rule and rule.ended_ms is None and since_ms <= rule.time_ms:
            return False
        consents = applicable_consents(state, self.entry.patient, request)
        later = [(name, each) for name, each in consents if name != BY_TREATMENT and since_ms <= each.time_ms]
        return not decide_with_delegate_exclusions(
            state, later, request, self.known, evaluate_consents(later, request)
        ).is_permitted

    def _denial(self, permits: Callable[[RecordFacts], bool]) -> str:
        """Return a denial's code. It is not silent if the record merely might belong to a lost, excluded one."""
        return DAMAGED if self.known.doubtful and permits(self.known.without_uncertain_links()) else DENIED

    def _in_related_charts(self, state: StateReader, is_excluded: _IsExcluded) -> str:
        """Decide as if the record were in each other chart.

        This member cannot read the topics in their rules. So each topic counts for each sensitive record.
        """
        files = self.other_files
        if not any(files):
            return ""

        own = {*load_versions(state, self.record), *self.known.together} if files.moved else set()
        former = tuple(each for new, old in files.moved if new in own for each in load_versions(state, old))

        def applies(dids: Iterable[bytes], marks: tuple[bytes, ...]) -> bool:
            known = replace(self.known, labels=(), suspected=(), together=former, marks=marks)
            return any(is_excluded(replace(self.entry, patient=did, tags=()), known) for did in dids)

        if applies(files.linked, ()):
            return DENIED
        if self.is_sensitive:
            return IN_DOUBT if files.unanswered or applies((*files.linked, *files.possible), (HIDDEN_MARK,)) else ""
        return IN_DOUBT if applies(files.possible, ()) else ""

    def _excludes_reader(
        self,
        state: StateReader,
        reader: bytes,
        purpose: str,
        time_s: int,
        study: bytes | None,
        ground: Ground,
        entry: RecordEntry,
        facts: RecordFacts,
    ) -> bool:
        person = PEOPLE.get(state, reader)
        assert isinstance(person, Practitioner), "only practitioners read for others"
        asked = build_read_request(state, reader, person, self.record, entry, purpose, time_s, study=study)
        if ground == "treatment" and decide_by_standing_denials(state, entry.patient, asked, facts):
            return True
        return _is_excluded(state, entry, asked, facts, is_emergency=ground == "emergency")

    def _hides_from_delegate(
        self, state: StateReader, permit: AccessEntry, time_s: int, entry: RecordEntry, facts: RecordFacts
    ) -> bool:
        decision = decide_for_delegate(state, permit.requester, self.record, entry, permit.purpose, time_s, facts)
        return not decision.is_permitted


def _ground_of(permit: AccessEntry) -> Ground:
    if permit.case is not None:
        return "emergency"
    return "treatment" if permit.consent == BY_TREATMENT else "consent"


def _is_excluded(
    state: StateReader, entry: RecordEntry, request: PolicyRequest, facts: RecordFacts, *, is_emergency: bool = False
) -> bool:
    rules = applicable_consents(state, entry.patient, request)
    exclusions = [(name, rule) for name, rule in rules if rule.is_exclusion and (rule.emergency or not is_emergency)]
    return any(evaluate_consents(exclusions, each).reason == "excluded" for each in request.at_holder(facts))


PermitCheck = Callable[[AccessEntry, RecordEntry], Awaitable[None]]


class PermitChecks(NamedTuple):
    """The refusals that need more than ``RecordReleasePolicy`` has, in order. Each raises ``ReleaseRefusedError``."""

    restored_home: PermitCheck
    guardian_limit: PermitCheck
    ehr_changes: PermitCheck
    unprocessed_messages: PermitCheck


@dataclasses.dataclass(frozen=True, slots=True)
class RequestPolicies:
    """The decisions of one request, which loads each chart's restrictions once. All of it blocks on the disk.

    Attributes:
        writes: the store's count of writes before anything was loaded. Any later one may be a freeze or an opt-out.
        of_record: takes a record with its off-ledger facts.
    """

    _context: MemberContext
    writes: int
    _of_chart: Callable[[bytes], ChartRestrictions]
    of_record: Callable[[bytes, RecordFacts | None], RecordReleasePolicy]

    def rights_of(self, reader: bytes, chart: bytes) -> ReaderRights:
        """Return what is left of a practitioner's rights to a chart. Raises ``VaultError``."""
        return ReaderRights(self._context, reader, chart, self._of_chart(chart))

    def is_damaged(self, chart: bytes) -> bool:
        """Tell whether a chart's restrictions are lost. All its records are then refused."""
        try:
            self._of_chart(chart)
        except _DAMAGE:
            return True
        return False

    def is_restricted(self, chart: bytes) -> bool:
        """Tell whether a chart's records may be refused for a reason that a response must mention."""
        if self.is_damaged(chart):
            return True
        restrictions = self._of_chart(chart)
        related = restrictions.related_charts
        return (
            replace(restrictions, related_charts=RelatedCharts()) != UNRESTRICTED
            or bool(related.unanswered)
            or any(each.effect == "deny" for each in self._provisions_in(related.possible))
            # Other denials of the person's own charts are certain, and so are silent.
            or any(each.tags for each in self._provisions_in(related.linked))
        )

    def decides_by_groups(self, chart: bytes) -> bool:
        """Tell whether the rules of all the person's charts treat the records of a group alike."""
        if self.is_restricted(chart):
            return False
        charts = (chart, *self._of_chart(chart).related_charts.linked)
        return not any(has_rules_within_groups(self._context.state, each) for each in charts)

    def _provisions_in(self, charts: Iterable[bytes]) -> Iterable[Provision]:
        return (each for chart in charts for each in all_provisions_of(self._context.state, chart))


class ReleasePolicyFactory:
    """Builds each record's ``RecordReleasePolicy`` from what this member knows.

    Attributes:
        permit_checks: ``PermitChecker`` awaits them for each permit.
    """

    permit_checks = RequiredHook[PermitChecks]()

    def __init__(
        self,
        context: MemberContext,
        held: HeldRecords,
        holds: ChartHolds,
        relation_store: ChartRelationStore,
        protections: PatientProtections,
    ) -> None:
        self._context = context
        self._data_keys = data_keys = held.data_keys
        self._messages = RawMessageDetector(held)
        self._mrn_index = MrnIndex(data_keys)
        self._provenance = RecordProvenance(data_keys)
        self._objections = ChartOptOutStore(data_keys)
        self._lost_mrns = ChartsMissingMrnStore(data_keys)
        self.holds = holds
        self.relation_store = relation_store
        self.protections = protections

    def for_request(self) -> RequestPolicies:
        """Return the policies for one request. This does not block."""
        limits = DerivedRestrictionReader(self._context.state, self._context.member, self._data_keys, self._is_misfiled)
        of_chart = cache(self._of_chart)
        of_record = partial(self._of_record, of_chart, limits, cache(self._are_sensitive))
        return RequestPolicies(self._context, self._data_keys.store.writes, of_chart, of_record)

    def rights_of(self, reader: bytes, chart: bytes) -> ReaderRights:
        """Return what is left of a practitioner's rights to a chart. This blocks, and raises ``VaultError``."""
        return self.for_request().rights_of(reader, chart)

    def chart_block_reason(self, patient: bytes) -> str:
        """Return the code of a freeze or of damage that blocks this member's part of a chart. Reads the disk."""
        try:
            return FROZEN if self._of_chart(patient).is_frozen else ""
        except _DAMAGE:
            return DAMAGED

    def is_frozen(self, record: bytes, entry: RecordEntry) -> bool:
        """Tell whether a record is in a frozen chart or account, and has not left for the right one. This blocks."""
        is_frozen = self.holds.is_frozen(entry.patient, entry.custodian) or bool(self._frozen_account(entry.patient))
        return is_frozen and not self.holds.is_misfiled(record)

    def _frozen_account(self, chart: bytes) -> bytes | None:
        """A frozen account may be in the wrong hands, so it must not reach the charts that it has activated."""
        account = activating_account(self._context.state, chart)
        return account if account and self.holds.is_frozen(account) else None

    def _of_chart(self, patient: bytes) -> ChartRestrictions:
        with self._data_keys.store.cached_reads():
            return self._read_restrictions(patient)

    def _read_restrictions(self, patient: bytes) -> ChartRestrictions:
        state = self._context.state
        relations = self.relation_store.relations(patient)
        is_keyless = is_unclaimed_patient(state, patient)
        person = person_of(self.relation_store, state, patient)
        numbers = [each for chart in (patient, *person.merged) for each in self._mrn_index.mrns_of(chart)]
        objection = self._objections.for_chart(state, patient, numbers)
        protection = self.protections.policy_for_chart(numbers, is_keyless=is_keyless)
        files = person.restricting
        if relations.follows_restore and is_keyless and self._lost_mrns.hides_exclusions(state):
            files = files._replace(unanswered=files.unanswered | {self._context.member})
        has_freeze = bool(self.holds.freezes(patient))
        return ChartRestrictions(
            has_freeze=has_freeze,
            is_frozen=has_freeze and self.holds.is_frozen(patient),
            opens_in_emergency=has_freeze and self.holds.permits_emergencies(patient),
            objected_ms=objection.cause.time_ms if objection else None,
            protection=protection,
            related_charts=files,
            frozen_account=self._frozen_account(patient) if is_keyless else None,
        )

    def _of_record(
        self,
        restrictions_of: Callable[[bytes], ChartRestrictions],
        derivations: DerivedRestrictionReader,
        are_sensitive: Callable[[bytes, frozenset[bytes]], bool],
        record: bytes,
        facts: RecordFacts | None,
    ) -> RecordReleasePolicy:
        state = self._context.state
        entry = RECORDS.get(state, record)
        assert entry is not None, "the caller has found the record"
        is_custodian = is_member_or_successor(self._context.member, entry.custodian, state)
        is_held = is_custodian or (facts is not None and not facts.is_partial)
        facts = facts or replace(load_record_facts(state, record, entry), marks=marks_in(entry.tags))
        try:
            restrictions = restrictions_of(entry.patient)
            limits = derivations.limits_of(record, entry, facts)
            closed = limits.refusal_code or self._why_closed(record, entry, restrictions)
            is_only_frozen = closed == FROZEN and restrictions.objected_ms is None
            opens_in_emergency = is_only_frozen and restrictions.opens_in_emergency
            closed_to_others = self._messages.refusal_for_others(state, record, entry, facts) if is_held else None
            if limits.withdrawn_from:
                closed_to_others = self._messages.refusal_of_withdrawn_excerpt(state, limits.withdrawn_from) or None
        except _DAMAGE as error:
            log.error("record %s is withheld, because its restrictions cannot be read: %s", record.hex(), error)
            restrictions = UNRESTRICTED
            closed = closed_to_others = DAMAGED
            opens_in_emergency = False
            limits = NO_LIMITS
        has_other_charts = any(restrictions.related_charts)
        return RecordReleasePolicy(
            record=record,
            entry=entry,
            known=facts,
            closed=closed,
            closed_to_others=closed_to_others or "",
            opens_in_emergency=opens_in_emergency,
            frozen_account=restrictions.frozen_account,
            is_original=closed_to_others is not None,
            is_for_patient_only=limits.is_for_patient_only,
            through_originals=limits.through_originals,
            is_text=limits.is_text,
            objected_ms=restrictions.objected_ms,
            protection=restrictions.protection,
            other_files=restrictions.related_charts,
            is_sensitive=has_other_charts and are_sensitive(entry.patient, self._tags_of(record, facts.together)),
        )

    def _why_closed(self, record: bytes, entry: RecordEntry, restrictions: ChartRestrictions) -> str:
        if self._is_misfiled(record):
            return MISFILED
        if restrictions.has_freeze and self.holds.is_frozen(entry.patient, entry.custodian):
            return FROZEN
        return (
            OBJECTED
            if restrictions.objected_ms is not None and is_unclaimed_patient(self._context.state, entry.patient)
            else ""
        )

    def _is_misfiled(self, record: bytes) -> bool:
        return self.holds.is_misfiled(record) or self._has_moved(record)

    def _has_moved(self, record: bytes) -> bool:
        """Tell whether a version has moved with an MRN. Releases before 0.7.0 stored no hold for that."""
        versions = load_versions(self._context.state, record)
        move = self._provenance.record_move(versions[0]) if len(versions) > 1 else None
        if move is None or not move.result or move.version not in versions:
            return False
        return record in versions[: versions.index(move.version) + 2]

    def _tags_of(self, record: bytes, together: Sequence[bytes]) -> frozenset[bytes]:
        """Return the tags of a record's versions, wholes and parts."""
        state = self._context.state
        entries = (RECORDS.get(state, each) for each in (*load_versions(state, record), *together))
        return frozenset(tag for each in entries if each for tag in each.tags)

    def _are_sensitive(self, patient: bytes, tags: frozenset[bytes]) -> bool:
        if not tags:
            return False
        key = find_label_key(self._data_keys, patient)
        return bool(unreadable_tags(tags, key)) or any(
            each.code not in NOT_STRICT for each in decode_label_tags(tags, key).values()
        )
