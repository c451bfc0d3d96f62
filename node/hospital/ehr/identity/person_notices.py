"""Tells the hospitals of a patient's verified charts of her opt-out, her death, and the topics that she hides.

One notice has all three, and replaces the previous one. It states only what this hospital knows by itself, so nothing
travels further. ``node.hospital.people.received_notices`` says what it does at the receiver.

* A topic is told only if its exclusion says that it may be, and never to a hospital from which she hides one by name.
* A hospital that was told something gets an empty notice when the cause or the match ends.
* An endless pass over all related charts finds what no event reports, such as an opt-out that expires.
* A notice is sent until its hospital has stored it.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import override

import trio
from msgspec.structs import replace

from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from caretrace.protocol.codes import TELLS_TOPIC
from caretrace.protocol.consent import ExclusionEnded, ExclusionSet, Provision
from caretrace.protocol.declaring import StateReader
from node.hospital.ehr.identity.discovery import is_hospital_of_chart, present_and_former_sponsors
from node.hospital.member.context import MemberContext
from node.hospital.member.patient_worker import PersistentPatientWorker
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import CommittedBlock, run_jobs_concurrently
from node.hospital.people.linked_charts import RELATIONS, SWEEP_ROWS, ChartRelationStore
from node.hospital.people.mpi_store import MpiStore
from node.hospital.people.person import Person, merged_group, person_of
from node.hospital.people.received_notices import (
    EXCLUSIONS_MAX,
    NOTHING,
    PersonNotice,
    ReceivedNoticeStore,
    certain_charts,
    exclusions_that_tell_topics,
)
from node.hospital.records.labels.rules import hospitals_denied_by_label
from node.hospital.records.labels.tags import label_tags
from node.hospital.records.labels.usage import label_rules, possible_label_key_holders
from node.hospital.records.store.held_records import find_label_key
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError
from node.hospital.vault.table_rules import BY_PATIENT, NO_NAMES, Merge, union
from node.hospital.vault.tables import Table
from node.ledger.contracts.entries import PEOPLE, Patient
from node.ledger.contracts.signers import active_members_or_successors
from node.ledger.contracts.treatment import treats_patients

_NEXT_ROWS_S = 30.0


class PersonNoticeRequest(Value, frozen=True):
    """A notice about the sender's ``chart``, as of block ``height``."""

    chart: Bytes32
    height: Uint
    notice: PersonNotice


PERSON_NOTICE_SERVICE: PeerRpcMethod[PersonNoticeRequest, bool] = PeerRpcMethod(
    "identity.person", Form(PersonNoticeRequest, 8192), Form(bool, 8), 3.0, lambda _: False
)


def _keeps_label_key(state: StateReader, member: str, chart: bytes) -> bool:
    return possible_label_key_holders(state, chart)[:1] == (member,)


