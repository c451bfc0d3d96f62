"""Decides whether a permit lets a record leave this member now: by its own ledger, and by its release policy.

A *permit* (``AccessEntry``) is the ledger's decision that a reader may read a record, and an *access* is its id.
``peer`` is the member that presents it. There are two checks. ``require_wanted`` comes before the record is opened, and
may wait. ``require_permitted`` never waits, so callers repeat it just before the key leaves. It decides
once for each class of records and each *ground*, which is a permit without its record.
"""

from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from caretrace.keys.encryption import (
    Location,
    sealed_size_bytes,
)
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.treatment import BY_CLAIM
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import (
    ReleaseRefusedError,
)
from node.hospital.records.release.delayed_release import WAITS, DelayedReleases, format_delay_message
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.records.release.policy_loader import RecordLocationAndPolicy
from node.hospital.records.release.release_policy import (
    DENIED,
    RecordReleasePolicy,
    refusal_for_reader,
    refusal_message,
)
from node.ledger.contracts.access_decisions import permit_refusal_code
from node.ledger.contracts.emergency import CASES
from node.ledger.contracts.entries import ACCESSES, AccessEntry, RecordEntry, is_member_or_successor
from node.ledger.contracts.record import must_destroy_copy
from node.ledger.contracts.record_state import load_holders, require_record, serving_members
from node.ledger.contracts.study_export import may_get_identified_record
from node.ledger.views.classes import RecordClasses
from node.ledger.views.disclosure import StateWithDisclosurePermits

# A study may have only the record's *view*: the de-identified extract that its holder builds.
VIEW_ONLY = "study.view_only"

_DENIED_BY_MORE = "the patient's consents do not permit this read (the custodian checks more than the ledger does)"
_Refusal = tuple[str, str]
"""A code and its message."""


class PermittedRecord(NamedTuple):
    """A permit, its record, and where this member keeps it."""

    access: AccessEntry
    record: RecordEntry
    location: Location

    @property
    def size_bytes(self) -> int:
        """The length of the ciphertext when it was written."""
        return sealed_size_bytes(self.location.size_bytes)


class PermitChecker:
    """Checks the permits that readers present to one member."""

    def __init__(self, context: MemberContext, release_policies: ReleasePolicyFactory, delays: DelayedReleases) -> None:
        """``delays`` has the records for which their patient must wait."""
        self._context = context
        self._release_policies = release_policies
        self._delays = delays
        self._with_disclosures = StateWithDisclosurePermits(context.ledger)

    async def wanted_records(
        self, peer: str, accesses: Iterable[bytes], state: StateReader
    ) -> tuple[dict[bytes, bytes], dict[bytes, ReleaseRefusedError]]:
        """Return, by permit, the records that may be opened, and why the others may not."""
        records = dict[bytes, bytes]()
        withheld = dict[bytes, ReleaseRefusedError]()
        for access in accesses:
            try:
                records[access] = (await self.require_wanted(peer, access, state)).record
            except ReleaseRefusedError as error:
                withheld[access] = error
        return records, withheld

    async def require_wanted(self, peer: str, access_id: bytes, state: StateReader) -> AccessEntry:
        """Return a permit whose record may be opened.

        Raises:
            ReleaseRefusedError: there is no such permit, the release policy refuses it, or the patient has to wait.
        """
        access = self._require_permit(peer, access_id, state)
        record = require_record(state, access.record)
        if refusal := self._holders_refusal(state, access, record):
            raise ReleaseRefusedError(*refusal)
        for check in self._release_policies.permit_checks:
            await check(access, record)
        if until_ms := await self._delays.delay(access.requester, access.record):
            raise ReleaseRefusedError(WAITS, format_delay_message(record.custodian, until_ms))
        return access

    def _require_permit(self, peer: str, access_id: bytes, state: StateReader) -> AccessEntry:
        access = ACCESSES.get(state, access_id) or ACCESSES.get(self._with_disclosures, access_id)
        # Answer the same for missing permits and for those of other members, so that nobody can find out about them.
        if access is None or not is_member_or_successor(peer, access.member, state):
            raise ReleaseRefusedError("access.not_found", "the ledger has no such permit for a reader of this member")
        return access

    def _holders_refusal(self, state: StateReader, access: AccessEntry, record: RecordEntry) -> _Refusal | None:
        """Return why this member is not the one to serve a permit."""
        if self._context.member not in serving_members(state, load_holders(state, access.record, record)):
            return "access.not_custodian", "this member does not hold the record"
        time_s = self._context.ledger.head.header.time_ms // 1000
        # A hospital reads to defend a legal claim. That needs no consent, so a revoked copy counts too.
        if access.consent == BY_CLAIM:
            if not is_member_or_successor(self._context.member, access.member, state):
                return "access.not_custodian", "for a legal claim, a hospital may read only its own copy"
        elif must_destroy_copy(state, self._context.member, access.record, record, time_s):
            return "record.not_held", "the patient has revoked this member's copy"
        return None

    def classes_in(self, state: StateReader) -> RecordClasses:
        """Return what ``require_permitted`` needs to decide by a state, and by the present time."""
        return RecordClasses(state, self._context.clock.now_ms())

    def require_permitted(
        self,
        peer: str,
        access_id: bytes,
        classes: RecordClasses,
        place: RecordLocationAndPolicy,
        *,
        is_view: bool = False,
    ) -> PermittedRecord:
        """Return a permit with its record, if both the state of ``classes`` and the record's policy allow the release.

        Raises:
            ReleaseRefusedError: one of them does not.
        """
        state = classes.state
        time_ms = classes.time_ms
        policy = place.policy
        access = self._require_permit(peer, access_id, state)
        assert access.record == policy.record, "the policy is that of the permit's record"
        ground = replace(access, record=b"")
        if access.study is None:
            refusal = classes.decide(access.requester, self._refusal, policy, state, ground, time_ms)
        else:
            refusal = self._refusal(policy, state, ground, time_ms)
        if refusal:
            raise ReleaseRefusedError(*refusal)
        needs_names = access.study is not None and not is_view
        if needs_names and not may_get_identified_record(state, access, policy.entry, time_ms // 1000, policy.facts):
            raise ReleaseRefusedError(VIEW_ONLY, "a study gets only de-identified records")
        return PermittedRecord(access, policy.entry, place.location)

    def _refusal(
        self, policy: RecordReleasePolicy, state: StateReader, ground: AccessEntry, time_ms: int
    ) -> _Refusal | None:
        access = replace(ground, record=policy.record)
        if refusal := self._holders_refusal(state, access, policy.entry):
            return refusal
        ended = self._ended_in_standstill(state, access) if self._context.clock.has_stood_still else ""
        if code := ended or permit_refusal_code(state, access, policy.entry, time_ms):
            return code, "the permit is no longer valid"
        if code := refusal_for_reader(self._context, access.requester, policy.for_permit(state, access, time_ms)):
            return code, _DENIED_BY_MORE if code == DENIED else refusal_message(code)
        return None

    def _ended_in_standstill(self, state: StateReader, access: AccessEntry) -> str:
        """Return a code if a permit or its emergency has ended, although the ledger's time has not reached that end."""
        clock = self._context.clock
        if clock.now_for_block(access.height) > access.until_ms:
            return "access.permit_ended"
        emergency = CASES.get(state, access.case) if access.case else None
        return "case.over" if emergency and clock.now_for(emergency.time_ms) > emergency.until_ms else ""
