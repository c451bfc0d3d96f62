"""Responses about a hospital's patient index: MRNs ("numbers"), names, and unclaimed charts ("files")."""

from typing import Literal

import msgspec
from msgspec import UNSET, Struct

from caretrace.answers.fields import Did, Id, Omittable, Time
from caretrace.answers.record import PatientChange, UnreadableRecord
from caretrace.answers.trail import ActorNames


class NumberComparison(Struct, kw_only=True):
    """How the MRNs in an imported file compare with the known ones. The ``ignored`` ones identify nobody here."""

    patient: Did
    # "known"; "first" if no MRN of the patient was known; "unfamiliar" if only other ones were.
    standing: str
    ignored: Omittable[list[str]] = UNSET
    # The MRNs as they were compared, if that is not as they were sent.
    numbers: Omittable[list[str]] = UNSET
    changes: Omittable[list[PatientChange]] = UNSET


class MatchingPatient(Struct, kw_only=True):
    """The patient who matches the names and birth dates in an imported file."""

    patient: Did
    changes: Omittable[list[PatientChange]] = UNSET


MergeRelation = Literal["replaced-by", "replaces", "seealso"]


class MergedPatient(Struct, frozen=True, kw_only=True):
    """The ``id`` of another chart of the same person at this member, and its ``type`` in FHIR's ``Patient.link``."""

    id: str
    type: MergeRelation


class PatientIdentifiers(Struct, kw_only=True):
    """A patient's DID, their ``id`` in this member's FHIR server, and their MRNs.

    ``shown_did`` is the DID that the patient of an unclaimed chart has shown here: that of another hospital's chart.
    Programs also learn whether the chart ``is_matched`` with any other.
    """

    patient: Did
    id: str
    numbers: list[str]
    shown_did: Omittable[Did] = UNSET
    is_matched: Omittable[bool] = UNSET
    merged: Omittable[list[MergedPatient]] = UNSET


class NumberMove(Struct, kw_only=True):
    """An MRN was moved from one patient to another."""

    from_: Did = msgspec.field(name="from")
    to: Did
    time: Time
    by: str
    reason: str


class NumberHistory(Struct, kw_only=True):
    """Whose MRN this is, and how it was moved between patients."""

    number: str
    patient: Did
    moves: list[NumberMove]


class MovedRecord(Struct, kw_only=True):
    """A record of the wrong patient, and the one that replaces it for the right patient."""

    from_: Id = msgspec.field(name="from")
    to: Id


class MoveProgress(Struct, kw_only=True):
    """What has moved to the right patient. Repeat the request while records are ``left``."""

    patient: Did
    numbers: list[str]
    # The MRNs that stay with the patients from whom the records move.
    kept_numbers: list[str]
    moved: list[MovedRecord]
    refused: list[UnreadableRecord]
    left: list[Id]
    # The records of which the node cannot tell whose they are. A person must decide.
    undecided: list[Id]


class PatientMatch(Struct, kw_only=True):
    """A patient as a hospital knows them. ``exact``: an exact match, not a fuzzy one."""

    patient: Did | None
    member: str
    name: str | None
    birth_date: str | None
    number: str | None
    address: str | None
    exact: bool
    sex: Omittable[str] = UNSET
    held: Omittable[bool] = UNSET
    """In a search by MRN: the EHR has reported another person under it."""
    death: Omittable[str] = UNSET
    """In a search by the hospital's desk, officer or operator: the day of death; empty if the day is unknown."""
    protected: Omittable[bool] = UNSET
    """In such a search: the EHR protects the patient."""
    restrictions: Omittable[list[str]] = UNSET
    """In such a search: ``opt-out`` for one at the desk or in the EHR, and ``protection`` for any other of the EHR."""
    identified_as: Omittable[str] = UNSET
    """In such a search: the name is a placeholder, and the chart is merged with that of this MRN."""
    merged_with: Omittable[list[str]] = UNSET
    """In a search: the MRNs of the other results that this hospital has merged with this one. They are one person.

    The only result has the MRNs of all charts that are merged with it.
    """


