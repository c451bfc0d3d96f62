"""A pytest plugin that records which functions of the product each test file runs, for ``scripts/test --quick``.

A recording counts only while all these functions have the text that they had. A file gets none if one of its tests
fails or starts a process, because the calls of other processes are not seen.
"""

import ast
import hashlib
import json
import sys
import threading
from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator, Mapping
from functools import cache
from pathlib import Path
from types import CodeType, FrameType

import pytest

PROCESS_STARTERS = ("/subprocess.py", "/multiprocessing/process.py", "/tests/support/forks.py")
OUTLINE = "<module>"


def is_product(file: str) -> bool:
    return file.endswith(".py") and not file.startswith(("tests/", "scripts/", "."))


def texts_of(source: str) -> dict[str, str]:
    """The body of each outermost function by its qualified name, and under ``OUTLINE`` the rest of the module."""
    tree, texts = ast.parse(source), defaultdict[str, str](str)
    lines = source.split("\n")
    for name, function in functions_in(tree):
        texts[name] += "\n".join(lines[function.lineno - 1 : function.end_lineno])
        # Help texts and OpenAPI show a docstring although its function does not run.
        function.body = function.body[:1] if ast.get_docstring(function) else []
    return {**texts, OUTLINE: ast.dump(tree)}


def functions_in(
    scope: ast.Module | ast.ClassDef, prefix: str = ""
) -> Iterator[tuple[str, ast.FunctionDef | ast.AsyncFunctionDef]]:
    for node in scope.body:
        if isinstance(node, ast.ClassDef):
            yield from functions_in(node, f"{prefix}{node.name}.")
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield prefix + node.name, node


class Recordings:
    """The recordings of one repository."""

    def __init__(self, root: Path) -> None:
        self.folder = root / "build" / "recorded-calls"
        self._texts = cache(lambda file: texts_of((root / file).read_text("utf-8")) if (root / file).exists() else {})
        self._root = root

    def save(self, test: str, calls: Mapping[str, list[str]]) -> None:
        path = self.folder / f"{test}.json"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps({"calls": calls, "digest": self._digest(test, calls)}))

    def is_unchanged(self, test: str) -> bool:
        """Whether a test file has a recording, and neither it nor a function that it ran has changed since."""
        path = self.folder / f"{test}.json"
        if not path.exists():
            return False
        recording = json.loads(path.read_text())
        return recording["digest"] == self._digest(test, recording["calls"])

    def _digest(self, test: str, calls: Mapping[str, list[str]]) -> str:
        texts = [self._texts(file).get(name) for file, names in calls.items() for name in names]
        return hashlib.sha256((self._root / test).read_bytes() + json.dumps(texts).encode()).hexdigest()


class Recorder:
    """Notes each call in each thread. A worker must get whole files."""

    def __init__(self, root: Path) -> None:
        self._prefix, self._recordings = f"{root}/", Recordings(root)
        self._called: dict[int, CodeType] = {}
        self._at_import: list[CodeType] = []
        self._last_tests: dict[Path, pytest.Item] = {}
        self._has_failed = False

    def note_call(self, frame: FrameType, _event: str, _argument: object) -> None:
        self._called[id(frame.f_code)] = frame.f_code

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._last_tests = {item.path: item for item in session.items}
        self._at_import = self._take_calls()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._has_failed |= report.failed

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        result = yield
        if item is self._last_tests[item.path]:
            called = self._take_calls()
            if not self._has_failed and not any(code.co_filename.endswith(PROCESS_STARTERS) for code in called):
                self._recordings.save(str(item.path).removeprefix(self._prefix), self._names(called + self._at_import))
            self._has_failed = False
        sys.settrace(self.note_call)  # Python drops it after a RecursionError.
        return result

    def _take_calls(self) -> list[CodeType]:
        called, self._called = self._called, {}
        return list(called.values())

    def _names(self, called: Iterable[CodeType]) -> dict[str, list[str]]:
        names = defaultdict[str, set[str]](set)
        for code in called:
            file = code.co_filename.removeprefix(self._prefix)
            if file != code.co_filename and is_product(file) and code.co_name != OUTLINE:
                names[file].add(code.co_qualname.partition(".<locals>")[0])
        return {file: sorted(found) for file, found in names.items()}


def pytest_configure(config: pytest.Config) -> None:
    recorder = Recorder(config.rootpath)
    config.pluginmanager.register(recorder)
    threading.settrace(recorder.note_call)
    sys.settrace(recorder.note_call)
