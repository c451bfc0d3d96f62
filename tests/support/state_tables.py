"""All tables of the state, and the forms of their entries, as the code declares them."""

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


def structs(described: Any) -> list[type]:
    """The structs that a value consists of, the outer ones first."""
    match described:
        case msgspec.inspect.StructType() if described.cls.__module__.startswith(FORM_MODULES):
            return [described.cls, *(inner for field in described.fields for inner in structs(field.type))]
        case msgspec.inspect.UnionType():
            return [inner for each in described.types for inner in structs(each)]
        case msgspec.inspect.VarTupleType():
            return structs(described.item_type)
    return []


TABLES = declared()
FORMS = list(dict.fromkeys(form for table in TABLES for form in structs(msgspec.inspect.type_info(table.form))))
