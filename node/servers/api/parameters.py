"""Checks what a request sends against what its route takes, so that no restriction is dropped silently.

Most unknown parameters only get a warning: released programs send some, and a newer client may know more than its node.
"""

from collections.abc import Collection
from difflib import get_close_matches
from urllib.parse import quote

from starlette.requests import Request

from node.servers.api.responses import ProblemError

WARNING_HEADER = "caretrace-warning"
_DRY_RUN = "dry_run"
_RESTRICTIONS = {"amends", "category", "date", "if_version", "once", "sensitivity", "unless_named", "wrong_patient"}
"""Without one of these, a write stores more, or opens a record to more readers."""
_WARNINGS_MAX = 4
_NAME_SHOWN_MAX = 40


def check_parameters(request: Request, known: Collection[str]) -> str:
    """Return a warning about the query parameters that the route ignores; empty if there are none.

    Raises:
        ProblemError: a write would lose a restriction or a dry run, or its body is a form upload.
    """
    unknown = [name for name in request.query_params if name not in known]
    if request.method != "GET":
        _refuse_form_upload(request)
        for name in unknown:
            _refuse_lost_restriction(name, known)
    return ", ".join(_describe_ignored(name, known) for name in unknown[:_WARNINGS_MAX])


def _refuse_form_upload(request: Request) -> None:
    if request.headers.get("content-type", "").partition(";")[0].strip().lower() == "multipart/form-data":
        hint = "send the content itself as the body: curl --data-binary @FILE, not -F"
        raise ProblemError(415, "http.media_type", "this route takes no form upload; nothing was changed", hint=hint)


def _refuse_lost_restriction(name: str, known: Collection[str]) -> None:
    # A dry run counts on every route: to ignore it would carry out what the caller only wanted to try.
    for meant in (_DRY_RUN, *_RESTRICTIONS.intersection(known)):
        if _stem(name) == _stem(meant):
            hint = f"write `{meant}`" if meant in known else "/openapi.json says whether its body can ask for a dry run"
            detail = f"this route has no parameter `{_shown(name)}`; nothing was changed"
            raise ProblemError(400, "request.invalid", detail, field=_shown(name), hint=hint)


def _describe_ignored(name: str, known: Collection[str]) -> str:
    by_stem = {_stem(each): each for each in known}
    nearest = get_close_matches(_stem(name[:_NAME_SHOWN_MAX]), by_stem, n=1, cutoff=0.7)
    suggestion = f" (did you mean {by_stem[nearest[0]]}?)" if nearest else ""
    return f"unknown parameter {_shown(name)} was ignored{suggestion}"


def _stem(name: str) -> str:
    """Return the letters of a name, in lower case and in the singular."""
    letters = "".join(filter(str.isalpha, name.lower()))
    return letters.removesuffix("ies") + "y" if letters.endswith("ies") else letters.removesuffix("s")


def _shown(name: str) -> str:
    """Attack: a name has a line break, and adds a header to the response."""
    return quote(name[:_NAME_SHOWN_MAX], safe="[]")
