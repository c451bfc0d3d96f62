"""Shows patients and practitioners: their enrolment, delegates and key recoveries, and changes of their hospital.

It also shows the patients of a practitioner or a delegate, whom ``LedgerIndex`` finds. ``contracts.people`` explains
the terms. The state keeps what has expired or moved, so each view works out what is valid at the given time.

* A *succession* is a merger of hospitals. A person's entry keeps the old name as ``member``, and ``present_member`` is
  its last successor. A patient also sees proposed mergers, and whether she has an exclusion for the successor.
* A *move* is a practitioner's change of hospital. It suspends the patient's grants to them by name, and her delegation,
  until she agrees.
* Each member has a *chain* of its practitioners, in which each entry names the previous one. A practitioner stays in
  their first chain for good, and is an *arrival* at later hospitals. So a list joins both, and leaves out who has left.

Example: north enrols Ben, and later south does. He is still in north's chain, but only south's list shows him. Pia had
granted him access by name, so ``list_moved_practitioners`` shows him to her with that consent.
"""

import sys
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import islice

from msgspec import UNSET
from msgspec.structs import replace

from caretrace.answers.people import (
    Delegation,
    MovedPractitioner,
    PendingRecovery,
    Person,
    PractitionersPatient,
    Recovery,
    RecoveryProgress,
    RepresentedPatient,
    Succession,
)
from caretrace.protocol.access import AccessDenied, AccessPermitted, ReadsDecided, RecordsDisclosed, RecordsListed
from caretrace.protocol.consent import ConsentRequested
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.emergency import EmergencyDenied, EmergencyOpened
from caretrace.protocol.members import Succeed
from caretrace.protocol.people import DESK_RECOVERY_SINCE, PatientRegistered
from node.ledger.contracts.entries import (
    ARRIVAL_COUNTS,
    ARRIVALS,
    CONSENTS,
    CUSTODIANS,
    FOR_MEMBER,
    MEMBER_NAMES,
    MOVES,
    NEWEST_PRACTITIONERS,
    PEOPLE,
    PROPOSAL_LIST,
    PROPOSALS,
    SUCCESSORS,
    Patient,
    Practitioner,
    latest_successor_or_self,
    member_and_predecessors,
    successors_of,
)
from node.ledger.contracts.former_dids import load_former_dids
from node.ledger.contracts.people import RECOVERY_WAIT_MS, is_delegate
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.signers import (
    DELEGATES,
    DELEGATIONS,
    GUARDIANS,
    KEPT_KEYS,
    RECOVERIES,
    RECOVERY_LIFETIME_MS,
    PendingKeyRecovery,
    enrolment_refusal_code,
    is_delegation_suspended,
    is_removed,
    is_unclaimed_patient,
    load_key_owner,
    may_act_for_patient,
    member_of_key_recovery_desk,
    pending_recoveries,
)
from node.ledger.views.access import PractitionerChartRights
from node.ledger.views.activations import is_activated_by
from node.ledger.views.consent import list_consent_requests
from node.ledger.views.consent_status import grantees_paused_by_hospital_change
from node.ledger.views.emergency import list_emergencies
from node.ledger.views.ended_access import show_end_of_access
from node.ledger.views.index import LedgerIndex
from node.ledger.views.rendering import (
    LIST_LENGTH_MAX,
    PAGE_LENGTH_MAX,
    format_id,
    format_time_ms,
    format_time_s,
    walk_linked_list,
)
from storage.ledger import Ledger

# --- People, their delegates and their keys ---------------------------------------------------------------------------


