"""Supply chain operations ("acts") for ``Client.goods.carry_out``. They take DIDs and whole ids."""

from typing import Annotated

import msgspec

from caretrace.operations.operation import Endpoint
from caretrace.protocol.product import SERIES_UNITS_MAX, Ending, Finding, Level, Reason, RecallReason

PACKS_MAX = 50_000

_Text = Annotated[str, msgspec.Meta(max_length=128)]


class Form(msgspec.Struct, forbid_unknown_fields=True, frozen=True, kw_only=True, omit_defaults=True):
    """The base of all supply chain requests."""


class NumberedPacks(Form, frozen=True, kw_only=True):
    """Packs of one product, by serial number. With ``lot``, packs of another lot are refused."""

    gtin: _Text
    serials: Annotated[list[_Text], msgspec.Meta(max_length=PACKS_MAX)] = []
    lot: _Text | None = None


class Packs(NumberedPacks, frozen=True, kw_only=True):
    """Packs by serial number, or a ``quantity`` of packs of a lot that has no serial numbers."""

    quantity: Annotated[int, msgspec.Meta(ge=1, le=SERIES_UNITS_MAX)] | None = None


class Goods(Form, frozen=True, kw_only=True):
    """Packs, and containers by their labels."""

    packs: Annotated[list[Packs], msgspec.Meta(max_length=256)] = []
    containers: Annotated[list[_Text], msgspec.Meta(max_length=64)] = []


class Commission(Packs, frozen=True, kw_only=True):
    """New packs, in the order in which they will be packed; ``expiry_s`` is the last second of their use."""

    expiry_s: int


class Packing(Goods, frozen=True, kw_only=True):
    """The goods for a container, and its label.

    If there is a closed container with this label, they are added to it.
    """

    sscc: _Text


class Unpack(Goods, frozen=True, kw_only=True):
    """A container to open. If goods are named, take out only these, and keep the rest closed."""

    sscc: _Text


class Ship(Goods, frozen=True, kw_only=True):
    """Goods to ship to a member. ``until_s`` is the last second in which it can accept them."""

    to: _Text
    until_s: int
    documents: Annotated[list[_Text], msgspec.Meta(max_length=16)] = []
    price: _Text = ""


class Receive(Goods, frozen=True, kw_only=True):
    """A shipment to accept or to send back. If goods are named, only these have arrived."""

    shipment: _Text
    accept: bool = True


class Cancel(Goods, frozen=True, kw_only=True):
    """A shipment that never left. If goods are named, only these did not leave."""

    shipment: _Text


class Loss(Form, frozen=True, kw_only=True):
    """A shipment that was lost or stolen on its way."""

    shipment: _Text


class Single(Form, frozen=True, kw_only=True):
    """One pack. If its lot has no serial numbers, the lot is enough.

    With ``lot`` or ``expiry`` (``YYMMDD``, as in its barcode), it is refused if the ledger has other values.
    """

    gtin: _Text
    serial: _Text | None = None
    lot: _Text | None = None
    expiry: _Text | None = None


class Dispense(Single, frozen=True, kw_only=True):
    """A pack to dispense, and the patient's DID.

    With ``unverified``, a pack whose manufacturer is no member is recorded at the node, off the ledger.
    ``past`` says that the patient already has it, so that no verdict refuses it. ``from_ward`` names the ward that
    had a pack without a serial number. ``instead_of`` is the DID of a patient who was recorded for it by mistake.
    With ``part``, the patient gets some of its contents, and the pack stays where it is.
    """

    patient: _Text
    part: bool = False
    unverified: bool = False
    past: bool = False
    from_ward: _Text | None = None
    instead_of: _Text | None = None


class Issue(Packs, frozen=True, kw_only=True):
    """Packs for a ward. ``unverified`` is as for ``Dispense``, and ``expiry`` as for a single pack."""

    ward: Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
    expiry: _Text | None = None
    unverified: bool = False


class Implant(Single, frozen=True, kw_only=True):
    """An implanted device, and the patient's DID. With ``serial_unknown``, only its lot is stored, off the ledger.

    The other fields are as for ``Dispense``.
    """

    patient: _Text
    serial_unknown: bool = False
    unverified: bool = False
    past: bool = False
    from_ward: _Text | None = None
    instead_of: _Text | None = None


class TakeBack(Single, frozen=True, kw_only=True):
    """A pack that was dispensed here and was brought back.

    Without a serial number, also the ``patient`` or the ``ward`` that had it, and perhaps a ``quantity``.
    """

    patient: _Text | None = None
    ward: _Text | None = None
    quantity: Annotated[int, msgspec.Meta(ge=1, le=500)] = 1


class Undo(Packs, frozen=True, kw_only=True):
    """Packs that were dispensed or decommissioned here by mistake, and never left.

    A quantity means the last ones that a ``patient`` or a ``ward`` got, or else the last decommissioned ones.
    With ``part``, it is the last part of one pack that the ``patient`` got. For an implant, this means "not used".
    """

    part: bool = False
    patient: _Text | None = None
    ward: _Text | None = None


class Uncommission(Single, frozen=True, kw_only=True):
    """One of the packs of a mistaken commission."""


class CorrectLot(Single, frozen=True, kw_only=True):
    """One of the packs that were commissioned with a wrong lot number or expiry, and the right ones."""

    new_lot: _Text | None = None
    new_expiry_s: Annotated[int, msgspec.Meta(ge=0, lt=1 << 40)] | None = None


class Lot(Form, frozen=True, kw_only=True):
    """A lot of a product."""

    gtin: _Text
    lot: _Text


class Derive(Lot, frozen=True, kw_only=True):
    """A lot, and the lots that it was made from."""

    sources: Annotated[list[Lot], msgspec.Meta(min_length=1, max_length=64)]


class Scan(Single, frozen=True, kw_only=True):
    """A pack that somebody has in hand here."""


class Decommission(Packs, frozen=True, kw_only=True):
    """Packs that will never be used."""

    ending: Ending


class Quarantine(Packs, frozen=True, kw_only=True):
    """Packs to put into quarantine."""

    reason: Reason


class Resolve(Form, frozen=True, kw_only=True):
    """The decision about packs in quarantine."""

    quarantine: _Text
    finding: Finding


class Recall(Form, frozen=True, kw_only=True):
    """A lot to recall, or some packs of it. ``with_contents`` also recalls what is packed in them."""

    gtin: _Text
    lot: _Text
    level: Level
    serials: Annotated[list[_Text], msgspec.Meta(max_length=PACKS_MAX)] = []

    reason: RecallReason | None = None
    with_contents: bool = False


# By the name of the act in the path of ``ACT``.
FORMS: dict[str, type[Form]] = {
    "commission": Commission,
    "pack": Packing,
    "unpack": Unpack,
    "ship": Ship,
    "receive": Receive,
    "cancel": Cancel,
    "dispense": Dispense,
    "issue": Issue,
    "implant": Implant,
    "take-back": TakeBack,
    "undo": Undo,
    "uncommission": Uncommission,
    "scan": Scan,
    "decommission": Decommission,
    "quarantine": Quarantine,
    "resolve": Resolve,
    "recall": Recall,
    "lost": Loss,
    "correct-lot": CorrectLot,
    "derive": Derive,
}
ACT = Endpoint("POST /v1/products/acts/{act}")
