"""Responses about the ledger itself: transactions, blocks, values of the state, and verification."""

import msgspec
from msgspec import UNSET, Struct

from caretrace.answers.events import Event
from caretrace.answers.fields import Hex, Id, Omittable, Time


class RefusedEnvelope(Struct, kw_only=True):
    """Why the node did not accept the envelope at an ``index`` of the request."""

    index: int
    code: str
    detail: Omittable[str] = UNSET
    field: Omittable[str] = UNSET
    hint: Omittable[str] = UNSET


class Submission(Struct, kw_only=True):
    """The ids of the transactions that the node has accepted, and the envelopes that it has refused."""

    transactions: list[Hex]
    refused: list[RefusedEnvelope]


class Transaction(Struct, kw_only=True):
    """A committed transaction. Its ``status`` is ``ok``, or the code of a refusal. Only its receipt proves it.

    ``withheld``: a delegate gets only some of its events.
    """

    transaction: Hex
    height: int
    index: int
    status: str
    time: Time
    method: str
    events: list[Event]
    message: Omittable[str] = UNSET
    hint: Omittable[str] = UNSET
    withheld: Omittable[bool] = UNSET


class MemberSignature(Struct, kw_only=True):
    """The signature that this node's member adds to a transaction."""

    signature: Hex


class Matches(Struct, kw_only=True):
    """The complete ids that begin with a prefix. If the ledger has none, ``pending`` transactions may match."""

    matches: list[str]
    pending: Omittable[list[Hex]] = UNSET


class PendingTransaction(Struct, kw_only=True):
    """A transaction that waits for a block. ``member`` pays for it.

    It registers a number of ``records``. If it ``expires``, their custodian signs it again.
    """

    transaction: Hex
    method: str
    member: str
    records: int
    expires: Time


class PendingList(Struct, kw_only=True):
    """The oldest of a ``total`` of pending transactions, and ``why`` the node sees no new blocks, if it knows."""

    transactions: list[PendingTransaction]
    total: int
    why: str | None


class TransactionStatus(Struct, kw_only=True):
    """A transaction of a block: ``ok``, or the code of its refusal."""

    transaction: Hex
    status: str


class Block(Struct, kw_only=True):
    """A committed block. The first one, at height 0, has only the fields of its header."""

    height: int
    hash: Hex
    parent: Hex
    time: Time
    proposer: str
    # Numbers the sets of validators.
    epoch: int
    # The consensus view in which it was first proposed. ``view`` is that of its certificate.
    first_view: int
    tx_count: int
    tx_bytes: int
    tx_root: Hex
    # Covers the digest and the result of every block below.
    history_root: Hex
    state_root: Omittable[Hex] = UNSET
    outcomes_root: Omittable[Hex] = UNSET
    view: Omittable[int] = UNSET
    signers: Omittable[list[str]] = UNSET
    transactions: Omittable[list[TransactionStatus]] = UNSET


class StateValue(Struct, kw_only=True):
    """The value of a key in the state. ``proof``, ``header``, ``result`` and ``certificate`` come on request."""

    key: Hex
    value: Hex | None
    height: int
    state_root: Hex
    proof: Omittable[Hex] = UNSET
    header: Omittable[Hex] = UNSET
    result: Omittable[Hex] = UNSET
    certificate: Omittable[Hex | None] = UNSET


class Progress(Struct, kw_only=True):
    """How much of a long job is done."""

    done: int
    of: int


class ProgressLine(Struct, kw_only=True):
    """A JSON line that a long job sends from time to time, before its report."""

    progress: Progress


class StoppedJob(Struct, kw_only=True):
    """Replaces the report of a job that could not go on, with the reason."""

    stopped: str


class LedgerDamage(Struct, kw_only=True):
    """The first damaged place in the ledger."""

    # Null if the damage belongs to no block.
    height: int | None
    area: str
    why: str


class LedgerReport(Struct, kw_only=True):
    """The result of verifying the blocks between two heights."""

    ok: bool
    from_: int = msgspec.field(name="from")
    to: int
    blocks: int
    first_bad: Omittable[LedgerDamage] = UNSET


class RecordDamage(Struct, kw_only=True):
    """A stored record that is missing, or differs from its registration.

    ``may_be_erased``: a reopening of the ledger may have dropped the request for its erasure.
    """

    record: Id
    code: str
    why: str
    may_be_erased: Omittable[bool] = UNSET


class VaultReport(Struct, kw_only=True):
    """The result of decrypting every record of a member. ``not_on_ledger`` are stored, but cannot be read.

    ``given_up`` are the damaged records that the operator has listed in ``lost-records.txt``. They leave it ``ok``.
    """

    ok: bool
    records: int
    damaged: list[RecordDamage]
    # The records that were repaired from a backup.
    restored: list[Id]
    discarded: Omittable[list[Id]] = UNSET
    not_on_ledger: Omittable[list[Id]] = UNSET
    given_up: Omittable[list[RecordDamage]] = UNSET


class ChangedSeal(Struct, kw_only=True):
    """A checkpoint (``seal``) whose entries in the access log no longer match the ledger."""

    seal: int
    why: str


class AccessLogReport(Struct, kw_only=True):
    """The result of comparing a member's access log with its checkpoints on the ledger."""

    ok: bool
    seals: int
    # The entries that match their checkpoints.
    lines: int
    # The entries that cannot be checked, because the log no longer knows their patients.
    forgotten: int
    # The ranges of checkpoints whose entries the member no longer has.
    lost_seals: list[list[int]]
    changed: list[ChangedSeal]


class PruningReport(Struct, kw_only=True):
    """How many ``blocks`` were removed, the lowest one that is left, and the members that keep the others."""

    blocks: int
    from_: int = msgspec.field(name="from")
    kept_by: list[str]
