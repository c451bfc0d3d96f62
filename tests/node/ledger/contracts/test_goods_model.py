import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from textwrap import dedent
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from caretrace.protocol.block import Outcome
from caretrace.protocol.product import Goods, Part
from caretrace.protocol.product_state import HOLDINGS, HoldingEntry
from caretrace.protocol.transaction import derived_id
from node.hospital.supply_chain.stock import consecutive_runs
from node.ledger.contracts import product
from tests.support.goods_model import DEPTH_MAX, Box, GoodsModel, Shown
from tests.support.product_ledger import MAKER, PHARMACY, WHOLESALER, Supply
from tests.support.story import DAY_S

PACKS = 8
HOLDERS = {"maker": MAKER, "wholesaler": WHOLESALER, "pharmacy": PHARMACY}
NAMES = {actor.key: name for name, actor in HOLDERS.items()}
# Mostly whoever may act, so that something comes about; now and then somebody else.
who = st.sampled_from([*[""] * 12, *sorted(HOLDERS)])
receivers = st.sampled_from(sorted(HOLDERS))
boxes = st.integers(0, 11)
some = st.frozensets(st.integers(0, PACKS - 1), max_size=3)
acts = st.one_of(
    st.tuples(st.just("pack"), who, boxes, some, st.none() | boxes),
    st.tuples(st.just("pack"), who, boxes, some, boxes),
    st.tuples(st.just("pack"), who, boxes, st.just(frozenset()), boxes),
    st.tuples(st.just("ship"), who, boxes, some, st.none() | boxes, receivers),
    st.tuples(st.just("ship"), who, boxes, some, st.none() | boxes, receivers),
    st.tuples(st.just("receive"), who, boxes, st.sampled_from([True, True, True, False])),
    st.tuples(st.just("receive"), who, boxes, st.just(True)),
    st.tuples(st.just("unpack"), who, boxes),
    st.tuples(st.just("unpack"), who, boxes),
    st.tuples(st.just("give"), who, boxes, st.integers(0, PACKS - 1)),
    st.tuples(st.just("take_back"), who, st.integers(0, PACKS - 1)),
    st.tuples(st.just("wait")),
)
stories = st.lists(acts, min_size=30, max_size=60)


class Play:
    """Plays acts on the real rules and on the model, and compares where every pack is."""

    def __init__(self) -> None:
        self.world = Supply(version=0)
        self.series, shelf = self.world.commissioned([str(number) for number in range(PACKS)])
        self.holdings = [shelf]
        self.model = GoodsModel(PACKS, "maker")

    def act(self, name: str, *details: Any) -> None:
        getattr(self, name)(*details)
        shown = [self.shown(holding) for holding in self.holdings]
        assert shown == self.model.shown()
        assert sum(len(box.packs) for box in shown) + len(self.model.given) == PACKS, (
            "a pack lies in two places, or none"
        )

    def shown(self, holding: bytes) -> Shown:
        state = self.world.ledger.state
        entry = outer = HOLDINGS.get(state, holding)
        while outer is not None and outer.inside is not None:
            outer = HOLDINGS.get(state, outer.inside)
        assert entry is not None
        assert outer is not None
        transfer = entry.on_its_way(self.world.time_ms)
        return Shown(
            NAMES[outer.holder],
            entry.is_closed,
            frozenset(pack for run in entry.runs_of(self.series) for pack in range(run.first, run.first + run.count)),
            frozenset(self.holdings.index(inner) for inner in entry.holdings),
            None if entry.inside is None else self.holdings.index(entry.inside),
            None if transfer is None else NAMES[transfer.receiver],
        )

    def judge(self, outcome: Outcome, is_allowed: bool) -> None:
        assert (outcome.code == "ok") is is_allowed, outcome

    def holder(self, name: str, number: int) -> str:
        return name or self.model.boxes[number].outermost().holder

    def suited(self, number: int, is_suited: Callable[[Box], object]) -> int:
        """Mostly a box with which the act makes sense, the newest first, so that something comes about; else any."""
        suited = [place for place, box in enumerate(self.model.boxes) if is_suited(box)]
        return suited[-1 - number % len(suited)] if suited and number < 10 else number % len(self.holdings)

    def is_free(self, box: Box) -> bool:
        return self.model.may_take(box.outermost().holder, box)

    def chosen(self, source: int, packs: frozenset[int], case: int | None) -> tuple[int, frozenset[int], int | None]:
        """What is named: by its place among what lies in the box, unless more is named than lies there."""
        source = self.suited(source, lambda box: box.packs and not box.closed and self.is_free(box))
        case = None if case is None else self.suited(case, lambda box: box.closed and self.is_free(box))
        inside = sorted(self.model.boxes[source].packs)
        if case is not None and not self.model.boxes[case].closed and inside:
            case = None
            packs = packs or frozenset([0])
        is_there = bool(inside) and len(packs) <= len(inside)
        return source, frozenset(inside[pack % len(inside)] for pack in packs) if is_there else packs, case

    def goods(self, source: int, packs: frozenset[int], case: int | None) -> Goods:
        parts = (Part(self.holdings[source], self.series, consecutive_runs(packs)),) if packs else ()
        return Goods(parts, () if case is None else (self.holdings[case],))

    def pack(self, name: str, source: int, packs: frozenset[int], case: int | None) -> None:
        source, packs, case = self.chosen(source, packs, case)
        name = self.holder(name, source if packs or case is None else case)
        outcome = self.world.pack(self.goods(source, packs, case), HOLDERS[name])
        self.judge(outcome, self.model.gather(name, source, set(packs), case, closed=True) is not None)
        self.note(outcome)

    def ship(self, name: str, source: int, packs: frozenset[int], case: int | None, to: str) -> None:
        source, packs, case = self.chosen(source, packs, case)
        name = self.holder(name, source if packs or case is None else case)
        outcome = self.world.ship(self.goods(source, packs, case), HOLDERS[name], HOLDERS[to], days=3)
        made = self.model.gather(name, source, set(packs), case, closed=False)
        self.judge(outcome, made is not None)
        if made is not None:
            made.to = to
            made.until = self.model.now + 2
        self.note(outcome)

    def note(self, outcome: Outcome) -> None:
        if outcome.code == "ok":
            self.holdings.append(derived_id(outcome.id))

    def receive(self, name: str, number: int, accept: bool) -> None:
        number = self.suited(number, lambda box: box.to)
        name = name or self.model.boxes[number].to or "maker"
        outcome = self.world.receive(self.holdings[number], HOLDERS[name], accept=accept)
        self.judge(outcome, self.model.receive(name, number, accept=accept))

    def unpack(self, name: str, number: int) -> None:
        number = self.suited(number, lambda box: box.closed and self.is_free(box))
        name = self.holder(name, number)
        self.judge(self.world.unpack(self.holdings[number], HOLDERS[name]), self.model.unpack(name, number))

    def give(self, name: str, number: int, pack: int) -> None:
        number = self.suited(number, lambda box: box.packs and not box.closed and self.is_free(box))
        name = self.holder(name, number)
        inside = sorted(self.model.boxes[number].packs)
        pack = inside[pack % len(inside)] if inside and pack else pack
        outcome = self.world.dispense(self.holdings[number], self.series, pack, HOLDERS[name])
        self.judge(outcome, self.model.give(name, number, pack))

    def take_back(self, name: str, pack: int) -> None:
        given = sorted(self.model.given)
        pack = given[pack % len(given)] if given else pack
        name = name or self.model.given.get(pack, "maker")
        outcome = self.world.take_back(self.series, pack, HOLDERS[name])
        self.judge(outcome, self.model.take_back(name, pack))
        self.note(outcome)

    def wait(self) -> None:
        self.model.now += 1
        self.world.wait(DAY_S)


