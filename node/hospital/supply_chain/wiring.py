"""Creates and connects the components of the supply chain."""

from collections.abc import Callable
from pathlib import Path

from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import collect_peer_handlers
from node.hospital.member.transaction_outbox import TransactionOutbox
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.records.search.listing_log import ChartListingLogger
from node.hospital.supply_chain.arrivals import IncomingGoodsQueries
from node.hospital.supply_chain.deliveries import PartnerMessageWorker
from node.hospital.supply_chain.dispensing import DispensingService, PharmacistActionRecorder
from node.hospital.supply_chain.epcis.store import EventStore
from node.hospital.supply_chain.implants import ImplantRegistry
from node.hospital.supply_chain.inventory import InventoryQueries, QuarantineQueries
from node.hospital.supply_chain.local_recalls import LocalRecallStore, UnverifiedRecallFinder
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.operations import (
    ContainerDispositionService,
    LotAmendmentService,
    PackOperationUndoService,
    PartialShipmentService,
    RepackingService,
    ShippingService,
)
from node.hospital.supply_chain.packaging import PackagingHierarchy
from node.hospital.supply_chain.packaging_recalls import PackagingRecallWorker
from node.hospital.supply_chain.recall_entry import LocalRecallService
from node.hospital.supply_chain.recall_plan import RecallPlanner
from node.hospital.supply_chain.recall_work import RecallNews, RecallTaskList
from node.hospital.supply_chain.recalls import RecallDispatcher, RecallReportWorker
from node.hospital.supply_chain.sales import SalesHistory
from node.hospital.supply_chain.sending import CommitWaiter, TransactionSubmitter
from node.hospital.supply_chain.serials import SerialListStore, SerialListSyncWorker
from node.hospital.supply_chain.stock import StockLocator
from node.hospital.supply_chain.stock_store.store import StockStore
from node.hospital.supply_chain.tracing import PackTracer
from node.hospital.supply_chain.unverified import UnverifiedDispensingService
from node.hospital.supply_chain.unverified_recalls import UnverifiedRecipients
from node.hospital.supply_chain.unverified_store import UnverifiedPackStore
from node.hospital.supply_chain.verification import PackVerifier
from node.hospital.vault.data_keys import DataKeyStore


class SupplyChainComponents:
    """All supply chain components of a member. HTTP routes and EPCIS use them through this class.

    Attributes:
        on_recalls_changed: call it when a recall may concern other patients, although no block says so.
    """

    def __init__(self, context: MemberContext, folder: Path, data_keys: DataKeyStore) -> None:
        """Open the stock store, the EPCIS events and the lists of serial numbers in ``folder``."""
        custodian = context.custodian
        ledger = context.ledger
        self.member = context.member
        self.serials = SerialListStore(folder / "serials.db")
        self.stock_store = StockStore(folder / "book.db", custodian)
        self.stock = StockLocator(ledger, self.stock_store, self.serials)
        self.events = EventStore(folder / "events.db")
        self.packaging = PackagingHierarchy(ledger, self.events, self.stock_store, self.stock)
        self.lot_stock = LotStockLocator(context, self.stock_store, self.serials, self.stock)
        self.unverified_packs = UnverifiedPackStore(data_keys)
        finder = UnverifiedRecallFinder(
            ledger, self.unverified_packs, LocalRecallStore(data_keys), self.stock, self.lot_stock, MrnIndex(data_keys)
        )
        self.unverified = UnverifiedDispensingService(context, self.stock, finder)
        self.local_recalls = LocalRecallService(context, self.stock_store, self.lot_stock, finder)
        self.on_recalls_changed: Callable[[], None] = lambda: None
        self.lists = SerialListSyncWorker(context, self.serials)
        self.outbox = TransactionOutbox(context, folder / "owed", lambda _: custodian.service_seed)
        submitter = TransactionSubmitter(context, self.stock_store, self.outbox)
        self.shipping = ShippingService(context, self.stock_store, self.serials, self.stock, self.lot_stock, submitter)
        self.dispensing = DispensingService(
            custodian.member, ledger, self.stock_store, self.stock, submitter, finder.local
        )
        self.commit_waiter = CommitWaiter(ledger, context.commits)
        self.containers = ContainerDispositionService(
            custodian.member, ledger, self.stock_store, self.stock, submitter, self.commit_waiter
        )
        self.contents = RepackingService(self.stock_store, self.stock, self.shipping, self.commit_waiter)
        self.partial_shipments = PartialShipmentService(
            context, self.stock_store, self.stock, self.shipping, submitter, self.commit_waiter
        )
        self.undo_service = PackOperationUndoService(ledger, self.stock_store, self.stock, submitter)
        self.lots = LotAmendmentService(ledger, self.stock, self.lot_stock, submitter, self.commit_waiter)
        self.handovers = PharmacistActionRecorder(
            context, self.stock_store, self.stock, self.dispensing, self.undo_service, self.commit_waiter
        )
        self.deliveries = PartnerMessageWorker(context, self.stock_store, self.stock, self.lists)
        self.reports = RecallReportWorker(context, self.stock_store, self.stock, self.deliveries)
        listings = ChartListingLogger(context)
        self.implants = ImplantRegistry(
            context, self.stock_store, self.serials, self.lot_stock, self.dispensing, listings, finder
        )
        self.services = collect_peer_handlers(
            self.lists, submitter, self.deliveries, self.partial_shipments, self.implants
        )
        self.sales = SalesHistory(context, self.stock_store, self.lot_stock)
        self.trace = PackTracer(ledger, self.stock_store, self.stock, self.sales)
        self.inventory = InventoryQueries(
            custodian.member,
            ledger,
            self.stock_store,
            self.serials,
            self.stock,
            self.reports,
            self.implants,
            finder.local,
        )
        self.arrivals = IncomingGoodsQueries(ledger, self.stock_store, self.serials, self.stock, finder.local)
        self.unverified_recipients = UnverifiedRecipients(context.member, finder, self.implants)
        self.recall_work = RecallTaskList(
            ledger, self.stock_store, self.stock, self.lot_stock, self.inventory, self.unverified_recipients
        )
        self.quarantines = QuarantineQueries(ledger, self.serials)
        self.verification = PackVerifier(
            ledger,
            self.stock_store,
            self.serials,
            self.lists,
            self.stock,
            self.lot_stock,
            self.quarantines,
            finder.local,
            self.packaging,
        )
        self.recall_planner = RecallPlanner(context, self.serials, self.stock, self.lot_stock, self.packaging)
        self.packaging_recalls = PackagingRecallWorker(
            context, self.serials, self.stock, self.lot_stock, self.packaging, self.dispensing
        )
        self.recalls = RecallDispatcher(context, self.stock_store, self.implants.on_recall)
        self.workers = (
            self.lists,
            self.deliveries,
            self.reports,
            self.recalls,
            self.packaging_recalls,
            self.handovers,
            self.outbox,
        )

    def recall_news(self) -> RecallNews:
        """Return what the patients must be told. Nothing is retracted while a recall in force may be missing."""
        overview = self.recall_work.overview()
        return RecallNews(overview.recalls, self.local_recalls.patients_of_undone() if overview.is_complete else set())

    def close(self) -> None:
        """Close the files."""
        self.stock_store.close()
        self.serials.close()
        self.events.close()
