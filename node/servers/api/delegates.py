"""Applies ``node.ledger.views.delegates`` to the caller of a route that shows a patient's data.

A *delegate* acts for a patient, as a parent or a relative does. Two things can hide data from one:

* The patient's exclusions, which are on the ledger. ``caller_if_restricted_delegate`` knows only these. Use it for
  consents and research.
* A hospital's limits for guardians, such as on a teenager's private records (``closed``). Only hospitals know them, so
  ``caller_as_restricted_delegate`` is async, and knows both. Use it for all that names records.

A route filters its response where it can, and otherwise refuses it. Nothing is hidden from the operator here.
"""

from dataclasses import replace
from functools import partial

from starlette.requests import Request

from caretrace.protocol.block import Outcome, single_outcomes
from caretrace.protocol.ids import IdKind
from caretrace.protocol.refusals import WITHHELD
from caretrace.protocol.trail import subjects_of
from node.hospital.member.threads import in_thread
from node.hospital.records.release.guardian_limits import NOTHING_CLOSED
from node.hospital.services import NodeServices
from node.ledger.contracts.entries import ACCESSES, CONSENTS, RECORDS
from node.ledger.views.delegates import DelegateViewer, RestrictedDelegate, find_delegate_restrictions
from node.ledger.views.disclosure import StateWithDisclosurePermits
from node.ledger.views.rendering import EntryFilter, walk_records
from node.ledger.views.trail import LedgerViewer
from node.servers.api.authorization import caller_did, viewer_of, visibility_filter
from node.servers.api.responses import ProblemError, hint_for_code, message_for_code


