"""Asks a holder which records it withholds from a reader, and answers that for this member by the release policy.

``withheld_messages`` has the question. ``unlisted`` applies the answers for clinicians, and ``delegate_filter`` for
those who act for the patient. A holder that cannot or may not answer is *silent*, which never means "nothing".
"""

from collections.abc import Iterator, Sequence
from functools import cache, partial

from caretrace.protocol.codec import DecodeError
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError, UnknownServiceError
from node.hospital.member.threads import in_thread
from node.hospital.records.release.derived_release import ERASED
from node.hospital.records.release.policy_factory import ReleasePolicyFactory, RequestPolicies
from node.hospital.records.release.raw_messages import RAW_MESSAGE
from node.hospital.records.release.release_policy import (
    DENIED,
    IN_DOUBT,
    MISFILED,
    NOT_RELEASED,
    ONLY_A_COPY,
    SILENT,
    refusal_for_reader,
)
from node.hospital.records.search.chart_originals import ChartOriginals
from node.hospital.records.search.chart_refusals import ChartRefusals
from node.hospital.records.search.conversion_status import ConversionStatusReader
from node.hospital.records.search.decisions import ChartDecisions, DelegateDecisions, SearchDecisions
from node.hospital.records.search.previous_release import ask_previous_release
from node.hospital.records.search.withheld_messages import (
    CHART_TIMEOUT_S,
    WITHHELD_SERVICE,
    WithheldCause,
    WithheldRequest,
    WithheldResponse,
)
from node.hospital.records.search.withheld_types import find_withheld_types
from node.hospital.records.store.derivation_table import is_erasure_requested
from node.hospital.records.store.held_records import HeldRecords
from node.hospital.records.store.search_index import SearchIndex
from node.hospital.vault.errors import VaultUnreachableError
from node.ledger.contracts.entries import CUSTODIANS, PEOPLE, RECORDS, Practitioner, RecordEntry, is_member_or_successor
from node.ledger.contracts.record_state import load_holders, serving_members
from node.ledger.contracts.signers import DELEGATES
from node.ledger.views.delegates import is_bound_by_exclusions, is_other_persons_guardian
from node.ledger.views.rendering import walk_records

_CAUSES: dict[str, WithheldCause] = {DENIED: "excluded", IN_DOUBT: "in_doubt", NOT_RELEASED: "not_released"}
_Withheld = tuple[bytes, WithheldCause]


