"""How long a patient waits at the web pages: for the first page, for a consent, and for 31 laboratory results.

``python -m benchmarks.cluster.measure_pages [PROTOCOL]`` starts a network of four nodes, which follows that
version of the protocol, and prints medians as JSON.
"""

import json
import statistics
import sys
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.support.browser import Browser, browsing
from tests.support.running_network import RunningNetwork, running_network, until
from tests.support.share_page import choose_hospital

RESULTS = 31
TIMES = 5
PHONE = (390, 844)

# Runs first in each page, and notes when its content is painted: the time since the browser asked for the address.
NOTE_CONTENT = """
    new MutationObserver((_, watching) => {
      if (!document.querySelector('main h1')) return;
      watching.disconnect();
      requestAnimationFrame(() => setTimeout(() => { window.contentMs = performance.now(); }));
    }).observe(document, { childList: true, subtree: true });"""
# Presses a button, and returns the milliseconds until an element says something.
PRESS = """
    const [selector, wanted, text, done] = arguments;
    const began = performance.now();
    new MutationObserver((_, watching) => {
      const found = [...document.querySelectorAll(wanted)].some((each) => each.textContent.includes(text));
      if (!found) return;
      watching.disconnect();
      requestAnimationFrame(() => setTimeout(() => done(performance.now() - began)));
    }).observe(document, { childList: true, subtree: true, characterData: true });
    document.querySelector(selector).click();"""
SCRIPT_BYTES = """
    return performance.getEntriesByType('resource').filter(({ name }) => name.endsWith('.js'))
      .reduce((sum, { encodedBodySize }) => sum + encodedBodySize, 0)"""


def main() -> None:
    """Measure, and print."""
    version = ("--protocol", sys.argv[1]) if sys.argv[1:] else ()
    with TemporaryDirectory(prefix="ct-") as folder, running_network(Path(folder) / "net", *version) as network:
        network.enrol()
        path = network.folder / "bundle.json"
        path.write_text(bundle(), "utf-8")
        network.ask("record", "import", str(path), "--patient", "pia", "--node", "north")
        network.settle()
        page = next(node["pages"] for node in network.ask("testnet", "status")["nodes"] if node["name"] == "north")
        with browsing() as phone:
            phone.resize(*PHONE)
            phone.begin_pages_with(NOTE_CONTENT)
            found = {"first_visit": first_page(phone, page)}
            sign_in(phone, network)
            found["signed_in"] = first_page(phone, page)
            found["consent_ms"] = median(lambda: let_somebody_in(phone, page))
            found["results_ms"] = median(lambda: read_results(phone, page))
    sys.stdout.write(json.dumps(found) + "\n")


def bundle() -> str:
    """Write a patient's file with results of different tests."""
    results = [
        {
            "resourceType": "Observation",
            "id": f"result-{number}",
            "status": "final",
            "subject": {"reference": "Patient/p1"},
            "code": {"text": f"Test {number}"},
            "effectiveDateTime": "2026-11-03",
            "valueQuantity": {"value": number, "unit": "mmol/L"},
        }
        for number in range(RESULTS)
    ]
    entries = [{"resource": each} for each in ({"resourceType": "Patient", "id": "p1"}, *results)]
    return json.dumps({"resourceType": "Bundle", "entry": entries})


def median(measure: Callable[[], float]) -> int:
    return round(statistics.median(measure() for _ in range(TIMES)))


def first_page(phone: Browser, page: str) -> dict[str, Any]:
    """Open the address in a running browser, with nothing in its cache."""

    def content_ms() -> float:
        phone.open(page + "icon.svg")
        phone.command("Network.clearBrowserCache")
        phone.open(page)
        phone.see("main h1")
        until(lambda: phone.run("return window.contentMs !== undefined"))
        return float(phone.run("return contentMs"))

    return {"content_ms": median(content_ms), "script_bytes": phone.run(SCRIPT_BYTES)}


def sign_in(phone: Browser, network: RunningNetwork) -> None:
    phone.press("#other-ways summary")
    phone.write("[name=file]", str(network.folder / "wallet" / "pia.key"))
    phone.press("#open button")
    phone.see("#said", "You are signed in")


def let_somebody_in(phone: Browser, page: str) -> float:
    """Return the time from the tap to a consent whose receipt the page has verified."""
    phone.open(page + "#allowed")
    phone.press("#let-in")
    choose_hospital(phone, "East Hospital")
    phone.press("#next")
    return float(phone.run_until_done(PRESS, "#share-now", "#said", "Done"))


def read_results(phone: Browser, page: str) -> float:
    """Return the time from the tap to the last result; a new window has read none of them yet."""
    phone.open(page + "icon.svg")
    phone.open(page + "#records")
    phone.see("[data-kind=laboratory] .show", f"Show all {RESULTS}")
    return float(phone.run_until_done(PRESS, ".show", "tbody", f"Test {RESULTS - 1}"))


if __name__ == "__main__":
    main()
