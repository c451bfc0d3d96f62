"""Responses about consents, exclusions, care teams, checks, and requests for a consent."""

from datetime import datetime
from functools import cached_property

from msgspec import UNSET, Struct

from caretrace.answers.fields import Did, Hex, Id, Omittable, Time, moment_in
from caretrace.answers.gaps import RecordGap
from caretrace.answers.trail import ActorNames


class Period(Struct, kw_only=True):
    """Two block times, inclusive; an open end is null."""

    start: Time | None
    end: Time | None

    @property
    def start_at(self) -> datetime | None:
        """The start as a ``datetime``."""
        return moment_in(self.start)

    @property
    def end_at(self) -> datetime | None:
        """The end as a ``datetime``."""
        return moment_in(self.end)


class Days(Struct, kw_only=True):
    """Two clinical days, inclusive, as YYYY-MM-DD; an open end is null."""

    start: str | None
    end: str | None


class Provision(Struct, kw_only=True):
    """A rule whose ``effect`` is ``permit`` or ``deny``, with its exceptions. An empty list means no restriction.

    ``labels`` are the names of the ``tags``, as far as this member can read them.
    """

    effect: str
    period: Period
    practitioners: list[Did]
    members: list[str]
    # Each is a member and a role, such as "north/physician".
    roles: list[str]
    care_teams: list[Id]
    studies: list[Id]
    # Of "read", "correct" and "share".
    actions: list[str]
    # HL7's purposes of use: codes of ``caretrace.protocol.codes.PURPOSES``.
    purposes: list[str]
    categories: list[str]
    tags: list[Hex]
    records: list[Id]
    days: Days
    # Its exceptions.
    provisions: list[Provision]
    labels: list[str] = []


class DormantRecipient(Struct, kw_only=True):
    """A practitioner, member or study that cannot use a consent now.

    The ``reason`` is ``revoked``, ``expired``, ``not-yet-valid``, ``removed``, ``moved`` or ``used-up``. For a study it
    can also be ``withdrawn``, ``new-version``, ``study-closed``, ``no-leader``, ``export-only`` or ``needs-patient``.
    More may be added.
    """

    recipient: str
    reason: str


class Consent(Struct, kw_only=True, dict=True):
    """A ``consent`` or an ``exclusion``, as ``kind`` says.

    Its ``status`` is ``pending``, ``active``, ``expired``, ``revoked`` or ``ended``. ``paused_for`` are the people whom
    it does not permit now, because they have changed hospital. ``withheld``: a delegate gets only a part of it.
    ``delegate_excluded``: the exclusions of the delegate who granted it limit it.
    ``dormant``: it is active, but none of its recipients can use it now. ``dormant_for`` has those who cannot.
    """

    consent: Id
    kind: str
    patient: Did
    status: str
    dormant: bool = False
    dormant_for: list[DormantRecipient] = []
    paused: bool = False
    paused_for: list[Did] = []
    # Whether an exclusion also holds against break-glass access.
    emergency: bool
    provision: Provision
    # The studies that the patient lets have her stored records, with her name.
    with_names: list[Id] = []
    takes_part: list[Id] = []
    """The studies in which the patient has agreed to take part, with their exports."""
    withheld: bool = False
    # Each practitioner gets at most this many permits, for at most ``records_max`` records. Null is no limit.
    uses: int | None
    records_max: int | None
    # Who has signed for the patient; null if she has.
    delegate: Did | None
    delegate_excluded: bool = False
    by_guardian: Omittable[bool] = UNSET
    signed_period: Omittable[Period] = UNSET
    """If it ends with the delegation: the period that the delegate has signed. ``provision`` has the one in force."""
    # When the patient gave the consent, if that was earlier and elsewhere.
    dated: str | None
    height: int
    time: Time
    ended: Time | None

    @cached_property
    def known_until(self) -> datetime | None:
        """The library sets this if the node may lack changes after a time. It comes in a header, so it is no field."""
        return None

    @property
    def id(self) -> str:
        """The consent's id, under the same name as in ``NewConsent``."""
        return self.consent

    @property
    def start(self) -> datetime | None:
        """From when it applies."""
        return self.provision.period.start_at

    @property
    def until(self) -> datetime | None:
        """When the consent expires, under the same name as in ``NewConsent``."""
        return self.provision.period.end_at

    @property
    def made_at(self) -> datetime:
        """When the ledger registered it."""
        return datetime.fromisoformat(self.time)

    @property
    def ended_at(self) -> datetime | None:
        """When it was revoked or ended."""
        return moment_in(self.ended)


class ConsentPage(Struct, kw_only=True):
    """A page of a patient's consents and exclusions, the newest first. ``next`` is ``before`` of the next page."""

    consents: list[Consent]
    next: Id | None = None


