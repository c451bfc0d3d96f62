"""Programs that use ``import caretrace`` keep working: library.txt records what they may rely on."""

import ast
import dataclasses
import inspect
from pathlib import Path

import pytest

import caretrace
from caretrace import api, testing

LINES = (Path(__file__).parent / "library.txt").read_text("utf-8").splitlines()
RECORD = [line for line in LINES if line and not line.startswith("#")]
SUBJECTS = (api.People, api.Consents, api.Records, api.Emergencies, api.Trails, api.Receipts, api.Goods, api.Studies)
ROOTS = {name: getattr(module, name) for module in (caretrace, testing) for name in module.__all__}
ROOTS |= {subject.__name__: subject for subject in SUBJECTS}


def members_of(kind: type) -> set[str]:
    names = set(dir(kind))
    if dataclasses.is_dataclass(kind):
        names |= {field.name for field in dataclasses.fields(kind)}
    if kind is caretrace.CareTraceError:
        names |= set(vars(kind("usage", "")))
    if kind is caretrace.Wallet:
        names |= set(vars(kind(".")))
    return {name for name in names if not name.startswith("_")}


def breaks(line: str, function) -> list[str]:
    """Return how a function no longer accepts each call that a recorded signature accepts."""
    was = ast.parse(f"def f{line[line.index('(') :]}: ...").body[0].args
    now = {name: each for name, each in inspect.signature(function).parameters.items() if name != "self"}
    positional = [name for name, each in now.items() if each.kind is each.POSITIONAL_OR_KEYWORD]
    defaults = [None] * (len(was.args) - len(was.defaults)) + was.defaults + was.kw_defaults
    recorded = {each.arg: default for each, default in zip(was.args + was.kwonlyargs, defaults, strict=True)}
    if was.vararg:
        recorded[was.vararg.arg] = None
    found = [f"{name} is gone" for name in recorded if name not in now]
    if positional[: len(was.args)] != [each.arg for each in was.args]:
        found.append("the order has changed")
    for name, each in now.items():
        if each.default is each.empty and recorded.get(name, "new") is not None:
            found.append(f"{name} is required now")
    return found


@pytest.mark.parametrize("line", RECORD)
def test_everything_recorded_is_still_there(line: str) -> None:
    if ":" in line:
        root, _, names = line.partition(":")
        assert set(names.split()) <= members_of(ROOTS[root])
    elif " < " in line:
        assert issubclass(*(ROOTS[name] for name in line.split(" < ")))
    else:
        root, _, method = line.partition("(")[0].partition(".")
        assert breaks(line, getattr(ROOTS[root], method) if method else ROOTS[root]) == []


def test_every_public_name_and_every_method_of_the_client_is_recorded() -> None:
    recorded = {line.split("(")[0].split(":")[0].split(" < ")[0] for line in RECORD}
    recorded |= {f"{line.split(':')[0]}.{name}" for line in RECORD if ":" in line for name in line.split()[1:]}
    methods = {f"{kind.__name__}.{name}" for kind in (caretrace.Client, *SUBJECTS) for name in members_of(kind)}

    assert {*ROOTS} - {name.partition(".")[0] for name in recorded} == set()
    assert methods - recorded == set()


@pytest.mark.parametrize(
    ("function", "found"),
    [
        (lambda a, b=1, *, c=2, d=3: (a, b, c, d), []),
        (lambda a, b=1: (a, b), ["c is gone"]),
        (lambda a, *, b=1, c=2: (a, b, c), ["the order has changed"]),
        (lambda a, b, *, c=2, d: (a, b, c, d), ["b is required now", "d is required now"]),
    ],
)
def test_a_signature_may_accept_more_but_not_less(function, found: list[str]) -> None:
    assert breaks("f(a, b=..., *, c=...)", function) == found
