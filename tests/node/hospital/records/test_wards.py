"""Pia hides her mental health. A ward's label covers her time on that ward, and never what came before."""

import json
from itertools import pairwise

import pytest

from node.hospital.records.corrections.misfiled import IngestMistakeReviewer
from node.hospital.records.store.derivation_table import iter_chart_versions
from tests.support.clinical_files import hl7_message
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA

CARDIOLOGY, PSYCHIATRY = {3: "W3", 10: "CAR"}, {3: "4N", 10: "PSY"}
INFARCTION = "DG1|1||I21.4^Infarction^I10"


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path) as made:
        made.exclude(tags=await made.north.label_tags.for_record(PIA.key, ("PSY",)))
        yield made


def at(hour, zone="+0100"):
    return f"202603{1 + hour // 24:02}{hour % 24:02}0000{zone}"


def visit(fields=()):
    stated = {1: "1", 2: "I", 19: "V1"} | dict(fields)
    return "|".join(["PV1", *(stated.get(number, "") for number in range(1, 46))])


def adt(event, hour, ward, *segments, zone="+0100"):
    stay = visit(ward | {44: at(0, zone)} | ({45: at(hour, zone)} if event == "A03" else {}))
    return hl7_message(f"ADT^{event}", f"EVN||{at(hour, zone)}", stay, *segments, sent=at(hour, zone))


def result(name, hour, *, sent=None, ward=(), zone="+0100"):
    order = f"OBR|1||L{name}|{name}|||{at(hour, zone)}"
    line = f"OBX|1|ST|{name}^{name}||high||||||F"
    return hl7_message("ORU^R01", visit(ward), order, line, sent=at(sent or hour, zone))


def prescription(name, hour):
    order = f"ORC|NW|P{name}|||||||{at(hour)}"
    return hl7_message("RDE^O11", visit(), order, f"RXE||^{name}|1||tablet", sent=at(hour))


def letter(title, hour, *, sent=None, text="She is calmer now."):
    header = f"TXA|1|{title}^{title}|TX|{at(hour)}||||||||{title}|||||AU"
    return hl7_message("MDM^T02", visit(), header, f"OBX|1|TX|||{text}||||||F", sent=at(sent or hour))


def observation(name, hour):
    encounter = {"type": "Encounter", "identifier": {"value": "V1"}}
    time = {"effectiveDateTime": f"2026-03-{1 + hour // 24:02}T{hour % 24:02}:00:00+01:00"} if hour else {}
    resource = {"resourceType": "Observation", "status": "final", "code": {"text": name}, "encounter": encounter}
    return json.dumps(resource | time).encode()


async def ingest(town, *contents):
    for each in contents:
        await town.ingest(each)


async def review(town):
    found = await IngestMistakeReviewer(town.north.ingest_components).find(PIA.key)
    return [(each.kind, each.labels) for each in found]


async def letters(town):
    found, _ = await town.resources("DocumentReference")
    return sorted(each["type"]["text"] for each in found if "text" in each.get("type", ()))


async def test_a_discharge_from_psychiatry_hides_that_ward_and_not_the_heart_attack_before_it(town):
    await ingest(town, adt("A01", 0, CARDIOLOGY, INFARCTION), result("Troponin", 1), prescription("Ticagrelor", 2))
    await ingest(town, letter("Angiography", 3), adt("A02", 10, PSYCHIATRY), result("TSH", 11), letter("Progress", 12))
    assert (await town.search("Observation"), await letters(town)) == (["Troponin"], ["Angiography"])

    await ingest(town, adt("A03", 20, PSYCHIATRY, f"{INFARCTION}|||F", "AL1|1|DA|^Heparin"), letter("Discharge", 21))

    assert (await town.search("Observation"), await letters(town)) == (["Troponin"], ["Angiography"])
    assert await town.search("MedicationRequest") == ["Ticagrelor"]
    assert (await town.search("Condition"), await town.search("AllergyIntolerance")) == (["Infarction"], ["Heparin"])
    assert ((await town.resources("Encounter"))[0], await review(town)) == ([], [])


