"""Responses about patients and practitioners: who they are, who acts for them, and their keys."""

from typing import Literal

from msgspec import UNSET, Struct

from caretrace.answers.fields import Did, Hex, Id, Omittable, Time


class Delegation(Struct, kw_only=True):
    """What somebody may do for a patient, and until when. Members have attested a guardian."""

    delegate: Did
    # Of "read" (her records), "consent" (grant, revoke and exclude) and "care-team" (change her teams).
    scopes: list[str]
    until: Time
    # The members that have attested a guardian; empty for a delegate whom the patient has chosen.
    attested_by: list[str] = []
    # When a guardian was appointed. The patient's earlier exclusions of everybody bind them.
    appointed: Omittable[Time] = UNSET


class PendingRecovery(Struct, kw_only=True):
    """A new key that waits to replace a patient's lost one. Two parties must name it: people, or hospitals' desks."""

    new_key: Hex
    # The first party that has named the key. ``confirmed_by`` is the second, or null until there is one.
    started_by: Did
    confirmed_by: Did | None
    # When the wait after the confirmation is over, in which the old key can object; null before a confirmation.
    finishes: Time | None
    # When the recovery expires, unless it was finished.
    ends: Time
    # The hospital, if its desk is the first party. ``confirming_desk`` is the same for the second.
    desk: Omittable[str] = UNSET
    confirming_desk: Omittable[str] = UNSET


class Recovery(Struct, kw_only=True):
    """Who may recover a patient's key. If all belong to one ``shared_hospital``, they cannot do it.

    ``desk`` is the hospital whose registration desk may do it after an identity check, together with one of the
    ``parties``. If there are none, another hospital's desk confirms.
    """

    # The people whom the patient has chosen. Two parties must name her new key.
    parties: list[Did]
    # Set if all of them belong to this hospital. The ledger lets no single member take over a patient.
    shared_hospital: str | None = None
    under_way: list[PendingRecovery]
    desk: Omittable[str] = UNSET


class Succession(Struct, kw_only=True):
    """A hospital of the patient passes to a successor. The ``status`` is ``proposed`` or ``done``.

    ``time`` is that of the end of the vote, or of the decision. ``excluded``: an exclusion of the patient names the
    successor, or a role there.
    """

    member: str
    successor: str
    status: str
    time: Time
    excluded: bool


class MovedPractitioner(Struct, kw_only=True):
    """Somebody who has changed hospital. These ``consents`` and ``scopes`` wait for the patient's confirmation."""

    practitioner: Did
    # Their former hospital.
    before: str
    member: str
    time: Time
    consents: list[Id]
    scopes: list[str]


class Person(Struct, kw_only=True):
    """A ``patient`` or a ``practitioner``, as ``kind`` says. Each kind has its own optional fields.

    A caller without a relation to a patient gets only the keys, the hospital and the ``custodians``.
    ``successions`` say who takes over from their hospitals. After a merger, ``present_member`` is the successor.
    ``former_dids`` are a practitioner's other DIDs, if any: patients' denials of those apply to this one too.
    """

    did: Did
    kind: str
    member: str
    present_member: str = ""
    signing_key: Hex
    # The public key with which others encrypt to this person.
    sealing_key: Hex
    # Only patients have the fields from here to ``moved_practitioners``. These members have records of hers.
    custodians: Omittable[list[str]] = UNSET
    successions: Omittable[list[Succession]] = UNSET
    delegates: Omittable[list[Delegation]] = UNSET
    # Null if she has chosen nobody to recover her key, and for a hospital's staff and service clients.
    recovery: Omittable[Recovery | None] = UNSET
    # A hospital has registered her without a key, and she has none yet.
    unclaimed: Omittable[bool] = UNSET
    moved_practitioners: Omittable[list[MovedPractitioner]] = UNSET
    # Only practitioners have the fields from here on.
    role: Omittable[str] = UNSET
    # They log in, and their hospital keeps their key.
    kept_by_member: Omittable[bool] = UNSET
    former_dids: Omittable[list[Did]] = UNSET
    valid_from: Omittable[Time] = UNSET
    valid_until: Omittable[Time] = UNSET
    revoked: Omittable[Time | None] = UNSET
    # Of the enrolment: "valid", "revoked", "expired", "not_yet_valid", or "removed" if their member is.
    status: Omittable[str] = UNSET
    name: Omittable[str | None] = UNSET
    # The caller may not learn the name.
    name_withheld: Omittable[bool] = UNSET


class PractitionerPage(Struct, kw_only=True):
    """A page of a member's practitioners, the newest first. ``next`` is ``before`` of the next page."""

    practitioners: list[Person]
    next: Did | None = None


class Physician(Struct, kw_only=True):
    """A physician whom a search by name has found."""

    did: Did
    name: str
    member: str


class Physicians(Struct, kw_only=True):
    """The result of a search by name. With ``limit_reached``, it has only people whose name the caller may know."""

    physicians: list[Physician]
    limit_reached: bool


