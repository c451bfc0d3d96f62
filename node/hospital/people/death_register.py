"""Answers "has this person died?" for the desk, the banner, treatments and mail. All methods block on the disk.

``deaths`` has the rules. A *statement* is one source's word under one MRN. The demographics have a copy of the result,
which ``has_death_copy`` marks, so that it is not taken for a further statement.
"""

from node.hospital.member.context import MemberContext
from node.hospital.people.deaths import (
    UNKNOWN_SOURCE,
    DeathStatement,
    StatementsByMrn,
    day_of_death,
    statements_in_force,
)
from node.hospital.people.demographics_store import DemographicsStore
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.people.mpi import MrnState
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.mrn_states import MRN_STATES
from node.hospital.people.person import person_of
from node.hospital.people.received_notices import ReceivedNoticeStore
from node.hospital.vault.data_keys import DataKeyStore


class DeathRegister:
    """Reads the statements that ``MpiStore`` has stored. A ``patient`` is a chart, or an MRN as it is stored."""

    def __init__(
        self, context: MemberContext, data_keys: DataKeyStore, mrn_index: MrnIndex, names: DemographicsStore
    ) -> None:
        self._context = context
        self._states = MRN_STATES.open(data_keys)
        self._relations = ChartRelationStore(data_keys)
        self._cached_reads = data_keys.store.cached_reads
        self._mrn_index = mrn_index
        self._names = names
        self.received = ReceivedNoticeStore(context, data_keys)

    def stops_hand_over(self, chart: bytes) -> bool:
        """Tell whether a chart's patient has died, as far as this hospital or that of a verified match knows."""
        notices = self.received.about(person_of(self._relations, self._context.state, chart))
        return any(each.has_died for each in notices) or self.death_of(chart) is not None

    def death_of(self, patient: bytes | str) -> str | None:
        """Return the day of a person's death: empty if it is unknown, and None if no source states a death."""
        return day_of_death(each for _, each in self.in_force(self.statements_of(patient)))

    def in_force(self, person: StatementsByMrn) -> list[tuple[str, DeathStatement]]:
        """Return the statements by which a person counts as dead, each with its MRN."""
        return [(mrn, each) for mrn, each in statements_in_force(person) if not self._is_merge_held(mrn)]

    def statements_of(self, patient: bytes | str, *, with_demographics: bool = True) -> StatementsByMrn:
        """Return the statements under all MRNs that a person has at this hospital."""
        found = dict[str, tuple[DeathStatement, ...]]()
        with self._cached_reads():
            pending = [patient] if isinstance(patient, str) else self._mrns_beside(patient)
            for mrn in pending:
                if mrn in found:
                    continue
                chart = self._mrn_index.owner(mrn)
                own = [*self._mrn_index.mrns_of(chart), mrn] if chart else [mrn]
                states = {each: self._states.get(each) or MrnState() for each in own}
                found |= {each: state.deaths for each, state in states.items()}
                if with_demographics:
                    found |= self._death_without_statement(states)
                pending.extend(each for state in states.values() for each in sorted(state.merged_with))
                if chart:
                    pending.extend(self._mrns_beside(chart))
        return found

    def _mrns_beside(self, chart: bytes) -> list[str]:
        """Return those of a chart and its direct matches. ``statements_of`` goes on from each, and so finds all."""
        matched = self._relations.relations(chart).matched
        return [mrn for each in (chart, *matched) for mrn in self._mrn_index.mrns_of(each)]

    def _death_without_statement(self, states: dict[str, MrnState]) -> StatementsByMrn:
        """Return a death that only one chart's demographics have: from an older release, a registration or a hold."""
        oldest = next(iter(states))
        known = self._names.by_mrn(oldest)
        if known is None or known.person.day_of_death is None:
            return {}
        is_stated = any(not each.retracted_under for state in states.values() for each in state.deaths)
        if is_stated or any(each.has_death_copy for each in states.values()):
            return {}
        mrn = next((mrn for mrn, each in states.items() if each.baseline.death == known.person.death), oldest)
        return {mrn: (*states[mrn].deaths, DeathStatement(UNKNOWN_SOURCE, known.person.day_of_death))}

    def _is_merge_held(self, mrn: str) -> bool:
        """Tell whether a dead patient's MRN has joined a chart that may be another person's."""
        state = self._states.get(mrn)
        chart = self._mrn_index.owner(mrn)
        if not (chart and state and state.hold):
            return False
        return state.hold.person.has_died and mrn != self._mrn_index.mrns_of(chart)[0]
