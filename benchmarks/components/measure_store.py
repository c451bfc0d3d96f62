"""Measures the custody store: disk, syncs, and processor time for each record, at growing sizes.

``python -m benchmarks.components.measure_store [RECORDS ...]`` fills a store of each size in the temporary folder,
and measures it. A million records need 4 GB, and as much again for the backup and for its restoration.

A record is what the node stores for a laboratory result of 1.3 KB: a sealed key, the ciphertext, its facts, and a name
that leads to it, as random bytes of their usual lengths. So the times leave out the record's own encryption and seals.
Batches of 50 are written as the node writes them. Before them, larger transactions fill the store.
The stores are read in turns, so that other programs slow all of them alike.
"""

import random
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory

from pyrage import x25519

from node.hospital.backup.sets import BackupFolder
from node.hospital.backup.store_copy import back_up_custody_store, restore_store
from node.hospital.vault.rows import RowKeyFile
from node.hospital.vault.store import CustodyStore, deferred_fsync
from node.hospital.vault.store_files import StorePaths
from tests.support.store_damage import store_in

BATCH = 50
MEASURED = 2000
ERASED = 100
TURNS = 400
_BYTES = random.Random(0).randbytes(2000)


def stored(number: int) -> dict[str, bytes]:
    return {f"{number:064x}": _BYTES[:108], f"blob-{number:032x}": _BYTES[:1369]}


def facts(number: int) -> dict[str, bytes]:
    return {f"known-0{number:063x}": _BYTES[:620], f"known-1{number:063x}": _BYTES[:80]}


def file_batch(store: CustodyStore, numbers: range) -> None:
    owed = f"owed-{numbers[0]:064x}"
    with store.transaction():
        for number in numbers:
            store.change(stored(number) | facts(number))
        store.change({owed: _BYTES * 7})
    with deferred_fsync():
        store.change({owed: None})


def milliseconds(work: Callable[[], object], count: int) -> float:
    begun = time.process_time()
    work()
    return (time.process_time() - begun) * 1000 / count


def count_syncs(store: CustodyStore, work: Callable[[], object]) -> int:
    """Count synced commits and syncs of the key file. SQLite adds three for each 64 MiB that it writes."""
    syncs = []
    sync = RowKeyFile.sync
    RowKeyFile.sync = lambda keys: syncs.append(sync(keys))
    store._files.writer.set_trace_callback(lambda sql: syncs.append(sql) if sql.endswith("= FULL") else None)
    work()
    RowKeyFile.sync = sync
    store._files.writer.set_trace_callback(None)
    return len(syncs)


def measure(store: CustodyStore, home: Path, size: int) -> None:
    batches = [range(first, first + BATCH) for first in range(size - MEASURED, size, BATCH)]
    half = len(batches) // 2
    chosen = random.Random(size).sample(range(size), ERASED)
    filing = milliseconds(lambda: [file_batch(store, each) for each in batches[:half]], MEASURED // 2)
    syncs = count_syncs(store, lambda: [file_batch(store, each) for each in batches[half:]]) / half
    erasing = milliseconds(lambda: [store.erase(*stored(number)) for number in chosen], ERASED)
    store.close()
    disk = sum(path.stat().st_blocks * 512 for path in home.rglob("*")) / size / 1000
    with closing(store_in(home)) as again:
        opening = milliseconds(again.check, 1)
    print(
        f"{size:,} records: {disk:.2f} KB each; {syncs:.2f} syncs for a batch; filing {filing:.2f} ms, "
        f"erasing {erasing:.2f} ms; opening the store {opening:.1f} ms",
        flush=True,
    )


def count_disk_reads() -> int:
    """Return how many reading system calls this process has made."""
    return int(Path("/proc/self/io").read_text().split("syscr:")[1].split()[0])


def read_some(store: CustodyStore, numbers: list[int]) -> None:
    for number in numbers:
        for name in stored(number):
            store.get(name)


def measure_reading(stores: dict[int, CustodyStore]) -> None:
    chooser = random.Random(0)
    times = defaultdict(list)
    calls = defaultdict(list)
    for _ in range(TURNS):
        for size, store in stores.items():
            before = count_disk_reads()
            times[size].append(milliseconds(partial(read_some, store, chooser.sample(range(size), BATCH)), BATCH))
            calls[size].append((count_disk_reads() - before) / BATCH)
    for size in stores:
        print(f"{size:,} records: reading {mean(times[size]):.3f} ms, {mean(calls[size]):.1f} system calls")


def measure_backup(place: StorePaths, folder: Path, size: int) -> None:
    backups = BackupFolder(folder / "backups")
    identity = x25519.Identity.generate()
    copies = []
    copying = milliseconds(
        lambda: copies.append(back_up_custody_store(place, backups, [identity.to_public()]).copy), size
    )
    target = StorePaths.unpacked_in(folder / "restored")
    restoring = milliseconds(lambda: restore_store(backups, copies[0], [identity], target), size)
    print(f"first backup {copying:.2f} ms for each record, restoration {restoring:.2f} ms")


def main(sizes: list[int]) -> None:
    with TemporaryDirectory(prefix="caretrace-") as folder, ExitStack() as opened:
        homes = {size: Path(folder) / str(size) for size in sizes}
        for size, home in homes.items():
            store = store_in(home)
            for first in range(0, size - MEASURED, 5000):
                numbers = range(first, min(first + 5000, size - MEASURED))
                store.change(
                    {name: content for each in numbers for name, content in (stored(each) | facts(each)).items()}
                )
            measure(store, home, size)
        measure_reading({size: opened.enter_context(closing(store_in(home))) for size, home in homes.items()})
        measure_backup(store.place, Path(folder), size)


if __name__ == "__main__":
    main([int(each) for each in sys.argv[1:]] or [100_000, 1_000_000])
