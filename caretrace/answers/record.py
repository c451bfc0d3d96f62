"""Responses about records: their metadata on the ledger, corrections, erasures, and ingestion ("filing")."""

from datetime import datetime
from typing import override

from msgspec import UNSET, Struct

from caretrace.answers.fields import Did, Hex, Id, Omittable, Time, moment_in
from caretrace.answers.gaps import EhrCopy, RecordGap
from caretrace.answers.limits import LimitedChart


class Record(Struct, kw_only=True):
    """One version of a record. ``erasure`` is the status of its erasure, if the patient has asked for that.

    ``waits_until`` is when the patient can read it, if this member delays its release. ``entered_in_error``: a
    correction says that it should never have been there. Lists leave out the ``transaction`` that registered it.
    ``servable``: a member still holds it. That member may refuse it, for example as misfiled.
    """

    record: Id
    patient: Did
    custodian: str
    # The custodian, or after a merger its successor.
    present_custodian: str = ""
    servable: bool
    # The main one of its ``categories``.
    category: str
    categories: list[str] = []
    # Its sensitivity labels, keyed for each patient. Others are public: marks of label keys, and placeholders.
    tags: list[Hex]
    year: int | None
    # Its first and its last year.
    years: list[int | None] | None = None
    commitment: Hex
    height: int
    time: Time
    # Its position among the record's versions, from 1. It ``amends`` the one before.
    version: int
    amends: Id | None
    newest: Id
    versions: list[Id]
    # The members that have it and have not destroyed it.
    holders: list[str]
    # The members that still have a copy which the patient has taken back.
    taken_back: list[str] = []
    erasure: str | None
    waits_until: Time | None = None
    entered_in_error: bool = False
    derived_from: Omittable[list[Id]] = UNSET
    related_documents: Omittable[list[Id]] = UNSET
    """The records that this one replaces or is replaced by. Only its custodian tells them, and not in lists."""
    twins: Omittable[list[Id]] = UNSET
    """Other records that state the same fact, and were not corrected with it. Only its custodian tells them."""
    transaction: Omittable[Hex | None] = UNSET

    @property
    def id(self) -> str:
        """The record's id, under the same name as in ``NewRecord``."""
        return self.record

    @property
    def added_at(self) -> datetime:
        """When the ledger registered it."""
        return datetime.fromisoformat(self.time)

    @property
    def opens_at(self) -> datetime | None:
        """When the patient can read the record, if its release is delayed."""
        return moment_in(self.waits_until)


class RecordPage(Struct, kw_only=True):
    """A page of a patient's records, the newest first. ``next`` is ``before`` of the next page.

    ``withheld``: a delegate gets only some records. The first page says if the chart is ``incomplete``, and how old
    the ``ehr_copies`` are. ``limited_access``: a practitioner was granted only a part of the chart.
    """

    records: list[Record]
    next: str | None = None
    withheld: Omittable[bool] = UNSET
    incomplete: Omittable[list[RecordGap]] = UNSET
    ehr_copies: Omittable[list[EhrCopy]] = UNSET
    limited_access: Omittable[tuple[LimitedChart, ...]] = UNSET


class CategoryCount(Struct, kw_only=True):
    """How many current records a category has, and how many of them wait for a clinician's release.

    ``paperwork`` counts the bills and questionnaires that a clinician's summary leaves closed.
    """

    category: str
    count: int
    waiting: int
    paperwork: Omittable[int] = UNSET


class OverviewRecord(Struct, kw_only=True):
    """What a reader needs to open a record, with its ``earlier`` versions.

    ``dispute`` is set if the patient has asked to correct this version: ``open``, or ``declined`` by the hospital.
    A converted C-CDA document or HL7 v2 message has ``unconverted``: the FHIR types of which only it has some facts.
    It is ``outdated`` if a later message has corrected or withdrawn one of its results.
    """

    record: Id
    custodian: str
    category: str
    waits_until: Time | None
    earlier: list[Id]
    dispute: Omittable[str] = UNSET
    paperwork: Omittable[bool] = UNSET
    unconverted: Omittable[list[str]] = UNSET
    outdated: Omittable[bool] = UNSET


class RecordOverview(Struct, kw_only=True):
    """A patient's current records, counted by category, with those of one category or of the summary.

    ``newest`` is the record that was added or corrected last. ``scope`` names the categories that a practitioner's
    consents cover, unless they cover all. ``not_asked`` are the hospitals that this one does not ask for the patient's
    other charts. ``asked_nobody``: that is because it has no partners. ``counts_reads``: a consent may limit the number
    of reads, so the allergies must be read first. Only the overview ``first`` tells that.
    """

    kinds: list[CategoryCount]
    custodians: list[str]
    # A member other than the custodian holds one of the records.
    has_copies: bool
    # How many records the summary has.
    in_summary: int
    records: list[OverviewRecord]
    newest: Omittable[Id] = UNSET
    scope: Omittable[list[str]] = UNSET
    incomplete: Omittable[list[RecordGap]] = UNSET
    ehr_copies: Omittable[list[EhrCopy]] = UNSET
    asked_nobody: Omittable[bool] = UNSET
    not_asked: Omittable[list[str]] = UNSET
    counts_reads: Omittable[bool] = UNSET