def show_person(state: StateReader, did: bytes, time_s: int) -> Person | None:
    """Show the person with this DID, and whether their enrolment is valid now; None if there is none.

    A later key of the person, written as a DID, finds them too, because it signs their transactions.
    """
    speaker = load_key_owner(state, did)
    if speaker is None:
        return None
    did, person = speaker
    shown = Person(
        did=format_id("patient", did),
        kind="patient",
        member=person.member,
        present_member=latest_successor_or_self(person.member, state),
        signing_key=person.signing_key.hex(),
        sealing_key=person.sealing_key.hex(),
    )
    if isinstance(person, Patient):
        shown.custodians = list(
            dict.fromkeys(latest_successor_or_self(name, state) for name in CUSTODIANS.get(state, did))
        )
        shown.successions = _show_successions(state, did, person, time_s)
        shown.delegates = show_delegations(state, did, time_s)
        shown.recovery = _recovery(state, did, time_s)
        shown.unclaimed = is_unclaimed_patient(state, did)
        return shown
    shown.kind = "practitioner"
    shown.role = person.role
    shown.kept_by_member = KEPT_KEYS.get(state, did)
    shown.former_dids = [format_id("practitioner", each) for each in load_former_dids(state, did)] or UNSET
    shown.valid_from = format_time_s(person.valid_from_s)
    shown.valid_until = format_time_s(person.valid_until_s)
    shown.revoked = None if person.revoked_ms is None else format_time_ms(person.revoked_ms)
    shown.status = (enrolment_refusal_code(person, time_s, state) or "identity.valid").partition(".")[2]
    return shown


def show_delegations(state: StateReader, patient: bytes, time_s: int) -> list[Delegation]:
    """Show everybody who may act for a patient now."""
    return [found for each in DELEGATES.get(state, patient) if (found := _delegation(state, patient, each, time_s))]


def _delegation(state: StateReader, patient: bytes, delegate: bytes, time_s: int) -> Delegation | None:
    """Show what somebody may do for a patient now, until when, and who attested a guardian; None if they may not."""
    entry = DELEGATIONS.get(state, patient, delegate)
    # A practitioner whose enrolment was revoked can no longer act for a patient.
    if entry is None or not may_act_for_patient(state, patient, delegate, entry.scopes[0], time_s):
        return None
    attested_by = list(dict.fromkeys(GUARDIANS.get(state, patient, delegate)))
    return Delegation(
        delegate=format_id("delegate", delegate),
        scopes=list(entry.scopes),
        until=format_time_s(entry.until_s),
        attested_by=attested_by,
        appointed=format_time_ms(entry.time_ms) if attested_by else UNSET,
    )


def _recovery(state: StateReader, patient: bytes, time_s: int) -> Recovery | None:
    """Show who may recover a patient's key, and pending recoveries."""
    entry = RECOVERIES.get(state, patient)
    if entry is None:
        return None
    hospitals = {
        latest_successor_or_self(person.member, state) for each in entry.parties if (person := PEOPLE.get(state, each))
    }
    desks = filter(None, (member_of_key_recovery_desk(state, party) for party in entry.parties))
    desk = next((each for each in desks if not is_removed(each, state)), None)
    return Recovery(
        parties=[format_id("party", party) for party in entry.parties if not member_of_key_recovery_desk(state, party)],
        shared_hospital=hospitals.pop() if len(hospitals) == 1 and not desk else None,
        under_way=[_recovery_case(state, case) for case in pending_recoveries(entry, time_s * 1000)],
        desk=desk or UNSET,
    )


def _recovery_case(state: StateReader, recovery: PendingKeyRecovery) -> PendingRecovery:
    finishes_ms = None if recovery.confirmed_ms is None else recovery.confirmed_ms + RECOVERY_WAIT_MS
    return PendingRecovery(
        new_key=recovery.signing_key.hex(),
        started_by=format_id("party", recovery.first),
        confirmed_by=format_id("party", recovery.second),
        finishes=None if finishes_ms is None else format_time_ms(finishes_ms),
        ends=format_time_ms(recovery.started_ms + RECOVERY_LIFETIME_MS),
        desk=member_of_key_recovery_desk(state, recovery.first) or UNSET,
        confirming_desk=(member_of_key_recovery_desk(state, recovery.second) if recovery.second else None) or UNSET,
    )


