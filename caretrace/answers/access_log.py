"""Answers about hospitals' own access logs, and a patient's one list of accesses."""

from datetime import date

from msgspec import Struct

from caretrace.answers.access import AccessLine
from caretrace.answers.fields import Did, Time


class LedgerLook(AccessLine, kw_only=True, tag_field="origin", tag="ledger"):
    """An access through CareTrace, from the patient's trail."""


class LogLook(Struct, kw_only=True, tag_field="origin"):
    """A line in the log of a ``member``. ``seal`` is null until it is sealed."""

    member: str
    hospital: str | None
    ask: str | None
    patient: Did | None
    time: Time
    line: str
    seal: int | None
    actor: str
    action: str
    purpose: str | None
    outcome: str
    log: str
    actor_name: str | None = None
    actor_role: str | None = None


class EhrLook(LogLook, kw_only=True, tag="ehr"):
    """An access in one of the hospital's own systems, the ``source``."""

    what: str
    source: str


class RepeatLook(LogLook, kw_only=True, tag="repeat"):
    """The hospital has released a record's key again under the same permit."""

    record: str
    access: str
    actor_member: str | None = None
    category: str | None = None


class SourceDays(Struct, kw_only=True):
    """The hospital's local days of which a ``source`` has delivered lines.

    It has none of ``missing_days`` between the ``first`` and the ``last``. ``missing`` has the first and the last day
    of the newest gaps.
    """

    source: str
    first: date
    last: date
    missing_days: int
    missing: list[tuple[date, date]]


class LogCoverage(Struct, kw_only=True):
    """What a list has of a member's log.

    The ``state`` is ``listed``, ``no-number``, ``no-log``, ``not-asked`` or ``no-answer``. ``names`` says whether the
    member shows the names of its staff, and ``reason`` why not.
    """

    member: str
    hospital: str | None
    ask: str | None
    patient: Did | None
    since: Time | None = None
    until: Time | None = None
    names: str | None = None
    reason: str | None = None
    logs: list[str] = []
    sources: list[SourceDays] = []
    state: str


class LookPage(Struct, kw_only=True):
    """A page of everybody who has looked at a patient's data, the newest first.

    ``next`` is ``before`` of the next page. ``withheld``: a delegate gets only some lines of the ledger.
    """

    looks: list[LedgerLook | EhrLook | RepeatLook]
    next: int | None
    patients: list[Did]
    logs: list[LogCoverage]
    withheld: bool = False
    history_from: int
    time: Time


class LookGroup(Struct, kw_only=True):
    """``count`` accesses of one kind by one person. ``records`` counts the different records by their category."""

    newest: LedgerLook | EhrLook | RepeatLook
    count: int
    records: dict[str, int]


class LookSummary(Struct, kw_only=True):
    """Everybody who has looked at a patient's data in a period, the newest first.

    Unless ``complete``, the period has too many lines, and its older part is missing. The other fields are those of a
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
    """Which accesses of a request were ``new``. The log knows the ``shortened`` numbers in another form."""

    new: list[bool]
    shortened: list[str]


class KnownOwners(Struct, kw_only=True):
    """The patient of each hospital number or record that the node knows."""

    owners: dict[str, Did]


class ForgottenIds(Struct, kw_only=True):
    """The log has ``forgotten`` this many of a patient's ``ids``.

    ``kept_by`` are the other members that keep the request. Unless ``searches_done``, the node still works on the notes
    of searches.
    """

    ids: list[str]
    forgotten: int
    kept_by: list[str] = []
    searches_done: bool = True


class NotedGap(Struct, kw_only=True):
    """The sources whose events the log may lack in a period."""

    sources: list[str]
