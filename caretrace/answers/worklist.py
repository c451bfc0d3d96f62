"""The registration desk's worklist: the questions of identity that only a person can decide."""

from msgspec import UNSET, Struct

from caretrace.answers.fields import Did, Id, Omittable, Time


class WorklistPerson(Struct, kw_only=True):
    """One side of a task, as the hospital ``member`` knows it. Other hospitals tell no MRN and no address."""

    member: str
    patient: str | None = None
    number: str | None = None
    name: str | None = None
    birth_date: str | None = None
    sex: str | None = None
    address: str | None = None


class UnassignedRecord(Struct, kw_only=True):
    """A record that has arrived at ``time``, during a wrong merge or a visit that has moved."""

    record: Id
    category: str
    time: Time


class UncheckedScan(Struct, kw_only=True):
    """A scan that has arrived at ``time``. Its ``title`` and its clinical ``day`` may be unknown."""

    record: Id
    title: str
    day: str | None
    time: Time


class WorklistTask(Struct, kw_only=True):
    """Whether ``first`` and ``second`` are one person.

    The ``kind`` is ``match``, ``duplicate``, ``merge``, ``move``, ``not_moved``, ``overlay``, ``link``, ``unmerge``,
    ``message``, ``account`` or ``lost_mrn``. One chart's list also has the decided ones: ``matched``, ``separated``,
    and ``separated_there`` by the other hospital.
    ``agrees`` and ``differs`` name traits. ``records`` were withdrawn, and must be sent again. ``decisions`` are the
    possible ones, of ``same``, ``different`` and ``done``. A ``match`` is ``outdated`` if it rested on details that
    have changed since. The decision ``end`` ends that link, and lets the charts match again if they come to fit.
    The ``records`` of a ``scan`` are unreadable files that a clinician must check. ``scans`` names the first ones.
    Those of ``taken_back`` were changed by messages about ``second``, during a merge that is undone.

    The kinds ``silent_stay`` and, in one chart's list, ``closed_visit`` ask whether ``first`` is in the hospital's
    care. Their decisions are ``staying`` and ``left``.

    An ``unreadable_name`` is an admitted patient who has no chart, because her sender's encoding is not set.
    The kind ``letter`` asks to post the ``code`` to ``first``. The owner of the account ``second`` has asked for it.
    One chart's list has that request as ``hand_over``, with the ``code`` once the desk has checked her identity.
    The kind ``assign`` asks which of the ``unassigned`` records in the first chart are the second person's.
    Those of a ``moved_visit`` all are with ``done``, unless it names some. With ``staying``, none is.
    The kind ``refusal`` asks to read the ``source`` in the EHR, by which ``first`` refuses something: ``done`` allows
    sharing, and ``same`` makes it an opt-out. A ``flag`` of unknown meaning protects her: ``done`` keeps that, and
    ``end`` does not. Such tasks have the ``form`` or flag in its own words, its ``value``, and the ``step`` on which it
    puts the chart: ``protected``, ``paused`` or ``in doubt``. One chart's list has them too.
    A ``stale_opt_out`` holds until the decision ``end``, although its ``source`` is missing or now has limits.
    So does an ``unclear_opt_out``, which a permission may have followed; ``done`` keeps it.
    An ``unknown_choice`` is a consent form with an unknown value: ``done`` makes it an opt-out, and ``end`` does not.
    ``guardian_consents`` has no decision: a former guardian's consents end at ``until``.
    In a ``guardian_ground``, ``second`` acts for the adult ``first`` without a legal ground that the desk has seen:
    ``done`` says that it has now, and ``end`` ends the guardianship.
    One chart's list has each opt-out of the EHR or of a file as ``opt_out``, and a ``file_protection``.

    The other kinds that begin with ``file_`` ask whether a file is right. ``same`` says so for ``file_death``,
    ``file_merge`` and ``file_name``, ``end`` for ``file_opt_in``, ``file_unprotected`` and ``file_alive``, and ``done``
    for ``file_refusal``. The other decision rejects the file's word.

    One chart's list also has what the decision ``end`` ends: a ``death`` that a ``source`` has stated under the MRN of
    ``first``, and a ``merged_opt_out`` or ``merged_protection`` under that MRN, which closes the chart too.
    The hospital ``source`` of a matched chart has reported ``opted_out_elsewhere`` or ``died_elsewhere``. The death is
    also on the hospital's list, until ``done`` notes it. For ``many_deaths``, that notes all of one ``source``.
    """

    task: str
    kind: str
    first: WorklistPerson
    second: WorklistPerson | None = None
    agrees: list[str] = []
    differs: list[str] = []
    records: list[Id] = []
    decisions: list[str]
    code: Omittable[str] = UNSET
    unassigned: Omittable[list[UnassignedRecord]] = UNSET
    scans: Omittable[list[UncheckedScan]] = UNSET
    source: Omittable[str] = UNSET
    until: Omittable[Time] = UNSET
    outdated: Omittable[bool] = UNSET
    form: Omittable[str] = UNSET
    value: Omittable[str] = UNSET
    step: Omittable[str] = UNSET


class Worklist(Struct, kw_only=True):
    """The first open tasks, the most urgent first, and the count of all."""

    tasks: list[WorklistTask]
    total: int


class DiscoveryResult(Struct, kw_only=True):
    """What a hospital has found for a patient. The ``outcome`` is ``match``, ``possible``, ``none`` or ``waiting``."""

    member: str
    outcome: str


class OwnChart(Struct, kw_only=True):
    """Another chart of a patient, at the hospital ``member``. ``patient`` is its DID, if she may know it.

    The ``status`` is ``linked`` (by her), ``claimed`` (with a key that she has not linked), ``unclaimed``, or
    ``emptied`` (a duplicate whose records were moved to her chart, and whose own copies are blocked).
    """

    member: str
    patient: str | None
    status: str


class ActivatedChart(Struct, kw_only=True):
    """A chart at the hospital ``member`` that a patient has added to her account. She signs for it as its delegate.

    A consent covers it through a copy. ``to_copy`` and ``uncopyable`` are her consents without one. ``copies`` are
    those of consents in force, and ``to_revoke`` those of revoked ones. Without ``matches_known``, the hospital has not
    said whether it knows further charts of hers.
    """

    member: str
    patient: Did
    matches_known: bool
    to_copy: list[Id]
    uncopyable: list[Id]
    copies: list[Id]
    to_revoke: list[Id]


class ActivationResult(Struct, kw_only=True):
    """The ``outcome`` is ``requested`` while the hospital's letter is on its way, and then ``activated``."""

    member: str
    outcome: str


class OwnCharts(Struct, kw_only=True):
    """A patient's other charts, as far as this hospital knows them."""

    charts: list[OwnChart]
    activated: list[ActivatedChart] = []
