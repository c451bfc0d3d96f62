"""Recognises a hospital's consent forms and their values, with ``source.consent_forms`` and ``consent_values``."""

import re
from collections.abc import Iterable, Mapping, Sequence

from node.settings.config import FormMeaning, ValueMeaning

_VERSION = re.compile(r"[-/|. ]+(?:v(?:ersion)? ?[0-9][0-9.]*|(?:19|20)[0-9]{2}(?:[-./][0-9]{1,2}){0,2})\Z")
"""A date or a marked version at the end. A bare number may be that of another form."""


class _ByFormName[T]:
    """A setting whose keys are names of forms. Letter case does not matter, and a final ``*`` is any ending."""

    def __init__(self, setting: Mapping[str, T]) -> None:
        self._entries = {_normalise(name): entry for name, entry in setting.items()}
        patterns = (name for name in self._entries if name.endswith("*"))
        self._patterns = sorted(patterns, key=len, reverse=True)

    def find(self, names: Sequence[str]) -> T | None:
        """Return the entry for the first name that has one."""
        for name in map(_normalise, names):
            if name in self._entries:
                return self._entries[name]
            for pattern in self._patterns:
                if name.startswith(pattern.removesuffix("*")):
                    return self._entries[pattern]
        return None


class ConsentForms:
    """The forms that one hospital has named. A form has several ``names``, the most specific one first."""

    def __init__(
        self, forms: Mapping[str, FormMeaning], values: Mapping[str, Mapping[str, ValueMeaning]] | None = None
    ) -> None:
        self._forms = _ByFormName(forms)
        self._values = _ByFormName(values or {})

    def meaning_of(self, names: Sequence[str]) -> FormMeaning | None:
        """Return what the hospital says about a form; None if it has not named it."""
        return self._forms.find(names)

    def meaning_of_value(self, names: Sequence[str], value: str) -> ValueMeaning | None:
        """Return what the hospital says about a value on a form, which may be empty; None if it has not named it."""
        meaning = self.meaning_of(names)
        if meaning == "unrelated":
            return None
        of_form = meaning if isinstance(meaning, dict) else {}
        listed: dict[str, ValueMeaning] = {**of_form, **(self._values.find(names) or {})}
        return {_normalise(each): said for each, said in listed.items()}.get(_normalise(value))

    def is_named(self, names: Sequence[str]) -> bool:
        """Tell whether either setting has a form."""
        return bool(self._forms.find(names) or self._values.find(names))

    def is_about_sharing(self, names: Sequence[str]) -> bool:
        """Tell whether the hospital has named a form as one on which patients decide about sharing."""
        return self.is_named(names) and self.meaning_of(names) != "unrelated"

    def is_same_form(self, names: Sequence[str], others: Sequence[str]) -> bool:
        """Tell whether two forms ask one question: both are named as sharing forms, or differ only in their version."""
        if self.is_about_sharing(names) and self.is_about_sharing(others):
            return True
        return bool(names) and _without_versions(names) == _without_versions(others)


NO_FORMS = ConsentForms({})


def _without_versions(names: Iterable[str]) -> set[str]:
    return {_VERSION.sub("", _normalise(name)) for name in names}


def _normalise(name: str) -> str:
    """A stored source has underscores in place of spaces."""
    return " ".join(name.replace("_", " ").casefold().split())
