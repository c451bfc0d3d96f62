"""Which tests ``scripts/test --quick`` runs, in a small repository that is laid out like this one."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.reach import ALWAYS, Tree, choose
from tests.support.source_tree import ROOT

FILES = {
    ".gitignore": "build/",
    "pyproject.toml": "",
    "CHANGELOG.md": "",
    "docs/guide/patient.md": "",
    "docs/spec/rules.md": "",
    "storage/__init__.py": "",
    "storage/ledger.py": "HEIGHT = 1",
    "node/rules.py": "from storage import ledger",
    "node/pages.py": 'FOLDER = Path(__file__).parent / "web"',
    "node/web/js/app.js": "",
    "cli/main.py": 'COMMANDS = {"grant": "cli.grant:grant"}',
    "cli/grant.py": "def grant():\n    import node.rules",
    "tests/conftest.py": "",
    "tests/architecture/test_names.py": "import node.rules",
    "tests/support/browser.py": "",
    "tests/support/forms.py": 'FORMS = Path(__file__).with_suffix(".json")',
    "tests/support/forms.json": "",
    "tests/storage/test_ledger.py": "from storage.ledger import HEIGHT\nimport tests.support.forms",
    "tests/node/test_rules.py": 'import node.rules\nSPEC = ROOT / "docs" / "spec" / f"{name}.md"',
    "tests/node/test_pages.py": "import node.pages",
    "tests/cli/conftest.py": "from cli.main import COMMANDS",
    "tests/cli/test_grant.py": "",
    "tests/cluster/test_guides.py": 'import cli.main\npytestmark = pytest.mark.cluster\nIN = ROOT / "docs" / "guide"',
    "tests/cluster/test_browser.py": "import tests.support.browser\npytestmark = [pytest.mark.cluster]",
}
EVERYTHING = {"ledger", "rules", "pages", "grant", "guides", "browser"}


def git(root: Path, *arguments: str) -> None:
    settings = ("-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
    subprocess.run(["git", *settings, *arguments], cwd=root, check=True, capture_output=True)


def edit(root: Path, file: str, text: str = "\n# changed\n") -> None:
    (root / file).parent.mkdir(parents=True, exist_ok=True)
    with (root / file).open("a") as opened:
        opened.write(text)


def chosen(root: Path, base: str | None = None) -> set[str]:
    always, *paths = choose(root, base)[0]
    assert always == ALWAYS
    return {Path(path).stem.removeprefix("test_") for path in paths}


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for file, text in FILES.items():
        edit(tmp_path, file, text)
    git(tmp_path, "init", "--initial-branch=main")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-m", "Begin")
    return tmp_path


@pytest.mark.parametrize(
    ("file", "tests"),
    [
        pytest.param("storage/ledger.py", {"ledger", "rules", "grant"}, id="a module: all that import it, by any way"),
        pytest.param("node/rules.py", {"rules", "grant"}, id="a module: not what it imports itself"),
        pytest.param("storage/__init__.py", {"ledger", "rules", "grant"}, id="a package: who imports from it"),
        pytest.param("cli/grant.py", {"grant"}, id="a command that is loaded by name: no real processes"),
        pytest.param("tests/cli/conftest.py", {"grant"}, id="a conftest: the tests below it"),
        pytest.param("tests/cluster/test_guides.py", {"guides"}, id="a test with real processes: itself"),
        pytest.param("tests/node/test_new.py", {"new"}, id="a test that git does not know yet: itself"),
        pytest.param("tests/support/forms.json", {"ledger"}, id="data: the module of its name"),
        pytest.param("tests/storage/cases.txt", {"ledger"}, id="data that nobody names: the modules beside it"),
        pytest.param("docs/guide/patient.md", {"guides"}, id="a guide: the test that types it"),
        pytest.param("docs/spec/rules.md", {"rules"}, id="the specification: the test that reads it"),
        pytest.param("node/web/js/app.js", {"pages", "browser"}, id="a web page: who serves it, and the browser"),
        pytest.param("pyproject.toml", EVERYTHING, id="the settings: everything"),
        pytest.param("requirements/dev.txt", EVERYTHING, id="a lock: everything"),
        pytest.param("CHANGELOG.md", set(), id="a file that no test uses: nothing more"),
        pytest.param("build/tests/test_built.py", set(), id="an ignored file: nothing more"),
    ],
)
def test_a_change_chooses_the_tests_that_it_reaches(root: Path, file: str, tests: set[str]) -> None:
    edit(root, file)

    assert chosen(root) == tests


def test_a_renamed_module_chooses_who_still_imports_its_old_name(root: Path) -> None:
    git(root, "mv", "node/rules.py", "node/laws.py")

    assert chosen(root) == {"rules", "grant"}


def test_a_deleted_test_is_not_run(root: Path) -> None:
    (root / "tests/node/test_pages.py").unlink()

    assert chosen(root) == set()


def test_commits_of_this_branch_count_and_later_ones_of_main_do_not(root: Path) -> None:
    git(root, "branch", "work")
    edit(root, "storage/ledger.py")
    git(root, "commit", "-am", "Change main")
    git(root, "switch", "work")
    edit(root, "node/pages.py")
    git(root, "commit", "-am", "Change the branch")
    edit(root, "cli/grant.py")

    assert chosen(root) == {"pages", "grant"}
    assert chosen(root, "HEAD") == {"grant"}


def test_commits_on_main_count_until_its_upstream_has_them(
    root: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    clone = tmp_path_factory.mktemp("clone")
    git(root, "clone", ".", str(clone))
    edit(clone, "node/pages.py")
    git(clone, "commit", "-am", "Change main")

    assert chosen(clone) == {"pages"}


def test_it_says_what_it_chose_and_what_it_left_out(root: Path) -> None:
    unchanged = choose(root)
    edit(root, "node/rules.py")

    assert unchanged == ([ALWAYS], ["Nothing differs from main. Running tests/architecture only."])
    assert choose(root)[1] == [
        "Changed since main, with the number of test files that each file reaches:",
        "     2  node/rules.py",
        "Running tests/architecture and 2 of the 6 other test files.",
        "2 files with real processes are left to scripts/test.",
        "After scripts/test --record, only tests that call a changed function run.",
    ]


def test_an_unknown_commit_is_refused_by_its_name(root: Path) -> None:
    with pytest.raises(LookupError, match="nowhere"):
        choose(root, "nowhere")


def test_in_this_repository_a_command_reaches_its_tests_and_not_those_of_storage() -> None:
    tree = Tree(ROOT)

    of_a_command, of_a_page = (
        tree.tests_reached("cli/commands/consent/consent.py"),
        tree.tests_reached("node/web/pages/app.js"),
    )

    assert {Path(file).parent.name for file in of_a_command} & {"cli", "storage", "consensus"} == {"cli"}
    assert "tests/cluster/test_pages_in_a_browser.py" in of_a_page - of_a_command


DOSES = """
LIMIT = 4

