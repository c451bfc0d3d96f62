"""Blocks whose outcomes are written down, for the tables of trails. Nothing is signed or executed.

    ledger = GivenLedger(given(), done(ConsentGranted(GRANT, PIA, None)), refused("consent.not_found", by=BEN))

Each step is a block, unless a list has several. The block at height 1 has the time 1,000 ms, the next 2,000, and so on.
"""

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, NamedTuple

from caretrace.protocol.access import AccessPermitted, PermittedRead, ReadsDecided, RefusedRead
from caretrace.protocol.block import OUTCOME, Event, Outcome, RefusedFor
from caretrace.protocol.codec import Value, encode
from caretrace.protocol.consent import Revoke
from caretrace.protocol.declaring import DECLARED, Writes
from caretrace.protocol.trail import subjects_of
from caretrace.protocol.transaction import encode_body, encode_envelope
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts.entries import ACCESSES
from storage.database import HistoryIncompleteError
from tests.support.given_state import BEN, GRANT, NOW_MS, PIA, RECORD, access, named

ACCESS = named("access")
PERMITTED = ACCESSES.put(access(), ACCESS)
"""The entry in the state that each outcome with a permit needs."""


class Step(NamedTuple):
    """An outcome, and the transaction that has led to it."""

    code: str
    events: tuple[Event, ...]
    by: bytes = PIA
    payer: str = "north"
    arguments: Value = Revoke(GRANT)


def done(*events: Event, **transaction: Any) -> Step:
    return Step("ok", events, **transaction)


def refused(code: str, *events: Event, **transaction: Any) -> Step:
    return Step(code, (*events, RefusedFor("", ())), **transaction)


_READER = {"patient": PIA, "requester": BEN, "member": "south", "custodian": "north", "purpose": "TREAT", "case": None}


def read(**changes: Any) -> AccessPermitted:
    """Ben may read Pia's record. Without a consent, a study or a case, he does so as her delegate."""
    permit = {"access": ACCESS, "record": RECORD, "consent": None, "study": None, "until_ms": NOW_MS}
    return AccessPermitted(**_READER | permit | changes)


def reads(*permitted: bytes, denied: tuple[bytes, ...] = ()) -> ReadsDecided:
    """Ben has asked for several of Pia's records."""
    return ReadsDecided(
        permitted=tuple(PermittedRead(ACCESS, record, GRANT, NOW_MS) for record in permitted),
        refused=tuple(RefusedRead(record, "consent.denied", "") for record in denied),
        **_READER,
    )


def transaction_id(height: int, index: int = 0) -> bytes:
    return named(f"transaction {height}.{index}")


class GivenLedger:
    """A ``LedgerReader``. It lacks the blocks below ``history_from``."""

    def __init__(
        self, state: Writes, *steps: Step | list[Step], version: int = RELEASED, history_from: int = 1
    ) -> None:
        self.state = state
        self.history_from = history_from
        self.height = len(steps)
        self._version = version
        self._blocks = [[], *(each if isinstance(each, list) else [each] for each in steps)]

    def check_history(self) -> None:
        self._require(1)

    def _require(self, height: int) -> None:
        if self.history_from > max(height, 1):
            raise HistoryIncompleteError(self.history_from)

    def header(self, height: int) -> Any:
        self._require(height)
        return SimpleNamespace(time_ms=1000 * height, version=self._version)

    def block(self, height: int) -> Any:
        return SimpleNamespace(envelopes=[*map(_envelope, self._blocks[height])])

    def outcome(self, height: int, index: int) -> Outcome:
        step = self._blocks[height][index]
        return OUTCOME.decode(encode(Outcome("transaction", transaction_id(height, index), step.code, step.events)))

    def outcomes(self, height: int) -> tuple[bytes, ...]:
        return tuple(encode(self.outcome(height, index)) for index in range(len(self._blocks[height])))

    def trail(self, subject: bytes, *, from_height: int = 0) -> Iterator[tuple[int, int]]:
        for height in range(max(from_height, self.history_from), self.height + 1):
            for index, step in enumerate(self._blocks[height]):
                if subject in (subjects_of(step.events) or [step.by]):
                    yield height, index


def _envelope(step: Step) -> bytes:
    method = DECLARED[type(step.arguments)].name
    return encode_envelope(
        encode_body(bytes(32), bytes(16), 0, step.payer, [step.by], method, step.arguments), [bytes(64)]
    )
