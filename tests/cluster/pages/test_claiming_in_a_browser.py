"""Files without a key on real nodes: an emergency finds one, and the desk gives one to its patient or a parent."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.browser import Browser, browsing
from tests.support.desk_page import add_person, scan_phone, search
from tests.support.fixtures.pages_in_a_browser_fixtures import PHONE, check, own_code
from tests.support.fixtures.pages_when_things_go_wrong_fixtures import sign_in
from tests.support.fixtures.registering_in_a_browser_fixtures import NOT_KNOWN_YET, PASSPHRASE
from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.running_network import RunningNetwork, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SETTINGS = {"CARETRACE_REGISTER_WITHOUT_KEY": "true"}


@pytest.fixture(scope="module")
def town(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("c") / "net", environment=SETTINGS) as network:
        network.enrol()
        yield network


def ask(town: RunningNetwork, command: str) -> dict:
    return town.ask(*command.split(), "--node", "north")


def open_letter(desk: Browser) -> str:
    """Return the link in the letter of the person at the desk."""
    desk.press("#to-letter")
    desk.see("#letter", "This letter alone opens nothing")
    check(desk)
    assert "did:" not in desk.see("main")
    link = str(desk.run("return document.querySelector('#letter').dataset.link"))
    desk.press("#step-back")
    return link


def claim(desk: Browser, phone: Browser, name: str) -> None:
    letters = phone.see("#code-for-desk strong")
    scan_phone(desk, phone)
    desk.see("#check", name)
    desk.see("#check .only-guard", "Your check is the only guard against an impostor")
    assert desk.see("#check .whole") == letters
    assert not desk.run("return document.querySelector('#check').checkValidity()")
    check(desk)
    desk.press("#check .choice", "identity card")
    desk.write("#check [name=by]", "Carla Roth")
    desk.press("#confirm")
    desk.see("#visitor h3", "The patient has their chart")


def make_key(phone: Browser) -> None:
    phone.write("#register [name=passphrase]", PASSPHRASE)
    phone.write("[name=again]", PASSPHRASE)
    phone.press("#register button")


def test_a_patient_without_a_phone_gets_a_letter_and_claims_their_file_later(
    town: RunningNetwork, tmp_path: Path
) -> None:
    with browsing() as phone, staff_pages(town, "north") as desk:
        desk.press("nav a", "Registration")
        add_person(desk, "Una Meyer", "9.2.1951", "4712")
        link = open_letter(desk)
        phone.keep_downloads(tmp_path)
        phone.open(link.partition("#")[0].replace("localhost", "127.0.0.1"))  # This address has no passkeys.
        phone.press("#new-here")
        make_key(phone)
        scan_phone(desk, phone)
        desk.see("#said.wrong", "This person has a chart already")
        phone.press("#start-again")
        phone.press("#start-again-sure")

        phone.press("#new-here")
        phone.press("#claim-file")
        phone.write("#letter-code [name=old]", ask(town, "patient show pia")["did"])
        phone.press("#letter-code button")
        phone.see("main", "has claimed its record already")
        phone.write("#letter-code [name=old]", link)
        phone.press("#letter-code button")
        make_key(phone)
        claim(desk, phone, "Una Meyer")

        phone.see("#said", "has registered you")
        check(phone, NOT_KNOWN_YET)
        phone.press("nav a", "Account")
        checked = ask(town, "patient checks 4712")
        assert own_code(phone) == checked["patient"]
    assert [(each["by"], each["evidence"]) for each in checked["checks"]] == [("Carla Roth", "photo-id")]


def test_the_desk_adds_a_child_to_a_parents_account_and_the_child_takes_it_over_later(town: RunningNetwork) -> None:
    ask(town, "patient name 4710 --given Pia --family Meyer --born 3.4.1990 --patient pia")
    north = next(node["pages"] for node in town.ask("testnet", "status")["nodes"] if node["name"] == "north")
    with browsing() as phone, staff_pages(town, "north") as desk:
        add_a_child(desk)
        child = ask(town, "patient checks 4713")["patient"]
        (acting,) = ask(town, f"patient delegates {child}")["delegates"]
        assert (acting["attested_by"], acting["until"][:4]) == (["north"], "2038")
        town.add_record(child)

        phone.resize(*PHONE)
        sign_in(phone, north, town, "pia")
        phone.press("#family summary", "Pia Meyer")
        phone.press("#family button", "Kim Meyer")
        phone.see("#acts", "Kim Meyer")
        phone.press("nav a", "Sharing")
        phone.see("main", "as a parent or guardian")
        phone.press("#no-research")
        phone.press("#no-research-sure")
        phone.see("#said", "No study can get these records")
        phone.press("#to-hide")
        phone.press("#to-private")
        phone.press("#topic-hiv")
        phone.see("#said", "This topic is hidden now")
        check(phone)
        phone.press("#family summary", "Kim Meyer")
        phone.press("#family button", "Pia Meyer")
        phone.see("#family summary", "Pia Meyer")

        search(desk, "Kim Meyer", "1.3.2020")
        desk.press(".person", "Unclaimed chart")
        phone.add_authenticator()
        phone.open(open_letter(desk))  # The address differs from that of the parent's page, like another phone.
        phone.write("#with-passkey [name=name]", "Kim")
        phone.press("#with-passkey button")
        claim(desk, phone, "Kim Meyer")
        phone.see("#show-sheet")
        phone.run("location.hash = 'private'")
        phone.see("#topic-hiv[aria-checked=true]")
        phone.run("location.hash = 'helpers'")
        phone.see(f"[data-delegate='{acting['delegate']}']")
        phone.run("location.hash = 'allowed'")
        phone.see("main", "as a parent or guardian")
        phone.press("#close-file summary")
        phone.press("#close")
        phone.press("#close-sure")
        phone.see("#said", "The health record is closed. Erasures asked for: 1")
        phone.press("#close-file summary")
        phone.see("#close-file", "This health record is closed")


def add_a_child(desk: Browser) -> None:
    desk.press("nav a", "Registration")
    search(desk, "Pia Meyer", "3.4.1990")
    desk.press(".person", "Has an account")
    desk.press("#add-child")
    add_person(desk, "Kim Meyer", "1.3.2020", "4713", "#find-child")
    desk.press("#parent .choice", "birth certificate")
    desk.write("#parent [name=by]", "Carla Roth")
    desk.see("#parent .only-guard")
    desk.see("#parent", "From the age of 14")
    check(desk)
    desk.press("#appoint")
    desk.see("#appointed", "Pia Meyer acts for Kim Meyer until March 1, 2038")


def test_an_adult_dependant_needs_a_legal_ground_and_her_lists_may_be_incomplete(town: RunningNetwork) -> None:
    ask(town, "patient name 4710 --given Pia --family Meyer --born 3.4.1990 --patient pia")
    north = next(node["pages"] for node in town.ask("testnet", "status")["nodes"] if node["name"] == "north")
    with browsing() as phone, staff_pages(town, "north") as desk:
        desk.press("nav a", "Registration")
        search(desk, "Pia Meyer", "3.4.1990")
        desk.press(".person", "Has an account")
        desk.press("#add-child")
        add_person(desk, "Rita Meyer", "4.3.1958", "4760", "#find-child")
        assert "birth certificate" not in desk.see("#parent", "power of attorney")
        desk.press("#parent .choice", "A form that the patient has signed")
        desk.write("#parent [name=by]", "Carla Roth")
        desk.run("document.querySelector('#parent [name=until]').value = '2060-01-01'")
        check(desk)
        desk.press("#appoint")
        desk.see("#appointed", "Pia Meyer acts for Rita Meyer")
        checked = ask(town, "patient checks 4760")
        assert [each["evidence"] for each in checked["checks"]] == ["signed-form"]
        town.add_record(checked["patient"])

        phone.resize(*PHONE)
        sign_in(phone, north, town, "pia")
        phone.press("#family summary", "Pia Meyer")
        phone.press("#family button", "Rita Meyer")
        phone.see("#acts", "Rita Meyer")
        phone.press("nav a", "Records")
        phone.press("[data-group=sections] a", "Medicines")
        phone.see("[data-section=medicines]")
        phone.see("#for-another", "These lists may be incomplete")
        check(phone)


def test_the_desk_corrects_a_number_and_notes_an_objection(town: RunningNetwork) -> None:
    with staff_pages(town, "north") as desk:
        desk.press("nav a", "Registration")
        add_person(desk, "Ole Meyer", "5.6.1970", "4751")
        desk.press("#correct")
        desk.write("#visitor [name=number]", "4715")
        desk.press("#visitor .patient-name button")
        desk.see(".visitor", "MRN 4715")
        open_letter(desk)
        desk.press("summary", "opt-out")
        desk.write("#objection [name=number]", "4715")
        desk.write("#objection [name=by]", "Carla Roth")
        desk.press("#objection button")
        desk.see("#opt-out-form", "Ole Meyer, born")
        assert not ask(town, "patient checks 4715")["objected"]
        desk.write("#opt-out-form [name=by]", "Carla Roth")
        desk.press("#opt-out-form button")
        desk.see("#said", "is now closed, also in an emergency")
        check(desk)

    assert ask(town, "patient checks 4715")["objected"]
    assert [each["number"][-4:] for each in ask(town, "patient find Meyer --born 5.6.1970")["patients"]] == ["4715"]


def test_a_physician_of_another_hospital_finds_a_stranger_who_never_had_a_key(town: RunningNetwork) -> None:
    ask(town, "patient name 4714 --given Otto --family Weiß --born 3.4.1940")
    south = ("--wallet", str(town.folder / "wallet"), "--node", f"http://ben@{town.place('south').http}")
    found: list[dict] = []

    def north_answers() -> bool:
        answer = town.ask("patient", "find", "Otto Weiss", "--born", "3.4.1940", "--everywhere", *south)
        found[:] = answer["patients"]
        return "north" not in answer["unanswered"]

    until(north_answers)

    ((did, hospital),) = [(each["patient"], each["member"]) for each in found]
    emergency = ("--patient", did, "--reason", "OVRER", "--words", "unconscious", "--as", "ben", "--node", "south")
    assert (hospital, town.ask("access", "emergency", *emergency)["status"]) == ("north", "ok")
    again = ask(town, "patient register --without-key 4714")
    assert (again["patient"], again["new"]) == (did, False)
