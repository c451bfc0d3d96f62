"""Daily errands on the tour's pages. Each ends when the next person has what they need."""

import re
from pathlib import Path
from typing import Any

import pytest

from caretrace.protocol.codes import OBSERVATION_CATEGORY
from testnet.people import PATIENT_MRN
from tests.support.browser import Browser, browsing
from tests.support.desk_page import add_person
from tests.support.fixtures.delegates_in_a_browser_fixtures import sign_in
from tests.support.fixtures.pages_in_a_browser_fixtures import check
from tests.support.fixtures.staff_logins_in_a_browser_fixtures import import_records
from tests.support.patience import until
from tests.support.running_network import RunningNetwork, running_network
from tests.support.tour_visitor import TourClient, link_of, open_tour

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PHONE = (390, 844)
LAPTOP = (1366, 768)
NO_CONSENT = "403"
LOADED = "#chart[aria-busy=false]"
REASON = "too much of an impurity"
JARGON = re.compile(r"\b(Block \d|Receipt|The network|sign-in file|take it back)")
VACCINES = 30
PROCEDURES = 66

Doors = dict[str, str]


def test_each_errand_reaches_the_next_person(tmp_path_factory: pytest.TempPathFactory, tmp_path: Path) -> None:
    with (
        running_network(tmp_path_factory.mktemp("e") / "net", has_people=True) as network,
        browsing() as pc,
        browsing() as phone,
    ):
        doors = enter_tour(network, pc, phone)
        dispute_an_allergy(phone)
        accept_the_correction(pc, doors)
        network.settle()
        read_the_marked_chart(pc, doors)
        hide_an_allergy(phone)
        network.settle()
        miss_the_hidden_allergy(pc, doors)
        read_the_access_history(phone)
        dispense_by_mrn_and_contact_a_patient(pc, doors)
        export_the_access_log(pc, doors, tmp_path)
        list_the_checks(pc, doors)
        print_an_activation_letter(pc, doors)
        call_the_next_of_kin_in_an_emergency(pc, doors)
        register_zoe(network, phone)
        request_access_at_another_hospital(pc, phone, doors)
        read_a_long_chart(pc)
        find_her_own_records(phone)


def check_both_sizes(browser: Browser, shown: dict[str, str]) -> None:
    """On a phone and on a laptop, each selector shows its text, and the page is accessible."""
    for size in (LAPTOP, PHONE) if browser.run("return innerWidth") < LAPTOP[0] else (PHONE, LAPTOP):
        browser.resize(*size)
        for selector, text in shown.items():
            browser.see(selector, text)
        check(browser, NO_CONSENT)


def count_shown(browser: Browser, selector: str) -> int:
    script = "return [...document.querySelectorAll(arguments[0])].filter((each) => each.checkVisibility()).length"
    return int(browser.run(script, selector))


def enter_tour(network: RunningNetwork, pc: Browser, phone: Browser) -> Doors:
    """Return the address of each role's pages."""
    tour = network.ask("testnet", "status")["tour"]
    for browser, size in ((pc, LAPTOP), (phone, PHONE)):
        browser.resize(*size)
        open_tour(browser, tour)
    roles = ("patient", "physician", "pharmacist", "officer", "desk", "operator")
    doors = {role: link_of(pc, f"#door-{role}") for role in roles}
    network.settle()
    phone.open(doors["patient"])
    pc.leave()
    return doors | {"visitor": TourClient(tour).state()["doors"]["visitor"] + "/door"}


def open_allergy(phone: Browser, name: str) -> None:
    phone.press("nav a", "Records")
    phone.see(f"{LOADED} [data-section=medicines]", "Recalled: Metformin")
    phone.press("a[data-section=allergies]")
    phone.press("[data-section=allergies] .entry button", name)


def dispute_an_allergy(phone: Browser) -> None:
    open_allergy(phone, "penicillin")
    phone.press("dialog .correct")
    phone.write("dialog textarea", "My throat swelled.")
    phone.press("#request button")
    phone.see("[data-message=correction]", "throat")
    check_both_sizes(phone, {"[data-message=recall]": REASON, "[data-message=recall] a[href^='tel:']": ""})


