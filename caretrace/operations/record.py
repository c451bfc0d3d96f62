"""What a client asks a node about records and their corrections."""

from msgspec import Struct

from caretrace.answers import record as answers
from caretrace.operations.operation import NoQuestion, OfPatient, Operation, Pages


class OneRecord(Struct, frozen=True):
    """The whole id of a record."""

    record: str


class CorrectionsQuestion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The requests of a patient, or else those to the node's member. With ``open``, only those without an answer."""

    patient: str | None = None
    open: bool = False


RECORD = Operation("GET /v1/records/{record}", OneRecord, answers.Record)
CORRECTIONS = Operation("GET /v1/corrections", CorrectionsQuestion, answers.CorrectionPage, Pages("corrections"))
CORRECTION = Operation("GET /v1/records/{record}/correction", OneRecord, answers.Correction)
ERASURES = Operation("GET /v1/erasures", NoQuestion, answers.ErasurePage, Pages("erasures", "from"))
ERASURE = Operation("GET /v1/records/{record}/erasure", OneRecord, answers.Erasure)
MIXED_UP_RECORDS = Operation("GET /v1/mixed-up-records", OfPatient, answers.MixedUpRecords)
REFUSED_REGISTRATIONS = Operation("GET /v1/vault/refused", NoQuestion, answers.RefusedRegistrations)
