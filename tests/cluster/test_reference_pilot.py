"""``caretrace testnet up --pilot``: real nodes with North's HL7 feed and South's EHR.

What a physician finds there is in ``tests/everyday/test_everyday_records.py``.
"""

from contextlib import closing

import pytest

from caretrace.protocol.versions import RELEASED
from testnet.fhir_client import FhirClient
from tests.support.running_network import running_network
from tests.support.settled_charts import await_charts
from tests.support.tour_visitor import TourClient

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def pilot(tmp_path_factory):
    folder = tmp_path_factory.mktemp("pilot") / "net"
    with running_network(folder, "--pilot", "--protocol", str(RELEASED), has_people=True) as network:
        await_charts(network)
        yield network


def test_the_tour_works_on_the_pilot_and_the_ehr_outlasts_a_restart(pilot):
    pilot.ask("testnet", "down")
    tour = TourClient(pilot.ask("testnet", "up")["tour"])

    assert [each["failure"] for each in tour.finish("week")["chapters"].values() if each["failure"]] == []
    assert tour.step("read")[-1] == "opened"
    with closing(FhirClient(pilot.cluster.ehr_url, "none")) as ehr:
        assert ehr.ask("/Flag?patient=S8001")["total"] == 1