def accept_the_correction(pc: Browser, doors: Doors) -> None:
    pc.open(doors["officer"])
    pc.press("[data-task=correction] a")
    check_both_sizes(pc, {"#verdict": "The patient can see your name"})
    pc.press("[name=outcome][value=agreed]")
    pc.write("[name=words]", "We will correct it.")
    pc.write("[name=by]", "Ruth Meier")
    pc.press("#send")
    check_both_sizes(pc, {"[data-task=correction]": "Accepted: correct it in the source system"})


def hide_an_allergy(phone: Browser) -> None:
    open_allergy(phone, "Latex")
    phone.press("dialog .erase")
    check_both_sizes(phone, {"#hide-instead": "Hide", "dialog": "Ask for a correction"})
    assert "Erase permanently" not in phone.see("dialog")
    phone.press("#hide-instead")
    phone.press("#hiding button")
    phone.see("#said", "hidden, except in emergencies")


def read_the_marked_chart(pc: Browser, doors: Doors) -> None:
    pc.open(doors["physician"])
    pc.press("#open-summary")
    pc.see(LOADED, "Hip prosthesis")
    pc.see("[data-section=medicines] .entry", "Recalled: Metformin")
    check_both_sizes(
        pc, {"[data-section=allergies]": "Disputed by patient", "#contacts": "Tom Dummett (Child) 020 7946 0456"}
    )


def miss_the_hidden_allergy(pc: Browser, doors: Doors) -> None:
    pc.open(doors["physician"])
    pc.press("#open-summary")
    assert "Latex" not in pc.see("[data-section=allergies]", "penicillin")


def read_the_access_history(phone: Browser) -> None:
    phone.press("nav a", "Activity")
    phone.press("[data-came=read] summary")
    check_both_sizes(phone, {"[data-came=read]": "For your treatment", "[data-came=read] a": "Details"})
    assert phone.see("#nav").split() == ["Home", "Activity", "Sharing", "Records", "Account"]
    assert JARGON.findall(phone.see("body")) == []


def dispense_by_mrn_and_contact_a_patient(pc: Browser, doors: Doors) -> None:
    pc.open(doors["pharmacist"])
    pc.write("#find-recipient [name=text]", "ives dummett")
    pc.write("#find-recipient input:not([name=text])", "3.6.1961")
    pc.press("#find-recipient button")
    pc.see("#recipient", "born June 3, 1961")
    pc.open(doors["pharmacist"])
    pc.press("#sample-packs button", "sample pack")
    pc.see("#no-recipient")
    pc.write("#find-recipient [name=text]", PATIENT_MRN)
    pc.press("#find-recipient button")
    pc.see("#recipient", "Ives Dummett")
    pc.press("#give-all")
    check_both_sizes(pc, {"#packs .recipient": "Ives Dummett"})
    pc.press("main a[href='#recalls']")
    check_both_sizes(pc, {"#recalls": REASON, "#recalls a[href='tel:02079460123']": ""})


def export_the_access_log(pc: Browser, doors: Doors, folder: Path) -> None:
    pc.keep_downloads(folder)
    pc.open(doors["officer"])
    pc.press("nav a", "Access log")
    pc.press("#recent button")
    check_both_sizes(pc, {"#found tbody": "Dr Ben Osei", "#found .export": "CSV"})
    pc.press("#found .export")
    until((folder / "access-log.csv").exists)
    assert re.search(r"\d:\d\d.*Dr Ben Osei.*Ives Dummett", (folder / "access-log.csv").read_text("utf-16"))


def list_the_checks(pc: Browser, doors: Doors) -> None:
    pc.open(doors["operator"])
    pc.press("#passed summary")
    check_both_sizes(pc, {"#passed li": "south: connected", "#last-backup": "no backup yet"})


def print_an_activation_letter(pc: Browser, doors: Doors) -> None:
    pc.open(doors["desk"])
    add_person(pc, "Una Meyer", "9.2.1951", "4712")
    pc.press("#to-letter")
    check_both_sizes(pc, {"#letter": "Una Meyer"})


def call_the_next_of_kin_in_an_emergency(pc: Browser, doors: Doors) -> None:
    pc.open(doors["visitor"])
    pc.write("#search [name=name]", "Ives Dummett")
    pc.write("#search [name=birth_date]", "3.6.1961")
    pc.press("#everywhere")
    pc.press("#found .glass")
    pc.write("textarea", "Found unconscious at home.")
    pc.press("#glass button")
    pc.see(LOADED, "Potassium")
    check_both_sizes(pc, {"#contacts a[href='tel:02079460456']": "", "[data-section=allergies]": "Latex"})
    pc.press("[data-section=results] th button", "Potassium")
    check_both_sizes(pc, {"dialog .plot": ""})


