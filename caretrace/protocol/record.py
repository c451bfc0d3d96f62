"""Transactions and events about records: registration, corrections, copies, releases and erasure.

The ledger never has a record's content. It has:

* a *commitment*: a keyed digest, against which a reader checks the content (``caretrace.keys.encryption``);
* a *pointer*: the record's location, encrypted to its *custodian*, which is the member that has registered it;
* its categories and years in the clear, and its sensitivity labels only as keyed *tags*.

A *holder* is the custodian, or a member with a copy. To erase a record, each holder destroys its data key.
"""

from typing import Annotated, ClassVar

import msgspec

from caretrace.protocol.codec import Bytes16, Bytes32, Bytes64, Code, MemberName, Uint, Value
from caretrace.protocol.declaring import EventBase, method
from caretrace.protocol.emergency import WORDS_READERS_MAX, SealedWords

POINTER_BYTES_MAX = 1024
TAGS_MAX = 16
YEAR_MIN = 1850


# --- Registration -----------------------------------------------------------------------------------------------------


Tag = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]


@method("record.register", signers="the custodian's service key", action="add-record", by_member=True)
class RegisterRecord(Value, frozen=True):
    """Register a record. ``year`` is the clinical year, 0 if unknown."""

    patient: Bytes32
    category: Code
    tags: Annotated[tuple[Tag, ...], msgspec.Meta(max_length=TAGS_MAX)]
    year: Uint
    commitment: Bytes32
    pointer: Annotated[bytes, msgspec.Meta(min_length=1, max_length=POINTER_BYTES_MAX)]


# --- Records with all their kinds -------------------------------------------------------------------------------------
# From protocol version 1 on, a transaction states everything about a record that consents can be about.


CATEGORIES_MAX = 16
TAGS_PER_LABEL_MAX = 32


class Kinds(Value, frozen=True):
    """All categories of a record, its labels and its years.

    The first category is the main one. Each label is stated by the tags with which a rule may name it. The record is of
    the years from ``first_year`` to ``last_year``; 0 is an open end.
    """

    categories: Annotated[tuple[Code, ...], msgspec.Meta(min_length=1, max_length=CATEGORIES_MAX)]
    labels: Annotated[
        tuple[Annotated[tuple[Bytes16, ...], msgspec.Meta(min_length=1, max_length=TAGS_PER_LABEL_MAX)], ...],
        msgspec.Meta(max_length=TAGS_MAX),
    ]
    first_year: Uint
    last_year: Uint


@method("record.register/2", signers="the custodian's service key", action="add-record", by_member=True, since=1)
class RegisterRecordOfKinds(Value, frozen=True):
    """Register a record with all its ``kinds``; ``tags`` are those of its own labels."""

    patient: Bytes32
    kinds: Kinds
    tags: Annotated[tuple[Bytes16, ...], msgspec.Meta(max_length=TAGS_MAX)]
    commitment: Bytes32
    pointer: Annotated[bytes, msgspec.Meta(min_length=1, max_length=POINTER_BYTES_MAX)]


@method("record.amend/2", signers="the correcting member's service key", action="amend-record", by_member=True, since=1)
class AmendRecordOfKinds(Value, frozen=True):
    """Register a correction of ``record``. The other arguments describe the correction, as in ``record.register/2``."""

    record: Bytes32
    kinds: Kinds
    tags: Annotated[tuple[Bytes16, ...], msgspec.Meta(max_length=TAGS_MAX)]
    commitment: Bytes32
    pointer: Annotated[bytes, msgspec.Meta(min_length=1, max_length=POINTER_BYTES_MAX)]


# --- Several records in one transaction -------------------------------------------------------------------------------
# From protocol version 2 on. The records are of one patient, and the transaction registers all of them or none.


REGISTERED_MAX = 50
"""The maximum number of records in one transaction. With more, its outcome could exceed the size limit."""
REPEATED_MAX = 40
"""The same for ``record.register/4``, whose events are longer."""


class NewRecord(Value, frozen=True):
    """One record, as ``record.register/2`` states it."""

    kinds: Kinds
    tags: Annotated[tuple[Bytes16, ...], msgspec.Meta(max_length=TAGS_MAX)]
    commitment: Bytes32
    pointer: Annotated[bytes, msgspec.Meta(min_length=1, max_length=POINTER_BYTES_MAX)]


