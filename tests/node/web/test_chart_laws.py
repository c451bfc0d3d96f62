"""A short search for charts that break a law, and the proof that the search can find one."""

from collections.abc import Iterator

import pytest

from tests.node.web.chart_laws.search import call, searching
from tests.support.browser import Browser


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with searching() as opened:
        yield opened


def test_each_law_applies_to_some_of_60_charts_and_holds_on_the_screen_and_on_paper(browser: Browser) -> None:
    found = call(browser, "search", 60)
    assert {each["law"]: each["example"] for each in found if each["broken"]} == {}
    assert [each["law"] for each in found if not each["decided"]] == []


@pytest.mark.slow
def test_the_search_finds_a_planted_fault_for_each_law(browser: Browser) -> None:
    assert [law for law in call(browser, "laws") if call(browser, "findFault", law) is None] == []


def test_a_chart_that_breaks_a_law_shrinks_to_the_two_allergies_that_share_a_code(browser: Browser) -> None:
    story = call(browser, "findFault", "an allergy is in sight with its own name and reaction", {"isShrunk": True})
    assert [fact["kind"] for fact in story["facts"]] == ["allergy", "allergy"]
