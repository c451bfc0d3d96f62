"""Stores and fetches the lists of serial numbers, with which any node can tell whether a pack exists.

A maker commissions packs as a *series*. The ledger has only the Merkle root of its list, and names a *unit* by its
position in that list. This module translates between serial numbers and units. The lists are not secret among members,
and the root proves them, so a node can fetch them again from any member.

| table | a row is |
|---|---|
| ``units`` | a serial number with its unit |
| ``pieces`` | 64 neighbouring serial numbers. ``place`` counts the pieces of a list |
| ``lists`` | a series with the hash of each piece, so that a proof reads only one piece |
| ``products`` | the block height up to which all lists of a GTIN are here |

* A missing list must not make a genuine pack look forged. So ``fetch_missing`` tells whether all lists are here.
* The ledger cannot see that two lists share a serial number. A node that fetches the second one reports it.
* Lists of refused or undone commissions stay, so a unit that is found here must still be looked up on the ledger.
* Packs without serial numbers get placeholders, which people never see.

Example: the 131st serial number of a list is unit 130. It is the third in the piece with ``place`` 2.
"""

import logging
import re
import secrets
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from sqlite3 import Connection
from threading import Lock
from typing import Annotated, NamedTuple

import msgspec
import trio
from msgspec import json
from typing import override

from caretrace.merkle import list_tree
from caretrace.protocol.codec import Form, encode
from caretrace.protocol.product import (
    SERIES_UNITS_MAX,
    ExposeSerial,
    SerialNumber,
    SerialPosition,
    UnitsCommissioned,
    product_id,
)
from caretrace.protocol.product_state import SERIES, LotEntry, SeriesEntry, holds
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import RAW, PeerRpcMethod, optional_codec
from node.hospital.member.workers import CommittedBlock, Worker
from node.ledger.contracts.entries import MEMBER_NAMES, latest_successor_or_self
from node.ledger.contracts.product import lot_of
from node.ledger.views.index import LedgerIndex
from node.ledger.views.reopenings import LedgerCut
from storage.database import HistoryIncompleteError
from storage.sqlite import FileSchema

log = logging.getLogger("caretrace.trade")


# --- Storing the lists ------------------------------------------------------------------------------------------------


LIST_BYTES_MAX = 1 << 20
# Serial numbers in one row. Their hashes are computed for each path. Only one hash for each row is stored.
NEIGHBOURS = 64
SERIALS: Form[tuple[str, ...]] = Form(
    Annotated[tuple[SerialNumber, ...], msgspec.Meta(min_length=1, max_length=SERIES_UNITS_MAX)], LIST_BYTES_MAX
)
# Not the strict SERIALS: lists were checked before they were stored.
_decode = msgspec.msgpack.Decoder(tuple[str, ...]).decode
_TABLES = """
CREATE TABLE IF NOT EXISTS lists (series BLOB PRIMARY KEY, gtin TEXT, hashes BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS pieces (series BLOB, place INTEGER, serials BLOB, PRIMARY KEY (series, place)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS units (gtin TEXT, serial TEXT, series BLOB, number INTEGER,
    PRIMARY KEY (gtin, serial, series, number)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS products (gtin TEXT PRIMARY KEY, height INTEGER) WITHOUT ROWID;
"""
_SCHEMA = FileSchema(
    _TABLES, migrations=[lambda file: file.execute("CREATE INDEX by_product ON lists (gtin)")], is_journaled=False
)


class LedgerUnitId(NamedTuple):
    """A unit as the ledger names it: by its series, and its number in the series."""

    series: bytes
    number: int


class DuplicateSerial(NamedTuple):
    """A serial number that two units of a product have."""

    serial: str
    first: LedgerUnitId
    second: LedgerUnitId


def placeholder_serials(count: int) -> list[str]:
    """Return a new list for packs without serial numbers. It is random, because each list must have its own root."""
    start = f"!LOT!{secrets.token_hex(5)}"
    return [f"{start}{number:05}" for number in range(count)]