def build_long_chart() -> list[dict[str, Any]]:
    """Return a Patient and her records. They have more procedures than a summary loads."""

    def record(kind: str, name: str, status: str, **more: Any) -> dict[str, Any]:
        code = "vaccineCode" if kind == "Immunization" else "code"
        return {"resourceType": kind, "id": name.replace(" ", "-"), "status": status, code: {"text": name}, **more}

    def observation(name: str, category: str, **more: Any) -> dict[str, Any]:
        coded = [{"coding": [{"system": OBSERVATION_CATEGORY, "code": category}]}]
        return record("Observation", name, "final", category=coded, effectiveDateTime="2026-11-20", **more)

    hers = {"reference": "Patient/7001"}
    potassium = {"value": 6.8, "unit": "mmol/L"}
    return [
        {"name": [{"given": ["Zoë"], "family": "García"}], "birthDate": "1955-03-01"},
        record("Flag", "Difficult airway", "active"),
        {"resourceType": "Device", "id": "d", "status": "active", "type": {"text": "Pacemaker"}, "patient": hers},
        {"resourceType": "Specimen", "id": "s", "type": {"text": "Serum"}, "note": [{"text": "Haemolysed"}]},
        observation("Potassium", "laboratory", valueQuantity=potassium, specimen={"reference": "Specimen/s"}),
        observation("Housing", "survey", valueString="Rented flat"),
        *(
            record("Immunization", f"Vaccine {n}", "completed", patient=hers, occurrenceDateTime=f"{1956 + n}-05-01")
            for n in range(VACCINES)
        ),
        *(
            record("Procedure", "Dental care", "completed", id=f"p{n}", performedDateTime=f"{1956 + n}-06-01")
            for n in range(PROCEDURES)
        ),
    ]


def register_zoe(network: RunningNetwork, phone: Browser) -> None:
    network.ask("key", "new", "zoe", "--no-passphrase")
    network.ask("patient", "register", "--as", "zoe", "--node", "north")
    import_records(network, "zoe", "north", *build_long_chart(), number="7001")
    sign_in(phone, network.ask("testnet", "status")["nodes"][0]["pages"], network, "zoe")
    phone.resize(*PHONE)


def request_access_at_another_hospital(pc: Browser, phone: Browser, doors: Doors) -> None:
    pc.open(doors["visitor"])
    pc.write("#search [name=name]", "Zoe Garcia")
    pc.write("#search [name=birth_date]", "1.3.1955")
    pc.press("#elsewhere")
    check_both_sizes(pc, {"#found .ask": "Request access"})
    pc.press("#found .ask")
    pc.write("#ask textarea", "For your visit on Monday.")
    pc.press("#ask button")
    pc.see("#not-let-in", "You asked")
    phone.press("nav a", "Sharing")
    check_both_sizes(phone, {"[data-request]": "records with all letters and notes"})
    phone.press("[data-request] .main")
    pc.press("#open-summary")  # The page has updated itself.


def read_a_long_chart(pc: Browser) -> None:
    shown = {
        "alerts": "Difficult airway",
        "devices": "Pacemaker",
        "results": "Haemolysed",
        "procedures": "Show 2 more",
    }
    check_both_sizes(
        pc, {"#status": "only some records"} | {f"[data-section={name}]": text for name, text in shown.items()}
    )
    assert count_shown(pc, "[data-section=immunisations] .entry") == VACCINES
    assert count_shown(pc, "main :is(.alarm, .lack, .unread)") == 0
    pc.press("[data-section=procedures] .older")
    pc.see(f"{LOADED} [data-section=procedures]", f"{PROCEDURES} times")


def find_her_own_records(phone: Browser) -> None:
    phone.press("nav a", "Records")
    phone.see(f"{LOADED} [data-section=questionnaires]")
    assert phone.run("return document.documentElement.scrollHeight") < 2 * PHONE[1]
    assert phone.run("return document.querySelector('#download').getBoundingClientRect().bottom") < PHONE[1] / 2
    phone.press("a[data-section=results]")
    check_both_sizes(phone, {"section[data-section=results]": "Potassium"})
    assert "Housing" not in phone.see("section[data-section=results]")
    phone.press("#back")
    phone.press("#download")
    check_both_sizes(phone, {"main section:first-of-type .main": "PDF"})
