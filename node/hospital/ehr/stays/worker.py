"""Makes the ledger agree with the treatments that ``rules`` derive. Nothing else in a node declares or ends one.

A *treatment* is the hospital's declaration on the ledger that it treats a patient, which lets its clinicians read
(docs/rules/ehr.md). No message changes one directly. A *review* loads a chart's *situation*, such as its visits and
protections, derives the treatment that it should have, and sends a transaction if the ledger differs. So a review can
be repeated at any time. It covers all matched charts of the person. Charts in care are also reviewed every six hours,
which prolongs a long stay in time.

A chart's *row* has what the visits do not tell: a declaration or an end by hand, and ``expected``. Those are the
*terms* (end and reason) that the ledger had, followed by those of transactions under way. They are stored before a
transaction is sent, so the worker recognises its own change after a crash. Other terms are a change that the store does
not know:

* A treatment that no visit or declaration explains is *adopted*, and counts like a declaration. Otherwise a restore
  would lock the clinicians out.
* If the ledger's treatment was ended or shortened, and has not simply run out, the row's declaration and earlier visits
  no longer count. Otherwise a restore would open the chart again.

After a start, no review runs until the ledger is current, and the node has asked its peers for opt-outs and
protections.

Example: the node is restored to Monday's backup, and so lacks Tuesday's admission. The ledger has that treatment, but
the row expects none. It is adopted, and lasts until it expires or the discharge arrives.
"""

import heapq
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack
from functools import cache, partial
from typing import NamedTuple, override
from weakref import WeakValueDictionary

from msgspec.structs import replace

from caretrace.protocol.consent import ExclusionEnded, ExclusionSet
from caretrace.protocol.treatment import DeclareTreatment, EndTreatment, TreatmentDeclared, TreatmentEnded
from node.hospital.ehr.stays.rules import (
    DAY_S,
    CarePeriod,
    Situation,
    TreatmentLimits,
    care_periods,
    derive_treatment,
    is_stay_silent,
)
from node.hospital.ehr.stays.situation import ChartTreatment, SituationReader, Terms
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.patient_worker import PersistentPatientWorker
from node.hospital.member.threads import in_thread
from node.hospital.member.waves import WaveLock
from node.hospital.member.workers import CommittedBlock, run_jobs_concurrently
from node.hospital.people.mpi_store import find_chart_by_mrns
from node.hospital.people.unclaimed import PatientRegistrationError
from node.hospital.vault.data_keys import DataKeyStore
from node.ledger.contracts.entries import member_and_predecessors
from node.ledger.contracts.treatment import (
    TREATING,
    TREATMENT_GROUND,
    TREATMENTS,
    TreatmentEntry,
    load_unexpired_treatment,
)
from node.ledger.views.people import all_patients
from node.settings.config import EhrSettings

LIFETIME_S = 60
REVIEW_EVERY_S = 6 * 3600
"""Less than half of the shortest ``treatment_days``, so that a stay is prolonged in time."""
CHARTS_AT_ONCE = 32
_RETRIES_KEPT = 8
_SCANNED = "treatments of earlier releases"
# The ledger's refusals of a change that is in force already.
_UNCHANGED = ("treatment.same", "treatment.not_found")
_Change = DeclareTreatment | EndTreatment

log = logging.getLogger("caretrace.source")


class _Outlook(NamedTuple):
    """What follows from a situation. Merged charts usually have the same.

    Attributes:
        due_s: when the chart needs its next review; None if it needs none.
        has_periods: it has a period of care, or would have one without an end by hand.
        opened_ms: the newest of its visits' ``opened_ms``.
    """

    wanted: CarePeriod | None
    is_stay_silent: bool
    due_s: int | None
    has_periods: bool
    opened_ms: int


class _Review(NamedTuple):
    """What a review has found about one chart. ``change`` is what the ledger lacks."""

    chart: bytes
    row: ChartTreatment
    outlook: _Outlook
    change: _Change | None
    has_silent_stay: bool


