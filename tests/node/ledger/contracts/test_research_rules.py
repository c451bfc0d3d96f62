import pytest

from caretrace.protocol.study import PORTION, Participant, StudyEnrolled
from tests.support.research_ledger import ASTHMA, DIABETES, DS, GRU, HMB, IRB, NCU, NPU, NPUNCU, NRES, Cohorts, rule
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S


@pytest.fixture
def world() -> Cohorts:
    return Cohorts()


def test_a_patient_whose_rule_permits_it_takes_part_once_the_study_is_approved(world: Cohorts) -> None:
    world.set_rule(rule(GRU, modifiers=(IRB,)))
    study = world.registered()

    assert world.pull(study).code == "study.not_open"
    world.approve(study)
    (enrolled,) = world.enrol_all()

    why = Participant(world.pia.key, GRU, (IRB,))
    assert enrolled.events == (StudyEnrolled(study, "west", 1, 0, (why,)),)
    assert world.cohort(study) == (world.pia.key,)


def test_a_rule_that_is_set_later_joins_the_open_studies_in_that_very_call(world: Cohorts) -> None:
    study = world.approved()
    other = world.approved(permission=GRU)

    outcome = world.set_rule(rule(HMB))

    assert (outcome.events[0].joined, outcome.events[0].left) == ((study,), ())
    assert world.cohort(study) == (world.pia.key,)
    assert world.cohort(other) == ()


def test_a_rule_that_is_narrowed_or_ended_leaves_what_it_no_longer_permits(world: Cohorts) -> None:
    study = world.approved()
    world.set_rule(rule(GRU))

    assert world.set_rule(rule(DS, diseases=(ASTHMA,))).events[0].left == (study,)
    assert world.study(study).participants == 0
    assert world.set_rule(rule(NRES)).events[0].joined == (study,)
    assert (world.study(study).participants, world.study(study).lines) == (1, 1)
    assert world.set_rule(None).events[0].left == (study,)
    assert world.set_rule(None).code == "research.no_rule"
    assert world.cohort(study) == ()


@pytest.mark.parametrize(
    ("permitted", "stated", "takes_part"),
    [
        ({"permission": NRES}, {"permission": GRU}, True),
        ({"permission": GRU}, {"permission": NRES}, False),
        ({"permission": HMB}, {"permission": DS, "diseases": (ASTHMA,)}, True),
        ({"permission": DS, "diseases": (ASTHMA, DIABETES)}, {"permission": DS, "diseases": (ASTHMA,)}, True),
        ({"permission": DS, "diseases": (ASTHMA,)}, {"permission": DS, "diseases": (ASTHMA, DIABETES)}, False),
        ({"permission": DS, "diseases": (ASTHMA,)}, {"permission": HMB}, False),
        ({"modifiers": (NPU,)}, {}, False),
        ({"modifiers": (NPU,)}, {"modifiers": (NCU,)}, False),
        ({"modifiers": (NPU, NCU)}, {"modifiers": (NPUNCU,)}, True),
        ({"modifiers": (NPUNCU,)}, {"modifiers": (NPU, NCU)}, True),
        ({"modifiers": (NPUNCU,)}, {"modifiers": (NPU,)}, False),
        ({"categories": ("laboratory", "note")}, {"categories": ("laboratory",)}, True),
        ({"categories": ("laboratory",)}, {"categories": ("laboratory", "note")}, False),
        ({"members": ("south",)}, {}, True),
        ({"members": ("north",)}, {}, False),
        ({"researchers": (Actor("ren").key,)}, {}, True),
        ({"researchers": (Actor("ben").key,)}, {}, False),
    ],
)
def test_who_takes_part_is_what_both_say_in_terms_of_duo(
    world: Cohorts, permitted: dict[str, object], stated: dict[str, object], takes_part: bool
) -> None:
    world.set_rule(rule(**({"permission": GRU} | permitted)))  # type: ignore[arg-type]

    study = world.approved(**stated)

    assert (world.pia.key in world.cohort(study)) is takes_part


def test_a_rule_may_name_studies_and_the_time_that_they_may_last(world: Cohorts) -> None:
    study = world.approved()
    other = world.approved()

    assert world.set_rule(rule(studies=(study,))).events[0].joined == (study,)
    assert world.set_rule(rule(until_s=world.time_s + DAY_S)).events[0].left == (study,)
    assert world.set_rule(rule(until_s=world.study(other).terms.end_s)).events[0].joined == (study, other)
    assert world.set_rule(rule(studies=(bytes(32),))).code == "study.not_found"
    assert world.set_rule(rule(until_s=world.time_s - 1)).code == "study.period_over"
    assert world.set_rule(rule(members=("nowhere",))).code == "member.unknown"


def test_a_new_version_of_the_protocol_matches_nobody_until_they_set_their_rule_again(world: Cohorts) -> None:
    world.set_rule(rule())
    study = world.approved()
    world.state_study(study, protocol=b"q" * 32)

    assert world.pull(study).code == "study.not_open"
    assert world.approve(study).code == "study.other_version"
    assert world.approve(study, version=2, protocol=b"q" * 32).code == "ok"
    (enrolled,) = world.enrol_all()
    assert enrolled.events[0].participants == ()
    assert world.set_rule(rule()).events[0].joined == (study,)
    assert world.cohort(study) == (world.pia.key,)


def test_who_agrees_to_a_new_version_before_its_approval_is_enrolled_by_it(world: Cohorts) -> None:
    study = world.registered()
    world.state_study(study)
    world.set_rule(rule())

    world.approve(study, version=2)
    (enrolled,) = world.enrol_all()

    assert [each.patient for each in enrolled.events[0].participants] == [world.pia.key]


def test_a_withdrawal_is_left_out_of_the_next_pull_and_holds_whatever_follows(world: Cohorts) -> None:
    world.set_rule(rule())
    study = world.approved()
    other = world.patients(1)[0]
    world.set_rule(rule(), other)
    assert world.cohort(study) == (world.pia.key, other.key)

    world.withdraw(study)

    assert world.cohort(study) == (other.key,)
    assert world.read_for(study).code == "consent.denied"
    assert world.withdraw(study).code == "study.already_withdrawn"
    assert world.set_rule(rule()).events[0].joined == ()
    world.state_study(study)
    assert world.set_rule(rule()).code == "ok"
    world.approve(study, version=2)
    world.enrol_all()
    assert world.cohort(study) == ()


def test_a_withdrawal_may_come_before_anything_was_joined(world: Cohorts) -> None:
    study = world.registered()
    world.withdraw(study)
    world.set_rule(rule())

    world.approve(study)
    world.enrol_all()

    assert world.cohort(study) == ()
    assert world.withdraw(bytes(32)).code == "study.not_found"


def test_an_outcome_has_room_for_why_each_patient_of_a_portion_takes_part(world: Cohorts) -> None:
    # Attack: one hospital's patients name the same modifier sixteen times, and no node can read who was enrolled.
    people = world.patients(PORTION)
    refused = world.set_rule(rule(modifiers=(IRB,) * 16))
    for person in people:
        world.set_rule(rule(modifiers=(IRB, NPU, NCU, NPUNCU)), person)
    study = world.registered(modifiers=(NPUNCU,))
    world.approve(study)

    (enrolled,) = world.enrol_all()

    assert (refused.code, refused.events[0].field) == ("duo.wrong_place", "rule.modifiers[1]")
    assert len(enrolled.events[0].participants) == PORTION
