from hypothesis import given
from hypothesis import strategies as st

from storage.state import BUCKET_OVERHEAD_BYTES, GenerationalCache

ENTRY_BYTES = 10 + BUCKET_OVERHEAD_BYTES
steps = st.lists(st.tuples(st.integers(0, 9), st.none() | st.binary(max_size=10)), max_size=60)


@given(steps, st.integers(0, 6))
def test_what_is_found_is_always_what_was_put_last(steps: list[tuple[int, bytes | None]], count: int) -> None:
    recent, model = GenerationalCache(count * ENTRY_BYTES), dict[int, bytes]()
    for key, value in steps:
        if value is not None:
            recent.put_all({key: value})
            model[key] = value

        assert recent.young.get(key) in (None, model.get(key))
        assert recent.get(key) in (None, model.get(key))


def test_no_more_is_held_than_two_generations() -> None:
    recent = GenerationalCache(10 * ENTRY_BYTES)
    for key in range(10_000):
        recent.put_all({key: bytes(10)})

    held = [key for key in reversed(range(10_000)) if recent.get(key) is not None]
    assert held == list(range(9_999, 9_999 - len(held), -1))
    assert 10 <= len(held) <= 22


def test_what_is_used_again_and_again_stays() -> None:
    recent = GenerationalCache(10 * ENTRY_BYTES)
    recent.put_all({0: b"used"})
    for number in range(1, 1000):
        recent.put_all({number: b"passing"})

        assert recent.get(0) == b"used"
    assert recent.get(1) is None


def test_a_value_replaced_many_times_weighs_once() -> None:
    recent = GenerationalCache(10 * ENTRY_BYTES)
    recent.put_all({0: b"other"})
    for number in range(1000):
        recent.put_all({1: b"%d" % number})

    assert recent.get(0) == b"other"
    assert recent.get(1) == b"999"


def test_something_heavier_than_a_generation_is_still_found_until_the_next_is_full() -> None:
    recent = GenerationalCache(10)
    recent.put_all({0: bytes(1000)})

    assert recent.get(0) == bytes(1000)
