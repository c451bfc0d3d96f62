"""Shows the treatments that hospitals have declared."""

from collections.abc import Sequence

from caretrace.answers.treatment import StandingException, Treatment
from caretrace.client.provision_view import show_provision
from caretrace.protocol.codec import encode
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.treatment import DeclareTreatment
from node.ledger.contracts.access_decisions import applicable_consents
from node.ledger.contracts.entries import MEMBER_NAMES, member_and_predecessors
from node.ledger.contracts.policy import (
    PolicyRequest,
    first_unmatched_criterion,
)
from node.ledger.contracts.standing_denials import find_standing_denials
from node.ledger.contracts.treatment import TREATMENT_PURPOSE, TreatmentEntry, load_unexpired_treatment
from node.ledger.views.activations import activating_account
from node.ledger.views.rendering import format_id, format_time_s


def show_treatment(patient: bytes, member: str, entry: TreatmentEntry | DeclareTreatment, time_s: int) -> Treatment:
    """Show a treatment that has not ended."""
    return Treatment(
        patient=format_id("patient", patient),
        member=member,
        status="pending" if time_s < entry.start_s else "active",
        reason=entry.reason,
        start=format_time_s(entry.start_s),
        end=format_time_s(entry.end_s),
    )


def list_treatments(state: StateReader, patient: bytes, time_s: int, only_for: str | None) -> list[Treatment]:
    """List a patient's treatments that have not ended. Those that an exclusion overrides altogether are ``excluded``.

    With ``only_for``, list only that member's treatment, and do not tell it about exclusions.
    """
    shown = []
    excluding = {patient, activating_account(state, patient) or patient}
    members = (only_for,) if only_for else MEMBER_NAMES.get(state)
    for member in (name for each in members for name in member_and_predecessors(each, state)):
        if entry := load_unexpired_treatment(state, patient, member, time_s):
            moments = (max(time_s, entry.start_s), entry.end_s)
            shown.append(show_treatment(patient, member, entry, time_s))
            if not only_for and any(is_member_excluded(state, each, member, moments) for each in excluding):
                shown[-1].status = "excluded"
    return shown


def list_standing_exceptions(state: StateReader, patient: bytes, time_ms: int) -> list[StandingException]:
    """List the exceptions that bind a patient's treatments. Of equal ones, list one whose consent lasts, if any."""
    denials = sorted(find_standing_denials(state, patient), key=lambda each: not each.may_be_lifted(time_ms))
    return [
        StandingException(
            consent=format_id("consent", each.consent),
            provision=show_provision(each.provision),
            lifted_by=encode(each.provision).hex() if each.may_be_lifted(time_ms) else None,
        )
        for each in {denial.provision: denial for denial in denials}.values()
    ]


def is_member_excluded(state: StateReader, patient: bytes, member: str, moments: Sequence[int]) -> bool:
    """Tell whether one exclusion without exceptions forbids everybody at a member everything, at all times."""
    requests = [
        PolicyRequest.of_member(member, action="read", purpose=TREATMENT_PURPOSE, time_s=each) for each in moments
    ]
    return any(
        entry.is_exclusion
        and not entry.provision.provisions
        and not any(first_unmatched_criterion(entry.provision, each) for each in requests)
        for _, entry in applicable_consents(state, patient, requests[0])
    )
