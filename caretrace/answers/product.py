"""Responses about medicines and devices: verdicts, stock, shipments, recalls, quarantines and implants."""

from typing import Literal

import msgspec
from msgspec import UNSET, Struct

from caretrace.answers.fields import Did, Hex, Id, Omittable, Time
from caretrace.answers.patient_names import PatientContact

NAME_CHARS_MAX = 200


class Product(Struct, kw_only=True):
    """A member's name for a product. The ledger knows only its GTIN."""

    gtin: str
    name: str
    strength: str | None = None


class Catalog(Struct, kw_only=True):
    """The products that a member has named, by name."""

    products: list[Product]


class CatalogChanges(Struct, kw_only=True):
    """How many products an import has added, corrected, left as they were, and removed."""

    added: int
    corrected: int
    unchanged: int
    removed: int


class SubmittedAct(Struct, kw_only=True):
    """One transaction of a supply chain operation, and the holding or the quarantine that it creates."""

    transaction: Hex
    # A holding is the ledger's entry for goods that are held together.
    holding: Id | None
    quarantine: Id | None


class SubmittedActs(Struct, kw_only=True):
    """The transactions of a supply chain operation."""

    calls: list[SubmittedAct]


class PackStep(Struct, kw_only=True):
    """Something that happened to a pack. Shipments name their parties, if this member knows them.

    A recall that was entered at this member has no ``transaction``, and the ``height`` 0.
    """

    time: Time
    action: str
    holding: Id | None
    transaction: Hex
    height: int
    member: Omittable[str | None] = UNSET
    # The GS1 number on the container's label.
    sscc: Omittable[str] = UNSET
    # The shipment was refused, or nobody has answered it in time.
    came_back: Omittable[bool] = UNSET
    from_: Omittable[str] = msgspec.field(default=UNSET, name="from")
    to: Omittable[str] = UNSET
    documents: Omittable[list[str]] = UNSET
    level: Omittable[int] = UNSET
    """The class of a recall."""
    confirmed_by: Omittable[list[str]] = UNSET
    """The parties of a shipment that have shown its terms to this regulator."""


class TraceDispute(Struct, kw_only=True):
    """A contradiction that a regulator has found in a pack's way.

    ``false-terms``: the member's answer does not open the ledger's commitment. ``wrong-sender``: the terms name it as
    the sender, but another member had the pack. ``not-confirmed``: it is a party, and its answer lacks the shipment.
    """

    member: str
    shipment: Id
    problem: Literal["false-terms", "wrong-sender", "not-confirmed"]


class PackHistory(Struct, kw_only=True):
    """What happened to a pack, oldest first. Only a regulator's has the ``silent`` members, and ``disputes``."""

    gtin: str
    serial: str
    history: list[PackStep]
    silent: Omittable[list[str]] = UNSET
    disputes: Omittable[list[TraceDispute]] = UNSET


class Gs1Verification(Struct, kw_only=True, rename="camel"):
    """The result of a verification in GS1's Lightweight Messaging Standard."""

    verified: bool
    verification_failure_reason: Omittable[str] = UNSET
    additional_info: Omittable[str] = UNSET


class Gs1Responder(Struct, kw_only=True):
    """The member that answers a verification message, and the id that the sender gave it."""

    responder_gln: Omittable[str] = msgspec.field(default=UNSET, name="responderGLN")
    corr_uuid: Omittable[str] = msgspec.field(default=UNSET, name="corrUUID")


class PackVerdict(Gs1Responder, kw_only=True):
    """Whether a pack may be used: the ``verdict`` is ``genuine``, or says why not.

    ``answer`` is the code of the message to display. Only the member that has the pack gets ``holder`` and
    ``history``. ``data`` is the result for GS1's messages.
    """

    gtin: str
    serial: str
    # Why not: "unknown", "wrong-lot", "wrong-expiry", "expired", "recalled", "quarantined", "dispensed" or
    # "duplicate-scan".
    verdict: str
    reason: str | None
    lot: str | None
    expiry: Time | None
    maker: Omittable[str] = UNSET
    proof: Omittable[Hex] = UNSET
    answer: Omittable[str] = UNSET
    holder: Omittable[str] = UNSET
    history: Omittable[list[PackStep]] = UNSET
    height: Omittable[int] = UNSET
    verification_timestamp: Omittable[Time] = msgspec.field(default=UNSET, name="verificationTimestamp")
    data: Omittable[Gs1Verification] = UNSET