class ChartOverview(Struct, kw_only=True):
    """One of a person's charts, and its hospital. It has no ``overview`` if the caller may not read it."""

    patient: Did
    member: str
    overview: RecordOverview | None


class PersonOverview(Struct, kw_only=True):
    """The chart that a request names, and then its matches.

    An overview has the gap ``linked`` only for a match that is not among these ``charts``. ``possible_at`` are the
    hospitals with a chart about which a desk has yet to decide.
    """

    charts: list[ChartOverview]
    possible_at: Omittable[list[str]] = UNSET


class RecordRelease(Struct, kw_only=True):
    """A record whose release was delayed is now readable by its patient."""

    record: Id
    released: bool


class RecordCheck(Struct, kw_only=True):
    """A record is ``unchecked`` if it is a scan that the caller may check. A check with topics gives it a new id."""

    record: Id
    unchecked: bool


class ForgottenRecord(Struct, kw_only=True):
    """The custodian no longer recognises the content of an erased record."""

    record: Id
    forgotten: bool


class CopyProgress(Struct, kw_only=True):
    """How many of a record's ``bytes`` a member has ``fetched`` for its copy."""

    record: Id
    member: str
    bytes: int
    fetched: int


class Correction(Struct, kw_only=True):
    """A patient's request to correct a record: ``open``, ``corrected`` or ``refused``.

    The reasons are null unless they were encrypted to this node's member.
    """

    record: Id
    status: str
    patient: Did
    custodian: str
    category: str
    requested_by: Did
    time: Time
    transaction: Hex
    # The version that has corrected the record.
    correction: Id | None
    refused: Time | None
    # The transaction that has refused the request.
    refusal: Hex | None
    reason: Omittable[str | None] = UNSET
    refusal_reason: Omittable[str | None] = UNSET


class CorrectionPage(Struct, kw_only=True):
    """A page of requests for corrections, the newest first. ``next`` is ``before`` of the next page."""

    corrections: list[Correction]
    next: int | None


class MemberRemoval(Struct, kw_only=True):
    """When a member was removed from the network, and by which transaction."""

    height: int
    time: Time
    transaction: Hex


class HolderAnswer(Struct, kw_only=True):
    """A record holder's ``answer`` to an erasure: ``destroyed``, ``retained`` because of a law, or none yet."""

    member: str
    answer: str | None
    destroyed: Time | None
    # Why it retains the record, ``until`` a time: a code of ``caretrace.protocol.codes.RETENTION_BASES``.
    basis: str | None
    until: Time | None
    transaction: Hex | None
    present_member: str = ""
    removed: Omittable[MemberRemoval | None] = UNSET


class RecordReader(Struct, kw_only=True):
    """Somebody to whom a record was served."""

    time: Time
    reader: Did
    member: str
    purpose: str | None
    transaction: Hex
    reader_name: Omittable[str | None] = UNSET
    reader_role: Omittable[str | None] = UNSET
    hospital: Omittable[str | None] = UNSET
    ask: Omittable[str | None] = UNSET


class Erasure(Struct, kw_only=True):
    """The answers to a request to erase a record. Lists leave out ``readers`` and ``height``.

    ``missing`` are the holders who can still answer, and ``never_answered`` those who were removed from the network
    before.
    """

    record: Id
    patient: Did
    # "not-requested", "requested", "complete", or "incomplete" if only removed members have not answered.
    status: str
    requested: Time | None
    transaction: Hex | None
    holders: list[HolderAnswer]
    missing: list[str]
    never_answered: list[str]
    readers: Omittable[list[RecordReader]] = UNSET
    height: Omittable[int] = UNSET
    also_stored_as: Omittable[list[Id]] = UNSET
    """Versions of an older record that are this document too. Each stays until its own erasure is requested."""
    ask_custodian: Omittable[str] = UNSET
    """There may be such versions, and only this member's node can name them."""


class ErasurePage(Struct, kw_only=True):
    """A page of the records that a member still has to erase. ``next`` is ``from`` of the next page."""

    erasures: list[Erasure]
    next: int | None
    height: int


class PatientChange(Struct, frozen=True):
    """What has come of a file's or a sender's statement about the patient herself.

    The ``fact`` is ``opt-out``, ``opt-in``, ``refusal``, ``protection``, ``death``, ``merge``, ``name`` or ``details``;
    or ``end of refusal``, ``end of protection`` or ``end of death``. The ``effect`` is ``applied``, ``ignored``, or
    ``task`` for the desk. With ``paused``, other hospitals' treatments read nothing until the desk has done that task.
    """

    fact: str
    effect: str
    why: str = ""

    @override
    def __str__(self) -> str:
        """Return a sentence for people."""
        facts = {"details": "address, telephone or sex", "name": "name or birth date"}
        effects = {"paused": "sharing is paused, and the desk has a task", "task": "the desk has a task"}
        outcome = effects.get(self.effect, self.effect)
        return f"{facts.get(self.fact, self.fact)}: {outcome}" + (f" ({self.why})" if self.why else "")


