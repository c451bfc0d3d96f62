"""A sender never repeats an answered message. The inbox carries each out once, and readers know what still waits."""

from random import Random
from unittest.mock import AsyncMock

import hl7
import pytest
from msgspec.structs import replace

from node.hospital.ehr.hl7 import inbox
from node.hospital.ehr.hl7 import parked as parked_messages
from node.hospital.ehr.hl7.inbox_queue import ROUTINE_BYTES_MAX, ROUTINE_MAX, InboxQueue
from node.hospital.ehr.hl7.inbox_store import InboxEntry, MessageFailure
from node.hospital.ehr.hl7.mllp import DisconnectError
from node.hospital.member.context import MemberContext
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.unclaimed import RegistrationOptOut
from node.hospital.vault.errors import VaultFullError
from node.settings.config import CONVERTED_MESSAGES, EhrSettings
from tests.support.clinical_files import ccd, encoded, hl7_message, oru
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.mock_ehr import SYSTEM
from tests.support.small_ledger import Actor
from tests.support.store_damage import damage_row
from tests.support.two_ehrs import in_region, two_ehrs

FEED = {"mllp": "127.0.0.1:2575", "mllp_store": (*CONVERTED_MESSAGES,), "mllp_ack": "received"}
POTASSIUM = ("K", 6.8, "F")
IDA = "9123||Holm^Ida||19800101"


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path, **FEED) as made:
        yield made


async def receive(town, message):
    ack = await town.north.ehr.admissions.handle_message(message)
    return str(hl7.parse(ack.decode()).segment("MSA")[1])


async def work(town):
    await town.town.settle()
    await town.settle()


async def send(town, *messages):
    assert {await receive(town, each) for each in messages} == {"AA"}
    await work(town)


def stored(town):
    return town.north.ehr.inbox.store.entries()


async def check_parked(town):
    for each in town.north.ehr.workers:
        each.rescan()
    await work(town)


async def test_a_message_that_has_left_the_inbox_is_a_gap_for_a_reader_who_lacks_its_block(town, monkeypatch):
    readers_height = town.chain.kept.head.height
    await send(town, oru(POTASSIUM))
    assert (await town.town.south.chart_gaps.find(PIA.key)).gaps == []

    async def stay_behind(context, height):
        return context.member == "north" or height <= readers_height

    monkeypatch.setattr(MemberContext, "catch_up", stay_behind)

    (gap,) = (await town.town.south.chart_gaps.find(PIA.key)).gaps
    assert (gap.member, gap.cause) == ("north", "copying")


async def test_a_hospital_with_a_feed_is_a_gap_while_it_is_silent_although_its_inbox_was_empty_before(town):
    south = town.town.south
    assert await town.search("Observation") == []
    assert await receive(town, oru(POTASSIUM)) == "AA"

    north = south.peers.nodes.pop("north")
    assert await town.town.search("Observation") == ([], ["source.unreachable"])

    south.peers.nodes["north"] = north
    assert await town.town.search("Observation") == ([], ["source.copying"])


async def test_a_received_message_is_a_gap_until_it_is_carried_out_also_after_a_restart(town):
    height = town.chain.kept.head.height
    assert [await receive(town, oru(POTASSIUM)) for _ in range(2)] == ["AA", "AA"]
    assert (town.chain.kept.head.height, len(stored(town))) == (height, 1)
    await town.start(**FEED)
    assert (await town.town.search("Observation"), await town.search("Condition")) == (([], ["source.copying"]), [])

    await work(town)

    assert (await town.search("Observation"), stored(town)) == (["K 6.8"], [])


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "code"), [("received", "AA"), ("committed", "AE")])
async def test_what_came_during_a_hold_arrives_after_the_desks_decision(town, mode, code):
    await town.start(**FEED | {"mllp_ack": mode})
    other = "4711||Sommer^Greta||19510209"
    await send(town, hl7_message("ADT^A08"), hl7_message("ADT^A08", "PV1|1|I", person=other))
    held = (oru(POTASSIUM, person=other), hl7_message("ADT^A08", "AL1|1|DA|^Heparin", person=other))
    assert {await receive(town, each) for each in held} == {code}
    await work(town)
    assert all(patient for patient, _ in await town.north.ehr.problems())

    (task,) = (await town.north.ehr.worklist.show_tasks()).tasks
    await town.north.ehr.worklist.decide_task(task.task, "same", "Eva")
    await work(town)

    assert (await town.search("Observation"), await town.search("AllergyIntolerance")) == (["K 6.8"], ["Heparin"])


