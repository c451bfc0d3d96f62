"""A patient agrees to recovery at the desk when she registers, loses her phone, and gets back in with her ID."""

from pathlib import Path

import pytest

from tests.support.browser import Browser, browsing
from tests.support.desk_page import add_person, register_phone, scan_phone, search
from tests.support.fixtures.pages_in_a_browser_fixtures import DESKTOP, PHONE, check, own_code
from tests.support.fixtures.recovering_in_a_browser_fixtures import EIGHT_DAYS_S
from tests.support.fixtures.registering_in_a_browser_fixtures import NOT_KNOWN_YET, PASSPHRASE
from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.jumping_clock import clocked_network, let_pass, needs_compiler

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_compiler]


def make_key_file(phone: Browser) -> None:
    phone.write("[name=passphrase]", PASSPHRASE)
    phone.write("[name=again]", PASSPHRASE)
    check(phone)
    phone.press("#register button.main")


def find_olga(desk: Browser) -> None:
    desk.resize(*DESKTOP)
    desk.press("nav a", "Registration")
    search(desk, "Olga Lind", "3.2.1950")
    desk.press("#find-person button", "Olga Lind")
    desk.see("#lost-key")


def check_id(desk: Browser, phone: Browser, warning: str) -> None:
    desk.write("#desk [name=code]", phone.run("return document.querySelector('#code-for-helpers').dataset.code"))
    desk.press("#desk button.main")
    desk.see("#check", warning)
    desk.press("#check [value=photo-id]")
    desk.write("#check [name=by]", "Carla")
    check(desk)
    desk.press("#confirm")


def test_id_checks_at_two_hospitals_and_seven_days_bring_her_account_back(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    with (
        clocked_network(tmp_path_factory.mktemp("d")) as network,
        browsing() as old,
        browsing() as new,
    ):
        page = next(each["pages"] for each in network.ask("testnet", "status")["nodes"] if each["name"] == "north")
        for phone, address in ((old, "register"), (new, "register/lost")):
            phone.resize(*PHONE)
            phone.keep_downloads(tmp_path)
            phone.open(f"{page.rstrip('/')}/#{address}")
        old.see("main h1")
        old.run("document.querySelector('#register').closest('details')?.setAttribute('open', '')")
        old.press("#register [name=desk_recovery]")
        make_key_file(old)
        with staff_pages(network, "north") as desk:
            desk.resize(*DESKTOP)
            register_phone(desk, old, "Olga Lind", "815")
            old.see("nav a", "Account")
            assert "not switched on" not in old.see("#said")
            old.press("nav a", "Account")
            olga = own_code(old)
            old.run("location.hash = '#recovery'")
            old.see("#desk-recovery", "may let you back in")
            check(old, NOT_KNOWN_YET)

            new.write("[name=old]", olga)
            make_key_file(new)
            new.see("#first-step", "Show your ID at the desk")
            check(new, NOT_KNOWN_YET)
            desk.press("#next-person")
            find_olga(desk)
            desk.press("#lost-key")
            desk.see("#visitor", "check their ID")
            check_id(desk, new, "has agreed to this earlier")
            desk.see("#visitor h3", "A second confirmation is needed")
        new.see("#first-step", "one of two confirmations")
        with staff_pages(network, "south") as desk:
            desk.resize(*DESKTOP)
            desk.press("nav a", "Registration")
            add_person(desk, "Olga Lind", "3.2.1950", "16")
            desk.resize(*PHONE)
            check_id(desk, new, "does not know whose account")
            desk.see("#visitor h3", "The seven days have begun")
        new.see("#second-step", "Until")
        old.run("location.hash = '#home'")
        old.press("#new-key a")
        old.see("#pending", "North Hospital says")

        let_pass(network, EIGHT_DAYS_S)
        with staff_pages(network, "north") as desk:
            find_olga(desk)
            scan_phone(desk, new)
            desk.press("#confirm")
            desk.see("#registered")
        new.press("nav a", "Account")
        assert own_code(new) == olga