class FiledRecord(Struct, kw_only=True):
    """The result of ingesting one document. If nothing was stored, there is no ``transaction``.

    ``answer`` says how the document relates to its record, such as ``different``, ``corrected`` or ``same``. ``first``
    is the record's stable id. ``candidates`` are the possible records if the match is ambiguous. ``status`` is the
    outcome of the transaction, if the request has waited for it. ``converts``: it is C-CDA or HL7 v2, and the node
    derives records from it once it is committed. ``duplicate_of``: it is stored, though that record has its content.
    ``current_copies`` still say what was corrected or withdrawn. ``closed_copies`` had the same file as a
    misfiled record, and were closed with it.
    """

    answer: str = ""
    # The reason for the ``answer``, or what the sender must clarify.
    why: str = ""
    # What the node has guessed about its classification, as text.
    guesses: list[str] = []
    record: Omittable[Id] = UNSET
    bytes: Omittable[int] = UNSET
    first: Omittable[Id] = UNSET
    version: Omittable[int] = UNSET
    # The labels that it got from other records.
    inherited: Omittable[list[str]] = UNSET
    transaction: Omittable[Hex] = UNSET
    status: Omittable[str] = UNSET
    amends: Omittable[Id] = UNSET
    # The record in another patient's chart from which it has moved, if the ``answer`` is "moved".
    moved_from: Omittable[Id] = UNSET
    candidates: Omittable[list[Id]] = UNSET
    converts: Omittable[bool] = UNSET
    duplicate_of: Omittable[Id] = UNSET
    current_copies: Omittable[list[Id]] = UNSET
    closed_copies: Omittable[list[Id]] = UNSET
    # What has come of its statements about the patient herself, such as an opt-out.
    changes: Omittable[list[PatientChange]] = UNSET


class RecordFileNames(Struct, kw_only=True):
    """The file names of a patient's records at this member, by record. Records without one are left out."""

    names: dict[str, str]


class DerivedRecord(Struct, kw_only=True):
    """The stable id and the FHIR type of a record that was converted from C-CDA or HL7 v2."""

    record: Id
    type: str


class UnconvertedFacts(Struct, kw_only=True):
    """A FHIR type of which an original may have more than its derived records show. ``*`` is any type."""

    type: str
    why: str


class RecordConversion(Struct, kw_only=True):
    """The records that were derived from an original, and what only the original has."""

    record: Id
    derived: list[DerivedRecord]
    gaps: list[UnconvertedFacts]


class FiledRecords(Struct, kw_only=True):
    """The results of ingesting several documents, in their order."""

    records: list[FiledRecord]


class StoredFiling(Struct, kw_only=True):
    """The categories of a record, and its day; or its first and last day, with a slash between them."""

    categories: list[str]
    date: str | None


class RightFiling(StoredFiling, kw_only=True):
    """The categories, date and sensitivity labels that a record should have."""

    sensitivities: list[str]


class MisfiledRecord(Struct, kw_only=True):
    """A record whose metadata does not match its content. ``wrong`` names what must be corrected."""

    record: Id
    patient: Did
    type: str
    # Of "category", "date" and "sensitivity".
    wrong: list[str]
    # How it is stored. ``right`` is what its content says.
    filed: StoredFiling
    right: RightFiling
    guesses: list[str]
    entered_in_error: bool
    # Its content is about another patient.
    another_patient: bool


class UnreadableRecord(Struct, kw_only=True):
    """A record that a review could not read."""

    record: Id
    code: str
    why: str


class MisfiledPage(Struct, kw_only=True):
    """The findings among the next records of a member. ``next`` is ``after`` of the next page.

    ``originals`` are the current C-CDA documents and HL7 v2 messages among them.
    """

    checked: int
    records: list[MisfiledRecord]
    unreadable: list[UnreadableRecord]
    patients: list[Did] = []
    originals: Omittable[list[Id]] = UNSET
    next: Id | None


class MixedUpRecord(Struct, kw_only=True):
    """A record that is duplicated, merged or wrongly replaced. ``sure``: the node can correct it by itself."""

    record: Id
    # ``IngestMistake`` in ``node.hospital.records.corrections.misfiled`` explains each kind, and its ``other`` record.
    kind: str
    other: Id | None
    why: str
    labels: list[str]
    sure: bool
    corrected: bool


class MixedUpRecords(Struct, kw_only=True):
    """A patient's mixed-up records at one member."""

    records: list[MixedUpRecord]


class RefusedRegistration(Struct, kw_only=True):
    """A record that the node has ``accepted``, and that the ledger has refused much later."""

    record: Id
    patient: Did | None
    accepted: Time
    code: str
    why: str


class RefusedRegistrations(Struct, kw_only=True):
    """The refused records that the node still keeps."""

    records: list[RefusedRegistration]