@pytest.mark.slow
@pytest.mark.parametrize("leaves_gap", [True, False])
async def test_later_messages_pass_a_parked_one_which_the_operator_can_discard(town, leaves_gap):
    await send(town, hl7_message("ADT^A08"), oru(("Na", 120, "F"), person="4711||Holm^Ida||19800101"), oru(POTASSIUM))
    assert await town.search("Observation") == ["K 6.8", "gap"]

    assert await town.north.ehr.inbox.discard(stored(town)[0].id, leaves_gap=leaves_gap)

    assert (await town.search("Observation"), stored(town)) == (["K 6.8", *["gap"] * leaves_gap], [])


@pytest.mark.slow
@pytest.mark.parametrize(("decision", "found", "problems"), [("same", ["K 6.8"], 0), ("different", [], 1)])
async def test_the_desk_decides_about_a_result_with_another_name(town, decision, found, problems):
    await send(town, hl7_message("ADT^A08"), oru(POTASSIUM, person="4711||Sommer^Olympia||19510209"))
    source = town.north.ehr
    (task,) = (await source.worklist.show_tasks()).tasks
    assert (task.kind, task.first.name, task.second.name) == ("message", "Pia Sommer", "Olympia Sommer")

    await source.worklist.decide_task(task.task, decision, "Eva")
    await work(town)

    assert (await town.search("Observation"), len(await source.problems())) == (found, problems)
    assert source.index.store.load(f"{SYSTEM}|4711").person.name == "Pia Sommer"


@pytest.mark.slow
async def test_the_stay_of_another_person_leaves_neither_a_gap_nor_a_second_task(town):
    await send(town, hl7_message("ADT^A08"))
    await send(town, hl7_message("ADT^A01", f"PV1|1|I{'|' * 17}V1", person="4711||Holm^Ida||19800101"))
    (task,) = (await town.north.ehr.worklist.show_tasks()).tasks

    await town.north.ehr.worklist.decide_task(task.task, "different", "Eva")
    await work(town)

    assert (await town.resources("Encounter"), stored(town)) == (([], []), [])


@pytest.mark.slow
async def test_what_was_refused_for_a_wrong_setting_arrives_after_its_correction(town):
    assert await receive(town, oru(POTASSIUM, person="4711^^^KIS^MR||Sommer^Pia||19510209")) == "AE"

    await town.start(**FEED, mllp_authority="KIS")
    await work(town)

    assert await town.search("Observation") == ["K 6.8"]


@pytest.mark.slow
@pytest.mark.parametrize(("is_crowded", "found"), [(False, "K 6.8"), (True, "gap")])
async def test_a_result_waits_for_its_patients_chart_unless_it_expires(town, monkeypatch, is_crowded, found):
    monkeypatch.setattr(inbox, "MESSAGES_MAX", 1 if is_crowded else 10)
    await send(town, oru(POTASSIUM, person=IDA))
    for _ in range(2):
        await check_parked(town)
    await town.town.link(ida := Actor("ida"), "9123")
    town.town.grant(ida)
    await check_parked(town)

    assert (await town.search("Observation", ida.key), len(await town.town.problems())) == ([found], is_crowded)


@pytest.mark.slow
async def test_an_erasure_or_an_objection_removes_a_patients_messages(town):
    await send(town, oru(POTASSIUM, person=IDA), oru(POTASSIUM, person="9124||Berg^Una||19700202"))
    await check_parked(town)

    await town.north.patient_erasure.forget("names", b"", [f"{SYSTEM}|9123"])
    assert [each.mrns for each in stored(town)] == [(f"{SYSTEM}|9124",)]
    town.north.registrar.objections.add(RegistrationOptOut(f"{SYSTEM}|9124", ChangeAttribution(0, "desk", "")))
    await check_parked(town)

    assert (stored(town), await town.town.problems()) == ([], [])


def damage(town, table, message):
    damage_row(town.north.data_keys.store.place, f"{table}-{message.id.encode().hex()}")


