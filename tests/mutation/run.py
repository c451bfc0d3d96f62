"""Makes one condition of a rule wrong at a time, and lists the changes that no fast test notices.

Exits with 1 if a mutant survives that has no reason in tests/mutation/equivalent, or if such a reason is out of date.
"""

# ruff: noqa: T201

import argparse
import importlib.abc
import importlib.util
import json
import os
import resource
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby
from pathlib import Path

import pytest
from _pytest.runner import runtestprotocol  # Also pytest-xdist and pytest-forked run single tests with it.

from tests.mutation.switches import GLOBAL_NAME, Mutant, Switchboard
from tests.support.source_tree import ROOT

HERE = Path(__file__).parent
SPARE_S = 10
"""A mutant may loop for ever. It counts as noticed after this, and three times the processor time of its tests."""
WAITING_FACTOR = 20
"""One that takes so many times as long by the clock counts as a survivor, because the machine may only be busy."""
NOTICED = 3
"""The exit code of a mutant's process in which a test has failed."""


def listed_modules() -> dict[str, list[str]]:
    """Return the paths of the rule modules, each with those of its tests."""
    groups = tomllib.loads((HERE / "rules.toml").read_text()).values()
    return {module: group["tests"] for group in groups for module in group["modules"]}


def reasons_for(path: str) -> dict[str, str]:
    """Return the mutants of a module that change no result, each with the reason."""
    files = (tomllib.loads(each.read_text()) for each in sorted((HERE / "equivalent").glob("*.toml")))
    return {name: reason for file in files for name, reason in file.get(path, {}).items()}


class SwitchingImporter(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Imports some modules with switches. Their files stay as they are."""

    def __init__(self, board: Switchboard, paths: list[str]) -> None:
        self._board = board
        self._files = {path.removesuffix(".py").replace("/", "."): Path(path) for path in paths}
        self._code = {name: board.compile(file.read_text(), str(file)) for name, file in self._files.items()}

    def find_spec(self, name, _path, _target=None):
        if name not in self._files:
            return None
        return importlib.util.spec_from_file_location(name, self._files[name].resolve(), loader=self)

    def exec_module(self, module):
        setattr(module, GLOBAL_NAME, self._board)
        exec(self._code[module.__name__], vars(module))  # noqa: S102


def start_child(work: Callable[[], int]) -> int:
    """Do some work in a copy of this process, so that no cache keeps what a mutant has computed."""
    sys.stdout.flush()
    if pid := os.fork():
        return pid
    try:
        os._exit(work())
    except BaseException:  # noqa: BLE001
        traceback.print_exc()
        os._exit(1)


def run_each(items: list[pytest.Item]) -> Iterator[tuple[pytest.Item, bool]]:
    """Run tests, and yield each with whether it has failed."""
    for item, following in zip(items, [*items[1:], None], strict=True):
        yield item, any(report.failed for report in runtestprotocol(item, log=False, nextitem=following))


class MutationRun:
    """A pytest plugin. Instead of running the collected tests once, it runs those of each mutant."""

    def __init__(self, board: Switchboard, wanted: list[int], jobs: int, *, is_complete: bool) -> None:
        self._board = board
        self._wanted = wanted
        self._jobs = jobs
        self._is_complete = is_complete
        self._in_fixtures = set[int]()
        self._seconds = dict[pytest.Item, float]()
        self._tests = defaultdict[int, list[pytest.Item]](list)
        self.is_well: bool | None = None

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        """What a shared fixture reaches concerns all tests of its file, and not only the first."""
        before = {*self._board.reached}
        try:
            return (yield)
        finally:
            if fixturedef.scope != "function":
                self._in_fixtures |= self._board.reached - before

    def pytest_sessionstart(self) -> None:
        """Any failing example will do, and the search for the smallest takes seconds."""
        from hypothesis import Phase, settings

        settings.register_profile("mutants", settings.default, phases=[Phase.explicit, Phase.generate])
        settings.load_profile("mutants")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo) -> None:
        """End a mutant's process at the first failure. Nobody reads the report, which takes longer than the test."""
        has_failed = call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception)
        if has_failed and self._board.active is not None and not item.get_closest_marker("xfail"):
            os._exit(NOTICED)

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed or not session.items:
            return True
        with tempfile.TemporaryFile("w+") as file:
            _, status = os.waitpid(start_child(lambda: self._survey(session.items, file)), 0)
            file.seek(0)
            if status:
                print(f"\nThis test fails without any mutant: {file.read()}")
                return True
            surveyed = json.load(file)
        for item, (spent_s, reached) in zip(session.items, surveyed, strict=True):
            self._seconds[item] = spent_s
            for index in reached:
                self._tests[index].append(item)
        self.is_well = True
        mutants = self._board.mutants
        for path, group in groupby(self._wanted, key=lambda index: mutants[index].path):
            tried = [*group]
            survivors = [mutants[index] for index in sorted(self._find_survivors(tried))]
            self.is_well &= report(path, len(tried), survivors, is_complete=self._is_complete)
        return True

    def _survey(self, items: list[pytest.Item], file) -> int:
        """Write each test's processor time, and the mutants that it could notice."""
        surveyed = []
        shared = defaultdict[Path, set[int]](set)
        started_s = time.process_time()
        for item, has_failed in run_each(items):
            if has_failed:
                print(item.nodeid, file=file, flush=True)
                return 1
            shared[item.path] |= self._in_fixtures
            surveyed.append((time.process_time() - started_s, sorted(self._board.reached | shared[item.path])))
            self._board.reached.clear()
            self._in_fixtures.clear()
            started_s = time.process_time()
        json.dump(surveyed, file)
        file.flush()
        return 0

    def _find_survivors(self, tried: list[int]) -> Iterator[int]:
        yield from (index for index in tried if index not in self._tests)
        waiting = [index for index in tried if index in self._tests]
        running = dict[int, int]()
        while waiting or running:
            while waiting and len(running) < self._jobs:
                index = waiting.pop()
                running[start_child(partial(self._try, index))] = index
            pid, status = os.wait()
            if (index := running.pop(pid, None)) is not None and not self._is_noticed(index, status):
                yield index

    def _try(self, index: int) -> int:
        """Return 0 if all tests that reach this mutant pass with it. The quickest run first."""
        items = sorted(self._tests[index], key=self._seconds.get)
        limit_s = int(SPARE_S + 3 * sum(map(self._seconds.get, items)))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        resource.setrlimit(resource.RLIMIT_CPU, (limit_s, limit_s + 1))
        signal.alarm(WAITING_FACTOR * limit_s)
        self._board.active = index
        return NOTICED if any(has_failed for _, has_failed in run_each(items)) else 0

    def _is_noticed(self, index: int, status: int) -> bool:
        """Only a failed test or an endless loop counts. Print each end that is not the result of the tests."""
        code = os.waitstatus_to_exitcode(status)
        if code not in (0, NOTICED):
            mutant = self._board.mutants[index]
            end = signal.strsignal(-code) if code < 0 else f"Exit code {code}"
            print(f"{mutant.path}:{mutant.line}: {end}: {mutant.name}")
        return code in (NOTICED, -signal.SIGXCPU)