class PersonNoticeExchange(PersistentPatientWorker):
    """Sends and stores these notices."""

    name = "person_notices"
    stored_as = b"charts with untold facts"
    needs_current_ledger = True

    def __init__(self, context: MemberContext, data_keys: DataKeyStore, index: MpiStore) -> None:
        super().__init__(context, data_keys)
        self._index = index
        self._relations = ChartRelationStore(data_keys)
        self._received = ReceivedNoticeStore(context, data_keys)
        self._told = _TOLD.open(data_keys)
        # What each hospital has got in this run, by chart.
        self._delivered = dict[str, dict[bytes, PersonNotice]]()
        self._token: trio.lowlevel.TrioToken | None = None

    def on_connected(self, member: str) -> None:
        """Tell a hospital again when it is back. It may have been restored, or upgraded."""
        self.enqueue(*self.pending, *self._delivered.pop(member, ()))

    def enqueue_from_thread(self, chart: bytes) -> None:
        """Check a chart once this thread's writes are visible. Before the worker has started, its pass does that."""
        if self._token:
            self._data_keys.store.after_commit(partial(self._token.run_sync_soon, self.enqueue, chart))

    @override
    def jobs_in_block(self, block: CommittedBlock) -> Iterator[bytes]:
        """Yield the charts whose exclusions have changed, if this hospital can read their topics."""
        events = (event for _, event in block.events(("consent.exclude", "consent.end_exclusion")))
        charts = (each.patient for each in events if isinstance(each, ExclusionSet | ExclusionEnded))
        return filter(partial(_keeps_label_key, self._context.state, self._context.member), charts)

    @override
    async def pending_jobs(self) -> set[bytes]:
        """Return the unfinished charts, and those among the next of the pass that have news."""
        self._token = trio.lowlevel.current_trio_token()
        charts, has_more = await in_thread(RELATIONS.open(self._data_keys).rows.sweep_names, SWEEP_ROWS, self.name)
        if has_more:
            self._rescan_within(_NEXT_ROWS_S)
        with_news = await in_thread(lambda: {*filter(self._has_news, charts)}, reads_only=True)
        return await super().pending_jobs() | with_news

    def _has_news(self, chart: bytes) -> bool:
        try:
            notices = self._notices(chart)
        except RowDamagedError, DataKeyDamagedError:
            return True  # Its job reports the damage, and stops no other.
        return any(self._delivered.get(member, {}).get(chart) != notice for member, notice in notices.items())

    @override
    async def work_for(self, patients: Sequence[bytes]) -> list[bytes]:
        """Send the notices about some charts. A hospital that does not respond is asked once in a round."""
        silent = set[str]()
        unfinished = []
        for patient in patients:
            for chart, notices in (await in_thread(self._prepare, patient)).items():
                if await run_jobs_concurrently(sorted(notices), partial(self._tell, chart, notices, silent)):
                    unfinished.append(patient)
        return unfinished

    def _prepare(self, patient: bytes) -> dict[bytes, dict[str, PersonNotice]]:
        """Return the notices about a chart and those merged with it. Store first who is told."""
        with self._relations.cached_reads():
            group = merged_group(self._relations, patient)
            linked = {link.chart for relations in group.values() for link in relations.graded}
            # A chart that is distinct from this one is not in its group, but may be in that of a member.
            is_shared = bool(self._hospitals_of([*linked]) - {self._context.member} or group[patient].distinct_charts)
            # Finding the person of each chart would cost the square of the group's size.
            to_tell = (chart for chart in group if is_shared or self._told.get(chart) or self._topics_of(chart))
            prepared = {chart: self._notices(chart) for chart in to_tell}
        with self._told.transaction():
            for chart, notices in prepared.items():
                if notices and sorted(notices) != self._told.get(chart):
                    self._told.put(chart, sorted(notices))
        return prepared

    async def _tell(self, chart: bytes, notices: dict[str, PersonNotice], silent: set[str], member: str) -> bool:
        context = self._context
        notice = notices[member]
        delivered = self._delivered.setdefault(member, {})
        if delivered.get(chart) == notice:
            return True
        delivered.pop(chart, None)  # It may store this notice, and yet not answer.
        request = PersonNoticeRequest(chart, context.ledger.head.height, notice)
        if member == context.member:
            await in_thread(self._received.receive, chart, member, notice)
        elif member in silent or not await PERSON_NOTICE_SERVICE.try_request(context.peers, member, request):
            silent.add(member)
            return False
        if notice == NOTHING:
            await in_thread(self._forget, chart, member)
        else:
            delivered[chart] = notice
        return True

    def _forget(self, chart: bytes, member: str) -> None:
        with self._told.transaction():
            if others := [each for each in self._told.get(chart) or () if each != member]:
                self._told.put(chart, others)
            else:
                self._told.remove(chart)

    def _notices(self, chart: bytes) -> dict[str, PersonNotice]:
        """Return the notice for each hospital that is to know something, or was told something. This blocks."""
        state = self._context.state
        own = self._context.member
        if not is_hospital_of_chart(state, own, chart):
            return {}
        with self._relations.cached_reads():
            person = person_of(self._relations, state, chart)
            notices = dict.fromkeys(active_members_or_successors(self._told.get(chart) or (), state), NOTHING)
            if (others := self._hospitals_of(person.verified) - {own}) and (facts := self._facts_of(person)) != NOTHING:
                notices |= dict.fromkeys(others, facts)
            if (holders := self._hospitals_of(certain_charts(state, person))) and (hidden := self._topics_of(chart)):
                for member in holders - (self._excluded_hospitals(chart) - {own}):
                    facts = notices.get(member, NOTHING)
                    notices[member] = replace(facts, exclusions=hidden.exclusions, topics=hidden.topics)
        return notices

    def _excluded_hospitals(self, chart: bytes) -> set[str]:
        """Return the hospitals from whose staff she hides a topic by name. A delegate is not its hospital's staff."""
        state = self._context.state

        def of_staff(rule: Provision) -> Provision:
            staff = (did for did in rule.practitioners if not isinstance(PEOPLE.get(state, did), Patient))
            return replace(rule, practitioners=tuple(staff))

        return hospitals_denied_by_label(state, map(of_staff, label_rules(state, chart, self._context.now_s())))

    def _hospitals_of(self, charts: Sequence[bytes]) -> set[str]:
        state = self._context.state
        sponsors = [member for chart in charts for member in present_and_former_sponsors(state, chart)]
        return {member for member in active_members_or_successors(sponsors, state) if treats_patients(member, state)}

    def _facts_of(self, person: Person) -> PersonNotice:
        registrar = self._index.registrar
        mrns = [mrn for each in (person.chart, *person.merged) for mrn in self._index.mrn_index.mrns_of(each)]
        times_ms = [time_ms for mrn in mrns for time_ms in registrar.protections.opt_out_times(mrn).values()]
        if objection := registrar.objections.for_chart(self._context.state, person.chart, mrns):
            times_ms.append(objection.cause.time_ms)
        return PersonNotice(max(times_ms, default=0), self._index.deaths.death_of(person.chart) is not None)

    def _topics_of(self, chart: bytes) -> PersonNotice | None:
        state = self._context.state
        exclusions = exclusions_that_tell_topics(state, chart)
        if not (0 < len(exclusions) <= EXCLUSIONS_MAX and _keeps_label_key(state, self._context.member, chart)):
            return None
        key = find_label_key(self._data_keys, chart)
        tags = label_tags(key) if key else {}
        # An exclusion under a key that was lost would seem to name no topic.
        if any({*tags.values()}.isdisjoint(each) for each in exclusions.values()):
            return None
        # An exclusion that has expired hides nothing, so nobody needs its topic.
        rules = (each for each in label_rules(state, chart, self._context.now_s()) if TELLS_TOPIC in each.tags)
        named = {tag for rule in rules for tag in rule.tags}
        topics = (topic for topic in tags.items() if topic[1] in named)
        return PersonNotice(exclusions=tuple(exclusions), topics=tuple(topics))

    @PERSON_NOTICE_SERVICE.handler
    async def on_notice(self, peer: str, request: PersonNoticeRequest) -> bool:
        """Store a notice about a peer's chart. Return False if the peer must send it again."""
        if not await self._context.catch_up(request.height):
            return False
        state = self._context.state
        if treats_patients(peer, state) and is_hospital_of_chart(state, peer, request.chart):
            notice = request.notice
            if not _keeps_label_key(state, peer, request.chart):
                # Attack: a custodian names a harmless topic, so that the hidden one opens.
                notice = replace(notice, exclusions=(), topics=())
            await in_thread(self._received.receive, request.chart, peer, notice)
        return True


_TOLD = Table(
    "told",
    BY_PATIENT,
    list[str],
    content="the hospitals that have a notice about a chart, and must learn when it ends",
    on_damage="rebuild",
    at_merger=Merge(union),
    at_forget=NO_NAMES,
    after_restore="backup",
)