class PatientList(Struct, kw_only=True):
    """A page of a hospital's own patients. ``next`` is ``after`` of the next page."""

    patients: list[PatientMatch]
    next: Did | None


class PatientDeath(Struct, kw_only=True):
    """The hospital ``member`` has recorded that a patient has died. ``day`` may be only a year or a month."""

    patient: Did
    member: str
    day: str | None


class PatientContact(Struct):
    """A telephone number of the patient, or with a ``relationship`` one of their next of kin."""

    phone: str
    name: str
    relationship: str


class MergedRegistration(Struct, kw_only=True):
    """An MRN that this hospital has merged with the patient's, and its ``name`` if it has a chart of its own."""

    number: str
    name: str | None


class PatientMatches(Struct, kw_only=True):
    """The patients that were found, and the hospitals that did not answer. The rest comes with the details."""

    patients: list[PatientMatch]
    unanswered: list[str]
    deaths: Omittable[list[PatientDeath]] = UNSET
    contacts: Omittable[list[PatientContact]] = UNSET
    merged: Omittable[list[MergedRegistration]] = UNSET
    visit_ended: Omittable[str] = UNSET
    """The day on which the one patient's last visit ended, if it no longer lets the clinician read."""
    cannot_answer: Omittable[bool] = UNSET
    """Neither that patient nor a guardian has a key with which to answer a request for a consent."""
    access_ended: Omittable[Time] = UNSET
    """When the last consent for the asking clinician ended, if they may no longer read."""
    opted_out: Omittable[bool] = UNSET
    """The clinician may not read, and their own hospital has an opt-out for the chart."""


class ForgottenName(Struct, kw_only=True):
    """A patient's name is removed, and with ``mail`` an e-mail address too.

    ``kept_by`` are the other members that keep the request. Unless ``searches_done``, the node is still erasing the
    patient from the search log. ``also_ask`` are the hospitals that may have the name, from a search or a match.
    """

    patient: Did | None
    numbers: list[str]
    mail: bool
    kept_by: list[str] = []
    searches_done: bool = True
    also_ask: list[str] = []


class PatientSearchNote(ActorNames, kw_only=True):
    """A search log entry: who has searched for a patient, what they typed, and whom they ``found``."""

    time: Time
    actor: str
    member: str
    number: str
    name: str
    birth_date: str
    # The DID that was looked up, instead of an MRN or a name.
    patient: str
    # It was an emergency, and all hospitals were asked.
    everywhere: bool
    # This hospital's MRNs of the patients who were shown; DIDs for those of other hospitals.
    found: list[str]
    # The patient was forgotten, and what was typed about them is removed.
    forgotten: bool = False


class PatientSearchNotes(Struct, kw_only=True):
    """Searches, the newest first. ``damaged`` counts the log entries that cannot be read."""

    searches: list[PatientSearchNote]
    damaged: int
    more: bool


class FileRegistration(Struct, kw_only=True):
    """The patient with some MRNs. An ``unclaimed`` chart has no key yet."""

    patient: Did
    new: bool
    unclaimed: bool


class IdentityCheckNote(Struct, kw_only=True):
    """Who has checked that a ``key`` is the patient's or their guardian's, and by what evidence."""

    key: Did
    # "photo-id", "birth-certificate", "court-order", "signed-form", "known-to-staff" or "other".
    evidence: str
    by: str
    time: Time


class ConfirmedGuardian(Struct, kw_only=True):
    """A parent or guardian. They have a ``name`` if they are a patient of this hospital."""

    guardian: Did
    name: str | None
    until: Time


