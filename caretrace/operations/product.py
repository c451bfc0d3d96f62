"""API operations on medicines and devices. A ``gtin`` has 14 digits."""

from datetime import date
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from caretrace.answers import product as answers
from caretrace.operations.goods import PACKS_MAX, Recall
from caretrace.operations.operation import Endpoint, NoQuestion, Operation
from caretrace.protocol.product import Level, RecallReason


class OnePack(Struct, frozen=True, omit_defaults=True):
    """A pack with a serial number. With ``as_holder``, a regulator gets only what it knows from having had the pack."""

    gtin: str
    serial: str
    as_holder: bool = False


class OneProduct(Struct, frozen=True):
    """A product."""

    gtin: str


class OneLot(Struct, frozen=True):
    """A lot of a product."""

    gtin: str
    lot: str


class SuspectPack(Struct, forbid_unknown_fields=True, frozen=True):
    """What is printed on a pack that may be a fake: at least its serial number or its lot. ``expiry`` is ``YYMMDD``."""

    gtin: str
    serial: str | None = None
    lot: str | None = None
    expiry: Annotated[str, Meta(pattern=r"^[0-9]{6}$", max_length=6)] | None = None


class OneQuarantine(Struct, frozen=True):
    """The whole id of a quarantine."""

    quarantine: str


class ShipmentsQuestion(Struct, frozen=True, omit_defaults=True):
    """With ``in_transit``, only the shipments with goods on their way."""

    in_transit: bool = False


class QuarantinesQuestion(Struct, frozen=True, omit_defaults=True):
    """With ``overdue``, only the quarantines whose decision is late."""

    overdue: bool = False


class ImplantsQuestion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The implants of all patients or of one DID. With ``recalled``, only those that are or may be recalled."""

    patient: str | None = None
    recalled: bool = False


class ImplantEntriesQuestion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The entries of a ``patient``, or else of the device with a ``gtin`` and a ``serial`` number.

    With none of them, these are the caller's recent entries without a patient.
    """

    patient: str | None = None
    gtin: str | None = None
    serial: str | None = None


class ImplantChange(Struct, forbid_unknown_fields=True, frozen=True, kw_only=True, omit_defaults=True):
    """A correction of an ``entry`` in the list of a ``patient``, or its ``undo``.

    ``wrong-patient`` moves it ``to`` another patient. Both DIDs are null for a patient who is not known yet.
    ``removed`` needs the day.
    """

    patient: str | None
    entry: Annotated[str, Meta(max_length=64)]
    action: Literal["wrong-patient", "not-used", "removed", "undo"]
    to: str | None = None
    removed_on: date | None = None


class ScannedText(Struct, frozen=True):
    """What a scanner has typed."""

    text: str


class ImplantSource(Struct, forbid_unknown_fields=True, frozen=True):
    """The patient whose implants this member wants to follow, and the hospital that implanted them."""

    patient: str
    hospital: str


_Name = Annotated[str, Meta(min_length=1, max_length=answers.NAME_CHARS_MAX)]


class ProductRow(Struct, forbid_unknown_fields=True, frozen=True):
    """A product's name and strength."""

    gtin: str
    name: _Name
    strength: _Name | None = None


class ProductTable(Struct, forbid_unknown_fields=True, frozen=True):
    """Names of products. With ``replace``, all others are removed. With ``dry_run``, the changes are only counted."""

    products: list[ProductRow]
    replace: bool = False
    dry_run: bool = False


RECALLED_LOTS_MAX = 2000
LOT_FILE_BYTES_MAX = 1 << 20


class PublishedRecall(Struct, forbid_unknown_fields=True, frozen=True, kw_only=True):
    """The recall of a manufacturer that is no member. With ``dry_run``, its packs and patients are only counted.

    Its lots are those in ``lots``, in the text ``pasted``, and in ``file``, which is CSV or xlsx. ``all_lots`` names
    every lot instead, also those that arrive later. With ``serials``, it concerns only these packs of the lots.
    ``reference`` names the notice. The product gets ``name`` if it has none.
    """

    gtin: str
    level: Level
    reference: Annotated[str, Meta(pattern=r"\S", max_length=answers.NAME_CHARS_MAX)]
    reason: RecallReason | None = None
    name: Annotated[str, Meta(max_length=answers.NAME_CHARS_MAX)] = ""
    lots: Annotated[list[str], Meta(max_length=RECALLED_LOTS_MAX)] = []
    pasted: Annotated[str, Meta(max_length=LOT_FILE_BYTES_MAX)] = ""
    file: Annotated[bytes, Meta(max_length=LOT_FILE_BYTES_MAX)] = b""
    serials: Annotated[list[str], Meta(max_length=PACKS_MAX)] = []
    dry_run: bool = False
    all_lots: bool | UnsetType = UNSET


class OneRecall(Struct, forbid_unknown_fields=True, frozen=True):
    """The id of a recall that was entered at this hospital."""

    recall: str


ENTER_RECALL = Operation("POST /v1/counter/recalls", PublishedRecall, answers.RecallMatches)
UNDO_RECALL = Operation("POST /v1/counter/recalls/undo", OneRecall, answers.RecallMatches)
REPORT_SUSPECT = Operation("POST /v1/counter/suspect-packs", SuspectPack, answers.SuspectReceipt)
PREVIEW_RECALL = Operation("POST /v1/products/recall-preview", Recall, answers.RecallPreview)
TRACE = Operation("GET /v1/products/trace", OnePack, answers.PackHistory)
STOCK = Operation("GET /v1/products/stock", NoQuestion, answers.StockList)
SHIPMENTS = Operation("GET /v1/products/shipments", ShipmentsQuestion, answers.Shipments)
LOTS = Operation("GET /v1/products/lots", OneProduct, answers.ProductLots)
LOT = Operation("GET /v1/products/lots/{gtin}/{lot:path}", OneLot, answers.LotStatus)
QUARANTINES = Operation("GET /v1/products/quarantines", QuarantinesQuestion, answers.QuarantineList)
QUARANTINE = Operation("GET /v1/products/quarantines/{quarantine}", OneQuarantine, answers.QuarantinedPacks)
RIGHTS = Operation("GET /v1/products/rights", NoQuestion, answers.ProductRights)
IMPLANTS = Operation("GET /v1/products/implants", ImplantsQuestion, answers.ImplantList)
IMPLANT_ENTRIES = Operation("GET /v1/counter/implants", ImplantEntriesQuestion, answers.ImplantEntries)
CORRECT_IMPLANT = Operation("POST /v1/counter/implants/corrections", ImplantChange, answers.ImplantEntries)
BARCODE = Operation("GET /v1/products/barcode", ScannedText, answers.Barcode)
CATALOG = Operation("GET /v1/products/catalog", NoQuestion, answers.Catalog)
FOLLOW_IMPLANTS = Operation("POST /v1/products/implants", ImplantSource, answers.ImplantList)
NAME_PRODUCTS = Operation("POST /v1/products/catalog", ProductTable, answers.CatalogChanges)
PATIENT_IMPLANTS = Endpoint("GET /v1/products/patient-implants")
LOT_VERDICT = Endpoint("GET /v1/products/lot-verdict")
CAPTURE = Endpoint("POST /epcis/capture")
CAPTURE_JOB = Endpoint("GET /epcis/capture/{job}")
EPCIS_EVENTS = Endpoint("GET /epcis/events")