def caller_if_restricted_delegate(
    request: Request, services: NodeServices, patient: bytes
) -> RestrictedDelegate | None:
    """Return the caller if they are a delegate from whom this patient hides something."""
    did = caller_did(request)
    ledger = services.ledger
    return (
        None
        if did is None
        else find_delegate_restrictions(ledger.state, patient, did, ledger.head.header.time_ms // 1000)
    )


async def caller_as_restricted_delegate(
    request: Request, services: NodeServices, patient: bytes
) -> RestrictedDelegate | None:
    """Return the caller if records of this patient are hidden from them: by an exclusion, or as a guardian."""
    did = caller_did(request)
    delegate = caller_if_restricted_delegate(request, services, patient)
    closed = NOTHING_CLOSED if did is None else await services.guardian_filter.hidden_from(did, patient)
    if did is None or closed == NOTHING_CLOSED:
        return delegate
    delegate = delegate or RestrictedDelegate(did=did, patient=patient, time_s=services.context.now_s())
    return replace(delegate, closed=closed.records)


def hidden_from_delegate_error() -> ProblemError:
    """Return the error for a response that would tell a delegate what is hidden from them."""
    return ProblemError(403, WITHHELD, message_for_code(WITHHELD), hint=hint_for_code(WITHHELD))


def refuse_excluded_delegate(request: Request, services: NodeServices, patient: bytes) -> None:
    """Refuse an excluded delegate a response about rules or research that cannot be filtered.

    Raises:
        ProblemError: the caller is an excluded delegate.
    """
    if caller_if_restricted_delegate(request, services, patient):
        raise hidden_from_delegate_error()


async def refuse_if_records_hidden(request: Request, services: NodeServices, patient: bytes) -> None:
    """Refuse a response about records that cannot be filtered, such as a proof, if some are hidden from the caller.

    Raises:
        ProblemError: some records are hidden.
    """
    if await caller_as_restricted_delegate(request, services, patient):
        raise hidden_from_delegate_error()


def consent_visibility_filter(request: Request, services: NodeServices, patient: bytes) -> EntryFilter:
    """Return a function that tells whether the caller may know of a patient's consent; None if they may know all."""
    delegate = caller_if_restricted_delegate(request, services, patient)
    state = services.ledger.state
    return visibility_filter(request, state, "consent") if delegate is None else partial(delegate.sees_rule, state)


def caller_if_consent_redacted(request: Request, services: NodeServices, consent: bytes) -> RestrictedDelegate | None:
    """Return the caller if they get only a part of an existing consent or exclusion.

    Raises:
        ProblemError: they may not know of it.
    """
    entry = CONSENTS.get(services.ledger.state, consent)
    assert entry is not None, "the caller has found it"
    delegate = caller_if_restricted_delegate(request, services, entry.patient)
    if delegate and not delegate.sees_rule(services.ledger.state, consent):
        raise hidden_from_delegate_error()
    return delegate


async def is_record_hidden_from_delegate(
    request: Request, services: NodeServices, record: bytes, patient: bytes | None = None
) -> bool:
    """Tell whether a record is hidden from the caller, as a delegate of its patient or of the linked ``patient``."""
    state = services.ledger.state
    entry = RECORDS.get(state, record) if caller_did(request) else None
    if entry is None:
        return False
    delegate = await caller_as_restricted_delegate(request, services, patient or entry.patient)
    if delegate is None and patient not in (None, entry.patient):
        delegate = await caller_as_restricted_delegate(request, services, entry.patient)
    if delegate is None:
        return False
    await services.part_links.refresh_for([record])
    known = await in_thread(services.ingest_components.twins.facts_finder(), record, reads_only=True)
    if delegate.sees_record(state, record, known):
        return False
    if record in delegate.closed:
        return True
    # A relative who is a physician keeps what they may read as one, such as in an emergency.
    treatment = request.scope["asked"].treatment(entry.patient)
    return treatment is None or not treatment.covers(record, known)


async def visible_outcome_parts(request: Request, services: NodeServices, outcome: Outcome) -> list[Outcome]:
    """Return the parts of a transaction's outcome that are not hidden from the caller, one for each record.

    Attack: a delegate kept the ids of transactions from before the exclusion, and fetches their receipts.

    Raises:
        ProblemError: all of it is hidden.
    """
    seen = [each for each in single_outcomes(outcome) if not await _is_outcome_hidden(request, services, each)]
    if not seen:
        raise hidden_from_delegate_error()
    return seen


async def _is_outcome_hidden(request: Request, services: NodeServices, outcome: Outcome) -> bool:
    did = caller_did(request)
    state = services.ledger.state
    event = next(iter(outcome.events), None)
    if did is None or event is None or did in subjects_of(outcome.events):
        return False
    record = getattr(event, "record", b"")
    about = RECORDS.get(state, record) if record else None
    patient = about.patient if about else getattr(event, "patient", None)
    delegate = await caller_as_restricted_delegate(request, services, patient) if patient else None
    if delegate is None:
        return False
    seen = {record} if about and not await is_record_hidden_from_delegate(request, services, record) else set()
    return not DelegateViewer("", delegate=delegate, records=frozenset(seen)).sees_entry(state, outcome)


async def is_object_hidden(request: Request, services: NodeServices, id_kind: IdKind, object_id: bytes) -> bool:
    """Tell whether a record, a permit or a consent that exists is hidden from the caller."""
    state = StateWithDisclosurePermits(services.ledger)
    if (
        id_kind is IdKind.ACCESS
        and (access := ACCESSES.get(state, object_id))
        and access.requester != caller_did(request)
    ):
        record = RECORDS.get(state, access.record)
        is_research = access.study and record and caller_if_restricted_delegate(request, services, record.patient)
        return bool(is_research) or await is_record_hidden_from_delegate(request, services, access.record)
    if id_kind is IdKind.CONSENT and (consent := CONSENTS.get(state, object_id)):
        delegate = caller_if_restricted_delegate(request, services, consent.patient)
        return delegate is not None and not delegate.sees_rule(state, object_id)
    return id_kind is IdKind.RECORD and await is_record_hidden_from_delegate(request, services, object_id)


async def viewer_if_trail_filtered(
    request: Request, services: NodeServices, subject: bytes | None
) -> LedgerViewer | None:
    """Return the viewer for whom the trail of a person must be filtered; None if the caller may see all of it."""
    delegate = None if subject is None else await caller_as_restricted_delegate(request, services, subject)
    if delegate is None:
        return viewer_of(request)
    await services.part_links.refresh(delegate.patient)

    def seen_records() -> frozenset[bytes]:
        state = services.ledger.state
        records = walk_records(state, delegate.patient)
        facts_of = services.ingest_components.twins.facts_finder()
        return frozenset(each for each, _ in records if delegate.sees_record(state, each, facts_of(each)))

    return DelegateViewer("", delegate=delegate, records=await in_thread(seen_records, reads_only=True))
