"""Chooses the test files that a change can reach, for ``scripts/test --quick``.

    python -m tests.support.reach [COMMIT]

It prints the files to standard output and the reasons to standard error. The sources are read, never imported, so a
deleted module still leads to the files that import it. For a change within functions, the recordings of
``recorded_calls.py`` then rule out the tests that run none of them.
"""

import ast
import re
import subprocess
import sys
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path, PurePosixPath

from tests.support.recorded_calls import OUTLINE, Recordings, is_product, texts_of
from tests.support.source_tree import ROOT

ALWAYS = "tests/architecture"
"""These tests read every file of the tree."""
USED_UNNAMED = {
    "tests/conftest.py": ("pyproject.toml", "requirements/"),
    "tests/support/browser.py": ("node/web/",),
}
"""Files and folders that a file depends on although it does not name them."""
BASES = ("@{upstream}", "main", "origin/HEAD", "HEAD")
MODULE = re.compile(r"(\w+(?:\.\w+)+)(?::\w+)?")
CHANGES_SHOWN = 20


@dataclass(frozen=True)
class Source:
    """What a Python file says about other files."""

    modules: set[str]
    """The paths of modules that it imports, or names in a string as ``cli/main.py`` does."""
    paths: set[str]
    """The parts of paths that it spells out, such as ``docs/guide`` for ``ROOT / "docs" / "guide"``."""
    starts_processes: bool


def read_source(root: Path, file: str) -> Source:
    tree = ast.parse((root / file).read_bytes(), filename=file)
    modules, paths, inner = set[str](), set[str](), set[ast.AST]()
    for node in ast.walk(tree):
        match node:
            case ast.Constant(value=str(text)):
                if named := MODULE.fullmatch(text):
                    modules.add(named[1])
                if re.fullmatch(r"[\w./-]+[./][\w-]+", text):
                    paths.add(text)
            case ast.Import(names=names):
                modules.update(each.name for each in names)
            case ast.ImportFrom(module=str(module), names=names):
                modules.update(f"{module}.{each.name}" for each in names)
            case ast.BinOp(op=ast.Div()) if node not in inner:
                inner.update(ast.walk(node))
                paths.add("/".join(spelled_out(node)))
    marks = [
        each for each in tree.body if isinstance(each, ast.Assign) and ast.unparse(each.targets[0]) == "pytestmark"
    ]
    conftests = {str(folder / "conftest.py") for folder in PurePosixPath(file).parents if is_test(file)}
    files = {path for module in modules for path in files_of(module)}
    return Source(files | conftests, paths, any("mark.cluster" in ast.unparse(each) for each in marks))


def spelled_out(path: ast.expr) -> list[str]:
    """The first run of literal names in an expression such as ``ROOT / "docs" / "spec" / name``."""
    parts: list[object] = []
    while isinstance(path, ast.BinOp):
        literal = getattr(path.right, "value", None)
        parts = [literal, *parts] if isinstance(literal, str) else []
        path = path.left
    return list(map(str, parts))


def files_of(module: str) -> Iterator[str]:
    """The files that importing a dotted name may run, whether they exist or not."""
    parts = module.split(".")
    for count in range(1, len(parts) + 1):
        yield "/".join(parts[:count]) + ".py"
        yield "/".join(parts[:count]) + "/__init__.py"


def is_test(file: str) -> bool:
    return re.fullmatch(r"tests/(.+/)?test_\w+\.py", file) is not None


