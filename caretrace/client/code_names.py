"""Finds a code by the name that results print for it."""

from collections.abc import Mapping


def code_named(text: str, names: Mapping[str, str]) -> str | None:
    """Return the code that a text is, or whose whole name it is. Letter case and separators do not matter."""
    by_words = {_words(name): code for code, name in names.items()} | {_words(code): code for code in names}
    return by_words.get(_words(text))


def member_named(text: str) -> str:
    """Return a member's name as the ledger spells it: "East Hospital" is ``east``.

    Display names are not looked up. Attack: a member takes another's display name, and gets its consents.
    """
    return text.lower().removesuffix(" hospital")


def _words(text: str) -> tuple[str, ...]:
    return tuple(text.lower().replace("-", " ").replace("_", " ").split())
