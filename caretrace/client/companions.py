"""Lets an exclusion of everybody bind the patient's delegates too.

Only an exclusion that names a delegate binds them. So one that names nobody gets a *companion*, which repeats it for
the delegates. A companion is recognised by its purposes, and ends when no exclusion needs it any more.
``node/web/pages/sharing/companions.js`` does the same for the pages.
"""

import dataclasses
from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from caretrace.answers.consent import Consent
from caretrace.client.consent_copies import provision_to_sign
from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.client.writing import PreparedTransaction, commit_prepared
from caretrace.keys.did import encode_did, parse_did
from caretrace.operations.consent import CONSENT, CONSENTS, OneConsent
from caretrace.operations.operation import OfPatient
from caretrace.operations.people import PERSON, PersonQuestion
from caretrace.protocol.consent import EndExclusion, Exclude, ExclusionSet, Provision
from caretrace.protocol.ids import IdKind

_PURPOSES = ("FAMRQT", "PATRQT")
"""A holder tests both for each read of a delegate."""


def with_companion[T](session: Session, prepared: PreparedTransaction[T]) -> PreparedTransaction[T]:
    """Add the companion of a new exclusion, if it needs one. A failed lookup does not prevent the exclusion."""
    key, exclusion = prepared.key, prepared.arguments
    if not (key and isinstance(exclusion, Exclude) and _is_against_everybody(exclusion.provision)):
        return prepared
    patient = exclusion.patient or key.did
    try:
        session.require_node()
        delegates = call_operation(session, PERSON, PersonQuestion(encode_did(patient)))[0].delegates or []
    except CareTraceError as error:
        session.mark_if_unreachable(error)
        session.feedback.note(f"this binds no delegate yet ({error.code}); if you have one, repeat this command later")
        return prepared
    # Only the patient excludes a guardian. In a chart that she has activated, her account is a delegate.
    others = {parse_did(each.delegate) for each in delegates if patient == key.did or not each.attested_by} - {key.did}
    if not (companion := _companion_for(exclusion, others)):
        return prepared
    note = "a second exclusion hides this from your delegates; end it if they need to see it: caretrace consent list"
    return dataclasses.replace(prepared, companions=(companion,), notes=(*prepared.notes, note))


def exclusions_of_everybody(session: Session, patient: bytes) -> list[Provision]:
    """Return those that a new delegate would not be under."""
    provisions = (provision_to_sign(each.provision) for each in _standing_exclusions(session, encode_did(patient)))
    return [*dict.fromkeys(filter(_is_against_everybody, provisions))]


def exclude_new_delegate(session: Session, key: Key, provisions: Iterable[Provision], delegate: bytes) -> list[str]:
    """Commit a companion of each of the patient's exclusions for one person. Return their ids."""
    calls = filter(None, (_companion_for(Exclude(each, False), {delegate}) for each in provisions))
    prepared = (PreparedTransaction(key, call, lambda receipt: receipt.event(ExclusionSet)) for call in calls)
    return [IdKind.EXCLUSION.id(commit_prepared(session, each).exclusion) for each in prepared]


def end_needless_companions(session: Session, committed: PreparedTransaction[Any]) -> list[str]:
    """End the companions that have outlasted the end of an exclusion. Return notes for the signer."""
    key, end = committed.key, committed.arguments
    if not isinstance(end, EndExclusion):
        return []
    rule, _ = call_operation(session, CONSENT, OneConsent(IdKind.EXCLUSION.id(end.exclusion)))
    if not _is_against_everybody(provision_to_sign(rule.provision)):
        return []
    standing = _standing_exclusions(session, rule.patient)
    if any(each.withheld for each in standing):
        return []  # An excluded delegate cannot compare them.
    provisions = {each.consent: provision_to_sign(each.provision) for each in standing}
    needed = {_companion(each, ()) for each in provisions.values() if _is_against_everybody(each)}
    needless = [
        exclusion
        for exclusion, each in provisions.items()
        if each.practitioners and each == _companion(each, each.practitioners) and _companion(each, ()) not in needed
    ]
    for exclusion in needless:
        commit_prepared(session, PreparedTransaction(key, EndExclusion(IdKind.EXCLUSION.parse(exclusion)), bool))
    return [f"{each}, which hid this from your delegates, has ended too" for each in needless]


def _companion_for(exclusion: Exclude, delegates: set[bytes]) -> Exclude | None:
    excepted = {did for each in exclusion.provision.provisions for did in each.practitioners}
    named = sorted(delegates - excepted)
    return Exclude(_companion(exclusion.provision, named), False, exclusion.patient) if named else None


def _companion(provision: Provision, delegates: Iterable[bytes]) -> Provision:
    return replace(provision, practitioners=(*delegates,), actions=("read",), purposes=_PURPOSES)


def _is_against_everybody(rule: Provision) -> bool:
    """Tell whether an exclusion names nobody, and is about reads such as a delegate's."""
    has_actors = rule.practitioners or rule.members or rule.roles or rule.care_teams or rule.studies
    is_about_delegates = "read" in (rule.actions or ("read",)) and {*(rule.purposes or _PURPOSES)} & {*_PURPOSES}
    return bool(is_about_delegates) and not has_actors


def _standing_exclusions(session: Session, patient: str) -> list[Consent]:
    rules = call_operation(session, CONSENTS, OfPatient(patient))[0].consents
    return [each for each in rules if each.kind == "exclusion" and each.status in ("active", "pending")]
