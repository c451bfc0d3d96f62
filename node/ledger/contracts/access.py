"""The rules for reading records: the request, the serving by a holder, and the reader's confirmation.

A read takes three transactions, so that the patient's trail has it before any key leaves a hospital
(docs/spec/contracts/access.md). In names, an ``access`` is a permit, and a ``case`` is a break-glass access.

1. The reader *requests* a record, and gets a short-lived *permit*. The patient and their delegates need no consent.
   Others need a consent, a declared treatment, a break-glass access, a study or a legal claim. ``access_decisions``
   finds the consents. A use of a limited consent is counted now.
2. A holder of the record *serves* the permit, and may then release the key. The ledger decides again, so a revocation
   in between still stops the read. From here on the record counts as read.
3. The reader confirms that it was *received*.

``disclosure`` does the first two steps in one transaction, and has no confirmation.

A refused read is in the patient's trail too, but ``consent.denied`` never says which provision has decided. The
arguments of ``@rule`` tell a block's quotas whose consents a transaction will read, and about which patient it asks.
The last two sections have the counts of refused reads, and record who has listed a patient's records.

Example: a consent has two uses left, and Ben requests three records in one transaction. He gets two permits and one
refusal. Then the patient revokes the consent. The custodian's serving of both permits is refused, and no key leaves.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from caretrace.protocol.access import (
    READS_MAX,
    AccessDenied,
    AccessPermitted,
    AccessReceived,
    AccessServed,
    NoteListing,
    PermittedRead,
    Read,
    ReadsDecided,
    ReadsReceived,
    ReadsServed,
    ReceiveAccess,
    ReceiveReads,
    RecordsListed,
    RefusedRead,
    RequestAccess,
    RequestReads,
    ServeAccess,
    ServeReads,
)
from caretrace.protocol.block import Event
from caretrace.protocol.codes import PURPOSES
from caretrace.protocol.declaring import Key, StateReader, Table, Writes
from caretrace.protocol.erasure_certificate import HOLDERS
from caretrace.protocol.study import RequestForStudy, RequestWithTicket
from caretrace.protocol.transaction import Transaction, derived_id
from node.ledger.contracts.access_decisions import (
    applicable_consents,
    build_read_request,
    count_consent_use,
    decide_for_study,
    exhausted_consents,
    load_emergency,
    max_decisions_per_transaction,
    permit_refusal_code,
    releasing_members,
)
from node.ledger.contracts.emergency import CASES, EmergencyEntry, emergency_read_refusal_code
from node.ledger.contracts.entries import (
    ACCESSES,
    PEOPLE,
    RECORDS,
    STUDIES,
    AccessEntry,
    Patient,
    Person,
    Practitioner,
    RecordEntry,
    StateEntry,
)
from node.ledger.contracts.policy import (
    CLAIM,
    OWN,
    PolicyRequest,
    decide_emergency,
    evaluate_consents,
)
from node.ledger.contracts.record_state import (
    is_blocked_by_erasure,
    legal_hold_access_end_s,
    load_holders,
    require_record,
    serving_members,
)
from node.ledger.contracts.rule import ConsentParties, ContractError, ExecutionContext, StateChanges, StateOverlay, rule
from node.ledger.contracts.signers import (
    acting_member,
    enrolment_refusal_code,
    is_removed,
    load_key_owner,
    may_read_as_patient_or_delegate,
    require_patient,
    signing_person,
)
from node.ledger.contracts.study import is_valid_participation_ticket, state_with_accepted_ticket

# --- One record -------------------------------------------------------------------------------------------------------


# HL7's purpose of use "healthcare research".
STUDY_PURPOSE = "HRESCH"


class ReadAttempt(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """An attempt to read one record: the requester, the purpose, and the break-glass access (``case``), if any."""

    record: bytes
    patient: bytes
    requester: bytes
    member: str
    purpose: str
    case: bytes | None = None

    def refused(self, code: str, field: str = "") -> ContractError:
        """Return a refusal that the patient's trail shows and the quotas count."""
        denied = AccessDenied(
            record=self.record,
            patient=self.patient,
            requester=self.requester,
            member=self.member,
            purpose=self.purpose,
            case=self.case,
        )
        return ContractError(code, field, events=(denied,))


