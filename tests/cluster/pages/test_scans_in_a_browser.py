"""Rosa of the pilot hides a topic. North has her X-ray and a scanned ECG, and its physician releases the scan."""

from pathlib import Path

import pytest
from pydicom.uid import SecondaryCaptureImageStorage

from tests.support.browser import browsing
from tests.support.clinical_files import dicom
from tests.support.fixtures.pages_in_a_browser_fixtures import check
from tests.support.pilot_pages import ENTER, open_chart_at_south, unfold_status
from tests.support.running_network import running_network, until
from tests.support.settled_charts import await_charts

pytestmark = [pytest.mark.cluster, pytest.mark.long]
NORTH = ("--node", "north")
AS_ROSA = ("--as", "rosa", *NORTH)
NOTES = "#chart[aria-busy=false] [data-section=notes]"
X_RAY = dicom(
    SOPClassUID=SecondaryCaptureImageStorage,
    PatientID="N5001",
    PatientName="Lindqvist^Rosa",
    PatientBirthDate="19490412",
    Modality="DX",
    StudyDate="20261201",
    StudyDescription="Chest X-ray PA",
    BitsAllocated=8,
    PixelData=bytes(64),
)


@pytest.fixture(scope="module")
def pilot(tmp_path_factory):
    folder = tmp_path_factory.mktemp("p")
    with running_network(folder / "net", "--pilot", has_people=True, is_one_story=True) as network:
        await_charts(network)
        network.ask("key", "new", "rosa", "--no-passphrase")
        network.ask("patient", "claim", "N5001", "--seen", "photo-id", "--checked-by", "Carla Roth", "--yes", *AS_ROSA)
        network.ask("consent", "exclude", "--sensitivity", "MH", *AS_ROSA)
        network.ask("consent", "grant", "--to", "north", "--purpose", "TREAT", *AS_ROSA)
        (folder / "xray.dcm").write_bytes(X_RAY)
        (folder / "ECG.png").write_bytes(Path(__file__).with_name("backup_key_screenshot.png").read_bytes())
        network.ask("record", "add", str(folder / "xray.dcm"), "--patient", "N5001", *NORTH)
        network.ask("record", "add", str(folder / "ECG.png"), "--category", "note", "--patient", "N5001", *NORTH)
        await_charts(network)
        yield network


@pytest.fixture
def pc(pilot):
    with browsing() as browser:
        browser.resize(1280, 900)
        yield browser


def test_an_x_ray_stands_once_as_images_that_another_hospital_can_save(pilot, pc, tmp_path):
    pc.keep_downloads(tmp_path)
    open_chart_at_south(pc, pilot.cluster, "S8001")

    notes = pc.see(NOTES, "Chest X-ray PA")
    pc.press(f"{NOTES} button", "Chest X-ray PA")
    pc.press("dialog button", "Save the images")

    assert ("Images" in notes, "xray.dcm" in notes, "not in CareTrace" in pc.see("dialog")) == (True, False, False)
    until(lambda: [each.read_bytes() for each in tmp_path.iterdir() if each.suffix != ".crdownload"] == [X_RAY])
    check(pc, "favicon.ico")


def test_a_clinician_of_her_hospital_releases_a_scan_that_the_gap_and_the_task_name(pilot, pc):
    open_chart_at_south(pc, pilot.cluster, "S8001")
    unfold_status(pc, "withholds")
    assert "Its clinicians can release a scan" in pc.see("#status")
    (task,) = (each for each in pilot.ask("patient", "worklist", *NORTH)["tasks"] if each["kind"] == "scan")
    assert [each["title"] for each in task["scans"]] == ["ECG.png"]

    pc.forget_logins()
    pc.open(f"http://{pilot.place('north').gateway}/")
    pc.press("a", "Dr Kenji Ito")
    pc.write("#search [name=number]", f"N5001{ENTER}")
    pc.press("#open-summary")
    pc.press(f"{NOTES} button", "ECG.png")
    pc.see("dialog summary", "Say what this scan is about")
    check(pc, "favicon.ico")
    pc.press("dialog summary", "Say what this scan is about")
    pc.press("dialog button", "It has no private topic")
    pc.see("dialog", "Hidden topics no longer withhold this scan")

    pc.forget_logins()
    open_chart_at_south(pc, pilot.cluster, "S8001")
    pc.see(NOTES, "ECG.png")
