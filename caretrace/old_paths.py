"""Keeps the import paths of release 0.5.0 working, for programs that sign and verify through them."""

import sys
import warnings
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

from typing_extensions import override

PACKAGES = {
    "node.keys": "caretrace.keys",
    "storage.merkle": "caretrace.merkle",
    "storage.schema": "caretrace.protocol",
}
MODULES = {
    "storage.schema.protocol": "caretrace.protocol.versions",
    "storage.schema.things": "caretrace.protocol.ids",
}
NAMES = {"storage.schema.things": {"Thing": "IdKind", "thing_of": "kind_of_id"}}


class _OldPaths(MetaPathFinder, Loader):
    """Answers the import of an old path with a module that has the names of the new one."""

    @override
    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        package, _, module = name.rpartition(".")
        if package not in PACKAGES:
            return None
        moved = MODULES.get(name, f"{PACKAGES[package]}.{module}")
        return ModuleSpec(name, self, loader_state=moved) if find_spec(moved) else None

    @override
    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        moved = vars(import_module(module.__spec__.loader_state))
        vars(module).update({name: value for name, value in moved.items() if not name.startswith("__")})
        vars(module).update({old: moved[new] for old, new in NAMES.get(module.__name__, {}).items()})


_FINDER = _OldPaths()


def alias_moved_package(package: str) -> None:
    """Make the module of this name stand for the package that has moved, and warn the program that imports it."""
    warnings.warn(f"{package} has moved to {PACKAGES[package]}", DeprecationWarning, stacklevel=3)
    sys.modules[package].__path__ = []
    if _FINDER not in sys.meta_path:
        sys.meta_path.append(_FINDER)
