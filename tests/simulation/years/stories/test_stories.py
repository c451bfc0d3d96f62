"""Random stories keep the six laws, and the search notices when they do not (docs/reliability.md).

Real: four complete nodes with PBFT and the newest protocol version, their homes, stores and backups; the commands, the
library, the gateway, and the verifier of exports. Not real: the wires, the sockets of HTTP and MLLP, the time, and the
EHRs, which are ``MockEhr``, and what ``shortcuts`` lists. The test signs the members' votes and their new keys.
"""

import json
import math
import os
import subprocess
import sys
from random import Random

import pytest
import trio

from node.formats.conversion.retractions import OUTDATED_NOTE
from node.hospital.ehr.hl7.adt import AdtCleanupWorker
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.people.linked_charts import ChartLink
from tests.simulation.years.stories.laws import Answer, Breach, Gap, Judge, Look, Served
from tests.simulation.years.stories.model import Asker, Exclusion, Key, World
from tests.simulation.years.stories.planted import planted
from tests.simulation.years.stories.scene import EVENTS, Event, Scene
from tests.simulation.years.stories.telling import Report, Step, live, shrink
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.simulation

ALWAYS_ASKING = 15
ASKING_AT_THE_END = 79
"""Two seeds with Annie and Anna."""
WITH_A_CHILD = 16
"""A seed with Annie, Anna and Tina."""
WITH_A_FEED = 343
"""A seed in which north gets its results by MLLP."""
WITH_UNEQUAL_PARTNERS = 11
"""A seed with Vera, in which north and south ask only west. South and west have no FHIR."""


