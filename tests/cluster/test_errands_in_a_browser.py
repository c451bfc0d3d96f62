"""Daily errands on the tour's pages. Each ends when the next person has what they need."""

import pytest

from testnet.tour.chart import PATIENT_MRN
from tests.cluster.test_pages_in_a_browser import check
from tests.support.browser import Browser, browsing
from tests.support.running_network import RunningNetwork, running_network
from tests.support.tour_visitor import TourClient, link_of, open_tour

pytestmark = [pytest.mark.cluster, pytest.mark.long]

NO_CONSENT = "403"


def test_each_errand_reaches_the_next_person(tmp_path_factory: pytest.TempPathFactory) -> None:
    with (
        running_network(tmp_path_factory.mktemp("e") / "net", "--protocol", "5", has_people=True) as network,
        browsing() as pc,
        browsing() as phone,
    ):
        doors = enter_tour(network, pc, phone)
        request_access_at_another_hospital(pc, phone, doors)
        dispute_an_allergy(phone)
        hide_an_allergy(phone)
        network.settle()
        read_the_marked_chart(pc, doors)
        dispense_by_mrn_and_contact_a_patient(pc, doors)


def enter_tour(network: RunningNetwork, pc: Browser, phone: Browser) -> dict[str, str]:
    """Return the address of each role's pages."""
    tour = network.ask("testnet", "status")["tour"]
    for browser, size in ((pc, (1366, 768)), (phone, (390, 844))):
        browser.resize(*size)
        open_tour(browser, tour)
    doors = {role: link_of(pc, f"#door-{role}") for role in ("patient", "physician", "pharmacist")}
    network.settle()
    phone.open(doors["patient"])
    return doors | {"visitor": TourClient(tour).state()["doors"]["visitor"] + "/door"}


def request_access_at_another_hospital(pc: Browser, phone: Browser, doors: dict[str, str]) -> None:
    pc.open(doors["visitor"])
    pc.write("#search [name=name]", "Ives Dummett")
    pc.write("#search [name=birth_date]", "3.6.1961")
    pc.press("#elsewhere")
    pc.press("#found .ask")
    pc.write("#ask textarea", "For your visit on Monday.")
    pc.press("#ask button")
    pc.see("#not-let-in", "You asked")
    phone.press("nav a", "Sharing")
    phone.see("[data-request]", "records with all letters and notes")
    phone.press("[data-request] .main")

    pc.press("#open-summary")
    pc.see("#scope", "Request more")
    pc.see("#contacts", "Tom Dummett (son) 020 7946 0456")
    pc.see("#chart[aria-busy=false] [data-section=devices]", "Hip prosthesis")
    pc.see("[data-section=medicines] .entry", "Recalled: Metformin")
    check(pc, NO_CONSENT)


def open_allergy(phone: Browser, name: str) -> None:
    phone.press("nav a", "Records")
    phone.press("#chart[aria-busy=false] [data-section=allergies] summary")
    phone.press("[data-section=allergies] .record", name)


def dispute_an_allergy(phone: Browser) -> None:
    open_allergy(phone, "Latex")
    phone.press("dialog .correct")
    phone.write("dialog textarea", "My throat swelled.")
    phone.press("#request button")
    phone.see("[data-message=correction]", "throat")
    phone.see("[data-message=recall] a[href^='tel:']")


def hide_an_allergy(phone: Browser) -> None:
    open_allergy(phone, "Penicillin")
    phone.press("dialog .erase")
    phone.see("#hide-instead")
    check(phone)
    phone.press("#hide-instead")
    phone.see("#said", "hidden, except in emergencies")


def read_the_marked_chart(pc: Browser, doors: dict[str, str]) -> None:
    pc.open(doors["physician"])
    pc.press("#open-summary")
    assert "Penicillin" not in pc.see("[data-section=allergies]", "Disputed by patient")


def dispense_by_mrn_and_contact_a_patient(pc: Browser, doors: dict[str, str]) -> None:
    pc.open(doors["pharmacist"])
    pc.press("#sample-packs button", "sample pack")
    pc.see("#no-recipient")
    pc.write("#find-recipient [name=text]", PATIENT_MRN)
    pc.press("#find-recipient button")
    pc.see("#recipient", "Ives Dummett")
    pc.press("#give-all")
    pc.see("#packs .recipient", "Ives Dummett")
    check(pc)
    pc.press("main a[href='#recalls']")
    pc.see("#recalls a[href='tel:02079460123']")
    check(pc)