async def test_a_message_after_a_restart_waits_for_those_before_it(town):
    for hour, value in enumerate((6.8, 6.1), 12):
        await receive(town, oru(("K", value, "P"), hour=hour))
    waiting = [*(await town.north.ehr.inbox.load()).entries]
    await town.start(**FEED)

    await receive(town, oru(("K", 4.2, "P"), hour=14))

    await town.start(**FEED)
    assert [*(await town.north.ehr.inbox.load()).entries][:-1] == waiting


@pytest.mark.smoke
async def test_a_restored_inbox_waits_until_the_node_knows_who_has_opted_out_since(town, monkeypatch):
    await receive(town, oru(POTASSIUM))
    await town.start(**FEED)

    with monkeypatch.context() as restored:
        restored.setattr(town.north.registrar, "lacks_tombstones", AsyncMock(return_value=True))
        assert not await town.north.ehr.inbox.do()
    assert [entry.failure for entry in stored(town)] == [None]

    assert await town.north.ehr.inbox.do()
    assert stored(town) == []


async def test_a_message_whose_entry_is_damaged_keeps_its_place_and_arrives(town):
    for hour, value in enumerate((6.8, 6.1, 4.2), 12):
        await receive(town, oru(("K", value, "P"), hour=hour))
    before = stored(town)
    damage(town, "inbox", before[1])

    await town.start(**FEED)

    assert [*(await town.north.ehr.inbox.load()).entries] == [each.id for each in before]
    await work(town)
    assert (await town.search("Observation"), town.north.ehr.inbox.outcomes["stored"]) == (["K 4.2"], 3)


async def test_a_damaged_message_is_a_gap_until_it_is_sent_again(town):
    await receive(town, oru(POTASSIUM))
    damage(town, "inboxmessage", *stored(town))
    await work(town)
    assert await town.search("Observation") == ["gap"]

    await send(town, oru(POTASSIUM))

    assert await town.search("Observation") == ["K 6.8"]


async def test_a_crowded_inbox_goes_through_its_parked_messages_without_the_usual_pause(town, monkeypatch):
    await send(town, *(oru(POTASSIUM, person=IDA, hour=each) for each in range(10, 14)))
    await check_parked(town)
    monkeypatch.setattr(inbox, "MESSAGES_MAX", 4)
    monkeypatch.setattr(parked_messages, "CHECKS_AT_ONCE", 1)
    monkeypatch.setattr(parked_messages, "CROWDED_RESCAN_S", 0)

    await check_parked(town)
    await work(town)

    assert len(stored(town)) == 2


@pytest.mark.parametrize("full", ["disk", "inbox"])
async def test_no_message_gets_aa_from_a_full_disk_or_inbox(town, monkeypatch, full):
    def fail(*_, **__):
        raise VaultFullError("no space left")

    await receive(town, oru(("Na", 140, "F")))
    receivers = [town.north.ehr.admissions]
    await town.start(**FEED | {"mllp_ack": "committed"})
    if full == "disk":
        monkeypatch.setattr("node.hospital.vault.store._commit", fail)
    else:
        monkeypatch.setattr(inbox, "MESSAGES_MAX", 1)

    assert await receive(town, oru(POTASSIUM)) == "AR"
    with pytest.raises(DisconnectError, match=full):
        await receivers[0].handle_message(oru(POTASSIUM))


@pytest.mark.slow
async def test_a_result_of_the_wrong_patient_is_withheld_as_soon_as_that_is_received(town):
    await send(town, oru(POTASSIUM, ("Na", 140, "F")))
    records = [await town.record_of("Observation", each) for each in ("K 6.8", "Na 140")]

    await receive(town, oru(("K", 6.8, "W"), sent="20260302080000"))
    assert [await town.can_read(each) for each in records] == [False, True]

    await town.town.settle()
    assert (await town.can_read(records[0]), stored(town)) == (False, [])


