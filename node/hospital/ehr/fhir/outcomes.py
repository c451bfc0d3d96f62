"""Reads the OperationOutcomes of an EHR: their messages, and whether they mean that results are missing."""

from collections.abc import Iterator
from typing import Any

from node.formats.fhir.elements import objects_at, texts_at
from node.formats.fhir.patient_matching import sanitise_text

MESSAGES_MAX = 3
# These two sets have codes of FHIR's IssueType.
_WITHHOLDING = {"suppressed", "forbidden", "security", "incomplete", "too-costly", "timeout", "throttled", "transient"}
_HARMLESS = {"informational", "not-found"}
_EPIC_SYSTEM = ".7.2.657369"
"""Each Epic installation has its own OID for its messages. All end like this."""
_EPIC_HARMLESS = {"4101", "4117", "4119", "4122"}
"""No results; a vaccine has no CVX code; the note that comes with most responses; an unknown parameter was ignored."""
_EPIC_RESTRICTED = "4134"
"""The patient is restricted, and a user would have to break the glass. Its severity is only ``information``."""
_HARMLESS_PHRASES = ("returns no results", "may not contain the entire record", "unknown parameter", "_count")

Json = dict[str, Any]


def issues_of(outcome: Json) -> list[Json]:
    """Return the issues of an OperationOutcome, the errors first."""
    return sorted(objects_at(outcome, "issue"), key=lambda each: not is_error_issue(each))


def is_error_issue(issue: Json) -> bool:
    """Tell whether an issue reports a failure."""
    return issue.get("severity") in ("error", "fatal")


def reports_missing_results(issue: Json) -> bool:
    """Tell whether an issue says that results are missing."""
    return is_error_issue(issue) or str(issue.get("code")) in _WITHHOLDING


def may_have_missing_results(issue: Json) -> bool:
    """Tell whether results may be missing. An issue of any severity counts unless it is known to be harmless."""
    if reports_missing_results(issue) or reports_restricted_patient(issue):
        return True
    epic = _epic_codes(issue)
    # It is harmless if all its Epic codes are or, without any, if its FHIR code is. The text is the last resort.
    if epic <= _EPIC_HARMLESS and (epic or str(issue.get("code")) in _HARMLESS):
        return False
    if epic and issue.get("severity") != "information":
        return True
    words = " ".join(_texts(issue, "diagnostics", "details.text", "details")).lower()
    return not any(each in words for each in _HARMLESS_PHRASES)


def reports_restricted_patient(issue: Json) -> bool:
    """Tell whether an issue says that the EHR protects a patient."""
    return _EPIC_RESTRICTED in _epic_codes(issue)


def _epic_codes(issue: Json) -> set[str]:
    codings = objects_at(issue, "details.coding")
    return {str(each.get("code")) for each in codings if str(each.get("system")).endswith(_EPIC_SYSTEM)}


def issue_message(issue: Json) -> str:
    """Return the most specific text of an issue."""
    return sanitise_text(
        next(_texts(issue, "diagnostics", "details.text", "details.coding.display", "details", "code"), "")
    )


def format_error_suffix(response: Json) -> str:
    """Return the messages of an OperationOutcome or of an OAuth error, as the end of a sentence."""
    oauth = map(sanitise_text, _texts(response, "error", "error_description", "detailedmessage"))
    words = [*filter(None, dict.fromkeys((*oauth, *map(issue_message, issues_of(response)))))]
    return f": {'; '.join(words[:MESSAGES_MAX])}" if words else ""


def _texts(element: Json, *paths: str) -> Iterator[str]:
    return filter(None, texts_at(element, *paths))
