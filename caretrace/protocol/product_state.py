"""The status of a pack: the state entries of products, the verdict that follows from them, and its proof.

``product`` defines unit, series, run and holding. ``judge`` gives the verdict on a commissioned unit from the entries
of its lot, its series and itself. A verifier without a node calls it on proved entries.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from caretrace.merkle import list_tree
from caretrace.protocol.block import Header
from caretrace.protocol.codec import Bytes32, DecodeError, Form, Uint, Value
from caretrace.protocol.declaring import Key, Table
from caretrace.protocol.epochs import Epochs
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.product import (
    Finding,
    Gtin,
    Number,
    Part,
    Reason,
    Run,
    SerialNumber,
    lot_id,
    series_id,
    unit_id,
)
from caretrace.protocol.receipt import STATE_RECEIPT_BYTES_MAX, ReceiptError, verify_state_receipt

# --- Entries and verdicts ---------------------------------------------------------------------------------------------
# Each holding has a key of its own as its holder. The key does not reveal the member that owns it.


# ``judge`` returns all but two: a pack is "unknown" or of the "wrong-lot" if its barcode does not fit the ledger.
Verdict = Literal[
    "genuine", "unknown", "wrong-lot", "expired", "recalled", "quarantined", "dispensed", "duplicate-scan"
]


class CompanyPrefix(Value, frozen=True):
    """A GS1 company prefix, and the member that makes products with it."""

    prefix: str
    member: str


class LotEntry(Value, frozen=True, kw_only=True):
    """A lot: its product, its maker, its expiry in seconds, and the level of its recall, if all of it is recalled.

    The level is the class of the recall by the FDA. 1 is the most serious.
    """

    gtin: str
    lot: str
    member: str
    expiry_s: int
    level: int | None
    recaller: str | None
    recalled_ms: int | None


class SeriesEntry(Value, frozen=True, kw_only=True):
    """Units that were commissioned together: their lot, the root of their serial numbers, and what happened to some.

    ``ended`` are the decommissioned and destroyed units.
    """

    lot: bytes
    root: bytes
    count: int
    transaction: bytes
    height: int
    time_ms: int
    recalled: tuple[Run, ...]
    quarantined: tuple[Run, ...]
    ended: tuple[Run, ...]


class Dispensing(Value, frozen=True):
    """A dispensed unit: a commitment to the patient, the key of the former holder, and the time."""

    holder: bytes
    patient: bytes
    transaction: bytes
    time_ms: int


class Sighting(Value, frozen=True):
    """The last report that somebody has a unit in hand: the holder's key or another member's name, and the time."""

    holder: bytes | None
    member: str | None
    time_ms: int


class UnitEntry(Value, frozen=True):
    """A unit with a history of its own. ``doubled`` is the quarantine that two contradicting scans have opened."""

    dispensed: Dispensing | None
    seen: Sighting | None
    doubled: bytes | None


class Stock(Value, frozen=True):
    """Units of one series that are directly in a holding."""

    series: bytes
    runs: tuple[Run, ...]


class Transfer(Value, frozen=True):
    """A shipment in transit: the receiver's key, and until when the receiver can accept it.

    After this time, the holding belongs to the sender again. This needs no transaction.
    """

    receiver: bytes
    until_ms: int


class HoldingEntry(Value, frozen=True, kw_only=True):
    """Goods that are held together, by a key or inside another holding. It may be closed.

    ``holdings`` are the holdings inside it, and ``depth`` is the number of their levels. ``transaction`` is the last
    one that changed its content or its holder, and ``since_ms`` is when its holder got it. If it was shipped, ``terms``
    is a commitment to sender, receiver and price.
    """

    holder: bytes | None
    inside: bytes | None
    is_closed: bool
    stock: tuple[Stock, ...]
    holdings: tuple[bytes, ...]
    depth: int
    terms: bytes | None
    transfer: Transfer | None
    transaction: bytes
    since_ms: int

    def on_its_way(self, time_ms: int) -> Transfer | None:
        """Return the transfer if the holding is in transit at this block time; else None."""
        return self.transfer if self.transfer is not None and time_ms <= self.transfer.until_ms else None

    def runs_of(self, series: bytes) -> tuple[Run, ...]:
        """Return the units of a series that are directly in it."""
        return next((stock.runs for stock in self.stock if stock.series == series), ())

    def with_runs(self, series: bytes, runs: tuple[Run, ...]) -> HoldingEntry:
        """Return the holding with other units of a series in it."""
        others = (stock for stock in self.stock if stock.series != series)
        own = (Stock(series, runs),) if runs else ()
        return replace(self, stock=tuple(sorted((*others, *own), key=lambda stock: stock.series)))


class QuarantineEntry(Value, frozen=True, kw_only=True):
    """Units in quarantine: the reason, the member that asked for it, the deadline for a decision, and the finding.

    ``member`` is None if the holder of the units asked for it.
    """

    series: bytes
    runs: tuple[Run, ...]
    reason: Reason
    member: str | None
    height: int
    time_ms: int
    due_ms: int
    finding: Finding | None
    resolver: str | None
    resolved_ms: int | None


class EndingEntry(Value, frozen=True):
    """Units that were decommissioned together and can be restored: their holding, its holder's key, and the time."""

    part: Part
    holder: bytes
    time_ms: int


