from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from caretrace.protocol.block import Outcome
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from tests.support.research_ledger import GRU, HMB, NCU, NPU, NPUNCU, NRES, Cohorts, rule
from tests.support.research_model import ResearchModel
from tests.support.small_ledger import Actor, service

PEOPLE = ("pia", "ava", "leo")
COUNT_MIN = 2
WIDTHS = (HMB, GRU, NRES)
DEMANDED = {"profit": NPU, "commerce": NCU}
whom = st.sampled_from(PEOPLE)
widths = st.integers(1, 3)
limits = st.frozensets(st.sampled_from(("profit", "commerce")), max_size=2)
numbers = st.integers(0, 9)
acts = st.one_of(
    st.tuples(st.just("set_rule"), whom, widths, limits),
    st.tuples(st.just("set_rule"), whom, widths, limits),
    st.tuples(st.just("end_rule"), whom),
    st.tuples(st.just("state"), widths, limits),
    st.tuples(st.just("state_again"), numbers),
    st.tuples(st.just("approve"), numbers),
    st.tuples(st.just("approve"), numbers),
    st.tuples(st.just("enrol"), numbers),
    st.tuples(st.just("enrol"), numbers),
    st.tuples(st.just("withdraw"), whom, numbers),
    st.tuples(st.just("stop"), numbers),
    st.tuples(st.just("read"), whom, numbers),
)


class Play:
    """Plays acts on the real rules and on the model, and compares code for code and cohort for cohort."""

    def __init__(self) -> None:
        self.world = Cohorts(Parameters(study_count_min=COUNT_MIN))
        self.model = ResearchModel(COUNT_MIN)
        self.people = {name: Actor(name) for name in PEOPLE}
        for name in PEOPLE[1:]:
            self.world.register(self.people[name])
        self.records = {name: self.record_of(self.people[name]) for name in PEOPLE}
        self.studies: list[bytes] = []
        self.act("state", 1, frozenset())

    def record_of(self, patient: Actor) -> bytes:
        arguments = RegisterRecord(patient.key, "laboratory", (), 2020, b"c" * 32, b"pointer")
        return derived_id(self.world.do("record.register", arguments, [service("north")]).id)

    def act(self, name: str, *details: Any) -> None:
        self.model.now += 1
        getattr(self, name)(*details)
        for number, study in enumerate(self.studies):
            pulled = self.world.pull(study)
            assert pulled.code == self.model.pull(number)
            if pulled.code == "ok":
                names = {name for name, person in self.people.items() if person.key in pulled.events[0].patients}
                assert names == self.model.cohort(number)

    def set_rule(self, who: str, width: int, demanded: frozenset[str]) -> None:
        stated = rule(WIDTHS[width - 1], modifiers=tuple(sorted(DEMANDED[each] for each in demanded)))
        self.judge(self.world.set_rule(stated, self.people[who]), self.model.set_rule(who, (width, demanded)))

    def end_rule(self, who: str) -> None:
        self.judge(self.world.set_rule(None, self.people[who]), self.model.set_rule(who, None))

    def state(self, width: int, committed: frozenset[str]) -> None:
        modifiers = (NPUNCU,) if len(committed) == 2 else tuple(DEMANDED[each] for each in committed)
        outcome = self.world.state_study(permission=WIDTHS[width - 1], modifiers=modifiers)
        self.judge(outcome, self.model.state(width, committed))
        self.studies.append(derived_id(outcome.id))

    def state_again(self, number: int) -> None:
        number %= len(self.studies)
        terms = self.world.study(self.studies[number]).terms
        stated = {"permission": terms.permission, "modifiers": terms.modifiers}
        self.judge(self.world.state_study(self.studies[number], **stated), self.model.state_again(number))

    def approve(self, number: int) -> None:
        number %= len(self.studies)
        version = self.world.study(self.studies[number]).version
        self.judge(self.world.approve(self.studies[number], version), self.model.approve(number))

    def enrol(self, number: int) -> None:
        number %= len(self.studies)
        self.judge(self.world.portion(self.studies[number], 0), self.model.enrol(number, PEOPLE))

    def withdraw(self, who: str, number: int) -> None:
        number %= len(self.studies)
        self.judge(self.world.withdraw(self.studies[number], self.people[who]), self.model.withdraw(who, number))

    def stop(self, number: int) -> None:
        number %= len(self.studies)
        self.judge(self.world.stop(self.studies[number]), self.model.stop(number))

    def read(self, who: str, number: int) -> None:
        number %= len(self.studies)
        outcome = self.world.read_for(self.studies[number], self.records[who])
        self.judge(outcome, self.model.read(who, number))

    @staticmethod
    def judge(outcome: Outcome, expected: str) -> None:
        assert outcome.code == expected


@settings(max_examples=40)
@given(st.lists(acts, min_size=6, max_size=18))
def test_every_act_of_research_has_the_outcome_and_every_pull_the_cohort_that_the_plain_model_says(
    story: list[tuple[Any, ...]],
) -> None:
    play = Play()

    for act in story:
        play.act(*act)
