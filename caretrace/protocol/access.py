"""Transactions and events about reading records: requests, servings, confirmations and disclosures.

A read has three steps. The ledger *permits* it, and the permit is called an *access*. The custodian, which is the
member that has the record, *serves* it: it announces that it hands over the key. The reader then confirms that it is
*received*. In events, ``requester`` is the reader, and ``member`` is the hospital through which they act.
"""

from typing import Annotated

import msgspec

from caretrace.protocol.codec import Bytes32, Code, MemberName, Uint, Value, tagged_digest
from caretrace.protocol.declaring import EventBase, method

# --- One record -------------------------------------------------------------------------------------------------------


@method("access.request", signers="the reader", action="read")
class RequestAccess(Value, frozen=True):
    """Ask to read a record. ``case`` cites an emergency that the reader has opened."""

    record: Bytes32
    purpose: Code
    case: Bytes32 | None = None


@method("access.served", signers="the custodian's service key", action="serve", by_member=True)
class ServeAccess(Value, frozen=True):
    """Announce that the custodian is about to hand over the record's key."""

    access: Bytes32


@method("access.received", signers="the reader", action="receive")
class ReceiveAccess(Value, frozen=True):
    """Confirm that the reader has read what was served."""

    access: Bytes32


class AccessPermitted(EventBase, frozen=True, tag="access.permitted", kw_only=True):
    """A read was permitted until ``until_ms``: by a consent, for a study, or by the emergency ``case``.

    Without any of these, patients read their own record. From version 3 on, ``consent`` may name another ground.
    """

    subjects = ("access", "record", "patient", "requester", "consent", "study", "case")
    action = "read"
    actors = ("requester",)

    access: Bytes32
    record: Bytes32
    patient: Bytes32
    requester: Bytes32
    member: MemberName
    custodian: MemberName
    purpose: Code
    consent: Bytes32 | None
    study: Bytes32 | None
    until_ms: Uint
    case: Bytes32 | None = None


class AccessDenied(EventBase, frozen=True, tag="access.denied"):
    """A read was refused. ``case`` is the emergency that it cited."""

    subjects = ("record", "patient", "requester", "case")

    record: Bytes32
    patient: Bytes32
    requester: Bytes32
    member: MemberName
    purpose: Code
    case: Bytes32 | None = None


class AccessDeniedOften(EventBase, frozen=True, tag="access.denied_often"):
    """Refusals have reached ``count`` in this window, which is beyond a limit. Only each doubling is in the trail."""

    subjects = ("patient",)

    patient: Bytes32
    count: Uint


class AccessServed(EventBase, frozen=True, tag="access.served", kw_only=True):
    """The custodian may now hand over the record's key. The record counts as read."""

    subjects = ("access", "record", "patient", "requester")

    access: Bytes32
    record: Bytes32
    patient: Bytes32
    requester: Bytes32
    member: MemberName
    custodian: MemberName
    purpose: Code


class AccessReceived(EventBase, frozen=True, tag="access.received"):
    """The reader confirmed that they have read what was served."""

    subjects = ("access", "record", "patient", "requester")

    access: Bytes32
    record: Bytes32
    patient: Bytes32
    requester: Bytes32
    member: MemberName


# --- Several records in one transaction -------------------------------------------------------------------------------
# From protocol version 2 on. The records are of one patient, and each is still decided by itself.
# ``block.single_outcomes`` turns these events into those of single reads.


READS_MAX = 64
"""The maximum number of records in one transaction. With more, its outcome could exceed the size limit."""
_Some = Annotated[tuple[Bytes32, ...], msgspec.Meta(min_length=1, max_length=READS_MAX)]


def _require_distinct(ids: tuple[bytes, ...]) -> None:
    if len(set(ids)) != len(ids):
        raise ValueError("nothing may be named twice")


@method("access.request/2", signers="the reader", action="read", since=2)
class RequestReads(Value, frozen=True):
    """Ask to read records of one patient that have one custodian.

    ``case`` cites an emergency that the reader has opened. ``login`` is required if the hospital keeps the reader's
    key, and not allowed otherwise: a digest of how the person logged in, which the hospital can open in a dispute.
    """

    records: _Some
    purpose: Code
    case: Bytes32 | None = None
    login: Bytes32 | None = None

    def __post_init__(self) -> None:
        """Refuse a record that is named twice."""
        _require_distinct(self.records)