def play(story: list[tuple[Any, ...]]) -> None:
    with patch.object(product, "DEPTH_MAX", DEPTH_MAX):
        played = Play()
        for name, *details in story:
            played.act(name, *details)


@pytest.mark.slow
@settings(max_examples=50, deadline=None)
@given(stories)
def test_every_pack_is_in_one_place_and_moves_only_by_its_holder(story: list[tuple[Any, ...]]) -> None:
    play(story)


BUGS: dict[str, tuple[Callable[..., Any], str, str]] = {
    "packs are taken out of a closed case": (product.remove_units_from_holding, "if entry.is_closed:", "if False:"),
    "what lies in a closed case is taken": (product.load_outermost_holding, "if entry.is_closed and", "if False and"),
    "what is on its way is taken": (product.check_held_by_keys, "is not None", "is False"),
    "anybody takes": (product.check_held_by_keys, "if outer.holder not in keys:", "if False:"),
    "packs are taken that are not there": (
        product.remove_units_from_holding,
        "if not contain(runs, part.runs):",
        "if False:",
    ),
    "packs stay where they were as well": (product.remove_units_from_holding, "without(runs, part.runs)", "runs"),
    "cases nest too deep": (product.move_goods_to_new_holding, "depth > DEPTH_MAX", "depth > DEPTH_MAX + 1"),
    "a case stays where it was as well": (product._move, "if each != holding", ""),
    "open boxes are moved": (product._move, "if not entry.is_closed:", "if False:"),
    "a shipment is closed": (product._shipped, "is_closed=False", "is_closed=True"),
    "a case is not opened": (product.unpack, "is_closed=False", "is_closed=True"),
    "it is received too late": (product.receive_shipment, "if entry.on_its_way(context.time_ms) is None:", "if False:"),
    "anybody receives": (product.receive_shipment, "or entry.transfer.receiver not in keys", ""),
    "what is sent back is the receiver's": (product.receive_shipment, "if arguments.accept:", "if True:"),
    "what is sent back stays on its way": (product.receive_shipment, "transfer=None, ", ""),
    "a shipment comes back too early": (
        HoldingEntry.on_its_way,
        "self.transfer.until_ms",
        "self.transfer.until_ms - 86_400_000",
    ),
    "a pack in quarantine is given out": (product._fault, "holds(series.quarantined, number)", "False"),
    "anybody takes back": (product.quarantine_returned_unit, "or entry.dispensed.holder not in keys", ""),
    "a pack comes back twice": (product.quarantine_returned_unit, "replace(entry, dispensed=None)", "entry"),
    "a pack comes back as if nothing was": (
        product.quarantine_returned_unit,
        "if holds(series.quarantined, arguments.number)",
        "if True",
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS)
def test_the_stories_find_a_planted_bug(bug: str) -> None:
    @settings(max_examples=300, deadline=None, phases=[Phase.generate], database=None, derandomize=True)
    @given(stories)
    def search(story: list[tuple[Any, ...]]) -> None:
        play(story)

    with planted(*BUGS[bug]), pytest.raises(AssertionError):
        search()


@contextmanager
def planted(rule: Callable[..., Any], right: str, wrong: str) -> Iterator[None]:
    """Let a rule be wrong for a while, for whoever has imported it."""
    source = dedent(inspect.getsource(rule))
    sound = rule.__code__
    assert source.count(right) == 1, source
    # The wrong rule takes the place of the declared one, and is not declared again.
    names = rule.__globals__ | {"rule": lambda *_, **__: lambda execute: execute}
    exec(compile(source.replace(right, wrong), "planted", "exec"), names)  # noqa: S102
    rule.__code__ = names[rule.__name__].__code__
    try:
        yield
    finally:
        rule.__code__ = sound
