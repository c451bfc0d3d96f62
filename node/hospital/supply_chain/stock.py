"""A member's private stock store (``book.db``), and what the member holds according to it and the ledger.

``StockStore`` has what the ledger must not know: the keys that hold the goods, the labels of containers, and the terms
of shipments. ``StockLocator`` uses these keys to find packs and containers on the ledger.
"""

import hmac
import logging
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import methodcaller
from pathlib import Path
from threading import Lock
from typing import Annotated, Any, NamedTuple

import msgspec
from nacl.utils import random
from typing_extensions import override

from caretrace.answers.product import Product
from caretrace.keys.encryption import SealError, open_at_rest, seal_at_rest
from caretrace.protocol import gs1
from caretrace.protocol.codec import Bytes16, Bytes32, Form, MemberName, Uint, Value, encode, tagged_digest
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product import RUNS_MAX, Goods, Part, Run, lot_id, unit_id
from caretrace.protocol.product_state import (
    HOLDINGS,
    LOTS,
    SERIES,
    UNITS,
    HoldingEntry,
    LotEntry,
    Runs,
    SeriesEntry,
    holds,
    without,
)
from caretrace.protocol.signatures import public_key_of
from node.hospital.member.custodian import Custodian
from node.hospital.supply_chain.serials import LedgerUnitId, SerialListStore, is_placeholder_serial
from node.ledger.contracts.product import lot_of
from node.ledger.views.rendering import format_time_ms, format_time_s
from storage.ledger import Ledger
from storage.sqlite import FileSchema

log = logging.getLogger("caretrace.trade")

# --- The terms of a shipment ------------------------------------------------------------------------------------------
# The ledger has a commitment to the terms, and only the sender and the receiver can open it. The commitment covers the
# parties and the price separately, so that the parties can be shown without the price. The names of the parties travel
# on with the goods, because DSCSA and GDP require this history. The price stays between the two.


SALT_BYTES = 16
LABELS_MAX = 2048
LINEAGE_MAX = 256
DELIVERY_BYTES_MAX = 1 << 20

_Text = Annotated[str, msgspec.Meta(max_length=128)]


class ShipmentParties(Value, frozen=True):
    """Sender, receiver and time (seconds since 1970) of a shipment, and its order, invoice or despatch numbers."""

    sender: MemberName
    receiver: MemberName
    time_s: Uint
    documents: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=16)]
    salt: Bytes16

    def digest(self) -> bytes:
        """Return the salted commitment to these fields."""
        return tagged_digest(b"CARETRACE/parties/1", encode(self))


class ShipmentPrice(Value, frozen=True):
    """The agreed price as text; empty if none was given."""

    price: _Text
    salt: Bytes16

    def digest(self) -> bytes:
        """Return the salted commitment to the price."""
        return tagged_digest(b"CARETRACE/price/1", encode(self))


class ShipmentTerms(Value, frozen=True):
    """The opening of a shipment's commitment. For earlier shipments of the goods, it has only the price's digest."""

    parties: ShipmentParties
    price: ShipmentPrice | Bytes32

    def commitment(self) -> bytes:
        """Return the commitment that is on the ledger."""
        price = self.price.digest() if isinstance(self.price, ShipmentPrice) else self.price
        return tagged_digest(b"CARETRACE/terms/1", self.parties.digest(), price)

    def without_price(self) -> "ShipmentTerms":
        """Return the terms that later receivers of the goods may see."""
        return ShipmentTerms(self.parties, self.price.digest()) if isinstance(self.price, ShipmentPrice) else self


class EarlierShipment(Value, frozen=True):
    """An earlier shipment of the same goods, with its terms."""

    shipment: Bytes32
    terms: ShipmentTerms


class ContainerLabel(Value, frozen=True):
    """The SSCC of a container."""

    holding: Bytes32
    sscc: Annotated[str, msgspec.Meta(pattern=r"\A[0-9]{18}\Z")]


class ShipmentNotice(Value, frozen=True):
    """The message from the sender's node to the receiver's about a shipment on the ledger."""

    shipment: Bytes32
    terms: ShipmentTerms
    labels: Annotated[tuple[ContainerLabel, ...], msgspec.Meta(max_length=LABELS_MAX)]
    lineage: Annotated[tuple[EarlierShipment, ...], msgspec.Meta(max_length=LINEAGE_MAX)]


TERMS: Form[ShipmentTerms] = Form(ShipmentTerms, 16 * 1024)
DELIVERY: Form[ShipmentNotice] = Form(ShipmentNotice, DELIVERY_BYTES_MAX)


def new_shipment_terms(
    sender: str, receiver: str, time_s: int, documents: tuple[str, ...], price: str
) -> ShipmentTerms:
    """Create terms with random salts, so that nobody can guess them from the commitment."""
    parties = ShipmentParties(sender, receiver, time_s, documents, random(SALT_BYTES))
    return ShipmentTerms(parties, ShipmentPrice(price, random(SALT_BYTES)))


# --- The stock store --------------------------------------------------------------------------------------------------


