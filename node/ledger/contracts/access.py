"""The rules for reading records: the request, the serving by the custodian, and the reader's confirmation.

The rules come first. Then follows what they look up: the consents that apply, whether a permit is still valid, and
what is hidden from delegates. ``policy`` decides what consents permit. The last two sections count refused reads, and
note in the trail who has listed a patient's records.
"""

from collections.abc import Callable, Sequence
from operator import attrgetter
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
from caretrace.protocol.codes import PURPOSES, marks_in
from caretrace.protocol.consent import Provision
from caretrace.protocol.declaring import Key, StateReader, Table, Writes
from caretrace.protocol.erasure_certificate import HOLDERS
from caretrace.protocol.study import RequestForStudy, RequestWithTicket
from caretrace.protocol.transaction import Transaction, derived_id
from caretrace.protocol.treatment import BY_CLAIM, BY_TREATMENT
from node.ledger.contracts.consent import CARE_TEAMS, load_care_teams_with
from node.ledger.contracts.emergency import CASES, EmergencyEntry, uncitable
from node.ledger.contracts.entries import (
    ACCESSES,
    CONSENTS,
    FOR_CARE_TEAM,
    FOR_EVERYONE,
    FOR_MEMBER,
    FOR_PRACTITIONER,
    FOR_STUDY,
    PEOPLE,
    RECORDS,
    RECORDS_READ,
    STUDIES,
    USES,
    AccessEntry,
    ActiveConsent,
    ConsentEntry,
    Entry,
    Patient,
    Person,
    Practitioner,
    RecordEntry,
    asleep_until_ms,
    present_name,
    successors_of,
)
from node.ledger.contracts.policy import (
    CLAIM,
    EMERGENCY,
    OWN,
    UNCOVERED,
    UNDATED,
    Decision,
    RecordFacts,
    Request,
    days_of,
    decide,
    decide_as_holder,
    decide_emergency,
    for_treatment,
)
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import (
    claim_ends_s,
    is_shut,
    keeping_members,
    known_record,
    load_aspects,
    load_holders,
    load_known,
    load_versions,
    serving_members,
)
from node.ledger.contracts.rule import Call, Changes, ConsentCheck, ContractError, Overlay, rule
from node.ledger.contracts.signers import (
    DELEGATES,
    acting_member,
    is_removed,
    known_patient,
    load_speaker,
    reads_as_patient,
    signing_person,
    validity,
)
from node.ledger.contracts.study import is_admitted, is_open, is_valid_ticket, takes_part, with_admission, withdrawn_ms
from node.ledger.contracts.treatment import as_grant, treatment_for_staff

# --- One record -------------------------------------------------------------------------------------------------------


STUDY_PURPOSE = "HRESCH"