@pytest.mark.parametrize("zone", ["+0100", ""])
async def test_a_ward_covers_no_result_of_the_days_before_and_after_it_whenever_that_is_sent(town, zone):
    await ingest(town, adt("A01", 0, CARDIOLOGY, zone=zone), adt("A02", 30, PSYCHIATRY, zone=zone))
    await ingest(town, result("Culture", 5, sent=31, ward=PSYCHIATRY, zone=zone), adt("A02", 50, CARDIOLOGY, zone=zone))
    await ingest(town, result("TSH", 32, sent=80, zone=zone), result("Sodium", 81, zone=zone), letter("Discharge", 90))

    assert (await town.search("Observation"), await letters(town)) == (["Culture", "Sodium"], [])


async def test_a_medicine_that_only_its_ward_labels_is_withheld_with_a_gap(town):
    await ingest(town, adt("A01", 0, CARDIOLOGY), prescription("Ticagrelor", 1), adt("A02", 10, PSYCHIATRY))
    await town.ingest(prescription("Sertraline", 11))
    assert await town.search("MedicationRequest") == ["Ticagrelor"]

    await town.ingest(prescription("Warfarin", 12))

    assert await town.search("MedicationRequest") == ["Ticagrelor", "gap"]


async def test_a_patient_who_hides_nothing_shares_all_of_a_psychiatric_stay(tmp_path):
    async with converting_town(tmp_path) as town:
        await ingest(town, adt("A01", 0, PSYCHIATRY), prescription("Warfarin", 1), result("TSH", 2))

        assert await town.search("MedicationRequest") == ["Warfarin"]
        assert await town.search("Observation") == ["TSH"]


@pytest.mark.parametrize(
    "later",
    [adt("A08", 5, {}), adt("A08", 5, {3: "4N"}), adt("A02", 5, {3: "4S"})],
    ids=["no ward", "no service", "another bed"],
)
async def test_a_message_that_does_not_repeat_the_service_ends_no_label(town, later):
    await ingest(town, adt("A01", 0, PSYCHIATRY), later, result("TSH", 6))

    assert await town.search("Observation") == []


async def test_a_transfer_that_is_reported_late_covers_what_was_sent_meanwhile(town):
    await ingest(town, adt("A01", 0, CARDIOLOGY), result("Troponin", 1), result("TSH", 11), letter("Progress", 12))
    await town.ingest(adt("A02", 10, PSYCHIATRY))

    assert (await town.search("Observation"), await letters(town)) == (["Troponin"], [])


async def test_a_transfer_that_is_reported_late_withholds_a_medicine_with_a_gap(town):
    await ingest(town, adt("A01", 0, CARDIOLOGY), prescription("Ticagrelor", 2), prescription("Warfarin", 13))
    await town.ingest(adt("A02", 10, PSYCHIATRY))

    assert await town.search("MedicationRequest") == ["Ticagrelor", "gap"]


async def test_a_ward_that_only_the_discharge_reveals_covers_the_time_since_the_last_report(town):
    await ingest(town, adt("A01", 0, CARDIOLOGY), result("TSH", 11), adt("A03", 20, PSYCHIATRY))
    await town.settle()

    assert await town.search("Observation") == []
    assert await review(town) == [("ward", ("PSY",))]


async def test_fhir_records_of_the_stay_get_its_label_by_their_time_or_if_they_have_none(town):
    await ingest(town, adt("A01", 0, CARDIOLOGY), observation("Troponin", 1), adt("A02", 30, PSYCHIATRY))
    await ingest(town, observation("Culture", 29), observation("TSH", 31), observation("Weight", None))

    assert await town.search("Observation") == ["Culture", "Troponin"]

    await town.ingest(adt("A03", 60, PSYCHIATRY))

    assert "Troponin" in await town.search("Observation")


