"""The struct ``Event`` of the answers has every field of every event of the protocol, with its type."""

import re
from typing import Any, get_args

import msgspec
import pytest
from msgspec import inspect

from caretrace.protocol.block import Event, Outcome, Refused, RefusedFor
from tests.support.json_views import show_events

KINDS = [each for each in get_args(Event) if each not in (Refused, RefusedFor)]


def example(kind: inspect.Type, choice: int) -> Any:
    """Return a value of a type. Of a union, such as ``bytes | None``, it takes the type at ``choice``."""
    match kind:
        case inspect.UnionType():
            return example(kind.types[choice], choice)
        case inspect.StructType():
            return kind.cls(**{each.name: example(each.type, choice) for each in kind.fields})
        case inspect.VarTupleType():
            return (example(kind.item_type, choice),)
        case inspect.LiteralType():
            return kind.values[0]
    plain = {inspect.BytesType: bytes(range(32)), inspect.StrType: "north", inspect.IntType: 0, inspect.BoolType: True}
    return None if isinstance(kind, inspect.NoneType) else plain[type(kind)]


@pytest.mark.parametrize("choice", [0, -1], ids=["values", "nulls"])
def test_an_answer_shows_every_field_of_every_event(choice: int) -> None:
    for kind in KINDS:
        event = example(inspect.type_info(kind), choice)

        (shown,) = show_events(Outcome("transaction", bytes(32), "ok", (event,)))

        fields = {re.sub("_m?s$", "", each.name) for each in msgspec.structs.fields(kind)}
        assert shown.keys() == {"kind", *fields}, f"add the fields of {kind.__name__} to caretrace/answers/events.py"
