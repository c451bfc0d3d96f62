"""API operations on treatments."""

from msgspec import Struct

from caretrace.answers.treatment import PastReads, TreatmentDeclaration, TreatmentEnd, Treatments
from caretrace.operations.operation import OfPatient, Operation
from caretrace.protocol.treatment import Reason


class TreatmentToEnd(Struct, forbid_unknown_fields=True):
    """The patient whose treatment ends."""

    patient: str


class TreatmentToDeclare(TreatmentToEnd, forbid_unknown_fields=True):
    """A treatment. Its ``start`` and ``end`` are times with a zone, or days in UTC."""

    reason: Reason
    end: str
    start: str | None = None


class PastReadsQuestion(Struct, omit_defaults=True):
    """The patient ``after`` whom a page begins."""

    after: str = ""


PAST_READS = Operation("GET /v1/treatments/past-reads", PastReadsQuestion, PastReads)
TREATMENTS = Operation("GET /v1/treatments", OfPatient, Treatments)
DECLARE_TREATMENT = Operation("POST /v1/treatments", TreatmentToDeclare, TreatmentDeclaration)
END_TREATMENT = Operation("POST /v1/treatments/end", TreatmentToEnd, TreatmentEnd)