class LotVerdict(Struct, kw_only=True):
    """Whether packs of a lot may be used. ``proof`` is the receipt of the lot's entry in the state."""

    gtin: str
    lot: str
    expiry: Time | None
    maker: str | None
    verdict: str
    answer: str
    proof: Hex


class Barcode(Struct, kw_only=True):
    """The content of a pack's barcode. ``fault`` names a wrong setting of the scanner."""

    gtin: str | None
    serial: str | None
    lot: str | None
    expiry: str | None
    fault: Omittable[str] = UNSET
    detail: Omittable[str] = UNSET
    hint: Omittable[str] = UNSET


class LotInStock(Struct, kw_only=True):
    """How many packs of a lot a member holds."""

    gtin: str
    lot: str
    expiry: Time
    # The whole lot is recalled. ``recalled_packs`` counts the recalled packs that the member holds.
    recalled: bool
    packs: int
    recalled_packs: int = 0
    product: Omittable[Product] = UNSET
    quarantined_packs: Omittable[int] = UNSET


class ContainerInStock(Struct, kw_only=True):
    """A closed container, with the numbers of packs and containers directly inside it."""

    sscc: str | None
    packs: int
    containers: int


class StockList(Struct, kw_only=True):
    """The packs that a member holds, by lot, and its closed containers."""

    lots: list[LotInStock]
    containers: list[ContainerInStock]


class Shipment(Struct, kw_only=True):
    """A shipment and its terms.

    Its ``status`` is ``on-its-way``, ``received``, ``partly-received``, ``refused``, ``cancelled`` by its sender, or
    ``returned`` because nobody answered in time.
    """

    shipment: Id
    status: str
    until: Time | None
    containers: list[str | None]
    recalled_packs: int = 0
    from_: str = msgspec.field(name="from")
    to: str
    time: Time
    documents: list[str]
    price: str | None
    packs_in_transit: Omittable[int] = UNSET
    quarantined_packs: Omittable[int] = UNSET
    """How many of the packs in transit are reported missing or suspect, or were shipped in quarantine."""


class Shipments(Struct, kw_only=True):
    """The shipments from and to a member, the newest first."""

    shipments: list[Shipment]


class PrefixHolder(Struct, kw_only=True):
    """The member that makes products under a GS1 company prefix."""

    prefix: str
    member: str


class ProductRights(Struct, kw_only=True):
    """The manufacturers and the regulators of the network."""

    prefixes: list[PrefixHolder]
    regulators: list[str]


class RecallReport(Struct, kw_only=True):
    """How many packs of a recalled lot a member has reported."""

    member: str
    held: int
    dispensed: int


class LotHere(Struct, kw_only=True):
    """What this member has of a lot, and who got it. The implants of those in ``possibly`` may be recalled ones.

    The patients in ``returned`` have brought their packs back. ``unnamed`` counts the packs that went to somebody whom
    this member cannot name: an implant's patient has refused that or is not known yet, or the entry is lost.
    """

    held: int
    # The serial numbers of recalled packs that it holds. ``recalled_packs`` also counts those not listed.
    recalled: list[str] = []
    recalled_packs: int = 0
    patients: list[Did]
    possibly: list[Did] = []
    wards: list[str] = []
    returned: Omittable[list[Did]] = UNSET
    unnamed: Omittable[int] = UNSET
    packs_in_transit: Omittable[int] = UNSET
    """How many of the ``held`` packs this member has shipped, and their receiver has not accepted yet."""
    quarantined_packs: Omittable[int] = UNSET
    """How many of the ``held`` packs are in quarantine."""