@pytest.mark.slow
async def test_a_protection_closes_a_chart_as_soon_as_it_is_received(town):
    await town.start(registers=True, **FEED)
    await send(town, oru(POTASSIUM, person=IDA))
    chart = await town.north.ehr.index.chart_of(f"{SYSTEM}|9123")
    await town.town.open_emergency(chart)
    (result,), _ = await town.resources("Observation", chart)

    await receive(town, hl7_message("ADT^A08", f"PD1{'|' * 12}Y", person=IDA))

    assert "record.not_released" in (await town.town.gateway.send("ito", "GET", f"/Observation/{result['id']}")).text


@pytest.mark.slow
async def test_an_adt_message_is_stored_only_if_it_says_something_new(town):
    said = [["Latex"], ["Latex"], [], ["Latex"], ["Latex", "Kiwi"], ["Latex"], ["Latex"]]
    counts = []
    for minute, allergies in enumerate(said):
        visit = (f"EVN||20260301080{minute}", f"PV1|1|I|Bed {minute}{'|' * 16}V1{'|' * 25}202603010700")
        await send(town, hl7_message("ADT^A08", *visit, *(f"AL1|1|DA|^{each}" for each in allergies)))
        counts.append(town.north.ehr.inbox.outcomes["stored"])

    assert counts == [1, 1, 1, 1, 2, 3, 3]


async def test_the_diagnosis_of_an_order_or_a_bill_is_no_gap(town):
    reflux = "DG1|1||K21.9^Reflux^I10"
    await send(town, hl7_message("ORM^O01", "ORC|NW|2", "OBR|1|2||Na", reflux), hl7_message("DFT^P03", reflux))

    assert (await town.search("Condition"), await town.town.problems()) == ([], [])


async def test_a_test_system_takes_messages_for_training(town):
    training = oru(POTASSIUM).replace(b"|P|", b"|T|", 1)
    assert await receive(town, training) == "AE"

    await town.start(mllp_test_messages=True, **FEED)

    assert await receive(town, training) == "AA"


@pytest.mark.slow
@pytest.mark.parametrize(("former", "national_id", "tasks"), [("900301", "900310", 0), ("777", "900301", 1)])
async def test_an_a47_corrects_the_national_identifier_that_it_names(tmp_path, former, national_id, tasks):
    async with two_ehrs(tmp_path) as region:
        north = region.north
        await north.admit("301", "Katherine Rau", national="900301")
        north.put_patient("301", "Katherine Rau", national="900310")

        assert await north.send("A47", north.pid("301"), f"MRG|{former}^^^&2.999.9&ISO^NI") == "AA"

        source = north.node.ehr
        assert source.index.store.load(f"{north.system}|301").person.national_id == national_id
        assert (await source.worklist.show_tasks()).total == tasks


# --- The order --------------------------------------------------------------------------------------------------------


def entry(serial, *mrns, kind="ORU", **more):
    usual = {"content": "", "received_ms": 0, "size_bytes": 1, "event": "", "control_id": ""}
    return InboxEntry(id=str(serial), serial=serial, kind=kind, mrns=mrns, **usual, **more)


def start_all(queue):
    started = []
    while found := queue.take_next():
        queue.start(found)
        started.append(found)
    return started


def test_an_admission_goes_before_other_patients_results_but_not_before_its_own():
    queue = InboxQueue()
    for serial in range(100):
        queue.put(entry(serial, f"N{serial}"))
    assert len(start_all(queue)) == ROUTINE_MAX

    queue.put(entry(100, "N99", kind="ADT"))
    queue.put(entry(101, "new", kind="ADT"))

    assert [each.serial for each in start_all(queue)] == [99, 101]


