"""docs/security/members.md says of every field of the ledger who can read it."""

import re
from typing import Any

import msgspec

from caretrace.protocol.block import Event, Header, Outcome
from caretrace.protocol.transaction import METHODS, Body, Envelope
from tests.support.source_tree import ROOT
from tests.support.state_tables import FORMS


def fields_of(described: Any, inside: frozenset[type] = frozenset()) -> set[str]:
    """The names of all fields of a type, and of what stands in them; a provision may stand in a provision."""
    match described:
        case msgspec.inspect.StructType() if described.cls not in inside:
            below = (fields_of(field.type, inside | {described.cls}) for field in described.fields)
            return {field.name for field in described.fields}.union(*below)
        case msgspec.inspect.UnionType():
            return set[str]().union(*(fields_of(each, inside) for each in described.types))
        case msgspec.inspect.VarTupleType():
            return fields_of(described.item_type, inside)
    return set()


def table_of_fields() -> list[list[str]]:
    page = (ROOT / "docs" / "security" / "members.md").read_text(encoding="utf-8")
    (table,) = re.findall(r"\| fields \|.*?\n\|---\|---\|---\|\n(.*?)\n\n", page, re.DOTALL)
    return [re.findall(r"`([a-z_]+)`", row.split("|")[1]) for row in table.splitlines()]


def test_every_field_of_the_ledger_is_listed_once_with_who_can_read_it() -> None:
    kinds: list[Any] = [Header, Outcome, Body, Envelope, Event, *(m.arguments for m in METHODS.values()), *FORMS]
    on_the_ledger = set[str]().union(*(fields_of(msgspec.inspect.type_info(kind)) for kind in kinds))
    listed = [field for row in table_of_fields() for field in row]

    assert sorted(on_the_ledger - set(listed)) == []
    assert sorted(set(listed) - on_the_ledger) == []
    assert sorted({field for field in listed if listed.count(field) > 1}) == []
