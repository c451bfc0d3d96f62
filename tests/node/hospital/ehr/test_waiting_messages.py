"""The messages that wait for one chart share their blocks. The chart is the same as if each took its own."""

import json
import math
import re
from random import Random

import pytest
import trio

from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import ChooseMember
from node.hospital.ehr.hl7 import inbox
from node.hospital.records.derivation import converter
from node.hospital.records.derivation.converter import RecordConverter
from node.hospital.records.store.derivation_table import iter_chart_versions
from node.hospital.vault.errors import BlobDamagedError
from node.servers.api import record_review
from tests.support.api_server import operating, services_of, until
from tests.support.clinical_files import ccd, encoded, hl7_message
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.ehr_sync_fixtures import MAX
from tests.support.provisions import provision
from tests.support.small_ledger import service

FEED = {"mllp": "127.0.0.1:2575", "mllp_store": ("ADT", "ORU"), "mllp_ack": "received"}
POTASSIUM = "2823-3^Potassium^LN"
SODIUM = "2951-2^Sodium^LN"
HIV = "20447-9^HIV 1 RNA^LN"
X_RAY = "36643-5^XR Chest^LN"
LETTERS_POTASSIUM = (
    '<observation moodCode="EVN"><code code="2823-3" codeSystem="2.16.840.1.113883.6.1" displayName="Potassium"/>'
    '<effectiveTime value="202603010900"/><value xsi:type="PQ" value="1" unit="mmol/L"/></observation>'
)


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path, **FEED) as made:
        yield made


def report(order, minute, tests=(POTASSIUM,), status="F", value=None, drawn="0900", more=()):
    """The results of an order, whose number is also their value. ``minute`` is when they were issued and sent."""
    issued = f"2026030112{minute:02}"
    of_report = status if status in "PCXI" else "F"
    request = f"OBR|1||L{order}|Panel|||20260301{drawn}{'|' * 15}{issued}||CH|{of_report}"
    results = (f"OBX|1|NM|{test}||{value or order}|mmol/L|||||{status}" for test in tests if status not in "XI")
    return hl7_message("ORU^R01", request, *results, *more, sent=f"{issued}00")


def height_of(town):
    return town.chain.kept.head.height


async def store(town, *messages):
    for each in messages:
        assert b"MSA|AA" in await town.north.ehr.admissions.handle_message(each)
    await town.town.settle()


async def convert(town):
    """Run the worker as a node does, until it is idle."""
    conversions = town.north.conversions
    async with trio.open_nursery() as nursery:
        nursery.start_soon(conversions.run)
        while conversions.pending:  # noqa: ASYNC110
            await trio.sleep(0.005)
        nursery.cancel_scope.cancel()


async def feed(town, *messages):
    await store(town, *messages)
    await convert(town)


async def test_ten_waiting_results_take_one_block_to_store_and_one_to_convert(town):
    before = height_of(town)

    await store(town, *(report(order, order) for order in range(1, 11)))
    stored = height_of(town)
    await convert(town)

    assert (stored - before, height_of(town) - stored) == (1, 1)
    assert town.north.ehr.inbox.outcomes == {"stored": 10}
    assert await town.search("Observation") == sorted(f"Potassium {order}" for order in range(1, 11))


async def test_an_import_that_awaits_its_conversions_lets_them_share_their_blocks(town, tmp_path, monkeypatch):
    monkeypatch.setattr(record_review, "WORKER_WAIT_S", math.inf)
    monkeypatch.setattr(converter, "TOGETHER_MAX", 2)
    await store(town, *(report(order, order) for order in range(1, 5)))
    last = IdKind.RECORD.id([*town.north.conversions.pending][-1])
    before = height_of(town)

    async with operating(services_of(town.north, town.chain), tmp_path / "s") as api, trio.open_nursery() as nursery:
        nursery.start_soon(convert, town)
        await until(lambda: town.north.conversions._lanes or not town.north.conversions.pending)
        response = await api.post(f"/v1/records/{last}/convert")
        assert not town.north.conversions.pending

    assert (len(response.json()["derived"]), height_of(town) - before) == (2, 2)


async def test_a_correction_waits_for_the_block_of_the_results_before_it(town):
    await store(town, report(1, 1), report(2, 2), report(2, 3, status="C", value=7), report(3, 4), report(4, 5))
    before = height_of(town)

    await convert(town)

    assert height_of(town) - before == 3
    assert await town.search("Observation") == ["Potassium 1", "Potassium 3", "Potassium 4", "Potassium 7"]


@pytest.mark.parametrize("segment", ["PD1||||||||||||Y", f"PV1|1|O{'|' * 17}V2"], ids=["protection", "visit"])
async def test_a_result_that_says_something_else_of_its_patient_is_stored_alone(town, segment):
    before = height_of(town)

    await store(town, report(1, 1), report(2, 2), report(3, 3, more=[segment]), report(4, 4), report(5, 5))

    assert height_of(town) - before == 3
    assert town.north.ehr.inbox.outcomes == {"stored": 5}


