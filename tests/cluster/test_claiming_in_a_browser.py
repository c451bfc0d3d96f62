"""Files without a key on real nodes: an emergency finds one, and the desk gives one to its patient or a parent."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.test_pages_in_a_browser import check, own_code
from tests.cluster.test_registering_in_a_browser import NOT_KNOWN_YET, PASSPHRASE
from tests.cluster.test_staff_pages import staff_pages
from tests.support.browser import Browser, browsing
from tests.support.running_network import RunningNetwork, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SETTINGS = {"CARETRACE_DRAFT_PROTOCOL": "1", "CARETRACE_REGISTER_WITHOUT_KEY": "true"}


@pytest.fixture(scope="module")
def town(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("c") / "net", "--protocol", "4", environment=SETTINGS) as network:
        network.enrol()
        yield network


def ask(town: RunningNetwork, command: str) -> dict:
    return town.ask(*command.split(), "--node", "north")


def make_file(desk: Browser, given: str, born: str) -> str:
    desk.press("nav a", "Desk")
    desk.press("summary", "has no key yet")
    desk.write("#find-file [name=name]", f"{given} Meyer")
    desk.write("#find-file [name=birth_date]", born)
    desk.press("#find-file button")
    desk.press("#files .register")
    return desk.see("#files .code")


def test_a_patient_claims_their_file_on_their_phone_and_the_hospital_knows_who_has_checked(
    town: RunningNetwork, tmp_path: Path
) -> None:
    ask(town, "patient name 4712 --given Una --family Meyer --born 9.2.1951")
    pages = {node["name"]: node["pages"] for node in town.ask("testnet", "status")["nodes"]}
    with browsing() as phone, staff_pages(town, "north") as desk:
        did = make_file(desk, "Una", "9.2.1951")
        phone.keep_downloads(tmp_path)
        phone.open(pages["north"])
        phone.press("#new-here")
        phone.press("#claim-file")
        phone.write("#register [name=old]", ask(town, "patient show pia")["did"])
        phone.write("#register [name=passphrase]", PASSPHRASE)
        phone.write("[name=again]", PASSPHRASE)
        phone.press("#register button")
        phone.see("#register [role=alert]", "has a key already")
        phone.write("#register [name=old]", did)
        phone.press("#register button")
        letters = phone.see("#code-for-desk strong")

        desk.write("#desk [name=code]", phone.run("return document.querySelector('#code-for-desk').dataset.code"))
        desk.press("#desk button")
        desk.see("#claim strong", "Una Meyer")
        desk.see("#claim .only-guard", "Your check is the only guard against an impostor")
        assert desk.see("#claim .whole") == letters
        assert not desk.run("return document.querySelector('#claim').checkValidity()")
        check(desk)
        desk.press("#claim .choice", "identity card")
        desk.write("#claim [name=by]", "Carla Roth")
        desk.press("#confirm")
        desk.see("#registered", "The patient has their file")

        phone.see("#said", "has registered you")
        check(phone, NOT_KNOWN_YET)
        phone.press("nav a", "Account")
        assert own_code(phone) == did
    assert [(each["by"], each["evidence"]) for each in ask(town, "patient checks 4712")["checks"]] == [
        ("Carla Roth", "photo-id")
    ]


def test_the_desk_lets_a_parent_act_for_a_child_and_notes_an_objection(town: RunningNetwork) -> None:
    ask(town, "patient name 4713 --given Kim --family Meyer --born 1.3.2020")
    parent = ask(town, "patient show pia")["did"]
    with staff_pages(town, "north") as desk:
        did = make_file(desk, "Kim", "1.3.2020")
        desk.press("#files summary")
        desk.write(".parent [name=parent]", parent)
        desk.run("document.querySelector('.parent [name=until]').value = '2099-03-01'")
        desk.press(".parent .choice", "birth certificate")
        desk.write(".parent [name=by]", "Carla Roth")
        desk.see(".parent .only-guard")
        check(desk)
        desk.press(".parent button")
        desk.see("#said", "The parent now acts for the child")

        desk.press("summary", "objects")
        desk.write("#objection [name=number]", "4713")
        desk.write("#objection [name=by]", "Carla Roth")
        desk.press("#objection button")
        desk.see("#said", "A file exists, and is now closed")
        check(desk)

    (acting,) = ask(town, f"patient delegates {did}")["delegates"]
    assert (acting["delegate"], acting["attested_by"], acting["until"][:4]) == (parent, ["north"], "2099")
    assert ask(town, "patient checks 4713")["objected"]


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
