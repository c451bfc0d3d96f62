"""Whom a recall reaches (docs/rules/gs1.md, and the help of `product implants`)."""

import pytest

from caretrace.protocol.product_state import Run, SeriesEntry
from node.hospital.supply_chain.local_recalls import LocalRecall
from node.hospital.supply_chain.recall_rules import LotRecall, find_involvement
from node.hospital.supply_chain.recipient_store import GivenItem

GTIN = "00614141123452"
LOT = "A7"
UNITS = {"BAD": [True], "GOOD": [False], "TWICE": [False, True]}
"""For each serial number on the ledger, which of its units are recalled."""


def series(*recalled):
    origin = {"lot": b"", "root": b"", "transaction": b"", "height": 1, "time_ms": 1}
    return SeriesEntry(count=9, recalled=recalled, quarantined=(), ended=(), **origin)


def notice(*serials, level=2):
    return LocalRecall(id="", gtin=GTIN, lots={}, level=level, reference="", time_ms=1, serials=frozenset(serials))


def recall(*notices, level=None, recalled=()):
    all_series = {b"1": series(), b"2": series(*recalled)}
    return LotRecall(gtin=GTIN, lot=LOT, ledger_level=level, series=all_series, reasons=[], local=[*notices])


WHOLE_LOT = recall(level=1)
SINGLE_PACKS = recall(recalled=[Run(0, 1)])
ON_LEDGER = {"series": b"2"}


@pytest.mark.parametrize(
    ("recalled", "item", "involvement"),
    [
        pytest.param(WHOLE_LOT, {}, "recalled", id="a lot: no serial number is needed"),
        pytest.param(WHOLE_LOT, {"lot": "0a-7"}, "recalled", id="a lot: written differently"),
        pytest.param(WHOLE_LOT, {"lot": "A717271231"}, "possibly", id="a lot: scanned without its separator"),
        pytest.param(SINGLE_PACKS, {"serial": "BAD"}, "recalled", id="packs: one of them"),
        pytest.param(SINGLE_PACKS, {"serial": "GOOD"}, "", id="packs: another one"),
        pytest.param(SINGLE_PACKS, {"serial": "TWICE"}, "recalled", id="packs: one of two with the number"),
        pytest.param(SINGLE_PACKS, {"serial": "TYPO"}, "possibly", id="packs: a number that the ledger lacks"),
        pytest.param(SINGLE_PACKS, {}, "possibly", id="packs: an unverified medicine without a number"),
        pytest.param(SINGLE_PACKS, ON_LEDGER, "recalled", id="packs: a medicine that has no numbers"),
        pytest.param(
            SINGLE_PACKS, {**ON_LEDGER, "is_implant": True}, "possibly", id="packs: an implant without a number"
        ),
        pytest.param(
            SINGLE_PACKS,
            {**ON_LEDGER, "is_implant": True, "serial": "GOOD", "is_unconfirmed": True},
            "possibly",
            id="packs: an implant whose number nobody has confirmed",
        ),
        pytest.param(recall(notice()), {"serial": "GOOD"}, "recalled", id="a notice: of the whole lot"),
        pytest.param(recall(notice("X1")), {"serial": "x1"}, "recalled", id="a notice: with the number"),
        pytest.param(recall(notice("X1")), {"serial": "X2"}, "", id="a notice: with other numbers"),
        pytest.param(recall(notice("X1")), {}, "possibly", id="a notice: with numbers, and the item has none"),
        pytest.param(recall(notice("X1"), notice()), {}, "recalled", id="two notices: the certain one counts"),
    ],
)
def test_which_items_a_recall_names(recalled, item, involvement):
    given = GivenItem(**{"gtin": GTIN, "lot": LOT, **item})

    assert find_involvement(recalled, given, lambda each: UNITS.get(each.serial, [])) == involvement


@pytest.mark.parametrize(
    ("recalled", "level"),
    [(SINGLE_PACKS, None), (recall(notice(level=3), level=2), 2), (recall(notice(level=1), level=2), 1)],
)
def test_a_lot_has_the_most_serious_class_of_its_recalls(recalled, level):
    assert recalled.level == level
