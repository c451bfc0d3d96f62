"""A message in an unstated code page stays parked, but its admission and its correction do not wait."""

import pytest

from node.formats.conversion.retractions import OUTDATED_NOTE
from node.formats.hl7v2.readable import readable_part
from node.settings.config import CONVERTED_MESSAGES
from tests.support.clinical_files import hl7_message, oru
from tests.support.converting_town import converting_town
from tests.support.feeding_hospital import hl7_time
from tests.support.mock_ehr import SYSTEM

FEED = {"mllp": "127.0.0.1:2575", "mllp_store": (*CONVERTED_MESSAGES,), "registers": True}
NOTE = "NTE|1||Grüße"
IDA = "901||Holm^Ida||19800101"
ANDRE = "1^Roth^André"


@pytest.mark.parametrize(
    ("sent", "encoding", "readable"),
    [
        ("PID|1||17||Müller^Eva||19500101", "cp1252", "PID|1||17||||19500101"),
        ("PID|1||17||Roth^André||19500101", "cp1252", "PID|1||17||"),
        ("PID|1||17^^^KÖLN||Roth", "cp1252", "PID|1||||Roth"),
        (r"PID|1||17||M\XFC\ller||19500101", "ascii", "PID|1||17||||19500101"),
        ("PID|1||17||四||19500101", "big5", "PID|1||17||"),
        ("PID|1||17||万本||19500101", "iso2022_jp", "PID|1||17||"),
        ("OBX|1|NM|K^Kalium sérique||4.1|µmol/L|||||C", "cp1252", "OBX|1|NM|K^Kalium s?||4.1|?|||||C"),
    ],
)
def test_a_field_counts_if_it_is_the_same_field_in_every_code_page(sent, encoding, readable):
    header = "MSH|^~\\&|LAB\r"

    assert readable_part(f"{header}{sent}\r".encode(encoding)) == f"{header}{readable}\r".encode()


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path, **FEED) as made:
        made.town.vote_for_treatments()
        yield made


async def send(town, message):
    """Send it in Windows-1252, and return the code of its acknowledgement."""
    ack = await town.north.ehr.admissions.handle_message(message.decode().encode("cp1252"))
    await town.town.settle()
    await town.settle()
    return ack.split(b"\r")[1].split(b"|")[1].decode()


async def send_adt(town, event, person, *segments, doctor="", visit="V1", minutes_ago=10):
    happened = f"EVN||{hl7_time(town.chain.wall_ms() / 1000 - 60 * minutes_ago)}"
    stay = f"PV1|1|I|||||{doctor}{'|' * 12}{visit}"
    return await send(town, hl7_message(f"ADT^{event}", happened, stay, *segments, person=person))


def chart_of(town, mrn="901"):
    return town.north.mrn_index.owner(f"{SYSTEM}|{mrn}")


def is_treated(town):
    return bool(chart_of(town) and town.north.ehr.index.treatments.current(chart_of(town)))


async def task_kinds(town):
    return [each.kind for each in (await town.north.ehr.worklist.show_tasks()).tasks]


@pytest.mark.slow
@pytest.mark.parametrize("doctor", ["1^Müller^Eva", ANDRE])
async def test_a_parked_admission_begins_one_stay_also_after_the_setting_is_made(town, doctor):
    assert await send_adt(town, "A01", IDA, "AL1|1|DA|^Nüsse", doctor=doctor) == "AE"
    assert (is_treated(town), town.north.ehr.inbox.metrics().parked, await task_kinds(town)) == (True, 1, [])

    await town.start(**FEED, sender_encodings={"LAB": "windows-1252"})
    await town.town.settle()
    assert (is_treated(town), town.north.ehr.inbox.outcomes) == (True, {"stored": 1})

    await send_adt(town, "A03", IDA, minutes_ago=5)
    assert not is_treated(town)


@pytest.mark.slow
async def test_a_message_whose_visit_is_cut_off_concerns_no_other_visit(town):
    await send_adt(town, "A08", IDA, doctor=ANDRE, visit=f"V0{'|' * 26}20200101", minutes_ago=40)
    assert not is_treated(town)

    await send_adt(town, "A01", IDA, doctor=ANDRE, minutes_ago=30)
    await send_adt(town, "A02", IDA, minutes_ago=25)
    await send_adt(town, "A03", IDA, minutes_ago=20)
    assert not is_treated(town)

    await send_adt(town, "A01", IDA, visit="V2", minutes_ago=15)
    await send_adt(town, "A11", IDA, doctor=ANDRE)
    assert is_treated(town)


@pytest.mark.slow
async def test_no_other_number_stands_in_for_an_unreadable_list_of_identifiers(town):
    person = IDA.replace("901", f"901^^^{SYSTEM}^MR~A1^^^AOK Köln^NII")

    await send(town, hl7_message("ADT^A01", "PV1|1|I", person=person).replace(b"PID|1||", b"PID|1|555|"))

    assert (chart_of(town, "555"), await task_kinds(town)) == (None, ["unreadable_name"])


@pytest.mark.slow
async def test_an_unreadable_name_is_a_task_until_its_mrn_is_known_with_that_birth_date(town):
    andree = "901||Roth^Andrée^Zoé||19800101"
    await send_adt(town, "A01", andree)
    assert (chart_of(town), await task_kinds(town)) == (None, ["unreadable_name"])

    await send_adt(town, "A31", "901||Roth^Andree||19800101")
    await town.town.settle()
    assert (is_treated(town), await task_kinds(town)) == (True, [])
    assert town.north.patient_search.names.by_did(chart_of(town)).person.given == "Andree"

    await send_adt(town, "A03", andree.replace("1980", "1979"), minutes_ago=6)
    assert is_treated(town)
    await send_adt(town, "A03", andree, minutes_ago=5)
    assert not is_treated(town)


@pytest.mark.slow
async def test_a_parked_message_refuses_but_ends_no_restriction_and_merges_nobody(town):
    protections = town.north.registrar.protections
    await send_adt(town, "A01", "902||Holm^Ida||19800101", f"PD1{'|' * 12}Y")
    await send_adt(town, "A08", "902||Holm^Ida||19800101", f"PD1{'|' * 12}N", NOTE, minutes_ago=5)
    assert protections.policy_for([f"{SYSTEM}|902"]) == "closed"

    await send_adt(town, "A01", IDA, f"CON|1|HIE^Sharing of records^L{'|' * 9}R", NOTE)
    (asked,) = (await town.north.ehr.questions.show()).questions
    assert (is_treated(town), asked.code, asked.now) == (True, "HIE", {"paused": 1})

    await send_adt(town, "A40", "903||Holm^Ida||19800101", "MRG|901", NOTE)
    assert chart_of(town, "903") is None


@pytest.mark.slow
async def test_a_parked_correction_marks_the_old_result_until_it_can_be_read(town):
    await send(town, oru(("K", 6.1, "F"), ("Na", 140, "F")))

    assert await send(town, oru(("K", 4.1, "C"), hour=14) + f"\r{NOTE}".encode()) == "AE"

    results = {each["code"]["text"]: each for each in (await town.resources("Observation"))[0]}
    assert (results["K"]["status"], results["K"]["note"][0]) == ("unknown", {"text": OUTDATED_NOTE})
    assert (results["Na"]["status"], await town.search("Observation")) == ("final", ["K 6.1", "Na 140", "gap"])

    await town.start(**FEED, sender_encodings={"LAB": "windows-1252"})
    await town.town.settle()
    await town.settle()
    assert await town.search("Observation") == ["K 4.1", "Na 140"]
