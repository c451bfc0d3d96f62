"""A form without a question is sent once, however it is pressed twice."""

from collections.abc import Iterator

import pytest

from tests.support.browser import Browser, browsing
from tests.support.running_network import RunningNetwork

pytestmark = pytest.mark.cluster

# All forms of the pages are made like this one. It keeps its text, and its act lasts until `window.ending` has ended.
FORM = """
    const [done] = arguments;
    importOwn('/pages/view.js').then(({ doing, h }) => {
      Object.assign(window, { effects: 0, ending: null });
      const act = doing(async () => { window.effects += 1; await window.ending; });
      document.querySelector('main').replaceChildren(h('form', { onsubmit: act }, h('input'), h('button', {}, 'Send')));
      done();
    })"""
# Keys carry the time that the test says, not the machine's.
KEY_LATER = """
    window.keyMs = (window.keyMs ?? 0) + arguments[0];
    Object.defineProperty(KeyboardEvent.prototype, 'timeStamp', { configurable: true, value: window.keyMs });"""


@pytest.fixture(scope="module")
def page(network: RunningNetwork) -> Iterator[Browser]:
    with browsing() as browser:
        browser.open(network.place("north").web)
        browser.see(".welcome")
        yield browser


def effects_after_enter(page: Browser, later_ms: int) -> int:
    page.run(KEY_LATER, later_ms)
    page.command("Input.dispatchKeyEvent", type="keyDown", key="Enter", windowsVirtualKeyCode=13, text="\r")
    return int(page.run("return window.effects"))


def test_a_double_click_has_one_effect(page: Browser) -> None:
    page.run_until_done(FORM)

    page.press("main button", is_double=True)

    assert page.run("return window.effects") == 1


@pytest.mark.parametrize("focus", ["input", "button"])
def test_a_double_enter_has_one_effect_also_if_the_first_is_over_at_once(page: Browser, focus: str) -> None:
    page.run_until_done(FORM)
    page.run("document.querySelector(arguments[0]).focus()", f"main {focus}")

    assert [effects_after_enter(page, later_ms) for later_ms in (2000, 150, 2000)] == [1, 1, 2]


def test_a_scanner_may_send_its_next_code_at_once_but_not_while_the_form_is_busy(page: Browser) -> None:
    page.run_until_done(FORM)
    page.press("main input")
    assert effects_after_enter(page, 2000) == 1

    page.run("window.ending = new Promise(() => {})")
    page.command("Input.insertText", text="4711")

    assert [effects_after_enter(page, later_ms) for later_ms in (150, 2000)] == [2, 2]
