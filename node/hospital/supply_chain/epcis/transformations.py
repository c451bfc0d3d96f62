"""Tracks EPCIS transformations across events, and propagates recalls from their inputs to their outputs.

A *transformation* uses up packs (its inputs) to make others (its outputs), as repackaging does. A recalled medicine
must not become usable by getting a new label, whichever the node learns first:

* ``TransformationTracker`` guards the making. Events with the same ``transformationID`` may name inputs and outputs
  separately, even in different documents. So inputs are handled first, and a refused input prevents the outputs.
  ``unused`` has the codes of such refusals, and ``ends_s`` the inputs' earliest expiry, which repackaging must not
  extend. If an earlier document has made the outputs already, an unusable input puts them into quarantine.
* ``RecallPropagator`` handles a later recall. It follows this member's stored events from the recalled packs to all
  that were made from them. It quarantines those in use, so that this member decides about them. It recalls those that
  patients have, because only a recall makes pharmacies look for the patient.

Example: a repackager makes packs B1 and B2 from pack A, and B1 is dispensed. Then the maker recalls A by its serial
number. The repackager's node recalls B1, and puts B2 into quarantine.
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple, cast

import trio

from caretrace.protocol.barcodes import digital_link
from caretrace.protocol.product import Level, LotRecalled, lot_id
from caretrace.protocol.product_state import LOTS
from node.hospital.supply_chain.epcis.comparison import DispositionChecker, EventActorResolver
from node.hospital.supply_chain.epcis.model import (
    Json,
    TransformationEvent,
    canonical_uri,
    gs1_identifiers,
)
from node.hospital.supply_chain.epcis.parsing import goods_in_uris, lots_in
from node.hospital.supply_chain.epcis.quantities import pack_counts_by_lot
from node.hospital.supply_chain.epcis.store import EventStore, StoreFullError
from node.hospital.supply_chain.operations import Lot
from node.hospital.supply_chain.sending import Submission
from node.hospital.supply_chain.stock import Pack, SupplyChainError
from node.hospital.supply_chain.wiring import SupplyChainComponents
from storage.ledger import Ledger

log = logging.getLogger("caretrace.epcis")


# --- The events of one transformation ---------------------------------------------------------------------------------
# Some events name the inputs, others the outputs. They share a ``transformationID``, and may be in separate documents.
# If an input cannot be used, no packs may be made.


_BARRING = frozenset(
    f"product.{word}" for word in ("recalled", "quarantined", "expired", "wrong_expiry", "already_dispensed")
)
"""Refusals that make the inputs unusable for good. After other refusals, such as for a misprint, a corrected event may
follow."""


class _Part(NamedTuple):
    """The part of a transformation that an event describes. ``name`` is None if no other event can belong to it."""

    name: str | None
    uses: bool
    makes: bool


class _Earlier(NamedTuple):
    """What earlier documents say about a transformation. ``unused`` and ``ends_s`` are by the hashes of the events."""

    unused: dict[str, str]
    ends_s: dict[str, int]
    made: list[str]
    made_until_s: int


class TransformationTracker:
    """Remembers whether the inputs of transformations could be used, in this document and in earlier ones."""

    def __init__(self, first_expiry_s: Callable[[Iterable[str]], int | None], store: EventStore) -> None:
        """Start a document; ``first_expiry_s`` returns the earliest expiry of some packs."""
        self._first_expiry_s = first_expiry_s
        self._store = store
        self._ends_s: dict[str, int] = {}
        self._unused: dict[str, dict[int, str]] = defaultdict(dict)
        self._earlier: dict[str, _Earlier] = {}

    def record_result(self, place: int, event: Json, result: Json) -> None:
        """Record the result of an event. Without a ``status``, the event will be tried again."""
        part = _part(event)
        if part.name is None or not part.uses:
            return
        self._unused[part.name].pop(place, None)
        status = result.get("status")
        if status == "refused":
            self._unused[part.name][place] = result["code"]
        elif status and (ends_s := self._first_expiry_s(event.get("inputEPCList", ()))) is not None:
            self._ends_s[part.name] = min(ends_s, self._ends_s.get(part.name, ends_s))
            if not result["transactions"]:  # The packs were ended before, or by another member.
                self._unused[part.name][place] = "product.not_holder"

    def made_from_unusable(self, event: Json, result: Json) -> list[str]:
        """Store, for later documents, whether the inputs that an event names could be used.

        If not, return the packs that earlier documents have already made in the same transformation.
        """
        part = _part(event)
        if part.name is None or not part.uses or "hash" not in result:
            return []
        earlier = self._earlier_of(part.name)
        event_id = result["hash"]
        code = result.get("code")
        if code in _BARRING:
            self._keep(part.name, event_id, code)
            return earlier.made
        if earlier.unused.pop(event_id, None):
            self._keep(part.name, event_id, None)
        return []

    def _keep(self, transformation: str, event_id: str, code: str | None) -> None:
        try:
            self._store.record_unusable(transformation, event_id, code)
        except StoreFullError as error:
            log.error("cannot store that an input event of transformation %s was refused: %s", transformation, error)

    def made_until_s(self, event: Json) -> int:
        """Return the latest expiry of packs that this transformation made in earlier documents; 0 if there are none."""
        name = _part(event).name
        return self._earlier_of(name).made_until_s if name else 0

    def _earlier_of(self, name: str) -> _Earlier:
        if name not in self._earlier:
            found = self._earlier[name] = _Earlier(self._store.unusable(name), {}, [], 0)
            until_s = 0
            for report in self._store.reports_of(name):
                # Canonical URIs leave out the lot and the expiry that a label may contain.
                sides = (report.content.get(side, ()) for side in ("inputEPCList", "outputEPCList"))
                used, made = (list(map(canonical_uri, uris)) for uris in sides)
                if (ends_s := self._first_expiry_s(used)) is not None:
                    found.ends_s[report.id] = ends_s
                    if not report.transactions:
                        found.unused[report.id] = "product.not_holder"
                found.made.extend(made)
                until_s = max(until_s, self._first_expiry_s(made) or 0)
            self._earlier[name] = found._replace(made_until_s=until_s)
        return self._earlier[name]

    def check_used(self, place: int, event_id: str, event: Json, expiry_s: int) -> None:
        """Before an event makes packs, check that all inputs in other events of the transformation could be used.

        Raises:
            SupplyChainError: an input could not be used here, or expires before ``expiry_s``.
        """
        name = _part(event).name
        if name is None:
            return
        earlier = self._earlier_of(name)
        codes = [code for other, code in self._unused.get(name, {}).items() if other != place]
        codes += [code for other, code in earlier.unused.items() if other != event_id]
        if codes:
            detail = "another event of this transformation has inputs that this member cannot use"
            raise SupplyChainError(codes[0], detail, "transformationID")
        ends_s = (*earlier.ends_s.values(), self._ends_s.get(name, expiry_s))
        if min(ends_s) < expiry_s:
            detail = "an input pack expires earlier: repackaging cannot extend the expiry"
            raise SupplyChainError("product.wrong_expiry", detail, "ilmd")


def order_inputs_first(events: Sequence[Json]) -> list[int]:
    """Return the places of events in order, but with the inputs of a transformation before its outputs."""
    made: dict[str, int] = {}
    order: list[tuple[int, bool, int]] = []
    for place, part in enumerate(map(_part, events)):
        if part.name is not None and part.makes:
            made.setdefault(part.name, place)
        first = None if part.name is None or part.makes else made.get(part.name)
        # An event with only inputs moves to just before the first event that has its transformation's outputs.
        order.append((place if first is None else first, first is None, place))
    return [place for *_, place in sorted(order)]


def _part(event: Json) -> _Part:
    name = event.get("transformationID")
    uses, makes = (any(event.get(side + kind) for kind in ("EPCList", "QuantityList")) for side in ("input", "output"))
    return _Part(canonical_uri(name) if name else None, uses, makes)


# --- Recalls of packs that were used in a transformation --------------------------------------------------------------


PACKS_TOGETHER_MAX = 1000
"""Packs that are looked up without a pause. Between these groups the node can vote."""
AGAIN_S = 10.0
REFUSALS_MAX = 5
"""How often propagating one recall may be refused because of the goods. Other failures are retried without limit."""


class RecallPropagator:
    """Makes a recall reach the packs that this member made from recalled ones, directly or in several steps.

    From protocol version 3 on, the ledger knows which lots were made from which. Only the maker's own events know it of
    single packs.
    """

    def __init__(self, supply_chain: SupplyChainComponents, ledger: Ledger, store: EventStore) -> None:
        self._supply_chain = supply_chain
        self._ledger = ledger
        self._store = store
        self._conditions = DispositionChecker(supply_chain, ledger)
        self._origin = EventActorResolver(supply_chain, ledger)

    async def on_recall(self, event: LotRecalled) -> None:
        """Put packs into quarantine that were made from recalled ones. This member then decides about them.

        Packs that patients already have are recalled instead, because only a recall makes pharmacies look for them.
        Return when the ledger has the quarantines. It refuses a whole transaction if one pack has changed meanwhile,
        and a transaction expires while there is no quorum. Then try again with the packs that are left.
        """
        refusals = 0
        while refusals < REFUSALS_MAX:
            made = await self._made_from(event)
            errors = list[SupplyChainError]()
            for stop in (self._put_aside_after, self._recall_dispensed):
                try:
                    await stop(event, made)
                except SupplyChainError as error:
                    errors.append(error)
            if not errors:
                return
            log.error("packs made from the recalled lot %s of %s may be in use: %s", event.lot, event.gtin, errors[0])
            refusals += all(error.code.startswith("product.") for error in errors)
            await trio.sleep(AGAIN_S)

    async def _put_aside_after(self, event: LotRecalled, uris: Iterable[str]) -> None:
        if put_aside := await self.quarantine(uris):
            log.warning(
                "%d packs made from the recalled lot %s of %s are in quarantine: recall them too, or clear them",
                put_aside,
                event.lot,
                event.gtin,
            )

    async def quarantine(self, uris: Iterable[str]) -> int:
        """Put packs, and all packs of lots, into quarantine if this member made them and they are in use.

        Raises:
            SupplyChainError: a transaction is refused, or is in no block in time.
        """
        made = list(dict.fromkeys(self._packs_of(uris)))
        put_aside = 0
        calls = list[Submission]()
        for first in range(0, len(made), PACKS_TOGETHER_MAX):
            packs = [pack for pack in made[first : first + PACKS_TOGETHER_MAX] if await self._is_in_use(pack)]
            if packs:
                calls += await self._supply_chain.dispensing.quarantine(packs, "suspect")
                put_aside += len(packs)
        for done in calls:
            await self._supply_chain.commit_waiter.wait_for(done.transaction)
        return put_aside

    async def _recall_dispensed(self, event: LotRecalled, uris: Iterable[str]) -> None:
        lots: dict[Lot, list[Pack]] = defaultdict(list)
        for pack in await trio.to_thread.run_sync(self._dispensed, uris):
            lots[pack.gtin, self._conditions.lot_of(pack).lot].append(pack)
        for (gtin, lot), packs in lots.items():
            await self._supply_chain.dispensing.recall(gtin, lot, packs, cast(Level, event.level))
            log.warning(
                "%d dispensed packs of lot %s of %s came from recalled ones, and are recalled", len(packs), lot, gtin
            )

    def _dispensed(self, uris: Iterable[str]) -> list[Pack]:
        """Return those packs of this member that were dispensed, and are not recalled yet."""
        return [
            pack
            for pack in dict.fromkeys(self._packs_of(uris))
            if self._origin.is_maker(pack.gtin)
            and self._origin.is_known([pack])
            and self._conditions.is_dispensed(pack)
            and not self._conditions.are_recalled([pack], [])
        ]

    async def connect_lots(self, event: TransformationEvent) -> None:
        """Tell the ledger which lots this member's transformation has made from which, if its protocol supports that.

        If the ledger refuses, the event still counts, and ``on_recall`` still stops the packs.
        """
        if not self._supply_chain.lots.is_supported:
            return
        used = await trio.to_thread.run_sync(self._lots_of, event.input_epc_list)
        used += [(each["01"], each["10"]) for each in lots_in(event.input_quantity_list)]
        made = await trio.to_thread.run_sync(self._lots_of, event.output_epc_list)
        made += [
            lot for lot in pack_counts_by_lot(event.output_quantity_list) if LOTS.get(self._ledger.state, lot_id(*lot))
        ]
        for lot in dict.fromkeys(made):
            if self._origin.is_maker(lot[0]):
                try:
                    for done in await self._supply_chain.lots.derive(
                        lot, self._supply_chain.lots.new_sources(lot, used)
                    ):
                        await self._supply_chain.commit_waiter.wait_for(done.transaction)
                except SupplyChainError as error:
                    log.error("cannot record the source lots of lot %s of %s on the ledger: %s", lot[1], lot[0], error)

    def _lots_of(self, uris: Iterable[str]) -> list[Lot]:
        packs = (pack for pack in goods_in_uris(uris).packs if self._origin.is_known([pack]))
        return sorted({(pack.gtin, self._conditions.lot_of(pack).lot) for pack in packs})

    async def _made_from(self, event: LotRecalled) -> Sequence[str]:
        """Return the URIs of packs and lots that were made from recalled ones, directly or in several steps."""
        recalled = _lot_uri(event.gtin, event.lot) if event.series is None else None
        made: dict[str, None] = {}
        for used, new in await self._transformations(event.gtin):
            if recalled in used or any(self._is_recalled(pack, event.lot) for pack in goods_in_uris(used).packs):
                made |= dict.fromkeys(new)
        latest = list(made)
        while latest:
            sources = set(latest)
            if recalled:  # Later events may name only the lot of the packs that were made, not their serial numbers.
                sources |= {uri for uri in map(self._lot_around, latest) if uri}
            products = {(gs1_identifiers(uri) or {}).get("01") for uri in latest} - {None}
            latest = []
            for gtin in products:
                for used, new in await self._transformations(str(gtin)):
                    if any(uri in sources or self._lot_around(uri) in made for uri in used):
                        latest += [uri for uri in new if uri not in made]
                        made |= dict.fromkeys(new)
        return list(made)

    async def _transformations(self, gtin: str) -> list[tuple[list[str], list[str]]]:
        return await trio.to_thread.run_sync(self._store.transformations, gtin)

    def _lot_around(self, uri: str) -> str | None:
        """Return the URI of a pack's lot; None if the URI is not that of a pack on the ledger."""
        for pack in goods_in_uris([uri]).packs:
            try:
                return _lot_uri(pack.gtin, self._conditions.lot_of(pack).lot)
            except SupplyChainError:
                return None
        return None

    def _packs_of(self, uris: Iterable[str]) -> Iterator[Pack]:
        """Yield the named packs, and all packs of the named lots."""
        for uri in uris:
            elements = gs1_identifiers(uri) or {}
            if "01" in elements and "10" in elements and "21" not in elements:
                for series in self._supply_chain.lot_stock.series(elements["01"], elements["10"]):
                    yield from (Pack(elements["01"], each) for each in self._supply_chain.serials.serials_of(series))
            yield from goods_in_uris([uri]).packs

    def _is_recalled(self, pack: Pack, lot: str) -> bool:
        """Tell whether a pack of this lot is recalled now. An earlier recall may have been cleared since."""
        try:
            return self._conditions.are_recalled([pack._replace(lot=lot)], [])
        except SupplyChainError:
            return False  # The ledger does not have it in this lot.

    async def _is_in_use(self, pack: Pack) -> bool:
        if not self._origin.is_maker(pack.gtin):
            return False
        shown = await self._supply_chain.verification.judge(pack, with_proof=False)
        return shown.verdict == "genuine"


def _lot_uri(gtin: str, lot: str) -> str:
    return canonical_uri(digital_link({"01": gtin, "10": lot}))
