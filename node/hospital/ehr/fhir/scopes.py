"""Compares the SMART scopes of an access token with a search. An EHR may silently filter what they do not cover."""

import re
from urllib.parse import parse_qsl

_SCOPE = re.compile(
    r"(?:(?P<context>system|user|patient)/)?(?P<kind>\*|[a-z]+)\.(?P<acts>\*|read|search|write|c?r?u?d?s?)"
    r"(?:\?(?P<limit>.*))?",
    re.IGNORECASE,
)
"""SMART's two versions, and Epic's form without a context: ``Patient.search``."""


def describe_missing_scope(granted: str, kind: str, condition: str) -> str:
    """Say what the ``granted`` scopes leave out of a search with a condition; empty if nothing.

    A token without any SMART scope counts as sufficient.
    """
    scopes = [scope for each in re.split(r"\s+", granted) if (scope := _SCOPE.fullmatch(each))]
    own = [each for each in scopes if each["kind"].lower() in ("*", kind.lower()) and _lets_search(each)]
    if not scopes or _is_covered(_values(condition), [_values(each["limit"] or "") for each in own]):
        return ""
    if own:
        return f"the access token is limited to {' '.join(each[0] for each in own)}"
    return f"the access token has no scope to search {kind}"


def _lets_search(scope: re.Match[str]) -> bool:
    """In SMART 2, ``s`` is the last letter of ``cruds``. A ``patient/`` scope covers only one launch's patient."""
    acts = scope["acts"].lower()
    return (scope["context"] or "").lower() != "patient" and (acts in ("*", "read", "search") or acts.endswith("s"))


def _is_covered(requested: dict[str, set[str]], limits: list[dict[str, set[str]]]) -> bool:
    """Tell whether one scope alone covers a search. A scope without a limit covers all."""
    return any(all(name in requested and requested[name] <= values for name, values in each.items()) for each in limits)


def _values(query: str) -> dict[str, set[str]]:
    """Return the codes of each parameter, without their systems."""
    return {name: {each.rpartition("|")[2] for each in values.split(",")} for name, values in parse_qsl(query)}
