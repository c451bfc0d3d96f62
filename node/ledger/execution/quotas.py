"""Limits on what a block may contain: requests that may be refused, and work to decide requests.

**Refusals.** Attack: a practitioner, or all practitioners of a member, keep requesting records without consent until
the patient's trail shows nothing else. So a block may contain only as many requests as may still be refused in this
window of block time. A permitted request is delayed by one block at most. Emergencies are counted separately: somebody
who was refused all day must still be able to open one. From protocol version 3 on, refusals keep no request out of a
block. Beyond the limits, most of them are left out of the patient's trail instead.

**Decisions.** Attack: a hospital's own patient creates as many long consents and exclusions as possible, and its own
physicians request her chart 500 times in a block. Every validator then checked all provisions for each request: a block
took 12 s, views changed, and everybody had to wait. So each member has a limited number of provisions in a block.
"""

from collections.abc import Iterable, Sequence
from typing import get_args

import msgspec
from msgspec.structs import replace

from caretrace.protocol.access import AccessDenied, AccessDeniedOften, ReadsDecided, ReadsServed
from caretrace.protocol.block import Event
from caretrace.protocol.codec import encode
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.emergency import EmergencyDenied
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.transaction import Transaction
from node.ledger.contracts.access import (
    DENIALS,
    EMERGENCY_DENIALS,
    MEMBER_DENIALS,
    MEMBER_EMERGENCY_DENIALS,
    DenialCountEntry,
    load_denial_count,
)
from node.ledger.contracts.access_decisions import PROVISIONS_PER_MEMBER_MAX, applicable_provision_count
from node.ledger.contracts.registry import RULES
from node.ledger.contracts.rule import ConsentParties, record_count_of
from node.ledger.contracts.signers import load_key_owner

_Refusing = AccessDenied | EmergencyDenied | ReadsDecided | ReadsServed
_REFUSING = frozenset(get_args(_Refusing))


class RecordRequester(msgspec.Struct, frozen=True, gc=False):
    """A person of a member who requests a patient's records."""

    patient: bytes
    did: bytes
    member: str
    in_emergency: bool

    def counters(self, parameters: Parameters) -> tuple[tuple[bytes, int], tuple[bytes, int]]:
        """Return the keys that count the refusals of the person and of the member, each with its limit."""
        pairs, members = (
            (EMERGENCY_DENIALS, MEMBER_EMERGENCY_DENIALS) if self.in_emergency else (DENIALS, MEMBER_DENIALS)
        )
        return (
            (pairs.key(self.patient, self.did), parameters.denials_per_pair_max),
            (members.key(self.patient, self.member), parameters.denials_per_member_max),
        )


