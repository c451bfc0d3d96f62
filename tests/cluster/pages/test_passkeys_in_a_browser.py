"""Patients sign in with a passkey or a printed sheet, in Chromium with its virtual authenticator."""

import re
from pathlib import Path

import pytest

from caretrace.keys.did import parse_did
from node.hospital.people.key_backups import WrappedKeyBackupStore
from node.settings.home import Home
from tests.support.browser import Browser, browsing
from tests.support.desk_page import register_phone
from tests.support.fixtures.pages_in_a_browser_fixtures import PHONE, SAID, check, open_row
from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.running_network import RunningNetwork, until
from tests.support.second_chart import add_second_chart
from tests.support.source_tree import ROOT
from tests.support.store_damage import reading

pytestmark = pytest.mark.cluster

NAME = "Vera Lindqvist"
PASSPHRASE = "correct horse battery staple"
UNKNOWN_KEY = r"/v1/.* 401"
COUNTING = """
    window.counted = { taps: 0, touches: 0 };
    addEventListener('click', () => { counted.taps += 1; }, true);
    for (const name of navigator.credentials ? ['create', 'get'] : []) {
      const ask = navigator.credentials[name].bind(navigator.credentials);
      navigator.credentials[name] = (options) => { counted.touches += 1; return ask(options); };
    }"""
# The power fails when the page is about to send a call to the ledger.
POWER_FAILS = """
    const ask = window.fetch;
    window.fetch = (path, options) => (path === '/v1/transactions'
      ? new Promise(() => { window.isOff = true; }) : ask(path, options));"""


def passkeys(device: Browser, authenticator: str) -> int:
    return len(device.command("WebAuthn.getCredentials", authenticatorId=authenticator)["credentials"])


def open_empty(device: Browser, address: str) -> None:
    """Open a page after the browser has forgotten everything, as Safari does after a week."""
    device.open("about:blank")
    device.command("Storage.clearDataForOrigin", origin=address.rstrip("/"), storageTypes="all")
    device.open(address)


def sheet_of(device: Browser) -> str:
    return device.see("#sheet .letters")


def test_a_patient_registers_with_a_passkey_and_locks_a_thief_out_at_the_second_hospital(
    network: RunningNetwork,
) -> None:
    north = next(node["web"] for node in network.ask("testnet", "status")["nodes"] if node["name"] == "north")
    with browsing() as phone, browsing() as tablet:
        for device in (phone, tablet):
            device.resize(*PHONE)
            device.begin_pages_with(COUNTING)
        of_phone = phone.add_authenticator()
        of_tablet = tablet.add_authenticator()
        did = register(phone, network, north)
        sheet = sheet_of(phone)
        second = phone.see("#second-hospital strong")
        assert second.startswith("http://localhost:")
        assert second != north.rstrip("/")
        ask_for_mail(phone, network)
        emergency = ("access", "emergency", "--patient", did, "--reason", "OVRER", "--words", SAID)
        network.ask(*emergency, "--as", "ben", "--node", "south")

        tablet.open(second)
        tablet.press("#use-sheet")
        tablet.write("[name=code]", sheet.lower().replace("-", " ").replace("o", "0"))
        check(tablet)
        tablet.press("#open-sheet button")
        tablet.see("#said", f"signed in as {NAME}")
        begin_a_new_key_and_lose_power(tablet)

        open_empty(phone, north)
        phone.see("#touch")
        check(phone, UNKNOWN_KEY)
        phone.press("#touch")
        phone.see("#said", f"signed in as {NAME}")
        assert phone.run("return counted") == {"taps": 1, "touches": 1}

        tablet.open(second)
        tablet.press("#unfinished button")
        tablet.see("#after-theft")
        assert sheet_of(tablet) != sheet
        assert passkeys(tablet, of_tablet) == 1
        check(tablet, UNKNOWN_KEY)

        network.settle()
        phone.open(north)
        phone.press("#sign-in-again #touch")
        phone.see("#said.wrong", "was removed or replaced")
        assert passkeys(phone, of_phone) == 0
        open_empty(phone, north)
        phone.press("#lost")
        phone.write("[name=old]", did)
        phone.press("[name=passphrase]")
        phone.see("#nobody-chosen")

        # The reason of the emergency was sealed to the old key.
        tablet.open(f"{north}#allowed")  # As from a link in an e-mail.
        tablet.press("#touch")
        tablet.see("main[data-page=allowed]")
        tablet.press("nav a", "Activity")
        assert SAID in open_row(tablet, ".emergency")
        read_the_mail_and_turn_it_off(tablet, network)
        share_the_device(tablet, of_tablet)