def _consent_check(transaction: Transaction, state: StateReader, _: int) -> ConsentParties | None:
    arguments: RequestAccess | RequestForStudy = transaction.arguments
    study = arguments.study if isinstance(arguments, RequestForStudy) else None
    return _check_of_request(transaction, state, arguments.record, study)


def _check_of_request(
    transaction: Transaction, state: StateReader, record_id: bytes, study: bytes | None = None
) -> ConsentParties | None:
    """Return whose consents decide whether the signer may read a record. Return None if no consent is needed."""
    record = RECORDS.get(state, record_id)
    asker, _person = load_key_owner(state, transaction.body.signers[0]) or (None, None)
    # Patients need no consent to read their own records.
    if record is None or asker == record.patient:
        return None
    return ConsentParties(patient=record.patient, practitioner=asker, member=transaction.body.payer, study=study)


def patient_of_record(record_id: bytes, state: StateReader) -> bytes | None:
    """Return the patient of a record; None if there is no such record."""
    record = RECORDS.get(state, record_id)
    return None if record is None else record.patient


def _patient_of_request(arguments: RequestAccess | RequestForStudy, state: StateReader) -> bytes | None:
    return patient_of_record(arguments.record, state)


@rule(
    RequestAccess,
    checks_consents=_consent_check,
    patient_asked_about=_patient_of_request,
    in_emergency=lambda call, _: call.case is not None,
)
def request_access(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Request a record. The permit lasts ``permit_s``, but no longer than its consent or break-glass access.

    If the requester and the record are known, a refusal also appears in the patient's audit trail.
    """
    did, person = signing_person(context, state)
    return decide_request(context, state, did, person, context.arguments, derived_id(context.tx_id))


def decide_request(
    context: ExecutionContext, state: StateReader, did: bytes, person: Person, arguments: RequestAccess, access: bytes
) -> StateChanges:
    """Permit a person to read one record, or refuse it. ``access`` is the id of the new permit."""
    record = require_record(state, arguments.record)
    if arguments.purpose not in PURPOSES:
        raise ContractError("purpose.unknown", "purpose")
    attempt = ReadAttempt(
        record=arguments.record,
        patient=record.patient,
        requester=did,
        member=person.member,
        purpose=arguments.purpose,
        case=arguments.case,
    )
    is_own = may_read_as_patient_or_delegate(state, record.patient, did, context.time_s)
    claim_s = legal_hold_access_end_s(state, arguments.record, person, arguments.purpose, context.time_s)
    # A legal claim comes first, because neither a requested erasure nor an exclusion prevents it.
    if claim_s is not None and not is_own and arguments.case is None and isinstance(person, Practitioner):
        if invalid := enrolment_refusal_code(person, context.time_s, state):
            raise attempt.refused(invalid, "signers")
        return _permit(context, access, attempt, record, claim_s, consent=CLAIM.consent)
    _check_servable(state, record, attempt, is_own=is_own)
    limits: Writes = {}
    if is_own:
        decision = OWN
    else:
        if isinstance(person, Patient):
            raise attempt.refused("identity.not_practitioner", "signers")
        invalid = enrolment_refusal_code(person, context.time_s, state)
        if invalid:
            raise attempt.refused(invalid, "signers")
        request = build_read_request(state, did, person, arguments.record, record, arguments.purpose, context.time_s)
        consents = applicable_consents(state, record.patient, request)
        if arguments.case is None:
            decision = evaluate_consents(consents, request, exhausted_consents(state, consents, request))
        else:
            _check_case(arguments, request, context, state, attempt)
            decision = decide_emergency(consents, request)
        if not decision.is_permitted:
            raise attempt.refused("consent.denied")
        limits = count_consent_use(state, decision.consent, request)
    # The break-glass access that the permit cites. A patient or a delegate needs none, so theirs is ignored.
    cited = None
    if decision is not OWN and arguments.case is not None:
        cited = (arguments.case, load_emergency(state, arguments.case))
    permitted = _permit(context, access, attempt, record, decision.end_s, consent=decision.consent, cited=cited)
    return StateChanges(permitted.writes | limits, permitted.events) if limits else permitted


@rule(RequestWithTicket, checks_consents=_consent_check, patient_asked_about=_patient_of_request)
@rule(RequestForStudy, checks_consents=_consent_check, patient_asked_about=_patient_of_request)
def request_access_for_study(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Ask to read a record for a study: the patient has to take part, or to have granted it to the study.

    A valid ticket shows participation by an encrypted rule. The ledger remembers it if the read is permitted.
    """
    arguments: RequestForStudy = context.arguments
    did, person = signing_person(context, state)
    record = require_record(state, arguments.record)
    study = STUDIES.get(state, arguments.study)
    if study is None:
        raise ContractError("study.not_found", "study")
    if study.researcher != did or not isinstance(person, Practitioner):
        raise ContractError("study.not_yours", "signers")
    attempt = ReadAttempt(
        record=arguments.record, patient=record.patient, requester=did, member=person.member, purpose=STUDY_PURPOSE
    )
    _check_servable(state, record, attempt, is_own=False)
    invalid = enrolment_refusal_code(person, context.time_s, state)
    if invalid:
        raise attempt.refused(invalid, "signers")
    request = build_read_request(
        state, did, person, arguments.record, record, STUDY_PURPOSE, context.time_s, study=arguments.study
    )
    draft = StateOverlay(state)
    about = (arguments.study, study, record.patient)
    if isinstance(arguments, RequestWithTicket) and is_valid_participation_ticket(
        arguments.ticket, state, context.chain_id, *about
    ):
        draft = state_with_accepted_ticket(state, *about, context.time_ms)
    code, decision = decide_for_study(draft, record.patient, request)
    if code:
        raise attempt.refused(code)
    end_s = study.terms.end_s if decision.end_s is None else min(study.terms.end_s, decision.end_s)
    access = derived_id(context.tx_id)
    permitted = _permit(context, access, attempt, record, end_s, consent=decision.consent, study=arguments.study)
    return StateChanges(
        draft.writes() | permitted.writes | count_consent_use(state, decision.consent, request), permitted.events
    )


def _check_servable(state: StateReader, record: RecordEntry, attempt: ReadAttempt, *, is_own: bool) -> None:
    """Refuse to read a record that its patient wants erased, or that no member can serve. A permit would be wasted."""
    holders = HOLDERS.get(state, attempt.record)  # None if only the custodian holds it, as for most records.
    if holders is not None and is_blocked_by_erasure(holders, is_own=is_own):
        raise attempt.refused("record.erased", "record")
    is_unservable = is_removed(record.custodian, state) if holders is None else not serving_members(state, holders)
    if is_unservable:
        raise ContractError("record.unservable", "record", custodian=record.custodian)


def _check_case(
    arguments: RequestAccess,
    request: PolicyRequest,
    context: ExecutionContext,
    state: StateReader,
    attempt: ReadAttempt,
) -> None:
    assert arguments.case is not None, "only requests that cite an emergency come here"
    emergency = CASES.get(state, arguments.case)
    if emergency is None:
        raise attempt.refused("case.not_found", "case")
    code = emergency_read_refusal_code(emergency, request, attempt.patient, request.categories, context.time_ms)
    if code:
        raise attempt.refused(code, "case")


def _permit(
    context: ExecutionContext,
    access: bytes,
    attempt: ReadAttempt,
    record: RecordEntry,
    end_s: int | None,
    *,
    consent: bytes | None = None,
    study: bytes | None = None,
    cited: tuple[bytes, EmergencyEntry] | None = None,
) -> StateChanges:
    until_ms = context.time_ms + context.parameters.permit_s * 1000
    if end_s is not None:
        until_ms = min(until_ms, end_s * 1000 + 999)
    emergency = None
    if cited is not None:
        emergency = cited[0]
        until_ms = min(until_ms, cited[1].until_ms)
    did = attempt.requester
    member = attempt.member
    entry = AccessEntry(
        record=attempt.record,
        requester=did,
        signing_key=context.signers[0],
        member=member,
        purpose=attempt.purpose,
        consent=consent,
        study=study,
        until_ms=until_ms,
        height=context.height,
        served_height=None,
        received_height=None,
        case=emergency,
    )
    event = AccessPermitted(
        access=access,
        record=attempt.record,
        patient=attempt.patient,
        requester=did,
        member=attempt.member,
        custodian=record.custodian,
        purpose=attempt.purpose,
        consent=consent,
        study=study,
        until_ms=until_ms,
        case=emergency,
    )
    return StateChanges(ACCESSES.put(entry, access), (event,))


def _check_to_serve(transaction: Transaction, state: StateReader, time_ms: int) -> ConsentParties | None:
    return _check_of_serving(transaction, state, time_ms, transaction.arguments.access)


def _check_of_serving(
    transaction: Transaction, state: StateReader, time_ms: int, access_id: bytes
) -> ConsentParties | None:
    """Charge the decision about serving a record to the reader's member.

    Otherwise readers could use up the custodian's limit.
    """
    access = ACCESSES.get(state, access_id)
    record = None if access is None else RECORDS.get(state, access.record)
    if access is None or record is None or access.requester == record.patient:
        return None
    # Attack: a member keeps announcing old permits of another member's physician, until that member's limit is used up.
    is_decided = access.served_height is None and time_ms <= access.until_ms
    holders = load_holders(state, access.record, record)
    if not is_decided or transaction.body.payer not in serving_members(state, holders):
        return None
    return ConsentParties(
        patient=record.patient, practitioner=access.requester, member=access.member, study=access.study
    )


def _patient_of_permit(access_id: bytes, state: StateReader) -> bytes | None:
    access = ACCESSES.get(state, access_id)
    return None if access is None else patient_of_record(access.record, state)


def _is_emergency_permit(access_id: bytes, state: StateReader) -> bool:
    access = ACCESSES.get(state, access_id)
    return access is not None and access.case is not None


@rule(
    ServeAccess,
    checks_consents=_check_to_serve,
    patient_asked_about=lambda call, state: _patient_of_permit(call.access, state),
    in_emergency=lambda call, state: _is_emergency_permit(call.access, state),
)
def authorise_key_release(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Let the custodian release the record's key. From now on, the record counts as read.

    The rules decide again at the time of this block, so an earlier revocation ends the permit. The uses of a consent
    were counted when the permit was given, and are not counted again.
    """
    arguments: ServeAccess = context.arguments
    acting_member(context, state, position=0, count=1)
    return _decide_serving(context, state, arguments.access)


def _decide_serving(context: ExecutionContext, state: StateReader, access_id: bytes) -> StateChanges:
    """Let the paying member release the key for one permit, or refuse it."""
    access = ACCESSES.get(state, access_id)
    if access is None:
        raise ContractError("access.not_found", "access")
    record = RECORDS.get(state, access.record)
    assert record is not None, "a permit is for a registered record"
    if context.payer not in releasing_members(state, access, record):
        raise ContractError("access.not_custodian", "access")
    if access.served_height is not None:
        raise ContractError("access.already_served", "access", height=access.served_height)
    attempt = ReadAttempt(
        record=access.record,
        patient=record.patient,
        requester=access.requester,
        member=access.member,
        purpose=access.purpose,
        case=access.case,
    )
    code = permit_refusal_code(state, access, record, context.time_ms)
    if code in ("consent.denied", "study.not_open"):
        raise attempt.refused(code)
    if code:
        raise attempt.refused(code, "signers")
    entry = replace(access, served_height=context.height)
    event = AccessServed(
        access=access_id,
        record=access.record,
        patient=record.patient,
        requester=access.requester,
        member=access.member,
        custodian=context.payer,
        purpose=access.purpose,
    )
    return StateChanges(ACCESSES.put(entry, access_id), (event,))


@rule(ReceiveAccess)
def confirm_access_received(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Confirm that the reader has received the record."""
    arguments: ReceiveAccess = context.arguments
    did, _ = signing_person(context, state)
    return _confirm_receipt(context, state, did, arguments.access)


def _confirm_receipt(context: ExecutionContext, state: StateReader, did: bytes, access_id: bytes) -> StateChanges:
    """Record that a person has received what was served under one of their permits."""
    access = ACCESSES.get(state, access_id)
    if access is None:
        raise ContractError("access.not_found", "access")
    if access.requester != did:
        raise ContractError("access.not_yours", "access")
    if access.served_height is None:
        raise ContractError("access.unserved", "access")
    if access.received_height is not None:
        raise ContractError("access.already_received", "access", height=access.received_height)
    record = RECORDS.get(state, access.record)
    assert record is not None, "a permit is for a registered record"
    entry = replace(access, received_height=context.height)
    event = AccessReceived(access_id, access.record, record.patient, access.requester, access.member)
    return StateChanges(ACCESSES.put(entry, access_id), (event,))


# --- Several records in one transaction -------------------------------------------------------------------------------
# The rule for a single read decides about each record in turn. Errors that do not concern the patient, such as a record
# that does not exist, refuse the whole transaction.
#
# Attack: a block registers a record, and then contains many transactions about it and others. The block's quotas use
# the state before the block, which does not have that record. So these transactions cannot name records that were
# registered in the same block.


class _Decisions(NamedTuple):
    """The decisions about all reads of one transaction: writes, events, refused reads, and the first refusal."""

    writes: Writes
    events: list[Event]
    refused: tuple[RefusedRead, ...]
    first: ContractError | None

    def changes(self, event: Event) -> StateChanges:
        """Return the changes of the transaction.

        If nothing is permitted, refuse the transaction with the reason for the first read.
        """
        if self.first is not None and not self.events:
            raise ContractError(self.first.code, self.first.field, events=(event,))
        return StateChanges(self.writes, (event,))


def _decide_each(
    state: StateReader, records: Sequence[bytes], field: str, decide: Callable[[StateReader, int], StateChanges]
) -> _Decisions:
    """Decide about each record in order. Each decision uses the state that the earlier ones have left."""
    overlay = StateOverlay(state)
    events = list[Event]()
    refused = list[RefusedRead]()
    first = None
    for place, record in enumerate(records):
        try:
            changes = decide(overlay, place)
        except ContractError as error:
            alone = error.field
            # An argument that all records share, such as the purpose, keeps its field name.
            if alone in ("record", "access"):
                error.field = f"{field}[{place}]"
            # Only a refusal that the patient's trail shows has events. Any other one refuses the whole transaction.
            if not error.events:
                raise
            first = first or error
            refused.append(RefusedRead(record, error.code, alone))
        else:
            overlay.apply(changes.writes)
            events += changes.events
    return _Decisions(overlay.writes(), events, tuple(refused), first)


def consent_parties_of_batch(transaction: Transaction, state: StateReader, _: int) -> ConsentParties | None:
    """Return whose consents decide about a transaction for several records."""
    return _check_of_request(transaction, state, transaction.arguments.records[0])


@rule(
    RequestReads,
    checks_consents=consent_parties_of_batch,
    patient_asked_about=lambda call, state: patient_of_record(call.records[0], state),
    in_emergency=lambda call, _: call.case is not None,
    reads=lambda call: len(call.records),
)
def request_reads(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Ask to read several records of one patient that have one custodian."""
    arguments: RequestReads = context.arguments
    did, person = signing_person(context, state)
    common = require_same_patient_and_custodian(arguments.records, state, context.height)
    if did != common.patient:
        most = max_decisions_per_transaction(state, common.patient, did, context.payer, context=context)
        if len(arguments.records) > most:
            raise ContractError("access.too_many", "records", most=most)

    def decide(state: StateReader, place: int) -> StateChanges:
        request = RequestAccess(arguments.records[place], arguments.purpose, arguments.case)
        return decide_request(context, state, did, person, request, derived_id(context.tx_id, place))

    decided = _decide_each(state, arguments.records, "records", decide)
    permits = [event for event in decided.events if isinstance(event, AccessPermitted)]
    event = ReadsDecided(
        patient=common.patient,
        requester=did,
        member=person.member,
        custodian=common.custodian,
        purpose=arguments.purpose,
        case=permits[0].case if permits else arguments.case,
        permitted=tuple(PermittedRead(each.access, each.record, each.consent, each.until_ms) for each in permits),
        refused=decided.refused,
    )
    return decided.changes(event)


def require_same_patient_and_custodian(records: Sequence[bytes], state: StateReader, height: int) -> RecordEntry:
    """Return the first of the records. All others must have the same patient and custodian."""
    first: RecordEntry | None = None
    for place, each in enumerate(records):
        record = RECORDS.get(state, each)
        if record is None or record.height == height:
            raise ContractError("record.not_found", f"records[{place}]")
        first = first or record
        if (record.patient, record.custodian) != (first.patient, first.custodian):
            raise ContractError("access.not_alike", f"records[{place}]")
    assert first is not None, "a call names at least one record"
    return first


def _check_servings(transaction: Transaction, state: StateReader, time_ms: int) -> ConsentParties | None:
    checks = (_check_of_serving(transaction, state, time_ms, access) for access in transaction.arguments.accesses)
    return next((check for check in checks if check is not None), None)


@rule(
    ServeReads,
    checks_consents=_check_servings,
    patient_asked_about=lambda call, state: _patient_of_permit(call.accesses[0], state),
    in_emergency=lambda call, state: _is_emergency_permit(call.accesses[0], state),
    reads=lambda call: len(call.accesses),
)
def authorise_batch_key_release(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Let the custodian release the keys of several records to one reader, for one purpose."""
    arguments: ServeReads = context.arguments
    acting_member(context, state, position=0, count=1)
    permits = _permits(arguments.accesses, state, context.height)
    most = max_permits_per_transaction(state, permits[0], context=context)
    if len(permits) > most:
        raise ContractError("access.too_many", "accesses", most=most)
    decided = _decide_each(
        state,
        [permit.record for permit in permits],
        "accesses",
        lambda state, place: _decide_serving(context, state, arguments.accesses[place]),
    )
    first = permits[0]
    patient = patient_of_record(permits[0].record, state)
    assert patient is not None, "a permit is for a registered record"
    event = ReadsServed(
        patient=patient,
        requester=first.requester,
        member=first.member,
        custodian=context.payer,
        purpose=first.purpose,
        case=first.case,
        reads=_reads(decided),
        refused=decided.refused,
    )
    return decided.changes(event)


def max_permits_per_transaction(
    state: StateReader, permit: AccessEntry, *, context: ExecutionContext | None = None
) -> int:
    """Return how many permits like this one a transaction may serve. Pass ``context`` while executing it."""
    patient = patient_of_record(permit.record, state)
    if patient is None or patient == permit.requester:
        return READS_MAX
    return max_decisions_per_transaction(state, patient, permit.requester, permit.member, permit.study, context=context)


def _permits(accesses: Sequence[bytes], state: StateReader, height: int) -> list[AccessEntry]:
    """Return the permits. They must be for one reader, one patient's records and one purpose."""
    found: list[AccessEntry] = []
    common = None
    for place, access in enumerate(accesses):
        permit = ACCESSES.get(state, access)
        if permit is None or permit.height == height:
            raise ContractError("access.not_found", f"accesses[{place}]")
        its = (patient_of_record(permit.record, state), permit.requester, permit.purpose, permit.study, permit.case)
        common = common or its
        if its != common:
            raise ContractError("access.not_alike", f"accesses[{place}]")
        found.append(permit)
    return found


def _reads(decided: _Decisions) -> tuple[Read, ...]:
    events = (event for event in decided.events if isinstance(event, AccessServed | AccessReceived))
    return tuple(Read(event.access, event.record) for event in events)


@rule(ReceiveReads, reads=lambda call: len(call.accesses))
def confirm_reads_received(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Confirm that the reader has received everything that was served under several permits for one patient."""
    arguments: ReceiveReads = context.arguments
    did, person = signing_person(context, state)
    permits = _permits(arguments.accesses, state, context.height)
    decided = _decide_each(
        state,
        [permit.record for permit in permits],
        "accesses",
        lambda state, place: _confirm_receipt(context, state, did, arguments.accesses[place]),
    )
    patient = patient_of_record(permits[0].record, state)
    assert patient is not None, "a permit is for a registered record"
    return decided.changes(ReadsReceived(patient, did, person.member, _reads(decided)))


# --- Refused reads ----------------------------------------------------------------------------------------------------
# Too many refused reads would hide everything else in a patient's trail. So recent ones are counted, by requester and
# by member. Only ``node.ledger.execution.quotas`` uses the counts. They are declared here because the specification and
# its tests collect the tables of the state from ``node.ledger.contracts`` and ``caretrace.protocol``.


class DenialCountEntry(StateEntry, frozen=True):
    """The number of refusals in one window of block time. Windows are counted from 1970."""

    window: int
    count: int


DENIALS = Table(
    Key("denials").by_id("patient").by_id("asker"),
    DenialCountEntry,
    "How many reads of a patient's records were refused to one person",
)
MEMBER_DENIALS = Table(
    Key("member-denials").by_id("patient").by_name("member"),
    DenialCountEntry,
    "How many reads of a patient's records were refused to one member's people",
)
EMERGENCY_DENIALS = Table(
    Key("emergency-denials").by_id("patient").by_id("asker"),
    DenialCountEntry,
    "How many emergencies about a patient, and reads in them, were refused to one person",
)
MEMBER_EMERGENCY_DENIALS = Table(
    Key("member-emergency-denials").by_id("patient").by_name("member"),
    DenialCountEntry,
    "How many emergencies about a patient, and reads in them, were refused to one member's people",
)


def load_denial_count(state: StateReader, key: bytes, window: int) -> int:
    """Return the number of refusals in this window, from a key of any of the four tables.

    All four have the same form.
    """
    entry = DENIALS.get_at(state, key)
    return entry.count if entry is not None and entry.window == window else 0


# --- Lists of records -------------------------------------------------------------------------------------------------
# The trail shows who listed a patient's records: at most once a day for each practitioner and each operator.


DAY_MS = 24 * 3600 * 1000

LISTED_DAYS = Table(
    Key("listed").by_id("patient").by_id("reader"),
    int,
    "The newest day, counted from 1970, on which a practitioner, or a member by its organisation key, listed records",
)


def is_listing_logged(state: StateReader, patient: bytes, reader: bytes, time_ms: int) -> bool:
    """Tell whether the ledger already shows that this reader listed the patient's records on this day (UTC)."""
    return LISTED_DAYS.get(state, patient, reader) == time_ms // DAY_MS


@rule(NoteListing)
def log_record_listing(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Record that a person viewed the list of a patient's records.

    The service key of the member that showed it signs.
    """
    arguments: NoteListing = context.arguments
    member = acting_member(context, state, position=0, count=1)
    require_patient(state, arguments.patient)
    if arguments.practitioner is not None:
        practitioner = PEOPLE.get(state, arguments.practitioner)
        if not isinstance(practitioner, Practitioner):
            raise ContractError("identity.not_practitioner", "practitioner")
    reader = arguments.practitioner or member.organisation_key
    if is_listing_logged(state, arguments.patient, reader, context.time_ms):
        raise ContractError("access.listed_before", "patient")
    event = RecordsListed(arguments.patient, arguments.practitioner, context.payer)
    return StateChanges(LISTED_DAYS.put(context.time_ms // DAY_MS, arguments.patient, reader), (event,))
