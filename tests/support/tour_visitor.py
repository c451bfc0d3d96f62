"""A newcomer at the tour of a test network: in a browser, or with its requests alone."""

from typing import Any

import httpx

from tests.support.browser import Browser
from tests.support.patience import PATIENCE_S, until


def open_tour(browser: Browser, address: str) -> None:
    """Open the address, and wait until the test people have lived their week."""
    browser.open(address)
    browser.see("#door-patient[href]")
    assert browser.run("return document.querySelector('#week-failed')?.innerText") is None


def press_step(browser: Browser, name: str) -> str:
    """Run a step to its end, and return what the page says of it."""
    browser.press(f"#step-{name} button[aria-disabled=false]")
    return browser.see(f"#step-{name}:is([data-state=done], [data-state=failed])")


def link_of(browser: Browser, selector: str) -> str:
    """Return where a link leads."""
    browser.see(selector)
    return str(browser.run("return document.querySelector(arguments[0]).href", selector))


class TourClient:
    """Makes the requests of the tour's page."""

    def __init__(self, address: str) -> None:
        self.origin, self.code = address.split("/#")
        self.cookie = self.ask("POST", "/enter", content=self.code, cookie="").headers["set-cookie"].partition(";")[0]

    def ask(self, method: str, path: str, *, origin: str = "", content: str = "", **headers: str) -> httpx.Response:
        sent = headers if "cookie" in headers else headers | {"cookie": self.cookie}
        url = (origin or self.origin) + path
        return httpx.request(method, url, content=content, headers=sent, timeout=PATIENCE_S, trust_env=False)

    def state(self) -> dict[str, Any]:
        return dict(self.ask("GET", "/tour").json())

    def finish(self, name: str) -> dict[str, Any]:
        """Run the week or a step to its end, and return the state."""
        assert self.ask("POST", f"/tour/{name}").status_code == 202
        until(lambda: self.state()["running"] is None)
        return self.state()

    def step(self, name: str) -> list[str]:
        """Run a step, and return the kinds of its events, then the code of its failure if it has one."""
        outcome = self.finish(name)["steps"][name]
        return [each["kind"] for each in outcome["events"]] + (
            [outcome["failure"]["code"]] if outcome["failure"] else []
        )
