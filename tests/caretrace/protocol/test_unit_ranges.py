from hypothesis import given
from hypothesis import strategies as st

from caretrace.protocol.product import Run
from caretrace.protocol.product_state import Runs, contain, holds, is_orderly, joined, meet, unit_count, without

some = st.frozensets(st.integers(0, 20))


def runs_of(numbers: frozenset[int]) -> Runs:
    found: list[Run] = []
    for number in sorted(numbers):
        if found and found[-1].first + found[-1].count == number:
            found[-1] = Run(found[-1].first, found[-1].count + 1)
        else:
            found.append(Run(number, 1))
    return tuple(found)


@given(some, some)
def test_runs_are_sets_of_numbers(one: frozenset[int], other: frozenset[int]) -> None:
    runs = runs_of(one)
    others = runs_of(other)

    assert joined(runs, others) == runs_of(one | other)
    assert without(runs, others) == runs_of(one - other)
    assert contain(runs, others) is (other <= one)
    assert meet(runs, others) is bool(one & other)
    assert unit_count(runs) == len(one)
    assert {number for number in range(22) if holds(runs, number)} == one


@given(st.lists(st.builds(Run, st.integers(0, 20), st.integers(1, 5)), max_size=4).map(tuple))
def test_runs_are_orderly_in_the_one_form_that_a_set_has(runs: Runs) -> None:
    numbers = frozenset(number for run in runs for number in range(run.first, run.first + run.count))

    assert is_orderly(runs) is (runs == runs_of(numbers))