COMPANY_PREFIXES = Table(
    Key("prefixes"), tuple[CompanyPrefix, ...], "All GS1 company prefixes with their members, sorted", default=()
)
REGULATORS = Table(Key("regulators"), tuple[str, ...], "The members that oversee products, sorted", default=())
LOTS = Table(Key("lot").by_id("lot"), LotEntry, "A lot")
SERIES = Table(Key("series").by_id("series"), SeriesEntry, "A series of units that were commissioned together")
UNITS = Table(
    Key("unit").by_id("unit"),
    UnitEntry,
    "What happened to a single unit; most units have no entry",
    default=UnitEntry(None, None, None),
)
HOLDINGS = Table(Key("holding").by_id("holding"), HoldingEntry, "A holding, also after everything has left it")
ENDINGS = Table(
    Key("ending").by_id("ending"),
    EndingEntry,
    "Units that a transaction decommissioned, by the first identifier that it makes; from version 1 on",
)
LOT_SERIES = Table(
    Key("lot-series").by_id("lot"), int, "How many series a lot has, if its first was commissioned under version 1"
)
DERIVED_LOTS = Table(
    Key("derived-lots").by_id("lot"),
    tuple[bytes, ...],
    "The lots that were made directly from a lot; from version 3 on",
    default=(),
)
SOURCE_LOTS = Table(
    Key("source-lots").by_id("lot"),
    tuple[bytes, ...],
    "The lots that a lot was directly made from; from version 3 on",
    default=(),
)
LOT_MAKERS = Table(
    Key("lot-maker").by_id("lot"),
    str,
    "The maker of a lot that is connected with others, also after the lot was removed; from version 3 on",
)
RECALL_REASONS = Table(
    Key("recall-reasons").by_id("lot"),
    tuple[str, ...],
    "The reasons that recalls of a lot or of its units have stated, sorted; from version 6 on",
    default=(),
)
QUARANTINES = Table(Key("quarantine").by_id("quarantine"), QuarantineEntry, "A quarantine, also after it was resolved")


class Judged(NamedTuple):
    """A verdict and its reason as a code. The code is ``genuine`` if nothing is wrong."""

    verdict: Verdict
    reason: str


def judge(lot: LotEntry, series: SeriesEntry, number: int, unit: UnitEntry | None, time_s: int) -> Judged:
    """Tell whether a commissioned unit may be used. Of several reasons against it, return the most serious."""
    is_aside = holds(series.quarantined, number)
    if is_aside and unit is not None and unit.doubled is not None:
        return Judged("duplicate-scan", "scanned-twice")
    if lot.level is not None or holds(series.recalled, number):
        return Judged("recalled", f"class-{lot.level}" if lot.level is not None else "some-units")
    if holds(series.ended, number):
        return Judged("quarantined", "decommissioned")
    if is_aside:
        return Judged("quarantined", "in-quarantine")
    if unit is not None and unit.dispensed is not None:
        return Judged("dispensed", "dispensed")
    return Judged("expired", "expired") if lot.expiry_s < time_s else Judged("genuine", "genuine")


