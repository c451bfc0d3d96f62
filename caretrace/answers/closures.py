"""Responses about chart holds ("closures"), after the wrong person has claimed a chart."""

from msgspec import Struct

from caretrace.answers.fields import Did


class UndoneClaim(Struct, kw_only=True):
    """The chart that is now ``frozen``, and the ``patient`` who is to get its MRN (``number``) and its records."""

    number: str
    frozen: Did
    patient: Did
