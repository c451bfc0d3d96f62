"""Sealed research rules: what validators decide without reading them, and what the patient's hospital answers."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from caretrace.protocol.codec import encode, typed_id
from caretrace.protocol.consent import Exclude, Provision
from caretrace.protocol.members import Upgrade
from caretrace.protocol.people import ChooseMember, Delegate, EndDelegation
from caretrace.protocol.study import (
    PLAIN_PLAN,
    WITHDRAWALS_MAX,
    AmendStudy,
    CountParticipants,
    SetResearchRule,
    SetSealedRule,
    WithdrawFromStudy,
    WithdrawSealed,
)
from node.hospital.research.encrypted_rules import (
    ResearchProfileView,
)
from node.hospital.research.study import (
    ParticipantCountWorker,
    ParticipantLookupRequest,
    load_research_profile,
)
from node.ledger.contracts.protocol import version_in_force
from node.ledger.views.index import LedgerIndex
from node.ledger.views.rendering import format_time_ms
from tests.support.fixtures.encrypted_rules_fixtures import Sealing
from tests.support.governance_ledger import vote_out
from tests.support.live_node import sealing_secret
from tests.support.research_ledger import ASTHMA, DIABETES, DS, GRU, NPUNCU, rule
from tests.support.small_ledger import Actor, service
from tests.support.state_reads import state_reads

ON_DIABETES = {"permission": DS, "diseases": (DIABETES,)}


@pytest.fixture
def world(tmp_path: Path) -> Iterator[Sealing]:
    world = Sealing(tmp_path)
    yield world
    world.ledger.ledger.close()


async def test_only_the_first_read_needs_a_ticket(world: Sealing) -> None:
    world.seal(rule(**ON_DIABETES))
    study = world.approved(**ON_DIABETES)
    other = world.approved(permission=DS, diseases=(ASTHMA,))
    assert world.read_for(study).code == "consent.denied"

    ticket = await world.ticket(study)

    assert world.serve_read(world.read_with(study, ticket)) == "ok"
    assert world.read_for(study).code == "ok"
    assert await world.ticket(other) is None
    assert world.read_with(other, ticket).code == "consent.denied"


@pytest.mark.parametrize("change", ["ends", "narrows", "withdraws", "withdraws openly", "excludes", "new version"])
async def test_a_patients_change_stops_reads_at_once_whatever_her_hospital_signs(world: Sealing, change: str) -> None:
    world.seal(rule())
    study = world.approved()
    ticket = await world.ticket(study)
    permit = world.read_with(study, ticket)
    assert permit.code == "ok"

    outcome = {
        "ends": lambda: world.set_rule(None),
        "narrows": lambda: world.seal(rule(**ON_DIABETES)),
        "withdraws": lambda: world.seal(study),
        "withdraws openly": lambda: world.withdraw(study),
        "excludes": lambda: world.do(
            "consent.exclude", Exclude(Provision(effect="deny", members=("south",)), False), [world.pia]
        ),
        "new version": lambda: world.state_study(study) and world.approve(study, 2),
    }[change]()

    assert outcome.code == "ok"
    assert world.serve_read(permit) == "consent.denied"
    assert world.read_for(study).code == "consent.denied"
    assert world.read_with(study, ticket).code == "consent.denied"
    assert world.read_with(study, world.false_ticket(study)).code == "consent.denied"


async def test_a_withdrawal_outlasts_a_new_rule_and_leaves_other_studies_alone(world: Sealing) -> None:
    world.seal(rule())
    left = world.approved()
    kept = world.approved()
    world.seal(left)
    world.seal(rule())

    assert await world.ticket(left) is None
    assert world.read_with(left, world.false_ticket(left)).code == "consent.denied"
    assert world.read_with(kept, await world.ticket(kept)).code == "ok"
    assert world.set_rule(rule()).code == "research.sealed"


async def test_withdrawals_reach_a_new_hospital_with_the_next_rule(world: Sealing) -> None:
    world.seal(rule())
    left = world.approved()
    kept = world.approved()
    world.seal(left)
    assert world.do("identity.choose_member", ChooseMember(None), [world.pia, service("east")], "east").code == "ok"
    assert await world.ticket(kept) is None

    for _ in range(2):
        world.seal(rule(), payer="east")
        assert await world.ticket(left) is None
        assert world.read_with(kept, await world.ticket(kept)).code == "ok"


def test_only_the_patients_hospital_signs_and_only_while_it_is_a_member(world: Sealing) -> None:
    world.seal(rule())
    study = world.approved()
    assert world.read_with(study, world.false_ticket(study, "south")).code == "consent.denied"
    world.record = world.add_record("laboratory")
    ticket = world.false_ticket(study)
    vote_out(world, "north")

    assert world.read_with(study, ticket).code != "ok"


def test_the_patient_sees_that_her_hospital_signed_for_a_later_study_that_she_did_not_permit(world: Sealing) -> None:
    world.seal(rule(**ON_DIABETES))
    study = world.approved()

    assert world.read_with(study, world.false_ticket(study)).code == "ok"

    file = load_research_profile(world.ledger.state, world.pia.key, world.time_s)
    view = ResearchProfileView(
        file, file.decrypt_choices([sealing_secret(world.pia)], world.genesis.chain_id), format_time_ms
    )
    assert view.show().wrongly_matched == [typed_id("s", study)]


async def test_a_copied_or_invalid_rule_permits_nothing(world: Sealing) -> None:
    (ana,) = world.patients(1)
    world.do("consent.set_research_rule/2", SetSealedRule(world.choice(rule(), ana)), [world.pia])
    world.seal(rule("DUO:0000022"), ana)

    assert [world.hospitals["north"].choices(world.ledger.state, each.key) for each in (world.pia, ana)] == [None, None]
    assert await world.ticket(world.approved()) is None


async def test_a_hospital_opens_a_rule_only_for_its_patient_and_those_who_may_read_for_her_now(world: Sealing) -> None:
    world.seal(rule())
    reader, decider, former, stranger = world.patients(4)
    for who, scope in ((reader, "read"), (decider, "consent"), (former, "read")):
        assert world.do("identity.delegate", Delegate(who.key, (scope,), world.time_s + 99), [world.pia]).code == "ok"
    world.do("identity.end_delegation", EndDelegation(world.pia.key, former.key), [world.pia])

    asked = (world.pia, reader, decider, former, stranger, Actor("unknown"))
    answers = [await world.hospitals["south"].secrets(world.pia.key, each.key) for each in asked]

    assert [len(each) for each in answers] == [1, 1, 0, 0, 0, 0]


async def test_a_hospital_with_new_keys_matches_the_rules_that_were_sealed_to_its_old_ones(world: Sealing) -> None:
    world.seal(rule())
    study = world.approved()
    old = world.custodian("north")
    stale = await world.ticket(study)
    signer = Actor("new service")
    keys = Actor("new encryption")
    assert world.replace_keys("north", service_key=signer.key, encryption_key=keys.sealing_key).code == "ok"

    secrets = (sealing_secret(keys), *old.encryption_secrets)
    world.hospitals["north"] = world.matching(replace(old, service_seed=signer.seed, encryption_secrets=secrets))

    assert world.read_with(study, stale).code == "consent.denied"
    assert world.read_with(study, await world.ticket(study)).code == "ok"


async def test_hospitals_list_participants_after_a_pull_and_one_that_is_away_delays_only_its_own(
    world: Sealing,
) -> None:
    ana, max_ = world.patients(2)
    eva = Actor("eva")
    world.register(eva, "east")
    world.seal(rule(), ana)
    world.seal(rule(**ON_DIABETES), max_)
    study = world.approved()
    assert world.pull(study).code == "study.too_few"
    world.seal(rule(), eva, "east")
    assert await world.listed(study) == (set(), ["east", "north"])

    assert world.pull(study).events[0].patients == ()

    assert await world.listed(study) == ({ana.key, eva.key}, [])
    assert await world.hospitals["north"].on_request(
        "west", encode(ParticipantLookupRequest(study, 0, None, 0))
    ) == encode(None)
    del world.hospitals["east"]
    assert await world.listed(study) == ({ana.key}, ["east"])


async def test_a_long_list_comes_in_parts(world: Sealing, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.hospital.research.study.LIST_PATIENTS_MAX", 64)
    people = world.patients(65)
    world.order(
        *(world.sign("consent.set_research_rule/2", SetSealedRule(world.choice(rule(), p)), [p]) for p in people)
    )
    study = world.approved()
    world.pull(study)

    assert await world.listed(study) == ({each.key for each in people}, [])
    lists = await world.hospitals["south"].lists(study)
    assert (len(lists.sealed), lists.at_least) == (2, 3)


async def test_the_length_of_a_hospitals_answer_does_not_tell_who_takes_part(world: Sealing) -> None:
    for patient in (world.pia, *world.patients(2)):
        world.seal(rule(**ON_DIABETES), patient)
    lengths = []
    for study in (world.approved(**ON_DIABETES), world.approved()):
        world.pull(study)
        south = world.hospitals["south"]
        lengths.append(
            [len(each) for each in (await south.ticket(study, world.pia.key), *(await south.lists(study))[0])]
        )

    assert lengths[0] == lengths[1]


async def test_a_count_never_shows_that_one_patient_has_joined_or_left(world: Sealing) -> None:
    study = world.approved()
    people = world.patients(6)
    seen = []
    for patient in people[:5]:
        world.seal(rule(), patient)
        seen.append(await world.counted(study))
    assert seen == [[], [], [2], [2], [2]]

    world.seal(rule(**ON_DIABETES), people[5])
    assert await world.counted(study) == [4]
    world.seal(study, people[0])
    assert await world.counted(study) == [4]
    for call in (CountParticipants(study, 1, 1, 4), CountParticipants(study, 1, world.ledger.ledger.head.height, 7)):
        assert world.do("study.count", call, [service("north")]).code == "study.count_impossible"


async def test_after_an_amendment_no_patient_counts_whose_rule_has_locked_the_study_out(world: Sealing) -> None:
    study = world.approved()
    people = world.patients(5)
    for patient in people[:2]:
        world.seal(rule(modifiers=(NPUNCU,)), patient)
    amendment = AmendStudy(study, world.terms(modifiers=(NPUNCU,)), PLAIN_PLAN, asks_again=False)
    assert world.do("study.amend", amendment, [world.ren], "south").code == "ok"
    assert world.approve(study, 2).code == "ok"

    world.seal(rule(), people[2])
    for patient in people[3:]:
        world.seal(rule(**ON_DIABETES), patient)

    assert await world.counted(study) == [1]


async def test_a_start_and_a_further_count_read_no_more_with_ten_times_the_rules(world: Sealing) -> None:
    study = world.approved()
    people = iter(world.patients(38))
    north = world.hospitals["north"]
    running = ParticipantCountWorker(north._context, north, 3)

    async def count_reads(worker: ParticipantCountWorker, new_rules: int) -> int:
        for _ in range(new_rules):
            world.seal(rule(), next(people))
        list(LedgerIndex(world.ledger.ledger).update())
        with state_reads(world.ledger.ledger) as keys:
            worker._due()
        assert await worker.count()
        return len(keys)

    reads = []
    for history in (3, 27):
        await count_reads(running, history)
        started = ParticipantCountWorker(north._context, north, 3)
        reads.append((await count_reads(started, 1), await count_reads(running, 3)))

    assert reads[0] == reads[1]
    assert await world.counted(study) == [34]


@pytest.mark.parametrize("has_blocks", [True, False])
async def test_a_running_count_drops_each_patient_who_has_left(world: Sealing, *, has_blocks: bool) -> None:
    study = world.approved()
    people = world.patients(14)
    north = world.hospitals["north"]
    worker = ParticipantCountWorker(north._context, north, 3)
    ledger = world.ledger.ledger
    for patient in people[:6]:
        world.seal(rule(), patient)
    assert await worker.count()

    world.seal(study, people[0])
    world.seal(rule(**ON_DIABETES), people[1])
    world.do("study.withdraw", WithdrawFromStudy(study), [people[2]])
    world.do("consent.set_research_rule", SetResearchRule(None), [people[3]])
    world.do("consent.set_research_rule", SetResearchRule(rule()), [people[4]])
    world.do("identity.choose_member", ChooseMember(None), [people[5], service("south")], "south")
    for patient in people[6:]:
        world.seal(rule(), patient)
    with patch.object(ledger, "history_from", 1 if has_blocks else ledger.head.height + 1):
        list(LedgerIndex(ledger).update())
        assert [each.count for each in worker._due()] == [8]


def test_sealed_withdrawals_need_a_sealed_rule_and_are_limited(world: Sealing) -> None:
    call = WithdrawSealed(world.choice(b"s" * 32, world.pia))
    assert world.do("study.withdraw/2", call, [world.pia]).code == "research.no_rule"
    world.seal(rule())

    outcomes = world.order(*(world.sign("study.withdraw/2", call, [world.pia]) for _ in range(WITHDRAWALS_MAX + 1)))

    assert [each.code for each in outcomes] == ["ok"] * WITHDRAWALS_MAX + ["research.too_many_withdrawals"]


async def test_rules_and_studies_from_before_the_upgrade_go_on_and_either_kind_of_rule_replaces_the_other(
    tmp_path: Path,
) -> None:
    world = Sealing(tmp_path, version=2)
    world.set_rule(rule(GRU))
    study = world.approved()
    world.decide(Upgrade(3, (world.time_ms // 60_000 + 2) * 60_000).proposed_by("north"), "north", "south", "west")
    world.wait(180)
    assert (world.read_for(study).code, version_in_force(world.ledger.state)) == ("ok", 3)

    assert world.seal(rule()).events[0].left == (study,)
    assert world.read_for(study).code == "consent.denied"
    assert world.read_with(study, await world.ticket(study)).code == "ok"

    assert world.set_rule(rule(**ON_DIABETES)).code == "ok"
    assert world.read_for(study).code == "consent.denied"
    assert load_research_profile(world.ledger.state, world.pia.key, world.time_s).rule is None
    world.ledger.ledger.close()
