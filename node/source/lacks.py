"""Works out what a patient's file lacks of this hospital's EHR, from what was copied and what was refused."""

from collections.abc import Iterable, Sequence
from typing import Annotated

import msgspec

from caretrace.protocol.codec import Uint, Value
from node.source.progress import STAY_UNREAD, WHOLE_FILE, FileProgress, Problem

Kinds = Annotated[tuple[Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z]{1,64}\Z")], ...], msgspec.Meta(max_length=64)]
"""FHIR types. None stand for all."""

_CAUSES = {"source.partial": "withheld"}
"""The cause of a gap, by the code of a problem with one type or entry. All other such problems are ``refused``."""


class Lack(Value, frozen=True):
    """A ``RecordGap`` as its hospital sends it. ``as_of_ms`` is 0 if a type was never read from the EHR."""

    cause: Annotated[str, msgspec.Meta(pattern=r"\A[a-z_]{1,32}\Z")]
    kinds: Kinds
    as_of_ms: Uint = 0


def lack_of(cause: str, kinds: Sequence[str], progress: FileProgress) -> list[Lack]:
    """Return the lack of some types, with the age of their copy. Return nothing for no types."""
    return [Lack(cause, tuple(kinds), read_at_ms(kinds, progress))] if kinds else []


def read_at_ms(kinds: Iterable[str], progress: FileProgress) -> int:
    """Return when the oldest of some types was read from the EHR; 0 if one never was."""
    return min((progress.readings[kind].time_ms if kind in progress.readings else 0 for kind in kinds), default=0)


def lacks_by_problems(problems: Iterable[Problem]) -> list[Lack]:
    """Return one lack for each cause among a file's problems."""
    kinds = dict[str, dict[str, None]]()
    for problem in problems:
        if problem.code != STAY_UNREAD:
            kinds.setdefault(_cause_of(problem), {})[problem.kind] = None
    return [Lack(cause, () if WHOLE_FILE in each else tuple(each)) for cause, each in kinds.items()]


def _cause_of(problem: Problem) -> str:
    """A problem with the whole file is a doubt about the patient, unless the EHR has refused the search."""
    if problem.kind == WHOLE_FILE and problem.code != "source.refused":
        return "identity"
    return _CAUSES.get(problem.code, "refused")