SEED_BYTES = 32
_TABLES = """
CREATE TABLE IF NOT EXISTS keys (public BLOB PRIMARY KEY, sealed BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS holdings (holding BLOB PRIMARY KEY, sscc TEXT) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS by_sscc ON holdings (sscc) WHERE sscc IS NOT NULL;
CREATE TABLE IF NOT EXISTS places (series BLOB, holding BLOB, PRIMARY KEY (series, holding)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS lineage (holding BLOB, shipment BLOB, PRIMARY KEY (holding, shipment)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS shipments (shipment BLOB PRIMARY KEY, terms BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS arrivals (shipment BLOB PRIMARY KEY, time_ms INTEGER) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS patients (commitment BLOB PRIMARY KEY, patient BLOB, salt BLOB, series BLOB, number INTEGER)
    WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS patients_by_series ON patients (series);
CREATE TABLE IF NOT EXISTS implants (commitment BLOB PRIMARY KEY, patient BLOB, salt BLOB, series BLOB, number INTEGER,
    hospital TEXT) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS parts (series BLOB, number INTEGER, patient BLOB, PRIMARY KEY (series, number, patient))
    WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS endings (series BLOB, first INTEGER, count INTEGER, ending BLOB,
    PRIMARY KEY (series, first, ending)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS wards (ward BLOB PRIMARY KEY, name TEXT) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS implants_by_series ON implants (series);
CREATE TABLE IF NOT EXISTS reports (lot BLOB, member TEXT, report BLOB, PRIMARY KEY (lot, member)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS own_reports (lot BLOB PRIMARY KEY, report BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS outbox (number INTEGER PRIMARY KEY, member TEXT, service TEXT, subject BLOB, payload BLOB,
    not_after_s INTEGER);
CREATE TABLE IF NOT EXISTS handovers (gtin TEXT, serial TEXT, series BLOB, number INTEGER, time_s INTEGER, act TEXT,
    pharmacist BLOB, recipient BLOB, tx_id BLOB, refusal TEXT, UNIQUE (series, number, time_s, act, tx_id));
CREATE UNIQUE INDEX IF NOT EXISTS unreported ON handovers (series, number) WHERE tx_id IS NULL;
CREATE TABLE IF NOT EXISTS answered (time_ms INTEGER);
"""
_MISSED = "CREATE TABLE missed (after_ms INTEGER NOT NULL, until_ms INTEGER, only_packs INTEGER NOT NULL)"
_SCANNED = "CREATE TABLE scanned (commitment BLOB PRIMARY KEY) WITHOUT ROWID"
_LOT_IMPLANTS = """CREATE TABLE lot_implants (patient BLOB, gtin TEXT, lot TEXT, hospital TEXT, time_ms INTEGER,
    PRIMARY KEY (patient, gtin, lot, hospital, time_ms)) WITHOUT ROWID"""
_PRODUCTS = "CREATE TABLE products (gtin TEXT PRIMARY KEY, name TEXT NOT NULL, strength TEXT) WITHOUT ROWID"
_RECALL_TASKS = "CREATE TABLE recall_tasks (task BLOB PRIMARY KEY, pharmacist BLOB, time_s INTEGER) WITHOUT ROWID"
_LATER_TABLES = (_MISSED, _SCANNED, _LOT_IMPLANTS, _PRODUCTS, _RECALL_TASKS)
_SCHEMA = FileSchema(_TABLES, [methodcaller("execute", table) for table in _LATER_TABLES])
# Jumps through an index from one series to the next, past the rows of all dispensed packs.
_DISTINCT_SERIES = """WITH RECURSIVE found (id) AS (
    SELECT min(series) FROM {0} UNION ALL SELECT (SELECT min(series) FROM {0} WHERE series > id) FROM found
    WHERE id NOT NULL
) SELECT id FROM found WHERE id NOT NULL"""
# This is no migration, so older releases still open the file. The trigger also notes the holdings that they record.
# Their adoption fails on a table that they lack, so the current holdings are stored as the lineage of the empty id.
_INDEXES = """BEGIN IMMEDIATE;
CREATE INDEX IF NOT EXISTS implants_by_patient ON implants (patient, series);
CREATE INDEX IF NOT EXISTS lot_implants_by_lot ON lot_implants (gtin || lot);
INSERT OR IGNORE INTO lineage SELECT x'', holding FROM holdings;
CREATE TRIGGER IF NOT EXISTS holding_is_current BEFORE INSERT ON holdings BEGIN
    INSERT INTO lineage VALUES (x'', new.holding) ON CONFLICT DO NOTHING;
END;
COMMIT;
"""
# These triggers belong to one connection, and are not stored.
_COUNT_WRITES = "".join(
    f"CREATE TEMP TRIGGER {table}_{write} AFTER {write} ON main.{table} BEGIN SELECT count_write({row}.series); END;"
    for table in ("places", "patients", "parts", "implants", "handovers")
    for write, row in (("INSERT", "new"), ("UPDATE", "new"), ("DELETE", "old"))
)
_SEALED_KEYS = "SELECT CAST(public AS BLOB) AS id, CAST(coalesce(sealed, '') AS BLOB) FROM keys"
_NOT_ADOPTED = ("own_reports", "outbox", "answered")
_KEYS_PER_QUERY = 500


class UnhandledRecallPeriod(NamedTuple):
    """Block times whose recalls may be unhandled. With ``only_packs``, recalls of whole lots are handled."""

    after_ms: int
    until_ms: int
    only_packs: bool


class OutboxMessage(NamedTuple):
    """A message for another member, to be sent once its subject is on the ledger."""

    number: int
    member: str
    service: str
    subject: bytes
    payload: bytes
    not_after_s: int


class PackRecipient(NamedTuple):
    """The DID of the person who got a unit, and the salt that hides it on the ledger."""

    patient: bytes
    salt: bytes
    series: bytes
    number: int


class StoredLotOnlyImplant(NamedTuple):
    """A patient's device whose serial number is unknown, the hospital that implanted it, and when it recorded that."""

    patient: bytes
    gtin: str
    lot: str
    hospital: str
    time_ms: int


class PharmacistDispensingAction(msgspec.Struct, frozen=True, kw_only=True):
    """A pharmacist's operation at the counter: ``give`` or ``undo``.

    ``tx_id`` is None while a pack is not reported, and empty if it was undone before that.
    """

    gtin: str
    serial: str
    series: bytes
    number: int
    time_s: int
    act: str
    pharmacist: bytes
    recipient: bytes
    tx_id: bytes | None = None
    refusal: str | None = None


