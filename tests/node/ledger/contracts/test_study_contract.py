import pytest

from caretrace.protocol.consent import Exclude
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.members import Appoint
from caretrace.protocol.study import (
    PORTION,
    EnrolPortion,
    Participant,
    PullCohort,
    RegisterStudy,
    RequestForStudy,
    ReturnResults,
)
from node.ledger.contracts.study import ENROLLING, ETHICS_BOARDS, PORTIONS_PER_BLOCK_MAX, RESULTS
from tests.support.provisions import provision
from tests.support.research_ledger import ASTHMA, DS, GRU, NPU, PROTOCOL, Cohorts, rule
from tests.support.small_ledger import Actor, of_member, service
from tests.support.story import DAY_S


@pytest.fixture
def world() -> Cohorts:
    return Cohorts()


def test_only_a_board_that_the_members_appointed_approves_and_only_the_version_it_has_read(world: Cohorts) -> None:
    study = world.registered()

    assert world.approve(study, signer=world.ben, payer="south").code == "study.not_board"
    assert world.approve(study, protocol=b"x" * 32).code == "study.other_version"
    assert world.approve(study).code == "ok"
    assert world.approve(study).code == "study.already_approved"
    world.decide(Appoint("south", world.ren.key, "ethics"), "north", "south", "west")
    assert world.approve(world.registered(), signer=world.ren, payer="south").code == "study.own"


def test_an_appointment_takes_a_practitioner_of_that_member_and_ends_as_it_began(world: Cohorts) -> None:
    taken = Appoint("east", world.board.key, None)
    assert ETHICS_BOARDS.get(world.ledger.state) == (world.board.key,)
    assert world.propose(Appoint("east", world.board.key, "ethics")).code == "office.same"
    assert world.propose(Appoint("north", world.ren.key, "ethics")).code == "identity.not_practitioner"
    assert world.propose(Appoint("north", world.pia.key, "ethics")).code == "identity.not_practitioner"

    world.decide(taken, "north", "south", "west")

    assert ETHICS_BOARDS.get(world.ledger.state) == ()
    assert world.approve(world.registered()).code == "study.not_board"


def test_a_stopped_study_enrols_nobody_gives_nobody_and_lets_nothing_be_read(world: Cohorts) -> None:
    world.set_rule(rule())
    study = world.approved()
    permit = world.read_for(study)
    assert permit.code == "ok"

    assert world.stop(study, world.ben, "south").code == "study.not_board"
    assert world.stop(study, world.ren, "south").code == "ok"

    assert world.serve_read(permit) == "study.not_open"
    assert world.read_for(study).code == world.pull(study).code == "study.not_open"
    assert world.stop(study).code == world.state_study(study).code == "study.stopped"
    assert world.set_rule(rule()).events[0].joined == ()


def test_an_enrolment_that_is_stopped_half_way_is_over(world: Cohorts) -> None:
    world.set_rule(rule())
    study = world.registered()
    world.approve(study)

    world.stop(study)

    assert ENROLLING.get(world.ledger.state).work == ()
    assert world.portion(study, 0).code == "study.portion_not_due"


def test_enrolment_goes_portion_by_portion_each_once_and_only_so_many_a_block(world: Cohorts) -> None:
    people = world.patients(PORTION + 1)
    for person in people:
        world.set_rule(rule(), person)
    study = world.registered()
    others = [world.registered() for _ in range(PORTIONS_PER_BLOCK_MAX)]
    for each in (study, *others):
        world.approve(each)

    assert world.portion(study, 1).code == "study.portion_not_due"
    first = world.portion(study, 0)
    assert world.portion(study, 0).code == "study.portion_not_due"
    calls = [(study, 1), *((other, 0) for other in others)]
    outcomes = world.order(
        *(world.sign("study.enrol", EnrolPortion(*call), [service("west")], "west") for call in calls)
    )

    assert len(first.events[0].participants) == PORTION
    assert [outcome.code for outcome in outcomes] == ["ok"] * PORTIONS_PER_BLOCK_MAX + ["study.block_full"]
    assert outcomes[0].events[0].participants == (Participant(people[PORTION].key, GRU, ()),)
    assert world.study(study).participants == PORTION + 1
    assert [world.pull(study, page).events[0].pages for page in (0, 1)] == [2, 2]
    assert world.pull(study, 2).code == "study.no_page"
    mine = world.do("study.enrol", EnrolPortion(others[-1], 0), [of_member("west", "organisation")], "west")
    assert mine.code == "signers.not_service_key"


def test_a_cohort_of_fewer_than_the_least_count_is_not_given() -> None:
    world = Cohorts(Parameters(study_count_min=2))
    world.set_rule(rule())
    study = world.approved()

    assert world.pull(study).code == "study.too_few"
    world.set_rule(rule(), world.patients(1)[0])
    assert world.pull(study).code == "ok"


