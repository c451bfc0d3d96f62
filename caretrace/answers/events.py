"""The events of transactions, and the stream of blocks that carries them."""

import msgspec
from msgspec import UNSET, Struct

from caretrace.answers.fields import Did, Hex, Id, Omittable, Time


class EnrolledPatient(Struct, kw_only=True):
    """A patient who joins a study, and the terms of their rule that permit it."""

    patient: Did
    permission: str
    modifiers: list[str]


class ReadEvent(Struct, kw_only=True):
    """One of the reads that a transaction has served or confirmed."""

    access: Id
    record: Id


class PermitEvent(Struct, kw_only=True):
    """One of the reads that a transaction has permitted: by a ``consent``, or on another ``ground``."""

    access: Id
    record: Id
    consent: Id | None
    ground: Omittable[str] = UNSET
    until: Time


class GroundEvent(Struct, kw_only=True):
    """What permits the records at some ``places`` of a disclosure: a ``consent``, or another ``ground``."""

    consent: Id | None
    ground: Omittable[str] = UNSET
    until: Time
    places: list[int]


class RefusalEvent(Struct, kw_only=True):
    """One of the reads that a transaction has refused."""

    record: Id
    code: str
    field: str


class Event(Struct, kw_only=True):
    """Something that a transaction has done. Its ``kind``, such as ``consent.granted``, decides which fields it has.

    docs/reference/events.md lists the fields of each kind. Here, the names of times have no unit.
    """

    kind: str
    patient: Omittable[Did | None] = UNSET
    practitioner: Omittable[Did | None] = UNSET
    delegate: Omittable[Did | None] = UNSET
    second: Omittable[Did | None] = UNSET
    requester: Omittable[Did] = UNSET
    person: Omittable[Did] = UNSET
    by: Omittable[Did] = UNSET
    party: Omittable[Did] = UNSET
    researcher: Omittable[Did] = UNSET
    board: Omittable[Did] = UNSET
    patients: Omittable[list[Did]] = UNSET
    joining: Omittable[list[Did]] = UNSET
    leaving: Omittable[list[Did]] = UNSET
    member: Omittable[str | None] = UNSET
    custodian: Omittable[str] = UNSET
    other_member: Omittable[str] = UNSET
    reporter: Omittable[str] = UNSET
    reviewer: Omittable[str] = UNSET
    successor: Omittable[str] = UNSET
    name: Omittable[str] = UNSET
    members: Omittable[list[str]] = UNSET
    consent: Omittable[Id | None] = UNSET
    study: Omittable[Id | None] = UNSET
    case: Omittable[Id | None] = UNSET
    exclusion: Omittable[Id] = UNSET
    team: Omittable[Id] = UNSET
    request: Omittable[Id] = UNSET
    access: Omittable[Id] = UNSET
    record: Omittable[Id] = UNSET
    amends: Omittable[Id] = UNSET
    repeats: Omittable[Id] = UNSET
    link: Omittable[Id] = UNSET
    holding: Omittable[Id] = UNSET
    quarantine: Omittable[Id] = UNSET
    proposal: Omittable[Id] = UNSET
    evidence: Omittable[Id] = UNSET
    joined: Omittable[list[Id]] = UNSET
    left: Omittable[list[Id]] = UNSET
    sources: Omittable[list[Id]] = UNSET
    start: Omittable[Time] = UNSET
    end: Omittable[Time] = UNSET
    from_: Omittable[Time] = msgspec.field(default=UNSET, name="from")
    until: Omittable[Time] = UNSET
    ends: Omittable[Time] = UNSET
    valid_from: Omittable[Time] = UNSET
    valid_until: Omittable[Time] = UNSET
    review_by: Omittable[Time] = UNSET
    claimed: Omittable[Time] = UNSET
    would_refuse: Omittable[str | None] = UNSET
    finishes: Omittable[Time] = UNSET
    given: Omittable[Time] = UNSET
    due: Omittable[Time] = UNSET
    ground: Omittable[str] = UNSET
    purpose: Omittable[str] = UNSET
    category: Omittable[str] = UNSET
    reason: Omittable[str] = UNSET
    verdict: Omittable[str] = UNSET
    basis: Omittable[str] = UNSET
    role: Omittable[str] = UNSET
    permission: Omittable[str] = UNSET
    change: Omittable[str] = UNSET
    ending: Omittable[str] = UNSET
    office: Omittable[str | None] = UNSET
    categories: Omittable[list[str]] = UNSET
    scopes: Omittable[list[str]] = UNSET
    modifiers: Omittable[list[str]] = UNSET
    roles: Omittable[list[str]] = UNSET
    permitted: Omittable[list[PermitEvent]] = UNSET
    refused: Omittable[list[RefusalEvent]] = UNSET
    reads: Omittable[list[ReadEvent]] = UNSET
    records: Omittable[list[Id]] = UNSET
    grounds: Omittable[list[GroundEvent]] = UNSET
    participants: Omittable[list[EnrolledPatient]] = UNSET
    gtin: Omittable[str] = UNSET
    lot: Omittable[str] = UNSET
    wrong_lot: Omittable[str] = UNSET
    prefix: Omittable[str] = UNSET
    how: Omittable[str] = UNSET
    finding: Omittable[str] = UNSET
    series: Omittable[Hex | None] = UNSET
    organisation_key: Omittable[Hex] = UNSET
    successor_key: Omittable[Hex] = UNSET
    signing_key: Omittable[Hex] = UNSET
    protocol: Omittable[Hex] = UNSET
    digest: Omittable[Hex] = UNSET
    root: Omittable[Hex] = UNSET
    node_key: Omittable[Hex | None] = UNSET
    service_key: Omittable[Hex | None] = UNSET
    encryption_key: Omittable[Hex | None] = UNSET
    officers: Omittable[list[Hex]] = UNSET
    count: Omittable[int] = UNSET
    version: Omittable[int] = UNSET
    page: Omittable[int] = UNSET
    pages: Omittable[int] = UNSET
    number: Omittable[int] = UNSET
    level: Omittable[int] = UNSET
    epoch: Omittable[int] = UNSET
    view: Omittable[int] = UNSET
    height: Omittable[int] = UNSET
    needed: Omittable[int] = UNSET
    permits: Omittable[bool] = UNSET
    accepted: Omittable[bool] = UNSET
    holds: Omittable[bool] = UNSET
    regulates: Omittable[bool] = UNSET
    approve: Omittable[bool] = UNSET
    treats: Omittable[bool] = UNSET
    field: Omittable[str] = UNSET
    detail: Omittable[str] = UNSET
    data: Omittable[dict[str, int | str]] = UNSET


class TransactionEvents(Struct, kw_only=True):
    """The outcome of one transaction. Its ``status`` is ``ok``, or the code of a refusal."""

    transaction: Hex
    status: str
    events: list[Event]


class BlockEvents(Struct, kw_only=True):
    """One message of ``GET /v1/events``: a block, with the outcomes that the caller may see."""

    height: int
    hash: Hex
    time: Time
    outcomes: list[TransactionEvents]
