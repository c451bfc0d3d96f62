"""A browser test presses each confirming button twice. ``tests/cluster/conftest.py`` fails one that does not."""

import re
from collections import Counter

from tests.support.confirmations import CONFIRMATIONS, confirmations_by_file, count_confirmations
from tests.support.source_tree import ROOT


def test_each_confirmation_of_the_pages_has_a_test_that_presses_it():
    sources = "".join(path.read_text("utf-8") for path in (ROOT / "tests" / "cluster").rglob("test_*.py"))

    assert confirmations_by_file() == Counter(file for file, _, _ in CONFIRMATIONS)
    assert {test for _, _, test in CONFIRMATIONS} <= {*re.findall(r"def (test_\w+)", sources)}


def test_a_confirmation_is_found_also_under_another_name():
    page = "import { h, question, sure as twice } from '../view.js'; twice('a'); twice('b'); question('c'); ensure()"

    assert count_confirmations(page) == 3
