"""Who signs a transaction, and for whom they may act. Every rule checks this first.

A signer is a public key. It belongs to one of these:

* A member's *service key*, with which its node signs (``acting_member``).
* A member's *officers*, who sign its proposals, votes and changes of keys (``member_signed_by_officers``).
* A person (``signing_person``), who may act for a patient as a delegate or guardian (``acting_patient``).

The *payer* is the member whose quota the transaction uses. A member without roles has been removed. The header of
``people`` explains kept keys, unclaimed patients, guardians and the parties of a key recovery.
"""

from collections.abc import Iterable
from typing import NamedTuple

from caretrace.protocol.access import ReceiveAccess, ReceiveReads
from caretrace.protocol.declaring import Key, StateReader, Table
from caretrace.protocol.members import Officers
from caretrace.protocol.people import RotateKey
from node.ledger.contracts.entries import (
    MEMBER_KEYS,
    MEMBERS,
    PEOPLE,
    MemberEntry,
    Patient,
    Person,
    Practitioner,
    StateEntry,
    latest_successor_or_self,
    load_member,
    moved_practitioner_grant_cutoff_ms,
)
from node.ledger.contracts.rule import ContractError, ExecutionContext

# --- Members and people -----------------------------------------------------------------------------------------------


def acting_member(context: ExecutionContext, state: StateReader, *, position: int, count: int) -> MemberEntry:
    """Return the member that pays for this transaction. Its service key must be the signer at ``position``.

    Raises:
        ContractError: another number of signers than ``count``, another key, or a member that has been removed.
    """
    _require_signers(context, count)
    member = MEMBERS.get(state, context.payer)
    if member is None or context.signers[position] != member.service_key:
        raise ContractError("signers.not_service_key", "signers", position=position + 1)
    return _present(member)


def member_signed_by_officers(context: ExecutionContext, state: StateReader) -> MemberEntry:
    """Return the member that pays for this transaction. Only its officers must have signed.

    Raises:
        ContractError: another number of signers, another key, or a member that has been removed.
    """
    member = MEMBERS.get(state, context.payer)
    if member is None:
        raise ContractError("signers.not_organisation_key", "signers")
    _require_officers(context, member, state)
    return _present(member)


def is_removed(member: str, state: StateReader) -> bool:
    """Tell whether a member has left the network without a successor. People and records may still name it."""
    return active_member_or_successor(member, state) is None


def active_members_or_successors(members: Iterable[str], state: StateReader) -> tuple[str, ...]:
    """Return the current members that act for these members (themselves or successors), each once, in order."""
    return tuple(dict.fromkeys(filter(None, [active_member_or_successor(member, state) for member in members])))


def active_member_or_successor(member: str, state: StateReader) -> str | None:
    """Return the current member that acts for a member: itself or its successor; None if there is none."""
    if load_member(state, member).roles:
        return member
    successor = latest_successor_or_self(member, state)
    return None if successor == member else active_member_or_successor(successor, state)


def _present(member: MemberEntry) -> MemberEntry:
    if not member.roles:
        raise ContractError("member.removed", "payer")
    return member


def _require_signers(context: ExecutionContext, count: int) -> None:
    """Refuse a transaction with more or fewer signatures than it requires."""
    if len(context.signers) != count:
        raise ContractError("signers.count", "signers", takes=count, given=len(context.signers))


def signing_person(
    context: ExecutionContext, state: StateReader, *, count: int = 1
) -> tuple[bytes, Patient | Practitioner]:
    """Return the DID and the person who signed first, of ``count`` signers.

    Raises:
        ContractError: nobody is registered under the key, it has been replaced, or the transaction lacks a login.
    """
    _require_signers(context, count)
    did, person = require_key_owner(context.signers[0], state)
    require_login_iff_hosted_key(context, state, did)
    return did, person


