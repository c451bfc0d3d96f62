"""Responses about the synchronisation of charts from a hospital's EHR (the "source")."""

from msgspec import UNSET, Struct

from caretrace.answers.fields import Did, Id, Omittable, Time
from caretrace.answers.gaps import RecordGap

SourceGap = RecordGap
"""Its name in release 0.6.0."""


class SourceStatus(Struct, kw_only=True):
    """The EHR, and why it cannot be read if there is an ``outage``. ``mllp`` is where the node takes its messages.

    ``followed`` charts are kept in sync. ``waiting`` charts are not copied yet, the oldest since ``delay_seconds``.
    ``messages`` counts the clinical ones since the start: ``stored``, ``repeated``, ``withheld`` and ``discarded``.
    """

    fhir: str | None
    outage: str | None
    answered: Time | None
    mllp: str | None
    last_message: Time | None
    messages: Omittable[dict[str, int]] = UNSET
    followed: int
    waiting: int
    delay_seconds: int
    problems: int


class SourceProblem(Struct, kw_only=True):
    """An EHR ``entry`` that a chart lacks, or a refused message. ``candidates`` are the records that it may match."""

    patient: Did | None
    number: str | None
    entry: str
    code: str
    detail: str
    since: Time
    candidates: list[Id]


class SourceProblems(Struct, kw_only=True):
    """The newest problems; there are ``count`` in all."""

    problems: list[SourceProblem]
    count: int


class SourceFile(Struct, kw_only=True):
    """How far a patient's chart is copied: the types that are ``left``, and the ``failure`` of the last try."""

    patient: Did
    number: str
    copied: int
    left: list[str]
    failure: str | None
    problems: list[SourceProblem]


class ExportedPatient(Struct, kw_only=True):
    """The result of importing one patient from an EHR export.

    ``results`` counts the ingest results, such as ``different``. ``standing`` is ``linked`` or ``registered``. Without
    a ``patient``, it is the code of the reason.
    """

    patient: Did | None
    standing: str
    results: dict[str, int]
    problems: int


class Withdrawals(Struct, kw_only=True):
    """How many current records were withdrawn."""

    withdrawn: int