@method("access.served/2", signers="the custodian's service key", action="serve", by_member=True, since=2)
class ServeReads(Value, frozen=True):
    """Announce that the custodian is about to hand over the keys of these records, to one reader for one purpose."""

    accesses: _Some

    def __post_init__(self) -> None:
        """Refuse an access that is named twice."""
        _require_distinct(self.accesses)


@method("access.received/2", signers="the reader", action="receive", since=2)
class ReceiveReads(Value, frozen=True):
    """Confirm that the reader has read what was served."""

    accesses: _Some

    def __post_init__(self) -> None:
        """Refuse an access that is named twice."""
        _require_distinct(self.accesses)


class PermittedRead(Value, frozen=True):
    """One record that may be read until ``until_ms``, and the consent that permits it, if one does."""

    access: Bytes32
    record: Bytes32
    consent: Bytes32 | None
    until_ms: Uint


class RefusedRead(Value, frozen=True):
    """One record that may not be read: the code of the refusal, and the argument at fault."""

    record: Bytes32
    code: Annotated[str, msgspec.Meta(pattern=r"\A[a-z_.]{1,64}\Z")]
    field: Annotated[str, msgspec.Meta(max_length=32)]


class Read(Value, frozen=True):
    """One access, and its record."""

    access: Bytes32
    record: Bytes32


class _JointEvent(EventBase, frozen=True):
    """What happened to several reads of one patient's records by one reader."""

    patient: Bytes32
    requester: Bytes32
    member: MemberName


class ReadsDecided(_JointEvent, frozen=True, tag="access.decided", kw_only=True):
    """Reads were permitted or refused, each by itself."""

    subjects = ("accesses", "records", "consents", "patient", "requester", "case")

    custodian: MemberName
    purpose: Code
    case: Bytes32 | None
    permitted: Annotated[tuple[PermittedRead, ...], msgspec.Meta(max_length=READS_MAX)]
    refused: Annotated[tuple[RefusedRead, ...], msgspec.Meta(max_length=READS_MAX)]

    @property
    def accesses(self) -> tuple[bytes, ...]:
        """The permits."""
        return tuple(each.access for each in self.permitted)

    @property
    def records(self) -> tuple[bytes, ...]:
        """All records that were asked for."""
        return (*(each.record for each in self.permitted), *(each.record for each in self.refused))

    @property
    def consents(self) -> tuple[bytes, ...]:
        """The consents that permit something."""
        return tuple(each.consent for each in self.permitted if each.consent is not None)


class ReadsServed(_JointEvent, frozen=True, tag="access.served/2", kw_only=True):
    """The custodian may now hand over the keys of these records, which count as read. Those refused are withheld."""

    subjects = ("accesses", "records", "patient", "requester")

    custodian: MemberName
    purpose: Code
    case: Bytes32 | None
    reads: Annotated[tuple[Read, ...], msgspec.Meta(max_length=READS_MAX)]
    refused: Annotated[tuple[RefusedRead, ...], msgspec.Meta(max_length=READS_MAX)]

    @property
    def accesses(self) -> tuple[bytes, ...]:
        """The ids of the served accesses."""
        return tuple(each.access for each in self.reads)

    @property
    def records(self) -> tuple[bytes, ...]:
        """All records that were to be served."""
        return (*(each.record for each in self.reads), *(each.record for each in self.refused))


class ReadsReceived(_JointEvent, frozen=True, tag="access.received/2"):
    """The reader confirmed that they have read what was served."""

    subjects = ("accesses", "records", "patient", "requester")

    reads: Annotated[tuple[Read, ...], msgspec.Meta(max_length=READS_MAX)]

    @property
    def accesses(self) -> tuple[bytes, ...]:
        """The ids of the confirmed accesses."""
        return tuple(each.access for each in self.reads)

    @property
    def records(self) -> tuple[bytes, ...]:
        """Their records."""
        return tuple(each.record for each in self.reads)


JointRead = ReadsDecided | ReadsServed | ReadsReceived


