"""The tables of docs/spec/contracts.md, of its pages and of cli/trail_lines.py, made from the code that they describe.

``python -m tests.support.contract_tables`` writes them anew; a test compares them.
"""

import inspect
import re
from collections.abc import Callable, Iterable
from typing import Any, get_args

import msgspec

from caretrace.protocol import codec, codes, consent, members, refusals, study, transaction
from caretrace.protocol.block import Event
from caretrace.protocol.transaction import seen_key
from tests.support.refusal_facts import facts_of_refusals
from tests.support.source_tree import ROOT
from tests.support.state_tables import FORMS, structs_in
from tests.support.state_tables import TABLES as STATE_TABLES

PAGES = [
    ROOT / "docs" / "spec" / "contracts.md",
    *sorted((ROOT / "docs" / "spec" / "contracts").glob("*.md")),
    *(ROOT / "docs" / "reference" / f"{name}.md" for name in ("events", "refusals", "state")),
]
VERIFIER = ROOT / "cli" / "trail_lines.py"
MARKED = re.compile(r"(<!-- table: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)

CHANGES = get_args(members.Change)
NAMED = {
    msgspec.inspect.type_info(kind).pattern: name
    for name, kind in {
        "member name": codec.MemberName,
        "code": codec.Code,
        "role within a member": consent.MemberRole,
        "address": codec.Address,
    }.items()
}
"""The patterns that encoding.md names."""


def table(head: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    lines = [head, ["---"] * len(list(head)), *rows]
    return "".join(f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in line)} |\n" for line in lines)


def form(kind: Any) -> str:
    """Say in words what values a type has."""
    match kind:
        case msgspec.inspect.StructType():
            return f"{kind.cls.__name__}"
        case msgspec.inspect.UnionType():
            return " or ".join(form(option) for option in kind.types)
        case msgspec.inspect.VarTupleType():
            return f"list of {form(kind.item_type)}" + (f", at most {kind.max_length}" if kind.max_length else "")
        case msgspec.inspect.TupleType():
            return f"[{', '.join(form(item) for item in kind.item_types)}]"
        case msgspec.inspect.BytesType():
            return "bytes" + sized(kind.min_length, kind.max_length)
        case msgspec.inspect.StrType() if kind.pattern in NAMED:
            return NAMED[kind.pattern]
        case msgspec.inspect.StrType():
            return "text" + (f" `{kind.pattern}`" if kind.pattern else sized(kind.min_length, kind.max_length))
        case msgspec.inspect.LiteralType():
            return " or ".join(f"`{value}`" for value in kind.values)
        case msgspec.inspect.IntType():
            return "integer"
        case msgspec.inspect.BoolType():
            return "boolean"
        case msgspec.inspect.NoneType():
            return "nil"
    raise AssertionError(kind)


def sized(least: int | None, most: int | None) -> str:
    if least is not None and least == most:
        return f", {least}"
    return "" if most is None else f", {least or 0} to {most}"


def fields(kind: type) -> str:
    tag = tag_of(kind)
    return (f'`"{tag}"`, ' if tag else "") + elements(kind)


def elements(kind: type) -> str:
    return "; ".join(f"{field.name}: {form(field.type)}" for field in msgspec.inspect.type_info(kind).fields)


def tag_of(kind: Any) -> str:
    return str(kind.__struct_config__.tag or "")


def methods() -> str:
    return table(
        ("method", "urgent", "signers, in order", "arguments, in order"),
        (
            (f"`{name}`", "yes" if method.urgent else "", method.signers, fields(method.arguments))
            for name, method in transaction.METHODS.items()
        ),
    )


def provisions() -> str:
    """List every form that another table names and none defines."""
    payloads = [method.arguments for method in transaction.METHODS.values()]
    outer = (*payloads, *sorted(get_args(Event), key=tag_of))
    named = [field.type for kind in outer for field in msgspec.structs.fields(kind)]
    nested = structs_in([*named, *(each.form for each in STATE_TABLES)])
    return table(
        ("form", "fields, in order"),
        ((kind.__name__, fields(kind)) for kind in nested if kind not in (*CHANGES, *FORMS)),
    )


def changes() -> str:
    return table(
        ("form", "what it is", "fields, in order"), ((kind.__name__, words(kind), fields(kind)) for kind in CHANGES)
    )


def events() -> str:
    return table(
        ("kind", "what happened", "fields, in order", "in the trail of"),
        (
            (f"`{tag_of(kind)}`", words(kind), elements(kind), ", ".join(kind.subjects))
            for kind in sorted(get_args(Event), key=tag_of)
        ),
    )


def keys() -> str:
    digests = (
        seen_key.text,
        "SHA-256, 32 raw bytes",
        "The sorted ids of one block that expire in one minute",
    )
    declared = [(each.key.text, form(msgspec.inspect.type_info(each.form)), each.about) for each in STATE_TABLES]
    return table(("key", "value", "what it says"), ((f"`{key}`", *rest) for key, *rest in sorted([digests, *declared])))


def words(described: Any) -> str:
    return str(inspect.getdoc(described)).splitlines()[0].replace("``", "`")


def values() -> str:
    return table(
        ("form", "what it is", "fields, in order"), ((kind.__name__, words(kind), fields(kind)) for kind in FORMS)
    )


def refused() -> str:
    return table(
        ("code", "why", "what to try", "facts"),
        ((f"`{code}`", refusal.words, refusal.hint, facts(code)) for code, refusal in refusals.ON_THE_LEDGER.items()),
    )


def facts(code: str) -> str:
    places = facts_of_refusals().get(code, [])
    return " or ".join(", ".join(f"`{name}`" for name in names) for names in places)


def not_admitted() -> str:
    return table(
        ("code", "why", "what to try"),
        ((f"`{code}`", refusal.words, refusal.hint) for code, refusal in refusals.BEFORE_THE_LEDGER.items()),
    )


def categories() -> str:
    return table(
        ("category", "what", "coding", "FHIR R4 resources"),
        (
            (
                f"`{category.name}`",
                category.display,
                f"{category.system} {category.code}",
                ", ".join(category.resource_types),
            )
            for category in codes.CATEGORIES.values()
        ),
    )


def glossed(table: dict[str, str]) -> str:
    return ", ".join(f"`{code}` ({words})" for code, words in table.items())


def other_codes() -> str:
    return table(
        ("what", "codes"),
        (
            ("purpose of use (HL7 v3 ActReason)", ", ".join(f"`{code}`" for code in codes.PURPOSES)),
            ("role", ", ".join(f"`{code}`" for code in codes.ROLES)),
            ("role that may open emergencies", ", ".join(f"`{code}`" for code in sorted(codes.EMERGENCY_ROLES))),
            ("reason for an emergency (HL7 v3 access override)", glossed(codes.EMERGENCY_REASONS)),
            ("category that emergencies may be about", ", ".join(f"`{name}`" for name in codes.EMERGENCY_CATEGORIES)),
            ("the same, from version 9 on", "also `genetics`"),
            ("action (FHIR R4 consent action)", glossed(codes.ACTIONS)),
            ("why a holder keeps a record (GDPR, article 17(3))", glossed(codes.RETENTION_BASES)),
        ),
    )


def duo_terms() -> str:
    return table(
        ("term", "short", "label", "here"), ((f"`{code}`", *names, place(code)) for code, names in study.TERMS.items())
    )


def place(code: str) -> str:
    if code in study.PERMISSIONS:
        return "a permission"
    if code in study.MODIFIERS:
        return "a modifier"
    return f"the field `{study.SAID_BY_FIELDS[code]}` of a rule" if code in study.SAID_BY_FIELDS else "refused"


TABLES: dict[str, Callable[[], str]] = {
    function.__name__: function
    for function in (
        methods,
        provisions,
        changes,
        events,
        keys,
        values,
        refused,
        not_admitted,
        categories,
        other_codes,
        duo_terms,
    )
}


def with_tables(text: str) -> str:
    """Return a text with the content of every marked table made anew."""
    return MARKED.sub(lambda found: f"{found[1]}{TABLES[found[2]]()}{found[3]}", text)


def with_rows(source: str) -> str:
    """Return the source of the offline verifier with the events, calls and terms of the schema."""
    rows = {
        "EVENTS": [
            (tag_of(kind), kind.action, ",".join(kind.actors), ",".join(kind.__struct_fields__))
            for kind in get_args(Event)
        ],
        "METHODS": [
            (name, each.action, "member" if each.by_member else "person") for name, each in transaction.METHODS.items()
        ],
        "TERMS": [(code, names[0]) for code, names in study.TERMS.items()],
    }
    texts = {name: "".join("|".join(row) + "\n" for row in sorted(each)) for name, each in rows.items()}
    return re.sub(r'(?ms)^_([A-Z]+) = """\n.*?^"""', lambda found: f'_{found[1]} = """\n{texts[found[1]]}"""', source)


if __name__ == "__main__":
    VERIFIER.write_text(with_rows(VERIFIER.read_text(encoding="utf-8")), encoding="utf-8")
    for page in PAGES:
        page.write_text(with_tables(page.read_text(encoding="utf-8")), encoding="utf-8")