class UnusablePack(Struct, kw_only=True):
    """A pack that was ``given`` out unchecked, and was unusable when that was ``reported`` to the ledger."""

    serial: str | None
    # "recalled", "expired" or "quarantined": its state when it was ``reported``, which may have begun after ``given``.
    reason: str
    given: Time
    reported: Time


class LotStatus(Struct, kw_only=True):
    """A lot. If it is recalled, ``level`` is the class of the recall.

    If it is not on the ledger, ``maker`` and ``expiry`` are empty. This member has dispensed ``unverified_packs`` of
    it, and has entered the ``local_recalls``: each id with its notice's reference. ``sold_to`` says how many packs
    each member has accepted from this one.
    """

    gtin: str
    lot: str
    maker: str
    expiry: Time
    recalled: bool
    # From 1, the most serious, to 3.
    level: int | None
    recaller: str | None
    recalled_at: Time | None
    # Codes of ``caretrace.protocol.product.RecallReason``.
    reasons: Omittable[list[str]] = UNSET
    holders: Omittable[list[RecallReport]] = UNSET
    here: Omittable[LotHere] = UNSET
    given_unusable: Omittable[list[UnusablePack]] = UNSET
    unverified_packs: Omittable[int] = UNSET
    local_recalls: Omittable[dict[str, str]] = UNSET
    sold_to: Omittable[dict[str, int]] = UNSET
    sales_incomplete: Omittable[bool] = UNSET
    """This node lacks blocks in which it may have sold more."""
    partly_recalled: Omittable[bool] = UNSET
    """Only single packs are recalled. ``here`` then lists only the patients and wards that got one of them."""
    packs_level: Omittable[int] = UNSET
    """The most serious class of the ledger's recalls of single packs, if this node knows it."""
    reports_go_to: Omittable[list[str]] = UNSET
    """The members that are told the ``holders`` of a lot that is recalled on the ledger."""


class ProductLot(Struct, kw_only=True):
    """How many ``packs`` of a lot were commissioned. ``level`` is the class of a recall of the whole lot."""

    lot: str
    expiry: Time
    packs: int
    recalled_packs: int
    level: int | None


class ProductLots(Struct, kw_only=True):
    """The lots of a product on the ledger, by number. Unless it is ``complete``, the node's index is not ready."""

    gtin: str
    lots: list[ProductLot]
    complete: bool


class QuarantinedPacks(Struct, kw_only=True):
    """Packs in quarantine. The ``status`` is ``open``, ``overdue``, or the finding."""

    quarantine: Id
    # A finding is "cleared" or "illegitimate".
    status: str
    # "suspect", "damaged", "missing", "returned", "scanned-twice" or "serial-twice".
    reason: str
    # The member that has asked for it; null if the packs' holder has.
    member: str | None
    gtin: str
    lot: str
    maker: str
    units: int
    time: Time
    # The deadline for a finding.
    due: Time
    resolver: str | None
    resolved: Time | None
    serials: Omittable[list[str]] = UNSET


class SuspectSighting(Struct, kw_only=True):
    """A ``member``'s report of a pack, with its verdict there. This member's own may be ``waiting_for`` receivers."""

    member: str
    verdict: str
    time: Time
    waiting_for: list[str]


class SuspectCode(Struct, kw_only=True):
    """What is printed on packs that may be fakes, and its reports, the newest first. ``expiry`` is ``YYMMDD``."""

    gtin: str
    serial: str | None
    lot: str | None
    expiry: str | None
    reports: list[SuspectSighting]


class SuspectReceipt(Struct, kw_only=True):
    """The reported ``verdict``, the members that were ``told``, and the ``silent`` ones, for which the report waits."""

    verdict: str
    told: list[str]
    silent: list[str]