# --- Disclosures ------------------------------------------------------------------------------------------------------
# From protocol version 6 on, one transaction that both sides sign replaces request, serving and confirmation.


DISCLOSURES_SINCE = 6
DISCLOSED_MAX = 200
GROUNDS_MAX = 8
"""With more records or grounds, an outcome could exceed the 8 KiB that all verifiers accept."""
_Page = Annotated[tuple[Bytes32, ...], msgspec.Meta(min_length=1, max_length=DISCLOSED_MAX)]


@method(
    "access.disclose", signers="the reader, and the custodian's service key", action="read", since=DISCLOSURES_SINCE
)
class DiscloseRecords(Value, frozen=True):
    """Permit and serve records of one patient that have one custodian.

    ``custodian`` is the member that hands over their keys: that custodian, or one with copies. The other fields are as
    in ``access.request/2``.
    """

    records: _Page
    custodian: MemberName
    purpose: Code
    case: Bytes32 | None = None
    login: Bytes32 | None = None

    def __post_init__(self) -> None:
        """Refuse a record that is named twice."""
        _require_distinct(self.records)


class DisclosureGround(Value, frozen=True):
    """What permits the records at some ``places`` of a disclosure, counted from 0, and until when."""

    consent: Bytes32 | None
    until_ms: Uint
    places: Annotated[tuple[Uint, ...], msgspec.Meta(max_length=DISCLOSED_MAX)]


class RecordsDisclosed(_JointEvent, frozen=True, tag="access.disclosed", kw_only=True):
    """The custodian may now hand over the keys of these records, which count as read. Each has one of ``grounds``."""

    subjects = ("disclosures", "consents", "patient", "requester", "case")

    custodian: MemberName
    purpose: Code
    case: Bytes32 | None
    records: _Page
    grounds: Annotated[tuple[DisclosureGround, ...], msgspec.Meta(max_length=GROUNDS_MAX)]

    @property
    def disclosures(self) -> bytes:
        """The subject that lists the patient's disclosures. It saves an index entry for each record."""
        return disclosures_subject(self.patient)

    @property
    def consents(self) -> tuple[bytes, ...]:
        """The consents that permit something."""
        return tuple(each.consent for each in self.grounds if each.consent is not None)

    def records_with_grounds(self) -> list[tuple[bytes, DisclosureGround]]:
        """Return each record with what permits it, in order."""
        grounds = {place: ground for ground in self.grounds for place in ground.places}
        return [(record, grounds[place]) for place, record in enumerate(self.records)]

    def __post_init__(self) -> None:
        """Refuse a record without a ground, or with two."""
        if sorted(place for ground in self.grounds for place in ground.places) != list(range(len(self.records))):
            raise ValueError("each record must have one ground for its access")


def disclosures_subject(patient: bytes) -> bytes:
    """Return the subject under which a node's index lists the disclosures of a patient's records."""
    return tagged_digest(b"CARETRACE/disclosures/1", patient)


def disclosed_access_id(tx_id: bytes, place: int) -> bytes:
    """Return the access id of a disclosed record. It leads to its transaction without an index entry of its own."""
    return bytes([place]) + tx_id[:-1]


# --- Lists of records -------------------------------------------------------------------------------------------------
# No other event shows that somebody looked at the list of a patient's records.


@method(
    "access.listed",
    signers="the service key of the member whose node showed the list",
    action="list-records",
    by_member=True,
    since=1,
)
class NoteListing(Value, frozen=True):
    """Record that the member showed the list of a patient's records: to ``practitioner``, or to its own operator."""

    patient: Bytes32
    practitioner: Bytes32 | None


class RecordsListed(EventBase, frozen=True, tag="access.listed"):
    """Somebody looked at the list of a patient's records: ``practitioner``, or without one the reporter's operator."""

    subjects = ("patient", "practitioner")
    action = "list-records"
    actors = ("practitioner", "reporter")

    patient: Bytes32
    practitioner: Bytes32 | None
    reporter: MemberName


AccessEvent = (
    AccessPermitted
    | AccessDenied
    | AccessDeniedOften
    | AccessServed
    | AccessReceived
    | ReadsDecided
    | ReadsServed
    | ReadsReceived
    | RecordsDisclosed
    | RecordsListed
)
