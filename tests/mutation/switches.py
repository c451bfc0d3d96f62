"""Compiles a module with a switch in each condition. A switch that is on makes that condition wrong: a mutant.

``if is_due and not is_paid:`` gets three: either operand is always true, or the whole test is never true. Other
switches move a boundary (``<`` becomes ``<=``), swap ``any`` and ``all``, and leave out a call such as ``require(…)``.
A reversed ``==`` is no mutant here: almost any test notices it, which would flatter the result.

A switch also reports each time at which it would have changed a value. So one run of the tests, with all switches
off, tells which tests can notice which mutant, and only those need to run for it.
"""

import ast
import copy
import operator
from collections import Counter
from dataclasses import dataclass, field

GLOBAL_NAME = "__switches__"
_CHECKS = ("require", "check", "refuse", "enforce")
_MOVED = {ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt}
_COMPARISONS = {"Lt": operator.lt, "LtE": operator.le, "Gt": operator.gt, "GtE": operator.ge}


@dataclass(frozen=True)
class Mutant:
    path: str
    line: int
    name: str
    """Its function and its change. Unlike the line, this outlasts edits elsewhere in the file."""


@dataclass
class Switchboard:
    """All mutants of a run. Compiled modules call its methods with a mutant's index."""

    mutants: list[Mutant] = field(default_factory=list)
    active: int | None = None
    reached: set[int] = field(default_factory=set)

    def is_on(self, index):
        self.reached.add(index)
        return index == self.active

    def force(self, index, value, forced):
        return forced if bool(value) != forced and self.is_on(index) else value

    def compare(self, index, left, right, comparison, moved):
        result = _COMPARISONS[comparison](left, right)
        return self.force(index, result, bool(_COMPARISONS[moved](left, right)))

    def compile(self, source: str, path: str):
        """Return a module's code. It must run with this object as the global ``GLOBAL_NAME``."""
        tree = _SwitchInserter(self.mutants, path).visit(ast.parse(source))
        return compile(ast.fix_missing_locations(tree), path, "exec")


def _call(method: str, *arguments) -> ast.Call:
    function = ast.Attribute(ast.Name(GLOBAL_NAME, ast.Load()), method, ast.Load())
    return ast.Call(function, [each if isinstance(each, ast.AST) else ast.Constant(each) for each in arguments], [])


def _is_empty_literal(node: ast.expr) -> bool:
    """A default, as in ``names or []`` and ``names or UNSET``, is no condition."""
    if isinstance(node, ast.Name):
        return node.id == "UNSET"
    try:
        return not ast.literal_eval(node)
    except ValueError, TypeError:
        return False


class _SwitchInserter(ast.NodeTransformer):
    """Changes only the bodies of functions, because the rest of a module runs before any switch is on."""

    def __init__(self, mutants: list[Mutant], path: str) -> None:
        self._mutants = mutants
        self._path = path
        self._scope = list[str]()
        self._is_in_function = False
        self._names = Counter[str]()

    def _add(self, node: ast.AST, change: str) -> int:
        name = f"{'.'.join(self._scope)}: {change}"
        self._names[name] += 1
        repeat = f" ({self._names[name]})" if self._names[name] > 1 else ""
        self._mutants.append(Mutant(self._path, node.lineno, name + repeat))
        return len(self._mutants) - 1

    def _forced(self, test: ast.expr, *values: bool) -> ast.expr:
        indexes = [self._add(test, f"`{ast.unparse(test)}` is {'always' if each else 'never'} true") for each in values]
        test = self.visit(test)
        for index, value in zip(indexes, values, strict=True):
            test = _call("force", index, test, value)
        return test

    def visit(self, node):
        is_scope = isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
        if not is_scope:
            return super().visit(node) if self._is_in_function else self.generic_visit(node)
        was_in_function = self._is_in_function
        self._is_in_function |= not isinstance(node, ast.ClassDef)
        self._scope.append(getattr(node, "name", "lambda"))
        node.body = [*map(self.visit, node.body)] if isinstance(node.body, list) else self.visit(node.body)
        self._scope.pop()
        self._is_in_function = was_in_function
        return node

    def visit_Assert(self, node):
        return node

    def visit_BoolOp(self, node):
        is_and = isinstance(node.op, ast.And)
        node.values = [each if _is_empty_literal(each) else self._forced(each, is_and) for each in node.values]
        return node

    def visit_If(self, node):
        node.test = self._forced(node.test, False)
        node.body = [*map(self.visit, node.body)]
        node.orelse = [*map(self.visit, node.orelse)]
        return node

    def visit_IfExp(self, node):
        return ast.IfExp(self._forced(node.test, True, False), self.visit(node.body), self.visit(node.orelse))

    def visit_comprehension(self, node):
        node.iter = self.visit(node.iter)
        node.ifs = [self._forced(each, True) for each in node.ifs]
        return node

    def visit_Compare(self, node):
        written = copy.deepcopy(node)
        changed = self.generic_visit(node)
        for place, comparison in enumerate(written.ops):
            if (moved := _MOVED.get(type(comparison))) is None:
                continue
            other = copy.deepcopy(written)
            other.ops[place] = moved()
            index = self._add(written, f"`{ast.unparse(written)}` becomes `{ast.unparse(other)}`")
            if len(written.ops) == 1:
                names = (type(comparison).__name__, moved.__name__)
                changed = _call("compare", index, node.left, node.comparators[0], *names)
            else:
                changed = ast.IfExp(_call("is_on", index), other, changed)
        return changed

    def visit_Call(self, node):
        name = getattr(node.func, "id", "")
        if name in ("any", "all"):
            other = "all" if name == "any" else "any"
            index = self._add(node, f"`{ast.unparse(node)}` becomes `{other}`")
            node.func = ast.IfExp(_call("is_on", index), ast.Name(other, ast.Load()), node.func)
            node.args = [*map(self.visit, node.args)]
            return node
        return self.generic_visit(node)

    def visit_Expr(self, node):
        call = node.value.value if isinstance(node.value, ast.Await) else node.value
        name = ast.unparse(call.func).rpartition(".")[2] if isinstance(call, ast.Call) else ""
        if not name.lstrip("_").startswith(_CHECKS):
            return self.generic_visit(node)
        index = self._add(node, f"`{ast.unparse(call)}` is left out")
        return ast.If(_call("is_on", index), [ast.Pass()], [self.generic_visit(node)])
