"""A member's own book: the keys that hold its goods, the labels of its containers, and the terms of its shipments."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from threading import Lock
from typing import Annotated, Any, NamedTuple

import msgspec
from nacl.utils import random

from node.custody.custodian import Custodian
from node.custody.encryption import open_at_rest, seal_at_rest
from node.trade.files import attached, open_file
from node.trade.serials import Unit
from storage.schema.codec import Bytes16, Bytes32, Form, MemberName, Uint, Value, encode, tagged_digest
from storage.schema.product_state import Runs
from storage.schema.signatures import public_key_of

# --- The terms of a shipment ------------------------------------------------------------------------------------------
# The ledger has a commitment to the terms, and only the sender and the receiver can open it. The commitment covers the
# parties and the price separately, so that the parties can be shown without the price. The names of the parties travel
# on with the goods, because DSCSA and GDP require this history. The price stays between the two.


SALT_BYTES = 16
LABELS_MAX = 2048
LINEAGE_MAX = 256
DELIVERY_BYTES_MAX = 1 << 20

_Text = Annotated[str, msgspec.Meta(max_length=128)]


class Parties(Value, frozen=True):
    """Sender, receiver and time (seconds since 1970) of a shipment, and its order, invoice or despatch numbers."""

    sender: MemberName
    receiver: MemberName
    time_s: Uint
    documents: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=16)]
    salt: Bytes16

    def digest(self) -> bytes:
        """Commit to it."""
        return tagged_digest(b"CARETRACE/parties/1", encode(self))


class Price(Value, frozen=True):
    """The agreed price as text; empty if none was given."""

    price: _Text
    salt: Bytes16

    def digest(self) -> bytes:
        """Commit to it."""
        return tagged_digest(b"CARETRACE/price/1", encode(self))


class Terms(Value, frozen=True):
    """The opening of a shipment's commitment. For earlier shipments of the goods, it has only the price's digest."""

    parties: Parties
    price: Price | Bytes32

    def commitment(self) -> bytes:
        """Return the commitment that is on the ledger."""
        price = self.price.digest() if isinstance(self.price, Price) else self.price
        return tagged_digest(b"CARETRACE/terms/1", self.parties.digest(), price)

    def without_price(self) -> "Terms":
        """Return the terms that later receivers of the goods may see."""
        return Terms(self.parties, self.price.digest()) if isinstance(self.price, Price) else self


class Earlier(Value, frozen=True):
    """An earlier shipment of the same goods, with its terms."""

    shipment: Bytes32
    terms: Terms


class Label(Value, frozen=True):
    """The SSCC of a container."""

    holding: Bytes32
    sscc: Annotated[str, msgspec.Meta(pattern=r"\A[0-9]{18}\Z")]


class Delivery(Value, frozen=True):
    """The message from the sender's node to the receiver's about a shipment on the ledger."""

    shipment: Bytes32
    terms: Terms
    labels: Annotated[tuple[Label, ...], msgspec.Meta(max_length=LABELS_MAX)]
    lineage: Annotated[tuple[Earlier, ...], msgspec.Meta(max_length=LINEAGE_MAX)]


TERMS: Form[Terms] = Form(Terms, 16 * 1024)
DELIVERY: Form[Delivery] = Form(Delivery, DELIVERY_BYTES_MAX)


def new_terms(sender: str, receiver: str, time_s: int, documents: tuple[str, ...], price: str) -> Terms:
    """Create terms with random salts, so that nobody can guess them from the commitment."""
    parties = Parties(sender, receiver, time_s, documents, random(SALT_BYTES))
    return Terms(parties, Price(price, random(SALT_BYTES)))


# --- The book ---------------------------------------------------------------------------------------------------------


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
_NOT_ADOPTED = ("own_reports", "outbox", "answered")


class Outgoing(NamedTuple):
    """A message for another member, to be sent once its subject is on the ledger."""

    number: int
    member: str
    service: str
    subject: bytes
    payload: bytes
    not_after_s: int


class Given(NamedTuple):
    """The DID of the person who got a unit, and the salt that hides it on the ledger."""

    patient: bytes
    salt: bytes
    series: bytes
    number: int


class Handover(msgspec.Struct, frozen=True, kw_only=True):
    """A pharmacist's act at the counter: ``give`` or ``undo``.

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


