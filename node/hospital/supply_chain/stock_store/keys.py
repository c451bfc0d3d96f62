"""The keys that hold this member's goods, wrapped for its encryption key."""

import hmac
from collections.abc import Iterable, Sequence

from nacl.utils import random

from caretrace.keys.encryption import SealError, open_at_rest, seal_at_rest
from caretrace.protocol.signatures import public_key_of
from node.hospital.member.custodian import Custodian
from node.hospital.supply_chain.stock_store.file import StockFile

SEED_BYTES = 32
_SEALED_KEYS = "SELECT CAST(public AS BLOB) AS id, CAST(coalesce(sealed, '') AS BLOB) FROM keys"


class HolderKeyStore:
    """Reads and writes the holder keys in ``book.db``."""

    def __init__(self, file: StockFile, custodian: Custodian) -> None:
        """Use ``StockStore.keys``."""
        self._file = file
        self._custodian = custodian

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
