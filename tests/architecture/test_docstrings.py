import ast
import builtins
import re
from collections.abc import Iterator

from tests.support.source_tree import PACKAGES, python_files, shown, syntax_of

CLASS_NAME = re.compile(r"\b[A-Z]\w+Error\b|(?<=``)(?:[A-Z][a-z0-9]+)+(?=``|\.)")
CLASSES_OF_THE_PAGES = {"Chart"}


def test_classes_and_errors_that_docstrings_name_exist() -> None:
    trees = {path: syntax_of(path) for path in python_files(*PACKAGES)}
    known = {*dir(builtins), *CLASSES_OF_THE_PAGES}
    docstrings = []
    for path, tree in trees.items():
        prose = set()
        for node in ast.walk(tree):
            if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
                prose.add(node.value)
                docstrings.append((shown(path, node.lineno), str(node.value.value)))
            elif node not in prose:
                known.update(names_in(node))

    unknown = [
        f"{place} {name}" for place, text in docstrings for name in CLASS_NAME.findall(text) if name not in known
    ]

    assert unknown == []


def names_in(node: ast.AST) -> Iterator[str]:
    """The identifiers of one node, and the words of a string, such as the types of FHIR."""
    for value in vars(node).values():
        if isinstance(value, str):
            yield from re.findall(r"\w+", value)
