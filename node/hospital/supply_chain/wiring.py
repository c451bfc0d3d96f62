"""Creates and connects the components of the supply chain."""

from pathlib import Path

from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import handlers_of
from node.hospital.member.transaction_outbox import OwedCalls
from node.hospital.records.record_search import Listings
from node.hospital.supply_chain.arrivals import Arrivals
from node.hospital.supply_chain.deliveries import Deliveries
from node.hospital.supply_chain.dispensing import Counter, Handovers
from node.hospital.supply_chain.implants import Implants
from node.hospital.supply_chain.inventory import Inventory, Quarantines
from node.hospital.supply_chain.lot_stock import LotStock
from node.hospital.supply_chain.operations import Containers, Contents, Lots, Mistakes, PartialReceipts, Shipping
from node.hospital.supply_chain.recall_work import RecallWork
from node.hospital.supply_chain.recalls import RecallAnswers, RecallReports
from node.hospital.supply_chain.sending import Sending, Settlement
from node.hospital.supply_chain.serials import Lists, Serials
from node.hospital.supply_chain.stock import Stock, StockStore
from node.hospital.supply_chain.verification import Trace, Verification


class SupplyChain:
    """All supply chain components of a member. HTTP routes and EPCIS use them through this class."""

    def __init__(self, context: MemberContext, folder: Path) -> None:
        """Open the stock store and the lists of serial numbers in ``folder``."""
        custodian, ledger = context.custodian, context.ledger
        self.member = context.member
        self.serials = Serials(folder / "serials.db")
        self.book = StockStore(folder / "book.db", custodian)
        self.stock = Stock(ledger, self.book, self.serials)
        self.lot_stock = LotStock(context, self.book, self.serials, self.stock)
        self.lists = Lists(context, self.serials)
        self.owed = OwedCalls(context, folder / "owed", lambda _: custodian.service_seed)
        sending = Sending(context, self.book, self.owed)
        self.desk = Shipping(context, self.book, self.serials, self.stock, self.lot_stock, sending)
        self.counter = Counter(custodian.member, ledger, self.book, self.stock, sending)
        self.settlement = Settlement(ledger, context.commits)
        self.containers = Containers(custodian.member, ledger, self.book, self.stock, sending, self.settlement)
        self.contents = Contents(self.book, self.stock, self.desk, self.settlement)
        self.answers = PartialReceipts(context, self.book, self.stock, self.desk, sending, self.settlement)
        self.mistakes = Mistakes(ledger, self.book, self.stock, sending)
        self.lots = Lots(ledger, self.stock, sending)
        self.handovers = Handovers(context, self.book, self.stock, self.counter, self.mistakes, self.settlement)
        self.deliveries = Deliveries(context, self.book, self.stock, self.lists)
        self.reports = RecallReports(context, self.book, self.stock, self.deliveries)
        listings = Listings(context)
        self.implants = Implants(context, self.book, self.serials, self.lot_stock, self.counter, listings)
        self.services = handlers_of(self.lists, sending, self.deliveries, self.answers, self.implants)
        self.trace = Trace(ledger, self.book, self.stock)
        self.inventory = Inventory(
            custodian.member, ledger, self.book, self.serials, self.stock, self.reports, self.implants
        )
        self.arrivals = Arrivals(ledger, self.book, self.serials, self.stock)
        self.recall_work = RecallWork(ledger, self.book, self.stock, self.lot_stock, self.inventory)
        self.cases = Quarantines(ledger, self.serials)
        self.verification = Verification(
            ledger, self.book, self.serials, self.lists, self.stock, self.lot_stock, self.cases
        )
        self.recalls = RecallAnswers(context, self.book, self.implants.on_recall)
        self.followers = (self.lists, self.deliveries, self.reports, self.recalls, self.handovers, self.owed)

    def close(self) -> None:
        """Close the files."""
        self.book.close()
        self.serials.close()
