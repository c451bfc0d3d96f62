"""Every kind of object that the ledger names by a typed id, such as ``c-mfrg…``.

The command line, the routes and the docs read it. ``THINGS`` in ``node/servers/api/authorization.py`` adds each kind's
table in the state, and who may know of it.
"""

import re
from enum import Enum

from caretrace.protocol.codec import DecodeError, parse_typed_id, typed_id

DIGIT = "[a-z2-7]"
_SHORT_ID = re.compile(rf"([a-z])-{DIGIT}{{1,52}}")


class IdKind(Enum):
    """The kind of object that a typed id names.

    Attributes:
        letter: the first letter of its ids.
        noun: what messages and docs call it.
        listed_by: the command that shows its ids.
        field: the name of the fields of events and responses that hold its id.
        prefix: what its ids begin with, such as ``r-``.
    """

    ACCESS = "a", "access", "access list --patient PATIENT"
    CASE = "b", "case", "access cases"
    CONSENT = "c", "consent", "consent list --patient PATIENT"
    EVIDENCE = "e", "evidence", "evidence list"
    HOLDING = "h", "holding", "product stock"
    LINK = "l", "link", "patient links PATIENT"
    PROPOSAL = "p", "proposal", "members proposals"
    QUARANTINE = "q", "quarantine", "product cases"
    RECORD = "r", "record", "record list --patient PATIENT"
    STUDY = "s", "study", "study list"
    TEAM = "t", "care team", "consent team list --patient PATIENT"
    REQUEST = "w", "request", "consent requests --patient PATIENT"
    EXCLUSION = "x", "exclusion", "consent list --patient PATIENT"

    def __init__(self, letter: str, noun: str, listed_by: str) -> None:
        self.letter = letter
        self.noun = noun
        self.listed_by = listed_by
        self.field = self.name.lower()
        self.prefix = f"{letter}-"

    @property
    def parameter(self) -> str:
        """The name of the parameter in which routes take its id."""
        return (IdKind.CONSENT if self is IdKind.EXCLUSION else self).field

    def id(self, raw: bytes) -> str:
        """Write 32 bytes as an id of this kind."""
        return typed_id(self.letter, raw)

    def parse(self, text: str) -> bytes:
        """Read a whole id of this kind.

        Raises:
            DecodeError: it has another kind or length, or is not base32.
        """
        return parse_typed_id(self.letter, text)

    def is_id(self, text: str) -> bool:
        """Tell whether a text is a whole id of this kind."""
        try:
            self.parse(text)
        except DecodeError:
            return False
        return True


_BY_LETTER = {thing.letter: thing for thing in IdKind}


def kind_of_id(text: str) -> IdKind | None:
    """Return the kind of a whole or shortened id; None if the text is not one."""
    match = _SHORT_ID.fullmatch(text)
    return _BY_LETTER.get(match[1]) if match else None


def consent_or_exclusion(text: str) -> IdKind:
    """Return the kind of an id that may name either. Both are in one table, and share their routes and commands."""
    return IdKind.EXCLUSION if text.startswith(IdKind.EXCLUSION.letter) else IdKind.CONSENT
