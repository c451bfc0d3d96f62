"""The result of one of ``doctor``'s checks."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class DiagnosticFinding:
    """The result of one check. The state "doubtful" is a warning; ``try_this`` says what the operator can do."""

    subject: str
    state: Literal["good", "doubtful", "bad"]
    detail: str
    try_this: str = ""
