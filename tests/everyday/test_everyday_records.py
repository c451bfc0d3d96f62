"""Everyday work with records. A physician at South treats Rosa, whose stay at North came as HL7 v2 and C-CDA."""

from contextlib import closing
from datetime import date, datetime
from functools import partial

import pytest

from caretrace.protocol.versions import RELEASED
from cli.settings_file import with_settings
from testnet.histories import codes
from testnet.histories.model import (
    NORTH,
    SOUTH,
    ZONE,
    Allergy,
    Concept,
    History,
    Medicine,
    Person,
    Problem,
    Summary,
    Visit,
    days_before,
)
from testnet.pilot.feeds import send_history
from testnet.pilot.network import await_backlogs
from tests.support.browser import browsing
from tests.support.desk_page import CODE_FOR_DESK, add_person
from tests.support.pilot_pages import open_chart_at_south
from tests.support.running_network import running_network
from tests.support.settled_charts import UnhurriedReader, await_charts

pytestmark = pytest.mark.cluster
LAPTOP = (1366, 768)
LOADED = "#chart[aria-busy=false] #basis"
BOTTOM = "return document.querySelector(arguments[0]).getBoundingClientRect().bottom"


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    """South's addresses. Any web page can stand for the EHR's, so North's pages for patients do."""
    folder = tmp_path_factory.mktemp("pilot") / "net"
    with running_network(folder, "--pilot", "--protocol", str(RELEASED), has_people=True) as network:
        north, south, *_ = network.ask("testnet", "status")["nodes"]
        config = folder / "south" / "config.toml"
        config.write_text(with_settings(config.read_text(), {("gateway", "launch_origins"): [north["pages"]]}))
        network.restart("south")
        await_charts(network)
        yield south | {"ehr_page": north["pages"], "other_page": south["pages"], "network": network}


@pytest.fixture
def pc():
    with browsing() as browser:
        browser.resize(*LAPTOP)
        yield browser


def follow_link(pc, page, address):
    pc.open(page)
    link = {"href": address, "referrerPolicy": "origin"}
    pc.run("Object.assign(document.createElement('a'), arguments[0]).click()", link)
    pc.press("a", "Dr Kenji Ito")


def search_rosa_at_south(sites, kind, query=""):
    with closing(UnhurriedReader(sites["fhir"], sites["token"])) as physician:
        return list(physician.matches(f"/{kind}?patient.identifier=urn:oid:2.999.2%7CS8001&{query}"))


def test_a_physician_at_south_finds_what_north_has_sent_by_mllp_and_ccda_beside_the_own_ehr(sites):
    (allergy, *_) = search_rosa_at_south(sites, "AllergyIntolerance")
    creatinine = search_rosa_at_south(sites, "Observation", f"code={codes.CREATININE.test.code}")

    assert allergy["code"]["coding"][0]["code"] == codes.CEFTRIAXONE.code
    assert {each["valueQuantity"]["value"] for each in creatinine} == {0.9, 2.6, 2.1, 1.6}
    for name in ("north", "south"):
        assert sites["network"].ask("source", "problems", "--node", name)["problems"] == []


def test_her_chart_in_the_browser_has_the_stay_the_allergy_and_the_new_anticoagulant(sites, pc):
    open_chart_at_south(pc, sites["network"].cluster, "S8001")

    pc.see("#last-stay", "Urosepsis")
    pc.see("#last-stay", "apixaban")
    pc.see("[data-section=allergies]", "ceftriaxone")
    pc.see("[data-section=alerts]", "Difficult airway")


def test_the_desk_registers_a_patient_and_corrects_his_mistyped_mrn(sites, pc):
    pc.open(sites["pages"].replace("127.0.0.1", "localhost"))  # A passkey needs a host name.
    pc.add_authenticator()
    pc.press("button, a", "Register")
    pc.write("#with-passkey [name=name]", "Tom")
    pc.press("button", "Continue with a passkey")
    pc.see("#code-for-desk")
    code = pc.run(CODE_FOR_DESK)

    pc.open(sites["staff_pages"])
    pc.press("a", "Eva Lang")
    add_person(pc, "Tom Weiss", "1980-02-01", "S98")
    pc.write("#desk [name=code]", code)
    pc.press("#desk button")
    pc.press("#confirm")
    pc.press("button", "More for this person")
    pc.press("button", "Correct name or MRN")
    pc.write("#visitor .patient-name [name=number]", "S89")
    pc.press("#visitor .patient-name button", "Save")

    assert "Has an account" in pc.see("#visitor", "MRN S89")


def test_her_first_screen_has_the_stay_the_allergy_and_the_change_of_anticoagulant(sites, pc):
    follow_link(pc, sites["ehr_page"], f"{sites['staff_pages']}#patient/S8001")

    pc.see(LOADED)
    pc.see("#banner [data-mark=danger]", "ceftriaxone")
    pc.see("#last-stay h2", "North Hospital")
    pc.see("[data-change=new]", "apixaban")
    pc.see("[data-change=unlisted]", "warfarin")
    assert pc.run(BOTTOM, "#last-stay") < LAPTOP[1]
    pc.press("#last-stay header > button")
    pc.see("dialog.letter h3", "Hospital course")
    assert "About Rosa Lindqvist" in pc.see("dialog.letter", "apixaban")
    pc.press("dialog button", "Close")
    pc.press("[data-change=new] button", "apixaban")
    pc.press("dialog button", "Open the original")
    pc.see("dialog + dialog", "Save the original")
    pc.run("location.hash = arguments[0]", pc.run("return document.querySelector('nav a').hash"))
    assert pc.see("#patients").count("Rosa") == 1
    assert pc.run("return document.querySelector('dialog[open]')") is None


