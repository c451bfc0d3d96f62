"""Tells a practitioner who may no longer read a chart when the patient's consent for them ended."""

from functools import partial

from msgspec import UNSET

from caretrace.answers.fields import Omittable
from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.consent import CARE_TEAMS
from node.ledger.contracts.entries import CONSENTS, PEOPLE, ConsentEntry, Patient, Practitioner
from node.ledger.contracts.former_dids import with_former_dids
from node.ledger.views.rendering import LIST_LENGTH_MAX, format_time_ms, walk_linked_list


def show_end_of_access(state: StateReader, reader: bytes, chart: bytes, time_ms: int) -> Omittable[str]:
    """Return when the last consent for a reader ended. Unset if there was none, or if one has no time of its end.

    A revocation, an expiry and an exclusion all look the same, so that the time tells no reason.
    """
    patient = PEOPLE.get(state, chart)
    if not isinstance(patient, Patient):
        return UNSET
    entries = walk_linked_list(patient.newest_consent, partial(CONSENTS.get, state), LIST_LENGTH_MAX)
    rules = [entry for _, entry in entries if _is_about_reads_of(state, entry, reader)]
    exclusions_ms = [_start_ms(rule) for rule in rules if rule.is_exclusion and _is_in_force(rule, time_ms)]
    ends_ms = []
    for consent in rules:
        if consent.is_exclusion or consent.provision.effect != "permit":
            continue
        end_ms = _end_ms(consent, time_ms)
        if _is_in_force(consent, time_ms):
            # The caller knows that the reader may not read. So the last exclusion has ended this access.
            if not exclusions_ms:
                return UNSET  # It is paused, or used up.
            end_ms = max(exclusions_ms)
        if end_ms is not None and _start_ms(consent) <= end_ms:
            ends_ms.append(end_ms)
    return format_time_ms(max(ends_ms)) if ends_ms else UNSET


def _is_about_reads_of(state: StateReader, rule: ConsentEntry, reader: bytes) -> bool:
    provision = rule.provision
    person = PEOPLE.get(state, reader)
    if not isinstance(person, Practitioner) or (provision.actions and "read" not in provision.actions):
        return False
    dids = {*with_former_dids(state, reader)} if rule.is_exclusion else {reader}
    teams = (CARE_TEAMS.get(state, team) for team in provision.care_teams)
    return (
        not dids.isdisjoint(provision.practitioners)
        or person.member in provision.members
        or f"{person.member}/{person.role}" in provision.roles
        or any(team is not None and not dids.isdisjoint(team.practitioners) for team in teams)
    )


def _is_in_force(rule: ConsentEntry, time_ms: int) -> bool:
    return _start_ms(rule) <= time_ms and _end_ms(rule, time_ms) is None


def _start_ms(rule: ConsentEntry) -> int:
    return max(rule.time_ms, (rule.provision.period.start or 0) * 1000)


def _end_ms(rule: ConsentEntry, time_ms: int) -> int | None:
    """Return when a consent or an exclusion expired or was ended; None if neither has happened yet."""
    expiry_s = rule.provision.period.end
    if expiry_s is not None and expiry_s < (rule.ended_ms or time_ms) // 1000:
        return expiry_s * 1000
    return rule.ended_ms
