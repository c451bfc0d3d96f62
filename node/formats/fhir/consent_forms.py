"""Recognises a hospital's consent forms by their names, with the setting ``source.consent_forms``."""

import re
from collections.abc import Iterable, Mapping, Sequence

from node.settings.config import FormMeaning

_VERSION = re.compile(r"[-/|. ]+(?:v(?:ersion)? ?[0-9][0-9.]*|(?:19|20)[0-9]{2}(?:[-./][0-9]{1,2}){0,2})\Z")
"""A date or a marked version at the end. A bare number may be that of another form."""


class ConsentForms:
    """The forms that one hospital has named. A form has several ``names``, the most specific one first."""

    def __init__(self, setting: Mapping[str, FormMeaning]) -> None:
        self._meanings = {_normalise(name): meaning for name, meaning in setting.items()}
        patterns = (name for name in self._meanings if name.endswith("*"))
        self._patterns = sorted(patterns, key=len, reverse=True)

    def meaning_of(self, names: Sequence[str]) -> FormMeaning | None:
        """Return what the hospital says about a form; None if it has not named it."""
        for name in map(_normalise, names):
            if name in self._meanings:
                return self._meanings[name]
            for pattern in self._patterns:
                if name.startswith(pattern.removesuffix("*")):
                    return self._meanings[pattern]
        return None

    def is_same_form(self, names: Sequence[str], others: Sequence[str]) -> bool:
        """Tell whether two forms ask one question: both are named as sharing forms, or differ only in their version."""
        if all(self.meaning_of(form) not in (None, "unrelated") for form in (names, others)):
            return True
        return bool(names) and _without_versions(names) == _without_versions(others)


NO_FORMS = ConsentForms({})


def meaning_of_value(meaning: FormMeaning | None, values: Iterable[str]) -> str:
    """Return what the hospital says about the first value that it has listed for a form; empty if there is none."""
    if not isinstance(meaning, dict):
        return ""
    listed = {_normalise(value): said for value, said in meaning.items()}
    return next((listed[value] for value in map(_normalise, values) if value in listed), "")


def _without_versions(names: Iterable[str]) -> set[str]:
    return {_VERSION.sub("", _normalise(name)) for name in names}


def _normalise(name: str) -> str:
    """A stored source has underscores in place of spaces."""
    return " ".join(name.replace("_", " ").casefold().split())