def test_a_filed_report_has_its_name_and_date_and_a_misfiled_one_is_gone(sites, pc, tmp_path):
    def file_at_north(name, content, date):
        (tmp_path / name).write_text(content)
        options = "--date", date, "--patient", "N5001", "--node", "north"
        return sites["network"].ask("record", "add", str(tmp_path / name), *options)["record"]

    file_at_north("Echo report.txt", "Ejection fraction 55%", "2024-12-22")
    file_at_north("Überweisung.pdf", "%PDF-1.4\n\0", "2023-03")
    misfiled = file_at_north("Biopsy.txt", "Of another person", "2024-12-23")
    sites["network"].ask("record", "withdraw", misfiled, "--wrong-patient", "--node", "north")

    follow_link(pc, sites["ehr_page"], f"{sites['staff_pages']}#patient/S8001")

    pc.see(LOADED)
    assert "2023" in pc.see("[data-section=notes] li", "Überweisung.pdf")
    pc.press("button", "Timeline")
    assert "22" in pc.see("#events tr", "Echo report.txt")
    assert "2023" in pc.see("#events tr", "Überweisung.pdf")
    assert "Biopsy" not in pc.see("#events")


def test_a_link_from_another_origin_reads_nothing_and_an_unknown_mrn_is_named(sites, pc):
    follow_link(pc, sites["other_page"], f"{sites['staff_pages']}#patient/S8001")

    pc.see("#identity", "Rosa")
    pc.see("#open-summary")
    assert "ceftriaxone" not in pc.see("main")
    pc.run("location.hash = 'patient/S800'")
    pc.see("#unknown-mrn", "S800")


def test_her_summary_has_ward_orders_only_in_its_narrative_beside_the_text_of_the_list(sites):
    with closing(UnhurriedReader(sites["fhir"], sites["token"])) as physician:
        profile = "http://hl7.org/fhir/uv/ips/StructureDefinition/Composition-uv-ips"
        bundle = physician.ask(f"/Patient/$summary?identifier=urn:oid:2.999.2%7CS8001&profile={profile}")

    composition, *resources = (each["resource"] for each in bundle["entry"])
    texts = {each["title"]: each["text"]["div"] for each in composition["section"]}
    current, history = texts["Medication summary"].split("Ordered or given in hospital")
    assert "Not in the shared part of the discharge list" in current
    assert "enoxaparin" in history
    assert "Original text: Results" in texts["Results"]
    assert "apixaban" in history.partition("Original text")[2]
    assert "enoxaparin" not in str(resources)
    results = {each["reference"] for report in resources for each in report.get("result", ())}
    assert results == {f"Observation/{each['id']}" for each in resources if each["resourceType"] == "Observation"}


def history_with_depression():
    """Only North's discharge summary has Ada's allergy and anticoagulant. South admits her today."""
    ago = partial(days_before, datetime.now(ZONE).date())
    since = ago(400).date()
    ada = Person(
        given="Ada",
        family="Marlira",
        born=date(1955, 4, 8),
        sex="female",
        national_id="9990000255",
        mrns={NORTH: "N25", SOUTH: "S25"},
        phone="020 7946 0125",
        street="3 Medlar Row",
    )
    depression = Concept(codes.SNOMED, "35489007", "Depressive disorder")
    summary = Summary(
        medicines=(Medicine(codes.APIXABAN, 12, since),),
        allergies=(Allergy(codes.PENICILLIN, codes.ANAPHYLAXIS, since),),
        problems=(Problem(depression, since), Problem(codes.ATRIAL_FIBRILLATION, since)),
    )
    stay = partial(Visit, is_inpatient=True, reason=codes.SYNCOPE)
    at_north = stay(hospital=NORTH, number="V25", start=ago(12), end=ago(10), summary=summary)
    return History(ada, (at_north, stay(hospital=SOUTH, number="V26", start=ago(0))))


def test_with_west_down_a_new_patients_allergy_and_anticoagulant_are_on_the_first_screen_with_one_notice(sites, pc):
    """This test is the last, because West stays down."""
    network = sites["network"]
    network.kill("west")
    send_history(network.cluster, history_with_depression())
    await_backlogs(network.cluster)

    follow_link(pc, sites["ehr_page"], f"{sites['staff_pages']}#patient/S25")

    first_screen = {"#banner [data-mark=danger]": "penicillin", "[data-section=medicines]": "apixaban"}
    for selector, text in first_screen.items():
        pc.see(selector, text)
    pc.see(LOADED)
    pc.see("#status > summary", "West Hospital may find more records")
    assert pc.run("return [...document.querySelectorAll('.alarm')].every((each) => !each.checkVisibility())")
    assert max(pc.run(BOTTOM, selector) for selector in first_screen) < LAPTOP[1]
    pc.see("[data-section=problems]", "North Hospital withholds some records")
    assert "withholds" not in pc.see("#banner .lack")
    # She may keep this topic private at West.
    assert "Depress" not in pc.see("main")
