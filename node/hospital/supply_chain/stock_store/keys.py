"""The keys that hold this member's goods, wrapped for its encryption key.

Each key is derived from the member's encryption secret, so that a node that is restored from an older backup can make
it again. A change of the derivations or of ``KEYS_PER_MINUTE`` would lose the keys that were made before it. New keys
use the first secret, and a search tries all.
"""

import hmac
from collections.abc import Iterable, Sequence
from functools import lru_cache
from threading import Lock

from caretrace.keys.encryption import SealError, open_at_rest, seal_at_rest
from caretrace.protocol.signatures import public_key_of
from node.hospital.member.custodian import Custodian
from node.hospital.supply_chain.stock_store.file import StockFile

KEYS_PER_MINUTE = 32
SEARCHED_MINUTES = 12
"""A shipment is committed within ten minutes of its key. In a busy minute, keys are taken from the next ones."""
_SEALED_KEYS = "SELECT CAST(public AS BLOB) AS id, CAST(coalesce(sealed, '') AS BLOB) FROM keys"


class HolderKeyStore:
    """Reads and writes the holder keys in ``book.db``."""

    def __init__(self, file: StockFile, custodian: Custodian) -> None:
        """Use ``StockStore.keys``."""
        self._file = file
        self._custodian = custodian
        self._next_number = 0
        self._numbering = Lock()
        self._keys_of_minute = lru_cache(4 * SEARCHED_MINUTES)(self._derive_minute)

    def new_key(self, now_s: int) -> bytes:
        """Make and store a key that will hold a shipment. Return its public half.

        It is derived from the time. A counter would go back with a restore, and two shipments would share a key.
        """
        with self._numbering:
            self._next_number = max(self._next_number, now_s // 60 * KEYS_PER_MINUTE)
            while True:
                seed = self._shipment_seeds(self._next_number)[0]
                self._next_number += 1
                if not self.is_own(public_key_of(seed)):
                    return self._keep(seed)

    def regain_shipment_key(self, receiver: bytes, shipped_s: int) -> bool:
        """Store a shipment's key again if ``new_key`` has made it. Return whether it has."""
        for offset in range(-SEARCHED_MINUTES, SEARCHED_MINUTES + 1):
            if seed := self._keys_of_minute(shipped_s // 60 + offset).get(receiver):
                self._keep(seed)
                return True
        return False

    def _derive_minute(self, minute: int) -> dict[bytes, bytes]:
        numbers = range(minute * KEYS_PER_MINUTE, (minute + 1) * KEYS_PER_MINUTE)
        return {public_key_of(seed): seed for number in numbers for seed in self._shipment_seeds(number)}

    def _shipment_seeds(self, number: int) -> list[bytes]:
        return self._derive(b"caretrace/shipment-key", number.to_bytes(8))

    def key_for(self, series: bytes) -> bytes:
        """Store the key that will hold a new series. It is derived, so that a restored home can make it again."""
        return self._keep(self._seeds_for(series)[0])

    def regain_key(self, series: bytes, holder: bytes | None) -> bool:
        """Store the key ``holder`` again if ``key_for`` has made it. Return whether it has."""
        return any(self._keep(seed) for seed in self._seeds_for(series) if public_key_of(seed) == holder)

    def _seeds_for(self, series: bytes) -> list[bytes]:
        return self._derive(b"caretrace/series-key", series)

    def rank_payers(self, key: bytes, members: Iterable[str]) -> list[str]:
        """Order members for a key, in a way that nobody else can predict. A new member moves no other one."""
        return sorted(members, key=lambda name: self._derive(b"caretrace/payer", key + name.encode())[0])

    def _derive(self, purpose: bytes, name: bytes) -> list[bytes]:
        subject = purpose + self._custodian.chain_id + name
        return [hmac.digest(secret, subject, "sha256") for secret in self._custodian.encryption_secrets]

    def _keep(self, seed: bytes) -> bytes:
        public = public_key_of(seed)
        sealed = seal_at_rest(self._custodian.encryption_key, seed, public)
        self._file.write("REPLACE INTO keys VALUES (?, ?)", [(public, sealed)])
        return public

    def is_own(self, public: bytes | None) -> bool:
        """Return whether a key belongs to this member."""
        return public is not None and bool(self._file.rows("SELECT 1 FROM keys WHERE public = ?", public))

    def seed_of(self, public: bytes) -> bytes:
        """Return the seed of a key of this member.

        Raises:
            SealError: the file was changed, or the seed is wrapped for another member's key.
        """
        ((sealed,),) = self._file.rows("SELECT sealed FROM keys WHERE public = ?", public)
        return open_at_rest(self._custodian.encryption_secrets, sealed, public)

    def check_keys(self, start: int, count: int) -> tuple[list[bytes], bool]:
        """Return the damaged ones among some keys, and whether more may follow.

        ``start`` is a position, because a damaged key is out of order. No key is ever removed, so none is skipped.
        """
        rows = self._file.rows(f"{_SEALED_KEYS} LIMIT ? OFFSET ?", count, start)
        return self._find_damaged(rows), len(rows) == count

    def damaged_keys(self, among: Sequence[bytes]) -> list[bytes]:
        """Return those of some keys whose seeds cannot be unwrapped."""
        return self._find_damaged(self._file.rows_among(f"{_SEALED_KEYS} WHERE id", among))

    def _find_damaged(self, rows: Iterable[tuple[bytes, bytes]]) -> list[bytes]:
        damaged = []
        for public, sealed in rows:
            try:
                open_at_rest(self._custodian.encryption_secrets, sealed, public)
            except SealError:
                damaged.append(public)
        return damaged
