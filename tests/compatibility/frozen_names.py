"""The Python names that leave the program: in ``/openapi.json``, and as tags and fields of encoded structs.

A rename of one passes the type checker, but breaks generated clients, stored data or peers of the previous release.
After a release, ``python -m tests.compatibility.frozen_names`` records its names. It never drops a struct.
"""

from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import MagicMock

import msgspec

from node.servers.api.app import create_app
from node.servers.token_socket.routes import create_own_app
from tests.support.source_tree import PACKAGES, ROOT, python_files

OPERATIONS = Path(__file__).with_name("operations.txt")
SCHEMAS = Path(__file__).with_name("schemas.txt")
STRUCTS = Path(__file__).with_name("structs.txt")


class StructLayout(NamedTuple):
    """How msgspec encodes a struct. ``form`` is "map" or "array", followed by the tag if there is one."""

    name: str
    form: str
    fields: tuple[str, ...]

    @classmethod
    def parse(cls, line: str) -> StructLayout:
        name, form, fields = line.split(" |")
        return cls(name, form.strip(), tuple(fields.split()))

    def __str__(self) -> str:
        return f"{self.name} | {self.form} | {' '.join(self.fields)}".rstrip()

    def keeps(self, released: StructLayout) -> bool:
        """Tell whether this is the released struct with another class name, or with more fields."""
        if self.form != released.form:
            return False
        if self.name != released.name:
            return self.fields == released.fields
        if self.form.startswith("array"):
            return self.fields[: len(released.fields)] == released.fields
        return set(self.fields) >= set(released.fields)


@cache
def openapi_documents() -> tuple[dict[str, Any], ...]:
    """Return the documents of the node's API and of its token socket."""
    return create_app(MagicMock()).openapi(), create_own_app(MagicMock()).openapi()


def operations() -> set[str]:
    """Return "TAG ID" for each operation of the node's API; the tag is "-" if it has none."""
    declared = [each for methods in openapi_documents()[0]["paths"].values() for each in methods.values()]
    return {f"{tag} {each['operationId']}" for each in declared for tag in each.get("tags") or ["-"]}


def schema_names() -> set[str]:
    return {name for document in openapi_documents() for name in document["components"]["schemas"]}


def struct_layouts() -> set[StructLayout]:
    for path in python_files(*PACKAGES):
        if "\nclass " in path.read_text("utf-8") and not path.is_symlink():
            import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    return {_layout(each) for each in _subclasses(msgspec.Struct) if each.__module__.partition(".")[0] in PACKAGES}


def recorded(file: Path) -> set[str]:
    return set(file.read_text("utf-8").splitlines())


def _subclasses(base: type) -> Iterator[type]:
    for each in base.__subclasses__():
        yield each
        yield from _subclasses(each)


def _layout(struct: type[msgspec.Struct]) -> StructLayout:
    config = struct.__struct_config__
    tag = "" if config.tag is None else f" {config.tag_field}={config.tag}"
    form = "array" if config.array_like else "map"
    return StructLayout(struct.__name__, form + tag, struct.__struct_encode_fields__)


def _write(file: Path, lines: set[str]) -> None:
    file.write_text("".join(f"{line}\n" for line in sorted(lines)), "utf-8")


def lost_layouts(current: set[StructLayout]) -> set[str]:
    """Return the recorded layouts that no current struct keeps."""
    changed = set(map(StructLayout.parse, recorded(STRUCTS))) - current
    return {str(released) for released in changed if not any(each.keeps(released) for each in current)}


if __name__ == "__main__":
    _write(OPERATIONS, operations())
    _write(SCHEMAS, schema_names())
    _write(STRUCTS, lost_layouts(layouts := struct_layouts()) | set(map(str, layouts)))