class Dose:
    def daily(self):
        return [1 + 1 for _ in "a"]

def weekly():
    return 7
"""
CALLERS = {
    "daily": "assert doses.Dose().daily()",
    "thread": "assert futures.ThreadPoolExecutor().submit(doses.weekly).result()",
    "process": "subprocess.run(['true'], check=True)",
    "failing": "assert not doses.LIMIT",
}


def test_a_recording_rules_out_the_tests_that_run_no_changed_function(root: Path) -> None:
    edit(root, "doses.py", DOSES)
    for name, line in CALLERS.items():
        imports = "import doses, subprocess\nfrom concurrent import futures\n"
        edit(root, f"tests/doses/test_{name}.py", f"{imports}def test_it():\n    {line}")
    git(root, "add", ".")
    git(root, "commit", "-m", "Add doses")
    command = [sys.executable, "-B", "-m", "pytest", "-p", "recorded_calls", "-p", "no:cacheprovider", "tests/doses"]
    variables = {"PYTHONPATH": str(ROOT / "tests" / "support"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    run = subprocess.run(command, cwd=root, env=variables, capture_output=True, text=True, check=False)
    assert "1 failed, 3 passed" in run.stdout, run.stderr

    def chosen_after(old: str, new: str) -> set[str]:
        (root / "doses.py").write_text(DOSES.replace(old, new))
        return chosen(root)

    unrecorded = {"process", "failing"}
    assert chosen_after("1 + 1", "2") == {"daily", *unrecorded}
    assert chosen_after("7", "8") == {"thread", *unrecorded}
    assert chosen_after("LIMIT = 4", "LIMIT = 5") == set(CALLERS)
    assert chosen_after("return 7", '"A help text."\n    return 7') == set(CALLERS)