def register(phone: Browser, network: RunningNetwork, north: str) -> str:
    phone.open(north)
    phone.press("#new-here")
    phone.write("#with-passkey [name=name]", NAME)
    check(phone)
    phone.press("#with-passkey button")
    phone.see("#code-for-desk")
    assert phone.run("return counted") == {"taps": 2, "touches": 2}
    check(phone, UNKNOWN_KEY)
    phone.open(north)  # The page is closed on the way to the hospital.
    phone.see("#code-for-desk")
    with staff_pages(network, "north") as desk:
        register_phone(desk, phone, NAME, "815")
    did: str = network.ask("patient", "find", "815", "--node", "north")["patients"][0]["patient"]
    phone.see("#show-sheet")
    assert phone.run("return document.querySelector('#sheet')") is None
    phone.press("#show-sheet")
    phone.see("#sheet", NAME)
    phone.see("#no-helpers")
    check(phone, UNKNOWN_KEY)
    return did


def mail_with(network: RunningNetwork, words: str) -> str:
    def found() -> list[str]:
        return [each["text"] for each in network.ask("testnet", "mail")["messages"] if words in each["text"]]

    until(found)
    return found()[0]


def ask_for_mail(phone: Browser, network: RunningNetwork) -> None:
    phone.press("nav a", "Account")
    phone.press("main a", "Notifications")
    phone.write("#choose [name=address]", " Vera@Straße.example")
    check(phone, UNKNOWN_KEY)
    phone.press("#choose button")
    phone.see("#pending", "Vera@straße.example")
    phone.write("#pending [name=code]", re.search(r"\d{4} \d{4}", mail_with(network, "this code"))[0])
    check(phone, UNKNOWN_KEY)
    phone.press("#pending button", "Confirm")
    phone.see("#confirmed")


def read_the_mail_and_turn_it_off(tablet: Browser, network: RunningNetwork) -> None:
    assert SAID not in mail_with(network, "in an emergency")
    mail_with(network, "has replaced your sign-in")
    tablet.press("#no-proof a")
    tablet.see("#confirmed.alarm", "before your sign-in was replaced")
    check(tablet, UNKNOWN_KEY)
    tablet.press("#mail-off")
    tablet.press("#mail-off-sure")
    tablet.see("#said", "Messages are off")
    mail_with(network, "were turned off")


def begin_a_new_key_and_lose_power(tablet: Browser) -> None:
    tablet.see("#lost-phone", "Is your phone lost?")
    check(tablet)
    tablet.press("#lost-phone a")
    tablet.see("#new-key")
    tablet.press("nav a", "Account")
    tablet.press("#to-openers")
    tablet.see("#other-copy", "has confirmed")
    boxes = tablet.run("return [...document.querySelectorAll('#boxes li')].map((each) => each.innerText)")
    assert (len(set(boxes)), sum("Last used on" in each for each in boxes)) == (3, 1)
    assert ", Chrome" in boxes[-1].splitlines()[0], "the passkey that this device has made"
    tablet.press("summary", "Add a passkey")
    tablet.press("summary", "Make a new sign-in")
    check(tablet)
    tablet.run(POWER_FAILS)
    tablet.press("#new-key button")
    until(lambda: tablet.run("return window.isOff"))
    tablet.open("about:blank")


def share_the_device(tablet: Browser, authenticator: str) -> None:
    """Another member of the family makes a passkey, which does not replace the first. Then they start again."""
    tablet.press("nav a", "Account")
    tablet.press("#sign-out")
    tablet.press("#sign-out-sure")
    tablet.press("#new-here")
    tablet.write("#with-passkey [name=name]", NAME)
    tablet.press("#with-passkey button")
    tablet.press("#start-again")
    assert passkeys(tablet, authenticator) == 2
    tablet.press("#start-again-sure")
    tablet.press("#touch")
    tablet.see("#said", "signed in as")


