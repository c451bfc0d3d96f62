"""Withholds the stored messages of a visit that the EHR has moved to another patient, until the desk decides."""

import logging
from collections.abc import Callable, Collection, Iterator

from msgspec.structs import replace

from caretrace.protocol.ids import IdKind
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.hl7v2.events import Hl7Event, parse_hl7_event
from node.hospital.ehr.fhir.ingest import NO_FILE, EhrIngester
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.member.threads import in_thread
from node.hospital.people.linked_charts import StoredChartRelations
from node.hospital.people.mpi import MrnReview, MrnReviewChanged
from node.hospital.records.conversion.plan import UNREADABLE
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.labels.sensitive import current_records
from node.hospital.records.store.derivation_table import ConversionRoleFlags

log = logging.getLogger("caretrace.custody")


class MovedVisits:
    """Each MRN has a review, which is a gap in its chart. Both public methods can be repeated after an interruption."""

    def __init__(self, components: IngestComponents, index: MasterPatientIndex, ingester: EhrIngester) -> None:
        self._components = components
        self._index = index
        self._ingester = ingester

    async def withhold(self, wrong_mrn: str, right_mrn: str, visits: Collection[str], account: str) -> None:
        """Withhold the messages of some visits, or of an account. A move back releases them."""
        wrong = await self._index.chart_of(wrong_mrn)
        right = await self._index.chart_of(right_mrn)
        moved = await in_thread(self._find_messages, wrong, visits, account) if wrong and wrong != right else []
        own = await in_thread(self._find_messages, right, visits, account) if right else []
        await self._change_withheld(wrong_mrn, right_mrn, lambda before: (*dict.fromkeys((*before, *moved)),))
        await self._change_withheld(
            right_mrn, wrong_mrn, lambda before: tuple(each for each in before if each not in own)
        )

    async def assign(self, wrong_mrn: str, right_mrn: str, theirs: Collection[str]) -> None:
        """Withdraw the messages that are the right patient's, and release the rest.

        They do not move, because their content names the wrong person. The desk has them sent again.
        """
        wrong = await self._index.chart_of(wrong_mrn)
        right = await self._index.chart_of(right_mrn)
        if wrong:
            for record in theirs:
                await self._ingester.withdraw(wrong, record, right or NO_FILE)
        of_right = await self._review(right_mrn, wrong_mrn)
        of_right = replace(of_right, records=(*dict.fromkeys((*of_right.records, *theirs)),))
        await self._index.apply(
            MrnReviewChanged(right_mrn, of_right, is_open=bool(of_right.records or of_right.withheld))
        )
        await self._change_withheld(wrong_mrn, right_mrn, lambda _: ())
        # An admission lists the allergies of whom it names, so those may have been the wrong patient's own.
        of_wrong = await self._review(wrong_mrn, right_mrn)
        if not (of_wrong.records or any(map(self._has_allergies, theirs))):
            await self._index.apply(MrnReviewChanged(wrong_mrn, of_wrong, is_open=False))

    async def _review(self, mrn: str, other: str) -> MrnReview:
        reviews = (await in_thread(self._index.store.load, mrn)).state.reviews
        found = (review for review in reviews if (review.kind, review.other) == ("account", other))
        return next(found, MrnReview("account", other))

    async def _change_withheld(
        self, mrn: str, other: str, change: Callable[[tuple[str, ...]], tuple[str, ...]]
    ) -> None:
        review = await self._review(mrn, other)
        withheld = change(review.withheld)
        chart = await self._index.chart_of(mrn)
        if chart and withheld != review.withheld:
            # The other patient may have no chart, so the chart itself stands in for hers.
            before = {(chart, IdKind.RECORD.parse(record)) for record in review.withheld}
            after = [(chart, IdKind.RECORD.parse(record)) for record in withheld]

            def changed(now: StoredChartRelations) -> StoredChartRelations:
                others = (pair for pair in now.unassigned if pair not in before)
                return replace(now, unassigned=(*dict.fromkeys((*others, *after)),))

            await in_thread(self._index.relations.change, chart, changed)
        await self._index.apply(MrnReviewChanged(mrn, replace(review, withheld=withheld), is_open=True))

    def _has_allergies(self, record: str) -> bool:
        outline = self._components.held.knowledge().outline(IdKind.RECORD.parse(record))
        return outline is not None and "allergy" in outline.categories

    def _find_messages(self, chart: bytes, visits: Collection[str], account: str) -> list[str]:
        """Return the records of some visits or of an account, the oldest first. This blocks."""
        numbers = {
            record: (event.visit, bool(account) and any(patient.account == account for patient in event.subjects))
            for record, event in self._read_messages(chart)
        }
        # A result may name only the visit of the account.
        moved = {*visits, *(visit for visit, is_of_account in numbers.values() if is_of_account)} - {""}
        return [
            record for record, (visit, is_of_account) in reversed(numbers.items()) if is_of_account or visit in moved
        ]

    def _read_messages(self, chart: bytes) -> Iterator[tuple[str, Hl7Event]]:
        held = self._components.held
        store = self._components.fact_store
        for version, entry in current_records(self._components.ledger.state, chart):
            if ConversionRoleFlags.ORIGINAL not in held.derivations.role_of(entry):
                continue
            try:
                pieces = held.content(version, entry)
                if starts_like_hl7v2(beginning := next(pieces, b"")):
                    yield store.first_of(version), parse_hl7_event(beginning + b"".join(pieces))
            except (*UNREADABLE, ValueError):
                log.error("record %s is unreadable, and may be of a moved visit", IdKind.RECORD.id(version))