class StockStore:
    """The SQLite file ``book.db``. The keys in it are wrapped for the member's encryption key.

    Only the ledger decides whether a holding exists and who has it. So the node records the result of a transaction
    here before it sends the transaction, and a crash loses nothing.

    Lists with ``among`` look up only those series or lots. None means all.
    """

    def __init__(self, path: Path, custodian: Custodian) -> None:
        """Open the stock store of a member, or create it."""
        self._file = _SCHEMA.open(path)
        self._lock = Lock()
        self._adopting = Lock()
        self._custodian = custodian
        if not self._rows("SELECT 1 FROM sqlite_master WHERE name = 'holding_is_current'"):
            self._file.executescript(_INDEXES)
        self._reopened_tasks = 0
        self._writes_by_series = writes = Counter[object]()
        self._file.create_function("count_write", 1, lambda series: writes.update([series]))
        self._file.executescript(_COUNT_WRITES)

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def adopt(self, path: Path) -> None:
        """Add a predecessor's keys, goods and implants from its stock store. Existing rows stay."""
        with self._adopting, self._lock, _SCHEMA.attached(self._file, path):
            for (table,) in self._file.execute("SELECT name FROM main.sqlite_master WHERE type = 'table'").fetchall():
                if table not in _NOT_ADOPTED:
                    self._file.execute(f"INSERT OR IGNORE INTO main.{table} SELECT * FROM old.{table}")  # noqa: S608
            self._file.execute("INSERT INTO main.missed SELECT time_ms, NULL, 0 FROM old.answered")

    def new_key(self) -> bytes:
        """Make and store a key that will hold goods. Return its public half."""
        return self._keep(random(SEED_BYTES))

    def key_for(self, series: bytes) -> bytes:
        """Store the key that will hold a new series. It is derived, so that a restored home can make it again."""
        return self._keep(self._seeds_for(series)[0])

    def regain_key(self, series: bytes, holder: bytes | None) -> bool:
        """Store the key ``holder`` again if ``key_for`` has made it. Return whether it has."""
        return any(self._keep(seed) for seed in self._seeds_for(series) if public_key_of(seed) == holder)

    def _seeds_for(self, series: bytes) -> list[bytes]:
        subject = b"caretrace/series-key" + self._custodian.chain_id + series
        return [hmac.digest(secret, subject, "sha256") for secret in self._custodian.encryption_secrets]

    def _keep(self, seed: bytes) -> bytes:
        public = public_key_of(seed)
        sealed = seal_at_rest(self._custodian.encryption_key, seed, public)
        self._write("REPLACE INTO keys VALUES (?, ?)", [(public, sealed)])
        return public

    def is_own(self, public: bytes | None) -> bool:
        """Return whether a key belongs to this member."""
        return public is not None and bool(self._rows("SELECT 1 FROM keys WHERE public = ?", public))

    def seed_of(self, public: bytes) -> bytes:
        """Return the seed of a key of this member.

        Raises:
            SealError: the file was changed, or the seed is wrapped for another member's key.
        """
        ((sealed,),) = self._rows("SELECT sealed FROM keys WHERE public = ?", public)
        return open_at_rest(self._custodian.encryption_secrets, sealed, public)

    def check_keys(self, start: int, count: int) -> tuple[list[bytes], bool]:
        """Return the damaged ones among some keys, and whether more may follow.

        ``start`` is a position, because a damaged key is out of order. No key is ever removed, so none is skipped.
        """
        rows = self._rows(f"{_SEALED_KEYS} LIMIT ? OFFSET ?", count, start)
        return self._find_damaged(rows), len(rows) == count

    def damaged_keys(self, among: Sequence[bytes]) -> list[bytes]:
        """Return those of some keys whose seeds cannot be unwrapped."""
        return self._find_damaged(self._rows_among(f"{_SEALED_KEYS} WHERE id", among))

    def _find_damaged(self, rows: Iterable[tuple[bytes, bytes]]) -> list[bytes]:
        damaged = []
        for public, sealed in rows:
            try:
                open_at_rest(self._custodian.encryption_secrets, sealed, public)
            except SealError:
                damaged.append(public)
        return damaged

    def known_series(self, among: Sequence[bytes] | None) -> list[bytes]:
        """Return the series of which this member has, has decommissioned or has implanted packs."""
        return self._series_in(("places", "patients", "parts", "endings", "implants"), among)

    def record_holding(
        self, holding: bytes, series: Iterable[bytes], lineage: Iterable[bytes] = (), sscc: str | None = None
    ) -> None:
        """Record a holding, with the series directly in it, the shipments that brought them, and a label."""
        with self._lock, self._file:
            self._file.execute(
                "INSERT INTO holdings VALUES (?, ?) ON CONFLICT DO UPDATE SET sscc = coalesce(excluded.sscc, sscc)",
                (holding, sscc),
            )
            self._file.executemany("INSERT OR IGNORE INTO places VALUES (?, ?)", [(each, holding) for each in series])
            self._file.executemany("INSERT OR IGNORE INTO lineage VALUES (?, ?)", [(holding, each) for each in lineage])

    def current_holdings(self, is_gone: Callable[[bytes], bool]) -> list[bytes]:
        """Return the holdings that are not gone. One that is gone is not checked again until it is recorded again."""
        with self._adopting:  # A predecessor's keys bring goods back.
            listed = self.lineage_of(b"")
            gone = {*filter(is_gone, listed)}
            try:
                self._write("DELETE FROM lineage WHERE holding = x'' AND shipment = ?", [(each,) for each in gone])
            except sqlite3.OperationalError as error:
                log.warning("book.db takes no writes, so lists of goods stay slow: %s", error)
        return [each for each in listed if each not in gone]

    def knows(self, holding: bytes) -> bool:
        """Return whether a holding was ever recorded."""
        return bool(self._rows("SELECT 1 FROM holdings WHERE holding = ?", holding))

    def known_holdings(self, among: Sequence[bytes]) -> set[bytes]:
        """Return those of some holdings that were ever recorded."""
        return {row[0] for row in self._rows_among("SELECT holding FROM holdings WHERE holding", among)}

    def holdings_with(self, series: bytes) -> list[bytes]:
        """Return the holdings that had units of a series directly in them when they were recorded."""
        return [row[0] for row in self._rows("SELECT holding FROM places WHERE series = ?", series)]

    def forget_place(self, series: bytes, holding: bytes) -> None:
        """Record that a holding has no unit of a series any more. A holding never gains units."""
        self._write("DELETE FROM places WHERE series = ? AND holding = ?", [(series, holding)])

    def labelled(self, sscc: str) -> list[bytes]:
        """Return the containers that have or had a label."""
        return [row[0] for row in self._rows("SELECT holding FROM holdings WHERE sscc = ?", sscc)]

    def label_of(self, holding: bytes) -> str | None:
        """Return the label of a container, if it has one."""
        rows = self._rows("SELECT sscc FROM holdings WHERE holding = ?", holding)
        return rows[0][0] if rows else None

    def labels(self, holdings: Iterable[bytes]) -> tuple[ContainerLabel, ...]:
        """Return the labels of these holdings, without those that have none."""
        found = ((holding, self.label_of(holding)) for holding in holdings)
        return tuple(ContainerLabel(holding, sscc) for holding, sscc in found if sscc is not None)

    def lineage_of(self, holding: bytes) -> list[bytes]:
        """Return the shipments that brought the contents of a holding."""
        return [row[0] for row in self._rows("SELECT shipment FROM lineage WHERE holding = ?", holding)]

    def record_terms(self, shipments: Iterable[EarlierShipment]) -> None:
        """Record the terms of shipments. Terms that are already stored stay, because they may include the price."""
        rows = [(each.shipment, encode(each.terms)) for each in shipments]
        self._write("INSERT OR IGNORE INTO shipments VALUES (?, ?)", rows)

    def terms_of(self, shipment: bytes) -> ShipmentTerms | None:
        """Return the terms of a shipment, if this member knows them."""
        rows = self._rows("SELECT terms FROM shipments WHERE shipment = ?", shipment)
        return TERMS.decode(rows[0][0]) if rows else None

    def record_arrival(self, shipment: bytes, time_ms: int) -> None:
        """Record when a shipment, or the first part of it, arrived here."""
        statement = (
            "INSERT INTO arrivals VALUES (?, ?) ON CONFLICT DO UPDATE SET time_ms = min(time_ms, excluded.time_ms)"
        )
        self._write(statement, [(shipment, time_ms)])

    def arrived_ms(self, shipment: bytes) -> int | None:
        """Return when a shipment arrived here, if that is known."""
        rows = self._rows("SELECT time_ms FROM arrivals WHERE shipment = ?", shipment)
        return rows[0][0] if rows else None

    def shipments(self) -> list[bytes]:
        """Return all shipments that were recorded."""
        return [row[0] for row in self._rows("SELECT shipment FROM shipments")]

    def shipments_mentioning(self, texts: Iterable[str]) -> Iterator[bytes]:
        """Yield the shipments whose terms contain one of these strings in any field, without decoding the others."""
        for text in texts:
            yield from (
                row[0] for row in self._rows("SELECT shipment FROM shipments WHERE instr(terms, ?)", encode(text))
            )

    def record_recipient(self, commitment: bytes, given: PackRecipient) -> None:
        """Record who gets a unit. This opens the commitment on the ledger."""
        self._write("INSERT INTO patients VALUES (?, ?, ?, ?, ?)", [(commitment, *given)])

    def recipient_of(self, commitment: bytes) -> PackRecipient | None:
        """Return who got a unit here; None if nobody did."""
        rows = self._rows("SELECT patient, salt, series, number FROM patients WHERE commitment = ?", commitment)
        return PackRecipient(*rows[0]) if rows else None

    def recipients_of_series(self, series: bytes) -> list[tuple[bytes, PackRecipient]]:
        """Return who got units of a series here, by commitment. Some dispensings may be pending or refused."""
        rows = self._rows("SELECT commitment, patient, salt, series, number FROM patients WHERE series = ?", series)
        return [(row[0], PackRecipient(*row[1:])) for row in rows]

    def record_handover(self, handover: PharmacistDispensingAction) -> None:
        """Record an operation at the counter. A pack waits for its report only once."""
        self._write(
            "INSERT OR IGNORE INTO handovers VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", [msgspec.structs.astuple(handover)]
        )

    def handovers(self, unit: LedgerUnitId) -> list[PharmacistDispensingAction]:
        """Return the operations at the counter about a unit."""
        return [_handover(row) for row in self._rows("SELECT * FROM handovers WHERE series = ? AND number = ?", *unit)]

    def last_handovers(self, series: bytes) -> list[PharmacistDispensingAction]:
        """Return the last operation at the counter about each unit of a series."""
        found = map(_handover, self._rows("SELECT * FROM handovers WHERE series = ? ORDER BY rowid", series))
        return [*{each.number: each for each in found}.values()]

    def unreported(self, unit: LedgerUnitId | None = None) -> list[PharmacistDispensingAction]:
        """Return the packs that were dispensed while offline and are not on the ledger: all, or only this one."""
        if unit is not None:
            return [each for each in self.handovers(unit) if each.tx_id is None]
        return [_handover(row) for row in self._rows("SELECT * FROM handovers WHERE tx_id IS NULL")]

    def close_handover(self, unit: LedgerUnitId, tx_id: bytes | None, refusal: str | None = None) -> None:
        """Record the result of a unit's report: its transaction, or the code of its refusal."""
        statement = "UPDATE OR REPLACE handovers SET tx_id = ?, refusal = ? WHERE series = ? AND number = ?"
        self._write(f"{statement} AND tx_id IS NULL", [(tx_id, refusal, *unit)])

    def record_decommissioning(self, ending: bytes, series: bytes, runs: Runs) -> None:
        """Record units that this member takes out of use, and the id of that transaction."""
        rows = [(series, run.first, run.count, ending) for run in runs]
        self._write("INSERT OR IGNORE INTO endings VALUES (?, ?, ?, ?)", rows)

    def endings(self, unit: LedgerUnitId) -> list[bytes]:
        """Return the ids of this member's decommissionings of a unit. Some may be pending or refused."""
        query = "SELECT ending FROM endings WHERE series = ? AND first <= ? AND first + count > ?"
        return [row[0] for row in self._rows(query, unit.series, unit.number, unit.number)]

    def endings_of(self, series: bytes) -> list[bytes]:
        """Return the ids of this member's decommissionings in a series."""
        return [row[0] for row in self._rows("SELECT DISTINCT ending FROM endings WHERE series = ?", series)]

    def record_partial_dispensing(self, series: bytes, number: int, patient: bytes) -> None:
        """Record that a patient got a part of a pack, which stays here."""
        self._write("INSERT OR IGNORE INTO parts VALUES (?, ?, ?)", [(series, number, patient)])

    def parts_of(self, series: bytes) -> list[tuple[int, bytes]]:
        """Return who got parts of packs of a series, each with the pack's number."""
        return self._rows("SELECT number, patient FROM parts WHERE series = ?", series)

    def ward(self, name: str) -> bytes:
        """Return the 32 bytes that name a ward in place of a patient's DID."""
        ward = tagged_digest(b"CARETRACE/ward/1", name.encode())
        self._write("INSERT OR IGNORE INTO wards VALUES (?, ?)", [(ward, name)])
        return ward

    def ward_name(self, recipient: bytes) -> str | None:
        """Return the name of a ward; None if the recipient is a patient."""
        rows = self._rows("SELECT name FROM wards WHERE ward = ?", recipient)
        return rows[0][0] if rows else None

    def record_implants(self, hospital: str, implants: Iterable[tuple[bytes, PackRecipient]]) -> None:
        """Record devices that a hospital has implanted, by their commitments."""
        rows = [(commitment, *given, hospital) for commitment, given in implants]
        self._write("INSERT OR IGNORE INTO implants VALUES (?, ?, ?, ?, ?, ?)", rows)

    def implanted_series(self, patient: bytes | None, among: Sequence[bytes] | None = None) -> list[bytes]:
        """Return the series that have implants which this member tracks: of one patient, or else ``among`` some."""
        if patient is None:
            return self._series_in(("implants",), among)
        query = "SELECT DISTINCT series FROM implants WHERE patient = ? ORDER BY series"
        return [row[0] for row in self._rows(query, patient)]

    def implants(self, series: bytes, patient: bytes | None = None) -> list[tuple[bytes, PackRecipient, str]]:
        """Return the implants of a series that this member tracks, each with its commitment and its hospital."""
        query = "SELECT * FROM implants WHERE series = ? AND patient = ifnull(?, patient) ORDER BY number"
        return [(row[0], PackRecipient(*row[1:5]), row[5]) for row in self._rows(query, series, patient)]

    def mark_scanned(self, commitments: Iterable[bytes]) -> None:
        """Record that the serial numbers of implants came from the devices themselves."""
        self._write("INSERT OR IGNORE INTO scanned VALUES (?)", [(each,) for each in commitments])

    def is_scanned(self, commitment: bytes) -> bool:
        """Tell whether an implant's serial number was scanned from the device."""
        return bool(self._rows("SELECT 1 FROM scanned WHERE commitment = ?", commitment))

    def lot_implants(self, patient: bytes | None, among: Sequence[str] | None = None) -> list[StoredLotOnlyImplant]:
        """Return the implants of which only the lot is known, the oldest first: of one patient, or else of some lots.

        A lot is its GTIN followed by its number.
        """
        if patient is not None:
            rows = self._rows("SELECT * FROM lot_implants WHERE patient = ?", patient)
        elif among is not None:
            rows = self._rows_among("SELECT * FROM lot_implants WHERE gtin || lot", among)
        else:
            rows = self._rows("SELECT * FROM lot_implants")
        return sorted((StoredLotOnlyImplant(*row) for row in rows), key=lambda each: (each.time_ms, each))

    def change_lot_implants(
        self, *, add: Iterable[StoredLotOnlyImplant] = (), remove: Iterable[StoredLotOnlyImplant] = ()
    ) -> None:
        """Remove implants of which only the lot is known, and add others, in one transaction."""
        with self._lock, self._file:
            named = "(patient, gtin, lot, hospital, time_ms) = (?, ?, ?, ?, ?)"
            self._file.executemany(f"DELETE FROM lot_implants WHERE {named}", remove)  # noqa: S608
            self._file.executemany("INSERT OR IGNORE INTO lot_implants VALUES (?, ?, ?, ?, ?)", add)

    def product(self, gtin: str) -> Product | None:
        """Return this member's name for a product; None if it has not named it."""
        rows = self._rows("SELECT name, strength FROM products WHERE gtin = ?", gtin)
        return Product(gtin=gtin, name=rows[0][0], strength=rows[0][1]) if rows else None

    def products(self) -> list[Product]:
        """Return the products that this member has named, by name."""
        rows = self._rows("SELECT * FROM products ORDER BY name COLLATE NOCASE, gtin")
        return [Product(gtin=gtin, name=name, strength=strength) for gtin, name, strength in rows]

    def change_products(self, *, put: Iterable[Product], remove: Iterable[str]) -> None:
        """Store the names of products, and remove those of some GTINs, in one transaction."""
        with self._lock, self._file:
            self._file.executemany("DELETE FROM products WHERE gtin = ?", ((gtin,) for gtin in remove))
            self._file.executemany(
                "INSERT OR REPLACE INTO products VALUES (?, ?, ?)", map(msgspec.structs.astuple, put)
            )

    def mark_task_done(self, task: bytes, pharmacist: bytes, time_s: int) -> None:
        """Record who has done a task of a recall, and when. The first entry stays."""
        self._write("INSERT OR IGNORE INTO recall_tasks VALUES (?, ?, ?)", [(task, pharmacist, time_s)])

    def reopen_task(self, task: bytes) -> None:
        """Record that a task of a recall is not done after all."""
        self._write("DELETE FROM recall_tasks WHERE task = ?", [(task,)])
        with self._lock:
            self._reopened_tasks += 1

    def revision(self, series: Iterable[bytes]) -> int:
        """Return a number that rises when places or recipients of these series change, or any task is reopened."""
        with self._lock:
            return self._reopened_tasks + sum(self._writes_by_series[each] for each in series)

    def task_done(self, task: bytes) -> tuple[bytes, int] | None:
        """Return who has done a task of a recall, and when; None if it is open."""
        rows = self._rows("SELECT pharmacist, time_s FROM recall_tasks WHERE task = ?", task)
        return rows[0] if rows else None

    def series(self, among: Sequence[bytes] | None) -> list[bytes]:
        """Return each series whose units this member has or had."""
        return self._series_in(("places", "patients", "parts"), among)

    def _series_in(self, tables: Iterable[str], among: Sequence[bytes] | None) -> list[bytes]:
        if among is None:
            found = (self._rows(_DISTINCT_SERIES.format(table)) for table in tables)
        else:
            query = "SELECT DISTINCT series FROM {} WHERE series"
            found = (self._rows_among(query.format(table), among) for table in tables)
        return sorted({row[0] for rows in found for row in rows})

    def record_report(self, lot: bytes, member: str, report: bytes) -> None:
        """Record how much of a recalled lot a member reports. The newest report counts."""
        self._write("INSERT OR REPLACE INTO reports VALUES (?, ?, ?)", [(lot, member, report)])

    def reports(self, lot: bytes) -> list[tuple[str, bytes]]:
        """Return how much of a recalled lot each member has reported, by name."""
        return [(row[0], row[1]) for row in self._rows("SELECT member, report FROM reports WHERE lot = ?", lot)]

    def renew_report(self, lot: bytes, report: bytes, members: Iterable[str], service: str, not_after_s: int) -> None:
        """Record how much of a recalled lot this member has, and store messages about it for other members."""
        rows = [(member, service, lot, report, not_after_s) for member in members]
        with self._lock, self._file:
            self._file.execute("INSERT OR REPLACE INTO own_reports VALUES (?, ?)", (lot, report))
            self._file.executemany("INSERT INTO outbox VALUES (NULL, ?, ?, ?, ?, ?)", rows)

    def own_report(self, lot: bytes) -> bytes | None:
        """Return this member's newest report about a recalled lot; None if it has sent none."""
        rows = self._rows("SELECT report FROM own_reports WHERE lot = ?", lot)
        return rows[0][0] if rows else None

    def reported_lots(self) -> list[bytes]:
        """Return the recalled lots that this member has reported about."""
        return [row[0] for row in self._rows("SELECT lot FROM own_reports")]

    @property
    def answered_ms(self) -> int | None:
        """The block time up to which this member has handled all recalls, except in missed periods. None at first."""
        time_ms: int | None = self._rows("SELECT max(time_ms) FROM answered")[0][0]
        return time_ms

    def mark_recalls_handled(self, time_ms: int) -> None:
        """Record that this member has handled all recalls up to this block time. A later time stays."""
        with self._lock, self._file:
            self._move_answered(time_ms)

    def _move_answered(self, time_ms: int) -> None:
        self._file.execute("INSERT INTO answered VALUES (?)", (time_ms,))
        self._file.execute(
            "DELETE FROM answered WHERE rowid != (SELECT rowid FROM answered ORDER BY time_ms DESC LIMIT 1)"
        )

    def missed_periods(self, head_ms: int) -> list[UnhandledRecallPeriod]:
        """Store the time from ``answered_ms`` to the newest block as a missed period. Return all missed periods."""
        with self._lock, self._file:
            self._file.execute("INSERT INTO missed SELECT time_ms, NULL, 0 FROM answered WHERE time_ms < ?", (head_ms,))
            self._file.execute("UPDATE missed SET until_ms = ? WHERE until_ms IS NULL", (head_ms,))
            self._move_answered(head_ms)
            return [UnhandledRecallPeriod(*row) for row in self._file.execute("SELECT * FROM missed ORDER BY until_ms")]

    def replace_period(self, period: UnhandledRecallPeriod, rest: UnhandledRecallPeriod | None) -> None:
        """Record that the recalls of a missed period are handled, except those of ``rest``."""
        with self._lock, self._file:
            self._file.execute("DELETE FROM missed WHERE (after_ms, until_ms, only_packs) = (?, ?, ?)", period)
            self._file.executemany("INSERT INTO missed VALUES (?, ?, ?)", [rest] if rest else [])

    def send_later(self, member: str, service: str, subject: bytes, payload: bytes, not_after_s: int) -> None:
        """Store a message for a member until ``subject`` is on the ledger, which must happen before ``not_after_s``."""
        row = (None, member, service, subject, payload, not_after_s)
        self._write("INSERT INTO outbox VALUES (?, ?, ?, ?, ?, ?)", [row])

    def outgoing(self) -> list[OutboxMessage]:
        """Return the pending messages, the oldest first."""
        return [OutboxMessage(*row) for row in self._rows("SELECT * FROM outbox ORDER BY number")]

    def remove_from_outbox(self, number: int) -> None:
        """Remove a message that was sent, or can no longer be sent."""
        self._write("DELETE FROM outbox WHERE number = ?", [(number,)])

    def _write(self, statement: str, rows: Sequence[tuple[Any, ...]]) -> None:
        with self._lock, self._file:
            self._file.executemany(statement, rows)

    def _rows_among(self, query: str, keys: Sequence[bytes | str]) -> list[Any]:
        """Run a query that ends with an expression, for the rows in which that equals one of the keys."""
        batches = (keys[first : first + _KEYS_PER_QUERY] for first in range(0, len(keys), _KEYS_PER_QUERY))
        return [row for some in batches for row in self._rows(f"{query} IN ({','.join('?' * len(some))})", *some)]

    def _rows(self, query: str, *keys: Any) -> list[Any]:
        with self._lock:
            return self._file.execute(query, keys).fetchall()


