"""A pytest plugin for the tests of a release: records chains with every call and refusal that they bring about.

``make_fixtures.py`` runs it with the Python, the rules and the tests of that release.
Of all ledgers that the tests make it keeps as few blocks as show each kind of outcome once.
With ``--every-chain`` it keeps them all: a new rule may decide otherwise, without a new kind of outcome.
"""

import json
import lzma
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.small_ledger import SmallLedger

try:
    from caretrace.protocol.block import OUTCOME, Outcome, Refused
    from caretrace.protocol.codec import encode
    from caretrace.protocol.genesis import Genesis
    from caretrace.protocol.transaction import Transaction
except ModuleNotFoundError:  # The paths of 77cfba0.
    from storage.schema.block import OUTCOME, Outcome, Refused
    from storage.schema.codec import encode
    from storage.schema.genesis import Genesis
    from storage.schema.transaction import Transaction

# Ids, times and counts in what a refusal says: they differ from call to call, the words do not.
VALUES = re.compile(r"[0-9a-f]{8,}|\d+")


@dataclass(frozen=True)
class Block:
    time_ms: int
    bodies: tuple[bytes, ...]
    said: tuple[str, ...]
    shows: frozenset[str]
    result: str


@dataclass(frozen=True)
class Chain:
    genesis: Genesis
    blocks: tuple[Block, ...]

    def as_far_as_new(self, shown: set[str]) -> "Chain":
        """The chain up to the last block that shows something new."""
        length = max((n for n, block in enumerate(self.blocks, 1) if block.shows - shown), default=0)
        return Chain(self.genesis, self.blocks[:length])

    def shows(self) -> set[str]:
        return {each for block in self.blocks for each in block.shows}

    def worth(self, shown: set[str]) -> float:
        """How much new it shows for its size."""
        size = sum(300 + len(body) for block in self.blocks for body in block.bodies)
        return len(self.shows() - shown) / (size + 1)

    def written(self) -> dict[str, Any]:
        blocks = [
            {"time_ms": b.time_ms, "bodies": [each.hex() for each in b.bodies], "said": b.said} for b in self.blocks
        ]
        return {"genesis": encode(self.genesis.body).hex(), "blocks": blocks, "result": self.blocks[-1].result}


def said(outcome: Outcome) -> str:
    """The code of an outcome and, where it is refused, its words."""
    words = (f" {event.field}: {event.detail}" for event in outcome.events if isinstance(event, Refused))
    return outcome.code + "".join(words)


def kind(transaction: Transaction, outcome: Outcome) -> str:
    """What an outcome shows, without the values in it."""
    events = " ".join(f"{type(event).__name__} {getattr(event, 'field', '')}" for event in outcome.events[:4])
    return f"{transaction.body.method} {VALUES.sub('#', said(outcome))} {events}"


def replayed(genesis: Genesis, blocks: Iterable[Any]) -> Iterator[Block]:
    """The blocks of a ledger, as far as they alone give the same again: tests may change the state from outside."""
    ledger = SmallLedger(genesis)
    for header, transactions, encoded in blocks:
        if ledger.append(transactions, header.time_ms).outcomes != encoded:
            return
        outcomes = list(map(OUTCOME.decode, encoded))
        yield Block(
            header.time_ms,
            tuple(transaction.body_bytes for transaction in transactions),
            tuple(map(said, outcomes)),
            frozenset(map(kind, transactions, outcomes)),
            ledger.head.result_digest.hex(),
        )


class Recorder:
    def __init__(self, out: Path, least_version: int, keeps_all: bool) -> None:
        self.keeps_all = keeps_all
        self.out = out
        self.least_version = least_version
        self.is_watching = True
        self.ledgers: list[SmallLedger] = []
        self.chains: list[Chain] = []
        self.shown: set[str] = set()
        make = SmallLedger.__post_init__

        def made(ledger: SmallLedger) -> None:
            make(ledger)
            if self.is_watching and ledger.genesis.body.version >= self.least_version:
                self.ledgers.append(ledger)

        SmallLedger.__post_init__ = made
        if least_version >= 3:
            self.watch_ledgers_on_disk()

    def watch_ledgers_on_disk(self) -> None:
        """Record these too: only nodes make some of the calls of version 3."""
        from tests.support.persistent_ledger import KeptLedger

        append = KeptLedger.append

        def appended(kept: KeptLedger, transactions: Sequence[Transaction], time_ms: int) -> Any:
            execution = append(kept, transactions, time_ms)
            if "twin" not in vars(kept):
                kept.twin = SmallLedger(kept.genesis)
            kept.twin.blocks.append((kept.head.header, tuple(transactions), execution.outcomes))
            return execution

        KeptLedger.append = appended

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_teardown(self) -> None:
        self.keep()

    def keep(self) -> None:
        """Keep those ledgers of the test that has ended which show something new."""
        self.is_watching = False
        for ledger in self.ledgers:
            blocks = ledger.blocks[1:]
            shows = {
                kind(t, OUTCOME.decode(o)) for _, ts, outcomes in blocks for t, o in zip(ts, outcomes, strict=True)
            }
            if self.keeps_all:
                self.chains.append(Chain(ledger.genesis, tuple(replayed(ledger.genesis, blocks))))
            elif shows - self.shown:
                chain = Chain(ledger.genesis, tuple(replayed(ledger.genesis, blocks))).as_far_as_new(self.shown)
                self.shown |= chain.shows()
                self.chains.append(chain)
        self.ledgers.clear()
        self.is_watching = True

    def pytest_sessionfinish(self) -> None:
        if self.least_version == 0:
            import more_refusals  # It needs the modules of 77cfba0.

            more_refusals.refuse_more()
            self.keep()
        chosen = [each for each in self.chains if self.keeps_all and each.blocks]
        shown = set[str]()
        while shown != self.shown:
            best = max((chain.as_far_as_new(shown) for chain in self.chains), key=lambda chain: chain.worth(shown))
            chosen.append(best)
            shown |= best.shows()
        content = json.dumps([chain.written() for chain in chosen], indent=0).encode()
        self.out.write_bytes(lzma.compress(content, preset=9 | lzma.PRESET_EXTREME))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--recorded-calls", type=Path, required=True, help="where to write the recorded calls")
    parser.addoption("--least-version", type=int, default=0, help="record only networks founded with this or later")
    parser.addoption("--every-chain", action="store_true", help="also keep ledgers without a new kind of outcome")


def pytest_configure(config: pytest.Config) -> None:
    options = map(config.getoption, ("--recorded-calls", "--least-version", "--every-chain"))
    config.pluginmanager.register(Recorder(*options))
