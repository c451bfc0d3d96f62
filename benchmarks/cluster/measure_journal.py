"""What the journal adds to a write and a read, beside release 0.13.2, and a feed's rate with a distant bucket.

Both networks run at once and take turns, so that other load affects them alike. Home and backups share one disk.
"""

import json
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from threading import Thread

import trio

from testnet.cluster import choose_ports
from tests.support.delayed_link import Line
from tests.support.mixed_load import LoadedHospital
from tests.support.object_store import CREDENTIALS, free_port, object_store
from tests.support.past_release import RELEASE_0_13, past_release
from tests.support.running_network import running_network

TURNS = 60
MESSAGES = 300
ROUND_TRIP_S = 0.01


def wait_ms(write: Callable[[int], object], number: int) -> float:
    started = time.perf_counter()
    assert write(number)
    return 1000 * (time.perf_counter() - started)


def hospital_in(stack: ExitStack, folder: Path, program: Path | None = None, **settings: object) -> LoadedHospital:
    folder.mkdir()
    network = stack.enter_context(running_network(folder / "net", "--gateway", program=program))
    return LoadedHospital(network, folder / "backups", **settings)


def compare(folder: Path) -> dict[str, dict[str, float]]:
    with ExitStack() as stack:
        hospitals = {
            "0.13.2": hospital_in(stack, folder / "old", past_release(RELEASE_0_13).program),
            "now": hospital_in(stack, folder / "new"),
        }
        medians = {}
        for kind in ("HL7 results", "FHIR writes", "reads"):
            waits: dict[str, list[float]] = {name: [] for name in hospitals}
            for name, north in [*hospitals.items()] * TURNS:
                waits[name].append(wait_ms(north.writers()[kind], next(north.numbers)))
                time.sleep(0.15)  # For the conversion.
            medians[kind] = {name: round(statistics.median(each), 1) for name, each in waits.items()}
        return medians


def delay_link(port: int, to_port: int) -> None:
    async def relay(client: trio.SocketStream) -> None:
        server = await trio.open_tcp_stream("127.0.0.1", to_port)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Line(ROUND_TRIP_S / 2).carry, client, server)
            nursery.start_soon(Line(ROUND_TRIP_S / 2).carry, server, client)

    trio.run(partial(trio.serve_tcp, relay, port, host="127.0.0.1"))


def feed_rate(folder: Path) -> dict[str, float]:
    with ExitStack() as stack:
        stack.enter_context(object_store(store_port := free_port(), folder / "s3.log"))
        Thread(target=delay_link, args=(port := choose_ports(1, None)[0], store_port), daemon=True).start()
        (credentials := folder / "credentials.toml").touch(0o600)
        credentials.write_text(CREDENTIALS)
        bucket = {"url": "s3://records/north", "endpoint": f"http://127.0.0.1:{port}", "credentials": str(credentials)}
        north = hospital_in(stack, folder / "distant", backup_bucket=bucket)
        waits = [wait_ms(north.send_result, next(north.numbers)) for _ in range(MESSAGES)]
        assert "only on this machine" not in north.network.log("north"), "the node has stopped waiting"
        return {"per_s": round(1000 / statistics.mean(waits), 1), "median_ms": round(statistics.median(waits), 1)}


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="caretrace-") as folder:
        print(json.dumps({"distant_feed": feed_rate(Path(folder))}), flush=True)
        print(json.dumps({"median_ms": compare(Path(folder))}))


if __name__ == "__main__":
    main()
