"""Calls from a component to one that is built after it, where a missing call would permit or lose something.

A mere notification needs no such check, and is a plain callback.
"""

from collections.abc import Iterable
from typing import cast


class MissingHookError(Exception):
    """The wiring has not installed a required hook. This is a bug, so no request handles it."""


class RequiredHook[T]:
    """An attribute without a default, which the wiring assigns once both components exist."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, component: object, owner: type) -> T:
        try:
            return cast("T", vars(component)[self._name])
        except KeyError:
            raise MissingHookError(f"{owner.__name__}.{self._name} is not installed") from None

    def __set__(self, component: object, hook: T) -> None:
        vars(component)[self._name] = hook


def require_hooks(components: Iterable[object]) -> None:
    """Raise ``MissingHookError`` unless each of these components has all its required hooks."""
    for component in components:
        for name, attribute in vars(type(component)).items():
            if isinstance(attribute, RequiredHook):
                getattr(component, name)