def test_fewer_large_results_run_at_once():
    queue = InboxQueue()
    for serial in range(10):
        queue.put(replace(entry(serial, f"N{serial}"), size_bytes=ROUTINE_BYTES_MAX // 4))

    assert len(start_all(queue)) == 4


@pytest.mark.seeds(20)
def test_each_message_runs_in_its_patients_order_whatever_fails(seed):
    random = Random(seed)
    queue = InboxQueue()
    running = []
    for now in range(2000):
        if now < 100:
            queue.put(
                entry(now, *random.sample("abcdef", random.choice((1, 1, 2))), kind=random.choice(("ADT", "ORU")))
            )
        if queue.parked and random.random() < 0.2:
            parked = queue.entries[min(queue.parked)]
            queue.put(entry(parked.serial, *parked.mrns))
        queue.end_pauses(now)
        for each in start_all(queue):
            rivals = [other for other in queue.of_mrns(each.mrns) if other != each and not other.is_parked]
            assert all(other.serial > each.serial and other not in running for other in rivals)
            running.append(each)
        if running:
            ended = running.pop(random.randrange(len(running)))
            if kind := random.choice(("", "", "transient", "refused")):
                queue.put(entry(ended.serial, *ended.mrns, failure=MessageFailure("", "", kind)), now + 5)
            else:
                queue.remove(ended)
            queue.finish(ended)

    assert (queue.entries, queue.size_bytes) == ({}, 0)


@in_region
async def test_each_message_is_in_exactly_one_count_also_after_a_restart(north):
    settings = {"source": EhrSettings(**FEED | {"mllp_ack": "committed"}), "patient_number_system": SYSTEM}
    north.start(**settings)
    foreign = b"MSH|^~\\&|LAB|N|CT|N|20260301||ORU^R01|7|P|2.5\rPID|1||9^^^ELSEWHERE"
    update = hl7_message("ADT^A31")
    for each in (update, update, oru(POTASSIUM), oru(POTASSIUM), hl7_message("SIU^S12"), foreign, foreign, b"noise"):
        await north.node.ehr.admissions.handle_message(each)

    status = await north.desk("/v1/source")
    assert status["messages"] == {"stored": 1, "repeated": 1, "ignored": 1}
    assert status["feed"]["outcomes"] == status["messages"] | {"event_only": 2, "resent": 1, "refused": 1}
    assert (status["feed"]["received"], status["inbox_waiting"], status["inbox_parked"]) == (8, 0, 1)

    north.start(**settings)
    (parked,) = (await north.node.ehr.inbox.load()).entries
    await north.node.ehr.inbox.discard(parked, leaves_gap=False)

    feed = (await north.desk("/v1/source"))["feed"]
    assert (feed["received"], feed["inbox_at_start"], feed["outcomes"]) == (0, 1, {"removed": 1})


@in_region
async def test_the_status_counts_the_letters_of_unknown_types_unless_the_hospital_has_labelled_them(north):
    settings = EhrSettings(**FEED | {"mllp_ack": "committed", "sensitive_tests": {"Z18": "PSY"}})
    north.start(source=settings, patient_number_system=SYSTEM)
    for number, kind in enumerate(("PC", "Z17", "Z17", "Z18", "")):
        letter = hl7_message("MDM^T02", f"TXA|1|{kind}", f"OBX|1|TX|||Letter {number}")
        await north.node.ehr.admissions.handle_message(letter)

    assert (await north.desk("/v1/source"))["feed"]["unknown_document_types"] == {"Z17": 2, "": 1}


@in_region
async def test_the_status_counts_the_confidentiality_codes_that_the_feed_has_left_out(north):
    north.start(source=EhrSettings(**FEED | {"mllp_ack": "committed"}), patient_number_system=SYSTEM)
    letters = (
        hl7_message("MDM^T02", f"TXA|1|CN{'|' * 16}{code}", f"OBX|1|TX|||Letter {number}")
        for number, code in enumerate(("SECRET", "secret", "RE", "PSY", ""))
    )
    result = hl7_message("ORU^R01", f"ORC|RE{'|' * 27}VIP", "OBR|1||L1|K^Potassium", "OBX|1|NM|K^Potassium||4.1")
    for message in (*letters, result):
        await north.node.ehr.admissions.handle_message(message)

    assert (await north.desk("/v1/source"))["unknown_record_labels"] == {"SECRET": 2, "VIP": 1}


@in_region
async def test_the_status_counts_the_messages_whose_ccda_stays_text(north):
    north.start(source=EhrSettings(**FEED | {"mllp_ack": "committed"}), patient_number_system=SYSTEM)
    for file in (ccd(), ccd(), b"<html>Dear colleague</html>"):
        letter = hl7_message("MDM^T02", "TXA|1|DS", f"OBX|1|ED|||^text^xml^Base64^{encoded(file)}")
        await north.node.ehr.admissions.handle_message(letter)

    feed = (await north.desk("/v1/source"))["feed"]
    assert (feed["outcomes"]["stored"], feed["ccda_not_converted"]) == (2, 1)
