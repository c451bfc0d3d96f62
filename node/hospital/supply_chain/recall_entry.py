"""Lets a pharmacist enter a published recall, see whom it concerns, and undo it. All methods block on the disk."""

import logging
import re
from collections.abc import Iterable

import msgspec

from caretrace.answers.product import LotMatch, Product, RecallMatches
from caretrace.keys.did import encode_did
from caretrace.operations.product import RECALLED_LOTS_MAX, PublishedRecall
from caretrace.protocol import gs1
from caretrace.protocol.codec import tagged_digest
from caretrace.protocol.product import lot_id
from caretrace.protocol.product_state import LOTS
from caretrace.protocol.refusals import REFUSALS
from node.formats.lot_lists import (
    LotList,
    LotListError,
    is_placeholder,
    may_name_several,
    means_all_lots,
    read_lot_file,
    read_pasted_lots,
)
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.labels import normalise_lot, product_number
from node.hospital.supply_chain.local_recalls import Involvement, LocalRecall
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.recall_finder import RecallFinder
from node.hospital.supply_chain.recipient_store import GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.stock import SupplyChainError
from node.hospital.supply_chain.stock_store.store import StockStore

log = logging.getLogger("caretrace.trade")


class LocalRecallService:
    """Enters and undoes local recalls."""

    def __init__(
        self,
        context: MemberContext,
        stock_store: StockStore,
        lots: LotStockLocator,
        finder: RecallFinder,
        recipients: RecipientRegister,
    ) -> None:
        self._context = context
        self._stock_store = stock_store
        self._lots = lots
        self._finder = finder
        self._recalls = finder.local
        self._recipients = recipients

    def enter(self, notice: PublishedRecall, pharmacist: bytes) -> RecallMatches:
        """Return whom a recall concerns, and store it unless that is a dry run. A repeated one changes nothing.

        Raises:
            SupplyChainError: its lots cannot be read, or their manufacturer must recall them on the ledger.
            Gs1Error: a number is not valid.
        """
        gtin = product_number(notice.gtin)
        listed = _read_lots(notice, gtin, self._recipients.store.lots_of_product(gtin))
        lots = {normalise_lot(lot): lot for lot in listed.lots}
        for lot in (*listed.lots, *self._lots.lot_numbers(gtin)):
            if normalise_lot(lot) in lots and (entry := LOTS.get(self._context.state, lot_id(gtin, lot))):
                raise SupplyChainError("lots.on_ledger", f"the member {entry.member} has made lot {lot}", lot)
        serials = _read_serials(notice.serials)
        reference = " ".join(notice.reference.split())
        content = msgspec.json.encode((gtin, sorted(lots), serials, notice.level, notice.reason, reference))
        recall = LocalRecall(
            id=tagged_digest(b"CARETRACE/local-recall/1", content)[:5].hex(),
            gtin=gtin,
            lots=lots,
            all_lots=bool(notice.all_lots),
            serials=frozenset(serials),
            level=notice.level,
            reason=notice.reason,
            reference=reference,
            pharmacist=pharmacist,
            time_ms=self._context.wall_ms(),
        )
        matches = self._count(recall)
        # Each size of a pack has its own GTIN, and several may share a lot.
        named = {*map(normalise_lot, self._finder.lots_of(recall))}
        with_same_lot = (
            each.gtin for each in self._recipients.store.groups() if each.lot and normalise_lot(each.lot) in named
        )
        matches.other_products = sorted({*listed.other_products, *with_same_lot} - {gtin})
        if matches.product is None and (name := " ".join(notice.name.split())):
            matches.product = Product(gtin=gtin, name=name)
        matches.was_entered = any(each.id == recall.id for each in self._recalls.of_product(gtin))
        if not notice.dry_run:
            self._stock_store.catalog.change_products(put=filter(None, [matches.product]), remove=())
            self._recalls.enter(recall)
        return matches

    def undo(self, recall_id: str, pharmacist: bytes) -> RecallMatches:
        """End a recall that was entered by mistake. Return whom it has concerned.

        Raises:
            SupplyChainError: no recall has this id.
        """
        recalls, _ = self._recalls.all()
        recall = next((each for each in recalls if each.id == recall_id.strip().lower()), None)
        if recall is None:
            raise SupplyChainError("product.no_recall", "no recall with this id was entered here", "recall")
        if not recall.undone_ms:
            self._recalls.undo(recall, self._context.wall_ms())
            log.info("%s undid the recall %s", encode_did(pharmacist) if pharmacist else "the operator", recall.id)
        return self._count(recall)

    def patients_of_undone(self) -> dict[tuple[bytes, str], set[Involvement]]:
        """Return how the recalls in force name the items of undone ones, by patient and normalised lot."""
        recalls, _ = self._recalls.all()
        found = dict[tuple[bytes, str], set[Involvement]]()
        for recall in recalls:
            for lot in self._finder.lots_of(recall) if recall.undone_ms else ():
                for item in self._named_items(recall, lot):
                    if item.patient:
                        patient = self._recipients.current_chart(item.patient)
                        found.setdefault((patient, normalise_lot(lot)), set()).add(self._involvement(item, lot))
        return found

    def _involvement(self, item: GivenItem, lot: str) -> Involvement:
        spelling = item.lot if normalise_lot(item.lot) == normalise_lot(lot) else lot
        recall = self._finder.recall_of(item.gtin, spelling)
        return self._finder.involvement(recall, item) if recall else ""

    def _count(self, recall: LocalRecall) -> RecallMatches:
        lots = self._finder.lots_of(recall)
        by_lot = {lot: [each for each in self._named_items(recall, lot) if each.is_in_recalls] for lot in lots}
        packs = {item for items in by_lot.values() for item in items}
        return RecallMatches(
            recall=recall.id,
            gtin=recall.gtin,
            product=self._stock_store.catalog.product(recall.gtin),
            lots=[LotMatch(lot=lot, packs=len(items)) for lot, items in by_lot.items()],
            packs=len(packs),
            patients=len({self._recipients.current_chart(pack.patient) for pack in packs if pack.patient}),
            wards=len({pack.ward for pack in packs if pack.ward}),
            all_lots=recall.all_lots,
        )

    def _named_items(self, recall: LocalRecall, lot: str) -> list[GivenItem]:
        items = self._recipients.resolved(self._finder.candidates(recall.gtin, lot))
        return [each for each in items if recall.names(each.serial)]


