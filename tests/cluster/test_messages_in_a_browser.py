"""A patient on her phone complains, and has a record corrected and one erased. The officers answer in their inboxes."""

from pathlib import Path

import pytest

from tests.cluster.test_helping_in_a_browser import sign_in
from tests.cluster.test_pages_in_a_browser import SAID, check
from tests.cluster.test_staff_logins_in_a_browser import import_records
from tests.cluster.test_staff_pages import staff_pages
from tests.support.browser import Browser, browsing
from tests.support.running_network import RunningNetwork, running_network

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PHONE = (390, 844)
COMPLAINT = "I was at home that night. <b>Who</b> is this?"


def test_each_request_ends_with_its_answer_on_the_patients_screen(tmp_path: Path) -> None:
    with running_network(tmp_path / "net", "--nodes", "3", "--engine", "raft") as network, browsing() as phone:
        pages = prepare(network)
        sign_in(phone, pages, network, "pia")
        phone.resize(*PHONE)
        complain(phone)
        ask_about(phone, "Penicillin", ".correct", "I am allergic to sulfonamides, not to penicillin.")
        ask_about(phone, "Latex", ".erase", "")
        phone.see("[data-message=erasure]", "erase this from its own systems")
        check(phone)

        with staff_pages(network, "south") as officer:
            officer.see("[data-task=complaint]", COMPLAINT)
            answer(officer, "complaint", "agreed", "Dr Osei chose the wrong patient. We are sorry.")
        with staff_pages(network, "north") as officer:
            assert "Pia Weiss" in officer.see("[data-task=correction]", "sulfonamides")
            check(officer)
            officer.resize(*PHONE)
            answer(officer, "correction", "declined", "Your test of March shows both allergies.")
            officer.resize(1280, 900)
            answer(officer, "erasure", "agreed", "We have erased it from our own system too.")

        read_the_answers(phone, network)


def prepare(network: RunningNetwork) -> str:
    """Return the address of the patient's pages."""
    network.enrol()
    network.ask("staff", "name", "ben", "Dr Ben Osei", "--node", "south")
    active = {
        "coding": [{"system": "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical", "code": "active"}]
    }
    allergies = (
        {"resourceType": "AllergyIntolerance", "id": name, "clinicalStatus": active, "code": {"text": name}}
        for name in ("Penicillin", "Latex")
    )
    import_records(network, "pia", "north", {"name": [{"given": ["Pia"], "family": "Weiss"}]}, *allergies)
    emergency = ("access", "emergency", "--patient", "pia", "--reason", "OVRER", "--words", SAID)
    network.ask(*emergency, "--as", "ben", "--node", "south")
    network.settle()
    return next(node["pages"] for node in network.ask("testnet", "status")["nodes"] if node["name"] == "north")


def complain(phone: Browser) -> None:
    phone.press(".emergency .wrong")
    phone.see("dialog .subject", "Dr Ben Osei")
    phone.write("dialog textarea", COMPLAINT)
    check(phone)
    phone.press("#request button")
    phone.see("#said", "Your request has reached South Hospital")
    assert "should answer by" in phone.see("[data-message=complaint]", COMPLAINT)


def ask_about(phone: Browser, title: str, button: str, words: str) -> None:
    phone.press("nav a", "Records")
    if button == ".correct":
        phone.press("main button", "Open the summary")
    phone.press("button.record", title)
    phone.see(f"dialog {button}")
    check(phone)
    phone.press(f"dialog {button}")
    phone.see("#request .subject", title)
    phone.write("dialog textarea", words)
    check(phone)
    phone.press("#request button")
    phone.see("[data-message]", title)


def answer(officer: Browser, kind: str, outcome: str, words: str) -> None:
    officer.press(f"[data-task={kind}] a")
    officer.press(f"[name=outcome][value={outcome}]")
    officer.write("[name=words]", words)
    officer.write("[name=by]", "Ruth Meier")
    check(officer)
    officer.press("#send")
    officer.see("#said", "Your answer is in the patient's messages")
    assert officer.run(f"return document.querySelector('[data-task={kind}]')") is None


def read_the_answers(phone: Browser, network: RunningNetwork) -> None:
    network.settle()
    (correction,) = network.ask("record", "corrections", "--node", "north")["corrections"]
    assert correction["status"] == "refused"
    assert "sulfonamides" not in correction["reason"]
    phone.press("nav a", "Home")
    phone.see("[data-news]", "South Hospital has answered")
    check(phone)
    phone.press("[data-news] a", "North Hospital has answered")
    assert "We are sorry" in phone.see("[data-message=complaint]", "South Hospital agreed")
    assert "both allergies" in phone.see("[data-message=correction]", "North Hospital declined")
    assert "own system too" in phone.see("[data-message=erasure]", "North Hospital confirms that it destroyed its copy")
    check(phone)

    phone.press("[data-message=complaint] .withdrawal button")
    phone.press("[data-message=complaint] .grave")
    assert COMPLAINT not in phone.see("[data-message=complaint]", "The words are erased")
    phone.press("footer button", "Deutsch")
    phone.see("[data-message=correction]", "abgelehnt")
    check(phone)
    phone.press("#new-request")
    phone.press("[name=kind][value=complaint]")
    phone.write("dialog textarea", "Ich möchte wissen, wer Zugriff hat.")
    check(phone)
    phone.press("#request button")
    phone.see("[data-state=open]", "soll bis zum")
    phone.press("nav a", "Start")
    phone.see("#week")
    assert phone.run("return document.querySelector('[data-news]')") is None
