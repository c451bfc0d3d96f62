"""The code of a letter's type counts as its name does: in the message, in the letter, and in those already stored."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from caretrace.protocol.ids import IdKind
from node.formats import document_types
from node.formats.conversion.originals import convert_cda_or_hl7v2
from node.formats.conversion.settings import ConversionSettings
from node.hospital.member import stored_records
from node.ledger.contracts.record_state import load_versions
from node.settings.config import EhrSettings
from tests.support.clinical_files import hl7_message
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA

pytestmark = pytest.mark.slow

CLOSED = ("PC", "ph", "PC^Konsil^HL70270", "34788-0^^LN", "34786-4", "DI", "DI^Befund^HL70270")
READABLE = ("CN", "DI^Discharge instructions", "PH^Phone call", "PC^^L", "18842-5^^LN", "Z17", "")


def letter(document_type, number):
    return hl7_message("MDM^T02", f"TXA|1|{document_type}|TX|20260101||||||||D{number}", f"OBX|1|TX|||Letter {number}.")


@pytest.fixture
async def town(tmp_path):
    """The patient has excluded psychiatry and imaging."""
    async with converting_town(tmp_path) as made:
        made.exclude(tags=await made.north.label_tags.for_record(PIA.key, ("PSY",)))
        made.exclude(categories=("imaging",))
        yield made


@contextmanager
def release_0_12_1():
    """It knew six types of table 0270, and no label of a LOINC type."""
    known = {code: each for code, each in document_types._TABLE_0270.items() if each.loinc}
    with (
        patch.dict(document_types._TABLE_0270, known, clear=True),
        patch.dict(document_types.LOINC_TOPICS, clear=True),
    ):
        yield


async def store_letters(town, types):
    """Return each type's message, and the letter that is derived from it."""
    messages = {each: await town.ingest(letter(each, number)) for number, each in enumerate(types)}
    rows = {each: town.north.held_records.derivations.find_original(record) for each, record in messages.items()}
    return {each: (messages[each], *rows[each].records.values()) for each in types}


async def readable_types(town, records):
    """The types of which a physician of north can open any version of the message or the letter."""
    state = town.north.ingest_components.ledger.state
    found = []
    for document_type, firsts in records.items():
        if any([await town.can_read(version) for first in firsts for version in load_versions(state, first)]):
            found.append(document_type)
    return tuple(found)


async def test_an_exclusion_covers_a_letter_whose_type_is_only_a_code(town):
    # In this order, because a new letter takes the labels of a stored one that resembles it.
    records = await store_letters(town, READABLE + CLOSED)

    async with town.reading_at_north():
        assert await readable_types(town, records) == READABLE


async def test_a_stored_letter_is_closed_after_the_upgrade_without_a_command(town, caplog):
    with release_0_12_1():
        records = await store_letters(town, CLOSED + READABLE)
    async with town.reading_at_north():
        with release_0_12_1():
            assert await readable_types(town, records) == CLOSED + READABLE

        with patch.object(stored_records, "RECORDS_AT_ONCE", 10):
            for _ in range(6):  # Each start goes on where the last one has stopped.
                await town.start_upgraded()

        assert await readable_types(town, records) == READABLE
    named = [
        each for each, (message, _) in records.items() if f"audit record {IdKind.RECORD.id(message)}" in caplog.text
    ]
    assert named == [*CLOSED]


async def test_the_new_label_of_a_stored_letter_hides_no_allergy_of_its_message(town):
    with release_0_12_1():
        await town.ingest(letter("PC", 1) + b"AL1|1||^Heparin\r")
        assert len((await town.resources("DocumentReference", filters={"category": "clinical-note"}))[0]) == 1

    await town.start_upgraded()

    letters, _ = await town.resources("DocumentReference", filters={"category": "clinical-note"})
    assert (await town.search("AllergyIntolerance"), letters) == (["Heparin"], [])


async def test_the_hospital_labels_a_local_type(town):
    town.north.held_records.conversion_settings = ConversionSettings(EhrSettings(sensitive_tests={"Z17": "PSY"}))

    records = await store_letters(town, ("Z17", "Z18"))

    async with town.reading_at_north():
        assert await readable_types(town, records) == ("Z18",)


@pytest.mark.parametrize(
    ("document_type", "name", "unknown"),
    [
        ("PC", "Psychiatric consultation", None),
        ("SP^^HL70270", "Surgical pathology", None),
        ("Z17^Ward letter", "Ward letter", None),
        ("18842-5^^LN", None, None),
        ("Z17", "Z17", "Z17"),
        ("PC^^L", None, "PC"),
        ("", None, ""),
    ],
)
def test_a_type_has_its_name_or_is_reported_as_unknown(document_type, name, unknown):
    (conversion,) = convert_cda_or_hl7v2(letter(document_type, 1))

    assert (conversion.facts[0].resource.get("type", {}).get("text"), conversion.unknown_document_type) == (
        name,
        unknown,
    )
