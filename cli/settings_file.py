"""Changes settings in the text of a ``config.toml``. All other lines and comments stay."""

import tomllib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from caretrace.client.errors import CareTraceError
from caretrace.keys.private_file import write_private

SettingPath = tuple[str, ...]
"""A setting with its tables, such as ``("gateway", "url")``."""


def with_settings(text: str, values: Mapping[SettingPath, object]) -> str:
    """Return a text in which these settings have these values.

    Raises:
        CareTraceError: the file is laid out so that the edit would change another setting.
    """
    # Imported late: few of the commands that load this module change a setting.
    import tomlkit

    document = tomlkit.parse(text if text.endswith("\n") else f"{text}\n")
    wanted = tomllib.loads(text)
    for path, value in values.items():
        written = plain = msgspec.json.decode(msgspec.json.encode(value))
        if isinstance(plain, dict):
            # A table with a header would take in the dotted keys that follow it.
            written = tomlkit.inline_table()
            written.update(plain)
        _put_setting(document, path, written)
        _put_setting(wanted, path, plain)
    with suppress(tomllib.TOMLDecodeError):
        if tomllib.loads(changed := document.as_string()) == wanted:
            return changed
    names = ", ".join(map(".".join, values))
    raise CareTraceError("config.not_changed", f"cannot change {names} in this config.toml", hint="edit it yourself")


def write_if_changed(file: Path, content: bytes) -> bool:
    """Replace a private file unless it has this content, so that its time is that of its last change."""
    if file.is_file() and file.read_bytes() == content:
        return False
    write_private(file, content, replace=True)
    return True


def _put_setting(table: Any, path: SettingPath, value: object) -> None:
    for name in path[:-1]:
        table = table.setdefault(name, {})
    table[path[-1]] = value
