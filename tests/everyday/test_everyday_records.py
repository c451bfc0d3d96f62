"""Everyday work with records. A physician at South treats Rosa, whose stay at North came as HL7 v2 and C-CDA."""

from contextlib import closing

import pytest

from caretrace.protocol.versions import RELEASED
from cli.settings_file import with_settings
from tests.support.browser import browsing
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


def test_her_first_screen_has_the_stay_the_allergy_and_the_change_of_anticoagulant(sites, pc):
    follow_link(pc, sites["ehr_page"], f"{sites['staff_pages']}#patient/S8001")

    pc.see(LOADED)
    pc.see("#banner [data-mark=danger]", "ceftriaxone")
    pc.see("#last-stay h2", "North Hospital")
    pc.see("[data-change=new]", "apixaban")
    pc.see("[data-change=unlisted]", "warfarin")
    assert pc.run(BOTTOM, "#last-stay") < LAPTOP[1]
    pc.press("#last-stay header > button")
    pc.see("dialog", "apixaban")
    pc.press("dialog button", "Close")
    pc.press("[data-change=new] button", "apixaban")
    pc.press("dialog button", "Open the original")
    pc.see("dialog + dialog", "Save the original")
    pc.press("dialog + dialog button", "Close")
    pc.press("dialog button", "Close")
    pc.press("nav a", "Patients")
    assert pc.see("#patients").count("Rosa") == 1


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
    assert "Not on the discharge list" in current
    assert "enoxaparin" in history
    assert "Original text: Results" in texts["Results"]
    assert "apixaban" in history.partition("Original text")[2]
    assert "enoxaparin" not in str(resources)
    results = {each["reference"] for report in resources for each in report.get("result", ())}
    assert results == {f"Observation/{each['id']}" for each in resources if each["resourceType"] == "Observation"}
