"""Finds what is hidden from a delegate or guardian, for lists, single records, trails, exports, notices and e-mail.

The custodians decide, by their release policy (``withheld``). For the records of a silent one, the holders of copies
do. A record that nobody has judged is *unknown*, and counts as hidden if the ledger shows that anything can be: the
reader is a guardian, or an exclusion binds them. A list then has the gap ``unreachable``.

Example: Eva hides March from her son, and south holds a procedure of that month. While south is stopped, his list and
his trail at north lack all of south's records, and the list says that south does not answer.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache, partial
from typing import NamedTuple

import trio

from node.formats.analysis.sensitive_topics import GENETICS
from node.hospital.member.batching import run_concurrently
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.records.search.withheld import WithheldRecords
from node.hospital.records.search.withheld_messages import WithheldRequest, WithheldResponse
from node.ledger.contracts.entries import CUSTODIANS, PEOPLE, RECORDS, Patient, RecordEntry
from node.ledger.contracts.record_state import load_holders, load_record_facts, require_record, serving_members
from node.ledger.contracts.signers import DELEGATES, DELEGATIONS, active_member_or_successor
from node.ledger.views.activations import is_activated_by
from node.ledger.views.delegates import is_bound_by_exclusions, is_hidden_by_ledger, is_other_persons_guardian
from node.ledger.views.rendering import walk_records

FRESH_S = 10.0
"""How long an answer about a chart without a new record or rule is kept. One page makes many requests."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HiddenRecords:
    """What one reader must not learn of a chart.

    Attributes:
        is_limited: the reader may know that something can be hidden. An exclusion in another chart does not show.
        closed: those of the hidden ``records`` that a guardian does not get as a clinician either.
        unknown: the records that count as hidden because the ``silent`` members have not answered.
        messages: raw messages. They are no secret, but lists leave them out.
        newest: the newest record that the answer covers.
    """

    is_limited: bool = False
    records: frozenset[bytes] = frozenset()
    closed: frozenset[bytes] = frozenset()
    unknown: frozenset[bytes] = frozenset()
    silent: frozenset[str] = frozenset()
    messages: frozenset[bytes] = frozenset()
    newest: bytes | None = None

    @property
    def needs_filter(self) -> bool:
        """Whether a response about the whole chart, such as the proof of its trail, may tell too much."""
        return self.is_limited or bool(self.records or self.unknown)

    def hides(self, record: bytes) -> bool:
        """Tell whether the reader must not learn of a record."""
        return record in self.records or record in self.unknown


NOTHING_HIDDEN = HiddenRecords()


class _Cached(NamedTuple):
    """``basis`` has the ledger's entries that change with each record, rule and appointment.

    With a ``height``, the answer ends at the next block.
    """

    basis: tuple[object, ...]
    height: int | None
    has_messages: bool
    hidden: HiddenRecords
    until_s: float


