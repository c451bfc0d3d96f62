"""Applies the retractions in a message that must not be stored to the facts that a chart has already.

During an opt-out, or without a consent, the node stores no new message. But readers must not go on seeing a result that
it withdraws, or a medicine that it stops. Such a change is a *retraction*. It is stored in the row of the original that
states the fact, and ``planner`` applies it each time that it converts that original. The message itself is the
parameter ``withheld``. After a merge, a retired chart gets the retractions of its survivor's originals too.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

from node.formats.conversion.facts import ClinicalFact, ClinicalFactStatus, Conversion, OrderEvent
from node.formats.conversion.originals import convert_cda_or_hl7v2, possible_former_names
from node.formats.conversion.retractions import Retraction, find_retractions, name_facts
from node.hospital.member.threads import in_thread
from node.hospital.records.derivation.converter import RecordConverter
from node.hospital.records.derivation.first_reports import takes_nothing_back
from node.hospital.records.derivation.order_status import decode_order_event, digest_order_numbers
from node.hospital.records.derivation.plan import UNREADABLE, digest_sender, fact_id_scope
from node.hospital.records.derivation.planning.workspace import find_histories
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.store.derivation_rules import resolve_fact_statements
from node.hospital.records.store.derivation_table import (
    ORDER_HISTORY,
    ConversionRoleFlags,
    DerivationTable,
    iter_chart_versions,
    read_row_unless_damaged,
)
from node.hospital.vault.lru_cache import BoundedCache
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_versions, require_record

_CHARTS_MAX = 4096


class Arrival(NamedTuple):
    """The chart in which an original has arrived after a merge, and the height from which the ledger has it."""

    survivor: bytes
    height: int


def _is_preliminary(fact: ClinicalFact) -> bool:
    """An excerpt has the stage of the result that it quotes."""
    return any(each.stage == ClinicalFactStatus.PRELIMINARY for each in (fact, *fact.quotes))


class FactRetractor:
    """Stores retractions with the originals that they concern, and converts those again."""

    def __init__(self, components: IngestComponents) -> None:
        self._components = components
        self._table = DerivationTable(components.fact_store.data_keys)
        self._converted_up_to = BoundedCache[bytes, bytes](_CHARTS_MAX)

    async def retract(self, chart: bytes, withheld: Conversion, system: str, arrival: Arrival | None = None) -> None:
        """Wait until the chart shows a message's retractions. Raises the errors of ``RecordConverter.convert``."""
        await self._convert_waiting(chart)
        if arrival and withheld.order_events():  # ``_means_other_order`` reads the survivor's orders.
            await self._convert_waiting(arrival.survivor)
        async with self._components.patient_locks.converting(chart):
            originals = await in_thread(self._store_retractions, withheld, chart, system, arrival)
        for original in originals:
            await RecordConverter(self._components).convert(original)

    def find_retracted(self, chart: bytes, height: int) -> list[str]:
        """Return the records of a chart that have a retraction, and have changed after a height. This blocks."""
        state = self._components.ledger.state
        versions = iter_chart_versions(state, chart)
        originals = (
            each
            for each in versions
            if ConversionRoleFlags.ORIGINAL in self._table.role_of(require_record(state, each))
        )
        rows = (read_row_unless_damaged(self._table.find_original, each) for each in originals)
        if not (facts := {each.fact for row in rows if row for each in row.retractions}):
            return []
        records = IngestRecordLookup(self._components.fact_store, chart)

        def has_changed(record: str) -> bool:
            entry = RECORDS.get(state, records.ids(record)[-1])
            return entry is None or entry.height > height  # Without an entry, that version is still pending.

        return sorted(filter(has_changed, {*map(records.named, facts)} - {""}))

    async def _convert_waiting(self, chart: bytes) -> None:
        newest = next(iter_chart_versions(self._components.ledger.state, chart), b"")
        for original in await in_thread(self._find_unconverted, chart):
            with suppress(*UNREADABLE):  # It states no fact, and the conversion worker reports its damage.
                await RecordConverter(self._components).convert(original)
        self._converted_up_to.put(chart, newest)

    def _find_unconverted(self, chart: bytes) -> list[bytes]:
        """Return the originals whose facts are not in the derivation table yet, the oldest first."""
        state = self._components.ledger.state
        unconverted = list[bytes]()
        known = self._converted_up_to.get(chart)
        for version in takewhile(lambda each: each != known, iter_chart_versions(state, chart)):
            if ConversionRoleFlags.ORIGINAL in self._table.role_of(require_record(state, version)):
                versions = load_versions(state, version)
                row = read_row_unless_damaged(self._table.find_original, versions[0])
                if row is None or row.version != versions[-1]:
                    unconverted.append(version)
        return unconverted[::-1]

    def _store_retractions(
        self, withheld: Conversion, chart: bytes, system: str, arrival: Arrival | None
    ) -> list[bytes]:
        """Return the originals that have some, also if an interrupted attempt has stored them."""
        originals = list[bytes]()
        scope = fact_id_scope(chart, system)
        survivors_scope = fact_id_scope(arrival.survivor, system) if arrival else None
        for version in sorted({*self._find_candidates(withheld, scope), *self._find_results(chart, withheld)}):
            first = load_versions(self._components.ledger.state, version)[0]
            if arrival and require_record(self._components.ledger.state, first).height > arrival.height:
                continue
            row = self._table.find_original(first)
            if row is None or not (found := {*self._find_retractions(version, withheld, scope, survivors_scope)}):
                continue
            originals.append(first)
            if not found <= row.retractions:
                row.retractions |= found
                row.is_done = False
                self._table.store_original(first, row)
        return originals

    def _find_candidates(self, withheld: Conversion, scope: str) -> Iterator[bytes]:
        """Yield the versions of the originals that state one of a message's facts or orders."""
        for name, fact in name_facts(withheld, scope).items():
            yield from filter(None, map(self._original_of, (name, *possible_former_names(fact, withheld, scope))))
        events = [digest_order_numbers(each, digest_sender(withheld, scope)) for each in withheld.order_events()]
        for number in {number for each in events for number in (each.placer, each.filler) if number}:
            if history := self._table.find_history(ORDER_HISTORY + number):
                yield from (each.original for each in history.statements if each.is_current)

    def _find_results(self, chart: bytes, withheld: Conversion) -> Iterator[bytes]:
        """Yield the versions of the originals that state a result of one of a message's cancelled orders."""
        for order in (each for each in withheld.lab_orders if each.cancellation):
            records = IngestRecordLookup(self._components.fact_store, chart)
            results = find_histories(self._table, records, records.numbered("Observation", order.key[0]))
            yield from filter(None, (self._original_of(each.name) for each in results))

    def _original_of(self, fact: str) -> bytes | None:
        """Return the version that states a fact's newest content, unless it is erased."""
        if (history := self._table.find_history(fact)) is None:
            return None
        is_erased = self._components.fact_store.is_erased
        readable = (each for each in history.statements if each.content and not is_erased(each.original))
        current = resolve_fact_statements(readable).current
        return current.original if current else None

    def _find_retractions(
        self, version: bytes, withheld: Conversion, scope: str, survivors_scope: str | None
    ) -> Iterator[Retraction]:
        if self._components.fact_store.is_erased(version):
            return
        held = self._components.held
        content = b"".join(held.content(version, require_record(self._components.ledger.state, version)))
        for stored in convert_cda_or_hl7v2(content, held.conversion_settings):
            facts = name_facts(stored, scope)
            for each in find_retractions(stored, withheld, scope):
                order = facts[each.fact].order
                if survivors_scope and order and self._means_other_order(withheld, order, survivors_scope):
                    continue
                # An order's number may count per patient. So a result that corrects nothing leaves a final one alone.
                if survivors_scope and takes_nothing_back(withheld) and not _is_preliminary(facts[each.fact]):
                    continue
                names = (each.fact, *possible_former_names(facts[each.fact], stored, scope))
                if next(filter(None, map(self._original_of, names)), None) == version:
                    yield each

    def _means_other_order(self, withheld: Conversion, order: OrderEvent, survivors_scope: str) -> bool:
        """Tell whether the survivor has only other products under an order's number, which may count per patient."""
        if any(each.product == order.product and each.is_of_order(order) for each in withheld.order_events()):
            return False
        own = digest_order_numbers(order, digest_sender(withheld, survivors_scope))
        histories = (self._table.find_history(ORDER_HISTORY + number) for number in (own.placer, own.filler) if number)
        statements = (each for history in histories if history for each in history.statements)
        earlier = (decode_order_event(each) for each in statements if each.is_current and each.sent_s < withheld.sent_s)
        products = {each.product for each in earlier if each.product and each.is_of_order(own)}
        return bool(products) and own.product not in products