def remaining_denial_quota(state: StateReader, parameters: Parameters, time_s: int, requester: RecordRequester) -> int:
    """Return how many more refusals a node lets the ledger record for a person in the window of this time."""
    return _room(state, requester.counters(parameters), time_s // parameters.denials_window_s)


def _room(state: StateReader, counters: Iterable[tuple[bytes, int]], window: int) -> int:
    # Keep a quarter of each limit free. Requests that are still pending may be refused too, and are not counted yet.
    return min(most - max(1, most // 4) - load_denial_count(state, key, window) for key, most in counters)


def signer_remaining_denial_quota(
    transaction: Transaction, state: StateReader, parameters: Parameters, time_s: int
) -> int | None:
    """Return how many more refusals a node accepts for a transaction's signer; None if they are not counted."""
    counters = _counters(transaction, state, parameters)
    return _room(state, counters, time_s // parameters.denials_window_s) if counters else None


def remaining_denials_by_counter(
    transaction: Transaction, state: StateReader, parameters: Parameters, time_s: int
) -> list[tuple[bytes, int]]:
    """Return the counters that a refusal of a transaction increases, each with the refusals that it still allows."""
    window = time_s // parameters.denials_window_s
    return [
        (key, most - load_denial_count(state, key, window)) for key, most in _counters(transaction, state, parameters)
    ]


def _counters(transaction: Transaction, state: StateReader, parameters: Parameters) -> tuple[tuple[bytes, int], ...]:
    asked_about = RULES[transaction.method.name].patient_asked_about
    patient = asked_about and asked_about(transaction.arguments, state)
    return () if patient is None else _keys(transaction, patient, state, parameters)


def count_quota_denials(events: Sequence[Event]) -> int:
    """Return how many refusals the events of one transaction add to the counts."""
    told = events[0] if events else None
    if type(told) not in _REFUSING:
        return 0
    return len(told.refused) if isinstance(told, ReadsDecided | ReadsServed) else 1


class QuotaDemand(msgspec.Struct, frozen=True, gc=False):
    """What a transaction that requests records needs of a block's quotas.

    Attributes:
        reads: the number of its records.
        refusals_left: the counters that its refusal would increase, each with the refusals that it still allows.
        member: who is charged for the decision.
        provisions: how many provisions validators read to decide it.
    """

    reads: int = 1
    refusals_left: Sequence[tuple[bytes, int]] = ()
    member: str = ""
    provisions: int = 0


NO_DEMAND = QuotaDemand()


class BlockQuotas:
    """Counts how much of both quotas the transactions of a block use, in their order, on the state before the block."""

    def __init__(self, state: StateReader, parameters: Parameters, time_ms: int, version: int) -> None:
        """Count for a block of this time and protocol version."""
        self._state = state
        self._parameters = parameters
        self._time_ms = time_ms
        self._version = version
        self._limits_refusals = version < 3
        self._reads: dict[bytes, int] = {}
        self._provisions: dict[str, int] = {}
        self._provision_counts: dict[ConsentParties, int] = {}

    def demand_of(self, transaction: Transaction) -> QuotaDemand:
        """Return what a transaction needs."""
        rule = RULES[transaction.method.name]
        if rule.reads is None and rule.patient_asked_about is None and rule.checks_consents is None:
            return NO_DEMAND
        state = self._state
        reads = record_count_of(transaction)
        time_s = self._time_ms // 1000
        left = (
            remaining_denials_by_counter(transaction, state, self._parameters, time_s) if self._limits_refusals else ()
        )
        check = rule.checks_consents and rule.checks_consents(transaction, state, self._time_ms)
        if check is None:
            return QuotaDemand(reads, left)
        count = self._provision_counts.get(check)
        if count is None:
            count = self._provision_counts[check] = applicable_provision_count(
                state, check.patient, check.practitioner, check.member, check.study, version=self._version
            )
        # A transaction for several records that needs too many is refused, but still uses up the member's whole limit.
        # Attack: a revocation earlier in the same block removes just enough provisions that the transaction is not
        # refused.
        cost = count if rule.reads is None else min(count * reads, PROVISIONS_PER_MEMBER_MAX)
        return QuotaDemand(reads, left, check.member, cost)

    def refusal(self, claim: QuotaDemand) -> str:
        """Return the code of the quota that a claim would exceed; empty if none."""
        code = ""
        for key, left in claim.refusals_left:
            if left <= 0:
                return "access.denied_too_often"
            # A transaction for several records may exceed the remaining number of refusals. Then it has to be the only
            # such transaction in the block.
            taken = self._reads.get(key)
            if taken and taken + claim.reads > left:
                code = "block.denials_full"
        is_full = self._provisions.get(claim.member, 0) + claim.provisions > PROVISIONS_PER_MEMBER_MAX
        return code or ("block.decisions_full" if is_full else "")

    def take(self, claim: QuotaDemand) -> None:
        """Count the claim of the next transaction."""
        for key, _ in claim.refusals_left:
            self._reads[key] = self._reads.get(key, 0) + claim.reads
        self._provisions[claim.member] = self._provisions.get(claim.member, 0) + claim.provisions


class DenialCounts:
    """Counts the refusals of a block while it is executed, in their order."""

    def __init__(self, state: StateReader, parameters: Parameters, time_s: int, version: int) -> None:
        """Count for a block of this time and protocol version; ``state`` is the one before the block."""
        self._state = state
        self._parameters = parameters
        self._window = time_s // parameters.denials_window_s
        self._version = version
        self._counts: dict[bytes, int] = {}

    def take(self, transaction: Transaction, code: str, events: tuple[Event, ...]) -> tuple[Event, ...]:
        """Count the refusals among a transaction's events. Return the events of its outcome.

        From version 3 on, refusals beyond a limit are in the patient's trail only when they double the count: one of
        them, with the count. A transaction that permits something keeps all its refusals, because its reader needs
        them.
        """
        count = count_quota_denials(events)
        if not count:
            return events
        told = events[0]
        assert isinstance(told, _Refusing), "these have refusals"
        # ``room`` is how many of these refusals are within all limits. ``doubled`` is the new count if it is beyond a
        # limit and has reached a further power of two, and else 0. With a limit of 32, that is at 64, 128 and so on.
        room = count
        doubled = 0
        for key, most in _keys(transaction, told.patient, self._state, self._parameters):
            before = self._counts.get(key) or load_denial_count(self._state, key, self._window)
            self._counts[key] = after = before + count
            if after > most:
                room = min(room, max(0, most - before))
                # The member's counter is the last one, and overrides the person's: more people must not add trail
                # entries.
                doubled = after if after.bit_length() > max(before, most).bit_length() else 0
        if self._version < 3 or room == count:
            return events
        often = (AccessDeniedOften(told.patient, doubled),) if doubled else ()
        # ``told`` is the event that puts the refusals into the patient's trail. A refused transaction keeps only the
        # ``lines`` of it that the trail may still get.
        if code == "ok":
            return told, *often, *events[1:]
        lines = room + len(often)
        if not lines:
            return events[1:]
        if isinstance(told, ReadsDecided | ReadsServed):
            told = replace(told, refused=told.refused[:lines])
        return told, *often, *events[1:]

    def writes(self) -> dict[bytes, bytes | None]:
        """Return the state changes that store the counts."""
        return {key: encode(DenialCountEntry(self._window, count)) for key, count in sorted(self._counts.items())}


def _keys(
    transaction: Transaction, patient: bytes, state: StateReader, parameters: Parameters
) -> tuple[tuple[bytes, int], ...]:
    """Return the counters that a refusal increases, with their limits."""
    signer = transaction.body.signers[0]
    requester, _ = load_key_owner(state, signer) or (signer, None)
    if requester == patient:
        return ()
    in_emergency = RULES[transaction.method.name].in_emergency
    is_emergency = in_emergency is not None and in_emergency(transaction.arguments, state)
    of_pair, of_member = RecordRequester(patient, requester, transaction.body.payer, is_emergency).counters(parameters)
    # A custodian's refused transaction does not count for the reader.
    return (of_member,) if transaction.method.by_member else (of_pair, of_member)
