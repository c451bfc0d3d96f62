"""How long a patient waits for Home and for her summary with round trips of 100 ms.

``python -m benchmarks.cluster.measure_distant_patient BUNDLE`` gives her the chart in a FHIR Bundle that begins with
its Patient, as Synthea's do. It prints each visit, and then the medians, as JSON.
"""

import json
import statistics
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.support.browser import Browser, browsing
from tests.support.fixtures.pages_when_things_go_wrong_fixtures import sign_in
from tests.support.running_network import RunningNetwork, running_network

TURNS = 3
LINK = {"offline": False, "latency": 100, "downloadThroughput": 1_250_000, "uploadThroughput": 500_000}
HOME = "main[data-page=home] #week"
SUMMARY = "main[data-page=records] #chart[aria-busy=false]"
# Returns when an element is there: the wait, and what the page has got from the network since it began.
WAIT = """
    const [selector, began, done] = arguments;
    const report = () => {
      const asked = [...performance.getEntriesByType('navigation'), ...performance.getEntriesByType('resource')]
        .filter(({ transferSize, startTime }) => transferSize && startTime >= began);
      const bytes = asked.reduce((sum, { transferSize }) => sum + transferSize, 0);
      done({ ms: Math.round(shownMs[selector] - began), requests: asked.length, kB: Math.round(bytes / 1000) });
    };
    // Requests that follow within a second count too.
    const look = () => (shownMs[selector] ? setTimeout(report, 1000) : setTimeout(look, 100));
    look();"""
WATCH = f"""
    performance.setResourceTimingBufferSize(10000);
    window.shownMs = {{}};
    new MutationObserver(() => {{
      const shown = {json.dumps([HOME, SUMMARY])}.filter((each) => document.querySelector(each));
      for (const each of shown) shownMs[each] ??= performance.now();
    }}).observe(document, {{ childList: true, subtree: true, attributes: true }});"""

Figures = dict[str, int]


class DistantPatient:
    """A patient with a chart and a consent, who is signed in behind a slow link."""

    def __init__(self, network: RunningNetwork, phone: Browser, chart: dict[str, Any]) -> None:
        network.enrol()
        path = network.folder / "bundle.json"
        path.write_text(json.dumps(chart), "utf-8")
        network.ask("record", "import", str(path), "--patient", "pia", "--confirm", chart["entry"][0]["resource"]["id"])
        network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--until", "7d")
        network.settle()
        self.phone = phone
        self._page = next(node["pages"] for node in network.ask("testnet", "status")["nodes"])
        phone.begin_pages_with(WATCH)
        sign_in(phone, self._page, network, "pia")
        phone.command("Network.enable")
        phone.command("Network.emulateNetworkConditions", **LINK)

    def first_home(self) -> Figures:
        """Open Home with nothing in the browser's cache."""
        self.phone.command("Network.clearBrowserCache")
        return self.home()

    def home(self) -> Figures:
        """Open the hospital's address."""
        self.phone.open("about:blank")
        self.phone.open(self._page)
        return dict(self.phone.run_until_done(WAIT, HOME, 0))

    def summary(self) -> Figures:
        """Go from Home to the summary. A new page has read none of its records."""
        self.home()
        began = self.phone.run("location.hash = 'records/summary'; return performance.now()")
        figures = dict(self.phone.run_until_done(WAIT, SUMMARY, began))
        assert not self.phone.run("return document.querySelector('#chart .alarm')?.innerText")
        return figures


def report(visit: Callable[[], Figures], times: int) -> None:
    runs = [visit() for _ in range(times)]
    medians = {name: statistics.median(run[name] for run in runs) for name in runs[0]}
    print(json.dumps({"visit": visit.__name__, **medians, "runs": runs}), flush=True)


def main() -> None:
    chart = json.loads(Path(sys.argv[1]).read_bytes())
    with TemporaryDirectory(prefix="ct-") as folder, ExitStack() as stack:
        network = stack.enter_context(running_network(Path(folder) / "net"))
        patient = DistantPatient(network, stack.enter_context(browsing()), chart)
        report(patient.first_home, 1)
        report(patient.home, TURNS)
        patient.summary()  # Loads its files.
        report(patient.summary, TURNS)


if __name__ == "__main__":
    main()
