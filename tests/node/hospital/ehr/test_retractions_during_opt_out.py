"""An opt-out stops additions, but what the sender takes back meanwhile is not served afterwards."""

import re
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from caretrace.protocol.consent import Grant, Revoke
from caretrace.protocol.transaction import derived_id
from node.formats.conversion import hl7_messages
from node.formats.conversion.retractions import OUTDATED_NOTE
from node.hospital.records.derivation import retractor
from node.hospital.records.derivation.converter import RecordConverter
from node.hospital.records.store.derivation_table import iter_chart_versions
from node.hospital.vault.errors import BlobDamagedError
from node.settings.config import CONVERTED_MESSAGES
from tests.support.clinical_files import ccd, hl7_message, oru
from tests.support.converting_town import converting_town
from tests.support.mock_ehr import SYSTEM
from tests.support.provisions import provision
from tests.support.small_ledger import Actor

FEED = {"mllp": "127.0.0.1:2575", "mllp_store": (*CONVERTED_MESSAGES,), "registers": True}
IDA = "9123||Holm^Ida||19800101"
MRN = f"{SYSTEM}|9123"
LETTER = f"TXA|1|DS^Letter{'|' * 10}D1"
STAY = f"PV1|1|I{'|' * 17}V0"
early = partial(hl7_message, person=IDA)
late = partial(hl7_message, person=IDA, sent="20260302080000")

BEFORE = [
    early("ADT^A01", "PV1|1|I", "IAM|1|DA|^Latex|MI", "IAM|2|DA|^Kiwi"),
    oru(("K", 6.8, "F"), ("Na", 120, "F"), ("Ca", 3.1, "F"), ("Mg", 0.9, "F"), ("Cl", 99, "P"), person=IDA),
    early("RDE^O11", "ORC|NW|1", "RXE||^Warfarin|5||mg", "ORC|NW|2", "RXE||^Ramipril|5||mg"),
    early("RDE^O11", "ORC|NW|3", "RXE||^Digoxin|1||mg", "ORC|NW|4", "RXE||^Lithium|400||mg"),
    early("RDE^O11", "ORC|NW|5", "RXE||^Aspirin|75||mg", "ORC|NW|6", "RXE||^Insulin|8||U"),
    early("ADT^A01", STAY),
    early("RDE^O11", STAY, "ORC|NW|7", "RXE||^Heparin|5000||U"),
    early("MDM^T02", LETTER, "OBX|1|TX|T||Dear colleague"),
]
NOT_CONVERTED_YET = early("RDE^O11", "ORC|NW|8", "RXE||^Apixaban|5||mg")
DURING = [
    late("RDE^O11", "ORC|DC|8"),
    late("ADT^A60", "IAM|1|DA|^Latex|SV|Secret", "IAM|2|DA|^Kiwi|||D"),
    oru(("K", 6.8, "W"), ("Na", 120, "D"), ("Ca", 2.3, "C"), ("Cl", 99, "F"), ("Fe", 9, "F"), hour=14, person=IDA),
    late("RDE^O11", f"ORC|DC|1{'|' * 14}^Secret", "ORC|HD|2"),
    late("RDE^O11", f"ORC|DC|3{'|' * 14}^Secret", "RXE||^Digoxin|1||mg", "ORC|XO|4", "RXE||^Lithium|800||mg||^Secret"),
    late("RDE^O11", "ORC|XO|5", "RXE||^Clopidogrel|75||mg"),
    late("MDM^T11", LETTER),
    late("ADT^A03", STAY),
]
# After the opt-out, and after its messages were sent again.
SHOWN = {
    "Latex": ("outdated", ""),
    "Kiwi": (None, None),
    "K": (None, None),
    "Na": (None, None),
    "Ca": ("3.1 unknown outdated", "2.3 corrected"),
    "Mg": ("0.9 final", "0.9 final"),
    "Cl": ("99 preliminary", "99 final"),
    "Fe": (None, "9 final"),
    "Warfarin": ("stopped", "stopped"),
    "Ramipril": ("on-hold", "on-hold"),
    "Digoxin": ("stopped", "stopped"),
    "Lithium": ("unknown outdated", "active"),
    "Aspirin": ("unknown outdated", "stopped outdated"),
    "Clopidogrel": (None, "active"),
    "Heparin": ("unknown", "unknown"),
    "Apixaban": ("stopped", "stopped"),
    "Insulin": ("active", "active"),
}


async def send(town, messages):
    for each in messages:
        assert b"MSA|AA" in await town.north.ehr.admissions.handle_message(each)
        await town.settle()


