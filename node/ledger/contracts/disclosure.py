"""The rule for a disclosure: one transaction that permits and serves a page of records (docs/dev/decisions/reading.md).

Each record gets the decision of a single request. The state keeps no permit, only the counts of limited consents.

The reader and the holder both sign it. ``access`` explains the usual three transactions of a read, and
``node.ledger.views.disclosure`` derives the permits from the block when they are needed.
"""

from functools import partial

from caretrace.protocol.access import (
    GROUNDS_MAX,
    AccessPermitted,
    DiscloseRecords,
    DisclosureGround,
    RecordsDisclosed,
    RequestAccess,
)
from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.access import (
    consent_parties_of_batch,
    decide_request,
    patient_of_record,
    require_same_patient_and_custodian,
)
from node.ledger.contracts.access_decisions import max_decisions_per_transaction, releasing_members
from node.ledger.contracts.entries import ACCESSES, MEMBERS, Person
from node.ledger.contracts.record_classes import AccessDecisionCache
from node.ledger.contracts.record_state import require_record
from node.ledger.contracts.rule import ContractError, ExecutionContext, StateChanges, StateOverlay, rule
from node.ledger.contracts.signers import signing_person

_UNSTORED = bytes(32)
"""The id of each record's permit while it is decided."""


@rule(
    DiscloseRecords,
    checks_consents=consent_parties_of_batch,
    patient_asked_about=lambda call, state: patient_of_record(call.records[0], state),
    in_emergency=lambda call, _: call.case is not None,
    reads=lambda call: len(call.records),
)
def disclose_records(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Let a holder release the keys of records to a reader. From now on, the records count as read.

    If one record is refused, the whole transaction is refused, and the patient's trail shows that record's refusal.
    """
    arguments: DiscloseRecords = context.arguments
    did, person = _require_signers(context, state)
    patient = require_same_patient_and_custodian(arguments.records, state, context.height).patient
    most = max_decisions_per_transaction(state, patient, did, context.payer, context=context)
    if did != patient and len(arguments.records) > most:
        raise ContractError("access.too_many", "records", most=most)
    counts = StateOverlay(state)
    # The positions of the records, by their *ground*: the consent that permits them, and the end of the permit.
    places = dict[tuple[bytes | None, int], list[int]]()
    case = None
    decisions = AccessDecisionCache[AccessPermitted](state, did, patient, context.time_s)
    for place, record in enumerate(arguments.records):
        decide_alone = partial(_decide_record, context, counts, did, person, record)
        try:
            permit = decisions.decide(record, require_record(state, record), decide_alone)
        except ContractError as error:
            error.field = f"records[{place}]" if error.field == "record" else error.field
            raise
        places.setdefault((permit.consent, permit.until_ms), []).append(place)
        case = permit.case
    if len(places) > GROUNDS_MAX:
        raise ContractError("access.too_many", "records", most=GROUNDS_MAX)
    event = RecordsDisclosed(
        patient=patient,
        requester=did,
        member=person.member,
        custodian=arguments.custodian,
        purpose=arguments.purpose,
        case=case,
        records=arguments.records,
        grounds=tuple(DisclosureGround(*ground, tuple(its)) for ground, its in places.items()),
    )
    return StateChanges(counts.writes(), (event,))


def _require_signers(context: ExecutionContext, state: StateReader) -> tuple[bytes, Person]:
    """Return the reader, if the reader's member pays and the holder has signed too."""
    did, person = signing_person(context, state, count=2)
    holder = MEMBERS.get(state, context.arguments.custodian)
    if holder is None or holder.service_key != context.signers[1]:
        raise ContractError("access.not_custodian", "custodian")
    # Attack: a reader names the holder as the payer, and uses up the holder's quotas.
    if context.payer != person.member:
        raise ContractError("access.other_payer", "payer")
    return did, person


def _decide_record(
    context: ExecutionContext, counts: StateOverlay, did: bytes, person: Person, record: bytes
) -> AccessPermitted:
    """Decide as about a request and its serving, and add the use of a limited consent to ``counts``."""
    arguments: DiscloseRecords = context.arguments
    asked = RequestAccess(record, arguments.purpose, arguments.case)
    changes = decide_request(context, counts, did, person, asked, _UNSTORED)
    permit = changes.writes.pop(ACCESSES.key(_UNSTORED))
    (event,) = changes.events
    assert permit is not None, "a permitted request writes its permit"
    assert isinstance(event, AccessPermitted), "a permitted request has this event"
    if arguments.custodian not in releasing_members(counts, ACCESSES.decode(permit), require_record(counts, record)):
        raise ContractError("access.not_custodian", "record")
    counts.apply(changes.writes)
    return event
