"""Who may move which packs, as a plain model of boxes in boxes: it knows sets and names, and no code of ours."""

from dataclasses import dataclass, field
from typing import NamedTuple

DEPTH_MAX = 3
"""Less than it is, so that stories reach it; whoever plays them sets the real rules to the same."""


class Shown(NamedTuple):
    """A box as the ledger shows it: who holds it, what lies in it, where it lies, and to whom it is on its way."""

    holder: str
    closed: bool
    packs: frozenset[int]
    cases: frozenset[int]
    around: int | None
    to: str | None


@dataclass
class Box:
    """Goods that lie together: on a shelf, in a closed case, or on their way to ``to`` until ``until``."""

    holder: str
    closed: bool
    packs: set[int] = field(default_factory=set)
    cases: list[Box] = field(default_factory=list)
    around: Box | None = None
    to: str | None = None
    until: int = 0
    depth: int = 0

    def outermost(self) -> Box:
        return self if self.around is None else self.around.outermost()

    def is_shut_in(self) -> bool:
        return self.around is not None and (self.around.closed or self.around.is_shut_in())


class GoodsModel:
    def __init__(self, packs: int, maker: str) -> None:
        self.now = 0
        self.boxes = [Box(maker, closed=False, packs=set(range(packs)))]
        self.given: dict[int, str] = {}
        self.aside: set[int] = set()

    def may_take(self, who: str, box: Box) -> bool:
        outer = box.outermost()
        is_moving = outer.to is not None and self.now <= outer.until
        return outer.holder == who and not is_moving and not box.is_shut_in()

    def gather(self, who: str, source: int, packs: set[int], case: int | None, *, closed: bool) -> Box | None:
        """Take packs out of a box, and a closed case, into a new box; None if that may not be."""
        box = self.boxes[source]
        moved = None if case is None else self.boxes[case]
        if packs and not (self.may_take(who, box) and not box.closed and packs <= box.packs):
            return None
        if moved is not None and not (self.may_take(who, moved) and moved.closed and moved.depth < DEPTH_MAX):
            return None
        if not packs and moved is None:
            return None
        made = Box(who, closed=closed, packs=packs)
        box.packs -= packs
        if moved is not None:
            if moved.around is not None:
                moved.around.cases.remove(moved)
            moved.around = made
            moved.to = None
            made.cases.append(moved)
            made.depth = moved.depth + 1
        self.boxes.append(made)
        return made

    def unpack(self, who: str, number: int) -> bool:
        box = self.boxes[number]
        if not (self.may_take(who, box) and box.closed):
            return False
        box.closed = False
        return True

    def receive(self, who: str, number: int, *, accept: bool) -> bool:
        box = self.boxes[number]
        if box.to != who or self.now > box.until:
            return False
        box.to = None
        box.holder = who if accept else box.holder
        return True

    def give(self, who: str, number: int, pack: int) -> bool:
        box = self.boxes[number]
        if pack in self.aside or not (self.may_take(who, box) and not box.closed and pack in box.packs):
            return False
        box.packs.remove(pack)
        self.given[pack] = who
        return True

    def take_back(self, who: str, pack: int) -> bool:
        if self.given.get(pack) != who:
            return False
        del self.given[pack]
        self.aside.add(pack)
        self.boxes.append(Box(who, closed=False, packs={pack}))
        return True

    def shown(self) -> list[Shown]:
        """How every box stands."""
        places = {id(box): number for number, box in enumerate(self.boxes)}
        return [
            Shown(
                box.outermost().holder,
                box.closed,
                frozenset(box.packs),
                frozenset(places[id(case)] for case in box.cases),
                None if box.around is None else places[id(box.around)],
                box.to if self.now <= box.until else None,
            )
            for box in self.boxes
        ]