@method("record.register/3", signers="the custodian's service key", action="add-record", by_member=True, since=2)
class RegisterRecords(Value, frozen=True):
    """Register records of a patient together.

    Their ids are made of the signer's key and ``salt``, 32 random bytes. So the custodian knows them before it has
    encrypted the records, and the contents can refer to each other.
    """

    patient: Bytes32
    salt: Bytes32
    records: Annotated[tuple[NewRecord, ...], msgspec.Meta(min_length=1, max_length=REGISTERED_MAX)]


class RepeatingRecord(NewRecord, frozen=True):
    """One record, and the erased record that it ``repeats``, if any."""

    repeats: Bytes32 | None


@method("record.register/4", signers="the custodian's service key", action="add-record", by_member=True, since=3)
class RegisterRepeatingRecords(RegisterRecords, frozen=True):
    """Register records as ``record.register/3`` does. The trail shows which of them repeat an erased record."""

    records: Annotated[tuple[RepeatingRecord, ...], msgspec.Meta(min_length=1, max_length=REPEATED_MAX)]


# --- Corrections, copies and erasure ----------------------------------------------------------------------------------


@method("record.amend", signers="the correcting member's service key", action="amend-record", by_member=True)
class AmendRecord(Value, frozen=True):
    """Register a correction of ``record``. The other arguments describe the correction, as in ``RegisterRecord``."""

    record: Bytes32
    category: Code
    tags: Annotated[tuple[Bytes16, ...], msgspec.Meta(max_length=TAGS_MAX)]
    year: Uint
    commitment: Bytes32
    pointer: Annotated[bytes, msgspec.Meta(min_length=1, max_length=POINTER_BYTES_MAX)]


@method(
    "record.hold",
    signers="the service key of the member that gets a copy",
    action="hold-record",
    by_member=True,
    sponsored=True,
)
class HoldRecord(Value, frozen=True):
    """Announce that a member is about to get a copy of the record and of its data key."""

    record: Bytes32


@method(
    "record.request_erasure",
    signers="the patient; from version 5 on also a guardian",
    action="request-erasure",
    urgent=True,
)
class RequestErasure(Value, frozen=True):
    """Ask every holder to erase a record."""

    record: Bytes32


@method("record.take_back", signers="the patient, or a delegate", action="take-back", urgent=True, since=3)
class TakeBackCopy(Value, frozen=True):
    """Ask a member to destroy its copy of a record. The record stays at the other holders."""

    record: Bytes32
    member: MemberName


@method("labels.released", signers="the giving member's service key", action="release-labels", by_member=True, since=3)
class ReleaseLabels(Value, frozen=True):
    """Announce that ``member`` is about to get a key of a patient's labels."""

    patient: Bytes32
    member: MemberName


def forget_preimage(chain_id: bytes, record: bytes) -> bytes:
    """Return what a patient signs so that a hospital no longer recognises an erased record. It is off-ledger."""
    return b"CARETRACE/forget/1" + chain_id + record


@method("record.destroyed", signers="a holder's service key", action="destroy-record", by_member=True)
class DestroyedRecord(Value, frozen=True):
    """State that a holder has destroyed its data key of the record."""

    record: Bytes32


@method("record.retained", signers="a holder's service key", action="retain-record", by_member=True, sponsored=True)
class RetainRecord(Value, frozen=True):
    """State that a law requires a holder to keep the record until ``until_s``."""

    record: Bytes32
    basis: Code
    until_s: Uint


# --- Events -----------------------------------------------------------------------------------------------------------


class RecordRegistered(EventBase, frozen=True, tag="record.registered"):
    """A custodian registered a new record of the patient. Corrections have ``RecordAmended``."""

    subjects: ClassVar[tuple[str, ...]] = ("record", "patient")
    action = "add-record"
    actors = ("custodian",)

    record: Bytes32
    patient: Bytes32
    custodian: MemberName
    category: Code


class RecordAddedAgain(RecordRegistered, frozen=True, tag="record.added_again"):
    """A custodian registered a new record that ``repeats`` one which the patient had erased."""

    subjects = ("record", "patient", "repeats")

    repeats: Bytes32


class RecordAmended(EventBase, frozen=True, tag="record.amended"):
    """A member registered ``record``, a correction of the record ``amends``, which stays."""

    subjects = ("record", "amends", "patient")
    action = "amend-record"
    actors = ("custodian",)

    record: Bytes32
    amends: Bytes32
    patient: Bytes32
    custodian: MemberName
    category: Code


class RecordHeld(EventBase, frozen=True, tag="record.held"):
    """Another member gets a copy of the record and of its data key."""

    subjects = ("record", "patient")
    action = "hold-record"
    actors = ("member",)

    record: Bytes32
    patient: Bytes32
    member: MemberName


