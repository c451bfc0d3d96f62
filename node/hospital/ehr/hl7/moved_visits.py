"""Withholds the messages of a visit that the EHR has moved to another patient, until the desk decides.

An A44 or A45 says that an account or a visit was booked under the *wrong* MRN, and belongs to the *right* one. Here, a
*number* is a visit's or an account's (PV1-19, PID-18). A move is stored in three places:

* ``MOVED_NUMBERS`` has the numbers, so that later messages under the wrong MRN are withheld too.
* Both MRNs get an ``MrnReview`` of the kind ``account``. The records in its ``withheld`` are the desk's task.
* The wrong chart's ``StoredChartRelations.unassigned`` has the same records, and keeps readers from them.

The desk withdraws the right patient's messages, and releases the rest. No record moves to the other chart.
"""

import logging
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from caretrace.protocol.ids import IdKind
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.hl7v2.events import Hl7Event, parse_hl7_event
from node.hospital.ehr.fhir.ingest import NO_FILE, EhrIngester
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.member.threads import in_thread
from node.hospital.member.waves import WaveLock
from node.hospital.people.linked_charts import StoredChartRelations
from node.hospital.people.mpi import MrnReview, MrnReviewChanged
from node.hospital.people.mpi_store import find_chart_by_mrns
from node.hospital.records.derivation.plan import UNREADABLE
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.labels.sensitive import current_records
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.vault.table_rules import BY_MRN, Erase, Import, Merger
from node.hospital.vault.tables import ValueFamily

log = logging.getLogger("caretrace.custody")


def _adopt_moves(merger: Merger) -> None:
    own = MOVED_NUMBERS.open(merger.own)
    for mrn in merger.mrns:
        if moves := MOVED_NUMBERS.open(merger.old).get(mrn):
            adopted = {number: merger.renamed(right_mrn) for number, right_mrn in moves.items()}
            own.put(merger.renamed(mrn), adopted | (own.get(merger.renamed(mrn)) or {}))


MOVED_NUMBERS: ValueFamily[str, dict[str, str]] = ValueFamily(
    "visits moved from ",
    BY_MRN,
    dict[str, str],
    content="the visit and account numbers that the EHR has moved to other patients, each with that patient's MRN",
    on_damage="fail",
    at_merger=Import(_adopt_moves),
    at_forget=Erase(),
    after_restore="backup",
)


class VisitMove(NamedTuple):
    """The MRNs between which a visit has moved."""

    wrong_mrn: str
    right_mrn: str


