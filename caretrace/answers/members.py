"""Responses about members, their proposals and votes, and evidence against them."""

import msgspec
from msgspec import UNSET, Struct

from caretrace.answers.fields import Did, Hex, Id, Omittable, Time


class Officers(Struct, kw_only=True):
    """The keys of a member's officers, and how many of them must sign."""

    keys: list[Hex]
    needed: int


class NextOfficers(Officers, kw_only=True):
    """Officers who replace the current ones at a time, also if no block has been committed since."""

    from_: Time = msgspec.field(name="from")


class Member(Struct, kw_only=True):
    """A member, current or removed, with its public keys.

    ``treats`` is null before protocol version 3, and for a later observer until the others have voted on it.
    ``second_needed_after`` is the time of the verdict because of which its next emergency needs a second hospital.
    """

    name: str
    # Of "validator" and "observer"; empty once it is removed.
    roles: list[str]
    # Whether it is among the current validators.
    validates: bool
    removed: bool
    # The member that has taken it over, at the time ``succeeded``.
    successor: str | None = None
    succeeded: Time | None = None
    predecessors: list[str] = []
    # Whether it treats patients. If false, its practitioners cannot open emergencies. If null, they can, but from
    # protocol version 3 on only with a second hospital.
    treats: bool | None = None
    second_needed_after: Time | None = None
    addresses: list[str]
    # It signs governance and appoints the other three keys: for consensus, transactions and encryption.
    organisation_key: Hex
    node_key: Hex
    service_key: Hex
    encryption_key: Hex
    keys_replaced: Time | None
    officers: Omittable[Officers] = UNSET
    next_officers: NextOfficers | None = None
    # Until when its node may start validating.
    seat_offered_until: Time | None = None


class MemberPage(Struct, kw_only=True):
    """A page of the current members, by name. ``next`` is ``after`` of the next page."""

    members: list[Member]
    next: str | None
    height: Omittable[int] = UNSET


class ProposedChange(Struct, kw_only=True):
    """What a proposal changes about the member with this ``name``. Its ``kind`` decides which fields it has."""

    kind: str
    name: str | None
    # Whether a declared treatment lets a hospital's clinicians read without a consent.
    permits: Omittable[bool] = UNSET
    practitioner: Omittable[Did] = UNSET
    # "ethics" appoints the ``practitioner`` as an ethics board, and null ends that.
    office: Omittable[str | None] = UNSET
    role: Omittable[str] = UNSET
    # The new officers' keys, and how many of them are ``needed`` to sign.
    keys: Omittable[list[Hex]] = UNSET
    needed: Omittable[int] = UNSET
    # The officers change without a week's wait, because the old keys are stolen.
    at_once: Omittable[bool] = UNSET
    # An upgrade: the protocol version, and ``at`` what time it takes effect.
    version: Omittable[int] = UNSET
    at: Omittable[Time] = UNSET
    # A GS1 company prefix, and whether the member ``holds`` it from now on.
    prefix: Omittable[str] = UNSET
    holds: Omittable[bool] = UNSET
    # Whether the member oversees products, and so may recall any lot.
    regulates: Omittable[bool] = UNSET
    treats: Omittable[bool] = UNSET
    successor: Omittable[str] = UNSET
    organisation_key: Omittable[Hex] = UNSET
    node_key: Omittable[Hex] = UNSET
    service_key: Omittable[Hex] = UNSET
    encryption_key: Omittable[Hex] = UNSET
    addresses: Omittable[list[str]] = UNSET


class Vote(Struct, kw_only=True):
    """A member's vote on a proposal."""

    member: str
    approve: bool


class Proposal(Struct, kw_only=True):
    """A proposal and its votes. ``approvals`` and ``rejections`` count only those of current validators.

    A proposal that its proposer has ``withdrawn`` has the status ``rejected``.
    """

    proposal: Id
    # The proposer.
    member: str
    change: ProposedChange
    evidence: str | None
    # "open", "accepted", "rejected", "expired" or "overtaken"; "too late" for an upgrade accepted after its time.
    status: str
    height: int
    time: Time
    until: Time
    ended: Time | None
    votes: list[Vote]
    approvals: int
    rejections: int
    quorum: int
    withdrawn: Omittable[bool] = UNSET


class ProposalPage(Struct, kw_only=True):
    """A page of proposals, the newest first. ``next`` is ``before`` of the next page."""

    proposals: list[Proposal]
    next: Id | None


class Evidence(Struct, kw_only=True):
    """A member's key has signed two contradicting votes, and the ``transaction`` proves it."""

    evidence: Id
    member: str
    node_key: Hex
    reporter: str
    # The epoch, view and height of the two votes.
    epoch: int
    view: int
    height: int
    transaction: Hex
    time: Time


class EvidencePage(Struct, kw_only=True):
    """A page of evidence, the newest first. ``next`` is ``before`` of the next page."""

    evidence: list[Evidence]
    next: Id | None = None


class RemovalEffect(Struct, kw_only=True):
    """How many records nobody could read any more without a member. Unless ``counted_all``, there may be more."""

    member: str
    unreadable_records: int
    counted_all: bool
