"""The calls that simulated clients hand in: signed once for a process, as their signatures are checked once."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, lru_cache
from typing import Any

import pytest
from nacl import bindings

from caretrace.protocol import signatures
from caretrace.protocol.codec import Value
from caretrace.protocol.consent import Revoke
from caretrace.protocol.genesis import Genesis, Parameters
from caretrace.protocol.members import Change, Propose, SetRole, Upgrade, VoteOn
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.transaction import (
    Transaction,
    decode_transaction,
    derived_id,
    encode_body,
    encode_envelope,
    sign_body,
)
from tests.support.chain import NAMES, START_MS
from tests.support.governance_ledger import card, organisation
from tests.support.small_ledger import Actor, make_genesis, service

CALLS = 64
PATIENTS = 56
NEWCOMER = "harbour"
LIFETIME_S = 3_000
REMEMBERED = 1 << 16
UPGRADE_MS = START_MS + 60_000
"""When the network moves to protocol version 1, if the members vote for it in time: a whole minute."""

Batches = list[list[Transaction]]


@cache
def genesis() -> Genesis:
    # With a small tree a node starts twenty times sooner, and there are many starts.
    return make_genesis(Parameters(rotation_blocks=8), tree_depth=2, version=0)


@cache
def calls() -> tuple[Transaction, ...]:
    """Registrations that different members pay for; some patients are registered twice, the second is refused."""
    return tuple(_registration(number) for number in range(CALLS))


@cache
def trusted_call(number: int) -> Transaction:
    """A call that its sender hands in only once. Every other one is urgent."""
    payer = NAMES[number % len(NAMES)]
    if number % 2:
        return _signed(CALLS + number, "consent.revoke", Revoke(bytes(32)), payer, [service(payer)])
    return _registration(CALLS + number)


@cache
def upgrade_votes() -> Batches:
    """The proposal to move to protocol version 1 at ``UPGRADE_MS``, and the votes that complete the quorum."""
    return _decision(Upgrade(1, UPGRADE_MS).proposed_by(NAMES[0]), NAMES[:3])


@cache
def membership_votes(*, replaces: bool) -> Batches:
    """The decisions that admit the newcomer and give it a seat. With ``replaces``, a founder then loses its seat."""
    joins = [*_decision(card(NEWCOMER), NAMES[:3]), *_decision(SetRole(NEWCOMER, "validator"), NAMES[:3])]
    return [*joins, *_decision(SetRole(NAMES[0], "observer"), NAMES)] if replaces else joins


def _decision(change: Change, members: Sequence[str]) -> Batches:
    first, *others = members
    proposal = _signed(0, "network.propose", Propose(change, None), first, [organisation(first)])
    vote = VoteOn(derived_id(proposal.id), True)
    return [[proposal], [_signed(0, "network.vote", vote, name, [organisation(name)]) for name in others]]


def _registration(number: int) -> Transaction:
    patient = Actor(f"patient {number % PATIENTS}")
    payer = NAMES[number % len(NAMES)]
    return _signed(
        number, "identity.register_patient", RegisterPatient(patient.sealing_key), payer, [patient, service(payer)]
    )


def _signed(number: int, method: str, arguments: Value, payer: str, signers: Sequence[Actor]) -> Transaction:
    body = encode_body(
        genesis().chain_id,
        number.to_bytes(16, "big"),
        START_MS // 1000 + LIFETIME_S,
        payer,
        [signer.key for signer in signers],
        method,
        arguments,
    )
    return decode_transaction(encode_envelope(body, [sign_body(body, signer.seed) for signer in signers]))


class _Libsodium:
    """The same answers, each worked out once: what one node has verified, the others need not again."""

    def __init__(self) -> None:
        self.crypto_sign_open: Callable[..., bytes] = lru_cache(REMEMBERED)(bindings.crypto_sign_open)
        self.crypto_sign_seed_keypair: Callable[..., Any] = lru_cache(REMEMBERED)(bindings.crypto_sign_seed_keypair)

    def __getattr__(self, name: str) -> Any:
        return getattr(bindings, name)


_LIBSODIUM = _Libsodium()


@contextmanager
def remembered_signatures() -> Iterator[None]:
    """While this lasts, no signature is verified twice in this process."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(signatures, "bindings", _LIBSODIUM)
        yield
