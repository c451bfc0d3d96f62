import ast
import builtins
import re

from tests.support.source_tree import PACKAGES, python_files, shown, syntax_of

CLASS_NAME = re.compile(r"\b[A-Z]\w+Error\b|(?<=``)(?:[A-Z][a-z0-9]+)+(?=``|\.)")
CLASSES_OF_THE_PAGES = {"Chart"}


def test_classes_and_errors_that_docstrings_name_exist() -> None:
    trees = {path: syntax_of(path) for path in python_files(*PACKAGES)}
    identifiers_and_strings = set()
    docstrings = []
    for path, tree in trees.items():
        prose = set()
        for node in ast.walk(tree):
            if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
                prose.add(node.value)
                docstrings.append((shown(path, node.lineno), str(node.value.value)))
            elif node not in prose:
                identifiers_and_strings.update(each for each in vars(node).values() if isinstance(each, str))
    # The words of strings count too, such as the types of FHIR.
    known = {*dir(builtins), *CLASSES_OF_THE_PAGES, *re.findall(r"\w+", " ".join(identifiers_and_strings))}

    unknown = [
        f"{place} {name}" for place, text in docstrings for name in CLASS_NAME.findall(text) if name not in known
    ]

    assert unknown == []
