"""Lets a surviving chart's messages and documents take back what a retired chart states.

A merge moves no record, so an original in the surviving chart may correct a result or stop a medicine that is in a
retired chart. That chart gets the original's retractions. The reverse would lose what a sender files again under the
surviving MRN, and then deletes under the retired one.

ADT messages and allergies take nothing back. They have no order number, so after a wrong merge they would change a
stranger's facts.
"""

import dataclasses
from collections.abc import Sequence

from node.formats.conversion.facts import Conversion
from node.formats.conversion.originals import convert_cda_or_hl7v2
from node.formats.conversion.same_fact import ALLERGY
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.member.threads import in_thread
from node.hospital.people.merged_charts import list_merged_charts
from node.hospital.records.derivation.cache import ConversionCache
from node.hospital.records.derivation.first_reports import takes_nothing_back
from node.hospital.records.derivation.planning.workspace import PlanningWorkspace
from node.hospital.records.derivation.retractor import FactRetractor
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.request import IngestComponents
from node.ledger.contracts.record_state import load_versions, require_record


class RetiredChartRetractor:
    """Its methods wait until the retired charts show the retractions, and raise like ``RecordConverter.convert``."""

    def __init__(self, components: IngestComponents, index: MasterPatientIndex) -> None:
        self._components = components
        self._index = index
        self._retractor = FactRetractor(components)

    async def follow_original(self, version: bytes) -> None:
        """Apply what a stored original takes back, whichever way it came."""
        chart = require_record(self._components.ledger.state, version).patient
        if await in_thread(self._find_retired, chart, reads_only=True):
            await self.retract(chart, *await in_thread(self._convert, chart, version))

    async def retract(self, survivor: bytes, conversions: Sequence[Conversion], system: str) -> None:
        """Apply what these messages or documents of a sending ``system`` take back."""
        retracting = [_without_allergies(each) for each in conversions if _may_take_back(each)]
        if not retracting:
            return
        for chart in await in_thread(self._find_retired, survivor, reads_only=True):
            if not (await self._is_gone(survivor) or await self._is_gone(chart)):
                for each in retracting:
                    await self._retractor.retract(chart, each, system, survivor)

    def _find_retired(self, survivor: bytes) -> list[bytes]:
        merged = list_merged_charts(self._index.store, self._index.person_of(survivor))
        return [each.chart for each in merged if each.relation == "replaces"]

    async def _is_gone(self, chart: bytes) -> bool:
        store = self._index.store
        return await store.registrar.is_gone(chart, await in_thread(store.mrns_of, chart))

    def _convert(self, chart: bytes, version: bytes) -> tuple[list[Conversion], str]:
        """Return the conversions and the system of an original. A withdrawn or erased one has none."""
        components = self._components
        settings = components.held.conversion_settings
        first = load_versions(components.ledger.state, version)[0]
        records = IngestRecordLookup(components.fact_store, chart)
        workspace = PlanningWorkspace(components, records, first, ConversionCache(None, settings))
        content, system = workspace.read_original(workspace.newest)
        return convert_cda_or_hl7v2(content, settings) if content else [], system


def _may_take_back(conversion: Conversion) -> bool:
    is_current = conversion.format in ("ccda", "hl7v2") and not conversion.is_superseded
    return is_current and conversion.message_type != "ADT" and not takes_nothing_back(conversion)


def _without_allergies(conversion: Conversion) -> Conversion:
    facts = [fact for fact in conversion.facts if all(each.type != ALLERGY for each in (fact, *fact.quotes))]
    return dataclasses.replace(conversion, facts=facts)
