"""Which facts the rules refuse with, read from the places where they do."""

import ast
from functools import cache

from tests.support.source_tree import ROOT, python_files, syntax_of

RULE_FILES = [*python_files("node/ledger/contracts"), ROOT / "caretrace" / "protocol" / "study.py"]


@cache
def facts_of_refusals() -> dict[str, list[tuple[str, ...]]]:
    """By code, the names of the facts of each place that gives any, in the order in which the outcome has them."""
    found: dict[str, list[tuple[str, ...]]] = {}
    for path in RULE_FILES:
        for node in ast.walk(syntax_of(path)):
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") in ("ContractError", "Fault"):
                names = tuple(keyword.arg for keyword in node.keywords if keyword.arg not in (None, "events"))
                known = found.setdefault(ast.literal_eval(node.args[0]), []) if names else [names]
                if names not in known:
                    known.append(names)
    return found