async def set_opt_out(town, *, is_withdrawn):
    await town.north.patient_erasure.record_objection([MRN], "desk", is_withdrawn=is_withdrawn)
    await town.town.settle()


async def read_chart(town, chart):
    """The facts, and whether a search has a gap."""
    found = [await town.resources(each, chart) for each in ("AllergyIntolerance", "Observation", "MedicationRequest")]
    return [each for matches, _ in found for each in matches], any(gaps for _, gaps in found)


def describe(resources):
    shown = dict.fromkeys(SHOWN)
    for each in resources:
        name = (each.get("code") or each["medicationCodeableConcept"])["text"]
        parts = (
            each.get("valueQuantity", {}).get("value"),
            each.get("status"),
            OUTDATED_NOTE in str(each) and "outdated",
        )
        shown[name] = " ".join(str(part) for part in parts if part)
    return shown


@pytest.mark.slow
async def test_retractions_apply_without_their_values_and_outlast_a_restart_and_a_new_conversion(tmp_path):
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, BEFORE)
        await town.town.settle()
        chart = await town.north.ehr.index.chart_of(MRN)
        documents, _ = await town.resources("DocumentReference", chart)
        (letter,) = (each for each in documents if each.get("type", {}).get("text") == "Letter")

        await town.north.ehr.admissions.handle_message(NOT_CONVERTED_YET)
        await set_opt_out(town, is_withdrawn=False)
        await send(town, DURING)
        await set_opt_out(town, is_withdrawn=True)
        await send(town, [late("ADT^A01", STAY.replace("V0", "V1"))])
        await town.start(**FEED)
        for version in [*iter_chart_versions(town.chain.kept.state, chart)]:
            await RecordConverter(town.north.ingest_components).convert(version, again=True)

        facts, has_gap = await read_chart(town, chart)
        assert (describe(facts), has_gap) == ({name: each[0] for name, each in SHOWN.items()}, True)
        assert "Secret" not in str(facts)
        assert "record.misfiled" in (await town.town.gateway.send("ito", "GET", f"/Binary/{letter['id']}")).text

        await send(town, DURING)

        facts, has_gap = await read_chart(town, chart)
        assert (describe(facts), has_gap) == ({name: each[1] for name, each in SHOWN.items()}, False)


@pytest.mark.slow
async def test_a_withheld_correction_also_marks_the_texts_that_stand_apart_from_their_facts(tmp_path):
    before = ("IAM|1||^Latex||HIV rash", "IAM|2||^Kiwi", "IAM|3||^Egg||HIV rash")
    during = ("IAM|1||^Latex||Rash", "IAM|2||^Kiwi", "NTE|1||Worse with HIV", "IAM|3||^Egg||HIV rash")
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [early("ADT^A01", STAY, *before), oru(("K", 6.8, "F||||||^HIV bench"), person=IDA)])
        await town.town.settle()
        chart = await town.north.ehr.index.chart_of(MRN)

        async def titles():
            documents, _ = await town.resources("DocumentReference", chart, {"status": "current"})
            return {each["type"]["text"] for each in documents if "also-sent" in str(each.get("category"))}

        corrections = [late("ADT^A60", *during), oru(("K", 4.1, "C"), hour=14, person=IDA)]
        await set_opt_out(town, is_withdrawn=False)
        await send(town, corrections)
        await set_opt_out(town, is_withdrawn=True)
        await send(town, [late("ADT^A01", STAY.replace("V0", "V1"))])

        outdated = {f"{OUTDATED_NOTE} Also sent with {name}" for name in ("K", "Latex")}
        assert await titles() == {"Also sent with Egg", *outdated}
        assert describe((await read_chart(town, chart))[0])["Kiwi"] == "outdated"

        await send(town, corrections)

        assert await titles() == {"Also sent with Egg", "Also sent with Kiwi"}


def procedure(text, day, action=""):
    return f"PR1|1||99999^{text}||202602{day}{'|' * 15}{action}"


@pytest.mark.slow
async def test_the_deletion_of_a_procedure_without_text_leaves_one_with_the_same_free_text_code(tmp_path):
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [early("ADT^A01", STAY, procedure("", 26), procedure("Stent", 26))])
        chart = await town.north.ehr.index.chart_of(MRN)
        await set_opt_out(town, is_withdrawn=False)

        await send(town, [late("ADT^A08", STAY, procedure("", 26, "D"))])

        await set_opt_out(town, is_withdrawn=True)
        await send(town, [late("ADT^A01", STAY.replace("V0", "V1"))])
        found, _ = await town.resources("Procedure", chart)
        assert [each["code"]["text"] for each in found if each["status"] != "entered-in-error"] == ["Stent"]


