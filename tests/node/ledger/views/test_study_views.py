from typing import Any

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import typed_id
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.study import ReturnResults
from tests.support import json_views as views
from tests.support.json_views import audit, show_transaction
from tests.support.research_ledger import GRU, HMB, IRB, Cohorts, rule
from tests.support.small_ledger import Actor


def lines(world: Cohorts, subject: bytes) -> list[dict[str, Any]]:
    return list(audit(world.ledger, subject, world.ledger.head.height))


def test_the_trail_of_a_patient_says_in_which_study_why_and_who_was_given_that() -> None:
    world = Cohorts()
    world.set_rule(rule(GRU, modifiers=(IRB,)))
    study = world.approved()
    world.pull(study)
    world.serve_read(world.read_for(study))
    world.do("study.return_results", ReturnResults(study, world.pia.key, b"d" * 32, b"sealed"), [world.ren], "south")
    world.withdraw(study)

    trail = lines(world, world.pia.key)[2:]

    assert [line["action"] for line in trail] == [
        "set-research-rule",
        "enrol-in-study",
        "pull-cohort",
        "read",
        "return-results",
        "withdraw-from-study",
    ]
    assert {line.get("study") for line in trail[1:]} == {typed_id("s", study)}
    assert trail[1]["reason"] == {"permission": "DUO:0000042 GRU", "modifiers": ["DUO:0000021 IRB"]}
    assert (trail[3]["consent"], trail[3]["purpose"], trail[3]["served"]) == (None, "HRESCH", True)


def test_a_patient_who_was_enrolled_with_others_is_shown_nothing_of_them() -> None:
    world = Cohorts()
    ava = Actor("ava")
    world.register(ava)
    world.set_rule(rule(GRU))
    world.set_rule(rule(HMB), ava)
    world.approved()

    line = next(line for line in lines(world, world.pia.key) if line["action"] == "enrol-in-study")

    assert line["reason"]["permission"].startswith(GRU)
    assert encode_did(ava.key) not in str(line)


def test_a_patient_who_does_not_match_has_no_line_and_a_study_shows_no_small_count() -> None:
    world = Cohorts(Parameters(study_count_min=2))
    world.set_rule(rule(GRU, members=("north",)))
    study = world.approved()
    state = world.ledger.state
    now_s = world.time_s

    shown = views.show_study(state, study, now_s, 2)

    assert [line["action"] for line in lines(world, world.pia.key)][-1] == "set-research-rule"
    assert shown is not None
    assert (shown["status"], shown["participants"], shown["participants_below"]) == ("open", None, 2)
    assert views.show_participation(state, study, world.pia.key) is None


def test_a_study_is_shown_from_its_statement_to_its_end() -> None:
    world = Cohorts()
    world.set_rule(rule(GRU))
    study = world.registered()
    other = world.registered()

    def status() -> dict[str, Any]:
        shown = views.show_study(world.ledger.state, study, world.time_s, 1)
        assert shown is not None
        return shown

    assert status()["status"] == "registered"
    world.approve(study)
    assert status()["enrolling"] == {"pages_done": 0, "pages": 1}
    world.enrol_all()
    assert (status()["status"], status()["enrolling"], status()["participants"]) == ("open", None, 1)
    world.stop(study)
    assert status()["status"] == "stopped"

    listed = views.list_studies(world.ledger.state, world.time_s, 1, limit=1)
    assert ([each["study"] for each in listed["studies"]], listed["next"]) == (
        [typed_id("s", other)],
        typed_id("s", other),
    )
    rest = views.list_studies(world.ledger.state, world.time_s, 1, before=other)
    assert ([each["study"] for each in rest["studies"]], rest["next"]) == ([typed_id("s", study)], None)


def test_a_patient_sees_the_rule_and_the_studies_with_their_reasons_and_results() -> None:
    world = Cohorts()
    study = world.approved()
    world.set_rule(rule(GRU))
    world.do("study.return_results", ReturnResults(study, world.pia.key, b"d" * 32, b"sealed"), [world.ren], "south")

    shown = views.show_research_of(world.ledger.state, world.pia.key, world.time_s)

    assert (shown["rule"]["status"], shown["rule"]["permission"]) == ("set", "DUO:0000042 GRU")
    (part,) = shown["studies"]
    assert (part["study"], part["takes_part"]) == (typed_id("s", study), True)
    assert (part["results"]["sha256"], part["results"]["pointer"]) == ((b"d" * 32).hex(), b"sealed".hex())
    world.state_study(study)
    after = views.show_participation(world.ledger.state, study, world.pia.key)
    assert after is not None
    assert (after["takes_part"], after["ending"]) == (False, "new-version")


def test_events_are_shown_with_people_as_dids_and_studies_as_ids() -> None:
    world = Cohorts()
    world.set_rule(rule(GRU))
    study = world.registered()
    world.approve(study)
    (enrolled,) = world.enrol_all()

    shown = show_transaction(world.ledger, enrolled.id)

    assert shown is not None
    (event,) = shown["events"]
    assert event["study"] == typed_id("s", study)
    assert event["participants"] == [{"patient": encode_did(world.pia.key), "permission": GRU, "modifiers": []}]