async def test_a_result_that_the_ledger_refuses_keeps_none_of_its_neighbours_from_being_stored(town):
    assert town.chain.do("identity.choose_member", ChooseMember(None), [PIA, service("south")], "south").code == "ok"
    only_laboratory = provision(
        members=("north",), actions=("correct",), purposes=("TREAT",), categories=("laboratory",)
    )
    town.chain.grant(PIA, only_laboratory, "south")
    before = height_of(town)

    await store(town, report(1, 1), report(2, 2), report(3, 3), report(4, 4, (X_RAY,)), report(5, 5))

    assert town.north.ehr.inbox.outcomes == {"stored": 4, "withheld": 1}
    assert height_of(town) - before == 6  # The joint refusal is in her trail once. Then each has its own answer.
    await convert(town)
    assert await town.search("Observation") == ["Potassium 1", "Potassium 2", "Potassium 3", "Potassium 5"]


async def test_a_result_with_another_patient_s_letter_is_parked_and_its_neighbours_are_stored(town):
    town.chain.register(MAX)
    await town.north.mrn_index.link(MAX.key, ["urn:oid:2.999.1|4712"])
    letter = ccd(("30954-2", LETTERS_POTASSIUM)).replace(b"4711", b"4712")
    attached = f"OBX|2|ED|11502-2^Report^LN||^text^xml^Base64^{encoded(letter)}||||||F"

    await feed(town, report(1, 1), report(2, 2), report(3, 3, more=[attached]), report(4, 4))

    parked = town.north.ehr.inbox._queue.entries.values()
    assert [each.failure.code for each in parked] == ["patient.another"]
    assert await town.search("Observation") == ["Potassium 1", "Potassium 2", "Potassium 4", "gap"]


async def test_a_damaged_original_keeps_none_of_its_neighbours_from_being_converted(town, monkeypatch):
    await store(town, report(1, 1), report(2, 2), report(3, 3))
    damaged = [*town.north.conversions.pending][1]
    plan = RecordConverter._plan

    def plan_unless_damaged(self, patient, first, cache):
        if first == damaged:
            raise BlobDamagedError("it does not decrypt")
        return plan(self, patient, first, cache)

    monkeypatch.setattr(RecordConverter, "_plan", plan_unless_damaged)
    await convert(town)

    assert await town.search("Observation") == ["Potassium 1", "Potassium 3", "gap"]


def draw_messages(chance):
    """New orders, among all that a laboratory does to earlier ones. Many results have the same test and time."""
    messages = []
    orders = {}
    for minute in range(1, 25):
        if orders and chance.random() < 0.1:
            messages.append(chance.choice(messages).replace(b"|P|2.5.1", b"-%d|P|2.5.1" % minute))
        elif orders and chance.random() < 0.3:
            order = chance.choice([*orders][-3:])
            drawn = chance.choice(["0900", "0900", "0830"])
            messages.append(report(order, minute, orders[order], chance.choice("FCCXDW"), 50 + minute, drawn))
        else:
            orders[minute] = chance.choice([(POTASSIUM,), (POTASSIUM, SODIUM), (SODIUM,), (SODIUM, HIV), (X_RAY,)])
            more = chance.choice([(), (), (), ["NTE|1||Haemolysed"], ["OBX|2|XX|1^Odd||?"], ["ZLB|1|local"]])
            status = chance.choice("FFFFPPI")
            messages.append(report(minute, minute, orders[minute], status, chance.choice([1, 2, None]), more=more))
    return messages


async def begin_chart(town, chance):
    """A letter repeats a result that may come. She excludes or erases the twins of others."""
    await town.ingest(ccd(("30954-2", LETTERS_POTASSIUM)))
    await feed(town, report(90, 0, (SODIUM,), value=2))
    sodium = await town.record_of("Observation", "Sodium 2")
    if chance.random() < 0.5:
        town.exclude(records=(sodium,))
    else:
        await town.erase(sodium)


def without_ids_and_block_times(value):
    text = json.dumps(value, sort_keys=True)
    return re.sub(r"r-[0-9a-z]{20,}|\b[0-9a-f]{16,}\b|[-0-9T:]+\.\d{3}Z", "", text)


async def describe_chart(town):
    """What a physician finds, the outcomes, and each original's labels and gaps, in the order of the ledger."""
    await town.settle()
    components = town.north.ingest_components
    versions = [*iter_chart_versions(components.ledger.state, PIA.key)]
    rows = filter(None, map(components.held.derivations.find_original, versions))
    found = [await town.resources(kind) for kind in ("Observation", "DiagnosticReport", "DocumentReference")]
    return {
        "found": [sorted(map(without_ids_and_block_times, each)) for pair in found for each in pair],
        "outcomes": town.north.ehr.inbox.outcomes,
        "originals": [(row.is_done, len(row.records), len(row.disputed), row.all_gaps()) for row in rows],
        "versions": len(versions),
    }


@pytest.mark.slow
@pytest.mark.seeds(12, long_from=2)
async def test_messages_that_wait_together_give_the_same_chart_as_one_by_one(tmp_path, monkeypatch, seed):
    messages = draw_messages(Random(seed))
    charts = []
    heights = []
    for at_once in (1, converter.TOGETHER_MAX):
        monkeypatch.setattr(inbox, "TOGETHER_MAX", at_once)
        monkeypatch.setattr(converter, "TOGETHER_MAX", at_once)
        (folder := tmp_path / str(at_once)).mkdir()
        async with converting_town(folder, **FEED) as town:
            await begin_chart(town, Random(seed))
            await feed(town, *messages)
            heights.append(height_of(town))
            charts.append(await describe_chart(town))
            town.exclude(tags=await town.north.label_tags.for_record(PIA.key, ("HIV",)))
            charts[-1]["without HIV"] = await town.search("Observation")

    assert charts[0] == charts[1]
    assert heights[0] > heights[1]
