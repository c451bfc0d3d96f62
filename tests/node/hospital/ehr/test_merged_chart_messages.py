"""After a merge, the retired chart takes every message under the surviving MRN. Undoing it gives the desk a list."""

from contextlib import asynccontextmanager
from functools import partial

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.ids import IdKind
from node.formats.conversion.retractions import OUTDATED_NOTE
from node.ledger.contracts.record_state import require_record
from node.settings.config import CONVERTED_MESSAGES
from tests.support.clinical_files import hl7_message, oru
from tests.support.converting_town import converting_town
from tests.support.mock_ehr import SYSTEM

pytestmark = pytest.mark.slow

FEED = {"mllp": "127.0.0.1:2575", "mllp_store": (*CONVERTED_MESSAGES,), "registers": True}
UNKNOWN = "9123||Unknown^Female||19000101"
IDA = "9124||Holm^Ida||19800101"
STAY = f"PV1|1|I{'|' * 17}V7"
EMBOLISM = f"DG1|1||I26.9^Embolism^I10|||W{'|' * 15}"
of_unknown = partial(hl7_message, person=UNKNOWN)
of_ida = partial(hl7_message, person=IDA, sent="20260302080000")

BEFORE = [
    of_unknown("ADT^A01", STAY, "IAM|1|DA|^Heparin|SV||A", "IAM|2|DA|^Latex|MI||A", f"{EMBOLISM}A"),
    of_unknown("RDE^O11", STAY, "ORC|NW|1", "RXE||^Noradrenaline|5||mg"),
    oru(("K", 6.8, "P"), ("Na", 140, "F"), person=UNKNOWN),
    hl7_message("ADT^A04", "PV1|1|O", person=IDA),
    of_ida("ADT^A40", "MRG|9123", sent="20260301130000"),
]
AT_THE_MERGE = {
    "Heparin": "",
    "Latex": "",
    "Embolism": "",
    "Noradrenaline": "active",
    "K": "6.8 preliminary",
    "Na": "140 final",
}
DELETION = of_ida("ADT^A60", STAY, "IAM|1|DA|^Heparin|SV|Secret|D")


async def send(town, *messages):
    for each in messages:
        assert b"MSA|AA" in await town.north.ehr.admissions.handle_message(each)
        await town.settle()
    await town.town.settle()


@asynccontextmanager
async def merged(folder):
    async with converting_town(folder, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, *BEFORE)
        yield town


async def read_retired(town):
    """The resources of the retired chart, and the outcomes of their searches."""
    chart = await town.north.ehr.index.chart_of(f"{SYSTEM}|9123")
    kinds = ("AllergyIntolerance", "Condition", "MedicationRequest", "Observation")
    found = [await town.resources(kind, chart) for kind in kinds]
    return [each for matches, _ in found for each in matches if is_in(town, chart, each)], [each for _, each in found]


def is_in(town, chart, resource):
    return require_record(town.chain.kept.state, IdKind.RECORD.parse(resource["id"])).patient == chart


async def retired_facts(town):
    def describe(each):
        parts = (
            each.get("valueQuantity", {}).get("value"),
            each.get("status"),
            OUTDATED_NOTE in str(each) and "outdated",
        )
        return " ".join(str(part) for part in parts if part)

    resources, _ = await read_retired(town)
    current = (each for each in resources if "entered-in-error" not in str(each))
    return {(each.get("code") or each["medicationCodeableConcept"])["text"]: describe(each) for each in current}


async def test_the_retired_chart_takes_deletions_a_final_result_and_the_discharge(tmp_path):
    async with merged(tmp_path) as town:
        assert await retired_facts(town) == AT_THE_MERGE

        final = oru(("K", 4.1, "F"), hour=14, person=IDA)
        await send(town, DELETION, of_ida("ADT^A08", STAY, f"{EMBOLISM}D"), final, of_ida("ADT^A03", STAY))
        await send(town, of_ida("ADT^A01", f"PV1|1|I{'|' * 17}V9", sent="20260303080000"))

        expected = {"Latex": "", "Noradrenaline": "unknown", "K": "6.8 unknown outdated", "Na": "140 final"}
        assert await retired_facts(town) == expected
        # Only the change arrives there. After a wrong merge, the rest would be a stranger's.
        resources, _ = await read_retired(town)
        assert "Secret" not in str(resources)


async def test_routine_messages_take_nothing_from_the_retired_chart(tmp_path):
    async with merged(tmp_path) as town:
        await send(
            town,
            of_ida("ADT^A08", STAY, "IAM|2|DA|^Latex|MI||A"),
            of_ida("ADT^A08", STAY, "AL1|1|DA|^NKA"),
            of_ida("ADT^A03", f"PV1|1|I{'|' * 17}V8"),
            oru(("Na", 131, "F"), hour=15, person=IDA),  # Her own order has the same number.
        )

        assert await retired_facts(town) == AT_THE_MERGE


@pytest.mark.parametrize("undone_by", ["the EHR", "the desk"])
async def test_undoing_the_merge_lists_what_was_taken_back_and_a_resend_restores_it(tmp_path, undone_by):
    async with merged(tmp_path) as town:
        worklist = town.north.ehr.worklist
        chart = await town.north.ehr.index.chart_of(f"{SYSTEM}|9123")
        (heparin,) = (each["id"] for each in (await read_retired(town))[0] if "Heparin" in str(each))
        await send(town, DELETION)

        if undone_by == "the EHR":
            await send(town, of_ida("ADT^A37", f"PID|2||{UNKNOWN}", sent="20260302090000"))
        else:
            (match,) = (await worklist.show_tasks(chart)).tasks
            await worklist.decide_task(match.task, "different", "Carla", chart)
        await send(town, of_unknown("ADT^A01", STAY, sent="20260302100000"))

        (task,) = (each for each in (await worklist.show_tasks()).tasks if each.kind == "taken_back")
        assert (task.first.patient, task.second.name, task.records) == (encode_did(chart), "Ida Holm", [heparin])
        for other in (await worklist.show_tasks()).tasks:
            if other != task:
                await worklist.decide_task(other.task, "done", "Carla")
        assert "source.identity" in str((await read_retired(town))[1])

        await send(town, of_unknown("ADT^A60", STAY, "IAM|1|DA|^Heparin|SV||A", sent="20260302110000"))
        await worklist.decide_task(task.task, "done", "Carla")
        assert await retired_facts(town) == AT_THE_MERGE
        assert "source.identity" not in str((await read_retired(town))[1])