class PatientFile(Struct, kw_only=True):
    """Whether a chart is unclaimed, and what its claim needs. Only an unclaimed one names its patient."""

    patient: Did
    name: str | None
    birth_date: str | None
    number: str | None
    unclaimed: bool
    # The block in which the patient has claimed the chart; null if she has not.
    claimed_height: int | None
    # Another member knows the unclaimed patient too, so a claim needs two members.
    second_member_needed: bool
    # The patient has objected here to a chart without a key, or has closed this chart or a linked one.
    objected: bool
    checks: list[IdentityCheckNote]
    pages: str | None = None
    """The address of the pages on which patients claim a chart, for the letter. It is null after a death."""
    # This hospital's desk may help to replace her lost key.
    desk_recovery: Omittable[bool] = UNSET
    # New keys of the patient, in pending recoveries, that this hospital's desk may confirm.
    keys_to_confirm: Omittable[list[Did]] = UNSET
    accounts_to_recover: Omittable[list[Did]] = UNSET
    """The same person's matched charts that have ``keys_to_confirm``."""
    no_new_files: str | None = None
    """The code with which this member refuses every new chart without a key, such as that of this patient's child."""
    private_from_age: int | None = None
    """From this age on, this member closes a child's sensitive records to guardians."""
    guardians: Omittable[list[ConfirmedGuardian]] = UNSET
    """The current guardians whom this member has confirmed."""
    death: Omittable[str] = UNSET
    """The day of the patient's death; empty if the day is unknown."""
    protected: Omittable[bool] = UNSET
    """The EHR protects the patient."""
    restrictions: Omittable[list[str]] = UNSET
    """``opt-out`` for one at the desk or in the EHR, and ``protection`` for any other of the EHR."""
    other_charts_at: Omittable[list[str]] = UNSET
    """The hospitals of the person's matched charts, which a guardianship for this one does not cover."""


class NewIdentityCheck(Struct, kw_only=True):
    """The check of a patient's identity is recorded."""

    patient: Did
    by: str
    time: Time


class ObjectionStatus(Struct, kw_only=True):
    """Whether the patient with an MRN has ``objected`` to a chart without a key, and their chart, if any."""

    number: str
    objected: bool
    known: bool
    patient: Did | None
    unclaimed: bool
    closed: bool = False
    """The objection closes an existing chart."""
    kept_by: list[str] = []
    """The other members that keep this change, so that a restoration does not undo it."""
    other_charts_at: Omittable[list[str]] = UNSET
    """The other hospitals with a matched chart. There, an opt-out stops only other hospitals' treatments."""
    still_closed_by: Omittable[list[str]] = UNSET
    """After a withdrawal: the MRNs of merged charts whose own objection or protection closes this chart."""
    ended_sources: Omittable[list[str]] = UNSET
    """After a withdrawal: the opt-outs of the EHR that it has ended."""


class ObjectionNote(Struct, kw_only=True):
    """The MRN of a patient who wants no chart without a key, and who has recorded that."""

    number: str
    by: str
    time: Time
    source: Omittable[str] = UNSET
    """Where the EHR has this opt-out, such as ``Consent/17``."""


class ObjectionNotes(Struct, kw_only=True):
    """The objections, the newest first."""

    objections: list[ObjectionNote]


class Freeze(Struct, kw_only=True):
    """A frozen chart. Only the ``member`` that froze it knows by whom and why, and who is ``not_told`` yet."""

    patient: Did
    member: str
    time: Time
    by: str | None
    reason: str | None
    not_told: list[str]


class Freezes(Struct, kw_only=True):
    """The freezes that are in force, the newest first."""

    freezes: list[Freeze]


class OtherFile(Struct, kw_only=True):
    """A chart that is a possible match, with its hospital. ``separated_by`` has said that it is another person's."""

    patient: Did
    member: str
    separated_by: str | None
    # "match", "possible" or "distinct"; "ended" if one chart has lost its MRNs to another.
    grade: Omittable[str] = UNSET


class OtherFileList(Struct, kw_only=True):
    """The charts that may be the same person's, and the hospitals that have not compared yet."""

    patient: Did
    files: list[OtherFile]
    unanswered: list[str]


class IdentifierSystems(Struct, kw_only=True):
    """The systems of a hospital's patient identifiers. Those ``of_partners`` find a patient, but are never returned."""

    systems: list[str]
    of_partners: list[str] = []
