"""Submits transactions about goods without revealing who holds them (docs/dev/decisions/records.md).

The keys that hold the goods sign the transaction. Every transaction also names a payer, which all members see, and
which therefore must say nothing about the holder. So each key has a secret ranking of all members, this one included,
and the first pays for all its transactions. If that is another member, it signs as payer and submits the transaction.
Only the payer learns who has the key.

Attack: a rival lists the payers of one key. If they were drawn anew among the others, the missing one would hold it.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from itertools import takewhile
from typing import Annotated, NamedTuple

import msgspec
from nacl.utils import random

from caretrace.protocol.codec import Bytes64, DecodeError, Form, Value
from caretrace.protocol.product import SendBack
from caretrace.protocol.signatures import SignatureError, verify_signature
from caretrace.protocol.transaction import (
    BODY_BYTES_MAX,
    ENVELOPE_BYTES_MAX,
    LIFETIME_S_MAX,
    Transaction,
    decode_transaction,
    encode_body,
    encode_envelope,
    is_lasting,
    sign_body,
    signing_preimage,
    transaction_id,
)
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import (
    NONCE_BYTES,
    CommitFeed,
    PeerUnreachableError,
    await_acceptance_or_refusal,
)
from node.hospital.member.peer_service import RAW, PeerRpcMethod
from node.hospital.member.transaction_outbox import TransactionOutbox
from node.hospital.supply_chain.stock import SupplyChainError
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.entries import MEMBER_NAMES, MEMBERS
from storage.ledger import Ledger

log = logging.getLogger("caretrace.trade")


PAYER_TIMEOUT_S = 5.0
PAYERS_ASKED_MAX = 2
LIFETIME_S = 600

BeforeSubmit = Callable[[bytes], Awaitable[None]]
"""Records the result of a transaction, given its id, before the transaction is submitted."""


class Submission(NamedTuple):
    """A submitted transaction's id, the holding that it creates or changes, and the quarantine that it opens."""

    transaction: bytes
    holding: bytes | None = None
    quarantine: bytes | None = None


class PayerSignatureRequest(Value, frozen=True):
    """A transaction that the payer has not signed yet. The payer is its last signer; all others have signed."""

    body: Annotated[bytes, msgspec.Meta(max_length=BODY_BYTES_MAX)]
    signatures: Annotated[tuple[Bytes64, ...], msgspec.Meta(min_length=1, max_length=3)]


PAY_SERVICE: PeerRpcMethod[PayerSignatureRequest, bytes] = PeerRpcMethod(
    "trade.pay", Form(PayerSignatureRequest, ENVELOPE_BYTES_MAX), RAW, PAYER_TIMEOUT_S, logger=log.name
)
HAND_IN_SERVICE = PeerRpcMethod("trade.hand-in", RAW, RAW, PAYER_TIMEOUT_S, logger=log.name)


