"""Finds the usual ways in which a test comes to depend on how busy the machine is. It cannot find all of them."""

import ast
import re

import pytest

from tests.support.source_tree import python_files, shown, syntax_of

WALL_CLOCK = re.compile(r"\btime\.(monotonic|perf_counter)(_ns)?\(|from time import .*(sleep|monotonic|perf_counter)")
# In quotes, it is the program of a process that waits to be ended.
SLEEP = re.compile(r"^[^\"']*\btime\.sleep\(")
# A timeout of less than a second is meant to expire; one of less than a minute expires on a busy machine.
SHORT_TIMEOUT = re.compile(r"(\btimeout=|\.settimeout\(|\bwithin_s=)([1-9]|[1-5]\d)(\.\d+)?[,)]")
HTTP_CLIENT = re.compile(r"httpx\.(Client|AsyncClient|get|post|put|delete|request|stream)")
# pytest-trio only uses a clock that is an argument of the test itself. With any other, the test waits in real time.
IGNORED_CLOCK = re.compile(r"(usefixtures|def (?!test_)\w+)\(.*\b(autojump|mock)_clock\b")
LONG_LIVED = re.compile(r"fixture\([^)]*scope=.(session|package)")
ALLOWED = {
    "tests/architecture/test_no_stopwatches.py": "it names what it looks for",
    "tests/hostile/test_malformed_peer_messages.py": "it allows more requests, the more time has passed",
    "tests/hostile/test_censorship.py": "the dishonest primary sends its blocks no faster than a given pace",
}


@pytest.mark.parametrize(
    ("pattern", "instead"),
    [
        pytest.param(WALL_CLOCK, "count work, or use trio.current_time() or taking_at_least", id="no stopwatch"),
        pytest.param(SLEEP, "wait for a condition with until; to act slowly, use pause", id="no sleep"),
        pytest.param(SHORT_TIMEOUT, "use PATIENCE_S", id="no short timeout"),
        pytest.param(IGNORED_CLOCK, "make the clock an argument of the test", id="no ignored clock"),
    ],
)
def test_tests_use_the_wall_clock_only_through_tests_support_patience(pattern: re.Pattern[str], instead: str) -> None:
    found = [
        f"{shown(path, number)}: {line.strip()}"
        for path in python_files("tests")
        if path.name.startswith(("test_", "conftest")) and shown(path) not in ALLOWED
        for number, line in enumerate(path.read_text("utf-8").splitlines(), start=1)
        if pattern.search(line)
    ]

    assert found == [], f"{instead} (tests/support/patience.py)"


def test_each_http_client_on_a_socket_has_a_timeout() -> None:
    """The default of httpx is 5 s. A client with a transport from elsewhere is taken to call an app in this process."""
    found = []
    for path in (each for each in python_files("tests") if "httpx" in each.read_text("utf-8")):
        for call in (each for each in ast.walk(syntax_of(path)) if isinstance(each, ast.Call)):
            given = {each.arg: ast.unparse(each.value) for each in call.keywords}
            is_on_socket = "transport" not in given or "HTTPTransport" in given["transport"]
            if HTTP_CLIENT.fullmatch(ast.unparse(call.func)) and is_on_socket and not given.keys() & {"timeout", None}:
                found.append(shown(path, call.lineno))

    assert found == [], "give timeout=PATIENCE_S"


def test_no_fixture_outlives_the_file_that_uses_it() -> None:
    """Which files a worker has run before depends on timing, so a file must not see what they left behind."""
    found = [shown(path) for path in python_files("tests") if LONG_LIVED.search(path.read_text("utf-8"))]

    assert found == [], 'use scope="module", or functools.cache for a value that never changes'
