"""The answers about files that the wrong person has claimed."""

from msgspec import Struct

from caretrace.answers.fields import Did


class UndoneClaim(Struct, kw_only=True):
    """The file that is now ``frozen``, and the ``patient`` who is to get its ``number`` and its records."""

    number: str
    frozen: Did
    patient: Did
