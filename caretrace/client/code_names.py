"""Compares typed names with known ones as people do, and finds a code by the name that results print for it."""

from collections.abc import Mapping
from unicodedata import combining, normalize

from caretrace.client.errors import usage_error


def code_named(text: str, names: Mapping[str, str]) -> str | None:
    """Return the code that a text is, or whose whole name it is. Letter case and separators do not matter."""
    by_words = {_words(name): code for code, name in names.items()} | {_words(code): code for code in names}
    return by_words.get(_words(text))


def member_named(text: str) -> str:
    """Return a member's name as the ledger spells it: "East Hospital" is ``east``, "St. Mary's" ``st-marys``."""
    letters = (each for each in normalize("NFD", text.lower()) if not combining(each) and each not in "'\u2019")
    words = "".join(letters).replace(". ", " ").split()
    return "-".join(words[:-1] if words[1:] and words[-1] == "hospital" else words)


def has_several_words(text: str) -> bool:
    """Tell whether a text can only be a display name: those of keys and members are one word."""
    return len(text.split()) > 1


def is_same_name(one: str, other: str) -> bool:
    """Tell whether two texts differ only in letter case, spacing, or the encoding of accents. Empty ones differ."""
    first, second = (normalize("NFC", each).casefold().split() for each in (one, other))
    return bool(first) and first == second


def choose_only(typed: str, plural: str, choices: Mapping[str, str]) -> str | None:
    """Return the only id that fits a name; None if none does. ``choices`` has what tells each from the others.

    Raises:
        CareTraceError: several fit.
    """
    if len(choices) > 1:
        listed = "".join(f"\n  {each} ({about})" for each, about in sorted(choices.items()))
        raise usage_error(f"several {plural} are called {typed}", f"give one of:{listed}")
    return next(iter(choices), None)


def _words(text: str) -> tuple[str, ...]:
    return tuple(text.lower().replace("-", " ").replace("_", " ").split())