class PractitionersPatient(Struct, kw_only=True):
    """For which ``purposes`` a patient's consents let a practitioner read, and until when.

    Recent patients also have the time of the ``last`` request, and the end of an open emergency. ``same_person``
    names the other recent charts that this hospital has matched with theirs, and the account of an activated chart.
    """

    patient: Did
    member: str
    # The practitioner may read now, for at least one purpose.
    let_in: bool
    purposes: list[str]
    until: Time | None
    last: Omittable[Time] = UNSET
    emergency_until: Omittable[Time | None] = UNSET
    same_person: Omittable[list[Did]] = UNSET
    access_ended: Omittable[Time] = UNSET
    """When the last consent for the practitioner ended, if they may no longer read."""
    opted_out: Omittable[bool] = UNSET
    """This hospital has an opt-out for the chart, so it may release less than the ledger permits."""


class PatientPage(Struct, kw_only=True):
    """A page of the patients who have named a practitioner. Only the first has the ``recent`` ones."""

    patients: list[PractitionersPatient]
    next: Did | None
    recent: Omittable[list[PractitionersPatient]] = UNSET


class RepresentedPatient(Struct, kw_only=True):
    """What a delegate may do for a patient, and how many ``requests`` wait for their answer.

    ``activated``: it is their own chart at another hospital.
    """

    patient: Did
    member: str
    scopes: list[str]
    until: Time
    attested_by: list[str]
    requests: int
    activated: Omittable[bool] = UNSET


class RepresentedPage(Struct, kw_only=True):
    """A page of the patients for whom somebody may act. ``next`` is ``after`` of the next page."""

    patients: list[RepresentedPatient]
    next: Did | None


class PatientLink(Struct, kw_only=True):
    """An encrypted link to another DID of the patient. ``other`` is that DID, if the patient told this member."""

    link: Id
    time: Time
    other: Did | None
    # The same message, encrypted for each reader.
    sealed: list[Hex]


class PatientLinks(Struct, kw_only=True):
    """A patient's links to their other DIDs."""

    patient: Did
    links: list[PatientLink]


class RecoveryProgress(Struct, kw_only=True):
    """How many ``people`` have confirmed a new key, and from when to when it can replace the lost one.

    ``ways`` says whom the patient has chosen. It is missing until the network supports recovery at a desk. A desk
    counts as one person.
    """

    # The patient has chosen people or a desk for a recovery.
    possible: bool
    people: int
    # These two times are as in ``PendingRecovery``.
    finishes: Time | None
    ends: Time | None
    # As in ``Person``.
    unclaimed: bool = False
    ways: Omittable[list[Literal["desk", "people"]]] = UNSET


class KeyBackup(Struct, kw_only=True):
    """A patient's key, encrypted with one unlock method.

    This node saw the backup added on the kind of device ``made_on``, and last fetched at ``used_s`` on ``used_on``.
    Each is null if the node does not know it.
    """

    # The id by which it is fetched. Only the owner of the passkey or the recovery code can compute it.
    place: Hex
    # The public signing key of the secrets in ``sealed``.
    key: Hex
    # "passkey", or "sheet" for a recovery code.
    kind: str
    made_s: int
    # ``site`` and ``credential`` identify a passkey.
    site: str
    credential: Hex
    sealed: Hex
    made_on: str | None = None
    used_s: int | None = None
    used_on: str | None = None


class OtherBackupCopy(Struct, kw_only=True):
    """The other hospital that keeps a patient's key backups, and whether it has ``confirmed`` this list."""

    member: str
    # The address of its pages, if this node knows it.
    address: str | None
    confirmed: bool


class KeyBackups(Struct, kw_only=True):
    """A patient's key backups, and the hospitals that keep them."""

    # The time of this list. A change names it, as the list that it replaces.
    time_ms: int
    # This is one of the two hospitals that keep them. Only those accept changes.
    kept_here: bool
    # The second hospital that this list names. The next list must name ``next_keeper``.
    keeper: str | None
    next_keeper: str | None
    other_copy: OtherBackupCopy | None
    # The backups.
    boxes: list[KeyBackup]


class GivenNames(Struct, kw_only=True):
    """The names that a patient gives to other people. ``sealed`` is encrypted to her key, or empty."""

    # This is the patient's own hospital, which alone stores the names.
    kept_here: bool
    sealed: bytes


class StaffNames(Struct, kw_only=True):
    """A member's staff list: its name, its contact for patients, and the ``names`` of its people by DID."""

    member: str
    hospital: str
    contact: str
    time: Time | None
    names: dict[str, str]


class MailAddress(Struct, kw_only=True):
    """An e-mail address, and how messages to it are written. ``refused``: the mail server has rejected it."""

    address: str
    language: str
    # Whether messages may name the practitioner, and show the end of another patient's DID.
    names: bool
    refused: bool
    # It was chosen with a key that the person has replaced since.
    by_earlier_key: bool


class MailAddresses(Struct, kw_only=True):
    """A person's ``confirmed`` address, and a ``pending`` one that waits for its code."""

    hospital: str
    # This node sends e-mail, and is that of the person's ``hospital``.
    available: bool
    confirmed: MailAddress | None
    pending: MailAddress | None
