"""An entry that the EHR has moved to another patient is withdrawn, also from a chart that nobody searches."""

import pytest

from caretrace.protocol.consent import Provision
from node.hospital.ehr.fhir import coverage
from tests.support.ehr_network import ehr_town, with_gateway, working
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.ehr_faults_fixtures import HOUR_S, pass_time
from tests.support.fixtures.ehr_sync_fixtures import copy, searched
from tests.support.mock_ehr import entry, outcome
from tests.support.patience import PATIENCE_S

ASTHMA = entry("Condition", "c1", "Asthma")


@pytest.fixture
async def town(tmp_path):
    async with ehr_town(tmp_path) as made, with_gateway(made):
        yield made


@pytest.fixture
async def path(town, monkeypatch):
    """Where south has read a diagnosis, which the EHR has moved since."""
    monkeypatch.setattr(coverage, "REREAD_S", PATIENCE_S)
    await copy(town, ASTHMA)
    (found,), _ = await town.search("Condition")
    town.ehr.put(entry("Condition", "c1", "Asthma", of="p2"))
    town.ehr.requests.clear()
    return f"/Condition/{found['id']}"


async def test_a_read_by_id_waits_for_the_refresh_of_a_stale_copy(town, path):
    await pass_time(town, 3 * HOUR_S)
    async with working(town):
        assert "Asthma" not in str(await town.gateway.ask("ito", "GET", path, 403))


async def test_a_read_by_id_gets_the_copy_while_the_ehr_is_down(town, path):
    await pass_time(town, 3 * HOUR_S)
    town.ehr.intercept = lambda _: outcome(503, "down")
    async with working(town):
        assert "Asthma" in str(await town.gateway.ask("ito", "GET", path))


async def test_a_read_by_id_of_a_fresh_copy_asks_the_ehr_nothing(town, path):
    await pass_time(town, HOUR_S // 2)
    await town.gateway.ask("ito", "GET", path)
    await town.settle()
    assert searched(town) == []


async def test_a_study_s_export_refreshes_an_idle_chart(town, path):
    await pass_time(town, 3 * HOUR_S)
    async with working(town):
        assert await town.source.coverage.sync_for_study([PIA.key], ["condition"], PATIENCE_S) == {}
    assert town.north.chart_holds.is_misfiled(await town.record_of(ASTHMA))


@pytest.mark.parametrize("action", ["share", "read"])
async def test_only_a_chart_that_another_member_may_copy_is_refreshed_without_a_reader(town, action):
    town.chain.grant(PIA, Provision(effect="permit", members=("south",), actions=(action,), purposes=("TREAT",)))
    await copy(town, ASTHMA)
    town.ehr.put(entry("Condition", "c1", "Asthma", of="p2"))

    await pass_time(town, HOUR_S + 1)

    assert town.north.chart_holds.is_misfiled(await town.record_of(ASTHMA)) == (action == "share")
