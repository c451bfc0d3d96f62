"""Signs and submits transactions again until they are committed, even after a restart.

Use this only for payloads whose keys the node has, and that the ledger refuses the second time, such as a recall. Then
a payload takes effect once, even if this node is behind or lacks the block that has it.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import override

import trio
from nacl.utils import random

from caretrace.keys.private_file import sync_folder, write_private
from caretrace.paths import exists, glob, is_dir
from caretrace.protocol.codec import DecodeError, Value, encode
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.signatures import SigningKey, public_key_of
from caretrace.protocol.transaction import (
    LASTING_S,
    Transaction,
    decode_transaction,
    encode_body,
    encode_envelope,
    is_lasting,
    sign_body,
)
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import NONCE_BYTES, payer_for
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.ledger.execution.includable import TransactionRejection
from storage import journal

log = logging.getLogger("caretrace.custody")

LIFETIME_S = 600
# Rejections after which a transaction stays stored, and is submitted again.
_TRANSIENT = ("mempool.full", "disk.full", "disk.failed", "tx.replayed", "tx.expired")


class TransactionOutbox(Worker[Path]):
    """Stores each pending transaction in a file until a block includes it. A job is the path of such a file."""

    name = "owed_calls"
    retry_s = 5.0
    # A ledger that is behind may lack the block with the transaction.
    needs_current_ledger = True

    def __init__(self, context: MemberContext, folder: Path, seed_for: Callable[[bytes], SigningKey | None]) -> None:
        """Use a folder, which is created when needed.

        ``seed_for`` returns the seed that now signs for a public key, and may block.
        """
        super().__init__(context)
        self._folder = folder
        self._seed_for = seed_for
        self._changing = trio.Lock()

    async def submit(self, payload: Value, seed: SigningKey) -> Transaction | TransactionRejection:
        """Sign, store and submit a payload. If the same payload is still pending, submit its transaction again."""
        path = self._path(payload, public_key_of(seed))
        try:
            return await self._submit_first(path, payload, seed)
        finally:
            self.enqueue(path)

    async def store(self, payloads: Sequence[tuple[Value, bytes]]) -> list[Transaction]:
        """Sign payloads with their seeds, and store them. The next round submits those that no block has by then.

        Nobody waits for them, so they are not synced.
        """
        signed = [self._signed(payload, seed) for payload, seed in payloads]
        paths = [self._path(each.arguments, each.body.signers[0]) for each in signed]
        if signed:
            async with self._changing:
                await in_thread(partial(self._write, dict(zip(paths, signed, strict=True)), is_durable=False))
        self.enqueue(*paths)
        return signed

    def _path(self, payload: Value, signer: bytes) -> Path:
        return self._folder / sha256(encode((DECLARED[type(payload)].name, signer, payload))).hexdigest()

    async def _submit_first(self, path: Path, payload: Value, seed: SigningKey) -> Transaction | TransactionRejection:
        async with self._changing:
            signed = self._read(path)
            was_pending = signed is not None and not self._context.ledger.contains(signed.id)
            if signed is None or not was_pending or self._has_expired(signed):
                signed = await self._sign(path, payload, seed)
        (result,) = await self._context.submit([signed.envelope])
        if isinstance(result, bytes) or result.code == "tx.replayed":
            return signed
        if not was_pending:  # Otherwise an earlier caller was told that it is accepted.
            await self._forget(path, signed)
        return result

    @override
    async def pending_jobs(self) -> list[Path]:
        """Return the files of the stored transactions."""
        return await in_thread(lambda: sorted(glob(self._folder, "[0-9a-f]*")), reads_only=True)

    @override
    async def work(self, keys: Sequence[Path]) -> list[Path]:
        """Remove the transactions that are committed, and submit the others again."""
        unfinished = []
        async with self._changing:
            keys = await in_thread(lambda: [path for path in keys if not self._remove_committed(path)]) if keys else []
        for path in keys:
            try:
                await self._resubmit(path)
                if not await in_thread(exists, path, reads_only=True):
                    continue
            except OSError as error:
                log.warning("cannot use the stored transaction %s: %s", path, error.strerror)
            unfinished.append(path)
        return unfinished

    def _remove_committed(self, path: Path) -> bool:
        with suppress(OSError):  # ``_resubmit`` meets the error again, and logs it.
            if (signed := self._read(path)) is None or self._context.ledger.contains(signed.id):
                _remove(path)
                return True
        return False

    async def _resubmit(self, path: Path) -> None:
        async with self._changing:
            signed = self._read(path)
            if signed is None or self._context.ledger.contains(signed.id):
                await in_thread(_remove, path)
                return
            seed = None
            if self._has_expired(signed):
                seed = await in_thread(self._seed_for, signed.body.signers[0])
                if seed is None:
                    log.error("%s %s has failed: this node no longer has its key", signed.method.name, signed.id.hex())
                    await in_thread(_remove, path)
                    return
                expired = signed
                signed = await self._sign(path, signed.arguments, seed)
                log.info("%s %s has expired; it is now %s", signed.method.name, expired.id.hex(), signed.id.hex())
        (result,) = await self._context.submit([signed.envelope])
        # A key that was replaced meanwhile is refused too. On expiry, that transaction is signed with the new key.
        if seed is not None and not isinstance(result, bytes) and result.code not in _TRANSIENT:
            log.error("%s %s has failed: %s", signed.method.name, signed.id.hex(), result.detail)
            await self._forget(path, signed)

    def _has_expired(self, signed: Transaction) -> bool:
        return signed.body.not_after_s < self._context.now_s()

    async def _sign(self, path: Path, payload: Value, seed: SigningKey) -> Transaction:
        signed = self._signed(payload, seed)
        await in_thread(self._write, {path: signed})
        return signed

    def _signed(self, payload: Value, seed: SigningKey) -> Transaction:
        until_s = self._context.now_s() + (LASTING_S if is_lasting(payload) else LIFETIME_S)
        signers = [public_key_of(seed)]
        payer = payer_for(self._context.custodian, signers, self._context.state)
        about = (self._context.custodian.chain_id, random(NONCE_BYTES), until_s, payer, signers)
        body = encode_body(*about, DECLARED[type(payload)].name, payload)
        return decode_transaction(encode_envelope(body, [sign_body(body, seed)]))

    def _write(self, transactions: Mapping[Path, Transaction], *, is_durable: bool = True) -> None:
        try:
            if not is_dir(self._folder):
                self._folder.mkdir(mode=0o700)
                sync_folder(self._folder.parent)
            for path, signed in transactions.items():
                with journal.recording_file(path, partial(BytesIO, signed.envelope), sync=is_durable):
                    write_private(path, signed.envelope, replace=True, is_durable=is_durable)
        except OSError as error:
            # A full disk must not prevent a recall.
            log.warning("cannot store a transaction in %s, so it will not be retried: %s", self._folder, error.strerror)

    def _read(self, path: Path) -> Transaction | None:
        try:
            return decode_transaction(path.read_bytes())
        except FileNotFoundError, NotADirectoryError:
            return None
        except DecodeError as error:
            log.error("the stored transaction %s is damaged, and is not submitted: %s", path, error)
            return None

    async def _forget(self, path: Path, signed: Transaction) -> None:
        async with self._changing:
            if (stored := self._read(path)) and stored.id == signed.id:
                await in_thread(_remove, path)


def _remove(path: Path) -> None:
    # Not synced: a transaction that comes back after a crash is looked up again.
    with journal.recording(path, journal.Removed, sync=False):
        path.unlink(missing_ok=True)