def show_recovery_progress(state: StateReader, patient: bytes, signing_key: bytes, time_ms: int) -> RecoveryProgress:
    """Show how many people have confirmed a new key of a patient, and when it can replace the lost one."""
    chosen = _recovery(state, patient, time_ms // 1000) or Recovery(parties=[], under_way=[])
    shown = RecoveryProgress(possible=bool(chosen.parties or chosen.desk), people=0, finishes=None, ends=None)
    if case := next((each for each in chosen.under_way if each.new_key == signing_key.hex()), None):
        shown = RecoveryProgress(
            possible=True, people=2 if case.confirmed_by else 1, finishes=case.finishes, ends=case.ends
        )
    if version_in_force(state) >= DESK_RECOVERY_SINCE:
        shown.ways = ["desk"] if chosen.desk else []
        shown.ways += ["people"] if chosen.parties else []
    return shown


def list_practitioners(
    state: StateReader, member: str, time_s: int, limit: int = LIST_LENGTH_MAX, before: bytes | None = None
) -> list[Person]:
    """List a member's practitioners, the newest first, or those enrolled before ``before``."""
    listed = (show_person(state, did, time_s) for did, _ in enrolled_practitioners(state, member, limit, before))
    return [shown for shown in listed if shown is not None]


def count_expiring_enrolments(state: StateReader, member: str, time_s: int, within_s: int) -> int:
    """Count a member's practitioners whose enrolment is valid now and ends soon.

    People whose key the hospital keeps are not counted, because logging in renews their enrolment.
    """
    return sum(
        each.revoked_ms is None and time_s <= each.valid_until_s < time_s + within_s and not KEPT_KEYS.get(state, did)
        for did, each in enrolled_practitioners(state, member, sys.maxsize)
    )


def enrolled_practitioners(
    state: StateReader, member: str, limit: int, before: bytes | None = None
) -> Iterator[tuple[bytes, Practitioner]]:
    """Yield a member's practitioners, also the revoked ones, the newest first."""

    def load(did: bytes) -> Practitioner | None:
        person = PEOPLE.get(state, did)
        assert not isinstance(person, Patient), "the chain holds practitioners only"
        return person

    def is_here(did: bytes) -> bool:
        return (person := load(did)) is not None and person.member in names

    # The people of predecessors follow the member's own.
    names = member_and_predecessors(member, state)
    last = None if before is None else load(before)
    if any(ARRIVAL_COUNTS.get(state, name) for name in names):
        dids = list(dict.fromkeys(did for name in names for did in _ever_enrolled(state, name, load)))
        rest = dids if before is None else dids[dids.index(before) + 1 :]
        return islice(((did, person) for did in rest if is_here(did) and (person := load(did))), limit)
    first = names.index(last.member) if last and last.member in names else 0
    chains = (
        walk_linked_list(
            NEWEST_PRACTITIONERS.get(state, name), load, limit, before if name == names[first] else None, is_here
        )
        for name in names[first:]
    )
    return islice((each for people in chains for each in people), limit)


def _ever_enrolled(state: StateReader, member: str, load: Callable[[bytes], Practitioner | None]) -> Iterator[bytes]:
    """Yield who came to a member from another one, and then its own chain. People stay in their first chain."""
    numbers = reversed(range(ARRIVAL_COUNTS.get(state, member)))
    yield from filter(None, (ARRIVALS.get(state, number, member) for number in numbers))
    yield from (did for did, _ in walk_linked_list(NEWEST_PRACTITIONERS.get(state, member), load))


# --- Moves ------------------------------------------------------------------------------------------------------------


def list_moved_practitioners(state: StateReader, did: bytes, time_s: int) -> list[MovedPractitioner]:
    """List moved practitioners who need a patient's agreement, with their suspended consents and delegations.

    This reads all of the patient's consents, unless no practitioner has ever come to a current member.
    """
    patient = PEOPLE.get(state, did)
    if not isinstance(patient, Patient) or version_in_force(state) < 3 or not _has_anybody_moved(state):
        return []
    waiting: dict[bytes, list[str]] = {}
    consent = patient.newest_consent
    while consent is not None:
        entry = CONSENTS.get(state, consent)
        assert entry is not None, "a patient's list leads to consents that exist"
        for practitioner in grantees_paused_by_hospital_change(state, entry, time_s):
            waiting.setdefault(practitioner, []).append(entry.kind.id(consent))
        consent = entry.previous
    scopes = {
        delegate: delegation.scopes
        for delegate in DELEGATES.get(state, did)
        if is_delegate(state, did, delegate, time_s)
        and (delegation := DELEGATIONS.get(state, did, delegate))
        and is_delegation_suspended(state, did, delegate, delegation)
    }
    return [
        MovedPractitioner(
            practitioner=format_id("practitioner", each),
            before=move.before,
            member=person.member,
            time=format_time_ms(move.time_ms),
            consents=waiting.get(each, []),
            scopes=list(scopes.get(each, ())),
        )
        for each in dict.fromkeys((*waiting, *scopes))
        if (move := MOVES.get(state, each))
        and isinstance(person := PEOPLE.get(state, each), Practitioner)
        and not enrolment_refusal_code(person, time_s, state)
    ]


def _has_anybody_moved(state: StateReader) -> bool:
    return any(
        ARRIVAL_COUNTS.get(state, name)
        for each in MEMBER_NAMES.get(state)
        for name in member_and_predecessors(each, state)
    )


# --- Successions ------------------------------------------------------------------------------------------------------


def _show_successions(state: StateReader, did: bytes, patient: Patient, time_s: int) -> list[Succession]:
    """List the successions of a patient's own hospital and of those with their records, the oldest first."""
    named = (patient.member, *CUSTODIANS.get(state, did))
    hospitals = {each for name in named for each in (name, *successors_of(name, state))}
    done = [(entry.time_ms, name, entry.member, "done") for name in hospitals if (entry := SUCCESSORS.get(state, name))]
    return [
        Succession(
            member=member,
            successor=successor,
            status=status,
            time=format_time_ms(time_ms),
            excluded=(
                any(
                    line.is_exclusion and (line.end_s is None or time_s <= line.end_s)
                    for line in FOR_MEMBER.get(state, did, successor)
                )
            ),
        )
        for time_ms, member, successor, status in sorted([*done, *_proposed(state, hospitals, time_s)])
    ]


def _proposed(state: StateReader, hospitals: set[str], time_s: int) -> Iterator[tuple[int, str, str, str]]:
    for proposal in PROPOSAL_LIST.get(state).open:
        entry = PROPOSALS.get(state, proposal)
        assert entry is not None, "every listed proposal exists"
        change = entry.change
        if isinstance(change, Succeed) and change.name in hospitals and time_s * 1000 <= entry.until_ms:
            yield entry.until_ms, change.name, change.successor, "proposed"


# --- The patients of a practitioner or a delegate ---------------------------------------------------------------------
# Attack: with a consent for everybody at a hospital, each practitioner there could list patients whom they never met.
# So the list has only patients who named the practitioner, and those whose records the practitioner requested.


RECENT_MAX = 20
RECENT_MS = 30 * 24 * 3600 * 1000
PLACES_READ_MAX = 2000
_DEALINGS = (
    AccessPermitted,
    AccessDenied,
    ReadsDecided,
    RecordsDisclosed,
    RecordsListed,
    ConsentRequested,
    EmergencyOpened,
    EmergencyDenied,
)


def page_of_patients[P: (PractitionersPatient, RepresentedPatient)](
    patients: Sequence[bytes], after: bytes, limit: int, show: Callable[[bytes], P | None]
) -> tuple[list[P], str | None]:
    """Return the patients after ``after`` for whom ``show`` returns something, in the given order, and ``next``."""
    shown: list[P] = []
    for patient in patients[bisect_right(patients, after) :]:
        if len(shown) == limit:
            return shown, shown[-1].patient
        found = show(patient)
        if found is not None:
            shown.append(found)
    return shown, None


def show_consenting_patient(
    state: StateReader, did: bytes, practitioner: Practitioner, patient: bytes, time_ms: int
) -> PractitionersPatient | None:
    """Show until when a patient's consents let a practitioner read.

    Return None unless one of them names the practitioner, and the practitioner is enrolled.
    """
    if enrolment_refusal_code(practitioner, time_ms // 1000, state):
        return None
    treatment = PractitionerChartRights(state, did, practitioner, patient, time_ms)
    return _shown(state, patient, treatment) if treatment.is_by_name and treatment.purposes else None


def list_recent_patients(ledger: Ledger, did: bytes, practitioner: Practitioner) -> list[PractitionersPatient]:
    """List the patients whose records a practitioner requested in the last 30 days, the newest first.

    The list has at most 20 patients, and only uses blocks that are stored here.
    """
    state = ledger.state
    time_ms = ledger.head.header.time_ms
    cases = list_emergencies(state, did, time_ms).cases
    emergencies = {case.patient: case.until for case in cases if case.permits}
    recent = []
    for patient, last_ms in islice(_dealt_with(ledger, did, time_ms - RECENT_MS), RECENT_MAX):
        shown = _shown(state, patient, PractitionerChartRights(state, did, practitioner, patient, time_ms))
        shown.last = format_time_ms(last_ms)
        shown.emergency_until = emergencies.get(shown.patient)
        if enrolment_refusal_code(practitioner, time_ms // 1000, state):
            shown = replace(shown, let_in=False, purposes=[], until=None, emergency_until=None)
        elif not shown.let_in:
            shown.access_ended = show_end_of_access(state, did, patient, time_ms)
        recent.append(shown)
    return recent


def _shown(state: StateReader, patient: bytes, treatment: PractitionerChartRights) -> PractitionersPatient:
    until_s = treatment.until_s
    return PractitionersPatient(
        patient=format_id("patient", patient),
        member=_hospital(state, patient),
        let_in=bool(treatment.purposes),
        purposes=treatment.purposes,
        until=None if until_s is None else format_time_s(until_s),
    )


def _hospital(state: StateReader, patient: bytes) -> str:
    person = PEOPLE.get(state, patient)
    assert isinstance(person, Patient), "only patients let others in"
    return person.member


def _dealt_with(ledger: Ledger, did: bytes, from_ms: int) -> Iterator[tuple[bytes, int]]:
    """Yield each patient whose records a practitioner requested, with the time of the last request.

    The newest comes first.
    """
    state = ledger.state
    time_s = ledger.head.header.time_ms // 1000
    heights = range(ledger.history_from, ledger.head.header.height + 1)
    start = heights.start + bisect_left(heights, from_ms, key=lambda height: ledger.header(height).time_ms)
    found: set[bytes] = set()
    places = list(ledger.trail(did, from_height=start))
    for height, index in reversed(places[-PLACES_READ_MAX:]):
        event = ledger.outcome(height, index).events[0]
        # Leave out reads for studies, because these are not the practitioner's patients. People for whom somebody acts
        # have their own list.
        if not isinstance(event, _DEALINGS) or getattr(event, "study", None) or event.patient in found:
            continue
        found.add(event.patient)
        if not may_act_for_patient(state, event.patient, did, "read", time_s):
            yield event.patient, ledger.header(height).time_ms


def show_represented_patient(
    state: StateReader, patient: bytes, delegate: bytes, time_ms: int
) -> RepresentedPatient | None:
    """Show what somebody may do for a patient now, and how many requests wait for their answer; None if nothing."""
    shown = _delegation(state, patient, delegate, time_ms // 1000)
    if shown is None:
        return None
    may_answer = "consent" in shown.scopes
    waiting, _ = list_consent_requests(state, patient, time_ms, before=None, limit=PAGE_LENGTH_MAX, is_open=True)
    return RepresentedPatient(
        patient=format_id("patient", patient),
        member=_hospital(state, patient),
        scopes=shown.scopes,
        until=shown.until,
        attested_by=shown.attested_by,
        requests=len(waiting) if may_answer else 0,
        activated=is_activated_by(state, patient, delegate) or UNSET,
    )


def registration_time_ms(ledger: Ledger, patient: bytes) -> int | None:
    """Return when a patient was registered; None if this node lacks that block. This blocks on the disk."""
    for height, place in ledger.trail(patient, limit=1):
        if any(isinstance(each, PatientRegistered) for each in ledger.outcome(height, place).events):
            return ledger.header(height).time_ms
    return None


def all_patients(ledger: Ledger, after: bytes | None = None) -> Iterator[tuple[bytes, Patient]]:
    """Yield the DID and the entry of every patient of the network, in order. This blocks on the disk."""
    for did in LedgerIndex(ledger).list_patients(after):
        patient = PEOPLE.get(ledger.state, did)
        assert isinstance(patient, Patient), "a patient stays registered"
        yield did, patient
