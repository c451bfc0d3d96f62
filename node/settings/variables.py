"""Derives an environment variable for each setting from the settings' types, and applies those that are set.

``source.mllp`` has ``CARETRACE_SOURCE_MLLP``. A list has commas between its items, or is a TOML array. A table whose
keys the operator chooses is a TOML inline table: ``CARETRACE_GATEWAY_ROLES='{Arzt = "physician"}'``.
"""

import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from types import UnionType
from typing import Annotated, Any, NamedTuple, Union, get_args, get_origin

import msgspec


class _Setting(NamedTuple):
    path: tuple[str, ...]
    types: tuple[type, ...]


@cache
def variables_of(settings: type[msgspec.Struct], prefix: str) -> Mapping[str, _Setting]:
    """Return the settings by the names of their variables."""
    # One environment may apply to several nodes, and must not make one of them another member.
    return {prefix + "_".join(each.path).upper(): each for each in _settings_of(settings, ()) if each.path != ("name",)}


def apply_variables(
    content: dict[str, Any], settings: type[msgspec.Struct], prefix: str, environment: Mapping[str, str]
) -> dict[str, str]:
    """Write the variables' values into a file's ``content``. Return the variables by their settings' dotted names."""
    applied = {}
    for variable, setting in variables_of(settings, prefix).items():
        if variable not in environment:
            continue
        table = content
        for name in setting.path[:-1]:
            if not isinstance(table.setdefault(name, {}), dict):
                # The short form of a bucket is its URL.
                table[name] = {"url": table[name]}
            table = table[name]
        table[setting.path[-1]] = _parse_value(environment[variable], setting.types)
        applied[".".join(setting.path)] = variable
    return applied


def list_settings(table: msgspec.Struct, prefix: str = "") -> Iterator[tuple[str, object, object]]:
    """Yield the dotted name, the value and the default of each setting."""
    for field in msgspec.structs.fields(table):
        value = getattr(table, field.name)
        if isinstance(value, msgspec.Struct):
            yield from list_settings(value, f"{prefix}{field.name}.")
        else:
            yield prefix + field.name, value, field.default


def _settings_of(table: type[msgspec.Struct], path: tuple[str, ...]) -> Iterator[_Setting]:
    for name, annotation in table.__annotations__.items():
        types = tuple(_types_in(annotation))
        tables = [each for each in types if issubclass(each, msgspec.Struct)]
        if len(tables) < len(types):
            yield _Setting((*path, name), types)
        for each in tables:
            yield from _settings_of(each, (*path, name))


def _types_in(annotation: Any) -> Iterator[type]:
    origin: Any = get_origin(annotation) or annotation
    if origin is Annotated:
        yield from _types_in(get_args(annotation)[0])
    elif origin in (Union, UnionType):
        for each in get_args(annotation):
            yield from _types_in(each)
    else:
        yield origin if isinstance(origin, type) else str


def _parse_value(text: str, types: tuple[type, ...]) -> object:
    """Leave numbers and mistakes as text: the validation converts the former, and names the latter."""
    if dict in types or (tuple in types and text.lstrip().startswith("[")):
        with suppress(tomllib.TOMLDecodeError, RecursionError):
            return tomllib.loads(f"value = {text or '{}'}")["value"]
    elif tuple in types and ("," in text or str not in types):
        return [each.strip() for each in text.split(",") if each.strip()]
    return text
