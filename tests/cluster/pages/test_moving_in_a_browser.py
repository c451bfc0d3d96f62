"""A patient lets her physician continue at another hospital, and then chooses another hospital herself."""

from pathlib import Path

import pytest

from tests.support.browser import browsing
from tests.support.desk_page import add_person, scan_phone
from tests.support.fixtures.delegates_in_a_browser_fixtures import sign_in
from tests.support.fixtures.pages_in_a_browser_fixtures import check
from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.running_network import running_network, until
from tests.support.second_chart import add_second_chart

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_a_patient_follows_her_physician_and_moves_with_the_new_hospitals_desk(tmp_path: Path) -> None:
    with running_network(tmp_path / "net", is_one_story=True) as network, browsing() as phone:
        pages = {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}
        network.enrol()
        second = add_second_chart(network)
        network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
        hiding = ("consent", "exclude", "--patient", "pia", "--to", "south", "--sensitivity", "HIV")
        network.ask(*hiding, "--node", "north")
        network.ask("practitioner", "enrol", "ben", "--role", "physician", "--node", "west")
        network.settle()

        sign_in(phone, pages["north"], network, "pia")
        phone.see("#moved-away", "changed hospital")
        phone.press("#moved-away a")
        phone.see("[data-moved]", "now works at West Hospital")
        phone.see("#cannot-read", "Paused until you agree")
        check(phone)
        phone.press("[data-moved] .yes")
        phone.see("#said", "may continue at West Hospital")
        (copy,) = network.ask("consent", "list", "--patient", second, "--node", "east")["consents"]
        assert not copy.get("paused_for")

        phone.press("nav a", "Account")
        phone.press("a", "My hospital")
        phone.see("#choose-hospital")
        phone.run("document.querySelector('[name=member]').value = 'east'")
        phone.press("#choose-hospital button")
        end = phone.see("#code-for-desk strong")
        check(phone)
        with staff_pages(network, "east") as desk:
            desk.press("nav a", "Registration")
            add_person(desk, "Pia Lind", "3.2.1950", "815")
            scan_phone(desk, phone)
            assert desk.see("#check .whole") == end
            desk.press("#confirm")
            desk.see("#registered", "Pia Lind")
        phone.see("#moved", "East Hospital")
        phone.press("#late-results")
        phone.see("#said", "North Hospital may add records for 90 days")
        check(phone)

        # The new hospital has fetched the labels' key by itself.
        until(lambda: "key given to east" in network.run("audit", "patient", "pia", "--node", "east").stdout)
