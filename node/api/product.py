"""The routes about medicines and devices. They read requests and write answers; ``node.supply_chain`` does the work.

``Products`` has this member's acts, verification, history and stock. ``PharmacyCounter`` serves the page for
pharmacists. Both scan and judge packs, with the two sections at the end. ``Implants`` follows devices after they were
implanted, so that recalls reach them. ``product_acts`` has the forms of the acts.
"""

from collections.abc import AsyncIterator, Awaitable
from functools import partial, reduce
from itertools import takewhile
from operator import or_
from typing import Annotated, TypeVar
from urllib.parse import unquote

import msgspec
import trio
from fastapi import Path, Query, Request
from msgspec import UNSET
from starlette.datastructures import QueryParams

from caretrace.answers.fields import Omittable
from caretrace.answers.product import (
    NAME_CHARS_MAX,
    Barcode,
    Catalog,
    CatalogChanges,
    CounterNotices,
    CounterVerdict,
    Gs1Responder,
    Gs1Verification,
    ImplantedDevice,
    ImplantList,
    LotStatus,
    LotVerdict,
    PackHistory,
    PackStep,
    PackVerdict,
    Product,
    ProductRights,
    QuarantinedPacks,
    QuarantineList,
    RecallNotice,
    Shipments,
    StockList,
    SubmittedAct,
    SubmittedActs,
    UnreportedPack,
)
from caretrace.keys.did import encode_did
from caretrace.protocol import gs1
from caretrace.protocol.barcodes import (
    CARRIER_LENGTH_MAX,
    Elements,
    Fault,
    Guess,
    exact_readings,
    foreign,
    guesses,
    has_one_case,
    read_carrier,
)
from caretrace.protocol.ids import IdKind
from caretrace.protocol.product import Run, lot_id
from caretrace.protocol.product_state import LOTS, SERIES
from node.api import rights
from node.api.people import links_of
from node.api.product_acts import FORMS
from node.api.replies import ProblemError, decode_json, hint_of, not_found, person, typed, words_of
from node.api.routes import (
    JSON,
    OWN_FILES,
    Reveals,
    route,
)
from node.api.services import Services
from node.contracts.entries import Patient
from node.contracts.product import UNDO_DAYS
from node.contracts.signers import load_speaker
from node.supply_chain.parts import SupplyChain
from node.supply_chain.stock import Handover, Pack, TradeError
from node.supply_chain.verification import Answer, Facts, Reading, answer_to, is_made_here, may_give_unchecked
from node.views.product import show_lot, show_rights
from node.views.rendering import show_id, show_time_ms, show_time_s
from storage.ledger import Ledger

T = TypeVar("T")


# --- Acts, verification, history and stock ----------------------------------------------------------------------------

ACT_BYTES_MAX = 4 << 20
CATALOG_BYTES_MAX = 32 << 20
ACTS = "/v1/products/acts"
READ_AGAIN = "read the number again, digit by digit"
_STATUSES = {
    400: {"request.invalid"},
    403: {"product.no_consent"},
    404: {"member.unknown", "product.no_lot", "product.no_series", "product.not_receiver"},
    503: {"product.lists_missing", "receiver.unreachable"},
}

InPath = Annotated[str, Path(max_length=64)]
InQuery = Annotated[str, Query(max_length=64)]
Scanned = Annotated[str, Query(max_length=CARRIER_LENGTH_MAX)]


async def _trying(work: Awaitable[T]) -> T:
    """Wait for a product act, and turn this node's own refusals into HTTP errors."""
    try:
        return await work
    except gs1.Gs1Error as error:
        raise ProblemError(400, error.code, str(error), field=error.field, hint=READ_AGAIN) from None
    except TradeError as error:
        status = next((status for status, codes in _STATUSES.items() if error.code in codes), 409)
        raise ProblemError(status, error.code, str(error), field=error.field, hint=hint_of(error.code)) from None


_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=NAME_CHARS_MAX)]