def _derive_outlook(limits: TreatmentLimits, now_s: int, situation: Situation) -> _Outlook:
    periods = care_periods(situation, limits, now_s)
    starts = (each.start_s for each in periods if each.start_s > now_s)
    return _Outlook(
        wanted=derive_treatment(situation, limits, now_s),
        is_stay_silent=is_stay_silent(situation, limits, now_s),
        due_s=min([now_s + REVIEW_EVERY_S, *starts]) if periods else None,
        has_periods=bool(care_periods(replace(situation, ended_ms=0), limits, now_s)),
        opened_ms=max((each.opened_ms for each in situation.visits), default=0),
    )


class TreatmentWorker(PersistentPatientWorker):
    """The treatments of one hospital. Methods raise ``PatientRegistrationError`` if the ledger does not take one.

    Attributes:
        silent_stays: the charts about which the desk must say whether the patient is still here.
    """

    name = "treatments"
    stored_as = b"treatments to review"
    needs_current_ledger = True

    def __init__(
        self, context: MemberContext, data_keys: DataKeyStore, settings: EhrSettings, situations: SituationReader
    ) -> None:
        """Review all charts with a treatment or a visit after each start, and then every few hours."""
        super().__init__(context, data_keys)
        self.limits = TreatmentLimits(settings.treatment_days * DAY_S, settings.follow_up_days * DAY_S)
        self.situations = situations
        self.silent_stays = set[bytes]()
        self.on_restricted: Callable[[bytes], None] = lambda _chart: None
        self._rows = situations.rows
        self._due_s = dict[bytes, int]()
        self._must_load = True
        self._could_declare = self.may_declare()
        self._locks = WeakValueDictionary[bytes, WaveLock]()

    def current(self, chart: bytes) -> TreatmentEntry | None:
        """Return this hospital's treatment on a chart, if it has begun."""
        now_s = self._context.now_s()
        found = load_unexpired_treatment(self._context.state, chart, self._context.member, now_s)
        return found if found and found.start_s <= now_s else None

    async def review(self, *charts: bytes) -> None:
        """Bring the treatments on some people's charts up to date now. After a failure, the worker tries again."""
        try:
            if not await self._review_people(charts):
                self.enqueue(*charts)
        except BaseException:
            self.enqueue(*charts)
            raise

    async def on_restriction(self, mrns: Iterable[str]) -> None:
        """Review the charts of some MRNs soon, because a protection or an opt-out has begun or ended."""
        index = self.situations.index
        for mrn in mrns:
            known = await in_thread(index.names.by_mrn, mrn)
            chart = await in_thread(find_chart_by_mrns, index.mrn_index, [index.own_mrn(mrn) or mrn])
            for each in filter(None, (chart, known.did if known else None)):
                self.enqueue(each)
                self.on_restricted(each)

    # --- By hand ------------------------------------------------------------------------------------------------------

    async def declare(self, asked: DeclareTreatment) -> tuple[DeclareTreatment, bytes | None]:
        """Replace a chart's declaration. Return the treatment with its visits, and the transaction if there is one."""
        chart = asked.patient
        now_s = self._context.now_s()
        async with self._locks.setdefault(chart, WaveLock()):
            row = await in_thread(self._load_row, chart)
            others = await in_thread(self.situations.situation_of, chart, replace(row, declared=None))
            if others.refusal_code:
                raise PatientRegistrationError(others.refusal_code, "the patient is protected, or has opted out")
            since_ms = max(self._context.wall_ms(), others.ended_ms + 1)
            period = CarePeriod(start_s=asked.start_s, end_s=asked.end_s, reason=asked.reason, since_ms=since_ms)
            wanted = derive_treatment(replace(others, declared=[*others.declared, period]), self.limits, now_s)
            if wanted and asked.start_s <= now_s < asked.end_s:
                entry = self.current(chart)
                end_s = entry.end_s if entry and _fulfils(entry, wanted, now_s) else wanted.end_s
                asked = replace(asked, end_s=end_s, reason=wanted.reason)
            return asked, await self._commit(asked, row, replace(row, declared=period))

    async def end(self, chart: bytes) -> bytes | None:
        """End a chart's declaration, and the effect of its visits so far. Return the transaction if there is one."""
        async with self._locks.setdefault(chart, WaveLock()):
            row = await in_thread(self._load_row, chart)
            visits = (await in_thread(self.situations.situation_of, chart, row)).visits
            ended_ms = max([self._context.wall_ms(), *(each.opened_ms for each in visits)])
            ended = replace(row, declared=None, ended_ms=ended_ms)
            return await self._commit(EndTreatment(chart), ended, ended)

    async def copy_declaration(self, source: bytes, target: bytes) -> None:
        """Give a declaration by hand to the chart that replaces another one, unless that has its own."""
        declared = (await in_thread(self._load_row, source)).declared
        async with self._locks.setdefault(target, WaveLock()):
            row = await in_thread(self._load_row, target)
            await in_thread(self._rows.put, target, replace(row, declared=row.declared or declared))

    # --- The worker ---------------------------------------------------------------------------------------------------

    @override
    def on_block(self, block: CommittedBlock) -> None:
        """Also review all charts after a vote that lets this hospital declare treatments."""
        super().on_block(block)
        if self._could_declare != self.may_declare():
            self._could_declare = not self._could_declare
            self.rescan()

    @override
    def jobs_in_block(self, block: CommittedBlock) -> Iterator[bytes]:
        """Yield the charts whose treatment by this hospital, or whose exclusions, have changed."""
        for _, event in block.events("treatment."):
            if isinstance(event, TreatmentDeclared | TreatmentEnded) and event.member == self._context.member:
                yield event.patient
        events = (event for _, event in block.events(("consent.exclude", "consent.end_exclusion")))
        yield from (each.patient for each in events if isinstance(each, ExclusionSet | ExclusionEnded))

    @override
    def rescan(self) -> None:
        """Review all charts again."""
        self._must_load = True
        super().rescan()

    @override
    async def pending_jobs(self) -> set[bytes]:
        """Return the unfinished charts, and some that are due. So a long list does not delay a new protection."""
        if self._must_load:
            self._due_s |= dict.fromkeys(await in_thread(self._list_charts), 0)
            self._must_load = False
        now_s = self._context.now_s()
        due = [chart for chart, due_s in self._due_s.items() if due_s <= now_s and chart not in self.pending]
        if len(due) > CHARTS_AT_ONCE:
            self._rescan_within(1.0)
        return {
            *await super().pending_jobs(),
            *heapq.nsmallest(CHARTS_AT_ONCE, due, key=lambda e: self._due_s.get(e, 0)),
        }

    @override
    async def work_for(self, patients: Sequence[bytes]) -> list[bytes]:
        """Review several people at once, so that their transactions share blocks."""
        unfinished = []
        for first in range(0, len(patients), CHARTS_AT_ONCE):
            unfinished += await run_jobs_concurrently(patients[first : first + CHARTS_AT_ONCE], self._try_review)
        return unfinished

    async def _try_review(self, chart: bytes) -> bool:
        try:
            return await self._review_people([chart])
        except PatientRegistrationError as error:
            log.warning("a treatment cannot be declared or ended now; the node retries: %s", error)
            return False

    def _list_charts(self) -> list[bytes]:
        """Return the charts with a row. Once, add a row for each treatment that an earlier release has declared."""
        store = self._data_keys.store
        if self.may_declare() and not store.get_metadata(_SCANNED):
            treated = [did for did, _ in all_patients(self._context.ledger) if self._may_be_in_care(did)]
            with store.transaction():
                for chart in treated:
                    self._store_if_missing(chart)
            store.set_metadata(_SCANNED, 1)
        return [chart for chart, _ in self._rows.items()]

    def _may_be_in_care(self, chart: bytes) -> bool:
        """Earlier releases let the treatment of a stay run out while the patient was in bed."""
        last = TREATMENTS.get(self._context.state, chart, self._context.member)
        return bool(self._on_ledger(chart) or (last and last.reason == "inpatient"))

    # --- One review ---------------------------------------------------------------------------------------------------

    async def _review_people(self, charts: Sequence[bytes]) -> bool:
        """Return False if the ledger, or the protections and opt-outs, may still be outdated after a start."""
        pending = await in_thread(self._charts_of_people, charts)
        if not self._context.is_current() or await self.situations.index.registrar.lacks_tombstones():
            for chart in charts:
                await in_thread(self._store_if_missing, chart)
            return False
        async with AsyncExitStack() as locks:
            for chart in sorted(pending):  # In one order, so that two reviews never wait for each other.
                await locks.enter_async_context(self._locks.setdefault(chart, WaveLock()))
            while pending:
                reviews = await in_thread(self._review_until_change, pending)
                for review in reviews:
                    await self._carry_out(review)
                pending = pending[len(reviews) :]
        return True

    def _charts_of_people(self, charts: Sequence[bytes]) -> list[bytes]:
        """Own charts come first, because the others inherit what these have adopted."""
        with self._data_keys.store.cached_reads():
            same = [each for chart in charts for each in self.situations.same_charts(chart)]
            former = (each for row in filter(None, map(self._rows.get, charts)) for each in row.matches)
            return [*dict.fromkeys((*filter(self.situations.has_mrn, same), *charts, *same, *former))]

    def _store_if_missing(self, chart: bytes) -> None:
        with self._rows.transaction():
            if self._rows.get(chart) is None:
                self._rows.put(chart, ChartTreatment())

    def _review_until_change(self, charts: Sequence[bytes]) -> list[_Review]:
        """Review charts from one reading of the store, up to the first that may change the situation of the next.

        Save the rows of those that need no transaction.
        """
        now_s = self._context.now_s()
        outlook_of = cache(partial(_derive_outlook, self.limits, now_s))
        reviews = []
        with self._data_keys.store.cached_reads():
            for chart in charts:
                row, stored = self._load_row(chart), self._rows.get(chart)
                outlook = outlook_of(self.situations.situation_of(chart, row))
                change = self._change_for(chart, outlook.wanted, now_s)
                is_silent = outlook.is_stay_silent and self.may_declare() and bool(self.situations.index.mrns_of(chart))
                reviews.append(_Review(chart, row, outlook, change, is_silent))
                if change or row.concerns_matches or (stored and stored.concerns_matches):
                    break
            with self._rows.transaction():
                for review in reviews:
                    if not review.change:
                        self._save_row(review.chart, review.row, review.outlook)
        return reviews

    async def _carry_out(self, review: _Review) -> None:
        chart, row, outlook, change, has_silent_stay = review
        if change:
            await self._commit(change, row, row)
        if has_silent_stay:
            self.silent_stays.add(chart)
        else:
            self.silent_stays.discard(chart)
        if outlook.due_s is None:
            self._due_s.pop(chart, None)
        else:
            self._due_s[chart] = outlook.due_s

    def _change_for(self, chart: bytes, wanted: CarePeriod | None, now_s: int) -> _Change | None:
        context = self._context
        if wanted is None:
            return EndTreatment(chart) if self._on_ledger(chart) else None
        entry = load_unexpired_treatment(context.state, chart, context.member, now_s)
        # A predecessor's treatment is not widened to this member's staff without a visit or a declaration.
        standing = self._on_ledger(chart) if wanted.is_adopted else entry
        if not self.may_declare() or (standing and _fulfils(standing, wanted, now_s)):
            return None
        if wanted.start_s > now_s:
            planned = DeclareTreatment(chart, wanted.start_s, wanted.end_s, wanted.reason)
            return EndTreatment(chart) if self.current(chart) else planned
        # By the newest block, so that the treatment permits the next read.
        start_s = min(context.ledger.head.header.time_ms // 1000, entry.start_s if entry else now_s)
        return DeclareTreatment(chart, start_s, wanted.end_s, wanted.reason)

    def _load_row(self, chart: bytes) -> ChartTreatment:
        """Return a chart's row, with the changes of the ledger that it does not know, as after a restore."""
        context = self._context
        now_s = context.now_s()
        row = self._rows.get(chart) or ChartTreatment()
        row = replace(row, matches=self.situations.same_charts(chart))
        entry = self._on_ledger(chart)
        terms = _terms_of(entry)
        names = member_and_predecessors(context.member, context.state)
        if entry is None and any(TREATMENTS.get(context.state, chart, each) for each in names):
            # It has run out, or a vote has ended it. A vote ends a declaration for good.
            is_voted_off = any(each and each[0] > now_s for each in row.expected)
            row = replace(row, declared=None if is_voted_off else row.declared)
        elif terms not in row.expected:
            # ``each[0]`` is an expected end. If the ledger's is before them all, somebody has ended or shortened it.
            if all(each and each[0] > (entry.end_s if entry else 0) for each in row.expected):
                row = replace(row, declared=None, ended_ms=max(row.ended_ms, row.expected_ms))
            if entry:
                row = self._adopt(chart, row, entry)
        if row.expected != (terms,):
            # An unanswered transaction may still be committed.
            is_under_way = terms in row.expected and context.wall_ms() < row.expected_ms + LIFETIME_S * 1000
            row = row if is_under_way else replace(row, expected=(terms,))
        return row

    def _adopt(self, chart: bytes, row: ChartTreatment, entry: TreatmentEntry) -> ChartTreatment:
        """Keep a treatment that neither a visit nor a declaration explains."""
        periods = care_periods(self.situations.situation_of(chart, row), self.limits, self._context.now_s())
        if any(each.end_s + each.slack_s >= entry.end_s >= each.start_s for each in periods):
            return row
        adopted = CarePeriod(
            start_s=entry.start_s, end_s=entry.end_s, reason=entry.reason, since_ms=entry.time_ms, is_adopted=True
        )
        return replace(row, declared=adopted)

    def _save_row(self, chart: bytes, row: ChartTreatment, outlook: _Outlook) -> None:
        """Keep a row for as long as it has an effect, or its chart needs further reviews."""
        is_needed = any(row.expected) or outlook.has_periods
        if len(row.expected) == 1:
            row = replace(row, expected_ms=max(row.expected_ms, outlook.opened_ms))
        stored = self._rows.get(chart)
        if is_needed and row != stored:
            self._rows.put(chart, row)
        elif stored and not is_needed:
            self._rows.remove(chart)

    async def _commit(self, change: _Change, before: ChartTreatment, after: ChartTreatment) -> bytes | None:
        """Commit a change, and store the row ``after`` it. Return its transaction; None if it has changed nothing."""
        context = self._context
        terms = _terms_of(change) if isinstance(change, DeclareTreatment) else None
        now_ms = context.wall_ms()
        await in_thread(
            self._rows.put,
            change.patient,
            replace(
                before, expected=(before.expected[0], *before.expected[1:][-_RETRIES_KEPT:], terms), expected_ms=now_ms
            ),
        )
        sent = await context.send(change, context.now_s() + LIFETIME_S)
        if not isinstance(sent, bytes):
            raise PatientRegistrationError(sent.code, sent.detail, is_transient=True)
        refusal = await await_acceptance_or_refusal(context.ledger, context.commits, sent)
        if refusal and refusal[0] not in _UNCHANGED:
            raise PatientRegistrationError(*refusal, is_transient=refusal[0].startswith("tx."))
        await in_thread(self._rows.put, change.patient, replace(after, expected=(terms,), expected_ms=now_ms))
        return None if refusal else sent

    def _on_ledger(self, chart: bytes) -> TreatmentEntry | None:
        """Return this member's treatment of a chart that has not ended, or else a predecessor's."""
        context = self._context
        names = member_and_predecessors(context.member, context.state)
        entries = (load_unexpired_treatment(context.state, chart, each, context.now_s()) for each in names)
        return next(filter(None, entries), None)

    def may_declare(self) -> bool:
        """Tell whether treatments permit reads on this network, and this member treats patients."""
        state = self._context.state
        return TREATMENT_GROUND.get(state) is not None and bool(TREATING.get(state, self._context.member))


def _terms_of(treatment: TreatmentEntry | DeclareTreatment | None) -> Terms:
    return (treatment.end_s, treatment.reason) if treatment else None


def _fulfils(entry: TreatmentEntry, wanted: CarePeriod, now_s: int) -> bool:
    begins_alike = max(entry.start_s, now_s) == max(wanted.start_s, now_s)
    return begins_alike and entry.reason == wanted.reason and 0 <= wanted.end_s - entry.end_s <= wanted.slack_s
