"""Lets a surviving chart's messages and documents take back what a retired chart states.

A merge moves no record, so an original in the surviving chart may correct a result or stop a medicine that is in a
retired chart. That chart gets the original's retractions. The reverse would lose what a sender files again under the
surviving MRN, and then deletes under the retired one.

A file's job may run late, or again. So a file counts only against what was stored before it, and not if it is known to
be older than the merge.

After a wrong merge, these retractions have changed a stranger's facts. Only the sender knows which patient each message
meant, so they stay when the merge is undone. The desk gets the list, and readers a gap until it is done.
"""

import math
from collections.abc import Sequence

from node.formats.conversion.facts import Conversion
from node.formats.conversion.originals import convert_cda_or_hl7v2
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.member.threads import in_thread
from node.hospital.people.merged_charts import list_merged_charts
from node.hospital.records.derivation.cache import ConversionCache
from node.hospital.records.derivation.plan import UNREADABLE
from node.hospital.records.derivation.planning.workspace import PlanningWorkspace
from node.hospital.records.derivation.retractor import Arrival, FactRetractor
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.request import IMPORT, IngestComponents
from node.ledger.contracts.record_state import load_versions, require_record


class RetiredChartRetractor:
    """Its methods wait until the retired charts show the retractions, and raise like ``RecordConverter.convert``."""

    def __init__(self, components: IngestComponents, index: MasterPatientIndex) -> None:
        self._components = components
        self._index = index
        self._retractor = FactRetractor(components)
        index.find_taken_back = self._retractor.find_retracted

    async def follow_original(self, version: bytes) -> None:
        """Apply what a stored original takes back, unless the feed has."""
        state = self._components.ledger.state
        first = load_versions(state, version)[0]
        entry = require_record(state, first)
        arrival = Arrival(entry.patient, entry.height)
        if await in_thread(self._find_retired, arrival, reads_only=True):
            await self._retract(arrival, *await in_thread(self._convert, entry.patient, first))

    async def follow_message(self, survivor: bytes, conversions: Sequence[Conversion]) -> None:
        """Apply what the feed's current message takes back, also if it is withheld or resent."""
        await self._retract(Arrival(survivor, self._components.ledger.head.height + 1), conversions, IMPORT)

    async def _retract(self, arrival: Arrival, conversions: Sequence[Conversion], system: str) -> None:
        retracting = [*filter(may_take_back, conversions)]
        if not retracting:
            return
        for chart in await in_thread(self._find_retired, arrival, reads_only=True):
            if not (await self._is_gone(arrival.survivor) or await self._is_gone(chart)):
                for each in retracting:
                    await self._retractor.retract(chart, each, system, arrival)

    def _find_retired(self, arrival: Arrival) -> list[bytes]:
        """Leave out those whose merge is known to be later than an arrival."""
        merged = list_merged_charts(self._index.store, self._index.person_of(arrival.survivor))
        if not (retired := [each.chart for each in merged if each.relation == "replaces"]):
            return []
        later = self._merged_before(arrival.survivor, math.inf) - self._merged_before(arrival.survivor, arrival.height)
        return [chart for chart in retired if chart not in later]

    def _merged_before(self, chart: bytes, height: float) -> set[bytes]:
        """Return the charts to which the EHR's merges below a height lead, also through others."""
        reached = [chart]
        for each in reached:  # The list grows while it is read.
            links = self._index.relations.relations(each).graded
            reached += {link.chart for link in links if 0 < link.merge_height < height}.difference(reached)
        return {*reached}

    async def _is_gone(self, chart: bytes) -> bool:
        store = self._index.store
        return await store.registrar.is_gone(chart, await in_thread(store.mrns_of, chart))

    def _convert(self, chart: bytes, first: bytes) -> tuple[list[Conversion], str]:
        """Return the conversions and the system of a file. A withdrawn, erased or damaged one has none."""
        components = self._components
        settings = components.held.conversion_settings
        records = IngestRecordLookup(components.fact_store, chart)
        workspace = PlanningWorkspace(components, records, first, ConversionCache(None, settings))
        try:
            content, system = workspace.read_original(workspace.newest)
        except UNREADABLE:
            return [], ""  # Its conversion has reported that.
        is_file = content and not records.has_from_feed(content)
        return convert_cda_or_hl7v2(content, settings) if is_file else [], system


def may_take_back(conversion: Conversion) -> bool:
    """Tell whether a message or a document can change a retired chart."""
    return conversion.format in ("ccda", "hl7v2") and not conversion.is_superseded
