"""A record with an unreadable date is kept and named, and no search by date passes it in silence."""

import json

import pytest

from node.formats.analysis.classification import UNREADABLE_DATE, classify_resource
from node.formats.fhir.search import DateFilterAndSort, search_dates_of
from tests.support.converting_town import converting_town

SPELLINGS = ["05.01.2027", "14/03/2026", "2026/03/14", "14 March 2026", "2026-13-45", 20260314]


def potassium(name, day, value):
    return {
        "resourceType": "Observation",
        "id": name,
        "status": "final",
        "code": {"coding": [{"system": "http://loinc.org", "code": "2823-3"}], "text": "Potassium"},
        "effectiveDateTime": day,
        "issued": "2020-01-01T10:00:00Z",
        "valueQuantity": {"value": value, "unit": "mmol/L"},
    }


@pytest.mark.parametrize("day", SPELLINGS)
def test_the_sender_is_told_and_no_other_date_stands_in(day):
    found = classify_resource(potassium("k", day, 6.8), None, 2030)

    assert found.first_day == ""
    assert f"{UNREADABLE_DATE} (effective); write it as 2026-12-18" in found.guesses


def test_a_time_behind_a_space_is_read():
    dates = search_dates_of(potassium("k", "2026-06-01 10:00:00", 6.8), "Observation", "")

    assert DateFilterAndSort("Observation", [("date", "2026-06-01")], "-date").matches(dates)


@pytest.mark.parametrize("day", ["05.01.2026", "2026-02-30"])
async def test_a_search_by_date_has_a_gap_for_it(tmp_path, day):
    async def search(**filters):
        found, outcomes = await town.resources("Observation", filters=filters)
        return [each["valueQuantity"]["value"] for each in found], "search.not_searched" in str(outcomes)

    async with converting_town(tmp_path) as town:
        for each in (potassium("k1", "2026-03-14", 4.1), potassium("k2", day, 6.8)):
            await town.ingest(json.dumps(each).encode())

        assert await search(date="ge2026-05-01") == ([], True)
        assert await search(_sort="-date", _count=1) == ([6.8], True)
