"""A person's correction of a converted fact stands until its sender states another value."""

import json
from base64 import b64decode
from unittest.mock import patch

import pytest

from caretrace.protocol.ids import IdKind
from node.formats.analysis.identity_keys import NO_IDENTITY_KEYS
from node.formats.fhir.elements import values_at
from node.hospital.records.corrections.misfiled import IngestMistakeReviewer
from node.hospital.records.derivation.converter import RecordConverter
from node.hospital.records.derivation.planning import consequences
from node.hospital.records.ingest.planner import IngestItem
from node.hospital.records.ingest.request import IMPORT, IngestEntry, IngestOptions, as_chunks
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import RecordMetadata
from node.ledger.contracts.record_state import load_versions, require_record
from tests.support.clinical_files import ccd, cda_allergy, hl7_message
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.twin_results import message, summary

pytestmark = pytest.mark.slow

LETTER = ccd(("48765-2", "<text>Heparin: Anaphylaxis</text>", cda_allergy("Heparin")), day="20260302")
RASH = {"reaction": [{"manifestation": [{"text": "Rash"}]}]}
LOW = {"status": "corrected", "valueQuantity": {"value": 4.2, "unit": "mmol/L"}}


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path) as made:
        yield made


def allergy(action="A", reaction="Anaphylaxis", day=1):
    return hl7_message("ADT^A60", f"IAM|1|DA|^Heparin||{reaction}|{action}", sent=f"2026030{day}120000")


def newest(town, record):
    return load_versions(town.chain.kept.state, record)[-1]


async def upload(town, content, *, settles=True, **about):
    about = RecordMetadata(patient=PIA.key, categories=(), **about)
    item = IngestItem(content=content, resource=None, facts=NO_IDENTITY_KEYS, about=about)
    await IngestService(town.north.ingest_components).ingest_stream(
        as_chunks(content), IngestEntry(item, IMPORT, converts=True), IngestOptions(), once=False
    )
    if settles:
        await town.settle()


async def correct(town, resource, changes, **how):
    said = {name: each for name, each in resource.items() if name not in ("id", "meta", "note", "extension")}
    amends = newest(town, IdKind.RECORD.parse(resource["id"]))
    await upload(town, json.dumps(said | changes).encode(), amends=amends, **how)


async def mixups(town):
    return [each.kind for each in await IngestMistakeReviewer(town.north.ingest_components).find(PIA.key)]


async def allergies(town):
    return (await town.resources("AllergyIntolerance"))[0]


async def reactions(town):
    current = (each for each in await allergies(town) if "entered-in-error" not in str(each))
    return [next(values_at(each, "reaction.manifestation.text"), "") for each in current]


async def texts(town):
    found = [each for each in (await town.resources("DocumentReference"))[0] if "caretrace:excerpt" in str(each)]
    current = (each["id"] for each in found if each["status"] == "current")
    read = [await town.town.gateway.ask("ito", "GET", f"/DocumentReference/{each}") for each in current]
    return [b64decode(each["content"][0]["attachment"]["data"]).decode() for each in read]


async def test_both_twins_keep_their_corrections_and_the_letters_text_gets_a_warning(town):
    for each in (allergy(), LETTER):
        await town.ingest(each)
    wrong = await allergies(town)

    for each in wrong:
        await correct(town, each, RASH)

    assert await reactions(town) == ["Rash", "Rash"]
    assert town.north.ingest_components.twins.uncorrected_twins_of(IdKind.RECORD.parse(wrong[0]["id"])) == []
    assert [each.startswith("[The hospital has since corrected") for each in await texts(town)] == [True]


async def test_a_corrected_copy_is_not_cancelled_when_its_result_is_corrected_too(town):
    for each in (message(), summary()):
        await town.ingest(each)
    by_name = {each["code"]["text"]: each for each in (await town.resources("Observation"))[0]}

    for name in ("Potassium", "K"):
        await correct(town, by_name[name], LOW)

    assert await town.search("Observation") == ["K 4.2", "Potassium 4.2", "Sodium 140"]


@pytest.mark.parametrize(
    ("later", "expected"),
    [(allergy("U", day=3), ["Rash"]), (allergy("U", "Hives", 3), ["Hives"]), (allergy("D", day=3), [])],
    ids=["repeated", "another value", "deleted"],
)
async def test_only_another_value_of_the_sender_ends_a_correction(town, later, expected):
    for each in (allergy(), LETTER):
        await town.ingest(each)
    for each in await allergies(town):
        await correct(town, each, RASH)

    await town.ingest(later)

    assert sorted(await reactions(town)) == sorted([*expected, "Rash"])


async def test_a_corrected_result_is_cancelled_with_its_order(town):
    await town.ingest(message())
    await correct(town, (await town.resources("Observation"))[0][0], LOW)

    await town.ingest(message("", "X", 14))

    assert [each["status"] for each in (await town.resources("Observation"))[0]] == ["cancelled"]


async def test_a_later_label_of_the_original_reaches_the_correction_without_undoing_it(town):
    original = await town.ingest(message())
    (result,), _ = await town.resources("Observation")
    await correct(town, result, LOW)

    await upload(town, message(), amends=original, sensitivities=("PSY",))

    assert await town.search("Observation") == ["K 4.2"]
    assert len(require_record(town.chain.kept.state, newest(town, IdKind.RECORD.parse(result["id"]))).tags) == 1


@pytest.mark.parametrize(("later", "expected"), [([], ["Rash", "Rash"]), (["Hives"], ["Hives", "Rash"])])
async def test_an_upgrade_brings_back_a_correction_that_a_conversion_has_overwritten(town, later, expected):
    for each in (allergy(), LETTER):
        await town.ingest(each)
    with (
        patch.object(consequences, "find_standing_correction", return_value=None),
        patch.object(RecordConverter, "_is_overtaken", return_value=False),
    ):
        for each in await allergies(town):
            await correct(town, each, RASH)
    assert await reactions(town) != ["Rash", "Rash"]
    for each in later:
        await town.ingest(allergy("U", each, 3))

    await town.start_upgraded()

    assert sorted(await reactions(town)) == expected
    assert "overwritten" in await mixups(town)


async def test_a_correction_during_a_conversion_stands_and_the_officer_is_not_told(town):
    await town.ingest(allergy())
    (wrong,) = await allergies(town)
    carry_out = RecordConverter._carry_out

    async def correct_first(converter, first, planned):
        if planned.plan.corrections and not corrected:
            corrected.append(first)
            await correct(town, wrong, RASH, settles=False)
        return await carry_out(converter, first, planned)

    corrected = []
    with patch.object(RecordConverter, "_carry_out", correct_first):
        await town.ingest(allergy("U", "Hives", 3))

    assert (len(corrected), await reactions(town), await mixups(town)) == (1, ["Rash"], [])


async def test_a_cancellation_finds_its_results_in_whichever_zone_it_states_their_time(tmp_path):
    def report(status, drawn, hour, *results):
        order = f"OBR|1||L77|Electrolytes|||{drawn}{'|' * 15}20261022{hour}00||CH|{status}"
        return hl7_message("ORU^R01", order, *results, sent=f"20261022{hour}0000")

    async with converting_town(tmp_path, time_zone="Europe/London") as town:
        await town.ingest(report("F", "20261022101800", 12, "OBX|1|NM|2823-3^K^LN||5.4|mmol/L|||||F"))
        await town.ingest(report("X", "20261022101800+0100", 14))

        assert [each["status"] for each in (await town.resources("Observation"))[0]] == ["cancelled"]
        assert await town.search("Observation") == ["K 5.4"]