class Book:
    """The SQLite file of the book. Its keys are sealed to the member's encryption key.

    Only the ledger decides whether a holding exists and who has it. So the node notes the result of a call here before
    it sends the call, and a crash loses nothing.
    """

    def __init__(self, path: Path, custodian: Custodian) -> None:
        """Open the book of a member, or create it."""
        self._file = open_file(path, _TABLES)
        self._lock = Lock()
        self._custodian = custodian

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def adopt(self, path: Path) -> None:
        """Add a predecessor's keys, goods and implants from its book. What is in this book stays."""
        with self._lock, attached(self._file, path, _TABLES):
            for (table,) in self._file.execute("SELECT name FROM main.sqlite_master WHERE type = 'table'").fetchall():
                if table not in _NOT_ADOPTED:
                    self._file.execute(f"INSERT OR IGNORE INTO main.{table} SELECT * FROM old.{table}")  # noqa: S608

    def new_key(self) -> bytes:
        """Make and store a key that will hold goods. Return its public half."""
        seed = random(SEED_BYTES)
        public = public_key_of(seed)
        self._write(
            "INSERT INTO keys VALUES (?, ?)", [(public, seal_at_rest(self._custodian.encryption_key, seed, public))]
        )
        return public

    def is_own(self, public: bytes | None) -> bool:
        """Return whether a key belongs to this member."""
        return public is not None and bool(self._rows("SELECT 1 FROM keys WHERE public = ?", public))

    def seed_of(self, public: bytes) -> bytes:
        """Return the seed of a key of this member.

        Raises:
            SealError: the file was changed, or sealed to another member's key.
        """
        ((sealed,),) = self._rows("SELECT sealed FROM keys WHERE public = ?", public)
        return open_at_rest(self._custodian.encryption_secrets, sealed, public)

    def note_holding(
        self, holding: bytes, series: Iterable[bytes], lineage: Iterable[bytes] = (), sscc: str | None = None
    ) -> None:
        """Note a holding, with the series of the units directly in it, the shipments that brought them, and a label."""
        with self._lock, self._file:
            self._file.execute(
                "INSERT INTO holdings VALUES (?, ?) ON CONFLICT DO UPDATE SET sscc = coalesce(excluded.sscc, sscc)",
                (holding, sscc),
            )
            self._file.executemany("INSERT OR IGNORE INTO places VALUES (?, ?)", [(each, holding) for each in series])
            self._file.executemany("INSERT OR IGNORE INTO lineage VALUES (?, ?)", [(holding, each) for each in lineage])

    def holdings(self) -> list[bytes]:
        """Return all holdings that were ever noted."""
        return [row[0] for row in self._rows("SELECT holding FROM holdings")]

    def knows(self, holding: bytes) -> bool:
        """Return whether a holding was ever noted."""
        return bool(self._rows("SELECT 1 FROM holdings WHERE holding = ?", holding))

    def holdings_with(self, series: bytes) -> list[bytes]:
        """Return the holdings that had units of a series directly in them when they were noted."""
        return [row[0] for row in self._rows("SELECT holding FROM places WHERE series = ?", series)]

    def forget_place(self, series: bytes, holding: bytes) -> None:
        """Note that a holding has no unit of a series any more. A holding never gains units."""
        self._write("DELETE FROM places WHERE series = ? AND holding = ?", [(series, holding)])

    def labelled(self, sscc: str) -> list[bytes]:
        """Return the containers that have or had a label."""
        return [row[0] for row in self._rows("SELECT holding FROM holdings WHERE sscc = ?", sscc)]

    def label_of(self, holding: bytes) -> str | None:
        """Return the label of a container, if it has one."""
        rows = self._rows("SELECT sscc FROM holdings WHERE holding = ?", holding)
        return rows[0][0] if rows else None

    def labels(self, holdings: Iterable[bytes]) -> tuple[Label, ...]:
        """Return the labels of these holdings, without those that have none."""
        found = ((holding, self.label_of(holding)) for holding in holdings)
        return tuple(Label(holding, sscc) for holding, sscc in found if sscc is not None)

    def lineage_of(self, holding: bytes) -> list[bytes]:
        """Return the shipments that brought the contents of a holding."""
        return [row[0] for row in self._rows("SELECT shipment FROM lineage WHERE holding = ?", holding)]

    def note_terms(self, shipments: Iterable[Earlier]) -> None:
        """Note the terms of shipments. Terms that are already stored stay, because they may include the price."""
        rows = [(each.shipment, encode(each.terms)) for each in shipments]
        self._write("INSERT OR IGNORE INTO shipments VALUES (?, ?)", rows)

    def terms_of(self, shipment: bytes) -> Terms | None:
        """Return the terms of a shipment, if this member knows them."""
        rows = self._rows("SELECT terms FROM shipments WHERE shipment = ?", shipment)
        return TERMS.decode(rows[0][0]) if rows else None

    def note_arrival(self, shipment: bytes, time_ms: int) -> None:
        """Note when a shipment, or the first part of it, arrived here."""
        statement = (
            "INSERT INTO arrivals VALUES (?, ?) ON CONFLICT DO UPDATE SET time_ms = min(time_ms, excluded.time_ms)"
        )
        self._write(statement, [(shipment, time_ms)])

    def arrived_ms(self, shipment: bytes) -> int | None:
        """Return when a shipment arrived here, if that is known."""
        rows = self._rows("SELECT time_ms FROM arrivals WHERE shipment = ?", shipment)
        return rows[0][0] if rows else None

    def shipments(self) -> list[bytes]:
        """Return all shipments that were noted."""
        return [row[0] for row in self._rows("SELECT shipment FROM shipments")]

    def note_patient(self, commitment: bytes, given: Given) -> None:
        """Note who gets a unit. This opens the commitment on the ledger."""
        self._write("INSERT INTO patients VALUES (?, ?, ?, ?, ?)", [(commitment, *given)])

    def given(self, commitment: bytes) -> Given | None:
        """Return who got a unit here; None if nobody did."""
        rows = self._rows("SELECT patient, salt, series, number FROM patients WHERE commitment = ?", commitment)
        return Given(*rows[0]) if rows else None

    def given_of(self, series: bytes) -> list[tuple[bytes, Given]]:
        """Return who got units of a series here, by commitment. Some of these calls may be pending or refused."""
        rows = self._rows("SELECT commitment, patient, salt, series, number FROM patients WHERE series = ?", series)
        return [(row[0], Given(*row[1:])) for row in rows]

    def note_handover(self, handover: Handover) -> None:
        """Note an act at the counter. A pack waits for its report only once."""
        self._write(
            "INSERT OR IGNORE INTO handovers VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", [msgspec.structs.astuple(handover)]
        )

    def handovers(self, unit: Unit) -> list[Handover]:
        """Return the acts at the counter about a unit."""
        return [_handover(row) for row in self._rows("SELECT * FROM handovers WHERE series = ? AND number = ?", *unit)]

    def unreported(self, unit: Unit | None = None) -> list[Handover]:
        """Return the packs that were given out while cut off and are not on the ledger: all, or only this one."""
        if unit is not None:
            return [each for each in self.handovers(unit) if each.tx_id is None]
        return [_handover(row) for row in self._rows("SELECT * FROM handovers WHERE tx_id IS NULL")]

    def close_handover(self, unit: Unit, tx_id: bytes | None, refusal: str | None = None) -> None:
        """Note the result of a unit's report: its transaction, or the code of its refusal."""
        statement = "UPDATE OR REPLACE handovers SET tx_id = ?, refusal = ? WHERE series = ? AND number = ?"
        self._write(f"{statement} AND tx_id IS NULL", [(tx_id, refusal, *unit)])

    def note_ending(self, ending: bytes, series: bytes, runs: Runs) -> None:
        """Note units that this member takes out of use, and the id of that call."""
        rows = [(series, run.first, run.count, ending) for run in runs]
        self._write("INSERT OR IGNORE INTO endings VALUES (?, ?, ?, ?)", rows)

    def endings(self, unit: Unit) -> list[bytes]:
        """Return the ids of this member's calls that take a unit out of use. Some may be pending or refused."""
        query = "SELECT ending FROM endings WHERE series = ? AND first <= ? AND first + count > ?"
        return [row[0] for row in self._rows(query, unit.series, unit.number, unit.number)]

    def note_part(self, series: bytes, number: int, patient: bytes) -> None:
        """Note that a patient got a part of a pack, which stays here."""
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

    def note_implants(self, hospital: str, implants: Iterable[tuple[bytes, Given]]) -> None:
        """Note devices that a hospital has implanted, by their commitments."""
        rows = [(commitment, *given, hospital) for commitment, given in implants]
        self._write("INSERT OR IGNORE INTO implants VALUES (?, ?, ?, ?, ?, ?)", rows)

    def implanted_series(self, patient: bytes | None = None) -> list[bytes]:
        """Return the series that have implants which this member follows: all of them, or those of one patient."""
        query = "SELECT DISTINCT series FROM implants WHERE patient = ifnull(?, patient) ORDER BY series"
        return [row[0] for row in self._rows(query, patient)]

    def implants(self, series: bytes, patient: bytes | None = None) -> list[tuple[bytes, Given, str]]:
        """Return the implants of a series that this member follows, each with its commitment and its hospital."""
        query = "SELECT * FROM implants WHERE series = ? AND patient = ifnull(?, patient) ORDER BY number"
        return [(row[0], Given(*row[1:5]), row[5]) for row in self._rows(query, series, patient)]

    def series(self) -> list[bytes]:
        """Return each series whose units this member has or had."""
        query = "SELECT series FROM places UNION SELECT series FROM patients UNION SELECT series FROM parts"
        return [row[0] for row in self._rows(query)]

    def note_report(self, lot: bytes, member: str, report: bytes) -> None:
        """Note how much of a recalled lot a member reports. The newest report counts."""
        self._write("INSERT OR REPLACE INTO reports VALUES (?, ?, ?)", [(lot, member, report)])

    def reports(self, lot: bytes) -> list[tuple[str, bytes]]:
        """Return how much of a recalled lot each member has reported, by name."""
        return [(row[0], row[1]) for row in self._rows("SELECT member, report FROM reports WHERE lot = ?", lot)]

    def renew_report(self, lot: bytes, report: bytes, members: Iterable[str], service: str, not_after_s: int) -> None:
        """Note how much of a recalled lot this member has, and store messages about it for other members."""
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
        """The block time up to which this member has answered all recalls. None in a new book."""
        time_ms: int | None = self._rows("SELECT max(time_ms) FROM answered")[0][0]
        return time_ms

    def note_answered(self, time_ms: int) -> None:
        """Note that this member has answered all recalls up to this block time."""
        with self._lock, self._file:
            self._file.execute("DELETE FROM answered")
            self._file.execute("INSERT INTO answered VALUES (?)", (time_ms,))

    def send_later(self, member: str, service: str, subject: bytes, payload: bytes, not_after_s: int) -> None:
        """Store a message for a member until ``subject`` is on the ledger, which must happen before ``not_after_s``."""
        row = (None, member, service, subject, payload, not_after_s)
        self._write("INSERT INTO outbox VALUES (?, ?, ?, ?, ?, ?)", [row])

    def outgoing(self) -> list[Outgoing]:
        """Return the pending messages, the oldest first."""
        return [Outgoing(*row) for row in self._rows("SELECT * FROM outbox ORDER BY number")]

    def note_sent(self, number: int) -> None:
        """Remove a message that was sent, or can no longer be sent."""
        self._write("DELETE FROM outbox WHERE number = ?", [(number,)])

    def _write(self, statement: str, rows: Sequence[tuple[Any, ...]]) -> None:
        with self._lock, self._file:
            self._file.executemany(statement, rows)

    def _rows(self, query: str, *keys: Any) -> list[Any]:
        with self._lock:
            return self._file.execute(query, keys).fetchall()


def _handover(row: tuple[Any, ...]) -> Handover:
    return Handover(**dict(zip(Handover.__struct_fields__, row, strict=True)))