def _handover(row: tuple[Any, ...]) -> PharmacistDispensingAction:
    return PharmacistDispensingAction(**dict(zip(PharmacistDispensingAction.__struct_fields__, row, strict=True)))


# --- The stock: packs and containers that this member holds -----------------------------------------------------------
# The stock store says where to look, and the ledger says what is true.


class SupplyChainError(Exception):
    """A supply chain operation is not possible.

    Attributes:
        code: stable, one of ``caretrace.protocol.refusals``.
        field: the field of the request that is at fault; empty if none is.
    """

    def __init__(self, code: str, detail: str, field: str = "") -> None:
        """Give the code, the message, and the field."""
        super().__init__(detail)
        self.code = code
        self.field = field


KEYS_MAX = 3
ARRIVING = "is on its way to this member, who has to receive it first"


class Pack(NamedTuple):
    """A single pack as people name it: GTIN and serial number, and the lot and expiry (``YYMMDD``) printed on it."""

    gtin: str
    serial: str
    lot: str | None = None
    expiry: str | None = None

    @override
    def __str__(self) -> str:
        if not is_placeholder_serial(self.serial):
            return f"pack {self.serial}"
        return "a pack without a serial number" if self.lot is None else f"a pack of lot {self.lot}"


class OwnHolding(NamedTuple):
    """A holding of this member, and the key that holds it, or that holds the outermost holding around it."""

    holding: bytes
    entry: HoldingEntry
    key: bytes


