"""After an upgrade, stored originals are converted again in the background."""

from unittest.mock import patch

import pytest

from node.hospital.member import stored_records
from node.hospital.records.conversion import upgrade
from tests.support.clinical_files import hl7_message
from tests.support.converting_town import converting_town

pytestmark = pytest.mark.slow


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path) as made:
        yield made


async def start_upgraded(town):
    """One start of the node, which checks one batch of records."""
    north = town.north
    await upgrade.ReconversionWorker(
        north.context, north.ingest_components, north.conversions, north._may_add_to, north.registrar.read_has_objected
    ).step()
    await town.settle()


async def test_an_upgrade_converts_what_its_rules_name_once_also_across_restarts(town):
    originals = [await town.ingest(hl7_message("ADT^A60", f"IAM|1|DA|^Drug {each}")) for each in "ABC"]
    seen = []

    def rule(_, version):
        seen.append(version)
        return [version] if version in originals[:2] else []

    with (
        patch.object(upgrade, "RULES", (rule,)),
        patch.object(stored_records, "RECORDS_AT_ONCE", 2),
        patch.object(town.north.conversions, "convert", wraps=town.north.conversions.convert) as convert,
    ):
        for _ in range(6):
            await start_upgraded(town)

    assert len(seen) == len({*seen}) == 6
    assert sorted(each.args[0] for each in convert.call_args_list if each.kwargs) == sorted(originals[:2])
    assert await town.search("AllergyIntolerance") == ["Drug A", "Drug B", "Drug C"]
