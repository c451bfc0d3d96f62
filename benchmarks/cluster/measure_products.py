"""How fast packs are looked up, traced, commissioned and captured where there are a million of them, on four nodes.

``python -m benchmarks.cluster.measure_products [SERIES]`` starts a network of its own, has north commission so
many series of 40,000 packs (25 unless said otherwise), and asks south over HTTP, which has the lists from north. Then
it puts 100,000 EPCIS events beside those of north, and asks for pages of them. It prints JSON.
"""

import json
import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.protocol.product import SERIES_UNITS_MAX
from node.hospital.supply_chain.epcis.document import read_event
from node.hospital.supply_chain.epcis.model import event_hash_id
from node.hospital.supply_chain.epcis.store import EventStore, NewEvent
from tests.support.epcis_captures import ITEM, MADE
from tests.support.partner_documents import CONTEXT, document, object_event
from tests.support.product_ledger import GTIN, PREFIX
from tests.support.running_network import RunningNetwork, running_network, until

SERIES = 25
LOOKED_UP = 500
EVENTS = 50
STORED = 100_000
STORED_AT_ONCE = 5_000
PAGES = 40
KIND = ITEM.replace(":id:", ":idpat:") + ".*"
SSCC = "106141412345678908"


def act(network: RunningNetwork, member: str, name: str, wish: Json) -> Json:
    """Have a node do something, and wait for the ledger's word."""
    node = network.node(member, timeout_s=60)
    (call,) = node.post(f"/v1/products/acts/{name}", wish, Json)["calls"]
    told = node.get(f"/v1/transactions/{call['transaction']}", Json, wait=60)
    assert told["status"] == "ok", told
    return dict(call)


def commission(network: RunningNetwork, name: str, count: int) -> float:
    """Make packs of a lot; returns the seconds until they stood on the ledger."""
    serials = [f"{name}-{number:05}" for number in range(count)]
    wish = {"gtin": GTIN, "lot": name, "expiry_s": int(time.time()) + 365 * 86_400, "serials": serials}
    began = time.monotonic()
    act(network, "north", "commission", wish)
    return time.monotonic() - began


