"""Each package's docstring is its map: it says what each of its modules does."""

import ast
import re

from tests.support.source_tree import PACKAGES, python_files, shown, syntax_of

# Their modules are named after a subject or a command, as their docstrings say.
NAMED_BY_RULE = {"caretrace/answers", "caretrace/operations", "cli/commands"}


def test_the_map_of_a_package_with_several_modules_names_each_of_them():
    missing = []
    for path in python_files(*PACKAGES):
        if path.name != "__init__.py" or shown(path.parent) in NAMED_BY_RULE:
            continue
        modules = sorted(path.parent.glob("[a-z]*.py"))
        words = set(re.findall(r"\w+", ast.get_docstring(syntax_of(path))))
        if len(modules) > 2:
            missing += [shown(module) for module in modules if module.stem not in words]

    assert missing == []
