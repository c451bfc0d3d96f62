"""How long the pages take to check the proof of 10,000 outcomes: ``python -m benchmarks.components.measure_trail``.

It runs the pages' code in Chromium, five times in a new browser, and prints the medians of the elapsed times.
"""

import json
import sys
import time
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from threading import Thread

from caretrace.protocol.access import ReceiveAccess, RequestAccess, ServeAccess
from caretrace.protocol.transaction import derived_id
from tests.node.web.trail_samples import proof_of
from tests.support.browser import browsing
from tests.support.provisions import provision
from tests.support.small_ledger import service
from tests.support.source_tree import ROOT
from tests.support.story import Story

OUTCOMES = 10_000
TOGETHER = 101
MEASURE = """
    const [{ genesis, pages }, done] = arguments;
    const { readGenesis } = await import('/js/receipt.js');
    const { linesOf, verifyTrail, withOlder } = await import('/js/trail.js');
    const { unhex } = await import('/js/bytes.js');
    for (const before in pages) pages[before] = unhex(pages[before]);
    const network = await readGenesis(genesis);
    const began = performance.now();
    const spentMs = () => Math.round(performance.now() - began);
    let trail = await verifyTrail(pages[''], network);
    const firstPageMs = spentMs();
    while (trail.skipped) trail = withOlder(trail, pages[trail.next]);
    const checkedMs = spentMs();
    const lines = linesOf(trail).length;
    done({ outcomes: trail.count, firstPageMs, checkedMs, lines, withLinesMs: spentMs() });"""


class _Files(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        """Print nothing."""


def long_trail(folder: Path) -> Story:
    """Return a ledger on which ben has asked for, been served, and confirmed readings until pia's trail is long."""
    story = Story(path=folder / "data")
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
    request = RequestAccess(story.record, "TREAT")
    for _ in range(OUTCOMES // (3 * TOGETHER)):
        asked = story.order(*(story.sign("access.request", request, [story.ben], "south") for _ in range(TOGETHER)))
        accesses = [derived_id(each.id) for each in asked]
        story.order(*(story.sign("access.served", ServeAccess(each), [service("north")]) for each in accesses))
        story.order(*(story.sign("access.received", ReceiveAccess(each), [story.ben], "south") for each in accesses))
    return story


def main() -> None:
    with TemporaryDirectory() as folder:
        story = long_trail(Path(folder))
        proof = proof_of(story)
        story.ledger.close()
    runs = []
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(_Files, directory=str(ROOT / "node" / "web"))) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        for _ in range(5):
            with browsing() as browser:
                browser.open(f"http://127.0.0.1:{server.server_port}/js/")
                time.sleep(1)  # The browser's own start goes on after its first page.
                runs.append(browser.run_until_done(MEASURE, proof))
        server.shutdown()
    sys.stdout.write(json.dumps({name: median(run[name] for run in runs) for name in runs[0]}) + "\n")


if __name__ == "__main__":
    main()