# --- Runs -------------------------------------------------------------------------------------------------------------
# A run is a range of unit numbers in a series. Runs are *orderly*: sorted, with at least one unit between any two. So
# each set of units has one form.


Runs = tuple[Run, ...]


def is_orderly(runs: Sequence[Run]) -> bool:
    """Tell whether runs are in order, with at least one unit between any two."""
    return all(before.first + before.count < after.first for before, after in pairwise(runs))


def unit_count(runs: Sequence[Run]) -> int:
    """Return how many units there are."""
    return sum(run.count for run in runs)


def holds(runs: Sequence[Run], number: int) -> bool:
    """Tell whether the runs contain the unit with this index."""
    return any(run.first <= number < run.first + run.count for run in runs)


def joined(runs: Runs, others: Runs) -> Runs:
    """Return the union of two sets of orderly runs."""
    found: list[Run] = []
    for run in sorted((*runs, *others), key=lambda run: run.first):
        if found and run.first <= found[-1].first + found[-1].count:
            last = found[-1]
            end = max(last.first + last.count, run.first + run.count)
            found[-1] = Run(last.first, end - last.first)
        else:
            found.append(run)
    return tuple(found)


def without(runs: Runs, others: Runs) -> Runs:
    """Return the units of ``runs`` that are not in ``others``. Both must be orderly."""
    left: list[Run] = []
    place = 0
    for run in runs:
        first = run.first
        end = run.first + run.count
        while place < len(others) and others[place].first + others[place].count <= first:
            place += 1
        reached = place
        while reached < len(others) and others[reached].first < end:
            taken = others[reached]
            if taken.first > first:
                left.append(Run(first, taken.first - first))
            first = taken.first + taken.count
            reached += 1
        if first < end:
            left.append(Run(first, end - first))
    return tuple(left)


def contain(runs: Runs, others: Runs) -> bool:
    """Tell whether ``runs`` contain every unit of ``others``."""
    return not without(others, runs)


def meet(runs: Runs, others: Runs) -> bool:
    """Tell whether two sets of runs overlap."""
    return unit_count(without(runs, others)) < unit_count(runs)


# --- The proof of a pack ----------------------------------------------------------------------------------------------
# A small file proves the status of a pack after a block, without a node or a network. It contains the path from the
# serial number to the root of its series, and receipts of the ledger's entries for lot, series and unit. The holder of
# the pack also adds its container (docs/spec/receipt.md, Packs).


PRODUCT_PROOF_VERSION = 0
PRODUCT_PROOF_BYTES_MAX = 4 * STATE_RECEIPT_BYTES_MAX
# The struct's tag in MessagePack. It follows the one byte that begins the array.
_BEGINS = b"\xa7product"
_Receipt = Annotated[bytes, msgspec.Meta(max_length=STATE_RECEIPT_BYTES_MAX)]


class ProductProof(Value, frozen=True, tag="product", kw_only=True):
    """A pack by GTIN and serial number, its number in its series with the path, and receipts of the state."""

    version: Uint
    gtin: Gtin
    serial: SerialNumber
    number: Number
    path: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=16)]
    lot: _Receipt
    series: _Receipt
    unit: _Receipt
    holding: _Receipt | None


PRODUCT_PROOF: Form[ProductProof] = Form(ProductProof, PRODUCT_PROOF_BYTES_MAX)


class ProvenPack(msgspec.Struct, frozen=True, kw_only=True):
    """What a valid proof proves: the status of a pack after the block of ``height``, the oldest of its receipts.

    ``container`` is the holding that contained the pack, if the proof includes it.
    """

    gtin: str
    serial: str
    lot: str
    expiry_s: int
    maker: str
    verdict: Verdict
    reason: str
    height: int
    time_ms: int
    container: bytes | None


