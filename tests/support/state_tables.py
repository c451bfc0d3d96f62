"""All tables of the state, and the forms of their entries, as the code declares them."""

from collections.abc import Iterable
from importlib import import_module
from pkgutil import iter_modules
from typing import Any

import msgspec

import caretrace.protocol
import node.ledger.contracts
from caretrace.protocol.declaring import Table

# What other modules define belongs to calls or blocks too, and is specified there.
FORM_MODULES = (
    "node.ledger.contracts.",
    "caretrace.protocol.erasure_certificate",
    "caretrace.protocol.product_state",
    "caretrace.protocol.trail",
)


def declared() -> list[Table]:
    modules = [
        import_module(f"{package.__name__}.{module.name}")
        for package in (node.ledger.contracts, caretrace.protocol)
        for module in iter_modules(package.__path__)
    ]
    tables = {id(value): value for module in modules for value in vars(module).values() if isinstance(value, Table)}
    return sorted(tables.values(), key=lambda table: table.key.text)


def structs_in(kinds: Iterable[Any]) -> list[type]:
    """The structs that values of these types consist of, each once and the outer ones first."""
    found: list[type] = []
    pending = list(msgspec.inspect.multi_type_info(list(kinds)))
    while pending:
        match described := pending.pop(0):
            case msgspec.inspect.StructType() if described.cls not in found:
                found.append(described.cls)
                pending[:0] = [field.type for field in described.fields]
            case msgspec.inspect.UnionType():
                pending[:0] = described.types
            case msgspec.inspect.TupleType():
                pending[:0] = described.item_types
            case msgspec.inspect.VarTupleType():
                pending.insert(0, described.item_type)
    return found


TABLES = declared()
FORMS = [form for form in structs_in(table.form for table in TABLES) if form.__module__.startswith(FORM_MODULES)]