class Reading(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """What somebody wants to read."""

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


def _consent_check(transaction: Transaction, state: StateReader, _: int) -> ConsentCheck | None:
    arguments: RequestAccess | RequestForStudy = transaction.arguments
    study = arguments.study if isinstance(arguments, RequestForStudy) else None
    return _check_of_request(transaction, state, arguments.record, study)


def _check_of_request(
    transaction: Transaction, state: StateReader, record_id: bytes, study: bytes | None = None
) -> ConsentCheck | None:
    """Return whose consents decide whether the signer may read a record. Return None if no consent is needed."""
    record = RECORDS.get(state, record_id)
    asker, _person = load_speaker(state, transaction.body.signers[0]) or (None, None)
    # Patients need no consent to read their own records.
    if record is None or asker == record.patient:
        return None
    return ConsentCheck(patient=record.patient, practitioner=asker, member=transaction.body.payer, study=study)


def _patient_of(record_id: bytes, state: StateReader) -> bytes | None:
    record = RECORDS.get(state, record_id)
    return None if record is None else record.patient


def _patient_of_request(arguments: RequestAccess | RequestForStudy, state: StateReader) -> bytes | None:
    return _patient_of(arguments.record, state)


@rule(
    RequestAccess,
    checks_consents=_consent_check,
    patient_asked_about=_patient_of_request,
    in_emergency=lambda call, _: call.case is not None,
)
def request_access(call: Call, state: StateReader) -> Changes:
    """Ask to read a record. A permit lives until the earlier of the consent's, or the case's, end and ``permit_s``.

    A refusal of a known person's request for a known record is told to the patient's trail as well.
    """
    did, person = signing_person(call, state)
    return decide_request(call, state, did, person, call.arguments, derived_id(call.tx_id))


def decide_request(
    call: Call, state: StateReader, did: bytes, person: Person, arguments: RequestAccess, access: bytes
) -> Changes:
    """Permit a person to read one record, or refuse it. ``access`` is the id of the new permit."""
    record = known_record(state, arguments.record)
    if arguments.purpose not in PURPOSES:
        raise ContractError("purpose.unknown", "purpose")
    reading = Reading(
        record=arguments.record,
        patient=record.patient,
        requester=did,
        member=person.member,
        purpose=arguments.purpose,
        case=arguments.case,
    )
    is_own = reads_as_patient(state, record.patient, did, call.time_s)
    claim_s = claim_ends_s(state, arguments.record, person, arguments.purpose, call.time_s)
    if claim_s is not None and not is_own and arguments.case is None and isinstance(person, Practitioner):
        if invalid := validity(person, call.time_s, state):
            raise reading.refused(invalid, "signers")
        return _permit(call, access, reading, record, claim_s, consent=CLAIM.consent)
    _check_there(state, record, reading, is_own=is_own)
    limits: Writes = {}
    if is_own:
        decision = OWN
    else:
        if isinstance(person, Patient):
            raise reading.refused("identity.not_practitioner", "signers")
        invalid = validity(person, call.time_s, state)
        if invalid:
            raise reading.refused(invalid, "signers")
        asked = read_request(state, did, person, arguments.record, record, arguments.purpose, call.time_s)
        consents = standing_consents(state, record.patient, asked)
        if arguments.case is None:
            decision = decide(consents, asked, spent_consents(state, consents, asked))
        else:
            _check_case(arguments, asked, call, state, reading)
            decision = decide_emergency(consents, asked)
        if not decision.is_permitted:
            raise reading.refused("consent.denied")
        limits = spend(state, decision.consent, asked)
    cited = None
    if decision is not OWN and arguments.case is not None:
        cited = (arguments.case, case_of(state, arguments.case))
    permitted = _permit(call, access, reading, record, decision.end_s, consent=decision.consent, cited=cited)
    return Changes(permitted.writes | limits, permitted.events) if limits else permitted


@rule(RequestWithTicket, checks_consents=_consent_check, patient_asked_about=_patient_of_request)
@rule(RequestForStudy, checks_consents=_consent_check, patient_asked_about=_patient_of_request)
def request_for_study(call: Call, state: StateReader) -> Changes:
    """Ask to read a record for a study: the patient has to take part, or to have granted it to the study.

    A valid ticket shows that a patient with a sealed rule takes part. The ledger remembers it if the read is permitted.
    """
    arguments: RequestForStudy = call.arguments
    did, person = signing_person(call, state)
    record = known_record(state, arguments.record)
    study = STUDIES.get(state, arguments.study)
    if study is None:
        raise ContractError("study.not_found", "study")
    if study.researcher != did or not isinstance(person, Practitioner):
        raise ContractError("study.not_yours", "signers")
    reading = Reading(
        record=arguments.record, patient=record.patient, requester=did, member=person.member, purpose=STUDY_PURPOSE
    )
    _check_there(state, record, reading, is_own=False)
    invalid = validity(person, call.time_s, state)
    if invalid:
        raise reading.refused(invalid, "signers")
    asked = read_request(
        state, did, person, arguments.record, record, STUDY_PURPOSE, call.time_s, study=arguments.study
    )
    draft, about = Overlay(state), (arguments.study, study, record.patient)
    if isinstance(arguments, RequestWithTicket) and is_valid_ticket(arguments.ticket, state, call.chain_id, *about):
        draft = with_admission(state, *about, call.time_ms)
    code, decision = decide_for_study(draft, record.patient, asked)
    if code:
        raise reading.refused(code)
    end_s = study.terms.end_s if decision.end_s is None else min(study.terms.end_s, decision.end_s)
    access = derived_id(call.tx_id)
    permitted = _permit(call, access, reading, record, end_s, consent=decision.consent, study=arguments.study)
    return Changes(draft.writes() | permitted.writes | spend(state, decision.consent, asked), permitted.events)


def _check_there(state: StateReader, record: RecordEntry, reading: Reading, *, is_own: bool) -> None:
    """Refuse to read a record that its patient wants erased, or that no member can serve. A permit would be wasted."""
    holders = HOLDERS.get(state, reading.record)  # None if only the custodian holds it, as for most records.
    if holders is not None and is_shut(holders, is_own=is_own):
        raise reading.refused("record.erased", "record")
    is_unservable = is_removed(record.custodian, state) if holders is None else not serving_members(state, holders)
    if is_unservable:
        raise ContractError("record.unservable", "record", custodian=record.custodian)


def _check_case(arguments: RequestAccess, asked: Request, call: Call, state: StateReader, reading: Reading) -> None:
    assert arguments.case is not None, "only requests that cite an emergency come here"
    case = CASES.get(state, arguments.case)
    if case is None:
        raise reading.refused("case.not_found", "case")
    code = uncitable(case, asked, reading.patient, asked.categories, call.time_ms)
    if code:
        raise reading.refused(code, "case")


def _permit(
    call: Call,
    access: bytes,
    reading: Reading,
    record: RecordEntry,
    end_s: int | None,
    *,
    consent: bytes | None = None,
    study: bytes | None = None,
    cited: tuple[bytes, EmergencyEntry] | None = None,
) -> Changes:
    until_ms = call.time_ms + call.parameters.permit_s * 1000
    if end_s is not None:
        until_ms = min(until_ms, end_s * 1000 + 999)
    case = None
    if cited is not None:
        case, until_ms = cited[0], min(until_ms, cited[1].until_ms)
    did, member = reading.requester, reading.member
    entry = AccessEntry(
        record=reading.record,
        requester=did,
        signing_key=call.signers[0],
        member=member,
        purpose=reading.purpose,
        consent=consent,
        study=study,
        until_ms=until_ms,
        height=call.height,
        served_height=None,
        received_height=None,
        case=case,
    )
    event = AccessPermitted(
        access=access,
        record=reading.record,
        patient=reading.patient,
        requester=did,
        member=reading.member,
        custodian=record.custodian,
        purpose=reading.purpose,
        consent=consent,
        study=study,
        until_ms=until_ms,
        case=case,
    )
    return Changes(ACCESSES.put(entry, access), (event,))


def _check_to_serve(transaction: Transaction, state: StateReader, time_ms: int) -> ConsentCheck | None:
    return _check_of_serving(transaction, state, time_ms, transaction.arguments.access)


def _check_of_serving(
    transaction: Transaction, state: StateReader, time_ms: int, access_id: bytes
) -> ConsentCheck | None:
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
    return ConsentCheck(patient=record.patient, practitioner=access.requester, member=access.member, study=access.study)


def _patient_of_permit(access_id: bytes, state: StateReader) -> bytes | None:
    access = ACCESSES.get(state, access_id)
    return None if access is None else _patient_of(access.record, state)


def _is_emergency_permit(access_id: bytes, state: StateReader) -> bool:
    access = ACCESSES.get(state, access_id)
    return access is not None and access.case is not None


@rule(
    ServeAccess,
    checks_consents=_check_to_serve,
    patient_asked_about=lambda call, state: _patient_of_permit(call.access, state),
    in_emergency=lambda call, state: _is_emergency_permit(call.access, state),
)
def serve_access(call: Call, state: StateReader) -> Changes:
    """Let the custodian release the record's key. From now on, the record counts as read.

    The rules decide again at the time of this block, so an earlier revocation ends the permit. The uses of a consent
    were counted when the permit was given, and are not counted again.
    """
    arguments: ServeAccess = call.arguments
    acting_member(call, state, position=0, count=1)
    return _decide_serving(call, state, arguments.access)


def _decide_serving(call: Call, state: StateReader, access_id: bytes) -> Changes:
    """Let the paying member release the key for one permit, or refuse it."""
    access = ACCESSES.get(state, access_id)
    if access is None:
        raise ContractError("access.not_found", "access")
    record = RECORDS.get(state, access.record)
    assert record is not None, "a permit is for a registered record"
    if call.payer not in releasing_members(state, access, record):
        raise ContractError("access.not_custodian", "access")
    if access.served_height is not None:
        raise ContractError("access.already_served", "access", height=access.served_height)
    reading = Reading(
        record=access.record,
        patient=record.patient,
        requester=access.requester,
        member=access.member,
        purpose=access.purpose,
        case=access.case,
    )
    code = why_withheld(state, access, record, call.time_ms)
    if code in ("consent.denied", "study.not_open"):
        raise reading.refused(code)
    if code:
        raise reading.refused(code, "signers")
    entry = replace(access, served_height=call.height)
    event = AccessServed(
        access=access_id,
        record=access.record,
        patient=record.patient,
        requester=access.requester,
        member=access.member,
        custodian=call.payer,
        purpose=access.purpose,
    )
    return Changes(ACCESSES.put(entry, access_id), (event,))


@rule(ReceiveAccess)
def receive_access(call: Call, state: StateReader) -> Changes:
    """Confirm that the reader has received the record."""
    arguments: ReceiveAccess = call.arguments
    did, _ = signing_person(call, state)
    return _note_received(call, state, did, arguments.access)


def _note_received(call: Call, state: StateReader, did: bytes, access_id: bytes) -> Changes:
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
    entry = replace(access, received_height=call.height)
    event = AccessReceived(access_id, access.record, record.patient, access.requester, access.member)
    return Changes(ACCESSES.put(entry, access_id), (event,))


# --- Several records in one call --------------------------------------------------------------------------------------
# The rule for single calls decides about each record, one after the other. Errors that do not concern the patient, such
# as a record that does not exist, refuse the whole call.
#
# Attack: a block registers a record, and then contains many calls about it and others. The block's quotas use the state
# before the block, which does not have that record. So these calls cannot name records that were registered in the same
# block.


class _Decisions(NamedTuple):
    """The decisions about all reads of one call: the writes and events, the refused reads, and the first refusal."""

    writes: Writes
    events: list[Event]
    refused: tuple[RefusedRead, ...]
    first: ContractError | None

    def changes(self, event: Event) -> Changes:
        """Return the changes of the call.

        If nothing is permitted, refuse the call with the reason for the first read.
        """
        if self.first is not None and not self.events:
            raise ContractError(self.first.code, self.first.field, events=(event,))
        return Changes(self.writes, (event,))


def _decide_each(
    state: StateReader, records: Sequence[bytes], field: str, decide: Callable[[StateReader, int], Changes]
) -> _Decisions:
    """Decide about each record in order. Each decision uses the state that the earlier ones have left."""
    overlay, events, refused = Overlay(state), list[Event](), list[RefusedRead]()
    first = None
    for place, record in enumerate(records):
        try:
            changes = decide(overlay, place)
        except ContractError as error:
            alone = error.field
            # What the call says once, such as its purpose, keeps its name.
            if alone in ("record", "access"):
                error.field = f"{field}[{place}]"
            if not error.events:
                raise
            first = first or error
            refused.append(RefusedRead(record, error.code, alone))
        else:
            overlay.apply(changes.writes)
            events += changes.events
    return _Decisions(overlay.writes(), events, tuple(refused), first)


def _check_requests(transaction: Transaction, state: StateReader, _: int) -> ConsentCheck | None:
    return _check_of_request(transaction, state, transaction.arguments.records[0])


@rule(
    RequestReads,
    checks_consents=_check_requests,
    patient_asked_about=lambda call, state: _patient_of(call.records[0], state),
    in_emergency=lambda call, _: call.case is not None,
    reads=lambda call: len(call.records),
)
def request_reads(call: Call, state: StateReader) -> Changes:
    """Ask to read several records of one patient that have one custodian."""
    arguments: RequestReads = call.arguments
    did, person = signing_person(call, state)
    common = _in_common(arguments.records, state, call.height)
    if did != common.patient:
        most = decided_at_once(state, common.patient, did, call.payer, call=call)
        if len(arguments.records) > most:
            raise ContractError("access.too_many", "records", most=most)

    def decide(state: StateReader, place: int) -> Changes:
        asked = RequestAccess(arguments.records[place], arguments.purpose, arguments.case)
        return decide_request(call, state, did, person, asked, derived_id(call.tx_id, place))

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


def _in_common(records: Sequence[bytes], state: StateReader, height: int) -> RecordEntry:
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


def _check_servings(transaction: Transaction, state: StateReader, time_ms: int) -> ConsentCheck | None:
    checks = (_check_of_serving(transaction, state, time_ms, access) for access in transaction.arguments.accesses)
    return next((check for check in checks if check is not None), None)


@rule(
    ServeReads,
    checks_consents=_check_servings,
    patient_asked_about=lambda call, state: _patient_of_permit(call.accesses[0], state),
    in_emergency=lambda call, state: _is_emergency_permit(call.accesses[0], state),
    reads=lambda call: len(call.accesses),
)
def serve_reads(call: Call, state: StateReader) -> Changes:
    """Let the custodian release the keys of several records to one reader, for one purpose."""
    arguments: ServeReads = call.arguments
    acting_member(call, state, position=0, count=1)
    permits = _permits(arguments.accesses, state, call.height)
    most = served_at_once(state, permits[0], call=call)
    if len(permits) > most:
        raise ContractError("access.too_many", "accesses", most=most)
    decided = _decide_each(
        state,
        [permit.record for permit in permits],
        "accesses",
        lambda state, place: _decide_serving(call, state, arguments.accesses[place]),
    )
    first, patient = permits[0], _patient_of(permits[0].record, state)
    assert patient is not None, "a permit is for a registered record"
    event = ReadsServed(
        patient=patient,
        requester=first.requester,
        member=first.member,
        custodian=call.payer,
        purpose=first.purpose,
        case=first.case,
        reads=_reads(decided),
        refused=decided.refused,
    )
    return decided.changes(event)


def served_at_once(state: StateReader, permit: AccessEntry, *, call: Call | None = None) -> int:
    """Return how many permits like this one a call may serve. ``call`` is given while it is being executed."""
    patient = _patient_of(permit.record, state)
    if patient is None or patient == permit.requester:
        return READS_MAX
    return decided_at_once(state, patient, permit.requester, permit.member, permit.study, call=call)


def _permits(accesses: Sequence[bytes], state: StateReader, height: int) -> list[AccessEntry]:
    """Return the permits. They must be for one reader, one patient's records and one purpose."""
    found: list[AccessEntry] = []
    common = None
    for place, access in enumerate(accesses):
        permit = ACCESSES.get(state, access)
        if permit is None or permit.height == height:
            raise ContractError("access.not_found", f"accesses[{place}]")
        its = (_patient_of(permit.record, state), permit.requester, permit.purpose, permit.study, permit.case)
        common = common or its
        if its != common:
            raise ContractError("access.not_alike", f"accesses[{place}]")
        found.append(permit)
    return found


def _reads(decided: _Decisions) -> tuple[Read, ...]:
    events = (event for event in decided.events if isinstance(event, AccessServed | AccessReceived))
    return tuple(Read(event.access, event.record) for event in events)


@rule(ReceiveReads, reads=lambda call: len(call.accesses))
def receive_reads(call: Call, state: StateReader) -> Changes:
    """Confirm that the reader has received everything that was served under several permits for one patient."""
    arguments: ReceiveReads = call.arguments
    did, person = signing_person(call, state)
    permits = _permits(arguments.accesses, state, call.height)
    decided = _decide_each(
        state,
        [permit.record for permit in permits],
        "accesses",
        lambda state, place: _note_received(call, state, did, arguments.accesses[place]),
    )
    patient = _patient_of(permits[0].record, state)
    assert patient is not None, "a permit is for a registered record"
    return decided.changes(ReadsReceived(patient, did, person.member, _reads(decided)))


# --- The consents that apply ------------------------------------------------------------------------------------------
# Each consent is in the list of the grantees that its root names. So a decision only reads a few exact keys, however
# many consents a patient has. Each list has at most ``consents_per_grantee_max`` grants, and as many exclusions.


PROVISIONS_PER_MEMBER_MAX = 10_000
"""The most provisions that a block may read to decide about the calls of one member's people."""


def read_request(
    state: StateReader,
    did: bytes,
    person: Practitioner,
    record_id: bytes,
    record: RecordEntry,
    purpose: str,
    time_s: int,
    *,
    action: str = "read",
    study: bytes | None = None,
) -> Request:
    """Build the policy's request for a practitioner who wants to do something with a record."""
    version = version_in_force(state)
    asked = request_by(
        state, did, person, record.patient, action=action, purpose=purpose, study=study, time_s=time_s, version=version
    )
    return _about(state, asked, record_id, record, version)


def request_by(
    state: StateReader,
    did: bytes,
    person: Practitioner,
    patient: bytes,
    *,
    action: str,
    purpose: str,
    study: bytes | None,
    time_s: int,
    version: int,
) -> Request:
    """Build the part of a request that does not depend on a record."""
    teams, role = load_care_teams_with(state, patient, did), f"{person.member}/{person.role}"
    asked = Request(
        practitioner=did,
        member=person.member,
        role=role,
        action=action,
        purpose=purpose,
        records=(),
        category="",
        tags=(),
        days=UNDATED,
        time_s=time_s,
        care_teams=teams,
        study=study,
    )
    if version < 3:
        return asked
    successors, asleep_ms = successors_of(person.member, state), asleep_until_ms(state, patient, did)
    return replace(asked, successors=successors, asleep_until_ms=asleep_ms) if successors or asleep_ms else asked


def about_record(state: StateReader, asked: Request, record_id: bytes, record: RecordEntry) -> Request:
    """Add the facts about a record to a request.

    From protocol version 1 on, these are all facts that the ledger has.
    """
    return _about(state, asked, record_id, record, version_in_force(state))


def _about(state: StateReader, asked: Request, record_id: bytes, record: RecordEntry, version: int) -> Request:
    versions = load_versions(state, record_id)
    asked = replace(
        asked,
        records=versions,
        category=record.category,
        tags=record.tags,
        days=days_of(record.year),
        aspects=load_aspects(state, versions, record_id, record) if version else asked.aspects,
    )
    if version >= 4 and (delegates := DELEGATES.get(state, record.patient)):
        exclusions = {each: exclusions_naming(state, record.patient, each, asked.time_s) for each in delegates}
        return _with_excluded_delegates(asked, exclusions, None)
    return asked


def standing_consents(state: StateReader, patient: bytes, asked: Request) -> list[tuple[bytes, ConsentEntry]]:
    """Return the patient's consents and exclusions that name the requester in any way, or everybody.

    A treatment at a practitioner's hospital comes last.
    """
    found: dict[bytes, ConsentEntry] = {}
    lines = _lines(state, patient, asked.practitioner, asked.member, asked.care_teams, asked.study, asked.successors)
    for line in lines:
        if line.consent not in found:
            entry = CONSENTS.get(state, line.consent)
            assert entry is not None, "every entry of the index exists"
            if asked.successors:
                entry = replace(entry, provision=_binding(entry.provision, asked, is_exclusion=entry.is_exclusion))
            found[line.consent] = entry
    is_person = asked.practitioner is not None and asked.study is None
    if is_person and (treatment := treatment_for_staff(state, patient, asked.member, asked.time_s)):
        found[BY_TREATMENT] = as_grant(patient, asked.member, treatment)
    return list(found.items())


def _binding(provision: Provision, asked: Request, *, is_exclusion: bool = False) -> Provision:
    """Return a provision whose denials of a successor also name the requester's old hospital. It never permits more.

    In a grant, a denial with exceptions stays as it is, because an exception could outrank another denial.
    """
    below = tuple(_binding(child, asked) for child in provision.provisions)
    if provision.effect == "deny" and (is_exclusion or not below):
        role = asked.role.partition("/")[2]
        if any(name in provision.members or f"{name}/{role}" in provision.roles for name in asked.successors):
            provision = replace(provision, members=(*provision.members, asked.member))
    return replace(provision, provisions=below)


def standing_provision_count(
    state: StateReader,
    patient: bytes,
    practitioner: bytes | None,
    member: str,
    study: bytes | None = None,
    *,
    version: int = 3,
) -> int:
    """Return the number of provisions in the consents that ``standing_consents`` returns, without reading them."""
    teams = load_care_teams_with(state, patient, practitioner) if practitioner else ()
    successors = successors_of(member, state) if version >= 3 else ()
    lines = _lines(state, patient, practitioner, member, teams, study, successors)
    count = sum([line.provision_count for line in lines])
    if version >= 4 and (more := sum([line.provision_count for line in _delegates_lines(state, patient)])):
        # Attack: a delegate excludes the others at such length that no block has room for the patient's physician.
        return max(count, min(count + more, PROVISIONS_PER_MEMBER_MAX))
    return count


def decided_at_once(
    state: StateReader,
    patient: bytes,
    practitioner: bytes | None,
    member: str,
    study: bytes | None = None,
    *,
    call: Call | None = None,
) -> int:
    """Return the most records that one call may have decided by these consents.

    ``call`` is given while it is being executed.

    Attack: a block contains a very long consent, and then requests for many records. The quota for decisions uses the
    state before the block, without that consent. So in the same block, a call can only be about one record.
    """
    version = call.version if call else max(3, version_in_force(state))
    count = standing_provision_count(state, patient, practitioner, member, study, version=version)
    if call is not None and count and _is_new(state, patient, practitioner, member, study, call):
        return 1
    return PROVISIONS_PER_MEMBER_MAX // max(1, count)


def _is_new(
    state: StateReader, patient: bytes, practitioner: bytes | None, member: str, study: bytes | None, call: Call
) -> bool:
    """Tell whether the block of a call has added something that decides about the call."""
    teams = load_care_teams_with(state, patient, practitioner) if practitioner else ()
    if any(known.time_ms == call.time_ms for team in teams if (known := CARE_TEAMS.get(state, team))):
        return True
    successors = successors_of(member, state) if call.version >= 3 else ()
    lines = _lines(state, patient, practitioner, member, teams, study, successors)
    consents = (line.consent for line in (*lines, *(_delegates_lines(state, patient) if call.version >= 4 else ())))
    return any(entry.height == call.height for consent in consents if (entry := CONSENTS.get(state, consent)))


def _lines(
    state: StateReader,
    patient: bytes,
    practitioner: bytes | None,
    member: str,
    care_teams: tuple[bytes, ...],
    study: bytes | None,
    successors: tuple[str, ...],
) -> tuple[ActiveConsent, ...]:
    lines = FOR_PRACTITIONER.get(state, patient, practitioner) if practitioner else ()
    lines += FOR_MEMBER.get(state, patient, member)
    # A merger lets nobody new read: the successor's exclusions bind the staff that it took over, its grants do not.
    for successor in successors:
        lines += tuple(line for line in FOR_MEMBER.get(state, patient, successor) if line.is_exclusion)
    lines += FOR_EVERYONE.get(state, patient)
    for team in care_teams:
        lines += FOR_CARE_TEAM.get(state, team)
    return lines if study is None else lines + FOR_STUDY.get(state, patient, study)


def _delegates_lines(state: StateReader, patient: bytes) -> list[ActiveConsent]:
    lists = (FOR_PRACTITIONER.get(state, patient, delegate) for delegate in DELEGATES.get(state, patient))
    return [line for lines in lists for line in lines if line.is_exclusion]


def spent_consents(state: StateReader, consents: list[tuple[bytes, ConsentEntry]], asked: Request) -> tuple[bytes, ...]:
    """Return the consents whose limits this practitioner has reached, with regard to this record."""
    return tuple([consent for consent, entry in consents if _is_spent(state, consent, entry, asked)])


def _is_spent(state: StateReader, consent: bytes, entry: ConsentEntry, asked: Request) -> bool:
    assert asked.practitioner is not None, "only practitioners have limits"
    if entry.uses is not None and USES.get(state, consent, asked.practitioner) >= entry.uses:
        return True
    if entry.records_max is None:
        return False
    records = RECORDS_READ.get(state, consent, asked.practitioner)
    return asked.records[0] not in records and len(records) >= entry.records_max


def spend(state: StateReader, consent: bytes | None, asked: Request) -> Writes:
    """Return the writes that count a use of a consent, if the consent has limits."""
    if consent is None or consent == BY_TREATMENT:
        return {}
    entry = CONSENTS.get(state, consent)
    assert entry is not None, "the consent that decided exists"
    assert asked.practitioner is not None, "only practitioners get permits by consent"
    writes: Writes = {}
    if entry.uses is not None:
        uses = USES.get(state, consent, asked.practitioner)
        writes |= USES.put(uses + 1, consent, asked.practitioner)
    if entry.records_max is not None:
        records = RECORDS_READ.get(state, consent, asked.practitioner)
        # A correction counts as the same record.
        if asked.records[0] not in records:
            writes |= RECORDS_READ.put((*records, asked.records[0]), consent, asked.practitioner)
    return writes


# --- Whether a permit is still valid ----------------------------------------------------------------------------------
# The ledger's rules check this at each step. A record's holder checks it before it releases a key, and can be stricter.


def releasing_members(state: StateReader, access: AccessEntry, record: RecordEntry) -> tuple[str, ...]:
    """Return the members that may serve a permit. For a legal claim, a hospital only opens its own copy."""
    if access.consent == BY_CLAIM:
        return (present_name(access.member, state),)
    return keeping_members(state, access.record, load_holders(state, access.record, record))


def why_withheld(state: StateReader, access: AccessEntry, record: RecordEntry, time_ms: int) -> str:
    """Return the code of the reason why a permit is no longer valid at a time; empty if it is valid."""
    if time_ms > access.until_ms:
        return "access.permit_ended"
    person = PEOPLE.get(state, access.requester)
    assert person is not None, "a permit is for a person who is registered"
    # Attack: a key was stolen and replaced, and the thief continues to read with open permits.
    is_replaced = person.signing_key != access.signing_key
    if is_replaced or (person.member != access.member and isinstance(person, Practitioner)):
        return "identity.key_replaced" if is_replaced else "identity.moved"
    if access.consent == BY_CLAIM and isinstance(person, Practitioner):
        is_held = claim_ends_s(state, access.record, person, access.purpose, time_ms // 1000) is not None
        return validity(person, time_ms // 1000, state) or ("" if is_held else "consent.denied")
    if is_shut(load_holders(state, access.record, record), is_own=_is_for_patient(access)):
        return "record.erased"
    if _is_for_patient(access):
        is_own = reads_as_patient(state, record.patient, access.requester, time_ms // 1000)
        return "" if is_own else "delegation.not_given"
    assert isinstance(person, Practitioner), "only practitioners read for others"
    invalid = validity(person, time_ms // 1000, state)
    if invalid:
        return invalid
    asked = _request_of(state, access, record, time_ms)
    if access.study is not None:
        return decide_for_study(state, record.patient, asked, access)[0]
    others = standing_consents(state, record.patient, asked)
    if access.case is not None:
        case = case_of(state, access.case)
        if code := uncitable(case, asked, record.patient, {record.category}, time_ms):
            return code
        if not asked.categories <= set(case.categories):
            return "consent.denied"
        return decide_emergency(others, asked).code.replace("ok", "")
    if access.consent == BY_TREATMENT:
        return decide(for_treatment(others, asked), asked).code.replace("ok", "")
    assert access.consent is not None, "without a consent only patients read, or for a study or in an emergency"
    consent = CONSENTS.get(state, access.consent)
    assert consent is not None, "a consent stays, also when it has been ended"
    # For the ledger only the grant behind the permit counts, not any other grant. All exclusions count.
    consents = [(access.consent, consent), *((name, entry) for name, entry in others if entry.is_exclusion)]
    return decide(consents, asked).code.replace("ok", "")


def is_shut_by_holder(
    state: StateReader, access: AccessEntry, record: RecordEntry, time_ms: int, known: RecordFacts
) -> bool:
    """Tell whether a holder refuses a valid permit, by everything that is ``known``. This is no rule of the ledger."""
    if access.consent == BY_CLAIM:
        return False
    if _is_for_patient(access):
        about = (access.record, record, access.purpose, time_ms // 1000)
        return not decide_for_delegate(state, access.requester, *about, known).is_permitted
    asked = _request_of(state, access, record, time_ms)
    if access.study is not None:
        return bool(decide_for_study(state, record.patient, asked, access, known)[0])
    if access.case is not None and not {*known.categories} <= {*case_of(state, access.case).categories}:
        return True
    ledgers = EMERGENCY if access.case is not None else Decision(True, "granted", access.consent)
    consents = standing_consents(state, record.patient, asked)
    return not decide_at_holder(state, consents, asked, known, ledgers).is_permitted


def _is_for_patient(access: AccessEntry) -> bool:
    return access.consent is None and access.study is None and access.case is None


def _request_of(state: StateReader, access: AccessEntry, record: RecordEntry, time_ms: int) -> Request:
    person = PEOPLE.get(state, access.requester)
    assert isinstance(person, Practitioner), "only practitioners read for others"
    about = (access.record, record, access.purpose, time_ms // 1000)
    return read_request(state, access.requester, person, *about, study=access.study)


def decide_for_study(
    state: StateReader,
    patient: bytes,
    asked: Request,
    permit: AccessEntry | None = None,
    known: RecordFacts | None = None,
) -> tuple[str, Decision]:
    """Decide whether a researcher may read a record for a study.

    Return the code of a refusal, or an empty text, and the decision.

    With a ``permit``, only its own reason counts: the patient's participation, or one consent. A holder also decides by
    what is ``known`` of the record.
    """
    assert asked.study is not None, "only reads for a study come here"
    study = STUDIES.get(state, asked.study)
    assert study is not None, "a study stays, also when it has ended"
    if not is_open(study, asked.time_s) or asked.time_s < study.terms.start_s:
        return "study.not_open", UNCOVERED
    if asked.member != study.member and asked.practitioner == study.researcher:
        return "identity.moved", UNCOVERED
    stricter = [] if known is None else asked.at_holder(known)
    if not all(each.categories <= set(study.terms.categories) for each in (asked, *stricter)):
        return "consent.denied", UNCOVERED
    others = standing_consents(state, patient, asked)
    exclusions = [(name, entry) for name, entry in others if entry.is_exclusion]
    is_in = takes_part(state, asked.study, study, patient) or is_admitted(state, asked.study, study, patient)
    if (permit is None or permit.consent is None) and is_in:
        decisions = [decide(exclusions, each) for each in (asked, *stricter)]
        excluded = next((each for each in decisions if each.reason == "excluded"), None)
        return ("", decisions[0]) if excluded is None else ("consent.denied", excluded)
    # After patients have withdrawn, only a later consent that names this study counts. Attack: a consent for one
    # version of the protocol is used for the next version, which reads more data for other purposes.
    since_ms = max(withdrawn_ms(state, asked.study, patient), study.time_ms if study.version > 1 else -1)
    named = [
        (name, entry)
        for name, entry in others
        if asked.study in entry.provision.studies and entry.time_ms > since_ms and not entry.is_exclusion
    ]
    if permit is None:
        decision = decide([*exclusions, *named], asked, spent_consents(state, named, asked))
    else:
        decision = decide([*exclusions, *(each for each in named if each[0] == permit.consent)], asked)
    if known is not None:
        decision = decide_at_holder(state, [*exclusions, *named], asked, known, decision)
    return decision.code.replace("ok", ""), decision


def case_of(state: StateReader, case: bytes) -> EmergencyEntry:
    """Return the emergency that a permit cites."""
    entry = CASES.get(state, case)
    assert entry is not None, "an emergency that a permit cites exists"
    return entry


# --- What is hidden from delegates ------------------------------------------------------------------------------------
# A delegate reads as the patient, except for what an exclusion hides from them by name. Their grants do not open that
# either. Holders decide so under every protocol version. The ledger decides about the grants from version 4 on.


Exclusions = list[tuple[bytes, ConsentEntry]]
_DELEGATES_PURPOSES = ("FAMRQT", "PATRQT")
"""A delegate may state any purpose. So a record that is hidden for one of these is hidden for all."""


def exclusions_naming(state: StateReader, patient: bytes, did: bytes, time_s: int) -> Exclusions:
    """Return a patient's exclusions whose root names a person, and that have not expired."""
    lines = (line for line in FOR_PRACTITIONER.get(state, patient, did) if line.is_exclusion)
    unexpired = (line.consent for line in lines if line.end_s is None or time_s <= line.end_s)
    return [(consent, entry) for consent in unexpired if (entry := CONSENTS.get(state, consent))]


def exclusions_of_grantor(state: StateReader, grant: ConsentEntry, time_s: int) -> Exclusions:
    """Return the exclusions that limit a grant because they name the delegate who made it.

    After the delegation has ended, only those from before the grant count. Otherwise the exclusion of a former guardian
    would shut out the physicians who got a grant from that guardian.
    """
    if grant.is_exclusion or grant.delegate is None:
        return []
    is_current = grant.delegate in DELEGATES.get(state, grant.patient)
    named = exclusions_naming(state, grant.patient, grant.delegate, time_s)
    return [(consent, entry) for consent, entry in named if is_current or entry.height <= grant.height]


def decide_for_delegate(
    state: StateReader,
    did: bytes,
    record_id: bytes,
    record: RecordEntry,
    purpose: str,
    time_s: int,
    known: RecordFacts | None,
) -> Decision:
    """Decide, as a holder does, about somebody who reads as the patient: only exclusions that name them apply."""
    if did == record.patient or not (exclusions := exclusions_naming(state, record.patient, did, time_s)):
        return OWN
    asked = about_record(state, Request.of_member("", action="read", purpose=purpose, time_s=time_s), record_id, record)
    known = known or replace(load_known(state, record_id, record), marks=marks_in(record.tags))
    return _decide_as_delegate(did, exclusions, asked, known)


def decide_at_holder(
    state: StateReader,
    consents: Sequence[tuple[bytes, ConsentEntry]],
    asked: Request,
    known: RecordFacts | None,
    ledgers: Decision,
) -> Decision:
    """Decide as ``decide_as_holder`` does, without the grants of delegates from whom the record is hidden."""
    grants = sorted((each for _, each in consents if each.delegate and not each.is_exclusion), key=attrgetter("height"))
    exclusions = {each.delegate: exclusions_of_grantor(state, each, asked.time_s) for each in grants if each.delegate}
    asked = _with_excluded_delegates(asked, exclusions, known) if grants else asked
    return decide_as_holder(consents, asked, known, ledgers)


def _with_excluded_delegates(asked: Request, exclusions: dict[bytes, Exclusions], known: RecordFacts | None) -> Request:
    excluded = (
        did for did, own in exclusions.items() if own and _decide_as_delegate(did, own, asked, known) is not OWN
    )
    return replace(asked, excluded_delegates=tuple(excluded))


def _decide_as_delegate(did: bytes, exclusions: Exclusions, asked: Request, known: RecordFacts | None) -> Decision:
    """Decide whether a delegate could read the record of anybody's request."""
    own = replace(asked, practitioner=did, member="", role="", action="read", care_teams=(), study=None)
    requests = [replace(own, purpose=each, asleep_until_ms=0) for each in (asked.purpose, *_DELEGATES_PURPOSES)]
    requests += [stricter for each in requests for stricter in each.at_holder(known)] if known else []
    decisions = (decide(exclusions, each) for each in requests)
    return next((each for each in decisions if each.reason == "excluded"), OWN)


# --- Refused reads ----------------------------------------------------------------------------------------------------
# Too many refused reads would hide everything else in a patient's trail. So recent ones are counted, by requester and
# by member. Only ``node.ledger.execution.quotas`` uses the counts. They are declared here because the specification and
# its tests collect the tables of the state from ``node.ledger.contracts`` and ``caretrace.protocol``.


class Denials(Entry, frozen=True):
    """The number of refusals in one window of block time. Windows are counted from 1970."""

    window: int
    count: int


DENIALS = Table(
    Key("denials").by_id("patient").by_id("asker"),
    Denials,
    "How many reads of a patient's records were refused to one person",
)
MEMBER_DENIALS = Table(
    Key("member-denials").by_id("patient").by_name("member"),
    Denials,
    "How many reads of a patient's records were refused to one member's people",
)
EMERGENCY_DENIALS = Table(
    Key("emergency-denials").by_id("patient").by_id("asker"),
    Denials,
    "How many emergencies about a patient, and reads in them, were refused to one person",
)
MEMBER_EMERGENCY_DENIALS = Table(
    Key("member-emergency-denials").by_id("patient").by_name("member"),
    Denials,
    "How many emergencies about a patient, and reads in them, were refused to one member's people",
)


def load_denials(state: StateReader, key: bytes, window: int) -> int:
    """Return the number of refusals in this window, from a key of any of the four tables.

    All four have the same form.
    """
    entry = DENIALS.get_at(state, key)
    return entry.count if entry is not None and entry.window == window else 0


# --- Lists of records -------------------------------------------------------------------------------------------------
# The trail shows who looked at the list: at most once a day for each practitioner and each operator.


DAY_MS = 24 * 3600 * 1000

LISTED_DAYS = Table(
    Key("listed").by_id("patient").by_id("reader"),
    int,
    "The newest day, counted from 1970, on which a practitioner, or a member by its organisation key, listed records",
)


def is_noted(state: StateReader, patient: bytes, reader: bytes, time_ms: int) -> bool:
    """Tell whether the ledger already has such a note for this day (UTC)."""
    return LISTED_DAYS.get(state, patient, reader) == time_ms // DAY_MS


@rule(NoteListing)
def note_listing(call: Call, state: StateReader) -> Changes:
    """Note that a person looked at the list of a patient's records.

    The service key of the member that showed it signs.
    """
    arguments: NoteListing = call.arguments
    member = acting_member(call, state, position=0, count=1)
    known_patient(state, arguments.patient)
    if arguments.practitioner is not None:
        practitioner = PEOPLE.get(state, arguments.practitioner)
        if not isinstance(practitioner, Practitioner):
            raise ContractError("identity.not_practitioner", "practitioner")
    reader = arguments.practitioner or member.organisation_key
    if is_noted(state, arguments.patient, reader, call.time_ms):
        raise ContractError("access.listed_before", "patient")
    event = RecordsListed(arguments.patient, arguments.practitioner, call.payer)
    return Changes(LISTED_DAYS.put(call.time_ms // DAY_MS, arguments.patient, reader), (event,))