def replayed(options: str) -> str:
    """Do what ``scripts/replay_seed --story`` does. Only a new process can fix the order of sets."""
    command = [sys.executable, "-m", "tests.simulation.years.stories.replay_stories", "--jobs=1", "--no-shrink"]
    environment = os.environ | {"PYTHONHASHSEED": "0"}
    done = subprocess.run(
        [*command, *options.split()], cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
def test_the_first_story_keeps_the_laws() -> None:
    assert "The ledger ends with" in replayed("0")


@pytest.mark.long
def test_stories_keep_the_laws_and_each_law_has_something_to_decide() -> None:
    assert "\n0 stories broke a law" in replayed("1 --count 15")


@pytest.mark.long
def test_a_story_always_ends_with_the_same_ledger() -> None:
    first = replayed("2")
    second = replayed("2")

    assert "The ledger ends with" in first
    assert first == second


@pytest.mark.long
def test_the_shortcuts_change_nothing_that_the_laws_decide() -> None:
    events = "get_key grant keep_private join_study restore merge_hospital"
    real = short_story(events, is_real=True)
    short = short_story(events)

    assert not real.breaches, str(real)
    assert (real.sentences, real.decisions) == (short.sentences, short.decisions)


def short_story(events: str, *bugs: str, is_real: bool = False, seed: int = ALWAYS_ASKING) -> Report:
    """Let events happen at north, to Annie unless they name ``:anna`` or ``@south``. They draw allergies."""
    steps = []
    for text in events.split():
        named, _, hospital = text.partition("@")
        event, _, person = named.partition(":")
        steps.append(Step(event, person or "annie", hospital or "north", 1))
    with planted(bugs):
        return live(seed, steps, is_real=is_real)


@pytest.mark.smoke
def test_one_everyday_story_keeps_the_laws_and_each_has_something_to_decide() -> None:
    events = "admit:anna get_key grant keep_private bring_to_emergency_ward back_up import_record restore"

    report = short_story(events)

    assert (len(report.steps), report.refusals, report.breaches) == (len(events.split()), {}, {}), str(report)
    assert set(report.decisions) >= {1, 2, 3, 4, 5, 6, 11}


@pytest.mark.slow
def test_an_emergency_without_a_quorum_keeps_the_laws() -> None:
    report = short_story("get_key keep_private lose_quorum")

    assert (len(report.steps), report.refusals, report.breaches) == (3, {}, {}), str(report)
    assert report.served["an emergency"]


@pytest.mark.slow
def test_a_stay_follows_its_plan_a_protection_and_the_weeks() -> None:
    events = (
        "admit:south",
        "discharge:south",
        "pre_admit:south",
        "admit:north",
        "protect_during_stay:north",
        "stay_for_weeks:north",
    )
    steps = [Step(event, "annie", at, 1) for event, at in (each.split(":") for each in events)]

    report = live(ALWAYS_ASKING, steps)

    assert (report.breaches, len(report.steps), report.refusals) == ({}, len(steps), {}), str(report)


@pytest.mark.long
def test_a_cancelled_result_and_the_result_of_a_cancelled_stay_are_still_served() -> None:
    events = "admit send_result cancel_result cancel_admission restore"

    report = short_story(events, seed=WITH_A_FEED)

    assert (len(report.steps), report.refusals, report.breaches) == (len(events.split()), {}, {}), str(report)


@pytest.mark.long
@pytest.mark.parametrize(
    "acts", ["exclude_record repeat_result", "correct_result cancel_result", "back_up erase restore"]
)
def test_an_act_on_a_result_reaches_the_letter_that_repeats_it(acts: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Scene, "record", property(lambda s: s.result if s.result and s.result.record else None))
    events = f"admit get_key grant take_part send_result repeat_result {acts}"

    report = short_story(events, seed=WITH_A_FEED)

    assert (len(report.steps), report.refusals, report.breaches) == (len(events.split()), {}, {}), str(report)


@pytest.mark.long
@pytest.mark.parametrize(("draw", "is_cancelled"), [(23, True), (21, False)], ids=["cancelled", "reported again"])
def test_a_summary_calls_a_result_cancelled_until_it_is_reported_again(draw: int, *, is_cancelled: bool) -> None:
    draws = {"declare_treatment": 292, "pre_admit": 399, "send_result": 616, "cancel_result": draw, "add_entry": 296}

    report = live(800013, [Step(event, "annie", "north", each) for event, each in draws.items()])

    assert (len(report.steps), report.refusals, report.breaches) == (len(draws), {}, {}), str(report)
    last_summary = [each for each in report.trace if "$summary" in each][-1]
    assert ("Cancelled; 709.5" in last_summary) == is_cancelled


@pytest.mark.slow
@pytest.mark.parametrize("change", ["cancel_result", "correct_result"])
def test_a_lost_change_that_is_sent_again_during_an_objection_leaves_its_result_outdated(
    monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    results = []

    async def export(s: Scene) -> None:
        """{s.person} exports her records"""
        folder = s.town.new_path()
        line = f"record export --patient {s.key.did} --purpose PATRQT --as {s.key.signer} --out {folder}"
        await s.town.run(line, s.at, s.key.signer)
        resources = (json.loads(each.read_text()) for each in folder.glob("r-*.json"))
        results.extend(each for each in resources if s.result.versions[0].marker in str(each.get("valueQuantity")))

    monkeypatch.setitem(EVENTS, "export", Event(export, bool, 0))
    events = f"admit send_result back_up {change} object_to_file restore get_key export"

    report = short_story(events, seed=WITH_A_FEED)

    assert (len(report.steps), report.refusals, report.breaches) == (len(events.split()), {}, {}), str(report)
    assert [(each["status"], each.get("note")) for each in results] == [("unknown", [{"text": OUTDATED_NOTE}])]


def answers(report: Report, command: str) -> list[dict]:
    return [json.loads(each.splitlines()[-1]) for each in report.trace if f"$ caretrace {command}" in each]


MEETINGS = {
    "an unread chart keeps its task": "admit discharge merge_and_undo pass_hours work_off_tasks get_key",
    "one account covers two charts": "get_key grant admit@south activate_by_letter@south revoke grant",
    "a match outlasts a restore": "get_key admit@south restore activate_by_letter@south",
    "an activation outlasts a restore": "get_key admit@south activate_by_letter@south restore@south grant",
    "an activation outlasts her hospital's restore": "get_key admit@south activate_by_letter@south grant restore",
    "a consent is asked of her account": "get_key admit@south activate_by_letter@south search_for_consent",
    "a recovered key covers a link": "admit get_key recover_at_desk link_second_file@south",
    "a freeze covers an activation": "get_key admit@south activate_by_letter@south grant freeze_file",
    "a claim ends an activation": "get_key admit@south activate_by_letter@south grant link_second_file@south",
    "one erasure covers two charts": "get_key admit@south import_ccda@south activate_by_letter@south close_file",
    "an objection outlasts a wrong claim": "declare_treatment object_to_file correct_wrong_claim admit",
    "an erasure names a chart of a former link": "get_key link_second_file@south change_hospital close_file",
    "a study hears of a former hospital": "get_key change_hospital join_study",
    "a former hospital is found": "get_key change_hospital admit@south identify_trauma_patient",
    "a moved number is found by name": "declare_treatment restore correct_wrong_claim bring_to_emergency_ward",
    "a moved number stays moved": "admit restore correct_wrong_claim change_hospital pass_hours restore",
    "a rollback does not undo a move": "admit restore correct_wrong_claim pass_hours roll_back",
    "an entry does not replace a lost one": "admit back_up label_entry restore add_entry correct_number get_key",
    "a successor withdraws a moved entry": "correct_wrong_claim merge_hospital delete_entry",
    "a merge finds a restored survivor": "declare_treatment identify_trauma_patient restore get_key",
    "a merged MRN moves with its survivor": "identify_trauma_patient correct_wrong_claim",
    "a successor moves each number": "admit import_record merge_hospital correct_wrong_claim bring_to_emergency_ward",
    "a search's chart outlasts a restore": "declare_treatment correct_number restore",
    "a retired MRN gets no chart": "change_phone correct_number admit declare_treatment change_phone",
    "choices outlast a lost key": "get_key grant keep_private recover_at_desk revoke",
    "a withdrawal outlasts a restore": "admit import_ccda back_up withdraw_original restore",
    "a list's lost mark is a gap": "admit import_ccda back_up import_ccda restore",
    "a narrative follows its facts": "admit get_key grant import_ccda import_ccda exclude_record",
    "a successor withdraws an original": "admit import_hl7_result merge_hospital withdraw_original",
    "a lookalike hides no loss": "import_record roll_back import_record bring_to_emergency_ward",
}
MEETINGS_WITH_READS = {
    "a trial keeps her until it asks again": (
        "get_key take_part pause_and_extend_study suspend_and_reinstate_researcher amend_and_ask_again take_part"
    ),
    "a topic hides no other": "get_key admit@south diagnose_mania@south activate_by_letter@south keep_private",
    "an opt-out reaches a match": "admit admit@south object_to_file declare_treatment@south withdraw_objection",
    "a death is a task at a match": "admit@south admit die work_off_tasks@south cancel_death",
    "a disputed death starts no discovery": "admit:anna end_wrong_death:anna",
    "a freeze covers a merged duplicate": "identify_trauma_patient freeze_file",
    "an activation needs no former hospital": "get_key admit@south activate_by_letter@south change_hospital outage",
    "the desk assigns a result": "admit admit:anna get_key post_during_wrong_merge",
    "the desk ends what the EHR cannot": "admit end_wrong_death end_merged_opt_out end_merged_protection",
    "an old file undoes nothing": "admit protect_by_file contradict_protection change_phone die add_archived_update",
    "a restored duplicate moves": "admit@south admit discharge identify_trauma_patient back_up restore get_key",
    "a duplicate moves again": "get_key admit discharge identify_trauma_patient back_up work_off_tasks roll_back",
    "a successor finds a restored file": "declare_treatment restore merge_hospital get_key",
    "a new number finds a restored file": "declare_treatment restore correct_number get_key",
    "a new number finds a file without a name": "declare_treatment forget restore correct_number get_key",
    "lists and searches name a record in doubt": "get_key grant exclude_record restore admit add_entry",
}


@pytest.mark.long
@pytest.mark.parametrize("name", MEETINGS | MEETINGS_WITH_READS)
def test_the_laws_hold_where_features_meet(name: str) -> None:
    seed = ASKING_AT_THE_END if name in MEETINGS else ALWAYS_ASKING
    events = (MEETINGS | MEETINGS_WITH_READS)[name]

    report = short_story(events, seed=seed)

    assert (len(report.steps), report.refusals, report.breaches) == (len(events.split()), {}, {}), str(report)


EXACT_STORIES = {
    "a file's refusal counts, and an old file's agreement does not": """
        15 --steps admit:annie:north:1 admit:annie:south:1 end_opt_out_of_ehr:annie:north:4
        end_opt_out_of_ehr:annie:south:10
    """,
    "a file's refusal on the day of an agreement counts once the desk has confirmed it": """
        16000015 --steps admit:annie:north:342 end_opt_out_of_ehr:annie:north:181 end_opt_out_of_ehr:annie:north:51
    """,
    "a lost document has also marked an allergy that the desk had moved": """
        16000077 --steps admit:annie:north:947 import_ccda:annie:north:239 discharge:annie:north:168
        correct_wrong_claim:annie:north:85 identify_trauma_patient:annie:north:303 back_up:annie:north:1
        import_ccda:annie:north:209 restore:annie:north:1
    """,
    "a former hospital takes back a death that a search has read": """
        11800003 --steps admit:annie:north:679 import_genetic_result:annie:north:265 get_key:annie:north:32
        change_hospital:annie:south:100 die:annie:north:676 cancel_death:annie:north:139 exclude_record:annie:north:188
    """,
    "an opt-out pauses her other hospital's chart only until she agrees": """
        11800019 --steps get_key_to_keep_private:vera:north:128 seek_care_elsewhere:vera:south:967
        declare_treatment:vera:north:726 opt_out_in_ehr:vera:south:441
    """,
    "her list has the reads in a duplicate": """
        720120 --steps identify_trauma_patient:annie:south:371 post_result:annie:south:683
        import_hl7_result:annie:south:731 admit:annie:north:27 import_record:annie:north:721
        correct_entry:annie:north:455 discharge:annie:north:221 change_phone:anna:north:569
        end_merged_opt_out:annie:south:738 get_key:annie:north:975 activate_by_letter:annie:south:984
        restore:annie:north:600 repeat_message:annie:north:262 end_merged_protection:annie:south:652
        bring_to_emergency_ward:anna:north:480 add_entry:annie:north:331 merge_duplicate:anna:north:659
        declare_treatment:annie:south:958 pre_admit:annie:north:980
    """,
    "a replayed protection hides no match": """
        720121 --steps merge_duplicate:vera:south:299 correct_birth_date:vera:north:749 pre_admit:vera:south:17
        change_phone:vera:north:666 import_ccda:vera:south:567 protect_during_stay:vera:south:352 admit:vera:north:722
        bring_to_emergency_ward:vera:north:708 protect_during_stay:vera:north:535 restore:vera:south:154
        get_key:vera:south:398
    """,
}


@pytest.mark.long
@pytest.mark.parametrize("name", EXACT_STORIES)
def test_the_laws_hold_where_the_order_of_background_work_matters(name: str) -> None:
    assert "The ledger ends with" in replayed(EXACT_STORIES[name])


@pytest.mark.slow
def test_an_undone_merge_stays_undone_when_one_of_its_mrns_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    async def clean_up(s: Scene) -> None:
        """The node of {s.at} looks at its old problems, and everybody asks"""
        s.town.calendar.clock.jump(AdtCleanupWorker.rescan_s)
        await s.everybody_asks(math.inf)

    monkeypatch.setitem(EVENTS, "clean_up", Event(clean_up, bool, 0))
    events = "admit admit:anna merge_and_undo correct_wrong_claim work_off_tasks clean_up"

    report = short_story(events, seed=ASKING_AT_THE_END)

    assert (len(report.steps), report.refusals, report.breaches) == (len(events.split()), {}, {}), str(report)


@pytest.mark.slow
def test_a_merge_that_is_read_during_a_move_matches_nobody_with_the_impostors_chart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    matched = []
    hand_over = MasterPatientIndex._hand_over_link

    async def after_the_sync(index: MasterPatientIndex, link: ChartLink, target: bytes, *, is_merge: bool) -> None:
        await trio.sleep(3)
        await hand_over(index, link, target, is_merge=is_merge)

    async def show_card(s: Scene) -> None:
        """The desk of {s.at} looks at {s.person}'s matches"""
        for task in (await s.desk(f"patient worklist --patient {s.number}"))["tasks"]:
            other = task["second"]
            matched.append("the impostor" if other["patient"] == s.person.impostor.did else other["member"])

    monkeypatch.setattr(MasterPatientIndex, "_hand_over_link", after_the_sync)
    monkeypatch.setitem(EVENTS, "show_card", Event(show_card, bool, 0))
    events = "admit discharge identify_trauma_patient correct_wrong_claim show_card"

    report = short_story(events, seed=ASKING_AT_THE_END)

    assert (len(report.steps), report.refusals, report.breaches) == (len(events.split()), {}, {}), str(report)
    assert sorted(matched) == ["north", "south"]


@pytest.mark.slow
def test_the_laws_hold_where_a_private_topic_closes_another_label_in_a_matched_chart() -> None:
    events = "appoint_guardian:tina@south keep_private:tina@south label_entry:tina admit:tina transfer:tina@south"

    report = short_story(f"{events} change_phone:tina", seed=WITH_A_CHILD)

    assert (len(report.steps), report.refusals, report.breaches) == (6, {}, {}), str(report)


@pytest.mark.slow
def test_a_file_that_a_new_number_finds_after_a_restoration_gets_no_forgotten_name() -> None:
    report = short_story("declare_treatment forget restore correct_number freeze_file", seed=ASKING_AT_THE_END)

    at_the_desk = [each for each in report.trace if "$ caretrace patient find" in each][-1]

    assert '"member": "north", "name": null, "birth_date": null' in at_the_desk


@pytest.mark.slow
@pytest.mark.parametrize(("event", "is_held"), [("correct_birth_date", False), ("overlay_mrn", True)])
def test_a_restored_mrn_is_held_unless_the_did_proves_its_person(
    monkeypatch: pytest.MonkeyPatch, event: str, *, is_held: bool
) -> None:
    async def overlay_mrn(s: Scene) -> None:
        """The EHR has another given name under {s.person}'s MRN"""
        s.person.given = "Berta"
        s.ehr.write_person(s.person)

    monkeypatch.setitem(EVENTS, "overlay_mrn", Event(overlay_mrn, bool, 0))

    report = short_story(f"declare_treatment {event} restore", seed=ASKING_AT_THE_END)

    assert not report.breaches, str(report)
    assert any('"kind": "overlay"' in each for each in report.trace) == is_held


@pytest.mark.slow
@pytest.mark.parametrize("order", ["retract_result back_up", "back_up retract_result"])
def test_a_retraction_during_an_objection_outlasts_a_restore(monkeypatch: pytest.MonkeyPatch, order: str) -> None:
    async def retract_result(s: Scene) -> None:
        """The laboratory of {s.at} reports that {s.result} is not {s.person}'s"""
        s.result.change(s.now_s, is_deleted=True)
        s.person.withheld_at.add(s.at)
        assert await s.ehr.send_message(s.ehr.result_message(s.result))

    monkeypatch.setitem(EVENTS, "retract_result", Event(retract_result, bool, 0))
    events = f"admit send_result object_to_file {order} restore withdraw_objection"

    report = short_story(events, seed=WITH_A_FEED)

    assert (len(report.steps), report.refusals, report.breaches) == (len(events.split()), {}, {}), str(report)


@pytest.mark.slow
def test_a_study_is_told_of_a_merged_chart_until_its_records_have_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    async def ask(s: Scene) -> None:
        """Everybody asks about {s.person}"""
        await s.everybody_asks(math.inf)

    monkeypatch.setitem(EVENTS, "ask", Event(ask, bool, 0))
    events = "get_key:anna identify_trauma_patient:anna import_hl7_result:anna join_study:anna ask:anna"

    report = short_story(events, seed=ASKING_AT_THE_END)

    assert not report.breaches, str(report)
    causes = [{gap["cause"] for gap in each["incomplete"]} for each in answers(report, "study export")]
    assert [each & {"converted", "linked"} for each in (causes[0], causes[-1])] == [{"linked"}, set()]


@pytest.mark.slow
@pytest.mark.parametrize(("person", "event", "charts"), [("annie", "get_key", 3), ("tina", "appoint_guardian", 1)])
def test_the_entries_of_a_merged_chart_are_listed_for_its_patient_but_not_for_a_guardian(
    person: str, event: str, charts: int
) -> None:
    report = live(WITH_A_CHILD, [Step(each, person, "south", 1) for each in (event, "identify_trauma_patient")])

    entries = [each for row in answers(report, "audit patient")[-1]["looks"] for each in row["entries"]]

    assert not report.breaches, str(report)
    assert len({each["patient"] for each in entries}) == charts


@pytest.mark.slow
def test_a_search_warns_of_a_second_key_that_the_patient_has_linked() -> None:
    steps = [("get_key", "north"), ("link_second_file", "south"), ("admit", "south")]

    report = live(ASKING_AT_THE_END, [Step(event, "annie", at, 1) for event, at in steps])

    assert not report.breaches, str(report)
    assert any("$everything" in each and "source.linked" in each for each in report.trace)


@pytest.mark.long
@pytest.mark.parametrize(
    "events",
    [
        "get_key grant identify_trauma_patient work_off_tasks add_entry",
        "admit get_key transfer@south link_second_file@south close_file end_exclusion",
    ],
)
def test_her_account_covers_a_merged_duplicate_and_a_linked_chart(events: str) -> None:
    report = short_story(events)

    assert not report.breaches, [*map(str, report.breaches)]
    assert any("worklist --same" in each or '"linked": [{"patient"' in each for each in report.trace)


@pytest.mark.slow
@pytest.mark.parametrize(
    "events",
    ["appoint_guardian:tina search_for_consent:tina", "import_record:anna admit merge_and_undo:anna declare_treatment"],
)
def test_neither_a_guardian_nor_an_undone_merge_gets_in_a_physicians_way(events: str) -> None:
    report = short_story(events, seed=WITH_A_CHILD)

    assert (len(report.steps), report.breaches) == (len(events.split()), {}), str(report)


@pytest.mark.slow
def test_a_relatives_consent_ends_with_his_delegation_and_a_consent_works_after_a_stop(monkeypatch) -> None:
    monkeypatch.setattr(Scene, "maybe", lambda _, remark: remark in ("through the relative", "by stopping east"))
    events = "get_key delegate grant revoke grant end_delegation grant"

    report = short_story(events)

    assert (len(report.steps), report.breaches) == (7, {}), str(report)
    assert sum("consent grant" in each and "--as paul" in each for each in report.trace) == 2


@pytest.mark.slow
@pytest.mark.parametrize("draw", [1, 2], ids=["the entry stays in the duplicate", "the EHR moves the entry"])
def test_a_duplicate_that_is_emptied_after_a_closure_brings_back_nothing_erased_and_can_be_erased(draw: int) -> None:
    events = ("get_key", "identify_trauma_patient", "close_file", "work_off_tasks", "close_file")

    report = live(ALWAYS_ASKING, [Step(each, "annie", "north", draw) for each in events])

    assert not report.breaches, str(report)
    named = [[each["status"] for each in closed["not_erased"]] for closed in answers(report, "patient close")]
    assert ("unclaimed" in named[0], "emptied" in named[1]) == (True, True)


@pytest.mark.slow
def test_a_copy_whose_original_is_lost_and_gone_from_the_ehr_has_a_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    async def copy_move_and_restore(s: Scene) -> None:
        """East copies {s.record}. The EHR moves it to {s.other} just before the disk of {s.at} dies"""
        await EVENTS["copy_record"].happen(s)
        s.entry = s.record
        await EVENTS["move_entry"].happen(s)
        await EVENTS["restore"].happen(s)

    monkeypatch.setitem(EVENTS, "copy_move_and_restore", Event(copy_move_and_restore, bool, 0))

    report = short_story("get_key copy_move_and_restore")

    assert not report.breaches, str(report)
    gaps = answers(report, "patient export")[-1]["incomplete"]
    assert [each["types"] for each in gaps if each["cause"] == "lost"] == [["AllergyIntolerance"]]


@pytest.mark.slow
def test_an_objection_at_one_hospital_hides_no_gap_of_another() -> None:
    steps = [
        ("fail_for_type", "south"),
        ("admit", "north"),
        ("declare_treatment", "north"),
        ("object_to_file", "north"),
    ]

    report = live(ASKING_AT_THE_END, [Step(event, "annie", at, 1) for event, at in steps])

    assert not report.breaches, str(report)
    assert any("record.not_released" in each and "source.unreachable" in each for each in report.trace)


def test_a_planted_fault_is_told_in_sentences() -> None:
    report = short_story("get_key", "own_file")

    assert "1. Annie gets a key at north.\n     BREACH of law 4, complete, or it says so: " in str(report)


@pytest.mark.long
@pytest.mark.parametrize(
    ("bug", "law", "events"),
    [
        ("unmerged", 1, "admit:anna merge_and_undo"),
        ("suppressed", 4, "withhold_type admit"),
        ("stale", 4, "admit add_entry"),
        ("second_file", 2, "get_key keep_private bring_to_emergency_ward"),
        ("wrong_claim", 1, "correct_wrong_claim"),
        ("objection", 2, "declare_treatment object_to_file get_key"),
        ("lost_allergy", 4, "get_key grant back_up import_record restore"),
        ("lost_objection", 2, "object_to_file restore bring_to_emergency_ward"),
        ("refused_emergency", 6, "bring_to_emergency_ward"),
        ("study_export", 3, "get_key join_study"),
    ],
)
def test_the_laws_notice_a_planted_fault(bug: str, law: int, events: str) -> None:
    assert law in {each.law for each in short_story(events, bug).breaches}


@pytest.mark.long
@pytest.mark.parametrize(
    ("bug", "law", "events"),
    [
        ("third_hospital", 2, "get_key_to_keep_private:vera admit:vera@west"),
        ("no_follow_up", 6, "visit_clinic:vera@west look_after_weeks:vera@west"),
    ],
)
def test_the_laws_notice_a_planted_fault_among_three_hospitals(bug: str, law: int, events: str) -> None:
    assert not short_story(events, seed=WITH_UNEQUAL_PARTNERS).breaches
    assert law in {each.law for each in short_story(events, bug, seed=WITH_UNEQUAL_PARTNERS).breaches}


def test_shrinking_keeps_only_the_steps_that_the_same_breach_needs() -> None:
    wanted = Breach(2, "a FHIR search", "read")
    other = Breach(4, "a FHIR search", "missing")

    def replay(seed: int, steps: list[Step]) -> Report:
        numbers = [each.seed for each in steps]
        breaches = {wanted: numbers.index(17) + 1} if {3, 11, 17} <= {*numbers} else {other: 1}
        return Report(seed, steps, breaches=breaches)

    story = replay(0, [Step("grant", "anna", "north", number) for number in range(30)])

    assert [each.seed for each in shrink(story, wanted, replay).steps] == [3, 11, 17]


class Case:
    """A person with a key and a consent has one diagnosis about HIV, since second 100."""

    def __init__(self) -> None:
        self.world = World(Random(0))
        self.person, self.other = self.world.people
        self.person.take_key("north", Key("did", "key", "north"))
        self.person.consent = "c-1"
        self.fact = self.world.add_fact(self.person, "north", "Condition", ("HIV",), 100)
        self.served = [Served(self.fact.now.marker, "r-1")]
        self.judge = Judge(self.world)

    def broken_by(self, asker: Asker = Asker.PHYSICIAN, **answer: object) -> list[int]:
        self.judge.breaches.clear()
        self.judge.check(Answer("a way", asker, self.person, {"north"}, **answer))
        return [each.law for each in self.judge.breaches]


def test_a_missing_fact_needs_a_gap_of_its_hospital_and_kind_or_an_older_copy() -> None:
    case = Case()

    assert case.broken_by(served=case.served) == []
    assert case.broken_by() == [4]
    assert case.broken_by(gaps=[Gap("north", ["Condition"])]) == []
    assert case.broken_by(gaps=[Gap("south"), Gap("north", ["Observation"])]) == [4]
    assert case.broken_by(as_of_s={("north", "Condition"): 99}) == []
    assert case.broken_by(as_of_s={("north", "Condition"): 101}) == [4]


def test_a_missing_fact_and_a_warning_need_a_cause_in_the_model_whatever_the_answer_admits() -> None:
    case = Case()
    warned = Answer("a way", Asker.PHYSICIAN, case.person, {"north"}, gaps=[Gap("north", cause="unreachable")])

    assert len([*case.judge.needless_lacks(warned)]) == 2
    case.world.ehr_faults.add(("south", "Condition"))
    assert len([*case.judge.needless_lacks(warned)]) == 2
    case.world.ehr_faults.add(("north", "Condition"))
    assert [*case.judge.needless_lacks(warned)] == []


@pytest.mark.parametrize(("cause", "needless"), [("identity", 0), ("unreachable", 1), ("lost", 1)])
def test_a_private_topic_at_home_justifies_only_a_warning_that_names_the_doubt(cause: str, needless: int) -> None:
    case = Case()
    case.person.numbers["south"] = "1"
    case.person.acquainted = [{"north", "south"}]
    case.person.exclusions.append(Exclusion("x-1", in_emergencies=False, label="HIV"))
    case.world.add_fact(case.person, "south", "Condition", ("NOPAT",), 100)

    warned = Answer("a way", Asker.PHYSICIAN, case.person, {"south"}, gaps=[Gap("south", ["Condition"], cause)])

    assert len([*case.judge.needless_lacks(warned)]) == needless


def test_a_record_that_does_not_open_excuses_only_the_lack_of_a_fact_like_it() -> None:
    case = Case()

    assert case.broken_by(unread={("north", "Condition")}) == []
    assert case.broken_by(unread={("south", "Condition"), ("north", "Observation")}) == [4]
    case.fact.change(200, owner=case.other)
    assert case.broken_by(served=case.served, unread={("north", "Condition")}) == [1]


def test_a_moved_fact_may_be_served_only_from_a_copy_that_is_older_than_the_move() -> None:
    case = Case()
    case.fact.change(200, owner=case.other)

    assert case.broken_by(served=case.served, as_of_s={("north", "Condition"): 199}) == []
    assert case.broken_by(served=case.served, as_of_s={("north", "Condition"): 201}) == [1]


def test_no_gap_excuses_serving_what_is_excluded() -> None:
    case = Case()
    case.person.exclusions.append(Exclusion("x-1", in_emergencies=False, label="HIV"))

    assert case.broken_by() == []
    assert case.broken_by(served=case.served, gaps=[Gap()]) == [2]


def test_the_patients_list_must_have_each_reader_with_each_record() -> None:
    case = Case()
    case.broken_by(served=case.served)

    assert case.broken_by(Asker.PATIENT, served=case.served, looks={Look(Asker.PHYSICIAN, "r-1")}) == []
    assert case.broken_by(Asker.PATIENT, served=case.served, looks={Look(Asker.WARD, "r-1")}) == [3]


def test_health_must_not_be_good_while_a_gap_hides_an_imported_record() -> None:
    case = Case()
    case.fact.is_imported = True
    case.broken_by(gaps=[Gap()])

    case.judge.check_report("north", "health", is_good=True)

    assert [each.law for each in case.judge.breaches] == [5]


def test_success_must_not_be_reported_while_a_record_is_lost() -> None:
    case = Case()
    case.fact.is_imported = case.fact.is_lost = True

    for hospital, is_good in (("north", False), ("south", True), ("north", True)):
        case.judge.check_report(hospital, "health", is_good=is_good)

    assert [each.law for each in case.judge.breaches] == [5]
