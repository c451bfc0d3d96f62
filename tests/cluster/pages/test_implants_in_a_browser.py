"""A pharmacist issues a device to the theatre, a nurse records it, and its patient sees it."""

import csv
import json

import pytest

from benchmarks.cluster.measure_dispensing import code_of, open_counter
from tests.support.browser import browsing
from tests.support.fixtures.delegates_in_a_browser_fixtures import sign_in
from tests.support.fixtures.pages_in_a_browser_fixtures import DESKTOP, check
from tests.support.patience import until
from tests.support.product_ledger import GTIN
from tests.support.running_network import running_network

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ENTER = "\ue007"


def test_a_device_goes_from_the_pharmacy_through_the_theatre_to_its_patient(tmp_path):
    with running_network(tmp_path / "net", "--no-people") as network, browsing() as staff, browsing() as phone:
        pages = network.ask("testnet", "status")["nodes"][0]["pages"]
        (tmp_path / "names.csv").write_text(f"GTIN,Name\n{GTIN},Hip stem\n")
        network.ask("product", "import", str(tmp_path / "names.csv"), "--node", "north")
        pia = network.ask("key", "new", "pia", "--no-passphrase")["did"]
        network.ask("patient", "register", "--as", "pia", "--node", "north")
        network.ask("key", "new", "nina", "--kind", "practitioner", "--no-passphrase")
        network.ask("practitioner", "enrol", "nina", "--role", "nurse", "--node", "north")
        issue_to_the_theatre(network, tmp_path)

        sign_in(staff, pages, network, "nina")
        staff.resize(*DESKTOP)
        staff.press("nav a[href='#implant']", "Implants")
        staff.write("#scan", pia + ENTER)
        staff.write("#scan", code_of("0001") + ENTER)
        staff.see("#verdict.green", "Hip stem")
        staff.press("#record")
        staff.see("#verdict", "The implant is recorded")
        staff.see("#implant-list", "Serial 0001")
        check(staff)

        sign_in(phone, pages, network, "pia")
        phone.press("nav a[href^='#records']")
        phone.press("a[data-section=devices]")
        phone.see("#implants-allowed")
        phone.see("#implants li", "Hip stem")
        check(phone)

        network.ask("patient", "export", "--as", "pia", "--out", str(tmp_path / "file"), "--node", "north")
        assert json.loads((tmp_path / "file/implants/north.json").read_text())[0]["serial"] == "0001"

        correct_the_hip(staff, network)
        record_screws(staff, network)
        see_the_recall_in_a_chart_without_records(staff, network, pia)


def see_the_recall_in_a_chart_without_records(staff, network, pia):
    network.ask("consent", "grant", "--patient", "pia", "--to", "nina", "--purpose", "TREAT", "--node", "north")
    network.ask("product", "recall", "--gtin", GTIN, "--lot", "S-1", "--yes", "--node", "north")
    staff.run("location.hash = arguments[0]", f"#patient/{pia}")
    staff.see("#implants-missing", "ask the patient")
    staff.see("#scanned-implants [data-mark=danger]", "lot S-1")
    staff.see("#scanned-implants", "serial 0001")
    check(staff)


def correct_the_hip(staff, network):
    def correct(status, *buttons):
        for button in buttons:
            staff.press(button)
        check(staff)
        staff.press("dialog #confirm")
        staff.see(f"#implant-list [data-status={status}]", "0001")

    for status, *more in (("removed",), ("not-used",), ("wrong-patient", "dialog #not-known")):
        correct(status, f"#implant-list button.{status}", *more)
        correct("implanted", "#implant-list button.undo")
    assert len(network.ask("product", "implants", "--patient", "pia", "--node", "north")["implants"]) == 1


def record_screws(staff, network):
    screws = f"--gtin {GTIN} --lot S-1 --node north".split()
    network.ask("product", "commission", *screws, "--expiry", "900d", "--quantity", "3")
    network.ask("product", "issue", *screws, "--ward", "Theatre", "--quantity", "1")
    staff.write("#scan", code_of("0002") + ENTER)
    staff.see("#verdict.green", "0002")
    staff.write("#scan", f"(01){GTIN}(10)S-1{ENTER}")
    staff.see("#verdict.green", "S-1")
    staff.press("#record")
    staff.see("#implant-list", "S-1")
    assert "S-1" not in staff.see("#unrecorded", "0002")
    assert network.ask("product", "lot", *screws)["here"]["wards"] == []
    check(staff)


def issue_to_the_theatre(network, folder):
    with browsing() as pc:
        open_counter(pc, network, ["0001", "0002"])
        pc.write("#choose-ward input", "Theatre" + ENTER)
        pc.write("#scan", code_of("0001") + ENTER)
        pc.press("#give-all")
        pc.see("#packs .recipient", "Theatre")
        check(pc)
        pc.press("a[href='#stock']")
        pc.write("#stock-search", "hip")
        pc.see("#stock li", "1 pack")
        check(pc)
        save_the_stock_for_a_spreadsheet(pc, folder)


def save_the_stock_for_a_spreadsheet(pc, folder):
    pc.keep_downloads(folder)
    pc.press("#stock-download")
    until((folder / "stock-list.csv").exists)
    (row,) = csv.DictReader((folder / "stock-list.csv").read_text("utf-16").splitlines(), delimiter="\t")
    assert (row["Product"], row["GTIN"]) == ("Hip stem", f"'{GTIN}")
    assert (row["Packs"], row["Of these expired"], row["Of these recalled"]) == ("1", "0", "0")
