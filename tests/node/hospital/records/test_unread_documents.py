"""After an upgrade, stored C-CDA documents are converted again. Each fact keeps its record, and nothing is opened."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from caretrace.protocol.ids import IdKind
from node.formats.conversion import cda
from node.formats.conversion.cda_devices import CdaDeviceMapper
from node.hospital.records.derivation import planner
from tests.support.cda_entries import LEFT_ARM, UDI, cda_problem, cda_procedure, cda_product
from tests.support.clinical_files import ccd, cda_code, cda_medicine
from tests.support.converting_town import converting_town

KINDS = ("Condition", "MedicationStatement", "Procedure", "Device")
DOSE = cda_medicine("Clopidogrel", '<effectiveTime value="20190604"/>')
STENTING = cda_procedure("Stenting", cda_product("Stent", UDI))


@contextmanager
def earlier_release():
    """It named no parts, and knew neither devices nor single doses."""
    begin_row = planner._begin_row

    def begin_unmarked(row, *more):
        begin_row(row, *more)
        row.names_all_parts = False

    with (
        patch.object(cda, "keep_unread", lambda *_: None),
        patch.object(cda, "as_single_dose", lambda *_: None),
        patch.object(CdaDeviceMapper, "map_section", lambda *_, **__: []),
        patch.object(planner, "_begin_row", begin_unmarked),
    ):
        yield


def summary(own_id, day):
    """A vendor gives the entries the same ids in each document, new ones, or none."""
    dose = DOSE.replace('<id root="m"/>', f'<id root="{own_id}"/>' if own_id else "")
    sections = ("11450-4", cda_problem("Lymphedema", LEFT_ARM, own_id)), ("10160-0", dose), ("47519-4", STENTING)
    return ccd(*sections, own_id=day, day=day)


async def chart_of(town):
    return {kind: (await town.resources(kind))[0] for kind in KINDS}


def ids_in(chart):
    return {kind: [each["id"] for each in found] for kind, found in chart.items()}


@pytest.mark.parametrize("ids", ["aa", "ab", ("", "")], ids=["same ids", "new ids", "no ids"])
async def test_each_fact_gets_its_parts_in_the_record_that_it_has(tmp_path, ids):
    async with converting_town(tmp_path) as town:
        with earlier_release():
            for own_id, day in zip(ids, ("20260301", "20260401"), strict=True):
                await town.ingest(summary(own_id, day))
        before = await chart_of(town)

        await town.start_upgraded()

        after = await chart_of(town)
        assert [*map(len, before.values())] == [1, 1, 1, 0]
        assert ids_in(after) == ids_in(before) | {"Device": [after["Device"][0]["id"]]}
        assert "Upper limb, laterality: Left" in str(after["Condition"])
        assert after["MedicationStatement"][0]["dosage"][0]["timing"] == {"repeat": {"count": 1}}
        assert after["Device"][0]["serialNumber"] == "S42"
        await town.ingest(summary("c" * len(ids[0]), "20260501"))
        assert ids_in(await chart_of(town)) == ids_in(after)


async def test_an_excluded_procedure_gives_no_device_and_an_excluded_problem_stays_hidden(tmp_path):
    async with converting_town(tmp_path) as town:
        with earlier_release():
            await town.ingest(summary("", "20260301"))
        before = await chart_of(town)
        town.exclude(records=tuple(IdKind.RECORD.parse(before[each][0]["id"]) for each in ("Condition", "Procedure")))

        await town.start_upgraded()

        assert [*map(len, (await chart_of(town)).values())] == [0, 1, 0, 0]


async def test_a_chart_that_takes_no_records_keeps_its_facts_and_has_a_gap(tmp_path):
    async with converting_town(tmp_path) as town:
        with earlier_release():
            await town.ingest(summary("a", "20260301"))
        assert await town.search("Condition") == ["Lymphedema"]

        with patch.object(town.north, "_may_add_to", lambda _: False):
            await town.start_upgraded()

        assert await town.search("Condition") == ["Lymphedema", "gap"]
        assert await town.search("Procedure") == ["Stenting"]


async def test_an_earlier_document_that_is_converted_again_revives_no_stopped_medicine(tmp_path):
    medicine = cda_medicine("Warfarin", cda_code("Urgent", "priorityCode"))
    async with converting_town(tmp_path) as town:
        with earlier_release():
            for status, day in (("active", "20260301"), ("aborted", "20260401")):
                await town.ingest(ccd(("10160-0", medicine.replace("completed", status)), own_id=day, day=day))

        await town.start_upgraded()

        (found,) = (await chart_of(town))["MedicationStatement"]
        assert (found["status"], found["meta"]["versionId"], "Urgent" in str(found)) == ("stopped", "3", True)
