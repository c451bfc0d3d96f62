"""Measures the processor time that a history of matches costs one node, in one process with its peer.

python -m benchmarks.components.measure_tombstones 2000 20000
"""

import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import process_time

import trio

from node.hospital.people.linked_charts import ChartRelationStore
from tests.support.hospitals import Hospitals
from tests.support.live_node import MemberNode


async def start(town: Hospitals) -> tuple[float, float]:
    """Return the time until the node may search its EHR, and until it has nothing left to do."""
    town.north.store.close()
    north = town.north = MemberNode("north", town.north.folder, town.chain, is_starting=True)
    north.peers.nodes = {"south": town.south}

    async def work() -> None:
        for worker in (
            north.patient_erasure,
            north.patient_erasure.exchange,
            north.patient_erasure,
            north.chart_matcher,
        ):
            await worker.step()

    began_s = process_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work)
        await north.patient_erasure.replayed.wait()
        replayed_s = process_time() - began_s
    return replayed_s, process_time() - began_s


async def measure(town: Hospitals, matches: int) -> dict[str, float]:
    with town.north.store.transaction():
        for each in range(matches):
            ChartRelationStore(town.north.data_keys).add_source(each.to_bytes(32), (each + matches).to_bytes(32))
    await start(town)
    times = {"start": median([(await start(town))[1] for _ in range(3)])}
    began_s = process_time()
    town.north.patient_erasure.rescan()
    await town.north.patient_erasure.step()
    times["background round"] = process_time() - began_s
    began_s = process_time()
    ChartRelationStore(town.north.data_keys).record_move(matches.to_bytes(32), b"n" * 32)
    town.north.chart_matcher.on_found()
    await town.north.patient_erasure.step()
    times["move of a match"] = process_time() - began_s
    with closing(sqlite3.connect(town.north.store.place.database)) as database, database:
        database.execute("DELETE FROM notes WHERE name LIKE 'own %'")  # A backup leaves them out.
    times["replay after a restore"], times["with its background work"] = await start(town)
    return times


if __name__ == "__main__":
    for count in map(int, sys.argv[1:]):
        with TemporaryDirectory() as folder:
            hospitals = Hospitals(Path(folder), version=6)
            with closing(hospitals.chain):
                for name, time_s in trio.run(measure, hospitals, count).items():
                    sys.stdout.write(f"{count} matches, {name}: {time_s:.3f} s\n")