class DelegateFilter:
    """Asks the holders of a chart, and joins their answers."""

    def __init__(self, context: MemberContext, holders: WithheldRecords) -> None:
        self._context = context
        self._holders = holders
        self._answers = dict[tuple[bytes, bytes], _Cached]()

    async def hidden_from(self, reader: bytes | None, patient: bytes, *, for_list: bool = False) -> HiddenRecords:
        """Return nothing unless the reader acts for the patient. Only ``for_list`` are the ``messages`` complete."""
        state = self._context.state
        person = PEOPLE.get(state, patient)
        if reader is None or not isinstance(person, Patient) or reader not in DELEGATES.get(state, patient):
            return NOTHING_HIDDEN
        is_bound = is_bound_by_exclusions(state, reader, patient, self._context.now_s())
        if not is_bound and is_activated_by(state, patient, reader):
            return NOTHING_HIDDEN
        height = self._context.ledger.head.height
        is_judged = is_bound or is_other_persons_guardian(state, patient, reader)
        basis = (person, DELEGATIONS.get(state, patient, reader), is_bound)
        now_s = trio.current_time()
        last = self._answers.get((patient, reader))
        is_fresh = last is not None and last.basis == basis and last.height in (None, height) and now_s < last.until_s
        if last is None or not is_fresh or (for_list and not last.has_messages):
            request = WithheldRequest(patient, reader, height, "delegate-list" if for_list else "delegate")
            hidden, have_all_answered = await self._ask_holders(request, person.newest_record, is_bound=is_bound)
            # Any block may bring an exclusion in another of her charts. So a question is repeated if that is cheap:
            # no record is judged, and no custodian makes the reader wait in vain.
            at_height = height if have_all_answered and not is_judged else None
            last = _Cached(basis, at_height, for_list or is_judged, hidden, trio.current_time() + FRESH_S)
            self._answers = {key: each for key, each in self._answers.items() if now_s < each.until_s}
            self._answers[patient, reader] = last
        return last.hidden

    async def _ask_holders(
        self, request: WithheldRequest, newest: bytes | None, *, is_bound: bool
    ) -> tuple[HiddenRecords, bool]:
        """Also return whether each custodian that is still a member has answered."""
        state = self._context.state
        acting_for = cache(partial(active_member_or_successor, state=state))
        custodians = {*map(acting_for, CUSTODIANS.get(state, request.patient))}
        answers = await self._ask(filter(None, custodians), request)
        is_guardian = is_other_persons_guardian(state, request.patient, request.reader)
        # The records whose custodian is silent or gone, each with the members that serve it.
        orphans = dict[bytes, tuple[str, ...]]()

        def find_orphans() -> None:
            for record, entry in walk_records(state, request.patient):
                if acting_for(entry.custodian) not in answers:
                    orphans[record] = serving_members(state, load_holders(state, record, entry))

        if (is_bound or is_guardian) and not custodians <= answers.keys():
            await in_thread(find_orphans, reads_only=True)
            with_copies = {member for holders in orphans.values() for member in holders}
            answers |= await self._ask(with_copies - custodians, request)

        def join() -> HiddenRecords:
            judges = {record: next((each for each in its if each in answers), None) for record, its in orphans.items()}

            def judge_of(record: bytes) -> str | None:
                entry = RECORDS.get(state, record)
                return judges.get(record, acting_for(entry.custodian) if entry else None)

            # Attack: a member hides another hospital's records from a parent.
            named = ((member, *each) for member, answer in answers.items() for each in answer.records)
            causes = {record: cause for member, record, cause in named if judge_of(record) == member}
            unjudged = {record: require_record(state, record) for record, judge in judges.items() if judge is None}
            closed = {record for record, cause in causes.items() if cause == "closed"}
            closed.update(each for each in unjudged if is_guardian and self._may_be_sensitive(each, unjudged[each]))
            # Nobody will ever answer for the records of a member that has left.
            waiting = {each: member for each, entry in unjudged.items() if (member := acting_for(entry.custodian))}
            now_s = self._context.now_s()
            records = {record for record, cause in causes.items() if cause != "silent"} | (closed - waiting.keys())
            records.update(
                each
                for each in unjudged.keys() - waiting.keys()
                if is_hidden_by_ledger(state, request.reader, each, now_s)
            )
            has_limits = any(each.scope != "all" for each in answers.values())
            return HiddenRecords(
                is_limited=is_bound or (is_guardian and (bool(closed or records) or has_limits)),
                records=frozenset(records),
                closed=frozenset(closed),
                unknown=frozenset(waiting),
                silent=frozenset(waiting.values()),
                messages=frozenset(record for record, cause in causes.items() if cause == "silent"),
                newest=newest,
            )

        return await in_thread(join, reads_only=True), custodians - {None} <= answers.keys()

    async def _ask(self, members: Iterable[str], request: WithheldRequest) -> dict[str, WithheldResponse]:
        names = sorted(members)
        answers = await run_concurrently([partial(self._holders.ask, member, request) for member in names])
        return {member: answer for member, answer in zip(names, answers, strict=True) if answer}

    def _may_be_sensitive(self, record: bytes, entry: RecordEntry) -> bool:
        return bool(entry.tags) or GENETICS in load_record_facts(self._context.state, record, entry).categories