class TransactionSubmitter:
    """Submits this member's transactions, and signs as payer for other members."""

    def __init__(self, context: MemberContext, stock_store: StockStore, outbox: TransactionOutbox) -> None:
        """Sign with the keys of ``stock_store``. ``outbox`` signs recalls again until they are committed."""
        self._context = context
        self._outbox = outbox
        self._stock_store = stock_store

    @property
    def now_s(self) -> int:
        """This node's clock or the time of the last block, whichever is later, in seconds since 1970."""
        return self._context.now_s()

    @property
    def not_after_s(self) -> int:
        """When a transaction that is made now expires, in seconds since 1970."""
        return self.now_s + LIFETIME_S

    async def submit_as_member(self, method: str, arguments: Value, note: BeforeSubmit | None = None) -> bytes:
        """Submit a transaction that only the member's service key signs. Return its id.

        Raises:
            SupplyChainError: this node rejects it.
        """
        # A lasting transaction, such as a recall, must not expire. The outbox signs it again until it is committed.
        if is_lasting(arguments):
            assert note is None, "the id of a call changes when it is signed again"
            signed = await self._outbox.submit(arguments, self._context.custodian.service_seed)
            if not isinstance(signed, Transaction):
                raise SupplyChainError(signed.code, signed.detail, signed.field)
            return signed.id
        body, envelope = self._context.custodian.sign(self.not_after_s, method, arguments)
        if note is not None:
            await note(transaction_id(body))
        await self._submit_here(envelope)
        return transaction_id(body)

    async def submit_as_holder(
        self,
        method: str,
        arguments: Value,
        keys: Sequence[bytes],
        note: BeforeSubmit | None = None,
        *,
        paid_by: str | None = None,
    ) -> bytes:
        """Submit a transaction that the keys of the goods sign. Return its id.

        Raises:
            SupplyChainError: this node rejects it, or the member ``paid_by`` has to pay and does not.
        """
        for payer in self._payers(keys[0]) if paid_by is None else [paid_by]:
            unpaid = self._unpaid(method, arguments, keys, payer)
            signature = await self._paid_by(payer, unpaid)
            if signature is not None:
                tx_id = transaction_id(unpaid.body)
                if note is not None:
                    await note(tx_id)
                await self._submit_through(payer, encode_envelope(unpaid.body, (*unpaid.signatures, signature)), tx_id)
                return tx_id
        assert paid_by is not None, "the last payer is this member, which always signs"
        raise SupplyChainError("receiver.unreachable", f"the node of {paid_by} did not approve the shipment", "to")

    def _payers(self, key: bytes) -> list[str]:
        own = self._context.member
        ranking = self._stock_store.keys.rank_payers(key, MEMBER_NAMES.get(self._context.state))
        # If no other member signs, this one pays itself, so that the operation does not depend on them.
        return [*takewhile(lambda name: name != own, ranking[:PAYERS_ASKED_MAX]), own]

    def _unpaid(self, method: str, arguments: Value, keys: Sequence[bytes], payer: str) -> PayerSignatureRequest:
        member = MEMBERS.get(self._context.state, payer)
        assert member is not None, "the payer was taken from the members"
        signers = (*keys, member.service_key)
        nonce = random(NONCE_BYTES)
        body = encode_body(self._context.custodian.chain_id, nonce, self.not_after_s, payer, signers, method, arguments)
        return PayerSignatureRequest(body, tuple(sign_body(body, self._stock_store.keys.seed_of(key)) for key in keys))

    async def _paid_by(self, payer: str, unpaid: PayerSignatureRequest) -> bytes | None:
        """Return the payer's signature; None if it does not answer or refuses."""
        if payer == self._context.member:
            return sign_body(unpaid.body, self._context.custodian.service_seed)
        member = MEMBERS.get(self._context.state, payer)
        assert member is not None, "the payer was taken from the members"
        try:
            signature = await PAY_SERVICE.request(self._context.peers, payer, unpaid)
            verify_signature(member.service_key, signing_preimage(unpaid.body), signature)
        except (PeerUnreachableError, SignatureError) as error:
            log.info("%s did not sign as payer of a transaction: %s", payer, error)
            return None
        return signature

    async def _submit_through(self, payer: str, envelope: bytes, tx_id: bytes) -> None:
        """Ask the payer to submit a transaction. If it does not confirm, submit the same one here: it counts once."""
        if (
            payer == self._context.member
            or await HAND_IN_SERVICE.try_request(self._context.peers, payer, envelope) != tx_id
        ):
            await self._submit_here(envelope)

    async def _submit_here(self, envelope: bytes) -> None:
        (answer,) = await self._context.submit((envelope,))
        if not isinstance(answer, bytes) and answer.code != "tx.replayed":
            raise SupplyChainError(answer.code, answer.detail, answer.field)

    @PAY_SERVICE.handler
    async def on_pay_request(self, peer: str, unpaid: PayerSignatureRequest) -> bytes:
        """Sign as payer of a member's transaction about goods. Answer other requests with nothing."""
        try:
            signature = sign_body(unpaid.body, self._context.custodian.service_seed)
            transaction = decode_transaction(encode_envelope(unpaid.body, (*unpaid.signatures, signature)))
            transaction.verify_signatures()
        except (DecodeError, SignatureError) as error:
            log.warning("%s asked this node to sign as payer of an invalid transaction: %s", peer, error)
            return b""
        if not self._is_about_goods(transaction):
            log.warning("%s asked this node to sign as payer of an ineligible transaction", peer)
            return b""
        return signature

    def _is_about_goods(self, transaction: Transaction) -> bool:
        """Check that our signature only pays for a transaction, and does not authorise it: others must sign first.

        The payer of a return does authorise it. Attack: a holder gets our signature to sell recalled packs to others.
        """
        body = transaction.body
        custodian = self._context.custodian
        call = transaction.arguments
        if isinstance(call, SendBack) and not self._stock_store.keys.is_own(call.receiver):
            return False
        return (
            transaction.method.paid_by_other
            and body.payer == custodian.member
            and body.chain_id == custodian.chain_id
            and len(body.signers) >= 2
            and body.signers[-1] == custodian.service_key
            and body.not_after_s <= self._context.now_s() + LIFETIME_S_MAX
        )

    @HAND_IN_SERVICE.handler
    async def on_hand_in_request(self, peer: str, payload: bytes) -> bytes:
        """Submit a transaction that this member pays for. Answer with its id, or with nothing if it was rejected."""
        if len(payload) > ENVELOPE_BYTES_MAX:
            log.warning("%s asked this node to submit an oversized transaction", peer)
            return b""
        (answer,) = await self._context.submit((payload,))
        return answer if isinstance(answer, bytes) else b""


class CommitWaiter:
    """Waits until the ledger has accepted submitted transactions."""

    def __init__(self, ledger: Ledger, commits: CommitFeed) -> None:
        self._ledger = ledger
        self._commits = commits

    async def wait_for(self, tx_id: bytes) -> None:
        """Wait until the ledger has accepted a transaction.

        Raises:
            SupplyChainError: the ledger refused it, or it is in no block in time.
        """
        if refused := await await_acceptance_or_refusal(self._ledger, self._commits, tx_id):
            raise SupplyChainError(*refused)
