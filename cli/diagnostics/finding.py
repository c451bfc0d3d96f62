"""The result of one of ``doctor``'s checks."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

_ALSO_ABOUT = {"backup_failed": "backup", "backup_old": "backup", "feed_not_served": "feed"}
"""The conditions that concern a second subject beside their own."""


@dataclass(frozen=True, slots=True)
class DiagnosticFinding:
    """The result of one check. The state "doubtful" is a warning; ``try_this`` says what the operator can do.

    Only a condition that the running node reports has a ``code``.
    """

    subject: str
    state: Literal["good", "doubtful", "bad"]
    detail: str
    try_this: str = ""
    code: str = ""


def without_overruled(findings: Iterable[DiagnosticFinding]) -> list[DiagnosticFinding]:
    """Call no subject good about which the node reports a condition. That the node is ready is true in any case."""
    findings = list(findings)
    troubled = {_ALSO_ABOUT.get(each.code, each.subject) for each in findings if each.code} - {"node"}
    return [each for each in findings if each.state != "good" or each.subject not in troubled]
