"""Measures the processor time of a lookup in a very large state, right after a kill and later.

``python -m benchmarks.components.measure_lookups [ENTRIES ...]`` builds a 256th of each state, at its true density:
with a genesis depth of 2 instead of 4, and a 256th of the cache. A billion entries take 700 MB and a minute. The system
has the files in memory, so waits for the disk are left out, and LevelDB has two levels fewer than at the full size.
"""

import os
import sys
import time
from contextlib import closing
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.components.measure_state import VALUE, add_entries
from storage import subtrees
from storage.database import Database
from storage.state import State
from storage.tree_files import NODES_FILE, BucketHashFile

SHARE = 256
DEPTH = 2
VERSION = 3


def lookup_ms(state: State, keys: list[bytes]) -> float:
    """Look up these keys, and as many that do not exist."""
    began_s = time.thread_time()
    assert all(state.get(key) == VALUE and state.get(key + b"?") is None for key in keys)
    return 1000 * (time.thread_time() - began_s) / (2 * len(keys))


def measure(database: Database, entries: int) -> str:
    add_entries(database, entries // SHARE)
    state = State.load(database, DEPTH, VERSION)
    at_first = []
    later = []
    state.keep_hashes(BucketHashFile(database.path))
    cache = state._subtrees._cache
    cache_mb = SHARE * sum(map(sys.getsizeof, (cache, *cache, *cache.values()))) // 10**6
    for _ in range(3):
        keys = [os.urandom(40) for _ in range(1000)]
        prepared = state.prepare(dict.fromkeys(keys, VALUE))
        batch = database.batch()
        state.stage(prepared, batch)
        database.write(batch)  # The kill comes before the tree has this block.
        database.reopen()
        state = State.resume(database, DEPTH, BucketHashFile(database.path), prepared.root, VERSION)
        at_first.append(lookup_ms(state, keys[:50]))
        later.append(lookup_ms(state, keys[50:]))
    nodes_mb = SHARE * sum(each.stat().st_size for each in database.path.glob(NODES_FILE)) // 10**6
    times = f"{median(at_first):.3f} ms after a kill, then {median(later):.3f} ms"
    return f"{entries:,} entries: {times}; {cache_mb} MB of cache, {nodes_mb} MB of inner nodes\n"


if __name__ == "__main__":
    subtrees.CACHE_BYTES_MAX //= SHARE
    for size in sys.argv[1:] or ["1e9"]:
        with TemporaryDirectory() as folder, closing(Database.open(Path(folder), create=True)) as opened:
            sys.stdout.write(measure(opened, int(float(size))))
