"""No manufacturer is a member of the pilot. A pharmacist still reaches the patient of a recalled pack."""

import csv
import shutil

import pytest

from tests.support.browser import browsing
from tests.support.fixtures.pages_in_a_browser_fixtures import check
from tests.support.patience import until
from tests.support.pilot_pages import ENTER
from tests.support.product_commands import Trade
from tests.support.product_ledger import GTIN, LOT, PREFIX
from tests.support.running_network import running_network

pytestmark = [pytest.mark.cluster, pytest.mark.long]

FOREIGN = "04012345123456"
ROSAS_PHONE = "020 7946 0142"
NOTE = "Back on Monday"


def test_a_pharmacist_gets_the_telephone_number_for_a_published_recall_also_after_a_restore(tmp_path):
    with running_network(tmp_path / "net", "--pilot", has_people=True) as pilot, browsing() as pc:
        pc.resize(1280, 900)
        pc.open(f"http://{pilot.place('north').gateway}/")
        pc.press("a", "Omar Haddad")
        dispense_to_rosa(pc)
        enter_the_recall(pc)
        pc.see(".recall .patient", ROSAS_PHONE)
        assert pc.see("#recalls").count("Valsartan") == 1
        take_notes_and_save_the_list(pc, tmp_path)
        receive_four_of_five_packs(pc, pilot)
        report_an_invented_serial_number(pc, pilot)

        restore_north(pilot, tmp_path)
        pc.forget_logins()
        pc.open(f"http://{pilot.place('north').gateway}/")
        pc.press("a", "Omar Haddad")
        pc.write("#scan", f"(01){FOREIGN}(10)K7(21)9002{ENTER}")
        pc.see("#verdict.red", "Recalled")
        pc.press(".pharmacy nav a[href='#recalls']")
        pc.see(".recall .patient", ROSAS_PHONE)
        pc.see(".recall .patient", NOTE)

        widen_and_undo_after_a_call(pc, pilot)


def widen_and_undo_after_a_call(pc, pilot):
    pc.press(".patient button", "Done")
    pc.see(".patient.done", "Omar Haddad did this")
    notice = ("--gtin", FOREIGN, "--all-lots", "--class", "1", "--reference", "D-18", "--yes")
    wider = Trade(pilot).do("north", "recall", "--local", *notice)
    pc.press(".patient .add-note")
    pc.write("#task-note [name=note]", f"Told her to stop{ENTER}")
    pc.see(".recall + .recall .patient.done", "Told her to stop")
    pc.see(".recall:first-of-type .patient.done", "Omar Haddad did this")

    Trade(pilot).do("north", "undo-recall", wider["recall"])
    pc.see(".recall:only-of-type", "Notice D-17")
    pc.press(".origin button", "Entered by mistake")
    pc.press(".origin .grave")
    callback = pc.see(".callback:not(.done)", ROSAS_PHONE)
    assert "Told her to stop" in callback
    assert "Omar Haddad made the last contact" in callback


def dispense_to_rosa(pc):
    pc.write("#find-recipient [name=text]", f"N5001{ENTER}")
    pc.see("#recipient", "Rosa")
    pc.write("#scan", f"(01){FOREIGN}(17)601231(10)K7(21)9001{ENTER}")
    pc.see("#verdict:not(.green)", "Not verified")
    pc.press("#give-all")
    pc.see("#verdict", "One pack was dispensed.")


def enter_the_recall(pc):
    pc.press(".pharmacy nav a[href='#recalls']")
    pc.press("#enter-recall summary")
    for name, text in {"gtin": FOREIGN[1:], "name": "Valsartan 80 mg", "pasted": "k7, K8", "reference": "D-17"}.items():
        pc.write(f"#enter-recall [name={name}]", text)
    pc.run("document.querySelector('[name=level]').value = 1")
    pc.press("#count-matches")
    pc.see("#matches", "Dispensed packs: 1. Patients: 1.")
    pc.press("#confirm-recall", "tell one patient")


def take_notes_and_save_the_list(pc, folder):
    pc.press(".patient .not-reached")
    pc.see(".patient .task-note", "Tried, not reached.")
    pc.press(".patient .add-note")
    pc.write("#task-note [name=note]", NOTE + ENTER)
    pc.see(".patient:not(.done) .task-note", NOTE)
    check(pc, "favicon")  # The test EHR has none.
    pc.keep_downloads(folder)
    pc.press(".recall .download")
    saved = folder / f"recall-{FOREIGN}-D-17.csv"
    until(saved.exists)
    _, rosa = csv.DictReader(saved.read_text("utf-16").splitlines(), delimiter="\t")
    assert (rosa["Lot"], rosa["MRN"], rosa["Done"]) == ("K7", "N5001", "")
    assert ROSAS_PHONE in rosa["Telephone"]
    assert rosa["Notes"].endswith(f"Omar Haddad: {NOTE}")
    assert (rosa["Notice"], rosa["Class"]) == ("D-17", "Recall, class 1")
    assert "Omar Haddad dispensed it" in rosa["Packs"]


def receive_four_of_five_packs(pc, pilot):
    trade = Trade(pilot)
    packs = ("--gtin", GTIN, *(f"--serial=000{each}" for each in range(1, 6)))
    trade.decide("prefix", "west", PREFIX)
    trade.do("west", "commission", *packs, "--lot", LOT, "--expiry", "900d")
    trade.do("west", "ship", "--to", "north", *packs)
    until(lambda: trade.do("north", "shipments")["shipments"])
    pc.press(".pharmacy nav a[href='#receiving']")
    pc.see(".shipment", "5 packs")
    for serial, said in [*((each, "is ticked off") for each in "1234"), ("4", "was scanned before"), ("9", "is not")]:
        pc.write("#arrived", f"(01){GTIN}(21)000{serial}{ENTER}")
        pc.see("#said", f"000{serial} {said}")
    pc.press(".shipment .some")
    pc.press(".shipment button", "Report missing")
    pc.press(".shipment .grave")
    pc.see(".shipment", "1 in quarantine")


def report_an_invented_serial_number(pc, pilot):
    pc.press(".pharmacy nav a[href='#counter']")
    pc.write("#find-recipient [name=text]", f"N0000{ENTER}")
    pc.see("#said", "no recall will name")
    pc.write("#scan", f"(01){GTIN}(21)9999{ENTER}")
    pc.see("#verdict.red", "Nobody has made")
    pc.press("#report-suspect")
    pc.see("#suspect-said", "Reported to West")
    (code,) = Trade(pilot).do("west", "cases")["suspect"]
    assert (code["serial"], code["reports"][0]["member"]) == ("9999", "north")


def restore_north(pilot, folder):
    home = str(pilot.place("north").home)
    backups = str(folder / "backups")
    key = str(folder / "backup.key")
    recipient = pilot.ask("backup", "key", key, "--no-passphrase")["recipient"]
    pilot.ask("backup", "create", backups, "--to", recipient, "--home", home)
    pilot.kill("north")
    shutil.rmtree(home)
    organisation_key = str(pilot.folder / "cold" / "north-organisation.key")
    pilot.ask("restore", backups, "--key", key, "--home", home, "--organisation-key", organisation_key)
    pilot.start("north")
    until(lambda: pilot.is_ready("north"))
