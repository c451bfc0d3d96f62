"""At the web pages a physician asks a patient for a consent, and reads what the patient lets them read."""

from collections.abc import Iterator

import pytest

from tests.support.browser import browsing
from tests.support.fixtures.delegates_in_a_browser_fixtures import NOT_CLOSE, register, sign_in
from tests.support.fixtures.pages_in_a_browser_fixtures import DESKTOP, PHONE, check, find_the_patient
from tests.support.running_network import RunningNetwork, running_network
from tests.support.second_chart import add_second_chart

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SAID = "I see you on Monday and need your last blood tests"


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    folder = tmp_path_factory.mktemp("ask") / "net"
    with running_network(folder, has_people=True, is_one_story=True) as running:
        add_second_chart(running, "patient", wallet="people")
        yield running


@pytest.fixture(scope="module")
def pages(network: RunningNetwork) -> dict[str, str]:
    return {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}


def test_a_physician_asks_and_reads_what_the_patient_allows(network: RunningNetwork, pages: dict[str, str]) -> None:
    with browsing() as phone, browsing() as ward:
        phone.resize(*PHONE)
        ward.resize(*DESKTOP)
        ward.open(pages["south"])
        ward.press("#try-practitioner")
        ward.press("#test-patient")
        ward.press("#ask-patient")
        ward.write("#ask textarea", SAID)
        check(ward, r"/v1/charts\?patient=.* 403")
        ward.press("#ask button")
        ward.see("#not-let-in", "The patient can answer until")

        network.settle()
        phone.open(pages["north"])
        phone.press("#try-patient")
        phone.see("#said", "You are signed in")
        phone.press("nav a", "Sharing")
        asked = phone.see(".request", SAID)
        assert "Dr Ben Osei asks to read your records with all letters and notes" in asked
        check(phone)
        phone.press(".request .yes")
        phone.see("#can-read", "Dr Ben Osei")
        check(phone)

        find_the_patient(ward, r"/v1/charts\?patient=.* 403")
        ward.press("[data-kind=laboratory] .show")
        ward.see("[data-kind=laboratory] tbody th", "Glucose")
        check(ward, r"/v1/charts\?patient=.* 403")


def test_who_decides_for_a_patient_answers_a_request(network: RunningNetwork, pages: dict[str, str]) -> None:
    vera, tim = (register(network, *who) for who in (("vera", "north"), ("tim", "south")))
    network.ask("key", "new", "kim", "--kind", "practitioner", "--no-passphrase")
    network.ask("practitioner", "enrol", "kim", "--role", "physician", "--node", "south")
    scope = ("--scope", "consent", "--until", "365d")
    network.ask("patient", "delegate", "--to", "tim", *scope, "--as", "vera", "--node", "north")
    network.settle()
    asking = ("--patient", "vera", "--purpose", "TREAT", "--until", "30d", "--words", SAID, "--as", "kim")
    network.ask("access", "ask", *asking, "--node", "south")
    network.settle()

    with browsing() as his:
        sign_in(his, pages["north"], network, "tim")
        his.press("nav a", "Account")
        his.press("a", "People I act for")
        his.see(f"[data-patient='{vera}']", "1 request waits for an answer")
        check(his)
        his.press(".act-for")
        his.see(".request", SAID)
        his.press(".request .yes")
        his.see("#can-read", "A physician at South Hospital")
        his.press("#let-in")
        his.press("#people a", "A physician at South Hospital")
        his.see("#grant", "Everything except genetic")
        check(his, NOT_CLOSE)
    (consent,) = network.ask("consent", "list", "--patient", "vera", "--node", "north")["consents"]
    assert (consent["patient"], consent["delegate"]) == (vera, tim)
