"""A patient loses their phone, and gets back to their records with a new key, by web pages alone."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.browser import Browser, browsing
from tests.support.desk_page import add_person, scan_phone
from tests.support.fixtures.delegates_in_a_browser_fixtures import NOT_CLOSE, register, sign_in
from tests.support.fixtures.pages_in_a_browser_fixtures import DESKTOP, PHONE, check, open_row, own_code
from tests.support.fixtures.recovering_in_a_browser_fixtures import EIGHT_DAYS_S
from tests.support.fixtures.registering_in_a_browser_fixtures import NOT_KNOWN_YET, PASSPHRASE
from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.jumping_clock import clocked_network, let_pass, needs_compiler
from tests.support.running_network import RunningNetwork

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_compiler]

SAID = "Found unconscious, wears an insulin pump"


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """A network whose seven days of waiting pass in a moment."""
    with clocked_network(tmp_path_factory.mktemp("lost")) as running:
        yield replace(running, is_one_story=True)


def test_who_has_lost_their_phone_sees_their_old_data_again(network: RunningNetwork, tmp_path: Path) -> None:
    pages = {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}
    olga, tim = (register(network, *who) for who in (("olga", "north"), ("tim", "west")))
    network.add_record("olga")
    network.settle()
    opening = ("--patient", "olga", "--reason", "OVRER", "--words", SAID, "--as", "ben")
    network.ask("access", "emergency", *opening, "--node", "south")

    choose_who_can_help(network, pages["north"], tim, network.ask("key", "show", "ben")["did"])
    with browsing() as phone:
        phone.resize(*PHONE)
        phone.keep_downloads(tmp_path)
        phone.open(pages["north"])
        code = make_a_new_key(phone, olga)
        with browsing("de") as his:
            sign_in(his, pages["west"], network, "tim")
            his.press("nav a", "Konto")
            his.press("#to-openers")
            his.press("a", "Konto wiederherstellen")
            confirm(his, code, "noch eine Person")
        phone.see("#first-step", "One person has confirmed it")
        with browsing() as ward:
            sign_in(ward, pages["south"], network, "ben")
            ward.press("#lost-key")
            confirm(ward, code, "In seven days")
        phone.see("#second-step", "Until")
        check(phone, NOT_KNOWN_YET)

        let_pass(network, EIGHT_DAYS_S)
        phone.see("#code-for-desk")
        with staff_pages(network, "north") as desk:
            desk.resize(*DESKTOP)
            desk.press("nav a", "Registration")
            add_person(desk, "Pia Lind", "3.2.1950", "815")
            scan_phone(desk, phone)
            desk.see("#check", "has lost portal access")
            check(desk)
            desk.press("#confirm")
            desk.see("#visitor h3", "The new sign-in is in place")
        phone.see("#said", "Everything is as before")
        assert SAID in open_row(phone, ".emergency")
        phone.press("nav a", "Records")
        phone.press("#all-records")
        phone.press("[data-kind=laboratory] .show")
        phone.see("[data-kind=laboratory] tbody th")
        phone.press("nav a", "Account")
        assert own_code(phone) == olga


def choose_who_can_help(network: RunningNetwork, page: str, *parties: str) -> None:
    with browsing() as old_phone:
        sign_in(old_phone, page, network, "olga")
        old_phone.press("nav a", "Account")
        old_phone.press("#to-openers")
        old_phone.press("a", "If I cannot sign in")
        old_phone.press("summary", "Choose people")
        for number, party in enumerate(parties):
            old_phone.write(f"[name=party{number}]", party)
        old_phone.press("#choose-parties .main")
        old_phone.see("#parties", "Any two of them")


def make_a_new_key(phone: Browser, patient: str) -> str:
    """Begin on a new phone; returns the code that it shows to those who can help."""
    phone.press("#lost")
    phone.write("[name=old]", patient)
    phone.write("[name=passphrase]", PASSPHRASE)
    phone.write("[name=again]", PASSPHRASE)
    check(phone)
    phone.press("#register button")
    phone.see("#first-step", "Two people confirm it")
    check(phone, NOT_KNOWN_YET)
    code: str = phone.run("return document.querySelector('#code-for-helpers').dataset.code")
    return code


def confirm(browser: Browser, code: str, said: str) -> None:
    browser.write("#name-key [name=code]", code)
    check(browser, NOT_CLOSE)
    browser.press("#name-key button")
    browser.see("#confirm-key")
    check(browser, NOT_CLOSE)
    browser.press("#confirm-key")
    browser.see("#said", said)
