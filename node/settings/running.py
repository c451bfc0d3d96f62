"""The settings that a node runs with. They differ from ``config.toml`` between an edit and the next restart."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from caretrace.keys.private_file import write_private
from node.settings.config import ENVIRONMENT_PREFIX, Config
from node.settings.home import Home
from node.settings.variables import variables_of


class RunningSettings(msgspec.Struct, frozen=True):
    """What a node publishes for the commands on its machine.

    ``text`` is ``config.toml`` as it was at the start. ``values`` also has what the node's ``variables`` have set.
    """

    pid: int
    socket: str
    text: str
    values: msgspec.Raw
    variables: tuple[str, ...] = ()

    @property
    def config(self) -> Config | None:
        """The settings; None if a newer release runs the node, and has settings that this one does not know."""
        with suppress(msgspec.ValidationError):
            return msgspec.json.decode(self.values, type=Config)
        return None


def running_settings_file(home: Home) -> Path:
    """Return the file in which a running node publishes its settings."""
    return home.run_folder / "settings.json"


def save_running_settings(home: Home, config: Config, text: str) -> None:
    """Publish the settings of this process."""
    variables = tuple(name for name in variables_of(Config, ENVIRONMENT_PREFIX) if name in os.environ)
    published = RunningSettings(os.getpid(), config.socket, text, msgspec.Raw(msgspec.json.encode(config)), variables)
    write_private(running_settings_file(home), msgspec.json.encode(published), replace=True, is_durable=False)


def load_running_settings(home: Home) -> RunningSettings | None:
    """Return the settings of a home's node, which may have crashed since."""
    with suppress(FileNotFoundError, msgspec.DecodeError):
        return msgspec.json.decode(running_settings_file(home).read_bytes(), type=RunningSettings)
    return None


def find_changed_settings(before: msgspec.Struct, after: msgspec.Struct) -> Iterator[str]:
    """Yield the names of the settings that differ, such as ``retain_years`` and ``gateway.url``."""
    for name in before.__struct_fields__:
        old = getattr(before, name)
        new = getattr(after, name)
        if isinstance(old, msgspec.Struct) and isinstance(new, msgspec.Struct):
            yield from (f"{name}.{each}" for each in find_changed_settings(old, new))
        # The order of a table counts: a person gets the first of their roles in gateway.roles.
        elif msgspec.json.encode(old) != msgspec.json.encode(new):
            yield name
