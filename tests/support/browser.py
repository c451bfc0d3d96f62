"""Headless Chromium, driven by the WebDriver protocol of Debian's chromedriver: a person at a page."""

import json
import re
import subprocess
import time
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import httpx

from tests.support.confirmations import PRESS_AGAIN, PRESSED
from tests.support.patience import PATIENCE_S
from tests.support.required_programs import require_program

_ELEMENT = "element-6066-11e4-a52e-4f735466cecf"
_WINDOWS = ("window", "window/handles")
_PORT = re.compile(r"successfully on port (\d+)")
_STARTS_MAX = 20
# How the driver's errors begin if the page replaces an element, or moves it to where something else is on top.
_MOVING = ("stale element", "element click intercepted")
# Chromium's own toolbar and address bar, and a process kept in reserve, take a quarter of a short visit's work.
_UNUSED = "InitialWebUI,WebUIReloadButton,WebUIOmniboxPopup,WebUIOmniboxAimPopup,SpareRendererForSitePerProcess"
# A button's spinner takes a tenth of a core for as long as the page waits.
_NO_ANIMATIONS = """{
    const sheet = new CSSStyleSheet();
    sheet.replaceSync('*, ::before, ::after { animation: none !important; }');
    document.adoptedStyleSheets.push(sheet);
    }"""
# Scripts of tests get a module of the open page by its path in ``node/web``.
_IMPORT_OWN = """
    const importOwn = (path) => import(new URL(`..${path}`, document.querySelector('script[src$="/app.js"]').src));
    """
# While the next page loads, the one before it is still shown. Only the message there is not about to be replaced.
_FIND = """
    const found = [...document.querySelectorAll(arguments[0])]
      .filter((each) => each.checkVisibility() && !each.closest('main[aria-busy] > :not(#said)'))
      .find((each) => (each.innerText ?? '').includes(arguments[1]));
    if (!found) return null;
    """
# The pages drop the second click of a double click. So clicks carry the time that the test says, not the machine's.
_CLICK_LATER = """
    window.clickedMs = (window.clickedMs ?? 0) + arguments[0];
    Object.defineProperty(MouseEvent.prototype, 'timeStamp', { configurable: true, value: window.clickedMs });
    addEventListener('click', (click) => { window.lastClick = click; }, { capture: true, once: true });
    """
_UNDER_POINTER = """
    const { clientX: x, clientY: y } = window.lastClick;
    const second = document.querySelector('.question .grave') ?? document.elementFromPoint(x, y);
    const { width, height } = second.getBoundingClientRect();
    const place = `left: ${x - width / 2}px; top: ${y - height / 2}px; width: ${width}px`;
    second.style.cssText = `position: fixed; z-index: 9; ${place}`;
    let hasCounted = false;
    second.addEventListener('click', () => { hasCounted = true; }, { once: true });
    window.endSecondClick = () => { second.style.cssText = ''; return hasCounted; };
    return second;
    """


class PageError(AssertionError):
    """A page does not do what its reader expects."""