def require_key_owner(signer: bytes, state: StateReader) -> tuple[bytes, Patient | Practitioner]:
    """Return the DID and the person behind a signing key.

    Raises:
        ContractError: nobody is registered under the key, or it has been replaced.
    """
    spoken = load_key_owner(state, signer)
    if spoken is None:
        raise ContractError("identity.unknown", "signers")
    require_current_key(spoken[1], signer)
    return spoken


def require_current_key(person: Patient | Practitioner, key: bytes) -> None:
    """Refuse a key that the person has replaced."""
    if person.signing_key != key:
        raise ContractError("identity.key_replaced", "signers")


def signing_patient(context: ExecutionContext, state: StateReader, *, count: int = 1) -> tuple[bytes, Patient]:
    """Return the DID and the patient who signed first, of ``count`` signers.

    Raises:
        ContractError: the signer is not a patient.
    """
    did, person = signing_person(context, state, count=count)
    if not isinstance(person, Patient):
        raise ContractError("identity.not_patient", "signers")
    return did, person


def signing_practitioner(context: ExecutionContext, state: StateReader) -> tuple[bytes, Practitioner]:
    """Return the DID and the practitioner who signed.

    Raises:
        ContractError: the signer is not a practitioner, or the enrolment is not valid now.
    """
    did, person = signing_person(context, state)
    if not isinstance(person, Practitioner):
        raise ContractError("identity.not_practitioner", "signers")
    if code := enrolment_refusal_code(person, context.time_s, state):
        raise ContractError(code, "signers")
    return did, person


def require_patient(state: StateReader, did: bytes) -> Patient:
    """Return the patient whom a transaction names in its argument ``patient``.

    Raises:
        ContractError: no patient has this DID.
    """
    patient = PEOPLE.get(state, did)
    if not isinstance(patient, Patient):
        raise ContractError("identity.not_patient", "patient")
    return patient


def enrolment_refusal_code(person: Practitioner, time_s: int, state: StateReader) -> str:
    """Return the code of the reason why a practitioner's enrolment is not valid at this block time.

    Empty if it is valid.
    """
    if person.revoked_ms is not None:
        return "identity.revoked"
    if is_removed(person.member, state):
        return "member.removed"
    if time_s > person.valid_until_s:
        return "identity.expired"
    return "identity.not_yet_valid" if time_s < person.valid_from_s else ""


# --- The person for a key ---------------------------------------------------------------------------------------------
# A person's current key may differ from the one in their DID. Replaced keys stay in the table. So no key can be used
# twice, and old signatures still lead to their person.


class ReplacementKeyOwnerEntry(StateEntry, frozen=True):
    """The owner of a signing key that has replaced the key ``previous``."""

    person: bytes
    previous: bytes


KEY_OWNERS = Table(
    Key("speaks").by_id("signing_key"),
    ReplacementKeyOwnerEntry,
    "The person whose signing key this is, or was; a first signing key has no entry",
)


def load_key_owner(state: StateReader, signing_key: bytes) -> tuple[bytes, Person] | None:
    """Return the DID and the person for a current or replaced key. Return None for other keys."""
    did = signing_key
    person = PEOPLE.get(state, did)
    if person is None:
        entry = KEY_OWNERS.get(state, signing_key)
        if entry is None:
            return None
        did = entry.person
        person = PEOPLE.get(state, entry.person)
        assert person is not None, "only registered persons replace keys"
    return did, person


def load_signing_keys(state: StateReader, did: bytes) -> list[bytes]:
    """Return all current and former keys of a DID, the newest first.

    If nobody is registered there, return only the DID.
    """
    person = PEOPLE.get(state, did)
    keys = [person.signing_key if person else did]
    while keys[-1] != did:
        entry = KEY_OWNERS.get(state, keys[-1])
        assert entry is not None, "every key except the first one names the key that it replaced"
        keys.append(entry.previous)
    return keys


