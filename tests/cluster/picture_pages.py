"""Takes the pictures of the web pages in the README: ``python -m tests.cluster.picture_pages``."""

from pathlib import Path
from tempfile import TemporaryDirectory

from tests.cluster.test_pages_in_a_browser import DESKTOP, break_the_glass, read, sign_in
from tests.support.browser import Browser, browsing
from tests.support.running_network import running_network
from tests.support.source_tree import ROOT

FOLDER = ROOT / "docs" / "pictures"
WIDTH, HEIGHT = 390, 844


def main() -> None:
    """Have a physician open a patient's records in an emergency, and picture what the patient sees."""
    with (
        TemporaryDirectory(prefix="ct-") as folder,
        running_network(Path(folder) / "net", has_people=True) as network,
        browsing() as phone,
        browsing() as ward,
    ):
        pages = {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}
        ward.resize(*DESKTOP)
        sign_in(ward, pages["south"], "practitioner")
        break_the_glass(ward)
        read(ward, "laboratory", "Glucose")
        read(ward, "condition", "Type 2 diabetes")
        network.settle()

        phone.resize(WIDTH, HEIGHT)
        sign_in(phone, pages["north"], "patient")
        phone.press("nav a", "Activity")
        phone.see("[data-came=read]", "3 diagnoses and 10 laboratory results")
        take(phone, "who-saw-my-data")
        phone.press("nav a", "Sharing")
        phone.press("#let-in")
        phone.press(".choice", "Dr Ben Osei")
        phone.run("document.activeElement.blur()")
        take(phone, "let-somebody-in")


def take(phone: Browser, name: str) -> None:
    """Picture the whole page, with the navigation below it."""
    phone.resize(WIDTH, phone.run("return document.documentElement.scrollHeight"))
    phone.picture(FOLDER / f"{name}.png")
    phone.resize(WIDTH, HEIGHT)


if __name__ == "__main__":
    main()
