"""Responses about the treatments that hospitals have declared."""

from msgspec import Struct

from caretrace.answers.fields import Did, Hex, Time


class Treatment(Struct, kw_only=True):
    """A member treats a patient. The ``status`` is ``pending``, ``active`` or ``excluded``."""

    patient: Did
    member: str
    status: str
    reason: str
    start: Time
    end: Time


class Treatments(Struct, kw_only=True):
    """A patient's treatments that have not ended. ``is_ground``: they permit reads in this network."""

    is_ground: bool
    treatments: list[Treatment]


class TreatmentDeclaration(Treatment, kw_only=True):
    """A declared treatment. If nothing has ``changed``, there is no ``transaction``."""

    changed: bool
    transaction: Hex | None


class TreatmentEnd(Struct, kw_only=True):
    """The end of a treatment. If nothing has ``changed``, there is no ``transaction``."""

    patient: Did
    member: str
    changed: bool
    transaction: Hex | None
