"""The entries ("lines") of audit trails.

``node.ledger.views.trail`` makes them. ``caretrace.client.trail_lines`` derives them again from a proof, and compares
each field. So a new field needs a rule there too, or a place in its ``NODES_WORD``.
"""

from datetime import datetime

import msgspec
from msgspec import UNSET, Struct

from caretrace.answers.fields import Did, Hex, Id, Omittable, Time
from caretrace.answers.members import ProposedChange
from caretrace.answers.status import LostPeriod


def time_in_period[Moment: (int, str)](
    time: Moment, claimed: Moment | None, first: Moment, last: Moment | None
) -> Moment | None:
    """Return the time by which an entry is in a period, inclusive; None if it is not.

    What happened without a quorum is in the period of its ``claimed`` time, and also in that of its report, so that a
    false claim cannot hide it.
    """
    times = [time] if claimed is None else [claimed, time]
    return next((each for each in times if first <= each and (last is None or each <= last)), None)


class ActorNames(Struct, kw_only=True):
    """The actor's display names. A field is null if the hospital's staff list lacks it, or was not fetched yet.

    ``ask`` is the hospital's contact for questions. ``logged_in``: the hospital keeps the practitioner's key, and
    signed for them.
    """

    actor_name: Omittable[str | None] = UNSET
    actor_role: Omittable[str | None] = UNSET
    hospital: Omittable[str | None] = UNSET
    ask: Omittable[str | None] = UNSET
    logged_in: Omittable[bool] = UNSET


class ResearchTerms(Struct, kw_only=True):
    """The terms of a patient's research rule that permit a study."""

    permission: str
    modifiers: list[str]


class ProposalDecision(Struct, kw_only=True):
    """A proposal that has ended: ``accepted``, ``rejected``, ``withdrawn``, ``expired`` or ``overtaken``.

    An upgrade that was accepted after its time is ``too late``, and has no effect.
    """

    proposal: Id
    change: ProposedChange
    ending: str


class TrailLine(ActorNames, kw_only=True):
    """An audit trail entry. ``actor`` is a DID or a member, and ``outcome`` is ``ok`` or ``refused``.

    The ``action`` decides which other fields an entry has: see docs/spec/contracts/audit.md.
    """

    time: Time
    height: int
    transaction: Hex
    actor: str
    member: str
    action: str
    # The patient, if a delegate has acted.
    for_: Omittable[Did] = msgspec.field(default=UNSET, name="for")
    patient: Did | None
    record: Id | None
    category: str | None
    custodian: str | None
    purpose: str | None
    consent: Id | None
    # What permits a read without a consent: "treatment" or "legal-claim".
    ground: Omittable[str] = UNSET
    outcome: str
    code: str
    emergency: bool = False
    case: Omittable[Id] = UNSET
    reason: Omittable[str | ResearchTerms | None] = UNSET
    verdict: Omittable[str] = UNSET
    # The practitioner of a second hospital who has agreed to an emergency.
    second: Omittable[Did] = UNSET
    # When an emergency or a read happened without a quorum, by its signer's word. ``time`` is that of its report.
    claimed_time: Omittable[Time] = UNSET
    review_by: Omittable[Time] = UNSET
    reviewed: Omittable[Time | None] = UNSET
    access: Omittable[Id] = UNSET
    # Null unless the entry is a permitted read.
    served: bool | None = None
    until: Omittable[Time] = UNSET
    served_transaction: Omittable[Hex] = UNSET
    served_time: Omittable[Time] = UNSET
    received: Omittable[bool] = UNSET
    received_transaction: Omittable[Hex] = UNSET
    received_time: Omittable[Time] = UNSET
    study: Omittable[Id] = UNSET
    version: Omittable[int] = UNSET
    joined: Omittable[list[Id]] = UNSET
    left: Omittable[list[Id]] = UNSET
    amends: Omittable[Id] = UNSET
    repeats: Omittable[Id] = UNSET
    # How many tags a correction has dropped.
    labels_removed: Omittable[int] = UNSET
    # The entry registers an unclaimed chart, or claims one.
    without_key: Omittable[bool] = UNSET
    # Why a holder retains a record despite its erasure.
    basis: Omittable[str] = UNSET
    other_member: Omittable[str] = UNSET
    # The member that has reported a listing of records.
    reporter: Omittable[str] = UNSET
    practitioner: Omittable[Did] = UNSET
    start: Omittable[Time] = UNSET
    delegate: Omittable[Did] = UNSET
    scopes: Omittable[list[str]] = UNSET
    attested_by: Omittable[list[str]] = UNSET
    request: Omittable[Id] = UNSET
    categories: Omittable[list[str]] = UNSET
    ends: Omittable[Time] = UNSET
    proposal: Omittable[Id] = UNSET
    # The member whose key has signed two contradicting votes.
    equivocator: Omittable[str] = UNSET
    field: Omittable[str] = UNSET
    detail: Omittable[str] = UNSET
    # How many records the transaction names. Each has its own entry.
    together: Omittable[int] = UNSET
    # The count of refusals, once it is beyond a limit. The trail then has only each doubling.
    refused_so_far: Omittable[int] = UNSET
    # The patient's own hospital.
    sponsor: Omittable[str | None] = UNSET
    # The actor is the patient's own account, which has activated this chart.
    is_patient: Omittable[bool] = UNSET
    approve: Omittable[bool] = UNSET
    change: Omittable[ProposedChange] = UNSET
    # The proposals that have ended with this entry.
    decided: Omittable[list[ProposalDecision]] = UNSET

    @property
    def at(self) -> datetime:
        """Its ``time`` as a ``datetime``."""
        return datetime.fromisoformat(self.time)


class TrailPage(Struct, kw_only=True):
    """A page of a trail, the oldest entry first. ``next`` is ``after`` of the next page.

    ``height`` and ``time`` are those of the newest block, by which permits and emergencies expire. ``withheld``: a
    delegate gets only some entries. ``owed_entries``: the node has yet to report so many of an outage, of any patient.
    """

    entries: list[TrailLine]
    next: int | None
    height: int
    time: Time
    withheld: Omittable[bool] = UNSET
    lost_periods: Omittable[list[LostPeriod]] = UNSET
    owed_entries: Omittable[int] = UNSET
