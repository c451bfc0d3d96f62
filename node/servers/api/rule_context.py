"""What an authorization rule knows of a request.

The rules are in ``authorization``. The ``scope`` of a delegate is ``read``, ``consent`` or ``care-team``.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from caretrace.protocol.codes import DELEGATED
from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.entries import (
    Patient,
    Practitioner,
    is_member_or_successor,
)
from node.ledger.contracts.signers import RECOVERIES, may_act_for_patient
from node.ledger.views.access import PractitionerChartRights
from storage.ledger import Ledger


@dataclass(frozen=True, slots=True)
class Caller:
    """The person who has signed a request. A practitioner without a valid enrolment cannot be a caller."""

    did: bytes
    person: Patient | Practitioner


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthorizationContext:
    """The input of an authorization rule: the request's caller, parameters and time."""

    caller: Caller
    path: Mapping[str, str]
    query: Mapping[str, str]
    body: bytes
    ledger: Ledger
    time_ms: int
    member: str
    """The member whose node is asked."""

    @property
    def state(self) -> StateReader:
        """The newest state of the ledger."""
        return self.ledger.with_provisional()

    @property
    def is_own_staff(self) -> bool:
        """Whether the caller is a practitioner of the member whose node is asked."""
        who = self.caller.person
        return isinstance(who, Practitioner) and is_member_or_successor(self.member, who.member, self.state)

    def acts_for_patient(self, patient: bytes, scope: str = "read") -> bool:
        """Whether the caller is this patient, or may act for them within ``scope``."""
        did = self.caller.did
        return did == patient or may_act_for_patient(self.state, patient, did, scope, self.time_ms // 1000)

    def is_trusted_by(self, patient: bytes) -> bool:
        """Whether the caller is this patient, may act for them in everything, or may recover their key."""
        recovery = RECOVERIES.get(self.state, patient)
        is_party = recovery is not None and self.caller.did in recovery.parties
        return is_party or any(self.acts_for_patient(patient, scope) for scope in DELEGATED)

    def treatment(self, patient: bytes) -> PractitionerChartRights | None:
        """Return what the caller may read of the patient, if they are a practitioner with a consent or an emergency."""
        did = self.caller.did
        who = self.caller.person
        if not isinstance(who, Practitioner):
            return None
        found = PractitionerChartRights(self.state, did, who, patient, self.time_ms)
        return found if found.is_under_way else None


AuthorizationRule = Callable[[AuthorizationContext], bool]