def report(path: str, count: int, alive: list[Mutant], *, is_complete: bool) -> bool:
    """Print a module's survivors and totals. Tell whether all is well."""
    reasons = reasons_for(path)
    unexplained = [each for each in alive if each.name not in reasons]
    outdated = reasons.keys() - {each.name for each in alive} if is_complete else set()
    for each in unexplained:
        print(f"{path}:{each.line}: {each.name}")
    for name in sorted(outdated):
        print(f"{path}: the reason is out of date: {name}")
    totals = f"{count - len(alive)} noticed, {len(alive) - len(unexplained)} equivalent, {len(unexplained)} survive"
    print(f"== {path}: {count} mutants: {totals}", flush=True)
    return not (unexplained or outdated)


def changed_since(commit: str) -> list[str]:
    return subprocess.check_output(["git", "diff", "--name-only", commit], cwd=ROOT, text=True).splitlines()


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/mutate", description=__doc__)
    parser.add_argument("modules", nargs="*", metavar="MODULE", help="a path, or a name such as opt_out_rules")
    parser.add_argument("--changed", nargs="?", const="HEAD", metavar="COMMIT", help="the listed modules changed since")
    parser.add_argument("--all", action="store_true", help="all modules of tests/mutation/rules.toml")
    parser.add_argument("--only", default="", metavar="TEXT", help="only mutants whose name has this text")
    parser.add_argument("--tests", nargs="+", metavar="PATH", help="these tests, instead of the listed ones")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), metavar="N")
    options = parser.parse_args()

    listed = listed_modules()
    paths = [*listed] if options.all else []
    if options.changed:
        paths += [each for each in changed_since(options.changed) if each in listed]
    for name in options.modules:
        found = [each for each in listed if each == name or each.endswith(f"/{name}.py")]
        if not found and not (options.tests and Path(name).is_file()):
            parser.error(f"tests/mutation/rules.toml does not list {name}. Add it, or give its path and --tests")
        paths += found or [name]
    if not paths:
        if not options.changed:
            parser.error("name a module, --changed or --all")
        print("No rule module has changed.")
        return 0

    board = Switchboard()
    sys.meta_path.insert(0, SwitchingImporter(board, [*dict.fromkeys(paths)]))
    wanted = [index for index, each in enumerate(board.mutants) if options.only in each.name]
    if not wanted:
        parser.error("no mutant of these modules has such a name")
    run = MutationRun(board, wanted, options.jobs, is_complete=not (options.only or options.tests))
    tests = options.tests or sorted({test for path in paths for test in listed[path]})
    with tempfile.TemporaryDirectory(prefix="caretrace-mutants.") as folder:
        os.environ["PYTEST_DEBUG_TEMPROOT"] = folder  # With --basetemp, each mutant would empty the others' folder.
        arguments = ["-qq", "--tier=fast", "-m", "not smoke", "-p", "no:cacheprovider", "--tb=line", "--capture=sys"]
        pytest.main([*arguments, *tests], plugins=[run])
    if run.is_well is None:
        print("No mutant was tried: the tests must exist and pass first.")
        return 2
    return 0 if run.is_well else 1


if __name__ == "__main__":
    sys.exit(main())
