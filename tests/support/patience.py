"""The only ways in which tests use the wall clock. None of them fails because the machine is busy."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

PATIENCE_S = 240.0
"""How long a test waits for something that must come. It only ends a test that hangs."""


def until(
    is_so: Callable[[], object], within_s: float = PATIENCE_S, tell: Callable[[], str] = str, every_s: float = 0.02
) -> None:
    """Wait for something that threads or processes bring about; ``tell`` what there is to see if it does not come."""
    deadline = time.monotonic() + within_s
    while not is_so():
        assert time.monotonic() < deadline, f"not within {within_s:g} s\n{tell()}"
        time.sleep(every_s)


def pause(seconds: float) -> None:
    """Act slowly, or give a fault time to show. The test must also pass if nothing else runs meanwhile."""
    time.sleep(seconds)


@contextmanager
def taking_at_least(seconds: float) -> Iterator[None]:
    """Fail if a block ends sooner. There is no upper bound: the benchmarks say how fast things are."""
    began_s = time.monotonic()
    yield
    assert time.monotonic() - began_s >= seconds
