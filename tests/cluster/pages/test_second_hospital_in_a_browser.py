"""An unjustified verdict and a second hospital, as reviewer, physician and patient see them."""

from pathlib import Path

import pytest

from tests.support.browser import browsing
from tests.support.fixtures.pages_in_a_browser_fixtures import SAID, break_the_glass, check, open_row, read, sign_in
from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.running_network import RunningNetwork, running_network
from tests.support.second_chart import add_second_chart

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_the_physician_is_told_whom_to_call_and_the_patient_who_agreed(tmp_path: Path) -> None:
    with running_network(tmp_path / "net", has_people=True, is_one_story=True) as network, browsing() as browser:
        pages = {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}
        add_second_chart(network, "patient", wallet="people")
        network.ask("key", "new", "dora", "--kind", "practitioner", "--no-passphrase")
        network.ask("practitioner", "enrol", "dora", "--role", "nurse", "--node", "east")
        sign_in(browser, pages["south"], "practitioner")
        break_the_glass(browser)
        judge_it_unjustified(network)

        browser.run("location.hash = location.hash.replace('patient', 'glass')")
        browser.write("textarea", SAID)
        browser.press("#glass button")
        browser.see("#second", "North Hospital found that an earlier emergency of yours was not justified")
        browser.see("#second", "East Hospital, North Hospital")
        check(browser, r"/v1/charts\?patient=.* 403")
        network.ask("access", "vouch", browser.see("#second .code"), "--yes", "--as", "dora", "--node", "east")
        network.settle()
        browser.press("#glass button")
        browser.see("#said", "Emergency access has begun")
        browser.see("#protected-elsewhere", "another hospital protects this patient")
        read(browser, "laboratory", "Glucose")

        sign_in(browser, pages["north"], "patient")
        assert "East Hospital, of another hospital, agreed" in open_row(browser, ".emergency")


def test_the_patient_sees_what_a_stay_opens_and_changes_it(tmp_path: Path) -> None:
    with running_network(tmp_path / "net", has_people=True, is_one_story=True) as network, browsing() as browser:
        declare_a_stay_after_a_consent_except_hiv(network)
        sign_in(browser, network.ask("testnet", "status")["nodes"][0]["pages"], "patient")
        browser.run("location.hash = 'let-in/south'")
        browser.press("#next")
        browser.see("#in-stays", "may still read all that you have not hidden")
        browser.press("#preview a", "hide them")
        browser.press("#all-sharing")
        browser.press("[data-party=south]", "Says it treats you")
        browser.press("[data-treatment] a", "Your exceptions")
        browser.see("[data-exception]", "HIV")
        check(browser)

        browser.press("#lift-0")
        browser.press("#lift-0-sure")
        browser.see("#said", "The exception is lifted")
        assert not browser.run("return document.querySelector('[data-exception]')")
        for control in ("#all-sharing", "#to-hide", "#hide-scans summary", "#hide-scans button"):
            browser.press(control)
        assert "HIV" not in browser.see("#hidden", "Scans and their reports")
        browser.press("[data-party=south]")
        browser.see("[data-treatment]", "Scans and their reports")
        check(browser)
        browser.press(".block-now")
        browser.see("main", "You have blocked it")


def declare_a_stay_after_a_consent_except_hiv(network: RunningNetwork) -> None:
    north, *others = (
        ("--key", str(network.folder / "cold" / f"{name}-organisation.key"), "--node", "north")
        for name in ("north", "south", "east")
    )
    proposal = network.ask("members", "propose", "treatment-ground", *north)["proposal"]
    for key in others:
        network.ask("members", "vote", proposal, *key)
    second = add_second_chart(network, "patient", wallet="people")
    wallet = ("--wallet", str(network.folder / "people"))
    grant = ("consent", "grant", "--patient", "patient", "--to", "south/physician", "--purpose", "TREAT")
    consent = network.ask(*grant, "--except", "HIV", *wallet, "--node", "north")["consent"]
    network.ask("consent", "revoke", consent, "--as", "patient", *wallet, "--node", "north")
    stay = ("--patient", second, "--reason", "inpatient", "--until", "7d")
    network.ask("treatment", "declare", *stay, *wallet, "--node", "south")
    network.settle()


def judge_it_unjustified(network: RunningNetwork) -> None:
    key = network.folder / "cold" / "north-organisation.key"
    network.ask("members", "propose", "treating", "west", "--end", "--key", str(key), "--node", "north")
    with staff_pages(network, "north") as officer:
        officer.press("[data-task=emergency] a")
        officer.see("[data-case] .consequences", "anybody at South Hospital needs a second hospital")
        officer.press("[data-case] button", "It was no emergency")
        officer.press("[data-case] .grave")
        officer.see("#said", "Your decision is recorded")
        officer.press("nav a", "Network")
        officer.press("#member-details summary")
        officer.see("tbody tr", "its next emergency needs a second hospital")
        officer.see("[data-proposal]", "West Hospital treats no patients")
        check(officer)
    network.settle()
