"""At the web pages a patient makes a care team, lets it read, and changes who belongs to it."""

from datetime import UTC, datetime, timedelta

import pytest

from tests.support.browser import browsing
from tests.support.fixtures.delegates_in_a_browser_fixtures import NOT_CLOSE, register, sign_in
from tests.support.fixtures.pages_in_a_browser_fixtures import check
from tests.support.running_network import RunningNetwork
from tests.support.second_chart import add_second_chart
from tests.support.share_page import share_now

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ENTER = "\ue007"


def test_a_care_team_reads_what_the_patient_allows_until_somebody_is_taken_out(network: RunningNetwork) -> None:
    pages = {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}
    ines = register(network, "ines", "north")
    ben = network.ask("key", "show", "ben")["did"]
    record = network.add_record("ines")
    add_second_chart(network, "ines")

    def decision() -> str:
        network.settle()
        asked = ("--to", "ben", "--record", record, "--purpose", "TREAT", "--node", "north")
        return str(network.ask("consent", "check", *asked)["decision"])

    with browsing() as phone:
        sign_in(phone, pages["north"], network, "ines")
        phone.press("nav a", "Sharing")
        phone.press("a", "My care team")
        phone.see(".none", "You have no care team yet")
        phone.write("[name=code]", ben)
        check(phone)
        phone.press("[data-changes=new] .main")
        phone.see("#said", "Your team is there")
        check(phone)
        share_now(phone)
        phone.see("h1", "Your care team (A physician at South Hospital)")
        phone.see("[data-consent]", "Your records, with letters")
        check(phone)
        assert decision() == "permit"

        phone.press("#all-sharing")
        phone.press("a", "My care team")
        phone.see("[data-team]", "may read your records with all letters and notes")
        check(phone)
        phone.press("[data-team] button", "Remove")
        phone.press("[data-team] .grave")
        phone.see("#said", "Removed")
        phone.see(".none", "You have no care team yet")
        check(phone, NOT_CLOSE)
    assert decision() == "deny"
    assert network.ask("consent", "team", "list", "--patient", ines, "--node", "north")["care_teams"] == []


def test_what_was_chosen_stays_when_somebody_is_named_by_their_code(network: RunningNetwork) -> None:
    pages = {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}
    register(network, "ella", "north")

    with browsing() as phone:
        sign_in(phone, pages["north"], network, "ella")
        phone.press("nav a", "Sharing")
        phone.press("#let-in")
        phone.press("[data-who='by:code']")
        ben = network.ask("key", "show", "ben")["did"]
        phone.write("#by-code [name=code]", f"{ben}{ENTER}")  # As a scanner does.
        assert "A physician at South Hospital" in phone.see("#grant", f"Code …{ben[-6:]}")
        phone.press("#grant .choice", "Only some kinds")
        phone.press("#grant .choice", "Laboratory results")
        phone.press("#grant .choice", "A year")
        check(phone)
        share_now(phone)
        phone.see("[data-consent]", "Your laboratory results")
        phone.press("summary", "Give them a name")
        phone.write(".naming input", "Dr Ben")
        phone.press(".naming button")
        phone.see("h1", "Dr Ben")

    (consent,) = network.ask("consent", "list", "--patient", "ella", "--node", "north")["consents"]
    assert consent["provision"]["categories"] == ["laboratory"]
    assert datetime.fromisoformat(consent["provision"]["period"]["end"]) > datetime.now(UTC) + timedelta(days=364)
