"""A client that polls learns of a cancelled letter, and that it must search in full again."""

import pytest

from caretrace.keys.did import encode_did
from node.formats.fhir.elements import URI_SYSTEM
from node.hospital.records.search.added_charts import AddedChartTracker
from node.ledger.views.rendering import format_time_ms
from tests.support.clinical_files import hl7_message
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.twin_results import message

LETTERS = "DocumentReference"


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path) as made:
        yield made


def letter(hour, event, numbers):
    header = f"TXA|1|DS^Discharge summary{'|' * 10}{numbers}"
    return hl7_message(f"MDM^{event}", header, f"OBX|1|TX|||Text of {hour}", sent=f"20260301{hour}00")


def from_now(town):
    return format_time_ms(town.chain.kept.head.header.time_ms + 1)


async def statuses(town, path, **query):
    bundle = await town.town.gateway.ask("ito", "GET", path, params=query)
    return {each["resource"].get("id"): each["resource"].get("status") for each in bundle.get("entry", ())}


@pytest.mark.slow
@pytest.mark.parametrize(("event", "numbers", "current_count"), [("T11", "D1", 0), ("T10", "D2|D1", 1)])
async def test_a_withdrawn_letter_is_entered_in_error_under_its_known_id(town, event, numbers, current_count):
    did = encode_did(PIA.key)
    await town.ingest(letter(10, "T02", "D1"))
    (known,) = await statuses(town, f"/{LETTERS}", patient=did, type="DS")
    await town.ingest(letter(11, "T08", "D1"))
    since = from_now(town)

    await town.ingest(letter(12, event, numbers))

    views = [
        await statuses(town, f"/{LETTERS}", patient=did),
        await statuses(town, f"/{LETTERS}", patient=did, _lastUpdated=f"ge{since}"),
        await statuses(town, f"/{LETTERS}", patient=did, _lastUpdated=f"ge{since}", type="DS", _count=2),
        await statuses(town, "/Patient/$everything", identifier=f"{URI_SYSTEM}|{did}", _since=since),
        {known: (await town.town.gateway.ask("ito", "GET", f"/{LETTERS}/{known}"))["status"]},
    ]
    assert [view.get(known) for view in views] == ["entered-in-error"] * len(views)
    assert len(await statuses(town, f"/{LETTERS}", patient=did, status="current")) == current_count


async def test_a_poll_says_to_reload_after_a_further_consent_but_not_after_an_exclusion(town):
    async def gaps_since(time):
        return str((await town.resources("AllergyIntolerance", filters={"_lastUpdated": f"ge{time}"}))[1])

    await town.ingest(hl7_message("ADT^A08", "AL1|1||^Latex"))
    since = from_now(town)
    town.exclude(categories=("imaging",))
    assert "source.reload" not in await gaps_since(since)

    town.town.grant()

    assert "source.reload" in await gaps_since(since)
    assert "source.reload" not in await gaps_since(from_now(town))


@pytest.mark.parametrize("is_excluded", [False, True])
async def test_a_poll_says_to_reload_after_an_erasure_unless_the_reader_is_excluded_from_the_record(town, is_excluded):
    async def must_reload(since):
        return "source.reload" in str((await town.resources("Observation", filters={"_lastUpdated": f"ge{since}"}))[1])

    await town.ingest(message())
    result = await town.record_of("Observation", "K 6.1")
    if is_excluded:
        town.exclude(records=(result,))
    since = from_now(town)
    assert not await must_reload(since)

    await town.erase(result)

    assert (await must_reload(since), await must_reload(from_now(town))) == (not is_excluded, False)


def test_a_chart_counts_as_added_when_a_search_first_covers_it_or_nothing_is_known_before_a_poll():
    tracker = AddedChartTracker()

    def update(reader, charts, now_ms, *, is_poll):
        return tracker.update(reader, b"own", [b"own", *charts], now_ms, is_poll=is_poll)

    assert update(b"ana", [b"a"], 1, is_poll=False) == {b"own": 0, b"a": 0}
    assert update(b"ana", [b"a", b"b"], 2, is_poll=False) == {b"own": 0, b"a": 0, b"b": 2}
    assert update(b"ana", [b"a", b"b"], 3, is_poll=True) == {b"own": 0, b"a": 0, b"b": 2}
    assert update(b"ben", [b"a"], 4, is_poll=True) == {b"own": 0, b"a": 4}
