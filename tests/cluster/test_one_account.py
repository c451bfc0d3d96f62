"""A transferred patient adds her second chart to her account by letter, and then acts on both, at real nodes."""

import json
import subprocess
import sys
import tomllib

import pytest

from testnet.demo_runner import DemoRunner
from testnet.demo_transfer import connect_adt_feed, send_by_mllp
from tests.support.browser import browsing
from tests.support.desk_page import search
from tests.support.fixtures.pages_in_a_browser_fixtures import check
from tests.support.fixtures.pages_when_things_go_wrong_fixtures import sign_in
from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.running_network import running_network, until
from tests.support.share_page import choose_hospital, share_now

pytestmark = [pytest.mark.cluster, pytest.mark.long]
NORTH = ("--node", "north")
SOUTH = ("--node", "south")
AS_PIA = ("--as", "pia", *NORTH)


@pytest.fixture(scope="module")
def town(tmp_path_factory):
    """Pia has an account at north, a matched chart at south, and an allergy in each."""
    tmp_path = tmp_path_factory.mktemp("t")
    with running_network(tmp_path / "net", is_one_story=True) as town:
        town.enrol()
        runner = DemoRunner(town.cluster.folder)
        settings = town.place("south").home / "config.toml"
        settings.write_text(f"activation_by_letter = true\n{settings.read_text()}")
        connect_adt_feed(runner, town.place("north"), town.place("south"))
        port = connect_adt_feed(runner, town.place("south"), town.place("north"))
        named = ("--given", "Pia", "--family", "Berg", "--born", "2.1.1960")
        town.ask("patient", "name", "101", "--patient", "pia", *named, *NORTH)
        admission = b"MSH|^~\\&|||||||ADT^A01|1|P|2.5\rPID|1||901||Berg^Pia||19600102|F|||1 Elm Row^^Leith\rPV1|1|I"
        assert b"MSA|AA" in send_by_mllp(port, admission)
        until(lambda: town.ask("patient", "worklist", *SOUTH)["tasks"])
        (task,) = town.ask("patient", "worklist", *SOUTH)["tasks"]
        town.ask("patient", "worklist", "--same", task["task"], *SOUTH)
        until(lambda: "match" in [e.get("grade") for e in town.ask("patient", "other-files", "101", *NORTH)["files"]])
        for mrn, substance, at in (("101", "Penicillin", NORTH), ("901", "Latex", SOUTH)):
            path = tmp_path / "allergy.json"
            path.write_text(json.dumps({"resourceType": "AllergyIntolerance", "code": {"text": substance}}))
            town.ask("record", "add", str(path), "--patient", mrn, "--category", "allergy", *at)
        yield town


def consents_at_south(town):
    return [each["status"] for each in town.ask("consent", "list", "--patient", "901", *SOUTH)["consents"]]


def code_from_the_desk(town):
    with staff_pages(town, "south") as desk:
        desk.press("nav a[href='#desk']")
        search(desk, "Pia Berg", "2.1.1960")
        desk.press("button.person", "MRN 901")
        desk.press("#owner-check [value=photo-id]")
        desk.write("#owner-check [name=by]", "Sam Oke")
        desk.press("#owner-check button")
        return desk.see("[data-kind=hand_over] .letter-code")


def activate_by_letter(town, phone):
    phone.run("location.hash = '#records'")
    phone.press("#gaps a")
    with staff_pages(town, "north") as desk:
        desk.press("nav a[href='#desk']")
        search(desk, "Pia Berg", "2.1.1960")
        desk.press("button.person", "MRN 101")
        desk.press("#check-owner")
        desk.press("#owner-check [value=photo-id]")
        desk.write("#owner-check [name=by]", "Carla Roth")
        desk.press("#owner-check button")
        desk.see("#said", "Saved")
    phone.press("[data-hospital=south] .order")
    phone.see("#said", "posts your letter")
    check(phone)
    with staff_pages(town, "south") as desk:
        desk.press("nav a[href='#desk']")
        desk.press(".show-letter")
        desk.see("#code-letter", "1 Elm Row")
        desk.command("Emulation.setEmulatedMedia", media="print")
        assert "MRN" not in desk.see("body"), "only the letter is printed"
        posted = desk.see(".letter-code")
    assert code_from_the_desk(town) == posted
    phone.write("[name=code]", posted)
    phone.press("[data-hospital=south] .main")
    phone.see("#said", "are now in your account")


