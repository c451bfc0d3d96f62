"""Creates and connects the components of the supply chain."""

from pathlib import Path

from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import collect_peer_handlers
from node.hospital.member.transaction_outbox import TransactionOutbox
from node.hospital.records.record_search import ListingLogger
from node.hospital.supply_chain.arrivals import IncomingGoods
from node.hospital.supply_chain.deliveries import PartnerMessageWorker
from node.hospital.supply_chain.dispensing import DispensingService, PharmacistActionRecorder
from node.hospital.supply_chain.implants import ImplantRegistry
from node.hospital.supply_chain.inventory import Inventory, QuarantineQueries
from node.hospital.supply_chain.lot_stock import LotStock
from node.hospital.supply_chain.operations import (
    ContainerService,
    LotService,
    PartialShipmentService,
    RepackingService,
    ShippingService,
    UndoService,
)
from node.hospital.supply_chain.recall_work import RecallTaskList
from node.hospital.supply_chain.recalls import RecallDispatcher, RecallReportWorker
from node.hospital.supply_chain.sending import CommitWaiter, TransactionSubmitter
from node.hospital.supply_chain.serials import SerialListStore, SerialListWorker
from node.hospital.supply_chain.stock import StockLocator, StockStore
from node.hospital.supply_chain.verification import PackTracer, PackVerifier


class SupplyChain:
    """All supply chain components of a member. HTTP routes and EPCIS use them through this class."""

    def __init__(self, context: MemberContext, folder: Path) -> None:
        """Open the stock store and the lists of serial numbers in ``folder``."""
        custodian, ledger = context.custodian, context.ledger
        self.member = context.member
        self.serials = SerialListStore(folder / "serials.db")
        self.book = StockStore(folder / "book.db", custodian)
        self.stock = StockLocator(ledger, self.book, self.serials)
        self.lot_stock = LotStock(context, self.book, self.serials, self.stock)
        self.lists = SerialListWorker(context, self.serials)
        self.owed = TransactionOutbox(context, folder / "owed", lambda _: custodian.service_seed)
        sending = TransactionSubmitter(context, self.book, self.owed)
        self.desk = ShippingService(context, self.book, self.serials, self.stock, self.lot_stock, sending)
        self.counter = DispensingService(custodian.member, ledger, self.book, self.stock, sending)
        self.settlement = CommitWaiter(ledger, context.commits)
        self.containers = ContainerService(custodian.member, ledger, self.book, self.stock, sending, self.settlement)
        self.contents = RepackingService(self.book, self.stock, self.desk, self.settlement)
        self.answers = PartialShipmentService(context, self.book, self.stock, self.desk, sending, self.settlement)
        self.mistakes = UndoService(ledger, self.book, self.stock, sending)
        self.lots = LotService(ledger, self.stock, sending)
        self.handovers = PharmacistActionRecorder(
            context, self.book, self.stock, self.counter, self.mistakes, self.settlement
        )
        self.deliveries = PartnerMessageWorker(context, self.book, self.stock, self.lists)
        self.reports = RecallReportWorker(context, self.book, self.stock, self.deliveries)
        listings = ListingLogger(context)
        self.implants = ImplantRegistry(context, self.book, self.serials, self.lot_stock, self.counter, listings)
        self.services = collect_peer_handlers(self.lists, sending, self.deliveries, self.answers, self.implants)
        self.trace = PackTracer(ledger, self.book, self.stock)
        self.inventory = Inventory(
            custodian.member, ledger, self.book, self.serials, self.stock, self.reports, self.implants
        )
        self.arrivals = IncomingGoods(ledger, self.book, self.serials, self.stock)
        self.recall_work = RecallTaskList(ledger, self.book, self.stock, self.lot_stock, self.inventory)
        self.cases = QuarantineQueries(ledger, self.serials)
        self.verification = PackVerifier(
            ledger, self.book, self.serials, self.lists, self.stock, self.lot_stock, self.cases
        )
        self.recalls = RecallDispatcher(context, self.book, self.implants.on_recall)
        self.followers = (self.lists, self.deliveries, self.reports, self.recalls, self.handovers, self.owed)

    def close(self) -> None:
        """Close the files."""
        self.book.close()
        self.serials.close()
