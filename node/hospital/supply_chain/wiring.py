"""Creates and connects the components of the supply chain."""

from collections.abc import Callable
from pathlib import Path

from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import collect_peer_handlers
from node.hospital.member.transaction_outbox import TransactionOutbox
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.supply_chain.arrivals import IncomingGoodsQueries
from node.hospital.supply_chain.deliveries import PartnerMessageWorker
from node.hospital.supply_chain.dispensing import DispensingService, PharmacistActionRecorder
from node.hospital.supply_chain.epcis.store import EventStore
from node.hospital.supply_chain.implant_corrections import ImplantCorrectionService
from node.hospital.supply_chain.implant_sharing import ImplantSharing
from node.hospital.supply_chain.implants import ImplantRegistry
from node.hospital.supply_chain.inventory import InventoryQueries, QuarantineQueries
from node.hospital.supply_chain.late_dispensings import LateDispensingWorker
from node.hospital.supply_chain.local_recalls import LocalRecallStore
from node.hospital.supply_chain.lost_arrivals import LostArrivalWorker
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.off_ledger import OffLedgerRecorder
from node.hospital.supply_chain.opened_packs import OpenedPackRecorder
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
from node.hospital.supply_chain.recall_finder import RecallFinder
from node.hospital.supply_chain.recall_notes import RecallNoteStore
from node.hospital.supply_chain.recall_plan import RecallPlanner
from node.hospital.supply_chain.recall_work import RecallNews, RecallTaskList
from node.hospital.supply_chain.recalls import RecallDispatcher, RecallReportWorker
from node.hospital.supply_chain.recipient_store import RecipientStore
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.regulator_trace import RegulatorTracer
from node.hospital.supply_chain.sales import SalesHistory
from node.hospital.supply_chain.sending import CommitWaiter, TransactionSubmitter
from node.hospital.supply_chain.serials import SerialListStore, SerialListSyncWorker
from node.hospital.supply_chain.stock import StockLocator
from node.hospital.supply_chain.stock_store.store import StockStore
from node.hospital.supply_chain.suspect_packs import SuspectReportStore, SuspectReportWorker
from node.hospital.supply_chain.tracing import PackTracer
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
        self.recipient_store = RecipientStore(data_keys)
        self.recipients = recipients = RecipientRegister(
            context, self.recipient_store, self.stock_store, self.serials, self.stock, MrnIndex(data_keys)
        )
        self.packaging = PackagingHierarchy(ledger, self.events, self.stock_store, self.stock, recipients)
        self.lot_stock = LotStockLocator(context, self.stock_store, self.serials, self.stock)
        finder = RecallFinder(ledger, recipients, LocalRecallStore(data_keys), self.stock, self.lot_stock)
        self.off_ledger = OffLedgerRecorder(context, self.stock, recipients, finder)
        self.local_recalls = LocalRecallService(context, self.stock_store, self.lot_stock, finder, recipients)
        self.on_recalls_changed: Callable[[], None] = lambda: None
        self.lists = SerialListSyncWorker(context, self.serials)
        self.outbox = TransactionOutbox(context, folder / "owed", lambda _: custodian.service_seed)
        submitter = TransactionSubmitter(context, self.stock_store, self.outbox)
        self.shipping = ShippingService(context, self.stock_store, self.serials, self.stock, self.lot_stock, submitter)
        self.dispensing = DispensingService(
            custodian.member, ledger, self.stock_store, self.stock, submitter, finder.local, recipients
        )
        self.commit_waiter = CommitWaiter(ledger, context.commits)
        self.containers = ContainerDispositionService(
            custodian.member, ledger, self.stock_store, self.stock, submitter, self.commit_waiter
        )
        self.contents = RepackingService(self.stock_store, self.stock, self.shipping, self.commit_waiter)
        self.partial_shipments = PartialShipmentService(
            context, self.stock_store, self.stock, self.shipping, submitter, self.commit_waiter
        )
        self.undo_service = PackOperationUndoService(ledger, self.stock_store, self.stock, submitter, recipients)
        self.lots = LotAmendmentService(ledger, self.stock, self.lot_stock, submitter, self.commit_waiter)
        self.handovers = PharmacistActionRecorder(
            context, self.stock_store, self.stock, self.dispensing, self.undo_service, self.commit_waiter, recipients
        )
        self.late_dispensings = LateDispensingWorker(
            context, self.stock, self.lot_stock, recipients, self.dispensing, self.handovers, self.commit_waiter
        )
        self.deliveries = PartnerMessageWorker(context, self.stock_store, self.stock, self.lists)
        self.reports = RecallReportWorker(context, self.stock_store, self.stock, self.deliveries, recipients)
        self.implants = ImplantRegistry(context, recipients, finder, self.stock_store.catalog)
        self.implant_corrections = ImplantCorrectionService(
            context,
            recipients,
            self.lot_stock,
            self.handovers,
            self.late_dispensings,
            self.undo_service,
            self.commit_waiter,
        )
        self.opened_packs = OpenedPackRecorder(recipients, self.stock, self.lot_stock, self.dispensing, self.off_ledger)
        self.implant_sharing = ImplantSharing(context, recipients, self.implants)
        self.lost_arrivals = LostArrivalWorker(
            context, self.stock_store, self.stock, recipients, self.deliveries, self.reports.rescan
        )
        self.suspect_reports = SuspectReportWorker(context, self.stock_store, SuspectReportStore(data_keys))
        self.sales = SalesHistory(context, self.stock_store, self.lot_stock)
        self.trace = PackTracer(context, self.stock_store, self.stock, self.sales, self.serials, finder.local)
        self.regulator_tracer = RegulatorTracer(context, self.stock_store, self.stock, self.trace)
        self.services = collect_peer_handlers(
            self.lists,
            submitter,
            self.deliveries,
            self.partial_shipments,
            self.implant_sharing,
            self.lost_arrivals,
            self.suspect_reports,
            self.regulator_tracer,
        )
        self.inventory = InventoryQueries(
            custodian.member,
            ledger,
            self.stock_store,
            self.serials,
            self.stock,
            self.reports,
            self.implants,
            recipients,
            finder,
        )
        self.arrivals = IncomingGoodsQueries(ledger, self.stock_store, self.serials, self.stock, finder.local)
        self.recall_work = RecallTaskList(context, self.stock_store, self.inventory, recipients, finder, self.implants)
        self.recall_notes = RecallNoteStore(data_keys)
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
        self.recalls = RecallDispatcher(context, self.stock_store, recipients, self.implants.on_recall)
        self.workers = (
            self.lists,
            self.deliveries,
            self.reports,
            self.recalls,
            self.packaging_recalls,
            self.handovers,
            self.late_dispensings,
            self.lost_arrivals,
            self.suspect_reports,
            self.outbox,
        )

    def recall_news(self) -> RecallNews:
        """Return what the patients must be told. Nothing is retracted while a recall in force may be missing."""
        overview = self.recall_work.overview()
        if not overview.is_complete:
            return RecallNews(overview.recalls, {}, set())
        return RecallNews(overview.recalls, self.local_recalls.patients_of_undone(), overview.misdirected)

    def close(self) -> None:
        """Close the files."""
        self.stock_store.close()
        self.serials.close()
        self.events.close()