class QuarantineList(Struct, kw_only=True):
    """The quarantines without a decision, in the blocks ``from`` a height on."""

    quarantines: list[QuarantinedPacks]
    from_: int = msgspec.field(name="from")
    suspect: Omittable[list[SuspectCode]] = UNSET
    """The codes that this member has reported, or that were reported to it, the newest first."""
    suspect_incomplete: Omittable[bool] = UNSET
    """Damage hides some of these reports."""


class CounterVerdict(Struct, kw_only=True):
    """What a pharmacist may do with a scanned pack. ``answer`` is the code of the message to display.

    A pack that this member has ``given`` out also says by whom, and whether that is ``reported`` to the ledger.
    ``handover`` names that act. ``expiry`` is from the barcode, and ``expires`` from the
    ledger. ``unconfirmed`` says that the serial number belongs to an implant, for which a release up to 0.5.0 may have
    chosen it. Only a pack whose manufacturer is no member has ``may_give_unverified``; it ``expires`` as printed.

    The counter changes nothing about a pack that ``is_implant``. Patients have got ``parts`` of an opened pack.
    """

    answer: str
    # "green", "amber" or "red".
    colour: str
    may_give: bool
    # The pack would be genuine and here, if this node were not offline.
    may_give_unchecked: bool
    # Its dispensing can still be undone.
    may_undo: bool
    gtin: Omittable[str] = UNSET
    serial: Omittable[str] = UNSET
    lot: Omittable[str | None] = UNSET
    expiry: Omittable[str | None] = UNSET
    given: Omittable[Time] = UNSET
    given_by: Omittable[Did | None] = UNSET
    reported: Omittable[bool] = UNSET
    # The code of a wrong setting of the scanner.
    fault: Omittable[str | None] = UNSET
    product: Omittable[Product | None] = UNSET
    expires: Omittable[Time] = UNSET
    handover: Omittable[str] = UNSET
    unconfirmed: Omittable[bool] = UNSET
    may_give_unverified: Omittable[bool] = UNSET
    is_implant: Omittable[bool] = UNSET
    parts: Omittable[int] = UNSET
    # Somebody has got a part of this pack or, without a serial number, of its lot.
    may_undo_part: Omittable[bool] = UNSET
    # Who has the pack, if the scan asks for that and the dispensing can be undone.
    patient: Omittable[Did] = UNSET
    ward: Omittable[str] = UNSET
    # It was dispensed here, and brought back.
    is_returned: Omittable[bool] = UNSET


class DeviceVerdict(Struct, kw_only=True):
    """Whether a device may be implanted, and the ``wards`` that have it or, without a serial number, its lot.

    ``answer`` is ``genuine`` or ``not-covered`` if nothing speaks against it, ``implanted`` if it is recorded for a
    patient, and else as in ``CounterVerdict``.
    """

    answer: str
    gtin: str
    lot: str | None
    serial: str | None
    expiry: str | None
    product: Product | None
    wards: list[str]
    expires: Omittable[Time] = UNSET
    """The last second of the printed ``expiry``."""


class WardList(Struct, kw_only=True):
    """The wards that have got goods from this member's pharmacy."""

    wards: list[str]


class CustodyStep(Struct, kw_only=True):
    """A member that has ``made`` or ``received`` a pack, or to which it is ``on-its-way``. It may be unknown."""

    member: str | None
    action: str
    time: Time


class Custody(Struct, kw_only=True):
    """A pack's chain of custody, the manufacturer first. Packs without serial numbers may have several ``ways``.

    Only the member that has a pack knows its route. Others get only the ``manufacturer``.
    """

    manufacturer: str
    ways: list[list[CustodyStep]]
    # How many further ways are left out.
    more_ways: int


class GoodsLine(Struct, kw_only=True):
    """Packs of one lot. ``serials`` is null if they have no serial numbers, and empty if they are too many to list."""

    gtin: str
    product: Product | None
    lot: str
    expires: Time
    packs: int
    recalled_packs: int
    serials: list[str] | None
    quarantined_packs: Omittable[int] = UNSET