def test_a_study_reads_what_it_asked_for_of_those_who_take_part_and_nothing_else(world: Cohorts) -> None:
    note = world.add_record("note")
    study = world.approved()
    assert world.read_for(study).code == "consent.denied"
    world.set_rule(rule())

    permit = world.read_for(study)

    permitted = permit.events[0]
    assert (permitted.purpose, permitted.consent, permitted.study) == ("HRESCH", None, study)
    assert world.serve_read(permit) == "ok"
    assert world.read_for(study, note).code == "consent.denied"
    assert world.read_for(study, signer=world.ben).code == "study.not_yours"
    assert world.read_for(bytes(32)).code == "study.not_found"
    assert world.request(purpose="HRESCH").code == "consent.denied"


def test_a_permit_for_a_study_ends_when_the_patient_leaves_or_excludes_it(world: Cohorts) -> None:
    study = world.approved()
    world.set_rule(rule())
    left = world.read_for(study)
    excluded = world.read_for(study)

    exclusion = Exclude(provision("deny", practitioners=(world.ren.key,), purposes=("HRESCH",)), False)
    world.do("consent.exclude", exclusion, [world.pia])
    assert world.serve_read(excluded) == "consent.denied"
    world.set_rule(None)
    assert world.serve_read(left) == "consent.denied"


def test_a_study_is_read_for_and_pulled_within_its_time_only(world: Cohorts) -> None:
    world.set_rule(rule())
    study = world.approved(start_s=world.time_s + 3600, end_s=world.time_s + 7200)

    assert world.cohort(study) == (world.pia.key,)
    assert world.read_for(study).code == "study.not_open"
    world.wait(3600)
    permit = world.read_for(study)
    assert permit.events[0].until_ms <= world.study(study).terms.end_s * 1000 + 999
    world.wait(7200)
    assert world.pull(study).code == world.read_for(study).code == "study.not_open"
    late = world.registered(end_s=world.time_s + 3)
    world.wait(5)
    assert world.approve(late).code == "study.period_over"


def test_results_go_back_to_who_took_part_also_after_the_end(world: Cohorts) -> None:
    world.set_rule(rule())
    study = world.approved()
    world.stop(study)

    def give(patient: Actor, signer: Actor) -> str:
        arguments = ReturnResults(study, patient.key, b"d" * 32, b"sealed")
        return world.do("study.return_results", arguments, [signer], "south").code

    assert give(world.pia, world.ben) == "study.not_yours"
    assert give(world.patients(1)[0], world.ren) == "study.not_participant"
    assert give(world.pia, world.ren) == "ok"
    entry = RESULTS.get(world.ledger.state, study, world.pia.key)
    assert entry is not None
    assert (entry.digest, entry.pointer) == (b"d" * 32, b"sealed")


@pytest.mark.parametrize(
    ("stated", "code", "field"),
    [
        ({"permission": "DUO:9999999"}, "duo.unknown", "terms.permission"),
        ({"permission": "DUO:0000011"}, "duo.not_enforced", "terms.permission"),
        ({"permission": NPU}, "duo.wrong_place", "terms.permission"),
        ({"modifiers": ("DUO:0000022",)}, "duo.not_enforced", "terms.modifiers[0]"),
        ({"modifiers": (NPU, "DUO:0000025")}, "duo.wrong_place", "terms.modifiers[1]"),
        ({"permission": DS}, "duo.diseases", "terms.diseases"),
        ({"diseases": (ASTHMA,)}, "duo.diseases", "terms.diseases"),
        ({"categories": ()}, "study.categories_empty", "terms.categories"),
        ({"categories": ("gossip",)}, "category.unknown", "terms.categories[0]"),
        ({"start_s": 2_000_000_001, "end_s": 2_000_000_000}, "study.period_reversed", "terms.end_s"),
        ({"start_s": 1, "end_s": 2}, "study.period_over", "terms.end_s"),
    ],
)
def test_what_is_not_enforced_is_refused_by_its_name(
    world: Cohorts, stated: dict[str, object], code: str, field: str
) -> None:
    outcome = world.state_study(**stated)

    assert (outcome.code, outcome.events[0].field) == (code, field)


def test_who_states_a_study_is_a_researcher_whose_enrolment_holds_and_a_version_is_its_own_researchers(
    world: Cohorts,
) -> None:
    ada = Actor("ada")
    world.enrol(ada, role="researcher", days=1)
    study = world.registered()

    assert world.state_study(signer=world.ben).code == "study.not_researcher"
    assert world.state_study(study, ada).code == "study.not_yours"
    assert (
        world.do("study.register", RegisterStudy(None, world.terms()), [world.pia]).code == "identity.not_practitioner"
    )
    world.wait(2 * DAY_S)
    assert world.state_study(signer=ada).code == "identity.expired"
    assert world.study(study).terms.protocol == PROTOCOL


def test_a_study_and_a_seat_on_a_board_do_not_move_to_another_hospital() -> None:
    world = Cohorts()
    world.set_rule(rule())
    study = world.approved()
    assert world.read_for(study).code == "ok"

    world.enrol(world.ren, "west", role="researcher")
    world.enrol(world.board, "west", role="ethics-board")

    reading = world.do("access.request_for_study", RequestForStudy(world.record, study), [world.ren], "west")
    pulling = world.do("study.pull", PullCohort(study, 0), [world.ren], "west")
    assert (reading.code, pulling.code, ETHICS_BOARDS.get(world.ledger.state)) == ("identity.moved",) * 2 + ((),)
