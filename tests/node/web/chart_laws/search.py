"""Search for charts that break a law: ``python -m tests.node.web.chart_laws.search [CHARTS] [FIRST_SEED]``."""

import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

from tests.support.browser import Browser, PageError, browsing
from tests.support.source_tree import ROOT

_FOLDER = "/tests/node/web/chart_laws/"
_CHARTS_AT_ONCE = 200
_CALL = """
    const [name, ...given] = arguments;
    return import(`${location.href}search.mjs`).then((search) => search[name](...given))
      .then((found) => ({ found }), (error) => ({ failure: error.stack }));
    """


class _Sources(SimpleHTTPRequestHandler):
    def log_message(self, *_: Any) -> None:
        """Keep requests out of the search's output."""


@contextmanager
def searching() -> Iterator[Browser]:
    """Open a browser that can import the search and the pages from this repository."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(_Sources, directory=ROOT)) as server:
        Thread(target=server.serve_forever).start()
        try:
            with browsing("en-GB") as browser:
                browser.allow_long_scripts()
                browser.open(f"http://127.0.0.1:{server.server_port}{_FOLDER}")
                yield browser
        finally:
            server.shutdown()


def call(browser: Browser, name: str, *arguments: Any) -> Any:
    """Return the result of a function of search.mjs."""
    outcome = browser.run(_CALL, name, *arguments)
    if "failure" in outcome:
        raise PageError(outcome["failure"])
    return outcome["found"]


def main(count: int = 20_000, first: int = 0) -> int:
    """Print each law's first breach as soon as it is found, and then the counts."""
    decided: Counter[str] = Counter()
    broken: Counter[str] = Counter()
    with searching() as browser:
        for done in range(0, count, _CHARTS_AT_ONCE):
            sys.stderr.write(f"{done} of {count} charts\r")
            for each in call(browser, "search", min(_CHARTS_AT_ONCE, count - done), first + done):
                law = each["law"]
                if each["broken"] and not broken[law]:
                    sys.stderr.write(f"BROKEN: {law}\n    {each['example']}\n")
                decided[law] += each["decided"]
                broken[law] += len(each["broken"])
    for law, cases in decided.items():
        verdict = f"BROKEN in {broken[law]} charts" if broken[law] else "holds" if cases else "NEVER APPLIED"
        sys.stdout.write(f"{verdict}: {law} ({cases} cases)\n")
    return int(any(broken.values()) or not all(decided.values()))


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
