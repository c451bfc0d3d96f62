"""A patient with an account is registered a second time. She and the desk see both charts on their pages."""

import json
from pathlib import Path

import pytest

from testnet.demo_runner import DemoRunner
from testnet.demo_transfer import connect_adt_feed, send_by_mllp, vote_for_treatment_based_access
from tests.cluster.test_pages_when_things_go_wrong import sign_in
from tests.cluster.test_staff_pages import staff_pages
from tests.support.browser import browsing
from tests.support.desk_page import search
from tests.support.running_network import running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]
NORTH = ("--node", "north")


@pytest.fixture
def town(tmp_path):
    with running_network(tmp_path / "net") as network:
        network.enrol()
        runner = DemoRunner(network.cluster.folder)
        vote_for_treatment_based_access(runner, network.cluster)
        port = connect_adt_feed(runner, network.place("north"), network.place("south"))
        named = ("--given", "Pia", "--family", "Berg", "--born", "2.1.1960")
        network.ask("patient", "name", "101", "--patient", "pia", *named, *NORTH)
        admission = b"MSH|^~\\&|||||||ADT^A01|1|P|2.5\rPID|1||102||Berg^Pia||19600102|F\rPV1|1|I"
        assert b"MSA|AA" in send_by_mllp(port, admission)
        until(lambda: network.ask("patient", "worklist", *NORTH)["tasks"])
        path = tmp_path / "allergy.json"
        path.write_text(json.dumps({"resourceType": "AllergyIntolerance", "code": {"text": "Latex"}}))
        network.ask("record", "add", str(path), "--patient", "102", "--category", "allergy", *NORTH)
        yield network


def test_her_pages_name_a_duplicate_until_the_desk_has_moved_its_records(town):
    with staff_pages(town, "north") as desk, browsing() as phone:
        desk.resize(1300, 1300)  # P
        desk.press("nav a[href='#desk']")
        search(desk, "Pia Berg", "2.1.1960")
        desk.press("button.person", "MRN 101")
        desk.press("#chart-links [data-kind=duplicate] button", "Same person")
        assert desk.see("#chart-links .question").count("Pia Berg (born") == 2
        desk.picture(Path("/tmp/person1.png"))  # P
        desk.press("#chart-links [data-confirm]")
        desk.see("#chart-links [data-kind=move]")
        town.ask(
            "access",
            "emergency",
            "--patient",
            town.ask("patient", "show", "102", *NORTH)["did"],
            "--reason",
            "OVRER",
            "--words",
            "collapsed at home",
            "--as",
            "ben",
            "--node",
            "south",
        )
        town.settle()

        sign_in(phone, town.place("north").web, town, "pia")
        phone.run("location.hash = '#let-in'")
        phone.see("#other-charts", "another health record of yours")
        phone.run("location.hash = '#seen'")
        phone.see("main", "emergency")
        phone.press("#checked summary")
        phone.resize(420, 1400)
        phone.picture(Path("/tmp/person2.png"))  # P
        assert "not checked" not in phone.see("#checked")
        phone.run("location.hash = '#allowed'")
        phone.press("#close-file summary")
        phone.see("#not-erased", "This does not erase everything")
        phone.picture(Path("/tmp/person3.png"))  # P

        desk.press("#chart-links button", "move the records")
        desk.see("#chart-links .question", "Nobody can undo this")
        desk.press("#chart-links [data-confirm]")
        until(lambda: desk.run("return document.querySelector('#chart-links').hidden"))
        desk.press("summary", "opt-out")
        desk.write("#objection [name=number]", "101")
        desk.write("#objection [name=by]", "Carla Roth")
        desk.press("#objection button")
        desk.see("#opt-out-form", "Pia Berg, born")
        desk.picture(Path("/tmp/person4.png"))  # P
        desk.write("#opt-out-form [name=by]", "Carla Roth")
        desk.press("#opt-out-form button")
        desk.see("#said", "has an account")

    listed = town.ask("record", "list", "--patient", "pia", *NORTH)
    assert ([each["category"] for each in listed["records"]], "incomplete" in listed) == (["allergy"], False)
