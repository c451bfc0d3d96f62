"""The node asks its EHR for what a message announces, and for little else."""

import pytest

from node.ledger.views.rendering import format_time_ms
from tests.support.clinical_files import hl7_message
from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.mock_ehr import entry, outcome
from tests.support.vendor_ehrs import US_CORE_TYPES

pytestmark = pytest.mark.slow

OLD = [f"Test {each}" for each in range(7)]
RESULT = hl7_message("ORU^R01", "OBR|1||7|T|||202603010800")


@pytest.fixture
async def town(tmp_path):
    async with ehr_town(tmp_path) as made, with_gateway(made):
        made.ehr.cache = {}
        made.ehr.mode.types = US_CORE_TYPES
        made.ehr.mode.parameters = ("_lastUpdated",)
        old = {"effectiveDateTime": "2021-01-01", "meta": {"lastUpdated": "2021-01-01T00:00:00Z"}}
        made.ehr.put(*(entry("Observation", f"o{place}", each, **old) for place, each in enumerate(OLD)))
        made.grant()
        await made.settle()
        yield made


def add_troponin(town):
    town.ehr.put(entry("Observation", "t", "Troponin", meta={"lastUpdated": format_time_ms(town.chain.wall_ms())}))


async def announce(town, message):
    """The type of each page that the node then asks for. A page has three resources."""
    town.ehr.requests.clear()
    assert b"MSA|AA" in await town.source.admissions.handle_message(message)
    await town.settle()
    return [each.partition("?")[0] for each in town.ehr.requests]


async def test_a_change_of_bed_has_only_the_stay_searched(town):
    assert await announce(town, hl7_message("ADT^A02", "PV1|1|I")) == ["Patient", "Encounter"]


@pytest.mark.parametrize(("declared", "pages"), [("_lastUpdated", 1), ("date", 2), ("code", 3)])
async def test_a_new_result_comes_without_the_old_ones_and_despite_a_cache(town, declared, pages):
    town.ehr.mode.parameters = (declared,)
    add_troponin(town)

    assert (await announce(town, RESULT)).count("Observation") == pages
    assert await town.texts("Observation") == [*OLD, "Troponin"]


@pytest.mark.parametrize("takes_modifier", [True, False])
async def test_a_result_without_a_date_comes_from_an_ehr_that_is_searched_by_date(town, takes_modifier):
    town.ehr.mode.parameters = ("date",)
    undated = entry("Observation", "t", "Troponin")
    del undated["effectiveDateTime"]
    town.ehr.put(undated)
    if not takes_modifier:
        town.ehr.intercept = lambda path: outcome(400, "unknown modifier") if "missing" in path else None

    await announce(town, RESULT if takes_modifier else RESULT + b"\rOBR|2||8|T")

    assert await town.texts("Observation") == [*OLD, "Troponin"]


async def test_an_ehr_that_refuses_its_declared_parameter_is_searched_in_full(town):
    town.ehr.intercept = lambda path: outcome(400, "unknown parameter") if "_lastUpdated" in path else None
    add_troponin(town)

    await announce(town, RESULT)

    assert await town.texts("Observation") == [*OLD, "Troponin"]


async def test_a_result_that_the_ehr_files_after_its_message_comes_a_minute_later(town):
    await announce(town, RESULT)
    add_troponin(town)
    town.ehr.requests.clear()

    for town.ahead_s in (61, 200):
        town.source.refreshes.rescan()
        await town.settle()

    assert sum(each.startswith("Observation") for each in town.ehr.requests) == 1
    assert await town.texts("Observation") == [*OLD, "Troponin"]


async def test_a_deletion_is_found_by_its_message_or_else_by_the_periodic_search(town):
    town.ehr.delete("Observation/o0")
    await town.source.admissions.handle_message(hl7_message("ORU^R01", "OBR|1", "OBX|1|NM|T||1||||||D"))
    await announce(town, RESULT)
    assert await town.texts("Observation") == OLD[1:]

    town.ehr.delete("Observation/o1")
    for town.ahead_s in (1800, 3700):
        await announce(town, RESULT + b"\rNTE|%d" % town.ahead_s)

    assert await town.texts("Observation") == OLD[2:]
