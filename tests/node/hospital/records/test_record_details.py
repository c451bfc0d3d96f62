import pytest
from hypothesis import given
from hypothesis import strategies as st

from caretrace.keys.encryption import Location, open_pointer
from caretrace.protocol.codec import UINT_MAX
from caretrace.protocol.codes import CATEGORIES
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.held_records import (
    RecordCategoriesAndDates,
    format_record_date,
    pack_record_details,
    read_record_categories_and_dates,
)
from node.ledger.contracts.entries import RECORDS, RecordEntry
from node.ledger.contracts.policy import DAY_MAX, UNDATED
from tests.support.hospitals import PIA, Hospitals, content_of

days = st.dates().map(lambda day: day.year * 10_000 + day.month * 100 + day.day)


def read_back(details: RecordCategoriesAndDates, year: int = 0) -> RecordCategoriesAndDates:
    """Pack details into a location, and read them from there beside what the ledger says."""
    record = RecordEntry(
        patient=PIA.key,
        custodian="north",
        category=details.categories[0],
        tags=(),
        year=year,
        commitment=b"c" * 32,
        pointer=b"p",
        height=1,
        time_ms=1,
        previous=None,
    )
    return read_record_categories_and_dates(
        record, Location(pack_record_details(details), b"b" * 16, 1, format_record_date(details.days))
    )


@given(st.permutations(list(CATEGORIES)), st.integers(1, len(CATEGORIES)), days, days)
def test_a_location_keeps_all_categories_and_at_least_the_days_of_a_record(
    names: list[str], count: int, one: int, other: int
) -> None:
    stated = RecordCategoriesAndDates(tuple(names[:count]), (min(one, other), max(one, other)))

    known = read_back(stated)

    assert 0 <= pack_record_details(stated) <= UINT_MAX
    assert known.categories[0] == stated.categories[0]
    assert set(known.categories) == set(stated.categories)
    assert known.days[0] <= stated.days[0] <= stated.days[1] <= known.days[1]


@pytest.mark.parametrize(
    "stated", [(2019_03_01, 2019_03_31), (2018_12_31, 2020_01_01), (2019_05_05, 2019_05_05), (2019_05_05, DAY_MAX)]
)
def test_a_range_of_days_is_kept_exactly(stated: tuple[int, int]) -> None:
    assert read_back(RecordCategoriesAndDates(("note",), stated)).days == stated


def test_a_location_without_details_says_what_the_ledger_says() -> None:
    assert pack_record_details(RecordCategoriesAndDates(("note",), (2019_05_05, 2019_05_05))) == 0
    assert read_back(RecordCategoriesAndDates(("note",), UNDATED)) == RecordCategoriesAndDates(("note",), UNDATED)
    assert read_back(RecordCategoriesAndDates(("note",), UNDATED), 2019) == RecordCategoriesAndDates(
        ("note",), (2019_01_01, 2019_12_31)
    )


def test_categories_keep_their_places_because_locations_name_them_by_place() -> None:
    assert list(CATEGORIES)[:12] == [
        *("laboratory", "imaging", "medication", "condition", "procedure", "immunization"),
        *("allergy", "vital-signs", "note", "document", "genetics", "device"),
    ]


async def test_a_correction_keeps_the_categories_and_days_of_its_record_unless_a_person_replaces_them(
    hospitals: Hospitals,
) -> None:
    north = hospitals.north
    about = RecordMetadata(patient=PIA.key, categories=("laboratory", "genetics"), days=(2018_11_01, 2019_02_28))
    first = (await north.uploads.upload(content_of(b"result"), about)).record
    second = (
        await north.uploads.upload(
            content_of(b"corrected"), RecordMetadata(patient=PIA.key, categories=(), amends=first)
        )
    ).record
    dated = RecordMetadata(patient=PIA.key, categories=("imaging",), days=(2019_02_01, 2019_02_01), amends=second)
    third = (await north.uploads.upload(content_of(b"once more"), dated)).record
    replaced = RecordMetadata(
        patient=PIA.key,
        categories=("imaging",),
        days=(2019_02_01, 2019_02_01),
        amends=third,
        overrides=("category", "date"),
    )
    fourth = (await north.uploads.upload(content_of(b"by a person"), replaced)).record

    known = []
    for name in (first, second, third, fourth):
        entry = RECORDS.get(hospitals.chain.kept.state, name)
        assert entry is not None
        location = open_pointer(north.custodian.encryption_secrets, entry.pointer, entry.commitment)
        known.append((entry.category, entry.year, read_record_categories_and_dates(entry, location)))

    assert known[0] == ("laboratory", 0, RecordCategoriesAndDates(("laboratory", "genetics"), (2018_11_01, 2019_02_28)))
    assert known[1] == known[0]
    assert known[2] == (
        "genetics",
        0,
        RecordCategoriesAndDates(("genetics", "laboratory", "imaging"), (2018_11_01, 2019_02_28)),
    )
    assert known[3] == ("genetics", 2019, RecordCategoriesAndDates(("genetics", "imaging"), (2019_02_01, 2019_02_01)))