@pytest.mark.slow
async def test_a_free_text_procedure_of_an_earlier_release_is_retracted_and_stays_so(tmp_path, monkeypatch):
    # Those of one day had one key, and so were named by their contents.
    stored = [procedure(text, day) for day in (23, 24, 25) for text in ("", f"Drain {day}")]
    stored += (procedure("Biopsy", 26), procedure("Stent", 27), procedure("Graft", 28))
    deleted_at_once = (procedure("", 23, "D"), procedure("Drain 23", 23, "D"))
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(hl7_messages, "_FREE_TEXT_CODE", re.compile("no code"))
            await send(town, [early("ADT^A01", STAY, *stored)])
            await set_opt_out(town, is_withdrawn=False)
            await send(town, [late("ADT^A08", STAY, procedure("Biopsy", 26, "D"), *deleted_at_once)])
        chart = await town.north.ehr.index.chart_of(MRN)

        await send(town, [late("ADT^A08", STAY, procedure("Stent", 27, "D"), procedure("Suture", 28, "D"))])
        await send(town, [late("ADT^A08", STAY, procedure("", 24, "D"), procedure("Drain 25", 25, "D"))])
        await set_opt_out(town, is_withdrawn=True)
        await send(town, [late("ADT^A01", STAY.replace("V0", "V1"))])
        await send(town, [late("ADT^A08", STAY, procedure("Graft", 28), procedure("", 28))])
        for version in [*iter_chart_versions(town.chain.kept.state, chart)]:
            await RecordConverter(town.north.ingest_components).convert(version, again=True)

        found, _ = await town.resources("Procedure", chart)
        current = [each for each in found if each["status"] != "entered-in-error"]
        days_and_texts = sorted((each["performedDateTime"][-2:], each["code"]["text"]) for each in current)
        assert days_and_texts == [("24", "Drain 24"), ("25", "99999"), ("28", "99999"), ("28", "Graft")]


@pytest.mark.slow
async def test_a_hospital_that_may_add_no_more_records_still_retracts_its_own(tmp_path):
    async with converting_town(tmp_path, **FEED) as town:
        town.chain.register(ida := Actor("ida"), "south")
        await town.north.mrn_index.link(ida.key, [MRN])

        def grant(member, action):
            root = provision("permit", members=(member,), actions=(action,), purposes=("TREAT",))
            return derived_id(town.chain.do("consent.grant", Grant(root, None), [ida], "south").id)

        grant("south", "read")
        adding = grant("north", "correct")
        await send(town, BEFORE[1:3])
        assert town.chain.do("consent.revoke", Revoke(adding), [ida], "south").code == "ok"

        await send(town, DURING[2:4])

        shown = describe((await read_chart(town, ida.key))[0])
        assert [shown[each] for each in ("K", "Fe", "Ca", "Warfarin")] == [
            None,
            None,
            "3.1 unknown outdated",
            "stopped",
        ]


@pytest.mark.slow
async def test_what_is_taken_back_under_the_surviving_mrn_also_changes_the_merged_chart(tmp_path):
    survivor = "9124||Holm^Ida||19800101"
    afterwards = partial(late, person=survivor)
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [*BEFORE[:3], afterwards("ADT^A01", "PV1|1|I"), afterwards("ADT^A40", "MRG|9123")])
        await town.town.settle()
        retired = await town.north.ehr.index.chart_of(MRN)
        changed = (("K", 6.8, "W"), ("Na", 120, "D"), ("Ca", 2.3, "C"), ("Mg", 0.9, "F"))

        await send(
            town,
            [oru(*changed, hour=14, person=survivor), afterwards("RDE^O11", "AL1|1|DA|^Latex|SV", "ORC|DC|1")],
        )

        resources, _ = await read_chart(town, retired)
        shown = sorted(pair for each in resources for pair in describe([each]).items() if pair[1] is not None)
        assert shown == [
            ("Ca", "2.3 corrected"),
            ("Ca", "3.1 unknown outdated"),
            ("Cl", "99 preliminary"),
            ("Kiwi", ""),
            ("Latex", ""),
            ("Latex", "outdated"),
            ("Mg", "0.9 final"),
            ("Mg", "0.9 final"),
            ("Ramipril", "active"),
            ("Warfarin", "stopped"),
        ]