class CareTeam(Struct, kw_only=True):
    """The practitioners in one of a patient's care teams."""

    team: Id
    patient: Did
    practitioners: list[Did]
    changed: Time


class CareTeams(Struct, kw_only=True):
    """A patient's care teams that are not empty."""

    care_teams: list[CareTeam]


class ReadCheck(Struct, kw_only=True):
    """Whether a read would be permitted now: the ``decision`` is ``permit`` or ``deny``.

    ``may_refuse`` are the record holders, which know more than the ledger and can be stricter. Only the patient gets
    ``consent``, ``ground``, ``provision`` and ``because``.
    """

    decision: str
    code: str
    message: Omittable[str] = UNSET
    hint: Omittable[str] = UNSET
    may_refuse: Omittable[list[str]] = UNSET
    consent: Omittable[Id] = UNSET
    ground: Omittable[str] = UNSET
    # The position of the provision that has decided, such as "provision 2.1".
    provision: Omittable[str] = UNSET
    because: Omittable[str] = UNSET
    sealed: Omittable[SealedCheck] = UNSET
    height: Omittable[int] = UNSET


class SealedCheck(Struct, kw_only=True):
    """Only the patient's ``member`` can evaluate their encrypted research rule. ``is_decided``: it has done so."""

    patient: Did
    member: str
    # The result if the encrypted rule makes the patient a participant.
    if_participant: ReadCheck
    is_decided: bool


class RefusedRead(Struct, kw_only=True):
    """A record that a reader does not get, and why."""

    record: Id
    code: str
    message: str
    hint: str = ""


class ReadsCheck(Struct, kw_only=True):
    """The records that would be refused if they were requested together."""

    refused: list[RefusedRead]
    height: int


class TriedRead(Struct, kw_only=True):
    """A past access request, with the ``decision`` of a draft consent alone: ``permit``, ``deny`` or ``none``.

    ``excluded_by`` is an exclusion in force that forbids what the draft permits.
    """

    time: Time
    height: int
    transaction: Hex
    # What really happened then: "ok" or "refused".
    outcome: str
    code: str
    actor: Did
    member: str
    record: Id
    category: str
    purpose: str
    decision: str
    # The position of the draft's provision that decides, such as "provision 2.1".
    provision: str | None
    because: str
    excluded_by: Id | None = None
    # The record holders, which know more than this node and can be stricter.
    may_refuse: list[str] = []


class DraftTrial(Struct, kw_only=True):
    """A dry run: the decisions that a draft consent would have made on past access requests."""

    readings: list[TriedRead]
    height: int


class LabelTag(Struct, kw_only=True):
    """The tag of a sensitivity for a patient. The labels of the members ``not_covered`` cannot be compared with it."""

    patient: Did
    sensitivity: str
    tag: Hex
    not_covered: list[str]


class LabelKeeper(Struct, kw_only=True):
    """The member that turns the sensitivity labels in a patient's rules into tags, and its encryption key."""

    patient: Did
    member: str
    encryption_key: Hex


class SensitiveRecord(Struct, kw_only=True):
    """A record, and the ``topics`` whose exclusion would cover it: labels, and the category ``genetics``.

    ``category`` is the first of its ``categories``.
    """

    record: Id
    custodian: str
    category: str
    topics: list[str]
    categories: Omittable[list[str]] = UNSET


class SensitiveRecords(Struct, kw_only=True):
    """A patient's sensitive records, except those that await a clinician's release.

    No rule matches the labels of the members in ``not_covered``. While she hides a topic, ``unchecked`` has this
    member's scans and records with unknown codes. They count as having that topic until somebody has checked them.
    """

    records: list[SensitiveRecord]
    not_covered: list[str]
    incomplete: Omittable[list[RecordGap]] = UNSET
    unchecked: Omittable[list[SensitiveRecord]] = UNSET


class SealedLabelRule(Struct, kw_only=True):
    """The encrypted response of a patient's hospital to a request for the tags of a rule with sensitivity labels."""

    patient: Did
    answer: Hex


class ConsentRequest(ActorNames, kw_only=True):
    """A practitioner's request for a consent: ``open``, ``granted``, ``declined`` or ``expired``.

    ``words`` is the practitioner's reason, if it was encrypted to this node's member.
    """

    actor: Omittable[Did] = UNSET
    request: Id
    status: str
    patient: Did
    practitioner: Did
    member: str
    purpose: str
    categories: list[str]
    # The end of the consent that it asks for.
    until: Time
    time: Time
    # When the request expires without an answer.
    ends: Time
    answered: Time | None
    answered_by: Did | None
    consent: Id | None
    height: int
    transaction: Hex
    words: Omittable[str | None] = UNSET


class ConsentRequestPage(Struct, kw_only=True):
    """A page of requests for a consent, the newest first. ``next`` is ``before`` of the next page."""

    requests: list[ConsentRequest]
    next: int | None
