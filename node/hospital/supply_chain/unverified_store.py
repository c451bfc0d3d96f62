"""Stores who got which pack of a manufacturer that is no member. The ledger knows nothing of such packs.

Each pack is one row, at the next position in its lot. All methods block on the disk.
"""

import re
from collections.abc import Iterator, Sequence
from hashlib import sha256
from threading import RLock
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.lru_cache import BoundedCache
from node.hospital.vault.table_rules import BY_PATIENT, NO_NAMES, Import, Keep, Key, Merger, With
from node.hospital.vault.tables import Table

LOTS_CACHED_MAX = 4096


class UnverifiedPack(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A pack as its label names it, and the ``patient`` or else the ``ward`` that got it.

    Attributes:
        expiry: as in the barcode, ``YYMMDD``.
        pharmacist: empty for the operator.
        followed_from: the other hospital that has implanted it, and has told only its lot.
        is_returned: it was brought back or explanted. No recall names its patient, and its serial stays used.
        id: random, because packs without serial numbers can be alike.
    """

    id: bytes
    gtin: str
    lot: str
    time_ms: int
    serial: str | None = None
    expiry: str | None = None
    patient: bytes = b""
    ward: str = ""
    pharmacist: bytes = b""
    is_implant: bool = False
    followed_from: str = ""
    is_returned: bool = False
    position: int = 0


class StoredLot(NamedTuple):
    """A lot, and how many of its positions are used. An undone pack leaves its position empty."""

    gtin: str
    lot: str
    positions: int


def normalise_lot(lot: str) -> str:
    """Return a lot without what notices and spreadsheets write differently: case, punctuation and leading zeros."""
    return re.sub(r"[^0-9A-Z]", "", lot.upper()).lstrip("0")


class UnverifiedPackStore:
    """The unverified packs that one hospital has dispensed.

    Attributes:
        changing: hold it from a check until the write that depends on it.
    """

    def __init__(self, data_keys: DataKeyStore) -> None:
        self.changing = RLock()
        self._packs = _PACKS.open(data_keys)
        self._lots = _LOTS.open(data_keys)
        self._serials = _SERIALS.open(data_keys)
        self._implants = _IMPLANTS.open(data_keys)
        # Each pharmacy page asks for the packs of all recalled lots every few seconds.
        self._cached = BoundedCache[bytes, Sequence[UnverifiedPack]](LOTS_CACHED_MAX)

    def add(self, packs: Sequence[UnverifiedPack], *, replacing: Sequence[UnverifiedPack] = ()) -> list[UnverifiedPack]:
        """Store packs in one transaction. Return them with their positions."""
        with self.changing, self._packs.transaction():
            self.remove(replacing)
            return [*map(self._add, packs)]

    def _add(self, pack: UnverifiedPack) -> UnverifiedPack:
        lot_key = _lot_key(pack.gtin, pack.lot)
        lot = self._lots.get(lot_key) or StoredLot(pack.gtin, pack.lot, 0)
        self._lots.put(lot_key, lot._replace(positions=lot.positions + 1))
        pack = replace(pack, position=lot.positions)
        self.update(pack)
        if pack.serial:
            self._serials.put(_key(pack.gtin, pack.serial), _pack_key(pack))
        if pack.is_implant:
            self._implants.put(pack.patient, [*(self._implants.get(pack.patient) or ()), _pack_key(pack)])
        return pack

    def update(self, pack: UnverifiedPack) -> None:
        """Replace the pack at its position."""
        with self.changing:
            self._cached.pop(_lot_key(pack.gtin, pack.lot))
            self._packs.put(_pack_key(pack), pack)

    def remove(self, packs: Sequence[UnverifiedPack]) -> None:
        """Remove packs in one transaction. The indexes may keep their empty positions."""
        with self.changing, self._packs.transaction():
            for pack in packs:
                self._cached.pop(_lot_key(pack.gtin, pack.lot))
                self._packs.remove(_pack_key(pack))

    def by_serial(self, gtin: str, serial: str) -> UnverifiedPack | None:
        """Return the pack with a serial number, of any lot."""
        key = self._serials.get(_key(gtin, serial))
        return self._packs.get(key) if key else None

    def at_position(self, gtin: str, lot: str, position: int) -> UnverifiedPack | None:
        """Return one pack of a lot."""
        return self._packs.get(_lot_key(gtin, lot) + position.to_bytes(4))

    def of_lot(self, gtin: str, lot: str) -> Sequence[UnverifiedPack]:
        """Return the packs of a lot, the oldest first."""
        key = _lot_key(gtin, lot)
        with self.changing:
            if (packs := self._cached.get(key)) is None:
                stored = self._lots.get(key)
                found = (self.at_position(gtin, lot, each) for each in range(stored.positions if stored else 0))
                packs = (*filter(None, found),)
                self._cached.put(key, packs)
            return packs

    def lots(self) -> Iterator[StoredLot]:
        """Yield all lots, in no order."""
        return self._lots.values()

    def implants(self, patient: bytes | None) -> list[UnverifiedPack]:
        """Return the devices that one patient has, or all patients."""
        lists = self._implants.values() if patient is None else [self._implants.get(patient) or []]
        found = (self._packs.get(key) for keys in lists for key in keys)
        return [pack for pack in found if pack and not pack.is_returned]


def _key(gtin: str, text: str) -> bytes:
    return sha256(f"{gtin} {text}".encode()).digest()[:16]


def _lot_key(gtin: str, lot: str) -> bytes:
    return _key(gtin, normalise_lot(lot))


def _pack_key(pack: UnverifiedPack) -> bytes:
    return _lot_key(pack.gtin, pack.lot) + pack.position.to_bytes(4)


def _adopt_packs(merger: Merger) -> None:
    old = UnverifiedPackStore(merger.old)
    for gtin, lot, _ in old.lots():
        own = merger.component(UnverifiedPackStore)
        known = {pack.id for pack in own.of_lot(gtin, lot)}
        own.add([pack for pack in old.of_lot(gtin, lot) if pack.id not in known])


_FOR_RECALLS = Keep("a recall must find the chart")
_PACKS = Table(
    "packs",
    Key[bytes]("hash of a lot, position"),
    UnverifiedPack,
    content="an [unverified pack](gs1.md#goods-of-other-manufacturers), and who got it",
    on_damage="fail",
    at_merger=Import(_adopt_packs),
    at_forget=_FOR_RECALLS,
    after_restore="backup",
)
_LOTS = Table(
    "packlots",
    Key[bytes]("hash of a lot"),
    StoredLot,
    content="how many positions a lot has in `packs`",
    on_damage="fail",
    at_merger=With("packs"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_SERIALS = Table(
    "packserials",
    Key[bytes]("hash of a serial number"),
    bytes,
    content="index: its key in `packs`",
    on_damage="fail",
    at_merger=With("packs"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_IMPLANTS = Table(
    "packimplants",
    BY_PATIENT,
    list[bytes],
    content="index: the keys of a patient's implants in `packs`",
    on_damage="fail",
    at_merger=With("packs"),
    at_forget=_FOR_RECALLS,
    after_restore="backup",
)
