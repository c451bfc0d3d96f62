"""``caretrace testnet up --pilot``: real nodes with North's HL7 feed and South's EHR."""

from contextlib import closing

import pytest

from caretrace.protocol.versions import RELEASED
from testnet.fhir_client import FhirClient
from testnet.histories import codes
from tests.support.browser import browsing
from tests.support.pilot_pages import open_chart_at_south
from tests.support.running_network import running_network
from tests.support.settled_charts import UnhurriedReader, await_charts
from tests.support.tour_visitor import TourClient

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def pilot(tmp_path_factory):
    folder = tmp_path_factory.mktemp("pilot") / "net"
    with running_network(folder, "--pilot", "--protocol", str(RELEASED), has_people=True) as network:
        await_charts(network)
        yield network


def search_rosa_at_south(pilot, kind, query=""):
    south = pilot.ask("testnet", "status")["nodes"][1]
    with closing(UnhurriedReader(south["fhir"], south["token"])) as physician:
        return list(physician.matches(f"/{kind}?patient.identifier=urn:oid:2.999.2%7CS8001&{query}"))


def creatinine_of_rosa(pilot):
    found = search_rosa_at_south(pilot, "Observation", f"code={codes.CREATININE.test.code}")
    return {each["valueQuantity"]["value"] for each in found}


def test_a_physician_at_south_finds_what_north_has_sent_by_mllp_and_ccda_beside_the_own_ehr(pilot):
    (allergy, *_) = search_rosa_at_south(pilot, "AllergyIntolerance")

    assert allergy["code"]["coding"][0]["code"] == codes.CEFTRIAXONE.code
    assert creatinine_of_rosa(pilot) == {0.9, 2.6, 2.1, 1.6}
    for name in ("north", "south"):
        assert pilot.ask("source", "problems", "--node", name)["problems"] == []


def test_her_chart_in_the_browser_has_the_stay_the_allergy_and_the_new_anticoagulant(pilot):
    with browsing() as browser:
        open_chart_at_south(browser, pilot.cluster, "S8001")

        browser.see("#last-stay", "Urosepsis")
        browser.see("#last-stay", "apixaban")
        browser.see("[data-section=allergies]", "ceftriaxone")
        browser.see("[data-section=alerts]", "Difficult airway")


@pytest.mark.long
def test_the_tour_works_on_the_pilot_and_the_ehr_outlasts_a_restart(pilot):
    pilot.ask("testnet", "down")
    tour = TourClient(pilot.ask("testnet", "up")["tour"])

    assert [each["failure"] for each in tour.finish("week")["chapters"].values() if each["failure"]] == []
    assert tour.step("read")[-1] == "opened"
    with closing(FhirClient(pilot.cluster.ehr_url, "none")) as ehr:
        assert ehr.ask("/Flag?patient=S8001")["total"] == 1