async def test_converting_again_changes_no_label(town):
    await ingest(town, adt("A01", 0, CARDIOLOGY), result("Troponin", 1), adt("A02", 10, PSYCHIATRY))
    both = result("TSH", 11) + b"AL1|1|DA|^Heparin\r"
    original = await town.ingest(both)

    assert await town.north.conversions.convert(original, again=True)
    await town.settle()

    assert (await town.search("Observation"), await town.search("AllergyIntolerance")) == (["Troponin"], ["Heparin"])


@pytest.mark.parametrize("start", [{}, {44: at(0)}], ids=["bare", "with the admission's time"])
async def test_the_feed_stores_a_transfer_only_if_it_changes_the_topics_of_the_ward(tmp_path, start):
    async with converting_town(tmp_path, mllp="127.0.0.1:2575", mllp_store=("ADT",)) as town:
        wards = (CARDIOLOGY, {3: "W4", 10: "CAR"}, PSYCHIATRY, {3: "4S", 10: "PSY"}, CARDIOLOGY)
        counts = []
        for hour, ward in enumerate(wards):
            message = hl7_message("ADT^A02", f"EVN||{at(hour)}", visit(ward | start), sent=at(hour))
            assert b"MSA|AA" in await town.north.ehr.admissions.handle_message(message)
            await town.settle()
            counts.append(len([*iter_chart_versions(town.chain.kept.state, PIA.key)]))

        assert [later > earlier for earlier, later in pairwise(counts)] == [False, True, False, True]


@pytest.mark.parametrize(("of_ward", "of_laboratory"), [("-0500", ""), ("+0900", ""), ("", "-0500"), ("", "+0900")])
async def test_a_ward_covers_the_same_hours_if_only_one_sender_states_its_zone(town, of_ward, of_laboratory):
    await ingest(town, adt("A01", 0, CARDIOLOGY, zone=of_ward), result("Troponin", 9, zone=of_laboratory))
    await ingest(town, adt("A02", 10, PSYCHIATRY, zone=of_ward), result("TSH", 11, zone=of_laboratory))

    assert await town.search("Observation") == ["Troponin"]


async def test_a_ward_that_is_reported_in_utc_covers_the_hours_that_a_clock_without_a_zone_may_mean(town):
    await ingest(town, adt("A01", 0, CARDIOLOGY, zone="+0000"), result("Troponin", 9, zone=""))
    await ingest(town, adt("A02", 40, PSYCHIATRY, zone="+0000"), result("TSH", 36, zone=""))

    assert await town.search("Observation") == ["Troponin"]


async def test_a_result_that_names_the_ward_has_its_label_although_no_return_was_reported(town):
    await ingest(town, adt("A01", 0, PSYCHIATRY), adt("A02", 10, CARDIOLOGY), result("Troponin", 11))
    await town.ingest(result("TSH", 30, ward=PSYCHIATRY))

    assert await town.search("Observation") == ["Troponin"]


async def test_an_earlier_letter_gets_the_label_if_it_is_rewritten_on_the_ward_but_not_if_it_is_signed(town):
    drafts = [letter(title, 3).replace(b"|AU", b"|PA") for title in ("Angiography", "Discharge")]
    await ingest(town, adt("A01", 0, CARDIOLOGY), *drafts, adt("A02", 10, PSYCHIATRY))
    await ingest(town, letter("Angiography", 3, sent=11), letter("Discharge", 3, sent=20, text="She hears voices."))

    assert {*await letters(town)} == {"Angiography"}


async def test_the_feed_stores_a_cancelled_transfer_without_the_times_of_the_stay(tmp_path):
    async with converting_town(tmp_path, mllp="127.0.0.1:2575", mllp_store=("ADT",)) as town:
        town.exclude(tags=await town.north.label_tags.for_record(PIA.key, ("PSY",)))
        for hour, (event, ward) in enumerate((("A01", PSYCHIATRY), ("A02", CARDIOLOGY), ("A12", PSYCHIATRY))):
            message = hl7_message(f"ADT^{event}", f"EVN||{at(hour)}", visit(ward), sent=at(hour))
            assert b"MSA|AA" in await town.north.ehr.admissions.handle_message(message)
            await town.settle()
        await town.ingest(result("TSH", 5))

        assert await town.search("Observation") == []
