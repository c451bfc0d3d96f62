"""The rules about records: registration, corrections, copies, releases and erasure.

The ledger never has a record's content. It has a description, with which consents are decided: the *kinds* (categories,
labels and years), with labels only as keyed *tags*. It also has a *commitment* to the content, and a *pointer* to its
ciphertext. docs/spec/contracts/records.md lists every check, and ``record_state`` has what other rules look up.

The *sponsor* is the patient's own hospital, and a record's *custodian* is the member that has registered it. Its
*holders* are the custodian and each member with a copy. A *release* says that a clinician has explained a record to its
patient.

* The sponsor may add to a chart. Another member needs the patient's consent for the action ``correct``. To get a copy,
  any member needs a consent for ``share``.
* A correction (``amend``) is a new record, and the old one stays. Only the newest of these *versions* can be corrected.
  If a version had two corrections, one would hide the other.
* A member is listed as a holder before it gets a copy. So an erasure reaches everybody who may have a key.
* The ledger cannot delete. To *erase* a record, each holder destroys its data key and says so, or names the law by
  which it must retain the record. The request is final. Afterwards only the patient and their delegates may read a
  retained record, and a holder's own staff for a legal claim.

Example: north registers a report, and south gets a copy. The patient asks for its erasure. South confirms that its key
is destroyed. North declares that it must retain the report for ten years, and confirms the destruction after that.
"""

import msgspec
from msgspec.structs import replace

from caretrace.protocol.codes import EMERGENCY_ROLES, RETENTION_BASES, categories_in
from caretrace.protocol.declaring import Key, StateReader, Table, Writes
from caretrace.protocol.erasure_certificate import HOLDERS, Holder, HoldersEntry
from caretrace.protocol.record import (
    REGISTERED_MAX,
    YEAR_MIN,
    AmendRecord,
    AmendRecordOfKinds,
    CopyTakenBack,
    CorrectionRefused,
    CorrectionRequested,
    DestroyedRecord,
    ErasureRequested,
    HoldRecord,
    Kinds,
    LabelsReleased,
    NewRecord,
    RecordAddedAgain,
    RecordAmended,
    RecordDestroyed,
    RecordHeld,
    RecordRegistered,
    RecordReleased,
    RecordRetained,
    RefuseCorrection,
    RegisterRecord,
    RegisterRecordOfKinds,
    RegisterRecords,
    RegisterRepeatingRecords,
    ReleaseLabels,
    ReleaseRecord,
    RepeatingRecord,
    RequestCorrection,
    RequestErasure,
    RetainRecord,
    TakeBackCopy,
    release_preimage,
)
from caretrace.protocol.signatures import SignatureError, verify_signature
from caretrace.protocol.transaction import Transaction, derived_id, joint_ids
from node.ledger.contracts.access_decisions import (
    applicable_consents,
    decide_with_delegate_exclusions,
    exclusions_naming_person,
    max_decisions_per_transaction,
    with_record_facts,
)
from node.ledger.contracts.entries import (
    CUSTODIANS,
    MEMBERS,
    PEOPLE,
    RECORDS,
    Patient,
    Practitioner,
    RecordEntry,
    StateEntry,
    former_hospitals,
    is_member_or_successor,
    latest_successor_or_self,
    load_member,
    member_and_predecessors,
    successors_of,
)
from node.ledger.contracts.policy import PolicyRequest, RecordFacts, day_range, evaluate_consents
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import (
    KINDS,
    PAGED_VERSIONS_MAX,
    VERSIONS_MAX,
    add_pending_erasure,
    facts_from_classification,
    holder_entries_of,
    is_erasure_pending,
    load_holders,
    load_record_facts,
    load_versions,
    members_with_revoked_copy,
    members_with_valid_copy,
    merge_record_facts,
    new_version_writes,
    remove_pending_erasure,
    require_record,
    require_signed_by_custodian,
    serving_members,
    v0_record_classification,
)
from node.ledger.contracts.rule import ConsentParties, ContractError, ExecutionContext, StateChanges, StateOverlay, rule
from node.ledger.contracts.signers import (
    KEPT_KEYS,
    acting_member,
    enrolment_refusal_code,
    is_guardian,
    is_removed,
    load_key_owner,
    may_act_for_patient,
    may_read_as_patient_or_delegate,
    require_patient,
    signing_patient,
    signing_person,
)

