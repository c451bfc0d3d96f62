"""API operations on records and their corrections."""

from msgspec import Struct

from caretrace.answers import record as answers
from caretrace.operations.operation import Endpoint, NoQuestion, OfPatient, Operation, Pages


class OneRecord(Struct, frozen=True):
    """The whole id of a record."""

    record: str


class CorrectionsQuestion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Selects the correction requests of a patient, or else to the node's member. With ``open``, unanswered ones."""

    patient: str | None = None
    open: bool = False


class MisfiledQuestion(Struct, frozen=True, omit_defaults=True):
    """The ``next`` of the previous page, and the categories to drop because nobody has stated them."""

    after: str = ""
    unstated: tuple[str, ...] = ()


class Converting(Struct, frozen=True, omit_defaults=True):
    """The original to convert. ``again``: also if it was converted before."""

    record: str
    again: bool = False


class Refiling(Struct, frozen=True, omit_defaults=True):
    """A record to classify again. The person ``by`` states that it is ``not_about`` some topics."""

    record: str
    unstated: tuple[str, ...] = ()
    not_about: tuple[str, ...] = ()
    by: str = ""


class RecordWithdrawal(Struct, frozen=True, omit_defaults=True):
    """A record that the person ``by`` says was entered in error, possibly for the ``wrong_patient``.

    The ``right_patient``, a DID, then sees who has read it.
    """

    record: str
    wrong_patient: bool = False
    by: str = ""
    right_patient: str = ""


class MixupRepair(Struct, frozen=True, omit_defaults=True):
    """A patient, and the doubtful records that the person ``by`` wants to ``join`` or to ``split``."""

    patient: str
    join: tuple[str, ...] = ()
    split: tuple[str, ...] = ()
    by: str = ""


class FileNamesQuestion(Struct, frozen=True):
    """A patient, and the person ``by`` whom the access log names."""

    patient: str
    by: str = ""


FILE_NAMES = Operation("GET /v1/record-names", FileNamesQuestion, answers.RecordFileNames)
RECORD = Operation("GET /v1/records/{record}", OneRecord, answers.Record)
CORRECTIONS = Operation("GET /v1/corrections", CorrectionsQuestion, answers.CorrectionPage, Pages("corrections"))
CORRECTION = Operation("GET /v1/records/{record}/correction", OneRecord, answers.Correction)
ERASURES = Operation("GET /v1/erasures", NoQuestion, answers.ErasurePage, Pages("erasures", "from"))
ERASURE = Operation("GET /v1/records/{record}/erasure", OneRecord, answers.Erasure)
MIXED_UP_RECORDS = Operation("GET /v1/mixed-up-records", OfPatient, answers.MixedUpRecords)
REFUSED_REGISTRATIONS = Operation("GET /v1/vault/refused", NoQuestion, answers.RefusedRegistrations)
RETRY_REFUSED = Operation("POST /v1/vault/refused/retry", NoQuestion, answers.RefusedRegistrations, in_url=True)
DISCARD_REFUSED = Operation("POST /v1/vault/refused/discard", NoQuestion, answers.RefusedRegistrations, in_url=True)
MISFILED_RECORDS = Operation("GET /v1/misfiled-records", MisfiledQuestion, answers.MisfiledPage)
REFILE = Operation("POST /v1/records/{record}/refile", Refiling, answers.FiledRecord, in_url=True)
WITHDRAW_RECORD = Operation("POST /v1/records/{record}/withdraw", RecordWithdrawal, answers.FiledRecord, in_url=True)
CONVERT = Operation("POST /v1/records/{record}/convert", Converting, answers.RecordConversion, in_url=True)
REPAIR_MIXUPS = Operation("POST /v1/mixed-up-records", MixupRepair, answers.MixedUpRecords, in_url=True)
LIST_RECORDS = Endpoint("GET /v1/records")
FILE_RECORDS = Endpoint("POST /v1/records")
PAIR_RECORDS = Endpoint("POST /v1/record-pairings")
COPY_RECORD = Endpoint("POST /v1/records/{record}/copy")
RELEASE_RECORD = Endpoint("POST /v1/records/{record}/release")
FORGET_RECORD = Endpoint("POST /v1/records/{record}/forget")
VERIFY_VAULT = Endpoint("POST /v1/vault/verify")
