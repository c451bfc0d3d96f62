"""A command that acts on one pack, lot or person never drops another one that was typed."""

import shlex

import pytest

from tests.support.operated_nodes import Operated

GTIN = "--gtin 00614141123452"


@pytest.mark.parametrize(
    ("line", "option"),
    [
        (f"product recall {GTIN} --lot K7 --lot K8 --yes", "--lot"),
        (f"product recall --local {GTIN} --lot K7 --lot=K8 --reference D-1 --yes", "--lot"),
        (f"product recall --local {GTIN} --lots a.csv --lots b.csv --reference D-1 --yes", "--lots"),
        (f"product ship --to south {GTIN} --serials a.txt --serials b.txt", "--serials"),
        (f"product ship --to south {GTIN} --serial 1 --gtin 04012345123456 --serial 2", "--gtin"),
        (f"product issue --ward ICU {GTIN} --lot K7 --quantity 2 --quantity 3", "--quantity"),
        (f"product verify {GTIN} --serial 9999 --serial 1", "--serial"),
        (f"product dispense {GTIN} --serial 1 --serial 2 --patient pia", "--serial"),
        (f"product dispense {GTIN} --serial 1 --part --patient ben --patient pia", "--patient"),
        ("product implant --udi (01)00614141123452(21)1 --udi (01)00614141123452(21)2 --patient pia", "--udi"),
        ("patient end-delegation --as pia --to ben --to dora", "--to"),
        ("consent list --patient ben --patient pia", "--patient"),
    ],
)
def test_a_second_pack_lot_or_person_is_refused_instead_of_replacing_the_first(
    shared: Operated, line: str, option: str
) -> None:
    refused = shared.run(*shlex.split(line), "--node", "north")

    assert refused.exit_code == 2
    assert "nothing was done" in refused.stderr
    assert option in refused.stderr


def test_a_script_can_repeat_a_value_and_replace_its_own_defaults(shared: Operated) -> None:
    line = "record list --patient pia --node nowhere --timeout 20 --patient pia --node north --timeout 30"

    assert "records" in shared.ask(*line.split())


def test_a_script_can_replace_the_last_day_of_a_period(shared: Operated) -> None:
    line = "patient searches --from 2026-01-01 --to 2025-01-01 --to 2026-01-02 --node north"

    assert shared.ask(*line.split())["searches"] == []
