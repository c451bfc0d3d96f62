"""What a session's answers hold: of every command and route each field by its path, and the types of its values."""

import json
import re
import shlex
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from tests.compatibility.recorded_interface import is_within
from tests.compatibility.recording_socket import Exchange
from tests.compatibility.typed_session import Session

Json = dict[str, Any]
Fields = dict[str, str]
"""Types of values by path, such as ``null or text``; ``records[].year`` is a field of every record in a list."""

ABSENT = "absent"
"""Stands among the types of a field that depends on chance, such as on which node was behind."""

# Ids, DIDs, times and versions are data also where they name a field.
DATA = re.compile(r"(did|ni|urn):.*|[a-z]-[a-z2-7]{20,}|[0-9].*|[0-9a-f]{16,}")
METRIC = re.compile(r"^([a-z]\w+)", re.MULTILINE)


def answered_fields(session: Session, interface: Json) -> Json:
    """Return the fields of all answers, by the commands and routes of the declared interface."""
    found: Json = {"commands": {}, "routes": {}, "refusals": {}}
    for line, answer in session.answers:
        words = shlex.split(line)
        name = next(
            name for end in range(len(words), 0, -1) if (name := " ".join(words[:end])) in interface["commands"]
        )
        if "error" in answer:
            add_fields(found["refusals"].setdefault("commands", {}), [answer["error"]])
        else:
            add_fields(found["commands"].setdefault(name, {}), [answer])
    for each in session.exchanges:
        if each.status >= 300:
            add_fields(found["refusals"].setdefault(each.content_type, {}), contents(each.content_type, each.answered))
            continue
        route = found["routes"].setdefault(route_of(each, interface["routes"]), {"sent": {}, "answered": {}})
        add_fields(route["answered"], contents(each.content_type, each.answered))
        # The body of a record is its content, which may be anything: it has no fields of the route.
        if each.sent.startswith(b"{") and each.target.partition("?")[0] != "/v1/records":
            add_fields(route["sent"], [json.loads(each.sent)])
    return found


def route_of(exchange: Exchange, routes: Iterable[str]) -> str:
    """Find the route of a request; one without parameters comes before others."""
    asked = f"{exchange.method} {exchange.target.partition('?')[0]}"
    patterns = {route: re.sub(r"\\{\w+\\}", "[^/]+", re.escape(route)) for route in routes}
    return min((route for route in routes if re.fullmatch(patterns[route], asked)), key=lambda route: route.count("{"))


def contents(content_type: str, body: bytes) -> list[Any]:
    """Return the values that a body holds; of what is no JSON only its type."""
    if content_type.endswith("json"):
        lines = body.splitlines() if content_type == "application/x-ndjson" else [body]
        return [json.loads(line) for line in lines]
    if content_type == "text/event-stream":
        data = [line.removeprefix(b"data:") for line in body.splitlines() if line.startswith(b"data:")]
        return [json.loads(line) for line in data]
    if content_type == "text/plain":
        return [dict.fromkeys(METRIC.findall(body.decode()), 0)]
    return [{"Content-Type": content_type}]


def add_fields(found: Fields, answers: Iterable[Any]) -> None:
    for path, kind in (each for answer in answers for each in fields_of(answer, "")):
        found[path] = either(found.get(path, kind), kind)


def either(*kinds: str) -> str:
    """Join types of values."""
    return " or ".join(sorted({each for kind in kinds for each in kind.split(" or ")}))


def fields_of(value: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yield the path and type of each value; programs recognise answers by their schema, which is its own type."""
    if isinstance(value, dict):
        for name, each in value.items():
            yield from fields_of(each, f"{path}.{'*' if DATA.fullmatch(name) else name}".lstrip("."))
    elif isinstance(value, list):
        yield path, "list"
        for each in value:
            yield from fields_of(each, f"{path}[]")
    elif path == "schema":
        yield path, value
    else:
        kinds = {type(None): "null", bool: "boolean", int: "number", float: "number", str: "text"}
        yield path, kinds[type(value)]


def lost_fields(recorded: Json, current: Json, place: str = "") -> Iterator[tuple[str, str]]:
    """Yield the place of each field that is gone, or has values of another type, and how."""
    for name, each in recorded.items():
        below = f"{place} > {name}" if place else name
        if isinstance(each, dict):
            yield from lost_fields(each, current.get(name, {}), below)
        elif either(each, current.get(name, ABSENT)) != each:
            yield below, f"is {current[name]} instead of {each}" if name in current else "is gone"


def joined(first: Any, second: Any) -> Any:
    """Join what two runs of one program have answered: what only one of them has depends on chance."""
    if isinstance(first or second, dict):
        first = first or {}
        second = second or {}
        return {name: joined(first.get(name), second.get(name)) for name in {**first, **second}}
    return either(first or ABSENT, second or ABSENT)


def renewed(recorded: Json, current: Json, changed: Collection[str], place: str = "") -> Json:
    """Return the new record, with the types and absences that the old one knew: two runs do not meet every chance.

    ``changed`` are the places with an upgrade step. The old record's order stays, so that a diff shows the changes.
    """
    record: Json = {}
    for name, each in (recorded | current).items():
        below = f"{place} > {name}" if place else name
        if name not in recorded or is_within(below, changed):
            if name in current:
                record[name] = each
        elif isinstance(each, dict):
            record[name] = renewed(recorded[name], current.get(name, {}), changed, below)
        else:
            record[name] = either(recorded[name], current.get(name, ABSENT))
    return record