def is_product_proof(data: bytes) -> bool:
    """Tell from the first bytes whether a file is the proof of a pack."""
    return data[1 : 1 + len(_BEGINS)] == _BEGINS


def verify_product_proof(data: bytes, genesis: Genesis, epochs: Epochs | None = None) -> ProvenPack:
    """Verify a proof with the genesis of its network, and the chain of epochs if the validators have changed.

    Raises:
        ReceiptError: names the step that failed. Then do not trust anything in the proof.
    """
    try:
        proof = PRODUCT_PROOF.decode(data)
    except DecodeError as error:
        raise ReceiptError(str(error)) from None
    if proof.version != PRODUCT_PROOF_VERSION:
        raise ReceiptError("the version of the proof is not known here")
    receipts = {name: verify_state_receipt(getattr(proof, name), genesis, epochs) for name in ("lot", "series", "unit")}
    lot = _entry(receipts["lot"].value, LOTS)
    series = _entry(receipts["series"].value, SERIES)
    if lot is None or series is None:
        raise ReceiptError("the ledger knows no such lot, or no such series")
    _check_place(proof, series)
    name = series_id(proof.gtin, series.root)
    expected = {
        "lot": LOTS.key(lot_id(lot.gtin, lot.lot)),
        "series": SERIES.key(name),
        "unit": UNITS.key(unit_id(name, proof.number)),
    }
    if lot.gtin != proof.gtin or series.lot != lot_id(lot.gtin, lot.lot):
        raise ReceiptError("the series is of another lot or product")
    if any(receipts[part].key != key for part, key in expected.items()):
        raise ReceiptError("a receipt is about something else")
    oldest = min(receipts.values(), key=lambda receipt: receipt.header.height).header
    judged = judge(lot, series, proof.number, _entry(receipts["unit"].value, UNITS), oldest.time_ms // 1000)
    container = None if proof.holding is None else _container(proof, name, genesis, epochs)
    return ProvenPack(
        gtin=proof.gtin,
        serial=proof.serial,
        lot=lot.lot,
        expiry_s=lot.expiry_s,
        maker=lot.member,
        verdict=judged.verdict,
        reason=judged.reason,
        height=oldest.height,
        time_ms=oldest.time_ms,
        container=container,
    )


def verify_lot_proof(
    data: bytes, gtin: str, lot: str, genesis: Genesis, epochs: Epochs | None = None
) -> tuple[LotEntry | None, Header]:
    """Verify the state receipt of a lot. Return its entry, or None if the ledger has no such lot, and the block.

    Raises:
        ReceiptError: it is invalid, or about something else.
    """
    proven = verify_state_receipt(data, genesis, epochs)
    if proven.key != LOTS.key(lot_id(gtin, lot)):
        raise ReceiptError("the receipt is about something else")
    return _entry(proven.value, LOTS), proven.header


def _entry[V](value: bytes | None, table: Table[V, Any, bytes]) -> V | None:
    # Entries from an honest quorum can always be decoded. But the verifier must survive a dishonest one.
    try:
        return None if value is None else table.decode(value)
    except msgspec.DecodeError, UnicodeDecodeError:
        raise ReceiptError("a receipt has a value that cannot be decoded") from None


def _check_place(proof: ProductProof, series: SeriesEntry) -> None:
    leaf = list_tree.leaf_hash(proof.serial.encode())
    try:
        root = list_tree.root_from_path(leaf, proof.number, series.count, proof.path)
    except list_tree.ProofError as error:
        raise ReceiptError(str(error)) from None
    if root != series.root:
        raise ReceiptError("the serial number is not in this series")


def _container(proof: ProductProof, series: bytes, genesis: Genesis, epochs: Epochs | None) -> bytes:
    assert proof.holding is not None, "the caller has checked that the proof has a holding"
    proven = verify_state_receipt(proof.holding, genesis, epochs)
    holding = _entry(proven.value, HOLDINGS)
    name = proven.key[len(HOLDINGS.key.word) :]
    if proven.key != HOLDINGS.key(name) or holding is None or not holds(holding.runs_of(series), proof.number):
        raise ReceiptError("the pack is not in this holding")
    return name