class Tree:
    """Which Python files of a repository use which files."""

    def __init__(self, root: Path) -> None:
        listed = git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.py")
        self.sources = {file: read_source(root, file) for file in listed if (root / file).exists()}
        self._importers, self._namers = defaultdict[str, set[str]](set), defaultdict[str, set[str]](set)
        for file, source in self.sources.items():
            for module in source.modules:
                self._importers[module].add(file)
            for path in source.paths:
                self._namers[path].add(file)

    def users(self, file: str) -> set[str]:
        """The files that import a file or name it; of other files than Python's, also those that name a folder."""
        path = PurePosixPath(file)
        ends = range(len(path.parts), len(path.parts) - 1 if path.suffix == ".py" else 0, -1)
        names = {"/".join(path.parts[start:end]) for end in ends for start in range(end)}
        found = self._importers[file].union(*(self._namers[name] for name in names))
        found |= {user for user, used in USED_UNNAMED.items() if file.startswith(used)}
        if path.suffix != ".py" and not self._namers[path.name]:
            # Its reader lies beside it, and finds it by its own name or by a pattern.
            beside = {each for each in self.sources if PurePosixPath(each).parent == path.parent}
            found |= beside & {str(path.with_suffix(".py"))} or beside
        return {user for user in found if user.startswith("tests/") or not file.startswith("tests/")}

    def tests_reached(self, changed: str) -> set[str]:
        """The test files that a change of one file reaches.

        Tests with real processes run the whole program, so each change of it would reach all of them. They count only
        if the way to them leads through no Python of the product.
        """
        through_tests = self._follow(changed, "tests/") if not is_product(changed) else set()
        return {
            file
            for file in self._follow(changed, "")
            if is_test(file) and file in self.sources
            if file in through_tests or not self.sources[file].starts_processes
        }

    def _follow(self, changed: str, within: str) -> set[str]:
        seen, waiting = {changed}, deque([changed])
        while waiting:
            new = {user for user in self.users(waiting.popleft()) if user.startswith(within)} - seen
            seen |= new
            waiting += new
        return seen


def git(root: Path, *arguments: str) -> list[str]:
    """The names that git prints, separated by zero bytes."""
    done = subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, check=True)
    return [name.removesuffix("\n") for name in done.stdout.split("\0") if name]


def changes(root: Path, bases: Iterable[str]) -> tuple[str, list[str]]:
    """The first base that exists, and the files that changed since this branch left it, committed or not."""
    for base in bases:
        try:
            (fork,) = git(root, "merge-base", "HEAD", base)
        except subprocess.CalledProcessError:
            continue
        changed = git(root, "diff", "-z", "--name-only", "--no-renames", fork, "--")
        return base, sorted({*changed, *git(root, "ls-files", "-z", "--others", "--exclude-standard")})
    raise LookupError(f"git cannot compare this folder with {' or '.join(bases)}")


def is_changed_within_functions(root: Path, base: str, file: str) -> bool:
    """Whether a module of the product differs only in the bodies of its functions since this branch left ``base``."""
    (fork,) = git(root, "merge-base", "HEAD", base)
    if not (is_product(file) and (root / file).exists() and git(root, "ls-tree", fork, file)):
        return False
    before = "".join(git(root, "show", f"{fork}:{file}"))
    return texts_of(before)[OUTLINE] == texts_of((root / file).read_text("utf-8"))[OUTLINE]


def choose(root: Path, base: str | None = None) -> tuple[list[str], list[str]]:
    """The paths for pytest, and the lines that say why."""
    base, changed = changes(root, [base] if base else BASES)
    if not changed:
        return [ALWAYS], [f"Nothing differs from {base}. Running {ALWAYS} only."]
    tree = Tree(root)
    reached = {file: {test for test in tree.tests_reached(file) if not test.startswith(ALWAYS)} for file in changed}
    recordings = Recordings(root)
    is_unchanged = cache(recordings.is_unchanged)
    within_functions = [file for file in changed if is_changed_within_functions(root, base, file)]
    for file in within_functions:
        reached[file] = {test for test in reached[file] if not is_unchanged(test)}
    could_be_fewer = within_functions and not recordings.folder.exists()
    chosen = sorted(set[str]().union(*reached.values()))
    widest = sorted(changed, key=lambda file: -len(reached[file]))
    tests = [file for file in tree.sources if is_test(file) and not file.startswith(ALWAYS)]
    left_out = sum(tree.sources[file].starts_processes for file in tests if file not in chosen)
    return [ALWAYS, *chosen], [
        f"Changed since {base}, with the number of test files that each file reaches:",
        *(f"{len(reached[file]):6}  {file}" for file in widest[:CHANGES_SHOWN]),
        *([f"        and {len(changed) - CHANGES_SHOWN} more"] if len(changed) > CHANGES_SHOWN else []),
        f"Running {ALWAYS} and {len(chosen)} of the {len(tests)} other test files.",
        *([f"{left_out} files with real processes are left to scripts/test."] if left_out else []),
        *(["After scripts/test --record, only tests that call a changed function run."] if could_be_fewer else []),
    ]


if __name__ == "__main__":
    try:
        paths, reasons = choose(ROOT, *sys.argv[1:2])
    except LookupError as error:
        sys.exit(f"{error}. Name a commit of this clone, or run scripts/test without --quick.")
    sys.stderr.write("".join(f"{line}\n" for line in reasons))
    sys.stdout.write("".join(f"{path}\n" for path in paths))
