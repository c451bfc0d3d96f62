"""What twice as many events cost: compared by the work that is done, since wall time says more about the machine."""

import gc
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.hospital.supply_chain.epcis.document import read_document, read_event
from node.hospital.supply_chain.epcis.store import EventStore, NewEvent, parse_event_query
from tests.support.epcis_captures import ITEM, SOUTH, Partners, made
from tests.support.partner_documents import CONTEXT, document, object_event

SMALL = 200
LARGE = 1600
KIND = ITEM.replace(":id:", ":idpat:") + ".*"


@pytest.fixture
def partners(tmp_path: Path) -> Iterator[Partners]:
    partners = Partners(tmp_path)
    yield partners
    partners.close()


@pytest.mark.slow
@pytest.mark.parametrize("is_shipped", [False, True], ids=["stored", "stored and shipped together"])
def test_the_time_for_a_document_grows_with_the_number_of_its_events(partners: Partners, is_shipped: bool) -> None:
    packs = [f"{ITEM}.{number:05}" for number in range(LARGE + SMALL)]
    seen = [object_event(epcList=[pack], bizStep="storing", disposition=None) for pack in packs]

    async def cpu_s(count: int, start: int) -> float:
        named = packs[start : start + count]
        shipped = object_event(epcList=named, destinationList=SOUTH, eventTime="2026-12-18T10:00:00Z")
        data = document(*seen[start : start + count], *([shipped] if is_shipped else []))
        gc.collect()  # Else the garbage of earlier tests may be collected during one of the two.
        began = time.process_time()
        results = await partners.captures["north"].capture_document(read_document(data), {})
        assert {each["status"] for each in results} == {"captured"}
        return time.process_time() - began

    async def story() -> float:
        await partners.captured("north", made(range(0), epcList=packs))
        small = await cpu_s(SMALL, 0)
        return await cpu_s(LARGE, SMALL) / small

    # Eight times as many take eight times as long; if each looked at all others, it would be 64 times.
    # Processor time itself doubles while other programs share the core's caches.
    assert partners.run(story) < 24


def steps(store: EventStore, *parameters: tuple[str, str]) -> int:
    """Count the instructions, in hundreds, by which SQLite finds a page."""
    query = parse_event_query(parameters, store.mentions)
    count = 0

    def tick() -> int:
        nonlocal count
        count += 1
        return 0

    store._reading.set_progress_handler(tick, 100)
    assert store.select(query.condition, query.values, query.order, query.per_page)
    store._reading.set_progress_handler(None, 0)
    return count


def test_the_work_for_a_page_does_not_grow_with_the_events_that_are_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.hospital.supply_chain.epcis.store.VERY_MANY", SMALL // 2)
    store = EventStore(tmp_path / "events.db")
    work = []
    for number in range(LARGE):
        time_ms = f"2026-12-17T10:{number // 60:02}:{number % 60:02}Z"
        content = object_event(epcList=[f"{ITEM}.{number}"], eventTime=time_ms)
        store.add([NewEvent(f"ni:///{number}", read_event(content, {}), content, CONTEXT, (), ())], number)
        if number + 1 in (SMALL, LARGE):
            middle = f"{store.select('1', [], 'number', 1)[0].event_ms + number * 500}-{number // 2}-{number + 1}"
            work.append(
                [
                    steps(store),
                    steps(store, ("orderBy", "recordTime")),
                    steps(store, ("EQ_bizStep", "shipping"), ("eventType", "ObjectEvent")),
                    steps(store, ("MATCH_anyEPC", f"{ITEM}.7")),
                    steps(store, ("MATCH_epc", KIND)),
                    steps(store, ("MATCH_epc", f"{KIND}|{ITEM}.7"), ("EQ_bizStep", "shipping")),
                    steps(store, ("EQ_eventID", "ni:///7")),
                    steps(store, ("nextPageToken", middle)),
                ]
            )
    store.close()

    small, large = work
    assert all(after <= 2 * before + 1 for before, after in zip(small, large, strict=True)), work
