"""Filters a route's response for a caller who acts for the patient: a delegate or a guardian.

* Which records are hidden, their holders say (``hidden_from_caller``). Use that for all that names records.
* Consents and research are redacted for a delegate whom an exclusion names (``caller_if_restricted_delegate``).

A route filters its response where it can, and otherwise refuses it. Nothing is hidden from the operator here.
"""

from collections.abc import Sequence
from functools import partial

from starlette.requests import Request

from caretrace.protocol.block import Outcome, single_outcomes
from caretrace.protocol.ids import IdKind
from caretrace.protocol.refusals import WITHHELD
from caretrace.protocol.trail import subjects_of
from node.hospital.member.threads import in_thread
from node.hospital.records.search.delegate_filter import HiddenRecords
from node.hospital.services import NodeServices
from node.ledger.contracts.entries import ACCESSES, CONSENTS, RECORDS
from node.ledger.views.delegates import DelegateViewer, RestrictedDelegate, find_delegate_restrictions
from node.ledger.views.disclosure import StateWithDisclosurePermits
from node.ledger.views.rendering import EntryFilter, walk_linked_list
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


async def hidden_from_caller(request: Request, services: NodeServices, patient: bytes) -> HiddenRecords:
    """Return what a patient or her hospitals hide from the caller; nothing unless the caller acts for her."""
    return await services.record_search.delegates.hidden_from(caller_did(request), patient)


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
    if (await hidden_from_caller(request, services, patient)).needs_filter:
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


async def without_hidden_records(
    request: Request, services: NodeServices, records: Sequence[bytes], patient: bytes | None = None
) -> Sequence[bytes]:
    """Filter records of one chart for the caller, as a delegate of its patient or of the linked ``patient``."""
    entry = RECORDS.get(services.ledger.state, records[0]) if records and caller_did(request) else None
    if entry is None:
        return records
    own = await hidden_from_caller(request, services, entry.patient)
    # What is hidden in one chart says nothing about a linked one's records, which may be about the same topic.
    is_beyond = (
        patient and patient != entry.patient and (await hidden_from_caller(request, services, patient)).is_limited
    )
    hidden = {*records} if is_beyond else {*filter(own.hides, records)}
    # A relative who is a physician keeps what they may read as one, such as in an emergency.
    if hidden and (treatment := request.scope["asked"].treatment(entry.patient)):
        await services.part_links.refresh(entry.patient)
        facts_of = services.ingest_components.twins.facts_finder()
        hidden -= await in_thread(
            lambda: {each for each in hidden - own.closed if treatment.covers(each, facts_of(each))}, reads_only=True
        )
    return [each for each in records if each not in hidden]


async def is_record_hidden_from_delegate(request: Request, services: NodeServices, record: bytes) -> bool:
    """Tell whether a record is hidden from the caller."""
    return not await without_hidden_records(request, services, [record])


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
    if not patient or not (await hidden_from_caller(request, services, patient)).needs_filter:
        return False
    seen = {record} if about and not await is_record_hidden_from_delegate(request, services, record) else set()
    return not _viewer_of(request, services, patient, frozenset(seen)).sees_entry(state, outcome)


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
    if subject is None or not (hidden := await hidden_from_caller(request, services, subject)).needs_filter:
        return viewer_of(request)
    judged = walk_linked_list(hidden.newest, partial(RECORDS.get, services.ledger.state))
    seen = await in_thread(lambda: frozenset(each for each, _ in judged if not hidden.hides(each)), reads_only=True)
    return _viewer_of(request, services, subject, seen)


def _viewer_of(request: Request, services: NodeServices, patient: bytes, seen: frozenset[bytes]) -> DelegateViewer:
    did = caller_did(request)
    assert did is not None, "only from a person is anything hidden"
    unnamed = RestrictedDelegate(did=did, patient=patient, time_s=services.context.now_s())
    return DelegateViewer(
        "", delegate=caller_if_restricted_delegate(request, services, patient) or unnamed, records=seen
    )