class ClosedContainer(Struct, kw_only=True):
    """A closed container, and all packs in it."""

    sscc: str | None
    lines: list[GoodsLine]


class ArrivingShipment(Struct, kw_only=True):
    """What is still on its way in a shipment: loose packs, and containers."""

    shipment: Id
    sender: str
    time: Time
    until: Time
    documents: list[str]
    lines: list[GoodsLine]
    containers: list[ClosedContainer]


class Arrivals(Struct, kw_only=True):
    """The shipments that this member can receive, the oldest first, and the containers that it can unpack."""

    shipments: list[ArrivingShipment]
    containers: list[ClosedContainer]


class DispensedPack(Struct, kw_only=True):
    """A pack, a part of one or an implant that somebody got, and who has recorded that."""

    serial: str | None
    given: Time
    given_by: Did | None
    is_implant: bool = False
    is_returned: bool = False
    """It was brought back, or explanted."""


class TaskNote(Struct, kw_only=True):
    """A pharmacist's note on a recall's task. With ``not_reached``, they have tried to contact its patient or ward."""

    time: Time
    by: Did | None
    text: str
    not_reached: bool


class RecallTask(Struct, kw_only=True):
    """A recall's task: clear the ``shelf``, tell the ``patient`` or ``ward`` in ``who``, or trace the ``unnamed``.

    A ``callback`` is for a patient who was contacted, and whose entry or recall was then found to be a mistake.
    """

    task: Hex
    kind: str
    who: str | None
    done: Time | None
    done_by: Did | None
    packs: Omittable[list[DispensedPack]] = UNSET
    contacts: Omittable[list[PatientContact]] = UNSET
    number: Omittable[str] = UNSET
    """The MRN of a patient whose name this member does not have, until the task is done."""
    notes: Omittable[list[TaskNote]] = UNSET
    entered_as: Omittable[list[str]] = UNSET
    """Each ``EnteredRecall`` whose list has this task."""
    lot: Omittable[str] = UNSET
    """The lot of a callback after an undone recall."""
    contacted: Omittable[Time] = UNSET
    """When its patient or ward last heard something that no longer holds."""
    contacted_by: Omittable[Did | None] = UNSET


class RecallNotice(Struct, kw_only=True):
    """A recall of packs that are on this member's ``shelf``, or that it has given to patients or wards."""

    gtin: str
    lot: str
    level: int | None
    # The serial numbers of the recalled packs here, as ``recalled`` in ``LotHere``.
    shelf: list[str]
    recalled_packs: int
    patients: list[Did]
    # This, ``returned`` and ``unnamed`` are as in ``LotHere``.
    possibly: list[Did] = []
    wards: list[str]
    product: Product | None = None
    tasks: list[RecallTask] = []

    returned: Omittable[list[Did]] = UNSET
    unnamed: Omittable[int] = UNSET
    reasons: Omittable[list[str]] = UNSET
    entered_as: Omittable[str] = UNSET
    """The first ``EnteredRecall`` of this lot, if the ledger has no recall of it. Each task names all of its own."""
    packs_level: Omittable[int] = UNSET
    """As in ``LotStatus``."""


class PacksOfLot(Struct, kw_only=True):
    """A number of packs of one lot."""

    gtin: str
    lot: str
    packs: int


class RecallPreview(Struct, kw_only=True):
    """How many ``packs`` a recall names. It always reaches the lots that are ``derived`` from a whole lot.

    If the packs are cases, their ``contents`` stay in use unless the recall is ``with_contents``.
    """

    packs: int
    contents: list[PacksOfLot]
    derived: list[PacksOfLot]


class LotMatch(Struct, kw_only=True):
    """How many dispensed packs of a lot a published recall names."""

    lot: str
    packs: int


class RecallMatches(Struct, kw_only=True):
    """Whom a published recall concerns here. It leaves out the ``other_products`` in its list, or with its lots."""

    recall: str
    gtin: str
    product: Product | None
    lots: list[LotMatch]
    packs: int
    patients: int
    wards: int
    other_products: list[str] = []
    # The same recall was in force before this request.
    was_entered: bool = False
    # It names every lot of the product. ``lots`` then has those that this hospital has recorded so far.
    all_lots: bool = False