def share_and_take_back(town, phone):
    assert consents_at_south(town) == [], "an earlier consent needs her word"
    phone.press(".extend")
    phone.see("#said", "now cover")
    phone.run("location.hash = '#let-in'")
    choose_hospital(phone, "East Hospital")
    share_now(phone)
    phone.see("main[data-page=allowed] #said")
    assert consents_at_south(town) == ["active", "active"]
    assert "Only for your records" not in phone.see("[data-consent]", "North Hospital and South Hospital")
    phone.press(".stop-now")
    phone.see("#said", "Sharing stopped")
    assert consents_at_south(town) == ["revoked", "active"]


def test_after_the_letter_she_has_one_list_one_consent_one_export_and_one_erasure(town, tmp_path):
    town.ask("consent", "grant", "--to", "ben", "--purpose", "TREAT", "--until", "7d", *AS_PIA)
    with browsing() as phone:
        sign_in(phone, town.place("north").web, town, "pia")
        activate_by_letter(town, phone)
        share_and_take_back(town, phone)
        assert town.ask("patient", "activate", "south", *AS_PIA)["not_extended"] == []

        phone.run("location.hash = '#records/summary'")
        phone.see("#sources", "From North Hospital and South Hospital")
        assert phone.run("return document.querySelector('#gaps').hidden")
        phone.keep_downloads(tmp_path)
        phone.press("#download")
        phone.press("#take")
        phone.see("#taken", "2")

        phone.run("location.hash = '#home'")
        assert "Person …" not in phone.see("#week"), "her own reads are no news"
        phone.see("#checked.passed")
        phone.see("#new", "Allergies")

        out = tmp_path / "export"
        exported = town.ask("patient", "export", "--out", str(out), *AS_PIA)
        charts = (exported, *exported["linked"])
        assert [(each["records"], each["unproved_charts"], "incomplete" in each) for each in charts] == [
            (1, [], False)
        ] * 2
        verified = subprocess.check_output([sys.executable, "verify_export.py"], cwd=out, text=True)
        assert (verified.count("proved:"), "Not verified: the accesses" in verified) == (2, False)

        phone.run("location.hash = '#allowed'")
        phone.press("#close-file summary")
        phone.press("#close")
        phone.press("#close-sure")
        phone.see("#cannot-read", "Only for your records at")
    records = town.ask("record", "list", "--patient", "pia", *NORTH)["records"]
    assert [bool(each["erasure"]) for each in records] == [True, True]


def test_an_auditor_at_a_third_hospital_learns_that_the_trail_is_not_the_whole_persons(town, tmp_path):
    did = town.ask("patient", "show", "101", *NORTH)["did"]
    auditor = ("--wallet", str(tmp_path / "empty"), "--node", "east")

    proved = town.ask("audit", "patient", did, "--prove", "--whole-ledger", *auditor)

    assert (proved["complete"], "north knows another chart" in str(proved)) == (False, True)


def test_the_desk_assigns_a_letter_that_came_during_a_wrong_merge_and_the_officer_exports_reads(town, tmp_path):
    listener = tomllib.loads((town.place("south").home / "config.toml").read_text())["source"]["mllp"]

    def send(event, *segments):
        message = "\r".join((f"MSH|^~\\&|||||||ADT^{event}|{event}{segments[0][7:10]}|P|2.5", *segments))
        assert b"MSA|AA" in send_by_mllp(int(listener.rpartition(":")[2]), message.encode())

    eva = "PID|1||902||Lang^Eva||19710506|F"
    ida = "PID|1||903||Alt^Ida||19910201|F"
    for each in (eva, ida):
        send("A01", each, "PV1|1|I")
    send("A40", eva, "MRG|903")
    (path := tmp_path / "letter.txt").write_text("Dear colleague")
    record = town.ask("record", "add", str(path), "--patient", "902", "--category", "document", *SOUTH)["record"]
    send("A37", eva, ida)
    for _ in range(2):
        town.run("record", "get", record, "--purpose", "TREAT", "--as", "ben", "--out", str(tmp_path / "x"), *SOUTH)

    with staff_pages(town, "south") as desk:
        desk.press("nav a[href='#desk']")
        desk.press("[data-kind=assign] label", "Ida Alt")
        desk.press("[data-kind=assign] button")
        desk.see("[data-kind=unmerge]", record)

        desk.keep_downloads(tmp_path)
        desk.press("nav a[href='#log']")
        desk.write("#find [name=text]", "902")
        desk.press("#find button")
        desk.press("#list .export")
        until((tmp_path / "access-log.csv").exists)
    lines = [each for each in (tmp_path / "access-log.csv").read_text("utf-16").splitlines() if record in each]
    assert [each.split("\t")[0].endswith('Z"') for each in lines] == [True, True]