def _read_serials(typed: list[str]) -> list[str]:
    """A serial number may contain a comma or a semicolon. So "7;8" names that pack, and also the packs 7 and 8."""
    if placeholder := next(filter(is_placeholder, typed), None):
        detail = f"{placeholder!r} is no serial number; for all packs of the lots, name none"
        raise SupplyChainError("request.invalid", detail, "serials")
    readings = (part.strip() for each in typed for part in (gs1.serial(each), *re.split(r"[,;]", each)))
    return sorted({each.upper() for each in readings if each})


def _read_lots(notice: PublishedRecall, gtin: str, known_lots: Iterable[str]) -> LotList:
    """A word such as ``NA`` or ``A17-A19`` is a lot if this hospital has packs with it."""
    known = {normalise_lot(lot) for lot in known_lots if not means_all_lots(lot)} - {""}
    try:
        pasted = read_pasted_lots(notice.pasted, gtin)
        saved = read_lot_file(notice.file, gtin)
        for lot in (*notice.lots, *pasted.lots, *saved.lots):
            if (is_placeholder(lot) or may_name_several(lot)) and normalise_lot(lot) not in known:
                raise LotListError("lots.not_a_lot", lot)
    except LotListError as error:
        detail = REFUSALS[error.code].words + f": {error.value!r}" * bool(error.value)
        raise SupplyChainError(error.code, detail, error.value) from None
    lots = [*dict.fromkeys((*map(gs1.lot, notice.lots), *pasted.lots, *saved.lots))]
    if notice.all_lots and lots:
        raise SupplyChainError("request.invalid", "a recall names all lots or some, and this one does both", "all_lots")
    if not (notice.all_lots or 0 < len(lots) <= RECALLED_LOTS_MAX):
        detail = f"a recall needs 1 to {RECALLED_LOTS_MAX} lots of {gtin}, and this one has {len(lots)}"
        raise SupplyChainError("lots.count", detail, "lots")
    return LotList(lots, pasted.other_products + saved.other_products)
