"""Responses about the treatments that hospitals have declared."""

from msgspec import Struct

from caretrace.answers.consent import Provision
from caretrace.answers.fields import Did, Hex, Id, Time


class Treatment(Struct, kw_only=True):
    """A member treats a patient. The ``status`` is ``pending``, ``active`` or ``excluded``."""

    patient: Did
    member: str
    status: str
    # "inpatient", "outpatient", "day-care", "home-care" or "referral".
    reason: str
    start: Time
    end: Time


class StandingException(Struct, kw_only=True):
    """An exception in a ``consent`` that binds treatments, also after that consent has ended.

    To lift it, the patient makes an exclusion whose provision has the bytes ``lifted_by``, and ends it. They are null
    while the consent lasts.
    """

    consent: Id
    provision: Provision
    lifted_by: Hex | None


class PastRead(Struct, kw_only=True):
    """A served read that would be refused today. Its ``cause`` is ``excepted``, ``raw_message`` or ``restricted``."""

    time: Time
    cause: str
    patient: Did
    record: Id
    reader: Did
    member: str


class PastReads(Struct, kw_only=True):
    """Such reads of some patients, in the blocks from ``history_from`` on. ``next`` is ``after`` of the next page."""

    reads: list[PastRead]
    history_from: int
    next: Did | None


class Treatments(Struct, kw_only=True):
    """A patient's treatments that have not ended. ``is_ground``: they permit reads in this network.

    Only those who decide about the patient's consents, and their hospital's operator, get the ``exceptions``.
    """

    is_ground: bool
    treatments: list[Treatment]
    exceptions: list[StandingException] = []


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
