"""The terms of a shipment, and the message that tells them to its receiver.

The ledger has a commitment to the terms, and only the sender and the receiver can open it. The commitment covers the
parties and the price separately, so that the parties can be shown without the price. The names of the parties travel
on with the goods, because DSCSA and GDP require this history. The price stays between the two.
"""

from typing import Annotated

import msgspec
from nacl.utils import random

from caretrace.protocol.codec import Bytes16, Bytes32, Form, MemberName, Uint, Value, encode, tagged_digest

SALT_BYTES = 16
LABELS_MAX = 2048
LINEAGE_MAX = 256
DELIVERY_BYTES_MAX = 1 << 20

_Text = Annotated[str, msgspec.Meta(max_length=128)]


class ShipmentParties(Value, frozen=True):
    """Sender, receiver and time (seconds since 1970) of a shipment, and its order, invoice or despatch numbers."""

    sender: MemberName
    receiver: MemberName
    time_s: Uint
    documents: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=16)]
    salt: Bytes16

    def digest(self) -> bytes:
        """Return the salted commitment to these fields."""
        return tagged_digest(b"CARETRACE/parties/1", encode(self))


class ShipmentPrice(Value, frozen=True):
    """The agreed price as text; empty if none was given."""

    price: _Text
    salt: Bytes16

    def digest(self) -> bytes:
        """Return the salted commitment to the price."""
        return tagged_digest(b"CARETRACE/price/1", encode(self))


class ShipmentTerms(Value, frozen=True):
    """The opening of a shipment's commitment. For earlier shipments of the goods, it has only the price's digest."""

    parties: ShipmentParties
    price: ShipmentPrice | Bytes32

    def commitment(self) -> bytes:
        """Return the commitment that is on the ledger."""
        price = self.price.digest() if isinstance(self.price, ShipmentPrice) else self.price
        return tagged_digest(b"CARETRACE/terms/1", self.parties.digest(), price)

    def without_price(self) -> ShipmentTerms:
        """Return the terms that later receivers of the goods may see."""
        return ShipmentTerms(self.parties, self.price.digest()) if isinstance(self.price, ShipmentPrice) else self


class EarlierShipment(Value, frozen=True):
    """An earlier shipment of the same goods, with its terms."""

    shipment: Bytes32
    terms: ShipmentTerms


class ContainerLabel(Value, frozen=True):
    """The SSCC of a container."""

    holding: Bytes32
    sscc: Annotated[str, msgspec.Meta(pattern=r"\A[0-9]{18}\Z")]


class ShipmentNotice(Value, frozen=True):
    """The message from the sender's node to the receiver's about a shipment on the ledger."""

    shipment: Bytes32
    terms: ShipmentTerms
    labels: Annotated[tuple[ContainerLabel, ...], msgspec.Meta(max_length=LABELS_MAX)]
    lineage: Annotated[tuple[EarlierShipment, ...], msgspec.Meta(max_length=LINEAGE_MAX)]


TERMS: Form[ShipmentTerms] = Form(ShipmentTerms, 16 * 1024)
DELIVERY: Form[ShipmentNotice] = Form(ShipmentNotice, DELIVERY_BYTES_MAX)


def new_shipment_terms(
    sender: str, receiver: str, time_s: int, documents: tuple[str, ...], price: str
) -> ShipmentTerms:
    """Create terms with random salts, so that nobody can guess them from the commitment."""
    parties = ShipmentParties(sender, receiver, time_s, documents, random(SALT_BYTES))
    return ShipmentTerms(parties, ShipmentPrice(price, random(SALT_BYTES)))