class ProductRow(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """A product's name and strength."""

    gtin: str
    name: _Name
    strength: _Name | None = None


class ProductTable(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """Names of products. With ``replace``, all others are removed. With ``dry_run``, the changes are only counted."""

    products: list[ProductRow]
    replace: bool = False
    dry_run: bool = False


class Products:
    """The routes about products."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._ledger = services.ledger
        self._trade = services.trade
        self._member = services.custodian.member
        self._gln = services.gln
        self._wall_ms = services.wall_ms
        self._barcodes = _Barcodes(services.ledger, services.trade)
        self._verdicts = _Verdicts(services)

    @route(
        "POST /v1/products/acts/{act}",
        reveals=Reveals.GOODS,
        body=JSON.of(reduce(or_, FORMS.values())).up_to(ACT_BYTES_MAX),
        status=202,
    )
    async def act(self, request: Request, act: InPath) -> SubmittedActs:
        """Carry out a product act in this member's name. The answer has the submitted calls."""
        form = FORMS.get(act)
        if form is None:
            raise ProblemError(404, "http.no_such_path", f"one of {', '.join(FORMS)}", field="act")
        wish = decode_json(await request.body(), form)
        done = await _trying(wish.act(self._trade))
        calls = [
            SubmittedAct(
                transaction=each.transaction.hex(),
                holding=show_id("holding", each.holding),
                quarantine=show_id("quarantine", each.quarantine),
            )
            for each in done
        ]
        return SubmittedActs(calls=calls)

    @route("GET /verify/gtin/{gtin}/lot/{lot:path}/ser/{serial:path}", reveals=Reveals.GOODS, people=rights.anyone)
    async def verify(
        self, request: Request, gtin: InPath, lot: InPath, serial: InPath, proof: bool = True
    ) -> PackVerdict:
        """Whether a pack is genuine. ``exp`` (YYMMDD) also compares its expiry, and ``history=true`` adds its history.

        ``in_hand=false`` asks only about the number, wherever the pack is.
        The answer also has the fields of GS1's Lightweight Messaging Standard: ``data``, ``responderGLN``,
        ``corrUUID``.
        """
        steps = request.scope["raw_path"].decode("latin-1").split("/")
        if len(steps) == len(("", "verify", "gtin", gtin, "lot", lot, "ser", serial)):
            # Lot and serial number may contain "/ser/". Only the raw path shows where the lot ends.
            lot, serial = unquote(steps[5]), unquote(steps[7])
        return await self._verify(self._pack(gtin, serial, lot), request, proof=proof)

    @route("GET /verify/gtin/{gtin}/ser/{serial:path}", reveals=Reveals.GOODS, people=rights.anyone)
    async def verify_without_lot(
        self, request: Request, gtin: InPath, serial: InPath, proof: bool = True
    ) -> PackVerdict:
        """The same for a pack whose lot is unknown."""
        return await self._verify(self._pack(gtin, serial, None), request, proof=proof)

    async def _verify(self, pack: Pack, request: Request, *, proof: bool) -> PackVerdict:
        asked = request.query_params
        pack = pack._replace(expiry=asked.get("exp"))
        is_guessed = asked.get("guessed") == "true"
        facts = await _trying(self._verdicts.facts(pack, is_guessed=is_guessed, in_hand=self._is_in_hand(request)))
        answer = answer_to(facts)
        if "corrUUID" in asked:
            _refuse_message(answer)
        shown = _with_answer(await _trying(self._trade.verification.judge(pack, with_proof=proof)), answer)
        unit = next(iter(self._trade.serials.find(pack.gtin, pack.serial)), None)
        # Only the member that has the pack gets its holder and history. For other packs, neither the ledger nor this
        # node knows them. Attack: a patient or a competitor's staff asks every node, to learn who trades with whom.
        if _is_insider(request) and unit is not None and self._trade.stock.find(unit) is not None:
            shown.holder = self._member
            if asked.get("history") == "true":
                shown.history = await trio.to_thread.run_sync(self._trade.trace.of, unit)
        shown.height, shown.data = self._ledger.head.header.height, _gs1_data(answer)
        shown.verification_timestamp = show_time_ms(self._wall_ms())
        self._add_responder(shown, asked)
        return shown

    @route("GET /v1/products/lot-verdict", reveals=Reveals.GOODS, people=rights.anyone)
    async def verify_lot(
        self, request: Request, gtin: InQuery, lot: InQuery, exp: InQuery | None = None, guessed: bool = False
    ) -> LotVerdict:
        """Whether packs of a lot may be used, for a code without a serial number. No single pack is checked.

        ``exp`` and ``in_hand`` work as for a pack. ``proof`` is the receipt of the lot's entry in the state.
        """
        pack = self._pack(gtin, "0", lot)
        assert pack.lot is not None, "it was asked for"
        asked = self._verdicts.question(is_guessed=guessed, in_hand=self._is_in_hand(request))
        answer = answer_to(await _trying(self._trade.verification.lot_facts(pack.gtin, pack.lot, exp, asked)))
        shown = show_lot(self._ledger.state, lot_id(pack.gtin, pack.lot))
        return LotVerdict(
            gtin=pack.gtin,
            lot=pack.lot,
            expiry=shown.expiry if shown else None,
            maker=shown.maker if shown else None,
            verdict="genuine" if answer.colour == "green" else answer.code,
            answer=answer.code,
            proof=self._trade.verification.lot_proof(pack.gtin, pack.lot).hex(),
        )

    def _is_in_hand(self, request: Request) -> bool:
        """Tell whether the pack is at this member. Patients, others' staff and GS1's messages ask about a number."""
        if not _is_insider(request):
            return False
        asked = request.query_params
        return "corrUUID" not in asked and asked.get("in_hand", "").lower() not in ("false", "0")

    def _add_responder(self, shown: Gs1Responder, asked: QueryParams) -> None:
        shown.responder_gln, shown.corr_uuid = self._gln or UNSET, asked.get("corrUUID", "")[:64] or UNSET

    @route("GET /checkConnectivity", reveals=Reveals.GOODS, people=rights.anyone)
    async def check_connectivity(self, request: Request, gtin: InQuery) -> Gs1Responder:
        """Whether packs of this product can be verified here (GS1 Lightweight Messaging Standard)."""
        if not is_made_here(self._ledger.state, self._pack(gtin, "0", None).gtin):
            raise not_found("maker of this product", "product.not_maker")
        shown = Gs1Responder()
        self._add_responder(shown, request.query_params)
        return shown

    @route("GET /v1/products/barcode", reveals=Reveals.GOODS, people=rights.anyone)
    async def barcode(self, text: Scanned) -> Barcode:
        """The content of a pack's barcode.

        ``text`` is the scanner's output, or the text that is printed beside the code.

        If the scanner has changed it, the ledger helps to read it, and ``fault`` names the wrong scanner setting.
        """
        elements, fault = await _trying(self._barcodes.read(text))
        shown = Barcode(
            gtin=elements.get("01"), serial=elements.get("21"), lot=elements.get("10"), expiry=elements.get("17")
        )
        if fault is not None:
            shown.fault, shown.detail, shown.hint = fault, words_of(fault), hint_of(fault)
        return shown

    def _pack(self, gtin: str, serial: str, lot: str | None) -> Pack:
        try:
            return Pack(gs1.gtin(gtin), gs1.serial(serial), None if lot is None else gs1.lot(lot))
        except gs1.Gs1Error as error:
            raise ProblemError(400, error.code, str(error), field=error.field, hint=READ_AGAIN) from None

    @route("GET /v1/products/trace", reveals=Reveals.GOODS)
    async def trace(self, gtin: InQuery, serial: InQuery) -> PackHistory:
        """The history of a pack that this member holds or has dispensed, oldest first."""

        async def found() -> list[PackStep]:
            unit = self._trade.stock.unit(self._pack(gtin, serial, None))
            return await trio.to_thread.run_sync(self._trade.trace.of, unit)

        return PackHistory(gtin=gtin, serial=serial, history=await _trying(found()))

    @route("GET /v1/products/stock", reveals=Reveals.GOODS)
    async def stock(self) -> StockList:
        """The packs that this member holds, by lot, and its closed containers."""
        return await trio.to_thread.run_sync(self._trade.inventory.held)

    @route("GET /v1/products/catalog", reveals=Reveals.GOODS)
    async def catalog(self) -> Catalog:
        """The names and strengths that this member has given to products."""
        return Catalog(products=await trio.to_thread.run_sync(self._trade.book.products))

    @route("POST /v1/products/catalog", reveals=Reveals.GOODS, body=JSON.of(ProductTable).up_to(CATALOG_BYTES_MAX))
    async def name_products(self, request: Request) -> CatalogChanges:
        """Store names and strengths of products, for the pharmacy's pages. Each replaces the one with its GTIN."""
        wish, book = decode_json(await request.body(), ProductTable), self._trade.book

        def store() -> CatalogChanges:
            named = [Product(gtin=gs1.gtin(row.gtin), name=row.name, strength=row.strength) for row in wish.products]
            old, new = ({each.gtin: each for each in products} for products in (book.products(), named))
            changed = [each for each in new.values() if old.get(each.gtin) != each]
            added, removed = len(new.keys() - old.keys()), old.keys() - new.keys() if wish.replace else set()
            if not wish.dry_run:
                book.change_products(put=changed, remove=removed)
            return CatalogChanges(
                added=added, corrected=len(changed) - added, unchanged=len(new) - len(changed), removed=len(removed)
            )

        return await _trying(trio.to_thread.run_sync(store))

    @route("GET /v1/products/shipments", reveals=Reveals.GOODS)
    async def shipments(self) -> Shipments:
        """Shipments from and to this member, with their terms, the newest first."""
        return Shipments(shipments=await trio.to_thread.run_sync(self._trade.inventory.shipments))

    @route(
        "GET /v1/products/rights",
        reveals=Reveals.GOODS,
        openapi={"operationId": "rights_v1_products_rights_get", "summary": "Rights"},
    )
    async def trade_rights(self) -> ProductRights:
        """The members that make products, with their company prefixes, and the regulators."""
        return show_rights(self._ledger.state)

    @route("GET /v1/products/lots/{gtin}/{lot:path}", reveals=Reveals.GOODS)
    async def lot(self, gtin: InPath, lot: InPath) -> LotStatus:
        """One lot. The member that recalled it and the regulators also see how much of it each member has, or had."""
        pack = self._pack(gtin, "0", lot)
        assert pack.lot is not None, "it was asked for"
        name = lot_id(pack.gtin, pack.lot)
        shown = show_lot(self._ledger.state, name)
        if shown is None:
            raise not_found("lot", "product.no_lot")
        spread = await trio.to_thread.run_sync(self._trade.inventory.of_lot, name)
        shown.holders, shown.here = spread.holders, spread.here
        shown.given_unusable = await trio.to_thread.run_sync(self._trade.inventory.given_unusable, name) or UNSET
        return shown

    @route("GET /v1/products/quarantines", reveals=Reveals.GOODS)
    async def quarantines(self, overdue: bool = False) -> QuarantineList:
        """Packs in quarantine without a decision. With ``overdue``, only those that have waited for more than a day.

        The list only includes quarantines in blocks that are stored here; ``from`` is the lowest height.
        """
        found = await trio.to_thread.run_sync(partial(self._trade.cases.waiting, overdue=overdue))
        return QuarantineList(quarantines=found, from_=self._ledger.history_from)

    @route("GET /v1/products/quarantines/{quarantine}", reveals=Reveals.GOODS)
    async def quarantine(self, quarantine: InPath) -> QuarantinedPacks:
        """Packs in quarantine: the reason, the time, and the decision."""
        raw = typed(IdKind.QUARANTINE, quarantine, "quarantine")
        shown = await trio.to_thread.run_sync(self._trade.cases.show, raw)
        if shown is None:
            raise not_found("quarantine", "product.no_quarantine")
        return shown


def _is_insider(request: Request) -> bool:
    """Tell whether this member's operator or one of its practitioners asks."""
    return "asked" not in request.scope or bool(request.scope["asked"].is_own_staff)


# --- The pharmacy counter ---------------------------------------------------------------------------------------------
# The pharmacist who has a pack in hand scans it, gives it out, or undoes that.

_OTHER_CODES = frozenset(("scan.gtin_only", "scan.hibc", "scan.ifa", "scan.isbt"))


class CounterPack(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """A pack at the counter, and the ``patient`` who gets it."""

    gtin: str
    serial: str
    lot: str | None = None
    expiry: str | None = None
    patient: str | None = None
    unchecked: bool = False

    def pack(self) -> Pack:
        """Return the pack, with its numbers checked."""
        return Pack(gs1.gtin(self.gtin), gs1.serial(self.serial), self.lot, self.expiry)


class PharmacyCounter:
    """The routes of the page for pharmacists."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services
        self._trade = services.trade
        self._barcodes = _Barcodes(services.ledger, services.trade)
        self._verdicts = _Verdicts(services)

    @route("GET /v1/counter/scan", reveals=Reveals.GOODS, people=rights.own_pharmacists)
    async def scan(self, text: Scanned, sure: bool = True) -> CounterVerdict:
        """The verdict on a scanned pack. ``sure=false`` says that Caps Lock may have changed its letters."""
        try:
            read, fault = await _trying(self._barcodes.read(text))
            if "21" not in read:
                return _show_verdict(await self._of_lot(read))
            is_guessed = fault not in (None, "scan.separators") or not (sure or text.upper() == text.lower())
            pack = Pack(read["01"], read["21"], read.get("10"), read.get("17"))
            facts = await _trying(self._verdicts.facts(pack, is_guessed=is_guessed))
        except ProblemError as error:
            return _show_verdict(Facts(reading=_reading_after(error.code)), error.code)
        shown = self._with_giver(pack, facts)
        shown.fault = fault or (None if sure else "scan.caps_lock")
        return shown

    async def _of_lot(self, read: Elements) -> Facts:
        """Return the facts for a code without a serial number. The counter gives no such pack out, but it warns."""
        if "10" in read and LOTS.get(self._services.ledger.state, lot_id(read["01"], read["10"])) is not None:
            asked = self._verdicts.question()
            facts = await _trying(self._trade.verification.lot_facts(read["01"], read["10"], read.get("17"), asked))
            if answer_to(facts).code in ("recalled", "expired"):
                return facts
        return Facts(reading="other")

    def _with_giver(self, pack: Pack, facts: Facts) -> CounterVerdict:
        shown = _show_verdict(facts)
        shown.gtin, shown.serial, shown.lot, shown.expiry = pack
        if facts.given_here_s is not None and facts.is_lot and facts.is_expiry:
            unit = self._trade.stock.unit(pack)
            by = self._trade.handovers.given_by(unit)
            shown.given, shown.given_by = show_time_s(facts.given_here_s), encode_did(by) if by else None
            shown.reported, shown.may_undo = not self._trade.book.unreported(unit), facts.is_undoable
        return shown

    @route(
        "POST /v1/counter/give",
        reveals=Reveals.GOODS,
        people=rights.own_pharmacists,
        with_login="pages",
        body=JSON.of(CounterPack),
    )
    async def give(self, request: Request) -> CounterVerdict:
        """Give a pack out, to ``patient`` or else to the ward "Counter". The answer is that of a new scan.

        With ``unchecked``, a node that is cut off notes the pack, and reports it later.
        """
        named, pharmacist = decode_json(await request.body(), CounterPack), _pharmacist(request)
        patient = None if named.patient is None else self._patient(named.patient)

        async def work() -> CounterVerdict:
            pack = named.pack()
            facts = await self._verdicts.facts(pack)
            answer, later = answer_to(facts), named.unchecked and may_give_unchecked(facts)
            if answer.code != "genuine" and not later:
                raise TradeError("product.not_usable", f"the answer for this pack is {answer.code}", "serial")
            await self._trade.handovers.give(pack, pharmacist, patient, facts.latest_s, later=later)
            return self._with_giver(pack, await self._verdicts.facts(pack))

        return await _trying(work())

    def _patient(self, did: str) -> bytes:
        found = load_speaker(self._services.ledger.state, person(did, "patient"))
        if found is None or not isinstance(found[1], Patient):
            raise ProblemError(400, "request.invalid", "this is not the code of a patient", field="patient")
        return found[0]

    @route(
        "POST /v1/counter/undo",
        reveals=Reveals.GOODS,
        people=rights.own_pharmacists,
        with_login="pages",
        body=JSON.of(CounterPack),
    )
    async def undo(self, request: Request) -> CounterVerdict:
        """Return a pack to stock that was given out by mistake, within 10 days. The answer is that of a new scan."""
        named, pharmacist = decode_json(await request.body(), CounterPack), _pharmacist(request)

        async def work() -> CounterVerdict:
            pack = named.pack()
            facts = await self._verdicts.facts(pack)
            if not facts.is_undoable:
                raise TradeError("product.not_dispensed", "this member has not dispensed it in the last 10 days")
            if not facts.is_fresh and not self._trade.book.unreported(self._trade.stock.unit(pack)):
                code = "product.cannot_say"
                raise ProblemError(409, code, words_of(code), hint=hint_of(code))
            await self._trade.handovers.undo(pack, pharmacist, facts.latest_s)
            return self._with_giver(pack, await self._verdicts.facts(pack))

        return await _trying(work())

    @route("GET /v1/counter/notices", reveals=Reveals.GOODS, people=rights.own_pharmacists)
    async def notices(self) -> CounterNotices:
        """Recalls that concern this member's stock or patients, and packs that were given out but are not reported."""
        since_s = self._services.wall_ms() // 1000 - UNDO_DAYS * 86_400
        gone = self._trade.book.unreported()
        unreported = [
            UnreportedPack(gtin=each.gtin, serial=each.serial, given=show_time_s(each.time_s), refusal=each.refusal)
            for each in gone
            if each.refusal is None or each.time_s >= since_s
        ]
        recalls = await trio.to_thread.run_sync(self._trade.inventory.recalls)
        recalls = [self._without(gone, recall) for recall in recalls]
        return CounterNotices(connected=self._services.is_connected(), recalls=recalls, unreported=unreported)

    def _without(self, gone: list[Handover], recall: RecallNotice) -> RecallNotice:
        """Move unreported packs from a recall's shelf to their recipients. The ledger still has them in stock."""
        state, lot = self._services.ledger.state, lot_id(recall.gtin, recall.lot)
        shelf, patients, wards = recall.shelf, set(recall.patients), set(recall.wards)
        for each in gone:
            series = SERIES.get(state, each.series)
            if (
                series is None
                or series.lot != lot
                or not self._trade.stock.recalled(each.series, (Run(each.number, 1),))
            ):
                continue
            shelf = [serial for serial in shelf if serial != each.serial]
            if ward := self._trade.book.ward_name(each.recipient):
                wards.add(ward)
            else:
                patients.add(encode_did(each.recipient))
        recall.recalled_packs -= len(recall.shelf) - len(shelf)
        recall.shelf, recall.patients, recall.wards = shelf, sorted(patients), sorted(wards)
        return recall


def _show_verdict(facts: Facts, fault: Omittable[str] = UNSET) -> CounterVerdict:
    answer = answer_to(facts)
    return CounterVerdict(
        answer=answer.code,
        colour=answer.colour,
        may_give=answer.code == "genuine",
        may_give_unchecked=may_give_unchecked(facts),
        may_undo=False,
        fault=fault,
    )


def _reading_after(refusal: str) -> Reading:
    """Return what a refusal says of the text. If lists are missing, the text is fine and the node cannot say."""
    if refusal == "product.lists_missing":
        return "exact"
    return "other" if refusal in _OTHER_CODES else "unclear" if refusal.startswith("scan.") else "none"


def _pharmacist(request: Request) -> bytes:
    """Return the caller's DID; empty for the operator."""
    caller = request.scope.get("caller")
    return b"" if caller is None else bytes(caller.did)


# --- Implants ---------------------------------------------------------------------------------------------------------

OptionalDid = Annotated[str | None, Query(alias="patient", max_length=64, description="the patient's DID")]


class ImplantSource(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """The patient whose implants this member wants to follow, and the hospital that implanted them."""

    patient: str
    hospital: str


class Implants:
    """The routes about implants. Implanting a device is one of the product acts."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services
        self._implants = services.trade.implants

    @route("GET /v1/products/implants", reveals=Reveals.RECORDS, view=OWN_FILES)
    async def listed(self, patient: OptionalDid = None, recalled: bool = False) -> ImplantList:
        """The implants that this member follows. For a patient, it includes all DIDs that this member knows."""
        named = None if patient is None else person(patient, "patient")
        return ImplantList(implants=await self._lines(named, recalled=recalled))

    @route("POST /v1/products/implants", reveals=Reveals.RECORDS, body=JSON.of(ImplantSource))
    async def follow(self, request: Request) -> ImplantList:
        """Fetch a patient's implants from the hospital that implanted them, so that this member sees recalls too.

        ``complete`` is false if that hospital did not say which devices it knows only by lot.
        """
        wish = decode_json(await request.body(), ImplantSource)
        patient = person(wish.patient, "patient")
        is_complete = await _trying(self._implants.follow(patient, wish.hospital))
        return ImplantList(implants=await self._lines(patient), complete=is_complete)

    async def _lines(self, patient: bytes | None, *, recalled: bool = False) -> list[ImplantedDevice]:
        def found() -> list[ImplantedDevice]:
            if patient is None:
                return self._implants.listed(recalled=recalled)
            others = (each.other for each in links_of(self._services, patient))
            dids = dict.fromkeys([patient, *(other for other in others if other is not None)])
            return [line for did in dids for line in self._implants.listed(did, recalled=recalled)]

        return await trio.to_thread.run_sync(found)


# --- Verdicts ---------------------------------------------------------------------------------------------------------
# The verification messages follow GS1's Lightweight Messaging Standard (VRS, DSCSA), in GS1 US's implementation
# guideline 1.3.

_VERDICTS = {"sent": "not-here", "given-here": "dispensed"}


class _Verdicts:
    """Adds this node's clock and connection to what the ledger knows of a pack."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services

    async def facts(self, pack: Pack, *, is_guessed: bool = False, in_hand: bool = True) -> Facts:
        """Return the facts for ``node.supply_chain.verification``.

        Raises:
            TradeError: some lists of this product's serial numbers are missing here.
            Gs1Error: the expiry date on the pack is not a date.
        """
        asked = self.question(is_guessed=is_guessed, in_hand=in_hand)
        return await self._services.trade.verification.facts(pack, asked)

    def question(self, *, is_guessed: bool = False, in_hand: bool = True) -> Facts:
        """Return the facts about the question and this node alone."""
        return Facts(
            reading="guessed" if is_guessed else "exact",
            in_hand=in_hand,
            now_s=self._services.wall_ms() // 1000,
            block_age_s_max=2 * self._services.genesis.parameters.idle_block_s,
            is_connected=self._services.is_connected(),
        )


def _with_answer(shown: PackVerdict, answer: Answer) -> PackVerdict:
    """Add the answer to what the ledger says of a number. ``verdict`` changes only where ``genuine`` would be false."""
    if shown.verdict == "genuine" and answer.colour != "green":
        shown.verdict, shown.reason = _VERDICTS.get(answer.code, answer.code), answer.code
    shown.answer = answer.code
    return shown


def _gs1_data(answer: Answer) -> Gs1Verification:
    """Return the field ``data`` of a verification message."""
    return Gs1Verification(
        verified=answer.failure is None,
        verification_failure_reason=answer.failure or UNSET,
        additional_info=answer.information or UNSET,
    )


def _refuse_message(answer: Answer) -> None:
    """Refuse a verification message that this node cannot answer, since a partner takes "not verified" for a fake.

    Raises:
        ProblemError: no member makes the product (404), or this node may have missed news (503).
    """
    if answer.code == "not-covered":
        raise not_found("maker of this product", "product.not_maker")
    if answer.code == "cannot-say":
        code = "product.cannot_say"
        raise ProblemError(503, code, words_of(code), hint=hint_of(code))


# --- Damaged barcodes -------------------------------------------------------------------------------------------------
# A guess must never make a relabelled pack genuine. So it is used only if the ledger knows every part of it, and does
# not know the serial number as it was read. Otherwise the user is told which setting to change.

_NO_SUCH_PACK = frozenset(("unknown", "wrong-lot", "wrong-expiry"))
"""Verdicts that mean: the ledger has no pack with exactly these data."""


class _Barcodes:
    """Reads what scanners send. If they have damaged a barcode, it guesses by what the ledger knows of packs."""

    def __init__(self, ledger: Ledger, trade: SupplyChain) -> None:
        """Compare readings with the ledger, and with the lists of serial numbers that this node has."""
        self._ledger = ledger
        self._trade = trade

    async def read(self, text: str) -> tuple[Elements, Fault | None]:
        """Return the elements of a pack's barcode, and what is set wrong at the scanner if they had to be guessed.

        Raises:
            ProblemError: no reading is certain, or it is no barcode of a pack.
            TradeError: the serial numbers of this product are not all here yet.
        """
        exact = exact_readings(text)
        for elements in exact:
            if await self._is_known(elements):
                if await self._may_hide_more(text, elements):
                    raise _scan_problem("scan.unclear")
                return elements, None
        possible = await trio.to_thread.run_sync(lambda: list(guesses(text)))
        known = [guess for guess in possible if await self._is_known(guess.elements)]
        if not known and has_one_case(text):
            readings = [*exact, *(guess.elements for guess in possible)]
            known = [found for elements in readings async for found in self._in_other_case(elements)]
        if known:
            if any(self._is_other_pack(each, known[0].elements) for each in exact):
                raise _scan_problem(known[0].fault)
            if len({tuple(map(guess.elements.get, ("01", "10", "21"))) for guess in known}) > 1:
                raise _scan_problem("scan.unclear")
            return known[0]
        is_made = any(is_made_here(self._ledger.state, each["01"]) for each in exact)
        if not is_made and (other := foreign(text)):
            raise _scan_problem(other)
        if exact and not exact[-1].keys() & {"10", "21"}:
            raise _scan_problem("scan.gtin_only")
        if exact and ("21" in exact[-1] or not any("21" in guess.elements for guess in possible)):
            return exact[-1], None
        if possible:
            raise _scan_problem(possible[0].fault)
        raise _unreadable(text)

    def _is_other_pack(self, read: Elements, guessed: Elements) -> bool:
        """Tell whether a pack with the serial number that was read exists, and the guess is another one.

        It is the same pack if only the letters of its lot have another case, and no other lot is written like that.
        """
        gtin, lot = read["01"], read.get("10", "")
        if not self._trade.serials.find(gtin, read.get("21", "")):
            return False
        is_lot = lot.lower() == guessed.get("10", "").lower()
        is_same = is_lot and all(read.get(ai) == guessed.get(ai) for ai in ("01", "17", "21"))
        return not is_same or LOTS.get(self._ledger.state, lot_id(gtin, lot)) is not None

    async def _in_other_case(self, elements: Elements) -> AsyncIterator[Guess]:
        """Yield the packs that the ledger knows by the same numbers, but for the case of their letters."""
        gtin, lot, expiry = elements["01"], elements.get("10"), elements.get("17")
        for serial in self._trade.serials.in_any_case(gtin, elements.get("21", "")):
            shown = await self._trade.verification.judge(Pack(gtin, serial, None, expiry), with_proof=False)
            is_lot = lot is None or str(shown.lot).lower() == lot.lower()
            if is_lot and shown.verdict not in _NO_SUCH_PACK:
                named = {"21": serial} | ({} if lot is None else {"10": str(shown.lot)})
                yield Guess(elements | named, "scan.letter_case")

    async def _may_hide_more(self, text: str, elements: Elements) -> bool:
        """Tell whether a serial number at the end may be another pack's, and its lot, without their separator."""
        serial = elements.get("21", "")
        if "10" in elements or not any(identifier in serial for identifier in ("10", "17")):
            return False

        def undivided() -> list[Guess]:
            return list(takewhile(lambda guess: guess.fault == "scan.separators", guesses(text)))

        for guess in await trio.to_thread.run_sync(undivided):
            if len(guess.elements) > len(elements) and await self._is_known(guess.elements):
                return True
        return False

    async def _is_known(self, elements: Elements) -> bool:
        """Tell whether the ledger knows a pack, or of a device without serial number its lot, exactly as it is read."""
        gtin, lot, expiry = elements["01"], elements.get("10"), elements.get("17")
        if not is_made_here(self._ledger.state, gtin):
            return False
        if serial := elements.get("21"):
            judge = partial(self._trade.verification.judge, with_proof=False)
            return (await judge(Pack(gtin, serial, lot, expiry))).verdict not in _NO_SUCH_PACK
        entry = None if lot is None else LOTS.get(self._ledger.state, lot_id(gtin, lot))
        return entry is not None and (expiry is None or gs1.is_expiry(expiry, entry.expiry_s))


def _scan_problem(code: str) -> ProblemError:
    return ProblemError(400, code, words_of(code), field="barcode", hint=hint_of(code))


def _unreadable(text: str) -> ProblemError:
    """Say why a text is not the barcode of a pack."""
    code, reason = "gs1.malformed", "it has no GTIN"
    try:
        elements = read_carrier(text)
        if "17" in elements:
            gs1.calendar_date(elements["17"], 2000)
    except gs1.Gs1Error as error:
        code, reason = error.code, str(error)
    hint = "scan it again, or enter the printed numbers"
    return ProblemError(400, code, f"this is not the barcode of a pack: {reason}", field="barcode", hint=hint)
