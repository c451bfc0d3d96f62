"""Acts for the member: holds its keys, signs its transactions, awaits their commit, and sends requests to peers."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Protocol

import msgspec
from nacl.utils import random

from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import DecodeError, Uint, Value
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.refusals import REFUSALS, explain
from caretrace.protocol.signatures import SigningKey
from caretrace.protocol.transaction import (
    encode_body,
    encode_envelope,
    sign_body,
)
from node.ledger.contracts.entries import is_member_or_successor
from node.ledger.contracts.signers import load_key_owner
from storage.ledger import Ledger

# --- The member's keys ------------------------------------------------------------------------------------------------


NONCE_BYTES = 16


@dataclass(frozen=True, slots=True)
class Custodian:
    """A member's name, its network, and its service and encryption keys.

    ``encryption_secrets`` has the secret of ``encryption_key`` first. The secrets of replaced keys follow, because data
    that was encrypted to them is not re-encrypted.
    """

    member: str
    chain_id: bytes
    service_key: bytes
    encryption_key: bytes
    service_seed: SigningKey = field(repr=False)
    encryption_secrets: tuple[bytes, ...] = field(repr=False)

    def sign(self, not_after_s: int, method: str, arguments: Value) -> tuple[bytes, bytes]:
        """Build a transaction that the service key signs and this member pays for. Return body and envelope."""
        nonce = random(NONCE_BYTES)
        body = encode_body(self.chain_id, nonce, not_after_s, self.member, (self.service_key,), method, arguments)
        return body, encode_envelope(body, (sign_body(body, self.service_seed),))


def payer_for(custodian: Custodian, signers: Sequence[bytes], state: StateReader) -> str:
    """Return the payer of a transaction that this node signs. After a merger, a person's is their old hospital."""
    speaker = None if custodian.service_key in signers else load_key_owner(state, signers[0])
    return (
        speaker[1].member
        if speaker and is_member_or_successor(custodian.member, speaker[1].member, state)
        else custodian.member
    )


# --- Waiting for a transaction ----------------------------------------------------------------------------------------


COMMIT_TIMEOUT_S = 60.0
SERVED_TIMEOUT_S = 20.0
"""How long a member waits for the transaction that records a key release, before it releases the key."""


class CommitFeed(Protocol):
    """Notifies tasks that wait for commits."""

    async def wait_for(self, tx_id: bytes, timeout_s: float) -> bool:
        """Wait until a transaction has committed or was dropped; False if neither has happened in time."""
        ...

    @property
    def why_dropped(self) -> Callable[[bytes], str]:
        """Returns the code for why no block will contain a transaction; empty if one still may."""
        ...

    async def wait_above(self, height: int) -> int:
        """Wait for a block above ``height``, and return the newest height. If the node stops, return at once."""
        ...


async def wait_for_outcome(ledger: Ledger, commits: CommitFeed, tx_id: bytes, timeout_s: float) -> Outcome | None:
    """Return the outcome of a transaction; None if it was dropped, or is in no block after ``timeout_s``."""
    place = ledger.locate(tx_id)
    if place is None:
        await commits.wait_for(tx_id, timeout_s)
        place = ledger.locate(tx_id)
    return None if place is None else ledger.outcome(*place)


async def await_acceptance_or_refusal(
    ledger: Ledger, commits: CommitFeed, tx_id: bytes, timeout_s: float = COMMIT_TIMEOUT_S
) -> tuple[str, str] | None:
    """Wait for a transaction. Return None if the ledger has accepted it, and else an error code and a message."""
    outcome = await wait_for_outcome(ledger, commits, tx_id, timeout_s)
    if outcome is None:
        code = commits.why_dropped(tx_id) or "tx.not_committed"
        return code, f"{REFUSALS[code].words}: {tx_id.hex()}"
    return None if outcome.code == "ok" else (outcome.code, explain(outcome)[1])


# --- Requests to other members ----------------------------------------------------------------------------------------
# Each service declares its messages in its own module. These types are common to several services.


CHUNK_BYTES_MAX = 1 << 20
DETAIL_CHARACTERS_MAX = 256

SealedKey = Annotated[bytes, msgspec.Meta(min_length=80, max_length=80)]
Ciphertext = Annotated[bytes, msgspec.Meta(max_length=CHUNK_BYTES_MAX)]
Detail = Annotated[str, msgspec.Meta(max_length=DETAIL_CHARACTERS_MAX)]
ErrorCode = Annotated[str, msgspec.Meta(pattern=r"\A[a-z_.]{1,64}\Z")]


class CiphertextChunk(Value, frozen=True, tag="chunk"):
    """A piece of ciphertext, and the length of the whole ciphertext. The piece is empty at the end."""

    size_bytes: Uint
    data: Ciphertext


class PeerRefusal(Value, frozen=True, tag="withheld"):
    """The request is refused, with an error code and a message."""

    code: ErrorCode
    detail: Detail


class ReleaseRefusedError(Exception):
    """The custodian refuses to release something, and why."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


def to_peer_refusal(error: ReleaseRefusedError | DecodeError) -> PeerRefusal:
    """Return the response that tells a peer why its request is refused."""
    return PeerRefusal(error.code, str(error)[:DETAIL_CHARACTERS_MAX])


class PeerUnreachableError(Exception):
    """A member's node does not answer: it is not connected, too slow, or has ended the connection."""

    code = "peer.unreachable"


class UnknownServiceError(PeerUnreachableError):
    """A member's node runs a release that does not have this request."""


class Peers(Protocol):
    """Requests to other members' nodes, over authenticated connections."""

    async def request(self, member: str, service: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request to a member's node, and return the response.

        Raises:
            PeerUnreachableError: the node did not answer.
        """
        ...

    def is_answering(self, member: str) -> bool:
        """Tell whether a response from a member's node has partly arrived, and the rest is in transit."""
        ...
