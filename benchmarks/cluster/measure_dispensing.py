"""Measures the counter's page in Chromium: the time from a scan to its verdict, for 200 packs in a row.

Run it with ``python -m benchmarks.cluster.measure_dispensing``.
"""

import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from tests.support.browser import Browser, browsing
from tests.support.fixtures.delegates_in_a_browser_fixtures import sign_in
from tests.support.product_commands import Trade
from tests.support.product_ledger import GTIN, LOT, PREFIX
from tests.support.running_network import RunningNetwork, running_network

PACKS = 200
_SCAN = """
    const [text, serial, done] = arguments;
    const [field, verdict] = ['scan', 'verdict'].map((id) => document.getElementById(id));
    const began = performance.now();
    new MutationObserver((_, watching) => {
      if (!verdict.classList[1]) return;
      watching.disconnect();
      done([verdict.textContent.includes(serial) ? verdict.classList[1] : 'missed', performance.now() - began]);
    }).observe(verdict, { attributes: true, characterData: true, childList: true, subtree: true });
    field.value = text;
    field.dispatchEvent(new KeyboardEvent('keydown', { key: 'Enter', bubbles: true }));"""


def code_of(serial: str) -> str:
    return f"(01){GTIN}(10){LOT}(21){serial}"


def open_counter(browser: Browser, network: RunningNetwork, serials: list[str]) -> None:
    """Let north make packs, and open the counter for its pharmacist."""
    trade = Trade(network)
    trade.decide("prefix", "north", PREFIX)
    named = [word for serial in serials for word in ("--serial", serial)]
    trade.do("north", "commission", "--gtin", GTIN, "--lot", LOT, "--expiry", "900d", *named)
    network.ask("key", "new", "paula", "--kind", "practitioner", "--no-passphrase")
    network.ask("practitioner", "enrol", "paula", "--role", "pharmacist", "--node", "north")
    pages = {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}
    sign_in(browser, pages["north"], network, "paula")
    browser.press("nav a[href='#counter']")
    browser.see("#verdict")


def scan_all(browser: Browser, serials: list[str]) -> list[tuple[str, float]]:
    """Return the colour of each pack, and the milliseconds from the scanner's Enter until it is shown."""
    return [browser.run_until_done(_SCAN, code_of(serial), serial) for serial in serials]


def main() -> None:
    serials = [f"{number:04}" for number in range(PACKS)]
    with TemporaryDirectory() as folder, running_network(Path(folder) / "net") as network, browsing() as browser:
        open_counter(browser, network, serials)
        scans = scan_all(browser, serials)
    green = sum(colour == "green" for colour, _ in scans)
    times = sorted(ms for _, ms in scans)
    sys.stdout.write(f"{green} of {PACKS} green; median {median(times):.0f} ms, slowest {times[-1]:.0f} ms\n")


if __name__ == "__main__":
    main()