@pytest.mark.long
def test_a_key_file_gets_a_passkey_and_remains_where_passkeys_have_no_secret(
    network: RunningNetwork, tmp_path: Path
) -> None:
    north = next(node["web"] for node in network.ask("testnet", "status")["nodes"] if node["name"] == "north")
    network.ask("key", "new", "olga", "--no-passphrase")
    did = network.ask("patient", "register", "--as", "olga", "--node", "north")["patient"]
    key_file = str(network.folder / "wallet" / "olga.key")
    with browsing("de") as phone:
        phone.resize(*PHONE)
        phone.keep_downloads(tmp_path)
        old = phone.add_authenticator(has_prf=False)
        phone.open(f"{north}#register")
        phone.write("#with-passkey [name=name]", "Olga")
        phone.press("#with-passkey button")
        phone.see("#said.wrong", "Sicherungsdatei")
        phone.see("#register [name=passphrase]")
        assert passkeys(phone, old) == 0
        phone.command("WebAuthn.removeVirtualAuthenticator", authenticatorId=old)

        new = phone.add_authenticator()
        phone.open(north)
        phone.press("#other-ways summary")
        phone.write("#open [name=file]", key_file)
        phone.press("#open button")
        phone.see("#said", "Sie sind angemeldet")
        phone.open(f"{north}#openers")
        phone.press("summary", "hinzufügen")
        phone.write("#add [name=name]", "Olga Müller")
        phone.write("#add [name=file]", key_file)
        check(phone)
        phone.press("#add button")
        phone.see("#boxes [data-kind=passkey]")
        phone.press("summary", "hinzufügen")
        phone.press("#add .choice", "Wiederherstellungscode zum Drucken")
        phone.press("#add button")
        sheet = sheet_of(phone)
        phone.press("#printed")
        phone.see("main[data-page=home]")
        lose_the_boxes(network, did)
        phone.open(f"{north}#openers")
        phone.press("#remove-0")
        phone.press("#remove-0-sure")
        phone.see("#said", "entfernt")
        assert passkeys(phone, new) == 0

        saved = save_and_replace_the_key_file(phone, sheet, tmp_path)
        open_empty(phone, north)
        phone.press("#other-ways summary")
        phone.write("#open [name=file]", str(saved))
        phone.write("#open [name=passphrase]", PASSPHRASE)
        phone.press("#open button")
        phone.see("#said.wrong", "ersetzt")


def lose_the_boxes(network: RunningNetwork, did: str) -> None:
    """North starts without its file of boxes, and gets them from the second hospital without being asked."""
    path = Home(network.place("north").home).key_boxes_file
    network.kill("north")
    path.unlink()
    network.start("north")

    def stored() -> bytes:
        with reading(path.parent) as store:
            return WrappedKeyBackupStore(path, store).load(parse_did(did))

    until(stored)


def save_and_replace_the_key_file(phone: Browser, sheet: str, folder: Path) -> Path:
    """Returns the file of the key that was replaced."""
    phone.press("summary", "hinzufügen")
    phone.press("#add .choice", "mit Passwort")
    phone.write("#add [name=code]", sheet)
    for name in ("passphrase", "again"):
        phone.write(f"#add [name={name}]", PASSPHRASE)
    phone.press("#add button")
    until(lambda: list(folder.glob("*.key")))
    (saved,) = folder.glob("*.key")
    phone.press("summary", "Neuen Zugang")
    phone.press("#new-key .choice", "mit Passwort")
    for name in ("passphrase", "again"):
        phone.write(f"#new-key [name={name}]", PASSPHRASE)
    check(phone)
    phone.press("#new-key button")
    phone.see("#after-theft")
    phone.see(".none", "keinen Passkey")
    return saved


@pytest.mark.long
@pytest.mark.parametrize("language", ["en", "de"])
def test_every_page_of_a_patient_is_accessible_on_a_phone(network: RunningNetwork, language: str) -> None:
    north = next(node["pages"] for node in network.ask("testnet", "status")["nodes"] if node["name"] == "north")
    (offered,) = re.findall(r"(?s)\n  patient: \[(.*?)\]", (ROOT / "node/web/pages/app.js").read_text("utf-8"))
    name = f"ida-{language}"
    network.ask("key", "new", name, "--no-passphrase")
    network.ask("patient", "register", "--as", name, "--node", "north")
    network.add_record(name)
    add_second_chart(network, name)
    with browsing(language) as phone:
        phone.resize(*PHONE)
        phone.open(north)
        phone.press("#other-ways summary")
        phone.write("#open [name=file]", str(network.folder / "wallet" / f"{name}.key"))
        phone.press("#open button")
        phone.see("main[data-page=home]")
        for page in re.findall(r"'(.*?)'", offered):
            phone.run("location.hash = arguments[0]", page)
            phone.see(f"main[data-page={page}]:not([aria-busy])")
            phone.run("for (const each of document.querySelectorAll('main details')) each.open = true")
            assert phone.run("return document.querySelector('#again')") is None, page
            assert "Person …" not in phone.see("main"), "her second chart is no stranger"
            check(phone)