class EnteredRecall(Struct, kw_only=True):
    """A published recall that was entered here. Unverified packs are in no stock, so its task is to check the shelf.

    Each lot that patients or wards have got is also a ``RecallNotice``.
    """

    recall: str
    gtin: str
    product: Product | None
    lots: list[str]
    level: int
    reasons: list[str]
    reference: str
    entered: Time
    entered_by: Did | None
    tasks: list[RecallTask]
    # It names every lot of the product, and ``lots`` is empty.
    all_lots: bool = False
    undone: Omittable[Time] = UNSET
    """When it was found to be a mistake. Its tasks are then the callbacks."""


class UnreportedPack(Struct, kw_only=True):
    """A pack that was dispensed, and that the ledger does not know of yet or has refused."""

    gtin: str
    serial: str | None
    lot: str | None = None
    given: Time
    # Why the ledger has refused it; null while it waits.
    refusal: str | None


class CounterNotices(Struct, kw_only=True):
    """What the pharmacy must attend to. If it is ``incomplete``, damage hides recalls or recipients."""

    connected: bool
    recalls: list[RecallNotice]
    unreported: list[UnreportedPack]
    entered: Omittable[list[EnteredRecall]] = UNSET
    incomplete: Omittable[bool] = UNSET
    undone: Omittable[list[EnteredRecall]] = UNSET
    """The recalls that were undone after patients had been called."""


class ImplantedDevice(Struct, kw_only=True):
    """An implanted device. Without a ``scanned`` serial number, it is ``possibly`` one of the recalled ones.

    It names no patient who has refused that. The manufacturer of an ``unverified`` one was no member.
    """

    patient: Did | None
    gtin: str
    lot: str
    serial: str | None
    scanned: bool = True
    recalled: bool
    possibly: bool = False
    level: int | None
    hospital: str
    implanted: Time
    unverified: Omittable[bool] = UNSET
    product: Omittable[Product] = UNSET


class PatientImplants(Struct, kw_only=True):
    """A patient's implants that one ``hospital`` knows of.

    Unless it ``may_record`` her name with them, a recall only counts them. No consent helps if that ``is_excluded``.
    They are ``withheld`` from a frozen chart, and from a delegate from whom anything is hidden.
    """

    hospital: str
    implants: list[ImplantedDevice]
    may_record: bool
    withheld: bool
    is_excluded: bool = False


ImplantStatus = Literal["implanted", "wrong-patient", "not-used", "removed", "returned"]


class ImplantEntry(Struct, kw_only=True):
    """An entry in a hospital's own list of implants. ``returned`` means returned or removed: nobody has said which.

    If it was ``moved_here`` from another patient, ``recorded_by`` has done that. The operator has no DID. A device that
    was not used ``is_out_of_stock`` if it was too late to tell the ledger.
    """

    entry: Hex
    status: ImplantStatus
    gtin: str
    lot: str
    serial: str | None
    product: Product | None
    recorded: Time
    recorded_by: Did | None
    moved_here: Time | None
    recalled: bool
    # As in ``ImplantedDevice``.
    possibly: bool
    level: int | None
    reasons: list[str]
    corrected: Time | None = None
    corrected_by: Did | None = None
    removed_on: str | None = None
    is_out_of_stock: bool = False


class ImplantEntries(Struct, kw_only=True):
    """The entries of a ``patient`` that the caller may see, the newest first. There may be others.

    Unless she ``is_named``, a recall only counts her implants, and new ones are stored without a ``patient``.
    """

    patient: Did | None
    is_named: bool
    entries: list[ImplantEntry]


class ImplantList(Struct, kw_only=True):
    """The implants that a member follows. Not ``complete``: a hospital did not name those that it knows by lot."""

    implants: list[ImplantedDevice]
    complete: Omittable[bool] = UNSET