class WithheldRecords:
    """Both sides of ``custody.withheld``."""

    def __init__(
        self,
        context: MemberContext,
        held: HeldRecords,
        index: SearchIndex,
        originals: ChartOriginals,
        release_policies: ReleasePolicyFactory,
    ) -> None:
        self._context = context
        self._held = held
        self._index = index
        self._originals = originals
        self._release_policies = release_policies

    async def ask(self, member: str, request: WithheldRequest) -> WithheldResponse | None:
        """Return a holder's response; None if it is silent."""
        context = self._context
        if member == context.member:
            return await in_thread(self._answer, request, reads_only=True)
        timeout_s = None if request.asked_for == "clinician" else CHART_TIMEOUT_S
        try:
            return await WITHHELD_SERVICE.request(context.peers, member, request, timeout_s)
        except UnknownServiceError:
            return await ask_previous_release(context, member, request)
        except (PeerUnreachableError, DecodeError) as error:
            WITHHELD_SERVICE.log_failure(member, error)
            return None

    @WITHHELD_SERVICE.handler
    async def on_request(self, peer: str, request: WithheldRequest) -> WithheldResponse | None:
        """Answer another member."""
        return await self.answer(peer, request)

    async def answer(self, peer: str, request: WithheldRequest) -> WithheldResponse | None:
        """Answer only a member that the reader concerns."""
        if not (await self._context.catch_up(request.height) and self._may_ask(peer, request)):
            return None
        return await in_thread(self._answer, request, reads_only=True)

    async def select_permitted_by_ledger(self, patient: bytes, reader: bytes, records: Sequence[bytes]) -> list[bytes]:
        """Return the records that a practitioner may have by what every member knows."""
        decisions = SearchDecisions(self._context, self._held, self._release_policies.for_request(), patient, reader)
        return await in_thread(lambda: [*filter(decisions.is_permitted_by_ledger, records)], reads_only=True)

    def _may_ask(self, peer: str, request: WithheldRequest) -> bool:
        """The reader's member would learn the same from refused reads. A delegate also uses the patient's hospitals."""
        state = self._context.state
        reader, patient = PEOPLE.get(state, request.reader), PEOPLE.get(state, request.patient)
        if request.asked_for == "clinician":
            return isinstance(reader, Practitioner) and is_member_or_successor(peer, reader.member, state)
        if reader is None or patient is None or request.reader not in DELEGATES.get(state, request.patient):
            return False
        concerned = (reader.member, patient.member, *CUSTODIANS.get(state, request.patient))
        return any(is_member_or_successor(peer, member, state) for member in concerned)

    def _answer(self, request: WithheldRequest) -> WithheldResponse:
        with self._held.data_keys.store.cached_reads():
            return self._for_clinician(request) if request.asked_for == "clinician" else self._for_delegate(request)

    def _stays_listed(self, record: bytes, code: str) -> bool:
        """Programs remove their copies of what a list shows as withdrawn or erased."""
        return code == MISFILED or (code == ERASED and is_erasure_requested(self._context.state, record))

    def _by_groups(self, patient: bytes, policies: RequestPolicies, decisions: ChartDecisions) -> ChartRefusals:
        return ChartRefusals(self._context, self._held, self._index, policies, patient=patient, decisions=decisions)

    # --- Clinicians ---------------------------------------------------------------------------------------------------

    def _for_clinician(self, request: WithheldRequest) -> WithheldResponse:
        policies = self._release_policies.for_request()
        records = [record for record, _ in self._entries_in(request)]
        # Each read of a damaged chart reports the damage.
        if not policies.is_damaged(request.patient):
            rights = policies.rights_of(request.reader, request.patient)
            if cause := rights.why_unlisted:
                return WithheldResponse("none", ((request.patient, cause), *self._silent(request, policies, records)))
            if rights.may_have_unlisted_records:
                return self._decide_each(request, policies, records)
        return WithheldResponse("all", (*self._silent(request, policies, records),))

    def _silent(self, request: WithheldRequest, policies: RequestPolicies, records: list[bytes]) -> list[_Withheld]:
        if not records:
            return []
        decisions = SearchDecisions(self._context, self._held, policies, request.patient, request.reader)
        chart = self._by_groups(request.patient, policies, decisions)
        return [(each, "silent") for each, code in chart.among(records).items() if not self._stays_listed(each, code)]

    def _decide_each(
        self, request: WithheldRequest, policies: RequestPolicies, records: list[bytes]
    ) -> WithheldResponse:
        decisions = SearchDecisions(self._context, self._held, policies, request.patient, request.reader)
        withheld = list[_Withheld]()
        for record in records:
            code = refusal_for_reader(self._context, request.reader, decisions.refusal_of(record))
            if code in _CAUSES:
                withheld.append((record, _CAUSES[code]))
            elif code in SILENT and not self._stays_listed(record, code):
                withheld.append((record, "silent"))
        in_doubt = tuple(record for record, cause in withheld if cause == "in_doubt")
        if not in_doubt or policies.is_paused(request.patient):
            return WithheldResponse("some", (*withheld,))
        entries = self._index.entries_named(request.patient, in_doubt)
        types = find_withheld_types(self._context, self._held.derivations, self._index, entries)
        return WithheldResponse("some", (*withheld,), types)

    # --- Delegates and guardians --------------------------------------------------------------------------------------

    def _for_delegate(self, request: WithheldRequest) -> WithheldResponse:
        context = self._context
        patient, reader = request.patient, request.reader
        policies = self._release_policies.for_delegate(reader)
        decisions = DelegateDecisions(context, self._held, policies, reader)
        related = policies.related_charts_of(patient)
        charts = (patient, *related.linked, *related.possible)
        is_teenager = self._release_policies.guardians.hides_topics_from(reader, patient)
        is_bound = is_teenager or is_bound_by_exclusions(context.state, reader, patient, context.now_s(), charts)

        def cause_of(record: bytes) -> WithheldCause | None:
            try:
                policy = decisions.policy_of(record)
            except VaultUnreachableError:
                return "closed"  # Its content may have a label for guardians.
            if policy.for_guardian():
                return "closed"
            code = decisions.decide(policy)
            if code == RAW_MESSAGE:
                return "silent"
            # Without an exclusion, a doubt hides nothing: the read reports it.
            is_hidden = code in (DENIED, ONLY_A_COPY) or (is_bound and code in (IN_DOUBT, ERASED))
            return "excluded" if is_hidden and not self._stays_listed(record, code) else None

        is_guardian = is_other_persons_guardian(context.state, patient, reader)
        if is_bound or is_guardian:
            # Labels for guardians, and doubts, belong to single records.
            has_groups = not (is_guardian or policies.is_restricted(patient))
            known = self._causes_by_groups(patient, policies, decisions) if has_groups else {}
            causes = ((each, known[each] if each in known else cause_of(each)) for each in self._held_in(request))
            withheld = tuple((each, cause) for each, cause in causes if cause)
            is_limited = is_teenager or any(cause != "silent" for _, cause in withheld)
            return WithheldResponse("some" if is_limited else "all", withheld)
        if request.asked_for != "delegate-list":
            return WithheldResponse("all")
        conversions = ConversionStatusReader(context, self._held.derivations, lambda _: "")
        groups = self._index.groups_of(patient)
        messages = self._originals.select_messages(groups, conversions, lambda each: cause_of(each) == "silent")
        return WithheldResponse("all", tuple((each, "silent") for each in messages))

    def _causes_by_groups(
        self, patient: bytes, policies: RequestPolicies, decisions: ChartDecisions
    ) -> dict[bytes, WithheldCause | None]:
        """Decide about the records that need no policy of their own. "No known allergy" does: another may be hidden."""
        chart = self._by_groups(patient, policies, decisions)
        is_open = chart.open_by_group()
        causes = dict[bytes, WithheldCause | None]()
        for key, group in self._index.groups_of(patient).items():
            if key.category != "allergy":
                causes |= dict.fromkeys(is_open.intersection(group))
            causes |= dict.fromkeys(filter(chart.is_denied_by_group, group), "excluded")
        return causes

    def _entries_in(self, request: WithheldRequest) -> list[tuple[bytes, RecordEntry]]:
        entries = ((record, RECORDS.get(self._context.state, record)) for record in request.records)
        return [(record, entry) for record, entry in entries if entry and entry.patient == request.patient]

    def _held_in(self, request: WithheldRequest) -> Iterator[bytes]:
        """Yield the versions of which this member is the custodian, or has a copy."""
        state = self._context.state
        member = self._context.member
        is_own = cache(partial(is_member_or_successor, member, state=state))
        for record, entry in self._entries_in(request) if request.records else walk_records(state, request.patient):
            if is_own(entry.custodian) or member in serving_members(state, load_holders(state, record, entry)):
                yield record
