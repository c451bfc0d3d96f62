"""Changes settings in the text of a ``config.toml``. All other lines and comments stay."""

import re
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from caretrace.client.errors import CareTraceError

SettingPath = tuple[str, ...]
"""A setting with its tables, such as ``("gateway", "url")``."""
_VALUE_LINES_MAX = 300


def with_settings(text: str, values: Mapping[SettingPath, object]) -> str:
    """Return a text in which these settings have these values.

    Raises:
        CareTraceError: the file is written in a form that this function does not understand.
    """
    for place, value in values.items():
        wanted = tomllib.loads(text)
        table = wanted
        for name in place[:-1]:
            table = table.setdefault(name, {})
        table[place[-1]] = msgspec.json.decode(msgspec.json.encode(value))
        # Each edit is only a guess. Parsing its result shows whether it has changed exactly this setting.
        line = f"{_key(place[-1])} = {_written(value)}\n"
        changed = next((each for each in _edits(text, place, line) if _parsed(each) == wanted), None)
        if changed is None:
            detail = f"cannot change {'.'.join(place)} in this config.toml"
            raise CareTraceError("config.not_changed", detail, hint=f"write it there yourself: {line.strip()}")
        text = changed
    return text


def _edits(text: str, place: SettingPath, line: str) -> Iterator[str]:
    """Yield the text as it is, with the line in place of an old one, and with the line added."""
    yield text
    lines = (text if text.endswith("\n") else f"{text}\n").splitlines(keepends=True)
    yield from _additions(lines, place[:-1], line)
    for start, old in enumerate(lines):
        is_table = _table_of(old) == place
        if is_table or old.partition("=")[0].strip(" \t\"'") == place[-1]:
            for end in range(start + 1, min(start + _VALUE_LINES_MAX, len(lines)) + 1):
                if is_table:
                    yield from _additions(lines[:start] + lines[end:], place[:-1], line)
                    continue
                comment = re.search(r"\s+#[^\"']*\Z", lines[end - 1])
                yield "".join([*lines[:start], line.rstrip() + comment[0] if comment else line, *lines[end:]])


def _additions(lines: list[str], table: SettingPath, line: str) -> Iterator[str]:
    """Yield the text with a line at the end of its table, and in a new table."""
    headers = {at: found for at, each in enumerate(lines) if (found := _table_of(each))}
    for start in [at for at, found in headers.items() if found == table] if table else [-1]:
        end = min((at for at in headers if at > start), default=len(lines))
        while end > start + 1 and lines[end - 1].strip()[:1] in ("", "#"):
            end -= 1
        yield "".join([*lines[:end], line, *lines[end:]])
    if table:
        yield "".join([*lines, f"\n[{'.'.join(map(_key, table))}]\n", line])


def _table_of(line: str) -> SettingPath:
    found = _parsed(line) if line.lstrip().startswith("[") else None
    place: list[str] = []
    while isinstance(found, dict) and found:
        ((name, found),) = found.items()
        place.append(name)
    return tuple(place)


def _key(name: str) -> str:
    return name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else _written(name)


def _written(value: object) -> str:
    if isinstance(value, Mapping):
        return f"{{ {', '.join(f'{_key(name)} = {_written(each)}' for name, each in value.items())} }}"
    return msgspec.json.encode(value).decode()


def _parsed(text: str) -> dict[str, Any] | None:
    with suppress(tomllib.TOMLDecodeError):
        return tomllib.loads(text)
    return None