def processor_s(network: RunningNetwork) -> float:
    """Return the processor time of north's node."""
    fields = Path(f"/proc/{network.place('north').pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def capture(network: RunningNetwork, name: str, count: int) -> tuple[float, float]:
    """Have an EPCIS event with new packs captured.

    Returns the seconds until it was, its packs on the ledger, and the processor time that north's node took for it.
    """
    north = network.node("north", timeout_s=60)
    before_s = processor_s(network)
    made = object_event(**MADE | {"epcList": [f"{ITEM}.{name}-{number:05}" for number in range(count)]})
    content = document(made)
    began = time.monotonic()
    job = north.upload("/epcis/capture", BytesIO(content), len(content), Json)["captureID"]
    while (told := north.get(f"/epcis/capture/{job}", Json))["running"]:
        time.sleep(0.02)
    (event,) = told["events"]
    assert event["status"] == "captured", event
    return round(time.monotonic() - began, 2), round(processor_s(network) - before_s, 2)


def store_events(network: RunningNetwork) -> None:
    """Put events beside those of north's node, as a year of captures leaves them."""
    store = EventStore(network.place("north").home / "trade" / "events.db")

    def events(first: int) -> Iterator[NewEvent]:
        for number in range(first, first + STORED_AT_ONCE):
            moment = f"2026-{1 + number % 12:02}-{1 + number % 28:02}T{number % 24:02}:{number % 60:02}:00Z"
            packs = [f"{ITEM}.S{number}-{place}" for place in range(3)]
            content = object_event(epcList=packs, eventTime=moment, bizStep=("storing", "shipping")[number % 2])
            yield NewEvent(event_hash_id(content, {}), read_event(content, {}), content, CONTEXT, (), ())

    for first in range(0, STORED, STORED_AT_ONCE):
        store.add(events(first), int(time.time() * 1000))
    store.close()


def pages(network: RunningNetwork) -> dict[str, dict[str, float]]:
    """Ask north for pages of events over HTTP, and for the ones after them."""
    north = network.node("north")
    asked: dict[str, dict[str, str]] = {
        "newest": {},
        "of a step": {"EQ_bizStep": "shipping"},
        "about a pack": {"MATCH_epc": f"{ITEM}.S7-1"},
        "about a product": {"MATCH_anyEPC": KIND},
        "before a day": {"LT_eventTime": "2026-06-15T00:00:00Z", "orderDirection": "ASC"},
        "100 events": {"perPage": "100"},
    }

    def page(query: dict[str, str]) -> str:
        body = north.get("/epcis/events", Json, **query)["epcisBody"]["queryResults"]["resultsBody"]
        assert body["eventList"]
        return str(body.get("caretrace:nextPageToken", ""))

    asked["the next page"] = {"nextPageToken": page({})}
    found = {}
    for name, query in asked.items():
        before_s = processor_s(network)
        taken = spread(partial(page, query), PAGES)
        found[name] = taken | {"processor_ms": round((processor_s(network) - before_s) * 1000 / PAGES, 1)}
    return found


def spread(work: Callable[[], Any], times: int) -> dict[str, float]:
    """Do something so often; the median and the 95th percentile in milliseconds."""
    taken = []
    for _ in range(times):
        began = time.monotonic()
        work()
        taken.append((time.monotonic() - began) * 1000)
    taken.sort()
    return {"median_ms": round(taken[times // 2], 1), "p95_ms": round(taken[times * 95 // 100], 1)}


def main() -> None:
    """Measure, and print."""
    series = int(sys.argv[1]) if sys.argv[1:] else SERIES
    with TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "net") as network:
        key = str(network.folder / "cold" / "{}-organisation.key")
        proposing = ("members", "propose", "prefix", "north", PREFIX, "--node", "north", "--key", key.format("north"))
        proposal = network.ask(*proposing)["proposal"]
        for member in ("south", "west"):
            network.ask("members", "vote", proposal, "--key", key.format(member), "--node", member)
        for number in range(series):
            commission(network, f"L{number}", SERIES_UNITS_MAX)
        south = network.node("south", timeout_s=60)
        pick = random.Random(1)

        def verdict(number: int, unit: int) -> str:
            path = f"/verify/gtin/{GTIN}/lot/L{number}/ser/L{number}-{unit:05}"
            return str(south.get(path, Json, in_hand="false")["verdict"])

        def is_known() -> bool:
            try:
                return verdict(series - 1, 0) == "genuine"
            except CareTraceError as error:
                if error.code != "product.lists_missing":
                    raise
                return False

        until(is_known, within_s=600)
        result: dict[str, Any] = {
            "packs": series * SERIES_UNITS_MAX,
            "verify": spread(lambda: verdict(pick.randrange(series), pick.randrange(SERIES_UNITS_MAX)), LOOKED_UP),
            "commission_10000_s": round(min(commission(network, f"T{number}", 10_000) for number in range(3)), 2),
            "capture_10000_s": min(capture(network, f"E{number}", 10_000) for number in range(3)),
            "trace": trace(network),
        }
        store_events(network)
        result["events_page"] = pages(network)
    sys.stdout.write(json.dumps(result) + "\n")


def trace(network: RunningNetwork) -> dict[str, float]:
    """Pack and unpack a pack until enough has happened to it, and look its way up."""
    named = {"packs": [{"gtin": GTIN, "serials": ["L0-00001"]}]}
    for _ in range((EVENTS - 1) // 2 + 1):
        act(network, "north", "pack", named | {"sscc": SSCC})
        act(network, "north", "unpack", {"sscc": SSCC})
    north = network.node("north")

    def way() -> None:
        found = north.get("/v1/products/trace", Json, gtin=GTIN, serial="L0-00001")["history"]
        assert len(found) >= EVENTS, len(found)

    return spread(way, 20)


if __name__ == "__main__":
    main()