def is_placeholder_serial(serial: str) -> bool:
    """Tell whether a text of a list stands for a pack without a serial number. People never see such a text."""
    return re.fullmatch(r"!LOT![0-9a-f]{10}[0-9]{5}", serial) is not None


def serials_merkle_root(serials: Sequence[str]) -> bytes:
    """Return the Merkle root of a list, as it is on the ledger."""
    return list_tree.root([list_tree.leaf_hash(serial.encode()) for serial in serials])


class SerialListStore:
    """Stores the serial number lists of commissioned series in SQLite."""

    def __init__(self, path: Path) -> None:
        """Open the file, or create it."""
        self._file = _SCHEMA.open(path)
        self._lock = Lock()
        # A connection of its own, so that a lookup never waits until a long list is written. Consensus runs in the same
        # event loop.
        self._reading = _SCHEMA.open(path)
        self._reading_lock = Lock()

    def close(self) -> None:
        """Close the file."""
        self._file.close()
        self._reading.close()

    def keep(self, series: bytes, gtin: str, serials: Sequence[str]) -> list[DuplicateSerial]:
        """Store a list whose root was checked. Return its serial numbers that other units have too."""
        hashes = list_tree.levels([list_tree.leaf_hash(serial.encode()) for serial in serials])
        # The level of the Merkle tree that has one hash for each piece. ``NEIGHBOURS`` must be a power of two.
        kept = hashes[min(NEIGHBOURS.bit_length() - 1, len(hashes) - 1)]
        numbers = {serial: number for number, serial in reversed(list(enumerate(serials)))}
        # Sort the rows, because random serial numbers would otherwise be written all over the file.
        rows = sorted((gtin, serial, series, number) for number, serial in enumerate(serials))
        pieces = (
            (series, place, encode(tuple(serials[place * NEIGHBOURS : (place + 1) * NEIGHBOURS])))
            for place in range(-(-len(serials) // NEIGHBOURS))
        )
        with self._lock, self._file:
            self._file.execute("INSERT OR IGNORE INTO lists VALUES (?, ?, ?)", (series, gtin, b"".join(kept)))
            self._file.executemany("INSERT OR IGNORE INTO pieces VALUES (?, ?, ?)", pieces)
            self._file.executemany("INSERT OR IGNORE INTO units VALUES (?, ?, ?, ?)", rows)
            found = list(_units_with(self._file, gtin, numbers))
        doubles = []
        for serial, unit in found:
            first = LedgerUnitId(series, numbers[serial])
            if unit.series != series:
                doubles.append(DuplicateSerial(serial, unit, first))
            elif unit != first:
                doubles.append(DuplicateSerial(serial, first, unit))
        return doubles

    def has(self, series: bytes) -> bool:
        """Return whether the list of a series is here."""
        return self._one("SELECT 1 FROM lists WHERE series = ?", series) is not None

    def series(self, gtin: str | None = None) -> list[bytes]:
        """Return the series whose lists are here: all of them, or those of one product."""
        query = "SELECT series FROM lists" if gtin is None else "SELECT series FROM lists WHERE gtin = :gtin"
        with self._reading_lock:
            return [row[0] for row in self._reading.execute(query, {"gtin": gtin})]

    def serials_of(self, series: bytes) -> tuple[str, ...]:
        """Return the serial numbers of a series, in order; an empty tuple if the list is not here."""
        with self._reading_lock:
            rows = self._reading.execute(
                "SELECT serials FROM pieces WHERE series = ? ORDER BY place", (series,)
            ).fetchall()
        return tuple(serial for (piece,) in rows for serial in _decode(piece))

    def serial_of(self, unit: LedgerUnitId) -> str | None:
        """Return the serial number or placeholder of a unit; None if its list is not here."""
        place, number = divmod(unit.number, NEIGHBOURS)
        piece = self._one("SELECT serials FROM pieces WHERE series = ? AND place = ?", unit.series, place)
        return None if piece is None else _decode(piece[0])[number]

    def printed(self, unit: LedgerUnitId) -> str | None:
        """Return the serial number on a unit's pack; None if it has none, or its list is not here."""
        serial = self.serial_of(unit)
        return None if serial is None or is_placeholder_serial(serial) else serial

    def find(self, gtin: str, serial: str) -> list[LedgerUnitId]:
        """Return the units that have a serial number: one at most, unless its maker gave it twice."""
        with self._reading_lock:
            rows = self._reading.execute(
                "SELECT series, number FROM units WHERE gtin = ? AND serial = ?", (gtin, serial)
            )
            return [LedgerUnitId(*row) for row in rows]

    def in_any_case(self, gtin: str, serial: str) -> list[str]:
        """Return the serial numbers of a product that differ from this one at most in the case of their letters."""
        found = [""]
        for place, sign in enumerate(serial, 1):
            found = [start + letter for start in found for letter in dict.fromkeys((sign.lower(), sign.upper()))]
            if sign.isalpha() or place == len(serial):
                # Drop beginnings that no serial number has, so that there are never many.
                found = [start for start in found if self._has_beginning(gtin, start)]
        return [each for each in found if self.find(gtin, each)]

    def _has_beginning(self, gtin: str, start: str) -> bool:
        # "{" follows "z", which is the highest character that a serial number may contain.
        query = "SELECT 1 FROM units WHERE gtin = ? AND serial >= ? AND serial < ? LIMIT 1"
        return self._one(query, gtin, start, start + "{") is not None

    def known(self, gtin: str, serials: Sequence[str]) -> list[tuple[str, LedgerUnitId]]:
        """Return those of these serial numbers that the lists here already contain, with their units."""
        with self._reading_lock:
            return list(_units_with(self._reading, gtin, serials))

    def path(self, unit: LedgerUnitId) -> tuple[bytes, ...]:
        """Return the audit path from a unit's serial number to the root of its series, whose list must be here."""
        place, number = divmod(unit.number, NEIGHBOURS)
        with self._reading_lock:
            ((hashes, piece),) = self._reading.execute(
                "SELECT hashes, serials FROM lists NATURAL JOIN pieces WHERE series = ? AND place = ?",
                (unit.series, place),
            )
        near = [list_tree.leaf_hash(serial.encode()) for serial in _decode(piece)]
        above = [hashes[start : start + 32] for start in range(0, len(hashes), 32)]
        return (*list_tree.inclusion_path(near, number), *list_tree.inclusion_path(above, place))

    def known_until(self, gtin: str) -> int:
        """Return the height up to which all lists of a product are here."""
        row = self._one("SELECT height FROM products WHERE gtin = ?", gtin)
        return 0 if row is None else int(row[0])

    def products(self) -> list[str]:
        """Return the products of which this node has or wants a list."""
        with self._reading_lock:
            return [row[0] for row in self._reading.execute("SELECT gtin FROM products UNION SELECT gtin FROM lists")]

    def track_products(self, gtins: Iterable[str]) -> None:
        """Record that this node wants the lists of some products."""
        with self._lock, self._file:
            self._file.executemany("INSERT OR IGNORE INTO products VALUES (?, 0)", [(gtin,) for gtin in gtins])

    def mark_complete(self, gtin: str, height: int) -> None:
        """Record that all lists of a product up to a height are here."""
        with self._lock, self._file:
            self._file.execute("INSERT OR REPLACE INTO products VALUES (?, ?)", (gtin, height))

    def rewind(self, height: int) -> None:
        """Record that the lists above a height may be missing."""
        with self._lock, self._file:
            self._file.execute("UPDATE products SET height = min(height, ?)", (height,))

    def _one(self, query: str, *keys: bytes | str | int) -> tuple[bytes, ...] | None:
        with self._reading_lock:
            row: tuple[bytes, ...] | None = self._reading.execute(query, keys).fetchone()
        return row


def _units_with(file: Connection, gtin: str, serials: Iterable[str]) -> Iterator[tuple[str, LedgerUnitId]]:
    """Yield the units of a product that have one of these serial numbers."""
    # One statement for all of them takes a tenth of the time.
    asked = json.encode(sorted(serials)).decode()
    rows = file.execute(
        "SELECT units.serial, series, number FROM json_each(?) asked CROSS JOIN units"
        " ON units.gtin = ? AND units.serial = asked.value",
        (asked, gtin),
    )
    return ((serial, LedgerUnitId(series, number)) for serial, series, number in rows)


# --- Fetching the lists -----------------------------------------------------------------------------------------------


LIST_SERVICE = PeerRpcMethod("trade.list", RAW, optional_codec(SERIALS), timeout_s=20.0, logger=log.name)
REPORT_LIFETIME_S = 600
COMMISSIONS_MAX = 1 << 30


class SerialListSyncWorker(Worker[str]):
    """Fetches lists, sends them to other members, and reports serial numbers that were used twice.

    A node asks the maker first, then the others. It accepts a list only if its Merkle root is the one on the ledger.
    """

    name = "serial_lists"
    rescan_s = 3600.0  # After a start from a snapshot, older blocks arrive later.

    def __init__(self, context: MemberContext, serials: SerialListStore) -> None:
        super().__init__(context)
        self._serials = serials
        self._index = LedgerIndex(context.ledger)
        self._learning = trio.Lock()

    @LIST_SERVICE.handler
    async def on_list_request(self, peer: str, series: bytes) -> tuple[str, ...] | None:
        """Send a member the list of a series; nothing if this node does not have it."""
        serials = await trio.to_thread.run_sync(self._serials.serials_of, series)
        log.debug("gave %s %d serial numbers", peer, len(serials))
        return serials or None

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[str]:
        """Return the GTINs of the products that have new packs."""
        return [event.gtin for _, event in block.events("product.commission") if isinstance(event, UnitsCommissioned)]

    @override
    async def pending_jobs(self) -> list[str]:
        """Return the products whose lists may be missing. After a restore, only the ledger's index knows them."""
        indexed = await trio.to_thread.run_sync(self._index.find_products)
        if indexed is None:
            self._rescan_within(self.retry_s)
        return await trio.to_thread.run_sync(self._incomplete_products, indexed or [])

    def _incomplete_products(self, indexed: Iterable[str]) -> list[str]:
        gtins = sorted({*indexed, *self._serials.products()})
        return [gtin for gtin in gtins if not self._has_blocks(gtin) or self._unread(gtin, limit=1)]

    @override
    async def work(self, keys: Sequence[str]) -> list[str]:
        """Fetch the missing lists of some products."""
        await trio.to_thread.run_sync(self._serials.track_products, keys)
        unfinished = []
        for gtin in keys:
            has_older = await self._fetch_older(gtin)
            has_newer = await self._fetch_unread(gtin)
            if not (has_older and has_newer):
                unfinished.append(gtin)
        return unfinished

    async def fetch_missing(self, gtin: str) -> bool:
        """Fetch all missing lists of a product; False if nobody can send one of them now, or blocks are missing."""
        try:
            self._context.ledger.check_history(self._serials.known_until(gtin) + 1)
        except HistoryIncompleteError:
            return False  # This node started from a snapshot, and now fetches the older blocks sooner.
        return await self._fetch_unread(gtin)

    async def rewind(self, cut: LedgerCut) -> None:
        """Look for lists in all blocks after a reopening."""
        async with self._learning:
            await trio.to_thread.run_sync(self._serials.rewind, cut.height)
        self.rescan()

    def _has_blocks(self, gtin: str) -> bool:
        return self._serials.known_until(gtin) + 1 >= self._context.ledger.history_from

    def _unread(self, gtin: str, limit: int = COMMISSIONS_MAX) -> list[tuple[int, int]]:
        first = max(self._serials.known_until(gtin) + 1, self._context.ledger.history_from)
        return list(self._context.ledger.trail(product_id(gtin), from_height=first, limit=limit))

    async def _fetch_unread(self, gtin: str) -> bool:
        async with self._learning:
            head = self._context.ledger.head.height
            has_blocks = self._has_blocks(gtin)
            places = self._unread(gtin)
            for event in [event for place in places for event in self._commissions(place)]:
                if not self._serials.has(event.series) and not await self._fetch(event.series):
                    return False
            if places and has_blocks:
                await trio.to_thread.run_sync(self._serials.mark_complete, gtin, head)
            return True

    async def _fetch_older(self, gtin: str) -> bool:
        """Fetch the lists from blocks that this node lacks, because it has started from a snapshot or prunes."""
        if self._has_blocks(gtin):
            return True
        indexed = await trio.to_thread.run_sync(self._index.find_series_of_product, gtin)
        if indexed is None:
            self._rescan_within(self.retry_s)
            return True
        stored = await trio.to_thread.run_sync(self._serials.series, gtin)
        for series in sorted(indexed.difference(stored)):
            if not await self._fetch(series):
                return False
        return True

    def _commissions(self, place: tuple[int, int]) -> list[UnitsCommissioned]:
        return [each for each in self._context.ledger.outcome(*place).events if isinstance(each, UnitsCommissioned)]

    async def _fetch(self, series_id: bytes) -> bool:
        series = SERIES.get(self._context.state, series_id)
        if series is None:
            return True  # Its maker has undone it since.
        lot = lot_of(series, self._context.state)  # Its maker may undo or correct it while a member is asked.
        others = [
            name for name in MEMBER_NAMES.get(self._context.state) if name not in (lot.member, self._context.member)
        ]
        for member in dict.fromkeys((latest_successor_or_self(lot.member, self._context.state), *others)):
            if member != self._context.member and await self._fetch_from(member, series_id, series, lot):
                return True
        log.warning("no member could send the serial numbers of %s, lot %s", lot.gtin, lot.lot)
        return False

    async def fetch_from_sender(self, member: str, shipped: Iterable[bytes]) -> None:
        """Fetch the missing lists of some series from the member that has shipped their packs.

        This node may have been stopped before it had them, or may lack the blocks that commissioned them.
        """
        for each in shipped:
            series = SERIES.get(self._context.state, each)
            if series is None or self._serials.has(each):
                continue
            lot = lot_of(series, self._context.state)
            if member == self._context.member or not await self._fetch_from(member, each, series, lot):
                self.enqueue(lot.gtin)

    async def _fetch_from(self, member: str, series_id: bytes, series: SeriesEntry, lot: LotEntry) -> bool:
        serials = await LIST_SERVICE.try_request(self._context.peers, member, series_id)
        if serials is None:
            return False
        if len(serials) != series.count or await trio.to_thread.run_sync(serials_merkle_root, serials) != series.root:
            log.warning(
                "%s sent serial numbers that do not match the ledger for lot %s of %s", member, lot.lot, lot.gtin
            )
            return False
        await self.keep(series_id, lot.gtin, serials)
        return True

    async def keep(self, series: bytes, gtin: str, serials: tuple[str, ...]) -> None:
        """Store a list that was checked or made here, and report serial numbers that other lists have too."""
        doubles = await trio.to_thread.run_sync(self._serials.keep, series, gtin, serials)
        for double in doubles:
            await self._report(double)

    async def _report(self, double: DuplicateSerial) -> None:
        units = (double.first, double.second)
        # Ignore lists whose commission was refused or undone: their serial numbers are on no pack.
        is_moot = any(SERIES.get(self._context.state, unit.series) is None for unit in units)
        if is_moot or all(map(self._is_aside, units)):
            return
        first, second = (SerialPosition(*unit, self._serials.path(unit)) for unit in (double.first, double.second))
        log.warning("a serial number was commissioned twice; reporting it to the ledger")
        await self._context.send(ExposeSerial(double.serial, first, second), self._context.now_s() + REPORT_LIFETIME_S)

    def _is_aside(self, unit: LedgerUnitId) -> bool:
        series = SERIES.get(self._context.state, unit.series)
        return series is not None and holds(series.quarantined, unit.number)