class SelectedGoods(NamedTuple):
    """Goods that were found, and the keys that hold them."""

    goods: Goods
    keys: tuple[bytes, ...]


class StockLocator:
    """Finds what this member holds."""

    def __init__(self, ledger: Ledger, stock_store: StockStore, serials: SerialListStore) -> None:
        """Look up holdings in the stock store, and check them on the ledger."""
        self._ledger = ledger
        self._stock_store = stock_store
        self._serials = serials

    def unit(self, pack: Pack) -> LedgerUnitId:
        """Return the unit with a pack's data.

        Raises:
            SupplyChainError: no such serial number was commissioned, or for another lot or expiry.
            Gs1Error: its expiry is no date.
        """
        found = self.commissioned(pack)
        if not found:
            raise SupplyChainError(
                "product.no_series", f"this node knows no unit {pack.serial} of {pack.gtin}", "serial"
            )
        if pack.lot is not None:
            found = [unit for unit in found if self._is_of(unit, lot_id(pack.gtin, pack.lot))]
        if not found:
            raise SupplyChainError(
                "product.wrong_lot", f"unit {pack.serial} does not belong to the lot {pack.lot}", "lot"
            )
        if pack.expiry is not None:
            check_expiry_matches_lot(self.series_and_lot(found[0].series)[1], pack.expiry)
        return found[0]

    def commissioned(self, pack: Pack) -> list[LedgerUnitId]:
        """Return the units with this serial number that are on the ledger.

        This node also has the lists of commissions that are pending, or were refused or undone.
        """
        listed = self._serials.find(pack.gtin, pack.serial)
        return [unit for unit in listed if SERIES.get(self._ledger.state, unit.series) is not None]

    def has_serials(self, series: bytes) -> bool:
        """Tell whether the packs of a series have serial numbers. Without its list, this node assumes that."""
        return not is_placeholder_serial(self._serials.serial_of(LedgerUnitId(series, 0)) or "")

    def series_and_lot(self, series: bytes) -> tuple[SeriesEntry, LotEntry]:
        """Return the entries of a series that is on the ledger, and of its lot."""
        state = self._ledger.state
        entry = SERIES.get(state, series)
        assert entry is not None, "units that were found were commissioned"
        return entry, lot_of(entry, state)

    def _is_of(self, unit: LedgerUnitId, lot: bytes) -> bool:
        series = SERIES.get(self._ledger.state, unit.series)
        return series is not None and series.lot == lot

    def recalled(self, series: bytes, runs: Runs) -> Runs:
        """Return which of these units of a series are recalled."""
        entry = SERIES.get(self._ledger.state, series)
        lot = None if entry is None else LOTS.get(self._ledger.state, entry.lot)
        if entry is None or lot is None:
            return ()
        return runs if lot.level is not None else without(runs, without(runs, entry.recalled))

    def holding_of(self, unit: LedgerUnitId) -> OwnHolding:
        """Return this member's holding that contains a unit.

        Raises:
            SupplyChainError: none does.
        """
        held = self.find(unit)
        if held is None:
            raise self._elsewhere(unit)
        return held

    def find(self, unit: LedgerUnitId, *, arriving: bool = False, leaving: bool = False) -> OwnHolding | None:
        """Return this member's holding that contains a unit, or None.

        With ``arriving``, also search shipments to this member; with ``leaving``, those from this member.
        """
        state = self._ledger.state
        for holding in reversed(self._stock_store.holdings_with(unit.series)):
            entry = HOLDINGS.get(state, holding)
            if entry is None:
                continue  # The transaction that creates it is still pending, or was refused.
            runs = entry.runs_of(unit.series)
            if not runs:
                self._stock_store.forget_place(unit.series, holding)
            elif holds(runs, unit.number) and (key := self.key_of(state, entry, arriving=arriving, leaving=leaving)):
                return OwnHolding(holding, entry, key)
        return None

    def _elsewhere(self, unit: LedgerUnitId) -> SupplyChainError:
        dispensed = UNITS.get(self._ledger.state, unit_id(*unit)).dispensed
        serial = self._serials.printed(unit)
        pack = "the pack" if serial is None else f"pack {serial}"
        if dispensed is not None:
            detail = f"{pack} was dispensed by transaction {dispensed.transaction.hex()}"
            if self._stock_store.is_own(dispensed.holder):
                detail = f"{detail} of this member on {format_time_ms(dispensed.time_ms)}: was it scanned twice?"
            return SupplyChainError("product.already_dispensed", detail, "serial")
        where = ARRIVING if self.find(unit, arriving=True) is not None else "is not here"
        return SupplyChainError("product.not_holder", f"{pack} {where}", "serial")

    def container(self, sscc: str, *, arriving: bool = False, leaving: bool = False) -> OwnHolding:
        """Return this member's container with a label.

        With ``arriving``, also search shipments to this member; with ``leaving``, those from this member.

        Raises:
            SupplyChainError: there is none.
        """
        found = self._labelled(sscc, arriving=arriving, leaving=leaving)
        if not found:
            is_arriving = not arriving and self._labelled(sscc, arriving=True)
            where = ARRIVING if is_arriving else "is not here"
            raise SupplyChainError("product.not_holder", f"the container {sscc} {where}", "sscc")
        # A label may be used again after its container was opened, and the old container may still hold some goods.
        return max(found, key=lambda held: (held.entry.is_closed, held.entry.since_ms))

    def closed_container(self, sscc: str) -> OwnHolding | None:
        """Return this member's closed container with a label; None if there is none."""
        closed = (held for held in self._labelled(sscc, arriving=False) if held.entry.is_closed)
        return max(closed, key=lambda held: held.entry.since_ms, default=None)

    def closed_around(self, entry: HoldingEntry) -> bytes | None:
        """Return the innermost closed container around a holding; None if nothing around it is closed."""
        while (around := entry.inside) is not None:
            outer = HOLDINGS.get(self._ledger.state, around)
            assert outer is not None, "a holding that contains another one exists"
            if outer.is_closed:
                return around
            entry = outer
        return None

    def require_open(self, goods: Goods) -> None:
        """Check that goods are not in a closed container, and that the containers among them are closed themselves.

        Raises:
            SupplyChainError: this is not so, and the ledger would refuse to move them.
        """
        for holding in (*(part.holding for part in goods.parts), *goods.holdings):
            entry = HOLDINGS.get(self._ledger.state, holding)
            assert entry is not None, "a selected holding exists"
            if holding in goods.holdings and not entry.is_closed:
                detail = f"the container {self._stock_store.label_of(holding)} is open: name the goods in it"
                raise SupplyChainError("product.open", detail, "containers")
            around = holding if entry.is_closed and holding not in goods.holdings else self.closed_around(entry)
            if around is not None:
                label = self._stock_store.label_of(around) or "around them"
                raise SupplyChainError("product.in_container", f"take them out of the container {label} first", "sscc")

    def _labelled(self, sscc: str, *, arriving: bool, leaving: bool = False) -> list[OwnHolding]:
        state = self._ledger.state
        found = list[OwnHolding]()
        for holding in self._stock_store.labelled(sscc):
            entry = HOLDINGS.get(state, holding)
            if entry is None or not (entry.stock or entry.holdings):
                continue
            if key := self.key_of(state, entry, arriving=arriving, leaving=leaving):
                found.append(OwnHolding(holding, entry, key))
        return found

    def key_of(
        self, state: StateReader, entry: HoldingEntry, *, arriving: bool = False, leaving: bool = False
    ) -> bytes | None:
        """Return this member's key that holds a holding now; None if it has none.

        For a shipment in transit: with ``arriving``, the key that will hold it; with ``leaving``, the key that held it.
        """
        while entry.inside is not None:
            around = HOLDINGS.get(state, entry.inside)
            assert around is not None, "a holding that contains another one exists"
            entry = around
        transfer = entry.on_its_way(self._ledger.head.header.time_ms)
        if (transfer is None or leaving) and self._stock_store.is_own(entry.holder):
            return entry.holder
        if transfer is None:
            return None
        return transfer.receiver if arriving and self._stock_store.is_own(transfer.receiver) else None

    def select(self, packs: Sequence[Pack], containers: Sequence[str]) -> SelectedGoods:
        """Return packs and containers in the form that a transaction needs, with the keys that must sign it.

        Raises:
            SupplyChainError: this member does not hold some of them, or more keys hold them than may sign one
            transaction.
        """
        parts = self.parts(packs)
        boxes = [self.container(sscc) for sscc in dict.fromkeys(containers)]
        keys = tuple(dict.fromkeys((*(key for _, key in parts), *(box.key for box in boxes))))
        check_signer_count(keys)
        return SelectedGoods(Goods(tuple(part for part, _ in parts), tuple(box.holding for box in boxes)), keys)

    def parts(self, packs: Iterable[Pack]) -> list[tuple[Part, bytes]]:
        """Group packs by holding and series, and return each group with the key that holds it.

        Raises:
            SupplyChainError: this member does not hold one of the packs.
        """
        numbers: dict[tuple[bytes, bytes, bytes], list[int]] = defaultdict(list)
        last: OwnHolding | None = None
        for unit in map(self.unit, packs):
            # Packs that are named together are usually in the same holding.
            if last is None or not holds(last.entry.runs_of(unit.series), unit.number):
                last = self.holding_of(unit)
            numbers[last.holding, unit.series, last.key].append(unit.number)
        return [
            (Part(holding, series, consecutive_runs(found)), key) for (holding, series, key), found in numbers.items()
        ]

    def current_holdings(self) -> list[tuple[bytes, HoldingEntry]]:
        """Return the holdings with goods that are here, arriving or leaving, and all inside them. Call it in a thread.

        A container that was gone comes back only inside a new shipment. So it is found even if a ledger that was
        behind has shown it as gone.
        """
        # The second check sees a block that has moved a container in the middle of the first.
        listed = self._stock_store.current_holdings(lambda each: self._is_gone(each) and self._is_gone(each))
        return sorted(dict(self.inside(listed)).items())

    def _is_gone(self, holding: bytes) -> bool:
        """Tell whether a holding is another member's, or empty. It never gains goods, and is never closed again."""
        state = self._ledger.state
        if (entry := HOLDINGS.get(state, holding)) is None:
            return False
        is_own = self.key_of(state, entry, arriving=True, leaving=True)
        return not (is_own and any(each.stock or each.is_closed for _, each in self.inside([holding])))

    def inside(self, holdings: Iterable[bytes]) -> Iterator[tuple[bytes, HoldingEntry]]:
        """Yield holdings, and all holdings inside them."""
        waiting = list(holdings)
        while waiting:
            holding = waiting.pop()
            entry = HOLDINGS.get(self._ledger.state, holding)
            if entry is not None:
                yield holding, entry
                waiting += entry.holdings