class Browser:
    """One window with a profile of its own."""

    def __init__(self, address: str, language: str) -> None:
        self._client = httpx.Client(base_url=address, timeout=PATIENCE_S)
        # As root Chromium has no sandbox; it opens nothing but our own pages here.
        arguments = ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", f"--lang={language}"]
        # Without the cache, a page that is left has ended, as if it were closed.
        arguments.append(f"--disable-features={_UNUSED},BackForwardCache")
        arguments.append("--disable-lcd-text")  # Letters with coloured edges make pictures larger.
        options = {"args": arguments, "prefs": {"intl.accept_languages": language}}
        wanted = {"browserName": "chrome", "goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"}}
        self._session = ""
        self._session = f"/session/{self._ask('/session', capabilities={'alwaysMatch': wanted})['sessionId']}"
        self.begin_pages_with(_NO_ANIMATIONS)

    def _ask(self, path: str, **content: Any) -> Any:
        answer = self._client.post(self._session + path, json=content).json()["value"]
        if isinstance(answer, dict) and "error" in answer:
            raise PageError(f"{answer['error']}: {answer['message'].splitlines()[0]}")
        return answer

    def close(self) -> None:
        self._client.delete(self._session)
        self._client.close()

    def open(self, address: str) -> None:
        self._ask("/url", url=address)

    def reload(self) -> None:
        """Load the page again. Unlike a script's reload, this waits, so that no later click hits the old page."""
        self._ask("/refresh")

    def forget_logins(self) -> None:
        """Leave the page, and clear all cookies. An open page would lock itself, and so cancel the next ``open``."""
        self.open("about:blank")
        self.command("Network.clearBrowserCookies")

    def other_window(self) -> None:
        """Go to the browser's second window, or back to the first. The first call opens it."""
        current, handles = (self._client.get(f"{self._session}/{path}").json()["value"] for path in _WINDOWS)
        others = [each for each in handles if each != current] or [self._ask("/window/new", type="window")["handle"]]
        self._ask("/window", handle=others[0])

    @contextmanager
    def inside(self, selector: str) -> Iterator[None]:
        """Work in a frame of the page."""
        self._use(selector, "", lambda element: self._ask("/frame", id={_ELEMENT: element}))
        try:
            yield
        finally:
            self._ask("/frame", id=None)

    def leave(self) -> None:
        """Leave the page. It sends nothing more, even if the browser lets it run for a moment with a connection."""
        self.run("window.fetch = () => new Promise(() => {})")
        self.open("about:blank")

    def run(self, script: str, *arguments: Any) -> Any:
        """What a script in the page returns."""
        return self._ask("/execute/sync", script=_IMPORT_OWN + script, args=arguments)

    def run_until_done(self, script: str, *arguments: Any) -> Any:
        """What a script hands to its last argument."""
        return self._ask("/execute/async", script=_IMPORT_OWN + script, args=arguments)

    def allow_long_scripts(self) -> None:
        """Wait for each script for as long as it takes."""
        self._client.timeout = httpx.Timeout(None)
        self._ask("/timeouts", script=None)

    def command(self, name: str, **parameters: Any) -> Any:
        """A command of the Chrome DevTools Protocol."""
        return self._ask("/goog/cdp/execute", cmd=name, params=parameters)

    def see(self, selector: str, text: str = "") -> str:
        """Wait until an element is shown that has a text in it, and return all that it says."""
        return str(self._find(selector, text, "return found.innerText ?? ''"))

    def _find(self, selector: str, text: str, then: str) -> Any:
        """Wait until such an element is shown. Run a script that knows it as ``found``, and return the result."""
        until = time.monotonic() + PATIENCE_S
        while (answer := self.run(_FIND + then, selector, text)) is None:
            if time.monotonic() > until:
                shown = self.run("return document.body.innerText")
                raise PageError(f"no {selector} says {text!r}; the page says:\n{shown}")
            time.sleep(0.05)
        return answer

    def press(self, selector: str, text: str = "", *, is_double: bool = False) -> None:
        """Press the first such element that is shown, as a finger or mouse would.

        A button that asks a question always gets a double click, whose second half lands on "Yes" and must not count.
        A button that confirms is always pressed twice.
        """

        def click(element: str) -> None:
            asks = self.run(_CLICK_LATER + "return arguments[1].matches('.sure > button')", 2000, {_ELEMENT: element})
            confirming = self.run(PRESS_AGAIN, {_ELEMENT: element})
            self._ask(f"/element/{element}/click")
            if confirming:
                assert not self.run("return window.confirmsTwice"), f"a second press of {selector} counts too"
                PRESSED.append(confirming)
            if asks or is_double:
                second = self.run(_CLICK_LATER + _UNDER_POINTER, 150)
                self._ask(f"/element/{second[_ELEMENT]}/click")
                assert not self.run("return window.endSecondClick()"), f"a double click on {selector} counts twice"

        self._use(selector, text, click)

    def write(self, selector: str, text: str) -> None:
        """Replace what a field says, or choose a file by its path."""

        def type_into(element: str) -> None:
            self._ask(f"/element/{element}/clear")
            self._ask(f"/element/{element}/value", text=text)

        self._use(selector, "", type_into)

    def _use(self, selector: str, text: str, use: Callable[[str], None]) -> None:
        """Use an element; if the page is just replacing or moving it, find it again."""
        until = time.monotonic() + PATIENCE_S
        while True:
            try:
                found = self._find(selector, text, "found.scrollIntoView({ block: 'center' }); return found")
                return use(found[_ELEMENT])
            except PageError as error:
                if not str(error).startswith(_MOVING) or time.monotonic() > until:
                    raise

    def resize(self, width: int, height: int, *, is_dark: bool = False) -> None:
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.command("Emulation.setDeviceMetricsOverride", **size)
        scheme = {"name": "prefers-color-scheme", "value": "dark" if is_dark else "light"}
        self.command("Emulation.setEmulatedMedia", features=[scheme])

    def set_clock(self, ahead_ms: int) -> None:
        """Have the device show another time, on each page that is opened from now on."""
        self.begin_pages_with(f"const now = Date.now; Date.now = () => now() + {ahead_ms}")

    def begin_pages_with(self, script: str) -> None:
        """Have a script run first in each page that is opened from now on, as if the browser were another."""
        self.command("Page.addScriptToEvaluateOnNewDocument", source=script)

    def connect(self, *, is_connected: bool) -> None:
        """Cut the device off from everything, or connect it again."""
        self.command("Network.enable")
        unlimited = {"latency": 0, "downloadThroughput": -1, "uploadThroughput": -1}
        self.command("Network.emulateNetworkConditions", offline=not is_connected, **unlimited)

    def add_authenticator(self, *, has_prf: bool = True) -> str:
        """Give the device a fingerprint reader that confirms everything; returns its id."""
        options = {"protocol": "ctap2", "ctap2Version": "ctap2_1", "transport": "internal", "hasPrf": has_prf}
        options |= dict.fromkeys(("hasResidentKey", "hasUserVerification", "isUserVerified"), True)
        self.command("WebAuthn.enable")
        return str(self.command("WebAuthn.addVirtualAuthenticator", options=options)["authenticatorId"])

    def outbox(self) -> list[dict[str, Any]]:
        """The signed calls that the pages have stored, and that the ledger has not decided yet."""
        items = self.run("return Object.entries(localStorage)")
        return [json.loads(text) for name, text in items if name.startswith("caretrace.outbox.")]

    def keep_downloads(self, folder: Path) -> None:
        """Have files that pages offer saved in a folder."""
        self.command("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(folder))

    def picture(self, path: Path) -> None:
        """Take a picture of the whole page."""
        taken = self.command("Page.captureScreenshot", captureBeyondViewport=True)
        path.write_bytes(b64decode(taken["data"]))

    def complaints(self) -> list[str]:
        """What the browser has complained of since the last time: errors, and what the policy did not let through."""
        entries = self._ask("/se/log", type="browser")
        return [entry["message"] for entry in entries if entry["level"] in ("WARNING", "SEVERE")]


@contextmanager
def browsing(language: str = "en") -> Iterator[Browser]:
    """Open a browser that knows nobody yet."""
    with _driver() as address, closing(Browser(address, language)) as browser:
        yield browser


@contextmanager
def _driver() -> Iterator[str]:
    """Run chromedriver, and yield its address."""
    program = require_program("chromedriver")
    for _ in range(_STARTS_MAX):
        said = ""
        with subprocess.Popen([program, "--port=0"], stdout=subprocess.PIPE, text=True) as driver:
            try:
                assert driver.stdout is not None
                for line in driver.stdout:
                    said += line
                    if found := _PORT.search(line):
                        yield f"http://127.0.0.1:{found[1]}"
                        return
            finally:
                driver.terminate()
        # It takes a free port of IPv6, and ends if a connection has the same port of IPv4.
        if "port not available" not in said:
            break
    raise AssertionError(f"chromedriver does not start:\n{said}")