SURVIVOR = "9124||Holm^Ida||19800101"
under_survivor = partial(late, person=SURVIVOR)
ADMISSION = under_survivor("ADT^A01", "PV1|1|I")
MERGE = under_survivor("ADT^A40", "MRG|9123")


async def facts_of_both(town):
    await town.town.settle()
    resources, _ = await read_chart(town, await town.north.ehr.index.chart_of(MRN))
    return sorted(f"{name} {text}" for each in resources for name, text in describe([each]).items() if text)


@pytest.mark.slow
async def test_a_result_that_the_laboratory_moves_to_the_surviving_mrn_stays(tmp_path):
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], oru(("K", 6.8, "F"), person=IDA), ADMISSION, MERGE])

        await send(town, [oru(("K", 6.8, "F"), person=SURVIVOR), oru(("K", 6.8, "D"), hour=14, person=IDA)])

        assert await facts_of_both(town) == ["K 6.8 final"]


@pytest.mark.slow
async def test_a_later_report_restores_a_result_that_was_withdrawn_during_a_wrong_merge(tmp_path):
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], oru(("K", 6.8, "F"), person=IDA), ADMISSION, MERGE])
        await send(town, [oru(("K", 6.8, "W"), hour=14, person=SURVIVOR)])
        await send(town, [under_survivor("ADT^A37", f"PID|2||{IDA}", sent="20260302090000")])
        await send(town, [late("ADT^A01", STAY, sent="20260302100000")])
        assert await facts_of_both(town) == []

        await send(town, [oru(("K", 6.8, "F"), hour=15, person=IDA)])

        assert await facts_of_both(town) == ["K 6.8 final"]


@pytest.mark.slow
async def test_a_stop_spares_the_merged_charts_other_medicine_with_the_same_order_number(tmp_path):
    own = early("RDE^O11", "ORC|NW|1", "RXE||^Insulin|8||U", "ORC|NW|2", "RXE||^Ramipril|5||mg", person=SURVIVOR)
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], BEFORE[2], ADMISSION, own, MERGE])

        await send(town, [under_survivor("RDE^O11", "ORC|DC|1", "ORC|DC|2")])

        stopped = ["Insulin stopped", "Ramipril stopped", "Ramipril stopped"]
        assert await facts_of_both(town) == [*stopped, "Warfarin active"]


@pytest.mark.slow
async def test_a_stop_spares_that_medicine_also_while_the_survivors_order_awaits_its_conversion(tmp_path):
    own = early("RDE^O11", "ORC|NW|1", "RXE||^Insulin|8||U", person=SURVIVOR)
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], BEFORE[2], ADMISSION, MERGE])

        with patch.object(town.north.conversions, "work_for", return_value=[]):
            await send(town, [own, under_survivor("RDE^O11", "ORC|DC|1")])

        assert await facts_of_both(town) == ["Insulin stopped", "Ramipril active", "Warfarin active"]


@pytest.mark.slow
async def test_a_resend_takes_back_what_its_message_missed_before_the_merge(tmp_path):
    changes = [oru(("K", 5.0, "C"), hour=14, person=SURVIVOR), under_survivor("RDE^O11", "ORC|DC|1")]
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], oru(("K", 6.8, "F"), person=IDA), BEFORE[2], ADMISSION, *changes, MERGE])
        assert await facts_of_both(town) == ["K 5.0 corrected", "K 6.8 final", "Ramipril active", "Warfarin active"]

        await send(town, changes)

        shown = ["K 5.0 corrected", "K 6.8 unknown outdated", "Ramipril active", "Warfarin stopped"]
        assert await facts_of_both(town) == shown


async def add_file(town, mrn, content):
    chart = await town.north.ehr.index.chart_of(f"{SYSTEM}|{mrn}")
    return await town.ingest(content, patient=SimpleNamespace(key=chart))


@pytest.mark.slow
async def test_an_imported_file_takes_back_what_the_retired_chart_states(tmp_path):
    changes = oru(("K", 5.0, "C"), hour=14, person=SURVIVOR) + under_survivor("RDE^O11", "ORC|DC|1")
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], oru(("K", 6.8, "F"), person=IDA), BEFORE[2], ADMISSION, MERGE])

        await add_file(town, "9124", changes)

        shown = ["K 5.0 corrected", "K 6.8 unknown outdated", "Ramipril active", "Warfarin stopped"]
        assert await facts_of_both(town) == shown


