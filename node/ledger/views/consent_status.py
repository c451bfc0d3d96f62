"""Says whether a consent can permit anything now. Commands, the library, the pages and FHIR all show this result.

A consent that is in force is *dormant* for a recipient who cannot use it, such as a revoked practitioner. Most reasons
can pass, so the patient must still see the consent. Exclusions are rules of their own, and are not subtracted.
"""

from collections.abc import Iterator
from typing import NamedTuple

from caretrace.answers.consent import DormantRecipient
from caretrace.protocol.consent import Provision
from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.access_decisions import study_grant_cutoff_ms
from node.ledger.contracts.consent import CARE_TEAMS
from node.ledger.contracts.entries import (
    PEOPLE,
    STUDIES,
    USES,
    ConsentEntry,
    Practitioner,
    moved_practitioner_grant_cutoff_ms,
)
from node.ledger.contracts.policy import applies_to_every_actor
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.signers import enrolment_refusal_code, is_removed
from node.ledger.contracts.study import participation_consents, withdrawn_ms
from node.ledger.contracts.study_export import is_export_only
from node.ledger.views.rendering import format_id
from node.ledger.views.roles import study_data_refusal_code
from node.ledger.views.study_withdrawals import may_override_withdrawal

_ENROLMENT_REASONS = {
    "identity.revoked": "revoked",
    "identity.expired": "expired",
    "identity.not_yet_valid": "not-yet-valid",
    "member.removed": "removed",
}


class ConsentStatus(NamedTuple):
    """A consent's status by its own times, and the recipients who cannot use it. ``is_dormant``: none can."""

    status: str
    is_dormant: bool
    dormant_for: list[DormantRecipient]


def consent_status(state: StateReader, consent: bytes, entry: ConsentEntry, time_s: int) -> ConsentStatus:
    """Return the status of a consent or an exclusion. Only an active consent can be dormant."""
    status = _status_by_time(entry, time_s)
    if entry.is_exclusion or status != "active":
        return ConsentStatus(status, False, [])
    moved = grantees_paused_by_hospital_change(state, entry, time_s)
    # Why each recipient cannot use the consent; empty if they can. ``DormantRecipient`` lists these codes. A new one
    # also needs words in ``cli/consent_text.py`` and in ``node/web/words/sharing_*.js``.
    reasons = dict[str, str]()
    for provision in _naming_recipients(entry.provision):
        if applies_to_every_actor(provision):
            reasons["everybody"] = ""
        for did in _named(state, provision):
            reason = _practitioner_reason(state, consent, entry, did, time_s)
            reasons[format_id("practitioner", did)] = reason or ("moved" if did in moved else "")
        for member in (*provision.members, *(role.partition("/")[0] for role in provision.roles)):
            reasons[member] = "removed" if is_removed(member, state) else ""
        for study in provision.studies:
            reasons[format_id("study", study)] = _study_reason(state, consent, entry, study, time_s)
    dormant_for = [DormantRecipient(recipient=name, reason=reason) for name, reason in reasons.items() if reason]
    return ConsentStatus(status, all(reasons.values()), dormant_for)


def _status_by_time(entry: ConsentEntry, time_s: int) -> str:
    period = entry.provision.period
    if entry.ended_ms is not None:
        return "ended" if entry.is_exclusion else "revoked"
    if period.end is not None and time_s > period.end:
        return "expired"
    return "pending" if period.start is not None and time_s < period.start else "active"


def _naming_recipients(provision: Provision) -> Iterator[Provision]:
    """Yield the outermost provisions that permit or name somebody. Those inside them cannot add a recipient."""
    if provision.effect == "permit" or not applies_to_every_actor(provision):
        yield provision
        return
    for inner in provision.provisions:
        yield from _naming_recipients(inner)


def _practitioner_reason(state: StateReader, consent: bytes, entry: ConsentEntry, did: bytes, time_s: int) -> str:
    person = PEOPLE.get(state, did)
    if isinstance(person, Practitioner) and (code := enrolment_refusal_code(person, time_s, state)):
        return _ENROLMENT_REASONS[code]
    return "used-up" if entry.uses is not None and USES.get(state, consent, did) >= entry.uses else ""


def _study_reason(state: StateReader, consent: bytes, entry: ConsentEntry, study_id: bytes, time_s: int) -> str:
    study = STUDIES.get(state, study_id)
    if study is None:
        return "study-closed"
    if entry.time_ms <= withdrawn_ms(state, study_id, entry.patient):
        return "withdrawn"
    takes_part = consent in participation_consents(state, study_id, study, entry.patient, time_s)
    # The consent was given for an earlier version of the study.
    if not takes_part and entry.time_ms <= study_grant_cutoff_ms(state, study_id, study, entry.patient):
        return "new-version"
    # A delegate gave it after the patient's withdrawal, which only the patient can undo.
    if not takes_part and may_override_withdrawal(state, study_id, study, consent):
        return "needs-patient"
    if code := study_data_refusal_code(state, study, time_s):
        return "study-closed" if code == "study.not_open" else "no-leader"
    # It permits only single records, which this study does not get.
    if not takes_part and is_export_only(state, study_id, study, [entry]):
        return "export-only"
    return _practitioner_reason(state, consent, entry, study.researcher, time_s)


# --- Consents that are paused -----------------------------------------------------------------------------------------
# A consent does not follow a practitioner to another hospital until the patient agrees.


def grantees_paused_by_hospital_change(state: StateReader, entry: ConsentEntry, time_s: int) -> list[bytes]:
    """Return the people whom a consent names but does not permit now, because they have changed hospital."""
    end_s = entry.provision.period.end
    if entry.ended_ms is not None or (end_s is not None and time_s > end_s) or version_in_force(state) < 3:
        return []
    permitted = dict.fromkeys(_permitted(state, entry.provision, is_grant=not entry.is_exclusion))
    return [
        each for each in permitted if entry.time_ms <= moved_practitioner_grant_cutoff_ms(state, entry.patient, each)
    ]


def is_consent_paused(state: StateReader, entry: ConsentEntry, paused: list[bytes]) -> bool:
    """Tell whether a consent decides nothing now: it is only for the ``paused`` people, and denies nothing."""
    root = entry.provision
    if not paused or root.members or root.roles or root.studies or applies_to_every_actor(root):
        return False
    return only_permits(root) and set(_named(state, root)) <= set(paused)


def only_permits(provision: Provision) -> bool:
    """Tell whether a provision has no denial."""
    return provision.effect == "permit" and all(map(only_permits, provision.provisions))


def _permitted(state: StateReader, provision: Provision, *, is_grant: bool) -> Iterator[bytes]:
    """Yield the people whom a provision, or one inside it, permits by name or as members of a care team."""
    # A grant can name people in a denial, and then permit them something as an exception.
    has_exception = any(inner.effect == "permit" and applies_to_every_actor(inner) for inner in provision.provisions)
    if provision.effect == "permit" or (is_grant and has_exception):
        yield from _named(state, provision)
    for inner in provision.provisions:
        yield from _permitted(state, inner, is_grant=is_grant)


def _named(state: StateReader, provision: Provision) -> Iterator[bytes]:
    yield from provision.practitioners
    for team in provision.care_teams:
        if entry := CARE_TEAMS.get(state, team):
            yield from entry.practitioners
