"""The mutation tests change each kind of condition, change nothing else, and list real modules."""

import signal
import subprocess
import sys
import tomllib

import pytest

from tests.mutation.run import HERE, listed_modules
from tests.mutation.switches import GLOBAL_NAME, Switchboard
from tests.support.source_tree import ROOT


def require_positive(number):
    if number <= 0:
        raise ValueError(number)


def mutants_of(body):
    """Return a function of ``a`` and ``b`` with this body, and its switches."""
    board = Switchboard()
    names = {GLOBAL_NAME: board, "require_positive": require_positive}
    exec(board.compile(f"def rule(a, b):\n    {body}", "rule.py"), names)  # noqa: S102
    return names["rule"], board


@pytest.mark.parametrize(
    ("body", "arguments", "result", "change", "wrong_result"),
    [
        ("return a and b", ("", "yes"), "", "`a` is always true", "yes"),
        ("return a or b", ("own", "default"), "own", "`a` is never true", "default"),
        ("if a: return b", (True, "refused"), "refused", "`a` is never true", None),
        ("return 1 if a else 2", (False, None), 2, "`a` is always true", 1),
        ("return [each for each in a if each != b]", ([1, 2], 2), [1], "`each != b` is always true", [1, 2]),
        ("return a < b", (1, 1), False, "`a < b` becomes `a <= b`", True),
        ("return 0 <= a < b", (0, 1), True, "`0 <= a < b` becomes `0 < a < b`", False),
        ("return all(a)", ([True, False], None), False, "`all(a)` becomes `any`", True),
    ],
)
def test_a_switch_changes_the_result_only_while_it_is_on(body, arguments, result, change, wrong_result):
    rule, board = mutants_of(body)
    index = [each.name for each in board.mutants].index(f"rule: {change}")

    assert (rule(*arguments), index in board.reached) == (result, True)
    board.active = index
    assert rule(*arguments) == wrong_result


def test_a_check_can_be_left_out():
    rule, board = mutants_of("require_positive(a); return b")

    with pytest.raises(ValueError, match="-1"):
        rule(-1, "passed")
    board.active = 0
    assert rule(-1, "passed") == "passed"


@pytest.mark.parametrize("default", ["{}", "UNSET"])
def test_an_empty_default_is_no_condition(default):
    _, board = mutants_of(f"return a or {default}")

    assert [each.name for each in board.mutants] == ["rule: `a` is never true"]


def test_a_run_that_cannot_notice_a_mutant_does_not_reach_it():
    rule, board = mutants_of("return a < b")

    rule(1, 2)

    assert board.reached == set()


def test_each_listed_path_exists_and_each_reason_names_a_mutant_of_a_listed_module():
    listed = listed_modules()
    board = Switchboard()
    for path in listed:
        board.compile((ROOT / path).read_text(), path)
    files = (tomllib.loads(each.read_text()) for each in (HERE / "equivalent").glob("*.toml"))
    explained = {(path, name) for file in files for path, reasons in file.items() for name in reasons}

    assert [test for tests in listed.values() for test in tests if not (ROOT / test).exists()] == []
    assert explained - {(each.path, each.name) for each in board.mutants} == set()


def run_on_ages(folder, tests):
    """Return the exit code and the lines of a run on a rule with three mutants."""
    (folder / "ages.py").write_text("def may_consent(age, is_able):\n    return age >= 16 and is_able\n")
    (folder / "conftest.py").write_text("pytest_plugins = ['tests.support.tiers']\n")
    (folder / "test_ages.py").write_text(
        "from ages import may_consent\n"
        "def test_a_child_may_not(): assert not may_consent(15, True)\n"
        "def test_she_may_at_sixteen(): assert may_consent(16, True)\n" + tests
    )
    command = [sys.executable, "-m", "tests.mutation.run", "ages.py", "--tests", "test_ages.py"]
    done = subprocess.run(command, cwd=folder, env={"PYTHONPATH": str(ROOT)}, stdout=subprocess.PIPE, check=False)
    return done.returncode, done.stdout.decode().strip().splitlines()


SURVIVOR = [
    "ages.py:2: may_consent: `is_able` is always true",
    "== ages.py: 3 mutants: 2 noticed, 0 equivalent, 1 survive",
]


@pytest.mark.slow
def test_a_run_lists_the_condition_that_no_test_varies(tmp_path):
    assert run_on_ages(tmp_path, "") == (1, SURVIVOR)


@pytest.mark.slow
@pytest.mark.parametrize("end", [signal.SIGALRM, signal.SIGKILL], ids=["a busy machine", "too little memory"])
def test_a_mutant_whose_tests_were_cut_short_is_not_noticed(tmp_path, end):
    test = f"import signal\ndef test_cut_short(): may_consent(16, False) and signal.raise_signal({end:d})\n"

    code, lines = run_on_ages(tmp_path, test)

    assert (code, lines) == (
        1,
        [f"ages.py:2: {signal.strsignal(end)}: may_consent: `is_able` is always true", *SURVIVOR],
    )