# --- Keys that a hospital keeps ---------------------------------------------------------------------------------------
# The first enrolment states whether the hospital keeps the key, and this never changes. So it is certain for every
# transaction of the practitioner.
#
# Attack: a hospital signs with a key that it keeps, and nobody has logged in. So such a key signs only transactions
# that name a login, which the hospital must be able to show, and its owner neither acts for patients nor recovers their
# keys.


KEPT_KEYS = Table(
    Key("key-kept").by_id("person"),
    bool,
    "That a practitioner's hospital keeps their key, or that a patient has none yet",
    default=False,
)
# A reader confirms only reads that named a login. A new key is kept by the same party as the old one.
_WITHOUT_LOGIN = (ReceiveAccess, ReceiveReads, RotateKey)


def is_unclaimed_patient(state: StateReader, did: bytes) -> bool:
    """Tell whether a patient was registered without a key, and has none yet. Then nobody can sign as them."""
    return KEPT_KEYS.get(state, did) and isinstance(PEOPLE.get(state, did), Patient)


def require_login_iff_hosted_key(context: ExecutionContext, state: StateReader, did: bytes) -> None:
    """Check that a person's transaction names a login if, and only if, the hospital keeps the signer's key.

    Raises:
        ContractError: it lacks one, has one that it should not have, or the signer is an unclaimed patient.
    """
    login = getattr(context.arguments, "login", None)
    if not KEPT_KEYS.get(state, did):
        if login is not None:
            raise ContractError("login.not_kept", "login")
    elif is_unclaimed_patient(state, did):
        raise ContractError("identity.unclaimed", "signers")
    elif login is None and not isinstance(context.arguments, _WITHOUT_LOGIN):
        raise ContractError("login.missing", "login" if hasattr(context.arguments, "login") else "signers")


# --- Officers ---------------------------------------------------------------------------------------------------------
# A member begins with one officer: its organisation key. That key stays the member's identity, by which trails are
# found. From protocol version 3 on, a separate entry says who signs.


class SigningOfficersEntry(StateEntry, frozen=True, kw_only=True):
    """A member's officers, since when they sign, and whether a vote appointed them.

    ``next`` are officers that the members have appointed for lost keys. They sign from ``next_ms`` on.
    """

    officers: Officers
    since_ms: int
    by_vote: bool
    next: Officers | None
    next_ms: int

    def at(self, time_ms: int) -> SigningOfficersEntry:
        """Return the entry that applies at a time."""
        if self.next is None or time_ms < self.next_ms:
            return self
        return SigningOfficersEntry(officers=self.next, since_ms=self.next_ms, by_vote=True, next=None, next_ms=0)

    def all_keys(self) -> tuple[bytes, ...]:
        """Return the keys of the officers, and of the next ones."""
        return self.officers.keys + (self.next.keys if self.next else ())


OFFICERS = Table(
    Key("officers").by_name("member"), SigningOfficersEntry, "Who signs for a member, if not its first key"
)


def load_officers(member: MemberEntry, state: StateReader) -> SigningOfficersEntry:
    """Return a member's entry as it is stored. Without one, the organisation key signs alone."""
    stored = OFFICERS.get(state, member.name)
    return stored or SigningOfficersEntry(
        officers=Officers((member.organisation_key,), 1), since_ms=0, by_vote=False, next=None, next_ms=0
    )


def _require_officers(context: ExecutionContext, member: MemberEntry, state: StateReader) -> None:
    """Check that exactly as many officers have signed as the member requires.

    Raises:
        ContractError: another number of signatures, or a signature of somebody else.
    """
    officers = load_officers(member, state).at(context.time_ms).officers
    if len(context.signers) != officers.needed:
        raise ContractError("signers.count", "signers", takes=officers.needed, given=len(context.signers))
    # Attack: one officer signs twice. A transaction with equal signers does not decode.
    if not set(context.signers) <= set(officers.keys):
        raise ContractError("signers.not_organisation_key", "signers")


# --- Delegates --------------------------------------------------------------------------------------------------------


