"""What a member knows about its goods, and the ledger must not know."""

from collections.abc import Sequence
from pathlib import Path

from node.hospital.member.custodian import Custodian
from node.hospital.supply_chain.stock_store.catalog import ProductCatalog
from node.hospital.supply_chain.stock_store.dispensings import DispensingStore
from node.hospital.supply_chain.stock_store.file import StockFile
from node.hospital.supply_chain.stock_store.holdings import HoldingStore
from node.hospital.supply_chain.stock_store.keys import HolderKeyStore
from node.hospital.supply_chain.stock_store.old_recipients import OldRecipientTables
from node.hospital.supply_chain.stock_store.outbox import PartnerOutbox
from node.hospital.supply_chain.stock_store.recalls import RecallStore
from node.hospital.supply_chain.stock_store.shipments import ShipmentStore


class StockStore:
    """The SQLite file ``book.db``. It has one store for each subject.

    Only the ledger decides whether a holding exists and who has it. So the node records the result of a transaction
    here before it sends the transaction, and a crash loses nothing.

    Lists with ``among`` look up only those series or lots. None means all.
    """

    def __init__(self, path: Path, custodian: Custodian) -> None:
        """Open the stock store of a member, or create it."""
        self._file = file = StockFile(path)
        self.keys = HolderKeyStore(file, custodian)
        self.holdings = HoldingStore(file)
        self.shipments = ShipmentStore(file)
        self.dispensings = DispensingStore(file)
        self.old_recipients = OldRecipientTables(file, self.dispensings)
        self.catalog = ProductCatalog(file)
        self.recalls = RecallStore(file)
        self.outbox = PartnerOutbox(file)

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def adopt(self, path: Path) -> None:
        """Add the rows of a predecessor's stock store."""
        self._file.adopt(path)
        self.old_recipients.may_have_rows = True

    def series(self, among: Sequence[bytes] | None) -> list[bytes]:
        """Return the series of which this member has or has decommissioned packs."""
        return self._file.series_in(("places", "endings"), among)