# --- Registration, corrections and copies -----------------------------------------------------------------------------
# The ledger has a short public description of each record, never its content.


# The mean Gregorian year: 365.2425 days.
YEAR_SECONDS = 31_556_952
HOLDERS_MAX = 16


def _check_to_register(transaction: Transaction, state: StateReader, _: int) -> ConsentParties | None:
    did = transaction.arguments.patient
    payer = transaction.body.payer
    patient = PEOPLE.get(state, did)
    # The sponsor may add to a patient's chart without a consent.
    if patient is None or is_member_or_successor(payer, patient.member, state):
        return None
    return ConsentParties(patient=did, practitioner=None, member=payer)


class _Description(msgspec.Struct, frozen=True, kw_only=True):
    """The description of a new record, from any form of the transaction."""

    kinds: Kinds
    tags: tuple[bytes, ...]
    commitment: bytes
    pointer: bytes

    @property
    def category(self) -> str:
        """The main category."""
        return self.kinds.categories[0]

    @property
    def year(self) -> int:
        """The year. 0 if it is unknown, or if there are several."""
        return self.kinds.first_year if self.kinds.first_year == self.kinds.last_year else 0


@rule(RegisterRecordOfKinds, checks_consents=_check_to_register)
@rule(RegisterRecord, checks_consents=_check_to_register)
def register_record(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Register a record of a patient, as its custodian.

    The patient's sponsor may do this. Another member needs a consent for the action ``correct`` and the purpose
    treatment. In FHIR, ``correct`` includes adding to a chart.
    """
    arguments: RegisterRecord | RegisterRecordOfKinds = context.arguments
    acting_member(context, state, position=0, count=1)
    description = _stated(context)
    patient = require_patient(state, arguments.patient)
    if not is_member_or_successor(context.payer, patient.member, state) and not _may_add(
        context, state, arguments.patient, description
    ):
        raise ContractError("record.not_permitted", "patient")
    record = derived_id(context.tx_id)
    event = RecordRegistered(record, arguments.patient, context.payer, description.category)
    return StateChanges(_added(context, state, arguments.patient, description, record), (event,))


def max_records_per_transaction(
    state: StateReader, patient: bytes, member: str, *, context: ExecutionContext | None = None
) -> int:
    """Return how many records of a patient a member may register in one transaction.

    Pass ``context`` while executing the transaction.

    For members other than the sponsor, the patient's consents decide about each record.
    """
    person = PEOPLE.get(state, patient)
    if person is None or is_member_or_successor(member, person.member, state):
        return REGISTERED_MAX
    return max(1, min(REGISTERED_MAX, max_decisions_per_transaction(state, patient, None, member, context=context)))


@rule(RegisterRepeatingRecords, checks_consents=_check_to_register, reads=lambda call: len(call.records))
@rule(RegisterRecords, checks_consents=_check_to_register, reads=lambda call: len(call.records))
def register_records(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Register several records of a patient, under the same rules as single records."""
    arguments: RegisterRecords = context.arguments
    acting_member(context, state, position=0, count=1)
    patient = require_patient(state, arguments.patient)
    most = max_records_per_transaction(state, arguments.patient, context.payer, context=context)
    if len(arguments.records) > most:
        raise ContractError("record.too_many", "records", most=most)
    ids = joint_ids(context.signers[0], arguments.salt, len(arguments.records))
    if RECORDS.get(state, ids[0]) is not None:
        raise ContractError("record.salt_used", "salt")
    draft = StateOverlay(state)
    events = list[RecordRegistered]()
    is_sponsor = is_member_or_successor(context.payer, patient.member, state)
    for place, (record, declared) in enumerate(zip(ids, arguments.records, strict=True)):
        description = _stated_kinds(declared, context, f"records[{place}].")
        if not is_sponsor and not _may_add(context, state, arguments.patient, description):
            raise ContractError("record.not_permitted", f"records[{place}]")
        draft.apply(_added(context, draft, arguments.patient, description, record))
        told = (record, arguments.patient, context.payer, description.category)
        if isinstance(declared, RepeatingRecord) and declared.repeats is not None:
            _check_erased(state, declared.repeats, arguments.patient, f"records[{place}].repeats")
            events.append(RecordAddedAgain(*told, declared.repeats))
        else:
            events.append(RecordRegistered(*told))
    return StateChanges(draft.writes(), tuple(events))


def _check_erased(state: StateReader, record: bytes, patient: bytes, field: str) -> None:
    entry = RECORDS.get(state, record)
    if entry is None or entry.patient != patient:
        raise ContractError("record.not_found", field)
    if load_holders(state, record, entry).requested_ms is None:
        raise ContractError("record.not_erased", field)


def _consent_check(transaction: Transaction, state: StateReader, _: int) -> ConsentParties | None:
    """Return whose consents decide whether a member may correct a record or have a copy."""
    record = RECORDS.get(state, transaction.arguments.record)
    payer = transaction.body.payer
    if record is None or is_member_or_successor(payer, record.custodian, state):
        return None
    return ConsentParties(patient=record.patient, practitioner=None, member=payer)


@rule(AmendRecordOfKinds, checks_consents=_consent_check)
@rule(AmendRecord, checks_consents=_consent_check)
def amend_record(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Register a correction of a record's newest version; both stay.

    The custodian of the first version, or of one of the newest 64, may do this. Another member needs a consent for the
    action ``correct`` on this record, for treatment. It then becomes the custodian of the correction.
    """
    arguments: AmendRecord | AmendRecordOfKinds = context.arguments
    acting_member(context, state, position=0, count=1)
    description = _stated(context)
    before = require_record(state, arguments.record)
    versions = load_versions(state, arguments.record)
    # If two corrections of the same version were possible, one would hide the other.
    if versions[-1] != arguments.record:
        raise ContractError("record.amended_before", "record")
    most = PAGED_VERSIONS_MAX if context.version >= 3 else VERSIONS_MAX
    if len(versions) >= most:
        raise ContractError("record.too_many_versions", "record", most=most)
    _check_not_erased(state, arguments.record, before)
    request = with_record_facts(
        state, _member_request(context.payer, "correct", context.time_s), arguments.record, before
    )
    if context.version:
        # Attack: a member that may only correct laboratory results adds something else as a "correction" of one.
        request = request.with_facts(
            merge_record_facts(
                (load_record_facts(state, arguments.record, before), facts_from_classification(description.kinds))
            )
        )
    if not _is_custodian(state, versions, context.payer) and not _is_permitted(state, before.patient, request):
        raise ContractError("record.not_permitted", "record")
    record = derived_id(context.tx_id)
    writes = _added(context, state, before.patient, description, record) | new_version_writes(versions, record)
    event = RecordAmended(record, arguments.record, before.patient, context.payer, description.category)
    return StateChanges(writes, (event,))


@rule(HoldRecord, checks_consents=_consent_check)
def add_record_holder(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Let another member have a copy of a record and its data key, to serve it while the custodian is offline.

    The member needs a consent for the action ``share``, for treatment. From now on, the ledger lists it as a holder,
    even if the copy never arrives. So an erasure reaches every member that may have a key. A copy that
    was taken back or destroyed can be given again.
    """
    arguments: HoldRecord = context.arguments
    acting_member(context, state, position=0, count=1)
    record = require_record(state, arguments.record)
    holders = _check_not_erased(state, arguments.record, record)
    kept = (holder for holder in holder_entries_of(state, holders, context.payer) if holder.destroyed_ms is None)
    # The member's earlier entry: one with a key, which may be a predecessor's, or else its own for a destroyed copy.
    before = next(kept, None) or next((holder for holder in holders.holders if holder.member == context.payer), None)
    is_taken_back = context.payer in members_with_revoked_copy(state, arguments.record, holders)
    if before and before.destroyed_ms is None and not is_taken_back:
        raise ContractError("record.held_before", "record")
    others = tuple(holder for holder in holders.holders if holder is not before)
    if len(others) >= HOLDERS_MAX:
        raise ContractError("record.too_many_holders", "record", most=HOLDERS_MAX)
    if not serving_members(state, holders):
        raise ContractError("record.unservable", "record")
    if not is_copy_permitted(state, context.payer, arguments.record, record, context.time_s):
        raise ContractError("record.not_permitted", "record")
    # A copy that was not destroyed yet keeps its legal basis.
    holder = before if before and is_taken_back else Holder(context.payer)
    writes = HOLDERS.put(HoldersEntry((*others, holder), None, None), arguments.record)
    if is_taken_back:
        writes |= remove_pending_erasure(state, arguments.record, holder.member)
    return StateChanges(writes, (RecordHeld(arguments.record, record.patient, context.payer),))


@rule(ReleaseLabels)
def log_label_key_release(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Record that a patient's hospital, an earlier one, or a custodian gives a member the patient's label key."""
    arguments: ReleaseLabels = context.arguments
    acting_member(context, state, position=0, count=1)
    patient = require_patient(state, arguments.patient)
    with_key = {patient.member, *CUSTODIANS.get(state, arguments.patient), *former_hospitals(state, arguments.patient)}
    if with_key.isdisjoint(member_and_predecessors(context.payer, state)):
        raise ContractError("access.not_custodian", "patient")
    if MEMBERS.get(state, arguments.member) is None or is_removed(arguments.member, state):
        raise ContractError("member.unknown", "member")
    return StateChanges({}, (LabelsReleased(arguments.patient, context.payer, arguments.member),))


def must_destroy_copy(
    state: StateReader,
    member: str,
    record_id: bytes,
    record: RecordEntry,
    time_s: int,
    *,
    facts: RecordFacts | None = None,
) -> bool:
    """Tell a record holder whether it has a copy that the patient has taken back, or no longer permits.

    Before version 3 a member cannot confirm that it destroyed a copy, so it keeps it. The original always stays.
    """
    if version_in_force(state) < 3 or is_member_or_successor(member, record.custodian, state):
        return False
    holders = load_holders(state, record_id, record)
    if member in members_with_revoked_copy(state, record_id, holders):
        return True
    is_copy = holders.requested_ms is None and member in members_with_valid_copy(state, record_id, holders)[1:]
    # A copy that came with a merger stays under the consent for the old hospital.
    names = {
        member,
        *(holder.member for holder in holder_entries_of(state, holders, member) if holder.destroyed_ms is None),
    }
    return is_copy and not any(is_copy_permitted(state, name, record_id, record, time_s, facts=facts) for name in names)


def is_copy_permitted(
    state: StateReader,
    member: str,
    record_id: bytes,
    record: RecordEntry,
    time_s: int,
    *,
    facts: RecordFacts | None = None,
) -> bool:
    """Tell whether a patient permits a member to have a copy.

    The holder that gives the copy decides with all the record's ``facts``.
    """
    version = version_in_force(state)
    wish = replace(
        _member_request(member, "share", time_s), successors=successors_of(member, state) if version >= 3 else ()
    )
    sharing = with_record_facts(state, wish, record_id, record)
    reading = replace(sharing, action="read")
    consents = applicable_consents(state, record.patient, sharing)
    decision = evaluate_consents(consents, sharing)
    if not (
        decision if facts is None else decide_with_delegate_exclusions(state, consents, sharing, facts, decision)
    ).is_permitted:
        return False
    # A member that may not read a record may not have a copy either. Version 0 does not check this.
    # ``facts`` are given only by a holder, which applies the check in every version.
    if facts:
        readings = reading.at_holder(facts)
    elif version:
        readings = [reading]
    else:
        readings = []
    return all(evaluate_consents(consents, each).reason != "excluded" for each in readings)


def _member_request(member: str, action: str, time_s: int) -> PolicyRequest:
    """Return a member's own request for the policy, without a record."""
    return PolicyRequest.of_member(member, action=action, purpose="TREAT", time_s=time_s)


def _may_add(context: ExecutionContext, state: StateReader, patient: bytes, description: _Description) -> bool:
    wish = _member_request(context.payer, "correct", context.time_s)
    request = replace(wish, category=description.category, tags=description.tags, days=day_range(description.year))
    return _is_permitted(
        state, patient, request.with_facts(facts_from_classification(description.kinds)) if context.version else request
    )


def _is_permitted(state: StateReader, patient: bytes, request: PolicyRequest) -> bool:
    return evaluate_consents(applicable_consents(state, patient, request), request).is_permitted


def _is_custodian(state: StateReader, versions: tuple[bytes, ...], member: str) -> bool:
    # Attack: a stranger's corrections make every validator read thousands of versions before it refuses them.
    entries = (RECORDS.get(state, version) for version in (versions[0], *versions[-VERSIONS_MAX:]))
    custodians = (entry.custodian for entry in entries if entry is not None)
    return any(is_member_or_successor(member, custodian, state) for custodian in custodians)


def _check_not_erased(state: StateReader, record: bytes, entry: RecordEntry) -> HoldersEntry:
    holders = load_holders(state, record, entry)
    if holders.requested_ms is not None:
        raise ContractError("record.erased", "record")
    return holders


def _stated(context: ExecutionContext) -> _Description:
    """Return the description of a new record in a transaction.

    Raises:
        ContractError: a category is unknown, or a year is impossible.
    """
    declared: RegisterRecord | AmendRecord | RegisterRecordOfKinds | AmendRecordOfKinds = context.arguments
    if not isinstance(declared, RegisterRecord | AmendRecord):
        return _stated_kinds(declared, context)
    _check_stated({"category": declared.category}, {"year": declared.year}, context)
    return _Description(
        kinds=v0_record_classification(declared.category, declared.tags, declared.year),
        tags=declared.tags,
        commitment=declared.commitment,
        pointer=declared.pointer,
    )


def _stated_kinds(
    declared: RegisterRecordOfKinds | AmendRecordOfKinds | NewRecord, context: ExecutionContext, where: str = ""
) -> _Description:
    """Return the description of a new record that states its kinds. ``where`` is the prefix of the argument names."""
    kinds = declared.kinds
    categories = {f"{where}kinds.categories[{place}]": category for place, category in enumerate(kinds.categories)}
    years = {f"{where}kinds.first_year": kinds.first_year, f"{where}kinds.last_year": kinds.last_year}
    _check_stated(categories, years, context)
    return _Description(kinds=kinds, tags=declared.tags, commitment=declared.commitment, pointer=declared.pointer)


def _check_stated(categories: dict[str, str], years: dict[str, int], context: ExecutionContext) -> None:
    """Check the stated categories and years."""
    known = categories_in(context.version)
    for field, category in categories.items():
        if category not in known:
            raise ContractError("category.unknown", field)
    # The year comes from mean years, so it may be a day off at New Year. Records with a date slightly in the future are
    # accepted with the next year.
    earliest = YEAR_MIN
    latest = 1971 + context.time_s // YEAR_SECONDS
    for field, year in years.items():
        if year and not earliest <= year <= latest:
            raise ContractError("record.year_implausible", field, earliest=earliest, latest=latest)
        earliest = max(earliest, year)


def _added(
    context: ExecutionContext, state: StateReader, did: bytes, description: _Description, record: bytes
) -> Writes:
    """Return the writes that make the transaction's member the custodian of a new record of a patient."""
    patient = PEOPLE.get(state, did)
    assert isinstance(patient, Patient), "only patients have records"
    entry = RecordEntry(
        patient=did,
        custodian=context.payer,
        category=description.category,
        tags=description.tags,
        year=description.year,
        commitment=description.commitment,
        pointer=description.pointer,
        height=context.height,
        time_ms=context.time_ms,
        previous=patient.newest_record,
    )
    newest = replace(patient, newest_record=record)
    writes = RECORDS.put(entry, record) | PEOPLE.put(newest, did)
    if description.kinds != v0_record_classification(entry.category, entry.tags, entry.year):
        writes |= KINDS.put(description.kinds, record)
    custodians = CUSTODIANS.get(state, did)
    if context.payer not in custodians:
        writes |= CUSTODIANS.put((*custodians, context.payer), did)
    return writes


# --- Corrections that patients ask for --------------------------------------------------------------------------------
# The custodian refuses, or corrects the record. A correction is an ordinary new version, which also answers the
# request.


class CorrectionRequestEntry(StateEntry, frozen=True, kw_only=True):
    """The newest request to correct a record: the delegate, if any, the time, the transaction, and the refusal."""

    delegate: bytes | None
    time_ms: int
    transaction: bytes
    ended_ms: int | None
    refusal: bytes | None


CORRECTIONS = Table(
    Key("correction").by_id("record"), CorrectionRequestEntry, "The newest request of a patient to correct a record"
)
CORRECTION_COUNTS = Table(
    Key("correction-count").by_id("subject"),
    int,
    "How many records a patient, or a custodian by its organisation key, has with a request for correction",
    default=0,
)
CORRECTION_PLACES = Table(
    Key("correction-place").by_id("subject").by_number("number"),
    bytes,
    "The id of such a record, counted from 0",
)


def next_record_version(state: StateReader, record: bytes) -> bytes | None:
    """Return the next version of a record. Return None if it is the newest."""
    versions = load_versions(state, record)
    return next(iter(versions[versions.index(record) + 1 :]), None)


def is_correction_pending(state: StateReader, record: bytes, entry: CorrectionRequestEntry) -> bool:
    """Tell whether a correction request still waits for the custodian's answer."""
    return entry.refusal is None and next_record_version(state, record) is None


@rule(RequestCorrection)
def request_correction(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Ask the custodian to correct the newest version of a record: the patient signs, or a delegate who may read."""
    arguments: RequestCorrection = context.arguments
    did, _ = signing_person(context, state)
    record = require_record(state, arguments.record)
    if not may_read_as_patient_or_delegate(state, record.patient, did, context.time_s):
        raise ContractError("record.not_yours", "record")
    if load_holders(state, arguments.record, record).requested_ms is not None:
        raise ContractError("record.erased", "record")
    if next_record_version(state, arguments.record) is not None:
        raise ContractError("record.amended_before", "record")
    if is_removed(record.custodian, state):
        raise ContractError("record.unservable", "record", custodian=record.custodian)
    before = CORRECTIONS.get(state, arguments.record)
    if before is not None and before.refusal is None:
        raise ContractError("correction.pending", "record")
    delegate = None if did == record.patient else did
    entry = CorrectionRequestEntry(
        delegate=delegate, time_ms=context.time_ms, transaction=context.tx_id, ended_ms=None, refusal=None
    )
    writes = CORRECTIONS.put(entry, arguments.record)
    if before is None:
        writes |= _with_correction_request(state, arguments.record, record.patient, record.custodian)
    return StateChanges(writes, (CorrectionRequested(arguments.record, record.patient, delegate, record.custodian),))


def _with_correction_request(state: StateReader, record: bytes, patient: bytes, custodian: str) -> Writes:
    member = load_member(state, latest_successor_or_self(custodian, state))
    writes: Writes = {}
    for subject in (patient, member.organisation_key):
        number = CORRECTION_COUNTS.get(state, subject)
        writes |= CORRECTION_PLACES.put(record, subject, number) | CORRECTION_COUNTS.put(number + 1, subject)
    return writes


@rule(RefuseCorrection)
def refuse_correction(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Refuse a correction that a patient has asked for: the custodian's service key signs."""
    arguments: RefuseCorrection = context.arguments
    record = require_signed_by_custodian(context, state, arguments.record)
    entry = CORRECTIONS.get(state, arguments.record)
    if entry is None or not is_correction_pending(state, arguments.record, entry):
        raise ContractError("correction.not_found", "record")
    refused = replace(entry, ended_ms=context.time_ms, refusal=context.tx_id)
    event = CorrectionRefused(arguments.record, record.patient, context.payer)
    return StateChanges(CORRECTIONS.put(refused, arguments.record), (event,))


# --- Releases ---------------------------------------------------------------------------------------------------------
# A clinician releases a record to its patient after explaining it.


RELEASES = Table(Key("released").by_id("record"), bytes, "The clinician who released a record to its patient")


def clinician_by_key(state: StateReader, member: str, signing_key: bytes, time_s: int) -> bytes | None:
    """Return the DID of a member's physician, nurse, midwife or paramedic by their current key; None for all others.

    Keys that the hospital keeps do not count, because the hospital itself could sign with them.
    """
    did, person = load_key_owner(state, signing_key) or (b"", None)
    is_clinician = (
        isinstance(person, Practitioner)
        and person.signing_key == signing_key
        and is_member_or_successor(member, person.member, state)
        and person.role in EMERGENCY_ROLES
        and not enrolment_refusal_code(person, time_s, state)
        and not KEPT_KEYS.get(state, did)
    )
    return did if is_clinician else None


@rule(ReleaseRecord)
def release_to_patient(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Record that a clinician of the custodian released a record to its patient. The custodian's service key signs."""
    arguments: ReleaseRecord = context.arguments
    record = require_signed_by_custodian(context, state, arguments.record)
    if RELEASES.get(state, arguments.record) is not None:
        raise ContractError("release.known", "record")
    clinician = clinician_by_key(state, context.payer, arguments.signing_key, context.time_s)
    if clinician is None:
        raise ContractError("release.not_permitted", "signing_key")
    try:
        verify_signature(
            arguments.signing_key, release_preimage(context.chain_id, arguments.record), arguments.signature
        )
    except SignatureError:
        raise ContractError("release.not_signed", "signature") from None
    event = RecordReleased(arguments.record, record.patient, clinician, context.payer)
    return StateChanges(RELEASES.put(clinician, arguments.record), (event,))


# --- Erasure ----------------------------------------------------------------------------------------------------------
# The patient asks, and each holder destroys its data key, or names the law that requires it to keep the record. Copies
# that people made earlier are not erased. The record's trail shows who read it.


@rule(RequestErasure)
def request_erasure(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Ask every holder of a record to destroy its data key. From now on, nobody is served the record."""
    arguments: RequestErasure = context.arguments
    did, _ = signing_person(context, state) if context.version >= 5 else signing_patient(context, state)
    record, holders = _held(state, arguments.record)
    if record.patient != did:
        _check_erasing_guardian(context, state, record.patient, did)
    if holders.requested_ms is not None:
        raise ContractError("record.erased", "record")
    request = replace(holders, requested_ms=context.time_ms, transaction=context.tx_id)
    writes = HOLDERS.put(request, arguments.record)
    members = tuple(holder.member for holder in holders.holders if holder.destroyed_ms is None)
    for member in members:
        if not is_erasure_pending(state, arguments.record, member):
            writes |= add_pending_erasure(state, arguments.record, member)
    return StateChanges(writes, (ErasureRequested(arguments.record, record.patient, members),))


def _check_erasing_guardian(context: ExecutionContext, state: StateReader, patient: bytes, did: bytes) -> None:
    """From version 5 on, a guardian who decides about consents may ask for an erasure. Other delegates may not."""
    if (
        context.version < 5
        or not is_guardian(state, patient, did)
        or not may_act_for_patient(state, patient, did, "consent", context.time_s)
    ):
        raise ContractError("record.not_yours", "record")
    # Attack: a guardian destroys what the patient hides from them.
    if exclusions_naming_person(state, patient, did, context.time_s):
        raise ContractError("consent.binds_delegate", "record")


@rule(TakeBackCopy)
def request_copy_destruction(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Ask one member to destroy its copy of a record. From now on, that member serves the record to nobody."""
    arguments: TakeBackCopy = context.arguments
    did, _ = signing_person(context, state)
    record, holders = _held(state, arguments.record)
    if did != record.patient and not may_act_for_patient(state, record.patient, did, "consent", context.time_s):
        raise ContractError("record.not_yours", "record")
    if holders.requested_ms is not None:
        raise ContractError("record.erased", "record")
    member = latest_successor_or_self(arguments.member, state)
    if member in members_with_revoked_copy(state, arguments.record, holders):
        raise ContractError("record.taken_back_before", "member")
    keeping = members_with_valid_copy(state, arguments.record, holders)
    if member not in keeping:
        raise ContractError("record.no_copy", "member")
    if is_member_or_successor(member, record.custodian, state) or len(keeping) == 1:
        raise ContractError("record.original", "member")
    event = CopyTakenBack(arguments.record, record.patient, member, None if did == record.patient else did)
    writes: Writes = {}
    for holder in holder_entries_of(state, holders, member):
        if holder.destroyed_ms is None and not is_erasure_pending(state, arguments.record, holder.member):
            writes |= add_pending_erasure(state, arguments.record, holder.member)
    return StateChanges(writes, (event,))


@rule(DestroyedRecord)
def confirm_key_destroyed(context: ExecutionContext, state: StateReader) -> StateChanges:
    """State that the signing member no longer has a data key of a record that its patient wants erased.

    From version 3 on, a member may also state this of any copy, for example after the patient has revoked the consent.
    """
    arguments: DestroyedRecord = context.arguments
    acting_member(context, state, position=0, count=1)
    record, holders = _held(state, arguments.record)
    own = _answering_for(context, holders, state)
    due = [member for member in own if is_erasure_pending(state, arguments.record, member)]
    # After a merger, a member may have to erase one copy, and keep the original or another copy.
    answering = due if due and holders.requested_ms is None else own
    # Without a request for erasure, only a copy may be destroyed, never the original.
    if holders.requested_ms is None and (context.version < 3 or record.custodian in answering):
        raise ContractError("record.not_to_erase", "record")
    gone = [Holder(member, destroyed_ms=context.time_ms, transaction=context.tx_id) for member in answering]
    writes = _answered(arguments.record, holders, gone)
    for member in due:
        writes |= remove_pending_erasure(state, arguments.record, member)
    return StateChanges(writes, (RecordDestroyed(arguments.record, record.patient, context.payer),))


@rule(RetainRecord)
def declare_retention(context: ExecutionContext, state: StateReader) -> StateChanges:
    """State the law that requires the signing member to keep a record, and until when.

    This is possible before a request too.
    """
    arguments: RetainRecord = context.arguments
    acting_member(context, state, position=0, count=1)
    if arguments.basis not in RETENTION_BASES:
        raise ContractError("retention.basis_unknown", "basis")
    if arguments.until_s < context.time_s:
        raise ContractError("retention.period_over", "until_s")
    record, holders = _held(state, arguments.record)
    own = _answering_for(context, holders, state)
    if arguments.basis == "legal-claims" and context.payer not in own:
        # A claim lets the holder's own people read. A successor gets this right by its own transaction, never by the
        # merger.
        others = tuple(holder for holder in holders.holders if holder.member != context.payer)
        holders = replace(holders, holders=(*others, Holder(context.payer)))
        own = [*own, context.payer]
    kept = [Holder(member, arguments.basis, arguments.until_s, None, context.tx_id) for member in own]
    event = RecordRetained(arguments.record, record.patient, context.payer, arguments.basis, arguments.until_s)
    return StateChanges(_answered(arguments.record, holders, kept), (event,))


def _held(state: StateReader, record: bytes) -> tuple[RecordEntry, HoldersEntry]:
    entry = require_record(state, record)
    return entry, load_holders(state, record, entry)


def _answering_for(context: ExecutionContext, holders: HoldersEntry, state: StateReader) -> list[str]:
    """Return the names under which the signing member still has a key: its own, and those of its predecessors."""
    own = holder_entries_of(state, holders, context.payer)
    if not own:
        raise ContractError("record.not_holder", "record")
    names = [holder.member for holder in own if holder.destroyed_ms is None]
    if not names:
        raise ContractError("record.destroyed_before", "record")
    return names


def _answered(record: bytes, holders: HoldersEntry, answers: list[Holder]) -> Writes:
    by_name = {answer.member: answer for answer in answers}
    after = tuple(by_name.get(holder.member, holder) for holder in holders.holders)
    return HOLDERS.put(replace(holders, holders=after), record)