class DelegationEntry(StateEntry, frozen=True, kw_only=True):
    """What a person may do for a patient, until which second, and when this was ended early."""

    # "read" reads as the patient, "consent" grants, excludes and ends either, and "care-team" changes care teams.
    scopes: tuple[str, ...]
    until_s: int
    time_ms: int
    ended_ms: int | None


class PatientAndSigningDelegate(NamedTuple):
    """The patient of a transaction, and the delegate who signed it; None if the patient signed."""

    did: bytes
    patient: Patient
    delegate: bytes | None


DELEGATIONS = Table(
    Key("delegation").by_id("patient").by_id("delegate"), DelegationEntry, "What a delegate may do for a patient"
)
DELEGATES = Table(
    Key("delegates").by_id("patient"),
    tuple[bytes, ...],
    "The DIDs of a patient's delegates; some may have expired",
    default=(),
)
GUARDIANS = Table(
    Key("guardian").by_id("patient").by_id("delegate"),
    tuple[str, ...],
    "The two members that attested a delegate whom a court appointed; the patient chose the others",
    default=(),
)


FORMER_GUARDIANS = Table(
    Key("former-guardian").by_id("patient").by_id("delegate"),
    tuple[str, ...],
    "The members that had attested a guardian whose appointment has ended, from version 5 on",
    default=(),
)


def may_act_for_patient(state: StateReader, patient: bytes, delegate: bytes, scope: str, time_s: int) -> bool:
    """Tell whether a person may do this for a patient at a block time."""
    entry = DELEGATIONS.get(state, patient, delegate)
    if entry is None or entry.ended_ms is not None or time_s > entry.until_s or scope not in entry.scopes:
        return False
    person = PEOPLE.get(state, delegate)
    if not isinstance(person, Practitioner):
        return True
    # Attack: a physician's key is stolen, and the hospital revokes it. The thief still acts for a patient who trusted
    # the physician.
    return not (
        person.revoked_ms
        or is_removed(person.member, state)
        or is_delegation_suspended(state, patient, delegate, entry)
    )


# A patient *activates* a chart that a hospital registered for them without a key. Their own DID, the *account*, then
# becomes its guardian (``node.ledger.views.activations``). ``node/web/js/account.js`` has the same number.
ACTIVATION_END_S = 7_258_162_861
"""2200-01-01T12:21:01Z. A guardianship with this end stands for an activation by letter, also to ``grant_terms``."""


def was_activated_by(state: StateReader, chart: bytes, account: bytes) -> bool:
    """Tell whether an account has activated a chart. That may have ended since."""
    delegation = DELEGATIONS.get(state, chart, account)
    if delegation is None or delegation.until_s != ACTIVATION_END_S:
        return False
    attested_by = GUARDIANS.get(state, chart, account) or FORMER_GUARDIANS.get(state, chart, account)
    # One hospital attests an activation alone, and is then stored as both attesting members.
    return len({*attested_by}) == 1


def is_guardian(state: StateReader, patient: bytes, did: bytes) -> bool:
    """Tell whether hospitals have appointed a person for a patient, and nobody has ended that. It may have expired."""
    return bool(GUARDIANS.get(state, patient, did))


def is_delegation_suspended(state: StateReader, patient: bytes, delegate: bytes, entry: DelegationEntry) -> bool:
    """Tell whether a delegation is suspended until the patient agrees, because the delegate changed hospital.

    A guardian's is not, because the patient may be unable to answer.
    """
    return entry.time_ms <= moved_practitioner_grant_cutoff_ms(state, patient, delegate) and not is_guardian(
        state, patient, delegate
    )


def may_read_as_patient_or_delegate(state: StateReader, patient: bytes, did: bytes, time_s: int) -> bool:
    """Tell whether a person reads a patient's records without a consent: as the patient, or as a delegate."""
    return not KEPT_KEYS.get(state, did) if did == patient else may_act_for_patient(state, patient, did, "read", time_s)


