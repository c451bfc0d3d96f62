"""``caretrace config``: a node's settings in force, and where each comes from."""

import json
import os
import re
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import click
import msgspec

from cli.command import CommandGroup, CommandResult
from cli.layout import format_table
from cli.options import FOLDER
from cli.service import home_and_service
from cli.session import find_running_settings, load_config_in_force
from cli.summary import format_count
from node.settings.config import ENVIRONMENT_PREFIX, parse_toml
from node.settings.variables import list_settings

_HIDDEN = "(hidden)"
# Secrets belong into files of their own. But an operator can type one into a login's parameters, or into a URL.
_FREE_TEXT = "gateway.parameters"
_LOGIN_IN_URL = re.compile(r'(?<=://)(?:[^/\s"\\]|\\.)*(?=@)')  # In JSON, and within one text.


@click.group(cls=CommandGroup)
def config() -> None:
    """A node's settings."""


@config.command("show", example="caretrace config show --home /var/lib/caretrace\ncaretrace config show --changed")
@click.option("--changed", is_flag=True, help="Leave out the defaults.")
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
def show_settings(home: Path | None, changed: bool) -> CommandResult:
    """List the settings in force, and where each comes from.

    That is config.toml, an environment variable, or the default. For a running node, these are the settings with
    which it has started. For a stopped one, they are what it would get from config.toml and your environment.
    Secrets are in files of their own, of which only the names are shown.
    """
    place, _ = home_and_service(home)
    in_force = load_config_in_force(place)
    running = find_running_settings(place)
    if running and not running.config:
        running = None
    written = parse_toml(running.text.encode() if running else place.config_file.read_bytes(), "config.toml")
    variables = running.variables if running else os.environ
    settings = [
        {"name": name, "value": _without_secrets(name, value), "source": _source_of(name, written, variables)}
        for name, value, _ in list_settings(in_force)
    ]
    settings = [each for each in settings if not changed or each["source"] != "default"]
    rows = [(each["name"], each["source"], json.dumps(each["value"], ensure_ascii=False)) for each in settings]
    text = format_table(("setting", "from", "value"), rows, "no settings")
    state = "runs with" if running else "is stopped, and would start with"
    note = ""
    if running and place.config_file.read_bytes().decode(errors="replace") != running.text:
        note = "config.toml has changed since the start. caretrace status names the settings that are not in force."
    result = CommandResult({"running": bool(running), "settings": settings}, text, note)
    return result.with_heading(f"{in_force.name} {state} these {format_count(len(rows), 'setting')}.", None)


def _source_of(name: str, written: Mapping[str, Any], variables: Collection[str]) -> str:
    if (variable := ENVIRONMENT_PREFIX + name.replace(".", "_").upper()) in variables and name != "name":
        return variable
    table, _, key = name.rpartition(".")
    return "config.toml" if key in (written.get(table, {}) if table else written) else "default"


def _without_secrets(name: str, value: object) -> object:
    if name == _FREE_TEXT and isinstance(value, dict):
        return dict.fromkeys(value, _HIDDEN)
    return json.loads(_LOGIN_IN_URL.sub(_HIDDEN, msgspec.json.encode(value).decode()))