@pytest.mark.slow
@pytest.mark.parametrize("merge_comes", ["last", "first"])
async def test_a_repeated_job_does_not_withdraw_what_was_filed_again_under_the_retired_mrn(tmp_path, merge_comes):
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], ADMISSION, *[MERGE] * (merge_comes == "first")])
        wrong = await add_file(town, "9124", oru(("K", 6.8, "W"), person=SURVIVOR))
        await send(town, [oru(("K", 6.8, "F"), person=IDA, sent="20260301130000"), *[MERGE] * (merge_comes == "last")])

        town.north.conversions.enqueue(wrong)
        await town.settle()

        assert await facts_of_both(town) == ["K 6.8 final"]


@pytest.mark.slow
async def test_a_file_from_before_the_merge_takes_nothing_back_when_its_job_runs_again(tmp_path):
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], BEFORE[2], ADMISSION])
        stop = await add_file(town, "9124", under_survivor("RDE^O11", "ORC|DC|1"))
        await send(town, [MERGE])

        town.north.conversions.enqueue(stop)
        await town.settle()

        assert await facts_of_both(town) == ["Ramipril active", "Warfarin active"]


@pytest.mark.slow
@pytest.mark.parametrize(("file_comes", "status"), [("before", "active"), ("after", "stopped")])
async def test_a_file_reaches_a_chart_through_a_third_one_only_after_both_merges(tmp_path, file_comes, status):
    under_last = partial(late, person="9125||Holm^Ida||19800101")
    last_merge = [under_last("ADT^A40", "MRG|9124")]
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], BEFORE[2], ADMISSION, MERGE, under_last("ADT^A01", "PV1|1|I")])
        await send(town, last_merge * (file_comes == "after"))
        stop = await add_file(town, "9125", under_last("RDE^O11", "ORC|DC|1"))
        await send(town, last_merge * (file_comes == "before"))

        town.north.conversions.enqueue(stop)
        await town.settle()

        assert await facts_of_both(town) == ["Ramipril active", f"Warfarin {status}"]


@pytest.mark.slow
async def test_an_imported_stop_waits_while_the_retired_charts_prescription_is_damaged(tmp_path):
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], BEFORE[2], ADMISSION, MERGE])
        with patch.object(retractor, "convert_cda_or_hl7v2", side_effect=BlobDamagedError("a bad sector")):
            stop = await add_file(town, "9124", under_survivor("RDE^O11", "ORC|DC|1"))
        assert stop in town.north.conversions.pending

        town.north.conversions.enqueue(stop)
        await town.settle()

        assert await facts_of_both(town) == ["Ramipril active", "Warfarin stopped"]


def summary(mrn, day, **results):
    entries = (
        f'<observation><id root="2.999.8" extension="{test}"/><code displayName="{test}" code="{test}"/>'
        f'<statusCode code="completed"/><value xsi:type="PQ" value="{value}" unit="mmol/L"/></observation>'
        for test, value in results.items()
    )
    panel = "".join(f"<component>{each}</component>" for each in entries)
    return ccd(("30954-2", f"<organizer>{panel}</organizer>"), own_id=day, day=day).replace(b"4711", mrn.encode())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("day", "retired"),
    [("20260302", "K 6.8 unknown outdated"), ("20260301", "K 6.8 final"), ("20260228", "K 6.8 final")],
)
async def test_only_a_later_summary_makes_the_retired_charts_changed_entry_outdated(tmp_path, day, retired):
    async with converting_town(tmp_path, **FEED) as town, town.reading_at_north():
        town.town.vote_for_treatments()
        await send(town, [BEFORE[0], ADMISSION])
        await add_file(town, "9123", summary("9123", "20260301", K=6.8, Na=140))
        await send(town, [MERGE])

        await add_file(town, "9124", summary("9124", day, K=5.1, Na=140))

        assert await facts_of_both(town) == ["K 5.1 final", retired, "Na 140 final", "Na 140 final"]


@pytest.mark.slow
async def test_messages_after_a_merge_do_not_each_walk_through_the_other_chart(tmp_path, monkeypatch):
    walked = []

    def counting(state, chart):
        for version in iter_chart_versions(state, chart):
            walked.append(chart)
            yield version

    async with converting_town(tmp_path, **FEED) as town:
        await send(town, [*BEFORE[:3], ADMISSION, MERGE, under_survivor("RDE^O11", "ORC|DC|8")])
        monkeypatch.setattr(retractor, "iter_chart_versions", counting)

        await send(town, [under_survivor("RDE^O11", "ORC|DC|9")])

        assert walked.count(await town.north.ehr.index.chart_of(MRN)) <= 2
