"""Each operation of ``caretrace.operations`` fits its route."""

import pkgutil
from importlib import import_module
from typing import Any
from unittest.mock import MagicMock

import msgspec
import pytest

from caretrace import operations
from caretrace.operations.operation import Operation
from node.servers.api.app import create_app

MODULES = [import_module(f"caretrace.operations.{each.name}") for each in pkgutil.iter_modules(operations.__path__)]
OPERATIONS = {each.name: each for module in MODULES for each in vars(module).values() if isinstance(each, Operation)}


@pytest.fixture(scope="module")
def paths() -> dict[str, Any]:
    return create_app(MagicMock()).openapi()["paths"]


@pytest.mark.parametrize("name", OPERATIONS)
def test_the_route_takes_its_question_and_gives_its_answer(paths: dict[str, Any], name: str) -> None:
    operation = OPERATIONS[name]
    method, path = name.split()
    route = paths[path.replace(":path}", "}")][method.lower()]
    parameters = {each["name"]: each.get("required") for each in route.get("parameters", ())}
    fields = {each.encode_name: each.required for each in msgspec.structs.fields(operation.question)}

    assert f"/{operation.answer.__name__}'" in str(route["responses"].get("200") or route["responses"]["202"])
    if method == "POST" and not operation.in_url:
        assert f"/{operation.question.__name__}'" in str(route["requestBody"])
        return
    assert fields.keys() <= parameters.keys()
    assert all(fields.get(each) for each, is_required in parameters.items() if is_required)
    if operation.pages:
        assert operation.pages.cursor in parameters
        assert {operation.pages.entries, "next"} <= set(operation.answer.__struct_fields__)
