"""Responses about hospitals' access logs, and a patient's combined list of access events ("looks")."""

from datetime import date

from msgspec import UNSET, Struct

from caretrace.answers.access import AccessLine
from caretrace.answers.fields import Did, Id, Omittable, Time


class CopiedDecision(Struct, kw_only=True):
    """The revocation of a ``consent`` in the patient's account at ``member``, which another chart has copied.

    ``actor`` is null if this node lacks that block.
    """

    consent: Id
    member: str
    actor: Did | None
    is_patient: bool = False


class LedgerLook(AccessLine, kw_only=True, tag_field="origin", tag="ledger"):
    """An access event through CareTrace, from the patient's audit trail on the ledger.

    In an officer's list, a grant or a revocation has the names of the consent's ``grantees``, or else their ids. Its
    ``groups`` are those that are roles, care teams or studies. ``is_patient``: the actor is the patient's own account,
    which has activated this chart. ``is_upkeep``: the hospital has revoked what that account had granted.
    """

    grantees: Omittable[list[str]] = UNSET
    groups: Omittable[list[str]] = UNSET
    is_upkeep: Omittable[bool] = UNSET
    copied_from: Omittable[CopiedDecision] = UNSET


class LogLook(Struct, kw_only=True, tag_field="origin"):
    """An access event in the access log of a ``member``. ``seal`` is its checkpoint, or null until it has one."""

    member: str
    hospital: str | None
    # The hospital's contact for questions.
    ask: str | None
    patient: Did | None
    time: Time
    # The id of the log entry.
    line: str
    seal: int | None
    actor: str
    action: str
    purpose: str | None
    outcome: str
    # The short name of the patient's id under which the log has this entry.
    log: str
    actor_name: str | None = None
    actor_role: str | None = None


class EhrLook(LogLook, kw_only=True, tag="ehr"):
    """An access in one of the hospital's own systems, the ``source``."""

    # What was accessed, in the words of the source.
    what: str
    source: str
    # The actor's member, if the entry does not name it otherwise, and the actor may be of another hospital.
    actor_member: Omittable[str] = UNSET


class RepeatLook(LogLook, kw_only=True, tag="repeat"):
    """The hospital has released a record's key again under the same permit."""

    record: str
    # The id of the permit.
    access: str
    actor_member: str | None = None
    category: str | None = None


class SourceDays(Struct, kw_only=True):
    """The days, in the hospital's time zone, for which a log ``source`` has delivered entries.

    ``missing_days`` counts the days without entries between the ``first`` and the ``last``. ``missing`` has the first
    and the last day of the newest gaps.
    """

    source: str
    first: date
    last: date
    missing_days: int
    missing: list[tuple[date, date]]


class LogCoverage(Struct, kw_only=True):
    """How much of a member's access log a list of access events covers.

    The ``state`` is ``listed``, ``no-number``, ``no-log``, ``not-asked`` or ``no-answer``. ``names`` says whether the
    member shows the names of its staff, and ``reason`` why not. ``has_loss``: the member may have lost a part of its
    log, as after a restore, so the list may lack entries.
    """

    member: str
    hospital: str | None
    ask: str | None
    patient: Did | None
    # The period of which the member has a log.
    since: Time | None = None
    until: Time | None = None
    # "name", "role" or "withheld".
    names: str | None = None
    reason: str | None = None
    # The short names of the patient's ids that have entries.
    logs: list[str] = []
    sources: list[SourceDays] = []
    # "listed": the list has the member's entries for this patient. "no-number": the member knows no MRN of hers.
    # "no-log": it has no log of its own systems. "not-asked": nobody has signed a pass for it. "no-answer": it is
    # silent.
    state: str
    has_loss: bool = False


class LookPage(Struct, kw_only=True):
    """A page of the access events on a patient's data, the newest first.

    ``next`` is ``before`` of the next page. ``withheld``: a delegate gets only some entries of the ledger.
    ``more_charts_at`` is the patient's hospital, if it knows charts that ``patients`` lacks. Only ``before=0`` asks it.
    ``possible_exports`` are the times at which a study may have exported her by an entry from before the period.
    """

    looks: list[LedgerLook | EhrLook | RepeatLook]
    next: int | None
    patients: list[Did]
    logs: list[LogCoverage]
    withheld: bool = False
    # The lowest block that this node has. Above 1, earlier entries of the ledger are missing.
    history_from: int
    time: Time
    more_charts_at: Omittable[str] = UNSET
    possible_exports: Omittable[list[Time]] = UNSET


class LookGroup(Struct, kw_only=True):
    """``count`` accesses of one kind by one person. ``records`` counts the different records by their category.

    If other groups have further records that the person has read in this chart, ``all_records`` counts those too.
    """

    newest: LedgerLook | EhrLook | RepeatLook
    count: int
    records: dict[str, int]
    all_records: Omittable[dict[str, int]] = UNSET


class LookSummary(Struct, kw_only=True):
    """The access events on a patient's data in a period, grouped by person, the newest first.

    Unless ``complete``, the period has too many entries, and its older part is missing. The other fields are those of a
    page of the list.
    """

    groups: list[LookGroup]
    complete: bool
    patients: list[Did]
    logs: list[LogCoverage]
    withheld: bool
    history_from: int
    time: Time


class StoredLines(Struct, kw_only=True):
    """Which accesses of a request were ``new``. The log knows the ``shortened`` MRNs in another form."""

    new: list[bool]
    shortened: list[str]
    unknown: list[str] | None = None
    """The MRNs of which the hospital knows neither a chart nor a name; null if it cannot tell now."""


class KnownOwners(Struct, kw_only=True):
    """The patient of each MRN or record that the node knows."""

    owners: dict[str, Did]


class ForgottenIds(Struct, kw_only=True):
    """The access log has erased (``forgotten``) this many of a patient's ``ids``.

    ``kept_by`` are the other members that keep the request. Unless ``searches_done``, the node is still erasing the
    patient from the search log.
    """

    ids: list[str]
    forgotten: int
    kept_by: list[str] = []
    searches_done: bool = True


class NotedGap(Struct, kw_only=True):
    """A recorded gap in the access log: the log sources whose events may be missing in a period."""

    sources: list[str]
