"""A pytest plugin: ``--tier`` selects tests by their markers, and each run ends with what was slow or skipped."""

import re
import subprocess
from collections import Counter
from collections.abc import Collection
from pathlib import Path

import pytest

from tests.support.required_programs import MISSING
from tests.support.source_tree import ROOT

FILES_SHOWN = 8


def tier_of(test_id: str, markers: Collection[str]) -> str:
    """Return the one tier of a test. CI runs "fast" and "slow", and so also the long tests of compatibility."""
    if "long" in markers:
        return "slow" if test_id.startswith("tests/compatibility/") else "long"
    return "slow" if {"slow", "cluster"} & {*markers} and "smoke" not in markers else "fast"


def may_have_fast_tests(source: str) -> bool:
    """Tell from the text of a test file, because importing it takes much longer."""
    is_all_slow = re.search(r"^pytestmark = [^#\n]*pytest\.mark\.(slow|cluster|long)\b", source, re.MULTILINE)
    return not is_all_slow or "smoke" in source


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if config.getoption("--tier") != "fast" or not collection_path.match("test_*.py"):
        return None
    return None if may_have_fast_tests(collection_path.read_text("utf-8")) else True


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=["fast", "slow", "long"], help="run only the tests of this tier")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select the tier, and begin with the longest files: one that a worker begins last leaves the others idle."""
    markers = {item: {marker.name for marker in item.iter_markers()} for item in items}
    if tier := config.getoption("--tier"):
        items[:] = [item for item in items if tier_of(item.nodeid, markers[item]) == tier]
        config.hook.pytest_deselected(items=list(markers.keys() - items))
    items.sort(key=lambda item: not markers[item] & {"cluster", "simulation", "smoke"})


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reports = [each for kind in terminalreporter.stats.values() for each in kind if isinstance(each, pytest.TestReport)]
    seconds = Counter[str]()
    for report in reports:
        seconds[report.fspath] += report.duration
    if len(seconds) > FILES_SHOWN:
        terminalreporter.section("slowest files")
        for file, total in seconds.most_common(FILES_SHOWN):
            terminalreporter.line(f"{total:5.0f} s  {file}")
    if count := sum(report.skipped and MISSING in report.longreprtext for report in reports):
        command = subprocess.check_output([ROOT / "scripts" / "setup", "--print-install-command"], text=True)
        terminalreporter.section(f"{count} tests lack a program")
        terminalreporter.line(f"They are listed below. This installs what they need:\n    {command.strip()}")
