"""What the pages warn of is really missing, and each read has its own ground. The patient is the pilot's Rosa."""

import json
from contextlib import closing
from datetime import UTC, datetime

import pytest

from caretrace import Client, Wallet
from testnet.pilot.feeds import MllpSender
from tests.support.browser import browsing
from tests.support.fixtures.pages_in_a_browser_fixtures import NAMED, SAID, check, open_row
from tests.support.fixtures.pages_when_things_go_wrong_fixtures import sign_in
from tests.support.fixtures.staff_logins_in_a_browser_fixtures import log_in
from tests.support.pilot_pages import ENTER, open_chart_at_south, unfold_status
from tests.support.running_network import running_network, until
from tests.support.settled_charts import await_charts

pytestmark = [pytest.mark.cluster, pytest.mark.long]
NORTH = ("--node", "north")
AS_ROSA = ("--as", "rosa", *NORTH)
ID_CHECK = ("--seen", "photo-id", "--checked-by", "Carla Roth", "--yes")
LOADED = "#chart[aria-busy=false]"
TEXTS = "return [...document.querySelectorAll(arguments[0])].map((each) => each.innerText)"


@pytest.fixture(scope="module")
def pilot(tmp_path_factory):
    folder = tmp_path_factory.mktemp("p") / "net"
    with running_network(folder, "--pilot", has_people=True, is_one_story=True) as network:
        await_charts(network)
        network.ask("key", "new", "rosa", "--no-passphrase")
        network.ask("patient", "claim", "N5001", *ID_CHECK, *AS_ROSA)
        yield network


@pytest.fixture(scope="module")
def pc(pilot):
    with browsing() as browser:
        browser.resize(1280, 800)
        yield browser


@pytest.fixture(scope="module")
def phone(pilot):
    with browsing() as browser:
        sign_in(browser, pilot.place("north").web, pilot, "rosa")
        yield browser


def send_from_north(pilot, kind, *segments):
    header = f"MSH|^~\\&|HIS|NORTH|CARETRACE|NORTH|202603020900+0000||{kind}|{kind[:3]}-1|P|2.5"
    with closing(MllpSender(pilot.place("north").mllp)) as feed:
        feed.send("\r".join((header, "PID|1||N5001^^^NORTH^MR||Lindqvist^Rosa||19490412|F", *segments)))
    await_charts(pilot)


def open_chart(pc, pilot):
    pc.forget_logins()
    open_chart_at_south(pc, pilot.cluster, "S8001")
    pc.see(LOADED)


def test_a_refused_transfusion_closes_nothing(pilot, pc):
    send_from_north(pilot, "ADT^A08", "PV1|1|O", f"CON|1|BLD^Blood transfusion^L|BT-01{'|' * 8}R")

    open_chart(pc, pilot)

    assert "North" in pc.see("[data-section=allergies]", "Anaphylaxis")
    assert "withh" not in pc.see("main")
    tasks = pilot.ask("patient", "worklist", "--patient", "N5001", *NORTH)["tasks"]
    assert [each["kind"] for each in tasks] == ["matched"]


def test_one_withheld_letter_is_one_quiet_line(pilot, pc):
    letter = "TXA|1|PN|TX|20260301||||||||E1|||||AU|0^Normal^L", "OBX|1|TX|||Walks daily||||||F"
    send_from_north(pilot, "MDM^T02", *letter)

    open_chart(pc, pilot)

    pc.see("#status:not(.warns) > summary", "North Hospital withholds some letters and documents")
    unfold_status(pc)
    said = pc.see("main")
    alarms = ("Allergies incomplete", "Alerts incomplete", "another patient", "Not loaded", "Try again", "Walks daily")
    assert [each for each in alarms if each in said] == []
    check(pc, "favicon.ico")


def test_the_reads_of_an_outages_emergency_are_not_put_down_to_her_consent(pilot, pc, phone):
    pilot.ask("consent", "grant", "--to", "south", "--purpose", "TREAT", *AS_ROSA)
    pilot.settle()
    open_chart(pc, pilot)
    pilot.kill("east", "west")
    until(lambda: all(pilot.status(each).get("in_outage") for each in ("north", "south")))
    pc.forget_logins()
    pc.open(f"http://{pilot.place('south').gateway}/")
    log_in(pc, "Dr Kenji Ito")
    pc.write("#search [name=number]", f"S8001{ENTER}")
    pc.press("#break-glass")
    pc.write("textarea", SAID)
    pc.press("#glass button")
    pc.see(f"{LOADED} [data-section=medicines]", "apixaban")

    pc.reload()
    pc.press("#open-summary")
    pc.see(f"{LOADED} [data-section=medicines]", "apixaban")
    for name in ("east", "west"):
        pilot.run("start", "--background", "--home", str(pilot.place(name).home))
    until(lambda: not any(pilot.status(each).get("owed_entries") for each in ("north", "south")))
    pilot.settle()

    phone.press("nav a", "Activity")
    urgent = open_row(phone, "[data-came=read]", "in an emergency")
    assert ("Opened a record again" in urgent, "With your consent" in urgent) == (True, False)


def test_home_names_a_letter_of_normal_confidentiality_but_no_sensitive_result(pilot, phone):
    result = {"resourceType": "Observation", "status": "final", "code": {"text": "Viral load"}}
    file = pilot.folder / "result.json"
    file.write_text(json.dumps(result | {"effectiveDateTime": datetime.now(UTC).isoformat()}))
    about = ("--patient", "rosa", "--category", "laboratory", "--sensitivity", "HIV")
    pilot.ask("record", "add", str(file), *about, *NORTH)

    phone.press("nav a", "Home")

    assert "Viral load" not in phone.see(NAMED, "Discharge summary")


def hide_potassium(pilot):
    """The discharge summary repeats one of these results."""
    records = Client(str(pilot.place("north").home), Wallet(pilot.folder / "wallet"), signer="rosa").records
    results = [each.id for each in records.of_patient() if each.category == "laboratory"]
    for reading in records.read_many(results):
        if b"2823-3" in reading.content:
            pilot.ask("consent", "exclude", "--record", reading.record, *AS_ROSA)


def alarms_under_records(phone):
    phone.press("nav a", "Records")
    phone.see(f"{LOADED} a[data-section=allergies]")
    said = phone.see("main")
    return {each: said.count(each) for each in ("Not opened", "Incomplete", "not allowed")}


def test_a_hidden_result_raises_no_alarm_for_her_son_and_is_not_named_on_home(pilot, phone):
    pilot.ask("key", "new", "tomek", "--no-passphrase")
    pilot.ask("patient", "register", "--as", "tomek", *NORTH)
    pilot.ask("patient", "delegate", "--to", "tomek", "--scope", "read", "--until", "7d", *AS_ROSA)
    with browsing() as his:
        sign_in(his, pilot.place("north").web, pilot, "tomek")
        his.press("nav a", "Account")
        his.press("main a", "People I act for")
        his.press("main a, main button", "Open their page")
        his.see("main[data-page=home]")
        # He is told that her chart at south is not his to read.
        before = alarms_under_records(his)

        hide_potassium(pilot)
        his.press("nav a", "Home")
        his.see("main[data-page=home]")
        his.reload()

        assert alarms_under_records(his) == before
        his.press("a[data-section=results]")
        assert "Potassium" not in his.see("section[data-section=results]")

    phone.press("nav a", "Activity")
    phone.see("[data-came=read]")
    assert phone.run(TEXTS, "[data-came=refused]") == []
    phone.press("nav a", "Home")
    phone.see(NAMED)
    assert phone.run(TEXTS, "#new a") == ["Letters and documents", "Laboratory results"]