class MovedVisits:
    """Each MRN has a review, which is a gap in its chart. All public methods can be repeated after an interruption."""

    def __init__(self, components: IngestComponents, index: MasterPatientIndex, ingester: EhrIngester) -> None:
        self._components = components
        self._index = index
        self._ingester = ingester
        self._moved_numbers = MOVED_NUMBERS.open(components.fact_store.data_keys)
        self._changing = WaveLock()

    async def withhold(self, wrong_mrn: str, right_mrn: str, visits: Collection[str], account: str) -> None:
        """Withhold the messages of some visits, or of an account. A move back releases them."""
        wrong = await self._index.chart_of(wrong_mrn)
        right = await self._index.chart_of(right_mrn)
        named = _numbers(visits, [account])
        moved = await in_thread(self._find_messages, wrong, named) if wrong and wrong != right else {}
        own = await in_thread(self._find_messages, right, named) if right else {}
        async with self._changing:
            await in_thread(self._forget_moves, right_mrn, named.union(*map(_numbers_in, own.values())))
            await in_thread(self._remember_move, VisitMove(wrong_mrn, right_mrn), named | _visits_in(moved))
            if wrong:
                await self._change_withheld(wrong_mrn, right_mrn, add=moved)
                await self._change_withheld(right_mrn, wrong_mrn, release=own)

    def find_move(self, mrn: str, event: Hl7Event) -> VisitMove | None:
        """Return the move that has taken a message's visit or account away from its patient. This blocks."""
        numbers = sorted(_numbers_in(event))
        own_mrns = self._mrns_of_patient(mrn) if numbers else []
        for wrong_mrn in own_mrns:
            moves = self._moved_numbers.get(wrong_mrn) or {}
            for right_mrn in filter(None, map(moves.get, numbers)):
                if right_mrn not in own_mrns:  # The two may have been merged since.
                    return VisitMove(wrong_mrn, right_mrn)
        return None

    async def withhold_later_message(self, move: VisitMove, chart: bytes, record: str) -> None:
        """Withhold a message whose sender has not heard of a move, unless the desk has withdrawn it before."""
        async with self._changing:
            if await in_thread(lambda: IngestRecordLookup(self._components.fact_store, chart).current(record)):
                await self._change_withheld(move.wrong_mrn, move.right_mrn, add=[record])
                await self._change_withheld(move.right_mrn, move.wrong_mrn)

    async def assign(self, wrong_mrn: str, right_mrn: str, shown: Collection[str], theirs: Collection[str]) -> None:
        """Withdraw the messages that are the right patient's, and release the rest of those ``shown`` to the desk.

        They do not move, because their content names the wrong person. The desk has them sent again.
        """
        wrong = await self._index.chart_of(wrong_mrn)
        right = await self._index.chart_of(right_mrn)
        if wrong:
            for record in theirs:
                await self._ingester.withdraw(wrong, record, right or NO_FILE)
        # If the desk keeps all, the move was wrong, and later messages of these visits stay too.
        staying = await in_thread(self._numbers_of_records, wrong, shown) if wrong and not theirs else set[str]()
        async with self._changing:
            await in_thread(self._forget_moves, wrong_mrn, staying)
            await self._settle_reviews(wrong_mrn, right_mrn, shown, theirs)

    async def _settle_reviews(
        self, wrong_mrn: str, right_mrn: str, shown: Collection[str], theirs: Collection[str]
    ) -> None:
        of_right = await self._review(right_mrn, wrong_mrn)
        of_right = replace(of_right, records=(*dict.fromkeys((*of_right.records, *theirs)),))
        await self._index.apply(
            MrnReviewChanged(right_mrn, of_right, is_open=bool(of_right.records or of_right.withheld))
        )
        await self._change_withheld(wrong_mrn, right_mrn, release=shown)
        # An admission lists the allergies of whom it names, so those may have been the wrong patient's own.
        of_wrong = await self._review(wrong_mrn, right_mrn)
        if not (of_wrong.records or of_wrong.withheld or any(map(self._has_allergies, theirs))):
            await self._index.apply(MrnReviewChanged(wrong_mrn, of_wrong, is_open=False))

    async def _review(self, mrn: str, other: str) -> MrnReview:
        reviews = (await in_thread(self._index.store.load, mrn)).state.reviews
        found = (review for review in reviews if (review.kind, review.other) == ("account", other))
        return next(found, MrnReview("account", other))

    async def _change_withheld(
        self, mrn: str, other: str, *, add: Collection[str] = (), release: Collection[str] = ()
    ) -> None:
        review = await self._review(mrn, other)
        withheld = tuple(record for record in dict.fromkeys((*review.withheld, *add)) if record not in release)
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
        outline = self._components.held.facts_reader().ledger_summary_of(IdKind.RECORD.parse(record))
        return outline is not None and "allergy" in outline.categories

    def _mrns_of_patient(self, mrn: str) -> list[str]:
        chart = find_chart_by_mrns(self._index.store.mrn_index, [mrn])
        return [*dict.fromkeys((mrn, *self._index.store.mrns_of(chart)))] if chart else [mrn]

    def _remember_move(self, move: VisitMove, numbers: set[str]) -> None:
        earlier = self._moved_numbers.get(move.wrong_mrn) or {}
        self._moved_numbers.put(move.wrong_mrn, earlier | dict.fromkeys(sorted(numbers), move.right_mrn))

    def _forget_moves(self, mrn: str, numbers: set[str]) -> None:
        for own_mrn in self._mrns_of_patient(mrn):
            if moves := self._moved_numbers.get(own_mrn):
                self._moved_numbers.put(own_mrn, {number: to for number, to in moves.items() if number not in numbers})

    def _numbers_of_records(self, chart: bytes, records: Collection[str]) -> set[str]:
        events = (event for record, event in self._read_messages(chart) if record in records)
        return {number for event in events for number in _numbers_in(event)}

    def _find_messages(self, chart: bytes, numbers: set[str]) -> dict[str, Hl7Event]:
        """Return the messages of some visits or of an account by their records, the oldest first. This blocks."""
        messages = [*self._read_messages(chart)][::-1]
        named = {record: event for record, event in messages if numbers & _numbers_in(event)}
        # A result may name only the visit of the account.
        moved = numbers | _visits_in(named)
        return {record: event for record, event in messages if moved & _numbers_in(event)}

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


def _numbers(visits: Collection[str], accounts: Collection[str] = ()) -> set[str]:
    """Return numbers in their stored form. A visit and an account may have the same one."""
    return {f"visit {visit}" for visit in visits if visit} | {f"account {account}" for account in accounts if account}


def _numbers_in(event: Hl7Event) -> set[str]:
    return _numbers([event.visit], [patient.account for patient in event.subjects])


def _visits_in(messages: Mapping[str, Hl7Event]) -> set[str]:
    return _numbers([event.visit for event in messages.values()])
