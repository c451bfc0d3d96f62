"""Takes the pictures of the web pages in the README: ``python -m tests.cluster.picture_pages``."""

from base64 import b64decode
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.browser import Browser, browsing
from tests.support.patience import until
from tests.support.running_network import running_network
from tests.support.source_tree import ROOT
from tests.support.touring import link_of, open_tour, press_step

FOLDER = ROOT / "docs" / "pictures"
DESKTOP, PHONE = (1366, 768), (480, 945)


def main() -> None:
    """Let the test people live their week, and picture the network, the patient's trail and her chart."""
    with (
        TemporaryDirectory(prefix="ct-") as folder,
        running_network(Path(folder) / "net", has_people=True) as network,
        browsing() as browser,
    ):
        browser.command("Emulation.setScrollbarsHidden", hidden=True)
        browser.resize(*DESKTOP)
        open_tour(browser, network.ask("testnet", "status")["tour"])
        patient, physician = (link_of(browser, f"#door-{role}") for role in ("patient", "physician"))
        for step in ("refusal", "consent", "read"):
            press_step(browser, step)
        browser.press("#show-network")
        until(network.is_level)
        browser.see("#blocks", browser.see("[data-event=served] a"))
        take(browser, "network")

        browser.resize(*PHONE)
        browser.open(f"{patient}#seen")
        checked = browser.see("#checked", "Checked")
        assert "in part" not in checked, checked
        take(browser, "trail")

        browser.resize(*DESKTOP)
        browser.open(physician)
        browser.press("#open-summary")
        browser.see("[data-section=results]", "Potassium")
        take(browser, "chart")


def take(browser: Browser, name: str) -> None:
    """Picture the first screen of a page, once it has finished its work."""
    until(lambda: browser.run("return !document.querySelector('[aria-busy=true]')"))
    browser.run("document.activeElement.blur(); scrollTo(0, 0)")
    (FOLDER / f"{name}.png").write_bytes(b64decode(browser.command("Page.captureScreenshot")["data"]))


if __name__ == "__main__":
    main()
