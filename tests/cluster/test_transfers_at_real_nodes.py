"""ADT feeds by MLLP at real nodes: a transfer on the web pages, and the messages of a simulated hospital."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from testnet.demo_runner import DemoRunner
from testnet.demo_transfer import connect_adt_feed, send_by_mllp, vote_for_treatment_based_access
from tests.support.browser import browsing
from tests.support.desk_page import search
from tests.support.fixtures.pages_in_a_browser_fixtures import check
from tests.support.fixtures.pages_when_things_go_wrong_fixtures import sign_in
from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.fixtures.transfers_at_real_nodes_fixtures import SIMULATED, simulated_messages
from tests.support.running_network import running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]
NORTH = ("--node", "north")


@pytest.fixture(scope="module")
def town(tmp_path_factory):
    with running_network(tmp_path_factory.mktemp("t") / "net") as network:
        network.enrol()
        yield network


@pytest.fixture(scope="module")
def ports(town):
    runner = DemoRunner(town.cluster.folder)
    north = town.place("north")
    south = town.place("south")
    vote_for_treatment_based_access(runner, town.cluster)
    connect = partial(connect_adt_feed, runner, mllp_authority="SIMULATOR MRN", mllp_national_authority="NHSNBR")
    return {"north": connect(north, south), "south": connect(south, north)}


def other_charts(town, mrn, at):
    until(lambda: not town.ask("patient", "other-files", mrn, "--node", at)["unanswered"])
    return town.ask("patient", "other-files", mrn, "--node", at)


def test_the_desk_confirms_a_transfer_and_the_physician_sees_both_hospitals_allergies(town, ports, tmp_path):
    for at, mrn, substance in (("north", "101", "Penicillin"), ("south", "901", "Latex")):
        message = f"MSH|^~\\&|||||||ADT^A01|1|P|2.5\rPID|1||{mrn}||Berg^Ada||19600102|F|||1 Elm Row^^Leith\rPV1|1|I"
        assert b"MSA|AA" in send_by_mllp(ports[at], message.encode())
        chart = other_charts(town, mrn, at)["patient"]
        path = tmp_path / "allergy.json"
        path.write_text(json.dumps({"resourceType": "AllergyIntolerance", "code": {"text": substance}}))
        town.ask("record", "add", str(path), "--patient", chart, "--category", "allergy", "--node", at)
    assert town.run("patient", "worklist", "--node", "south").stdout.count("Ada Berg") == 2

    with staff_pages(town, "south") as desk:
        desk.press("nav a[href='#desk']")
        assert desk.see("#worklist table").count("Ada Berg") == 2
        check(desk)
        desk.press("#worklist button", "Same person")
        assert desk.see("#worklist .question").count("Ada Berg (born") == 2
        desk.press("#worklist .question .grave")
        until(lambda: desk.run("return document.querySelector('#worklist').hidden"))
    town.settle()
    with browsing() as physician:
        sign_in(physician, town.place("south").web, town, "ben")
        physician.run("location.hash = arguments[0]", f"#patient/{chart}")
        physician.press("#open-summary")
        physician.see("main", "Penicillin")
        physician.see("main", "Latex")
        assert physician.run("return document.querySelector('#gaps').hidden")
    assert "the matched chart at north" in town.run("access", "list", "--patient", "901", "--node", "south").stderr

    told = town.run("patient", "object", "101", *NORTH)
    assert "chart at south closes to other hospitals' treatments too" in " ".join((told.stdout + told.stderr).split())
    with browsing() as physician:
        why = ("--reason", "OVRER", "--words", "collapsed at home", "--as", "ben", "--node", "south")
        until(lambda: "opted out at north" in town.run("access", "emergency", "--patient", chart, *why).stdout)
        sign_in(physician, town.place("south").web, town, "ben")
        physician.run("location.hash = arguments[0]", f"#patient/{chart}")
        assert "Open without consent" not in physician.see("#other-files", "has opted out at")
        check(physician)


def test_the_operator_finds_a_message_and_its_sender_by_command_and_on_the_page(town, ports):
    message = b"MSH|^~\\&|PAS|NORTH|||||ADT^A08|4711|P|2.5\rPID|1||301||Holm^Eva||19700304|F"
    assert b"MSA|AA" in send_by_mllp(ports["north"], message)

    (arrival,) = town.ask("source", "status", "--message", "4711", *NORTH)["arrivals"]

    assert (arrival["sender"], arrival["type"]) == ("PAS@NORTH", "ADT^A08")
    assert "PAS@NORTH" in town.run("source", "status", *NORTH).stdout
    with staff_pages(town, "north") as operator:
        operator.press("nav a", "Network")
        operator.see("#feed", "PAS@NORTH")


@pytest.fixture
def duplicate(town, ports, tmp_path):
    """Pia has an account, and north admits her under a second MRN."""
    named = ("--given", "Pia", "--family", "Berg", "--born", "2.1.1960")
    town.ask("patient", "name", "201", "--patient", "pia", *named, *NORTH)
    admission = b"MSH|^~\\&|||||||ADT^A01|2|P|2.5\rPID|1||202||Berg^Pia||19600102|F\rPV1|1|I"
    assert b"MSA|AA" in send_by_mllp(ports["north"], admission)
    until(lambda: town.ask("patient", "worklist", *NORTH)["tasks"])
    path = tmp_path / "allergy.json"
    path.write_text(json.dumps({"resourceType": "AllergyIntolerance", "code": {"text": "Latex"}}))
    town.ask("record", "add", str(path), "--patient", "202", "--category", "allergy", *NORTH)
    return town.ask("patient", "show", "202", *NORTH)["did"]


def test_her_pages_name_a_duplicate_until_the_desk_has_moved_its_records(town, duplicate):
    with staff_pages(town, "north") as desk, browsing() as phone:
        desk.press("nav a[href='#desk']")
        search(desk, "Pia Berg", "2.1.1960")
        desk.press("button.person", "MRN 201")
        desk.press("#chart-links [data-kind=duplicate] button", "Same person")
        assert desk.see("#chart-links .question").count("Pia Berg (born") == 2
        desk.press("#chart-links .question .grave")
        desk.see("#chart-links [data-kind=move]")
        why = ("--reason", "OVRER", "--words", "collapsed at home")
        town.ask("access", "emergency", "--patient", duplicate, *why, "--as", "ben", "--node", "south")
        town.settle()

        sign_in(phone, town.place("north").web, town, "pia")
        phone.run("location.hash = '#let-in/east'")
        phone.press("#next")
        phone.see("#other-charts", "another health record of yours")
        phone.run("location.hash = '#seen'")
        phone.press("#checked summary")
        assert "Another account" not in phone.see("#checked", "No entry is missing")
        phone.see("main", "Opened your records in an emergency")
        phone.run("location.hash = '#allowed'")
        phone.press("#close-file summary")
        phone.see("#not-erased", "This erases only this health record")

        desk.press("#chart-links button", "move the records")
        desk.see("#chart-links .question", "Nobody can undo this")
        desk.press("#chart-links .question .grave")
        until(lambda: desk.run("return !document.querySelector('#chart-links [data-kind=move]')"))
        desk.press("summary", "opt-out")
        desk.write("#objection [name=number]", "201")
        desk.write("#objection [name=by]", "Carla Roth")
        desk.press("#objection button")
        desk.see("#opt-out-form", "has an account, so an opt-out changes nothing")

    listed = town.ask("record", "list", "--patient", "pia", *NORTH)
    assert ([each["category"] for each in listed["records"]], "incomplete" in listed) == (["allergy"], False)


@pytest.mark.skipif(not SIMULATED.exists(), reason="the messages of Simulated Hospital are absent")
def test_400_admissions_and_40_transfers_need_no_manual_work(town, ports):
    feed = [each for each in simulated_messages() if b"|ADT^" in each]

    for at, sent in (("north", feed), ("south", feed[-40:])):
        with ThreadPoolExecutor(4) as pool:
            acks = [*pool.map(partial(send_by_mllp, ports[at]), sent)]
        assert [each for each in acks if b"MSA|CA" not in each] == []

    mrns = [re.search(rb"PID\|1\|(\d+)", each)[1].decode() for each in feed[-40:]]
    assert {tuple(each["grade"] for each in other_charts(town, mrn, "south")["files"]) for mrn in mrns} == {("match",)}
    # The only merge joins two patients with different NHS numbers.
    (task,) = town.ask("patient", "worklist", "--node", "north")["tasks"]
    assert "national identifier" in task["differs"]
    town.ask("patient", "worklist", "--same", task["task"], "--node", "north")
    for at in ports:
        assert town.ask("patient", "worklist", "--node", at)["tasks"] == []
        # These nodes have no source.mllp_store, and rightly say that they discard the messages' allergies.
        codes = [each["code"] for each in town.ask("source", "problems", "--node", at)["problems"]]
        assert codes == ["source.message_discarded"]
