"""Measures the processor time of a write and of a transaction, with few entries in the state and with many.

``python -m benchmarks.components.measure_state [ENTRIES [PROTOCOL]]`` creates two real ledgers, each in a process of
its own, and adds ENTRIES to the state of one. Both then commit the same blocks in turns, so that a busy machine slows
both. A million entries need about 170 MB in the temporary folder.

A transaction is decoded, verified, checked, executed and committed, as in ``caretrace bench``. The network, consensus
and HTTP are not part of it. The threads of LevelDB are counted. The added entries are written in order, so LevelDB has
fewer files to merge than in a ledger that grew by itself.

As in ``caretrace bench``, the patients register just before, so their entries are in memory. Reading an entry that is
not in memory is measured separately.
"""

import gc
import os
import resource
import sys
import time
from collections.abc import Callable
from multiprocessing import get_context
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import quantiles
from tempfile import TemporaryDirectory
from typing import NamedTuple

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import Grant
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import decode_transaction, derived_id
from storage.database import STATE, Database
from storage.ledger import Ledger
from storage.state import State
from storage.tree_files import BucketHashFile
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

BLOCK = 500
PATIENTS = 2000
TURNS = 48
WRITES_PER_TURN = 2000
VALUE = bytes(120)


def add_entries(database: Database, count: int) -> list[bytes]:
    """Write entries with random key hashes directly into the database, in order. Return some of their keys."""
    some = []
    for prefix in range(4096):
        batch = database.batch(sync=False)
        first = prefix << 4
        random = os.urandom(32 * ((count + prefix) // 4096))
        starts = [STATE + (first + digit).to_bytes(2, "big") for digit in range(16)]
        keys = sorted([starts[random[at] & 15] + random[at + 2 : at + 32] for at in range(0, len(random), 32)])
        for key in keys:
            batch.put(key, VALUE)
        database.write(batch)
        some += keys[:1]
    return sorted(some, key=hash)


def signed_blocks(story: Story) -> list[list[bytes]]:
    """Register patients with a record each. Return blocks in which they grant consents and a physician reads."""
    north = service("north")
    records = list[bytes]()
    patients = [Actor(f"patient {number}") for number in range(PATIENTS)]
    grant = Grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",), categories=("laboratory",)), None)
    for some in (patients[at : at + BLOCK] for at in range(0, PATIENTS, BLOCK)):
        story.order(
            *(story.sign("identity.register_patient", RegisterPatient(p.sealing_key), [p, north]) for p in some)
        )
        calls = [RegisterRecord(p.key, "laboratory", (), 2020, b"c" * 32, b"pointer") for p in some]
        outcomes = story.order(*(story.sign("record.register", call, [north]) for call in calls))
        records += [derived_id(outcome.id) for outcome in outcomes]
        story.order(*(story.sign("consent.grant", grant, [patient]) for patient in some))
    envelopes = []
    for number in range(TURNS * BLOCK // 2):
        request = RequestAccess(records[number % PATIENTS], "TREAT")
        envelopes.append(story.sign("consent.grant", grant, [patients[number % PATIENTS]]).envelope)
        envelopes.append(story.sign("access.request", request, [story.ben], "south").envelope)
    return [envelopes[at : at + BLOCK] for at in range(0, len(envelopes), BLOCK)]


def commit(story: Story, envelopes: list[bytes]) -> None:
    transactions = [decode_transaction(envelope) for envelope in envelopes]
    for transaction in transactions:
        transaction.verify_signatures()
    story.time_ms += 1000
    assert story.ledger.append(transactions, story.time_ms).refused_count == 0


def write(ledger: Ledger) -> None:
    """Look for new keys and write them, as one block does."""
    writes = {os.urandom(40): VALUE for _ in range(WRITES_PER_TURN)}
    assert not any(map(ledger.state.get, writes))
    prepared = ledger.state.prepare(writes)
    batch = ledger.database.batch()
    ledger.state.stage(prepared, batch)
    ledger.database.write(batch)
    ledger.state.apply(prepared)


class Cost(NamedTuple):
    all_us: float
    merging_us: float
    turns_s: list[float]

    def __str__(self) -> str:
        return f"{self.all_us:.1f} µs (LevelDB's thread: {self.merging_us:.1f})"


def turns(pipe: Connection, work: Callable[[int], None], count: int) -> Cost:
    """Work whenever it is this process's turn. Return the cost of each of the ``count`` things in a turn."""
    began_s = time.process_time()
    own_began_s = time.thread_time()
    turns_s = []
    for turn in range(TURNS):
        pipe.send(None)
        pipe.recv()
        turn_began_s = time.thread_time()
        work(turn)
        turns_s.append(time.thread_time() - turn_began_s)
    all_s = time.process_time() - began_s
    own_s = time.thread_time() - own_began_s
    return Cost(1e6 * all_s / TURNS / count, 1e6 * max(0, all_s - own_s) / TURNS / count, turns_s)


def run(pipe: Connection, folder: Path, entries: int, version: int) -> None:
    story = Story(path=folder / "ledger", version=version)
    ledger = story.ledger.ledger
    depth = story.genesis.body.tree_depth
    old_keys = add_entries(ledger.database, entries)
    began_s = time.process_time()
    ledger.state = State.load(ledger.database, depth, version)
    ledger.state.keep_hashes(BucketHashFile(ledger.database.path))
    loaded_s = time.process_time()
    assert State.resume(ledger.database, depth, BucketHashFile(ledger.database.path), ledger.state.root, version)
    start = f"start {time.process_time() - loaded_s:.2f} s, reading all entries {loaded_s - began_s:.1f} s"
    ledger.database.reopen()
    blocks = signed_blocks(story)
    gc.freeze()
    gc.set_threshold(50_000)  # As in a node.
    of_transaction = turns(pipe, lambda turn: commit(story, blocks[turn]), BLOCK)
    of_write = turns(pipe, lambda _: write(ledger), WRITES_PER_TURN)
    pipe.send(
        (of_transaction, of_write, f"{reading(ledger.database, old_keys)}{start}, {own_memory_mb()} MB of memory")
    )
    ledger.close()


def reading(database: Database, keys: list[bytes]) -> str:
    """Read entries that are not in the node's memory. The cost depends on whether the system has cached the files."""
    began_s = time.thread_time()
    assert all(map(database.get, keys))
    return f"read from LevelDB {1e6 * (time.thread_time() - began_s) / len(keys):.1f} µs, " if keys else ""


def own_memory_mb() -> int:
    """Return the memory of this process. On Linux, leave out the files that LevelDB has mapped."""
    status = Path("/proc/self/status")
    if not status.exists():
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 20
    return int(status.read_text().split("RssAnon:")[1].split()[0]) >> 10


def results(pipes: list[Connection]) -> list[tuple[Cost, Cost, str]]:
    said = [pipe.recv() for pipe in pipes]
    for _ in range(2 * TURNS):
        for number, pipe in enumerate(pipes):
            pipe.send(None)
            said[number] = pipe.recv()
    return said


def main() -> None:
    entries = int(sys.argv[1]) if sys.argv[1:] else 1_000_000
    version = int(sys.argv[2]) if sys.argv[2:] else 3
    context = get_context("fork")
    pipes = []
    processes = []
    with TemporaryDirectory() as folder:
        for name, count in (("few", 0), ("many", entries)):
            ours, theirs = context.Pipe()
            processes.append(
                context.Process(target=run, args=(theirs, Path(folder, name), count, version), daemon=True)
            )
            processes[-1].start()
            theirs.close()
            pipes.append(ours)
        few, many = results(pipes)
        for process in processes:
            process.join()
    for count, (of_transaction, of_write, rest) in ((0, few), (entries, many)):
        sys.stdout.write(f"{count} entries added: transaction {of_transaction}, write {of_write}, {rest}\n")
    more_us = many[0].all_us - few[0].all_us
    sys.stdout.write(f"a transaction costs {more_us:.0f} µs or {100 * more_us / few[0].all_us:.0f} % more\n")
    low, middle, high = quantiles(100 * (b / a - 1) for a, b in zip(few[0].turns_s, many[0].turns_s, strict=True))
    sys.stdout.write(f"single blocks: median {middle:.0f} % more, quartiles {low:.0f} and {high:.0f}\n")


if __name__ == "__main__":
    main()