# --- Goods in the form that transactions need -------------------------------------------------------------------------


def check_expiry_matches_lot(lot: LotEntry, expiry: str) -> None:
    """Compare the expiry on a pack (``YYMMDD``) with that of its lot.

    Raises:
        SupplyChainError: they differ.
    """
    if not gs1.is_expiry(expiry, lot.expiry_s):
        detail = f"lot {lot.lot} expires on {format_time_s(lot.expiry_s)[:10]}, and the pack shows {expiry} (YYMMDD)"
        raise SupplyChainError("product.wrong_expiry", detail, "expiry")


def check_signer_count(keys: Sequence[bytes]) -> None:
    """Check that the keys of some goods may sign one transaction.

    Raises:
        SupplyChainError: there are too many.
    """
    if len(keys) > KEYS_MAX:
        detail = f"these goods came in {len(keys)} deliveries, but one transaction can combine at most {KEYS_MAX}"
        raise SupplyChainError("product.too_many_keys", detail)


def build_transaction_goods(holding: bytes, runs: Mapping[bytes, Runs], holdings: tuple[bytes, ...]) -> Goods:
    """Return units of a holding, by series, and holdings in it, in the form that a transaction needs."""
    return Goods(tuple(Part(holding, series, each) for series, each in sorted(runs.items()) if each), holdings)


def unit_ranges_by_series(units: Iterable[LedgerUnitId]) -> dict[bytes, Runs]:
    """Return the numbers of units as runs, by series."""
    numbers: dict[bytes, list[int]] = defaultdict(list)
    for unit in units:
        numbers[unit.series].append(unit.number)
    return {series: consecutive_runs(each) for series, each in numbers.items()}


def consecutive_runs(numbers: Iterable[int]) -> Runs:
    """Return numbers as runs, each number once."""
    ordered = sorted(set(numbers))
    runs: list[Run] = []
    for number in ordered:
        if runs and runs[-1].first + runs[-1].count == number:
            runs[-1] = Run(runs[-1].first, runs[-1].count + 1)
        else:
            runs.append(Run(number, 1))
    return tuple(runs)


def split_runs_per_transaction(runs: Runs) -> Iterator[Runs]:
    """Split runs into groups that fit into one transaction."""
    return (runs[first : first + RUNS_MAX] for first in range(0, len(runs), RUNS_MAX))
