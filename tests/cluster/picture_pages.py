"""Takes the manual's pictures of the web pages: ``python -m tests.cluster.picture_pages``.

The pages use the system's font. The pictures use Inter (Debian: fonts-inter), so that they look alike on any machine.
"""

import subprocess
import sys
from base64 import b64decode
from pathlib import Path
from tempfile import TemporaryDirectory

from caretrace.protocol.versions import RELEASED
from tests.support.browser import Browser, browsing
from tests.support.desk_page import add_person
from tests.support.fixtures.pages_in_a_browser_fixtures import NAMED
from tests.support.patience import until
from tests.support.pilot_pages import ENTER, open_chart_at_south
from tests.support.running_network import running_network
from tests.support.source_tree import ROOT
from tests.support.tour_visitor import TourClient, link_of, open_tour, press_step

FOLDER = ROOT / "docs" / "pictures"
PHONE = (390, 844)
FONT = "Inter"


def main() -> None:
    """Let the test people live their week on the reference pilot, and picture the pages of each role."""
    if not subprocess.run(["fc-list", FONT], capture_output=True, check=True).stdout:
        sys.exit(f"The font {FONT} is missing.")
    with (
        TemporaryDirectory(prefix="ct-") as folder,
        running_network(Path(folder) / "net", "--pilot", "--protocol", str(RELEASED), has_people=True) as network,
        browsing() as browser,
    ):
        browser.command("Emulation.setScrollbarsHidden", hidden=True)
        browser.resize(1366, 768)
        tour = network.ask("testnet", "status")["tour"]
        open_tour(browser, tour)
        roles = ("patient", "physician", "officer", "desk", "pharmacist")
        doors = {role: link_of(browser, f"#door-{role}") for role in roles}
        for step in ("refusal", "consent", "read"):
            press_step(browser, step)
        browser.press("#show-network")
        until(network.is_level)
        browser.see("#blocks", "handed over")
        take(browser, "network", 1366, 768)
        as_patient(browser, doors["patient"])
        as_physician(browser, doors["physician"])
        as_staff(browser, doors, TourClient(tour).state()["packs"])
        open_chart_at_south(browser, network.cluster, "S8001")
        take(browser, "chart", 1400, 820)


def as_patient(browser: Browser, door: str) -> None:
    browser.resize(*PHONE)
    browser.open(door)
    browser.see("[data-news=recall]")
    browser.see(NAMED)
    take(browser, "home", *PHONE)
    browser.press("nav a", "Activity")
    checked = browser.see("#checked", "CareTrace log verified")
    assert "in part" not in checked, checked
    take(browser, "trail", *PHONE)
    browser.press("nav a", "Sharing")
    browser.see("#can-read")
    take(browser, "sharing", *PHONE)
    browser.press("#let-in")
    browser.press("#people a", "Dr Amira Haddad")
    browser.press("#next")
    take(browser, "consent", *PHONE)
    browser.press("nav a", "Sharing")
    browser.press("#to-hide")
    browser.press("#to-private")
    browser.see("main", "Mental health")
    take(browser, "private", *PHONE)
    browser.press("nav a", "Records")
    browser.see("#chart[aria-busy=false] [data-group=new]")
    take(browser, "records", *PHONE)
    browser.press("a[data-section=medicines]")
    browser.see("section[data-section=medicines] .entry")
    take(browser, "medicines", *PHONE)


def as_physician(browser: Browser, door: str) -> None:
    browser.resize(1400, 700)
    browser.open(door)
    browser.press("#open-summary")
    browser.see("[data-section=results]", "Potassium")
    browser.press("main a", "without consent")
    browser.write("main textarea", "Found unconscious at home. I need her allergies and medicines.")
    take(browser, "emergency", 1100, 880)


def as_staff(browser: Browser, doors: dict[str, str], packs: dict[str, str]) -> None:
    browser.open(doors["officer"])
    browser.see("[data-task=employee]")
    take(browser, "inbox", 1100, 545)
    browser.press("[data-task=employee] a")
    browser.see("main", "Bands are stays")
    take(browser, "case", 1100, 645)
    browser.open(doors["desk"])
    add_person(browser, "Una Meyer", "9.2.1951", "4712")
    take(browser, "desk", 1366, 625)
    browser.open(doors["pharmacist"])
    browser.write("#scan", packs["genuine"] + ENTER)
    browser.see("main", "Verified")
    take(browser, "counter", 1100, 605)


def take(browser: Browser, name: str, width: int, height: int) -> None:
    """Picture the first screen of a page, once it has finished its work."""
    size = {"width": width, "height": height, "deviceScaleFactor": 1.5, "mobile": (width, height) == PHONE}
    browser.command("Emulation.setDeviceMetricsOverride", **size)
    until(lambda: browser.run("return !document.querySelector('[aria-busy=true]')"))
    browser.run("document.body.style.fontFamily = arguments[0]; document.activeElement.blur(); scrollTo(0, 0)", FONT)
    (FOLDER / f"{name}.png").write_bytes(b64decode(browser.command("Page.captureScreenshot")["data"]))


if __name__ == "__main__":
    main()