class CopyTakenBack(EventBase, frozen=True, tag="record.taken_back"):
    """The patient, or a delegate, asked ``other_member`` to destroy its copy of the record."""

    subjects = ("record", "patient")
    action = "take-back"
    actors = ("delegate", "patient")

    record: Bytes32
    patient: Bytes32
    other_member: MemberName
    delegate: Bytes32 | None


class ErasureRequested(EventBase, frozen=True, tag="erasure.requested"):
    """The patient asked for the record's erasure; ``members`` hold its data key and have to answer."""

    subjects = ("record", "patient")
    action = "request-erasure"
    actors = ("patient",)

    record: Bytes32
    patient: Bytes32
    members: Annotated[tuple[MemberName, ...], msgspec.Meta(max_length=64)]


class RecordDestroyed(EventBase, frozen=True, tag="record.destroyed"):
    """A holder destroyed its data key of the record."""

    subjects = ("record", "patient")
    action = "destroy-record"
    actors = ("member",)

    record: Bytes32
    patient: Bytes32
    member: MemberName


class RecordRetained(EventBase, frozen=True, tag="record.retained"):
    """A holder has to keep the record: on which legal basis, and until when (seconds since 1970)."""

    subjects = ("record", "patient")
    action = "retain-record"
    actors = ("member",)

    record: Bytes32
    patient: Bytes32
    member: MemberName
    basis: Code
    until_s: Uint


class LabelsReleased(EventBase, frozen=True, tag="labels.released"):
    """``other_member`` gets a key of the patient's labels from ``member``."""

    subjects = ("patient",)
    action = "release-labels"
    actors = ("member",)

    patient: Bytes32
    member: MemberName
    other_member: MemberName


# --- Corrections that patients ask for --------------------------------------------------------------------------------
# A member that agrees has no transaction of its own: it registers a correction (``AmendRecord``).


Reasons = Annotated[tuple[SealedWords, ...], msgspec.Meta(min_length=1, max_length=WORDS_READERS_MAX)]


@method(
    "record.request_correction",
    signers="the patient, or a delegate who may read",
    action="request-correction",
    since=1,
)
class RequestCorrection(Value, frozen=True):
    """Ask the custodian to correct a record. ``words`` say what is wrong, encrypted to each reader."""

    record: Bytes32
    words: Reasons


@method(
    "record.refuse_correction",
    signers="the custodian's service key",
    action="refuse-correction",
    by_member=True,
    sponsored=True,
    since=1,
)
class RefuseCorrection(Value, frozen=True):
    """Refuse to correct a record. ``words`` say why, encrypted to each reader."""

    record: Bytes32
    words: Reasons


class CorrectionRequested(EventBase, frozen=True, tag="correction.requested"):
    """The patient, or ``delegate`` for them, asked the custodian to correct a record."""

    subjects = ("record", "patient", "delegate")
    action = "request-correction"
    actors = ("delegate", "patient")

    record: Bytes32
    patient: Bytes32
    delegate: Bytes32 | None
    custodian: MemberName


class CorrectionRefused(EventBase, frozen=True, tag="correction.refused"):
    """The custodian refused to correct a record."""

    subjects = ("record", "patient")
    action = "refuse-correction"
    actors = ("custodian",)

    record: Bytes32
    patient: Bytes32
    custodian: MemberName


# --- Releases ---------------------------------------------------------------------------------------------------------
# A record labelled TBOO waits until a clinician releases it to its patient.


def release_preimage(chain_id: bytes, record: bytes) -> bytes:
    """Return what is signed for the release of a record."""
    return b"CARETRACE/release-to-patient/1" + chain_id + record


@method(
    "record.released",
    signers="the custodian's service key",
    action="release-record",
    by_member=True,
    since=1,
)
class ReleaseRecord(Value, frozen=True):
    """Let the patient read a delayed record. A clinician's key has signed CARETRACE/release-to-patient/1."""

    record: Bytes32
    signing_key: Bytes32
    signature: Bytes64


class RecordReleased(EventBase, frozen=True, tag="record.released"):
    """A clinician of the custodian let the patient read a record whose release was delayed."""

    subjects = ("record", "patient", "practitioner")
    action = "release-record"
    actors = ("practitioner",)

    record: Bytes32
    patient: Bytes32
    practitioner: Bytes32
    custodian: MemberName


RecordEvent = (
    RecordRegistered
    | RecordAddedAgain
    | RecordAmended
    | RecordHeld
    | CopyTakenBack
    | ErasureRequested
    | RecordDestroyed
    | RecordRetained
    | LabelsReleased
    | CorrectionRequested
    | CorrectionRefused
    | RecordReleased
)