def acting_patient(
    context: ExecutionContext, state: StateReader, patient: bytes | None, scope: str, *, count: int = 1
) -> PatientAndSigningDelegate:
    """Return the patient for whom this transaction acts: the signer, or the ``patient`` that a delegate names.

    Raises:
        ContractError: the signer is not a patient, or may not do this for the named one.
    """
    if patient is None:
        did, signer = signing_patient(context, state, count=count)
        return PatientAndSigningDelegate(did=did, patient=signer, delegate=None)
    did, _ = signing_person(context, state, count=count)
    person = require_patient(state, patient)
    if did == patient:
        raise ContractError("delegation.self", "patient")
    if not may_act_for_patient(state, patient, did, scope, context.time_s):
        raise ContractError("delegation.not_given", "signers", scope=scope)
    return PatientAndSigningDelegate(did=patient, patient=person, delegate=did)


# --- Pending key recoveries -------------------------------------------------------------------------------------------

# A recovery that is not finished this long after its start ends by itself.
RECOVERY_LIFETIME_MS = 30 * 24 * 3600 * 1000


class PendingKeyRecovery(StateEntry, frozen=True, kw_only=True):
    """A pending recovery: the new key, the person who named it first, and when a second person confirmed it."""

    signing_key: bytes
    first: bytes
    started_ms: int
    second: bytes | None
    confirmed_ms: int | None


class KeyRecoveryEntry(StateEntry, frozen=True):
    """The people whom a patient has chosen, and the pending recoveries, or only the confirmed one."""

    parties: tuple[bytes, ...]
    cases: tuple[PendingKeyRecovery, ...]


RECOVERIES = Table(
    Key("recovery").by_id("patient"),
    KeyRecoveryEntry,
    "Who may together give a patient another key, and what is pending",
)
AWAITED_KEYS = Table(
    Key("awaited").by_id("signing_key"), int, "Until when, in milliseconds, a new key may recover a patient"
)


def member_of_key_recovery_desk(state: StateReader, party: bytes) -> str | None:
    """Return the member whose registration desk a recovery party stands for, or its successor; None for a person."""
    owner = None if PEOPLE.get(state, party) else MEMBER_KEYS.get(state, party)
    if owner is None or load_member(state, owner.member).organisation_key != party:
        return None
    return latest_successor_or_self(owner.member, state)


def find_key_recovery_desk(state: StateReader, patient: bytes, member: str) -> bytes | None:
    """Return the party by which a patient lets this member's desk recover their key; None if they do not."""
    entry = RECOVERIES.get(state, patient)
    return (
        next((each for each in entry.parties if member_of_key_recovery_desk(state, each) == member), None)
        if entry
        else None
    )


def is_key_in_recovery(state: StateReader, signing_key: bytes, time_ms: int) -> bool:
    """Tell whether somebody has named this key in a pending recovery."""
    until_ms = AWAITED_KEYS.get(state, signing_key)
    return until_ms is not None and time_ms < until_ms


def is_recovery_confirmed(state: StateReader, patient: bytes, time_ms: int) -> bool:
    """Tell whether a recovery of a patient's key is confirmed. Then the old key cannot grant anything."""
    entry = RECOVERIES.get(state, patient)
    return entry is not None and confirmed_recovery(pending_recoveries(entry, time_ms)) is not None


def pending_recoveries(entry: KeyRecoveryEntry | None, time_ms: int) -> tuple[PendingKeyRecovery, ...]:
    """Return the recoveries that are pending at a block time."""
    recoveries = () if entry is None else entry.cases
    return tuple(recovery for recovery in recoveries if time_ms < recovery.started_ms + RECOVERY_LIFETIME_MS)


def confirmed_recovery(recoveries: tuple[PendingKeyRecovery, ...]) -> PendingKeyRecovery | None:
    """Return the recovery that enough people have confirmed, if there is one."""
    return next((recovery for recovery in recoveries if recovery.confirmed_ms is not None), None)
