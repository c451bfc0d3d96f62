"""Measures the memory that a short piece of work takes."""

import tracemalloc
from collections.abc import Callable


def peak_bytes(work: Callable[[], object]) -> int:
    """Return the lowest peak of three runs: a peak also counts other threads, and tables of Python that just grow."""
    peaks = []
    tracemalloc.start()
    try:
        for _ in range(3):
            tracemalloc.clear_traces()
            work()
            peaks.append(tracemalloc.get_traced_memory()[1])
    finally:
        tracemalloc.stop()
    return min(peaks)
