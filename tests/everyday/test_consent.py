"""Everyday work in research: a researcher, an ethics board, participants, and staff who come and go."""

import pytest

from tests.support.fixtures.study_exports_fixtures import HOSPITALS
from tests.support.operated_nodes import operated
from tests.support.terminal import on_screen
from tests.support.trials import BY_RULE, RESULTS, Trial

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("t"), names=HOSPITALS, version=7) as network:
        yield Trial(network)


@pytest.fixture
def trial(world):
    return world.begin()


def test_only_a_consent_to_take_part_enrols_her_and_she_reads_who_sees_that(trial):
    grant = f"consent grant --to {trial.study} --purpose HRESCH --node south --as"

    assert "--take-part" in trial.network.run(*grant.split(), "bea").stderr
    assert "all hospitals will see" in trial.network.run(*grant.split(), "ada", "--take-part").stderr

    trial.export()
    assert trial.values() == [*BY_RULE, RESULTS["ada"]]
    shown = trial.operate(f"study show {trial.study}")
    assert (shown["participants"], shown["participants_estimated"]) == (6, False)
    assert trial.do(f"study enrolled {trial.study}", "ada")["takes_part"]


def test_the_researcher_reads_why_the_board_refuses_or_pauses_until_it_approves(trial):
    def reasons():
        return [each["reason"] for each in trial.operate(f"study show {trial.study}").get("objections", [])]

    refuse = f"study refuse {trial.study} --reason too-long"
    assert trial.do(refuse, "board", exit_code=1)["code"] == "study.other_version"
    trial.do(f"study amend {trial.study} --until 900d")
    assert trial.do(refuse, "ren", exit_code=4)["code"] == "study.not_board"
    trial.do(refuse, "board")
    assert "objects to version 2: too-long" in on_screen(trial.network, f"study show {trial.study} --node south")

    trial.do(f"study stop {trial.study} --reason safety", "board")
    assert reasons() == ["safety"]
    trial.amend()
    assert reasons() == []


def test_the_board_sees_who_takes_over_and_the_export_goes_on_in_its_folder(trial):
    trial.enrol("sam", "researcher")
    trial.join("ada")
    trial.export()
    pseudonym = trial.pseudonym(RESULTS["ada"])
    trial.do(f"study amend {trial.study} --until 90d", "sam")

    assert "sam at south (was: ren at south)" in on_screen(trial.network, f"study show {trial.study} --node south")
    trial.amend("--until 90d", "sam")

    assert (trial.export(who="sam")["patients"], trial.pseudonym(RESULTS["ada"])) == (6, pseudonym)
    assert trial.export(exit_code=4)["code"] == "study.not_yours"


def test_a_leader_gets_data_as_a_physician_and_as_a_clerk_only_withdrawals(trial):
    trial.join("ada")
    trial.operate("practitioner enrol ren --role physician")
    assert (trial.export()["patients"], trial.reads("ren", "ada", f"--study {trial.study}")) == (6, True)

    trial.operate("practitioner enrol ren --role clerk")

    assert trial.export(exit_code=4)["code"] == "study.not_researcher"
    assert not trial.reads("ren", "ada", f"--study {trial.study}")
    trial.do(f"study withdraw {trial.study}", "ada")
    assert trial.export("--only-withdrawals")["withdrawn_now"] == 1
    trial.operate("practitioner enrol ren --role researcher")


def test_a_revocation_names_the_studies_and_a_reinstatement_needs_a_confirmation(trial):
    said = trial.network.run(*["practitioner", "revoke", "ren", "--node", "south"]).stderr
    unconfirmed = trial.network.run(*["practitioner", "reinstate", "ren", "--node", "south"])

    assert trial.study[:10] in said
    assert "practitioner reinstate ren" in said
    assert (unconfirmed.exit_code, trial.study[:10] in unconfirmed.stderr) == (2, True)
    assert trial.operate(f"study show {trial.study}")["leaderless"]
    trial.operate("practitioner reinstate ren --yes")
    assert trial.export()["patients"] == 5


def test_results_reach_former_participants_who_have_not_withdrawn(trial):
    trial.join("ada")
    trial.join("bea")
    trial.export()
    trial.do(f"study stop {trial.study}")
    trial.do(f"study withdraw {trial.study}", "bea")

    returned = trial.return_results()["patients"]

    assert (len(returned), trial.dids["bea"] in returned) == (6, False)
    assert trial.do(f"study results {trial.study}", "ada")["place"] == "here"


def screen(trial, words):
    return " ".join(on_screen(trial.network, f"{words} --node south").split())


def amendment_notes(trial, options, who="ren"):
    return trial.network.run(*f"study amend {trial.study} {options} --as {who} --node south".split()).stderr


def test_a_second_amendment_names_what_it_drops_of_the_waiting_one(trial):
    assert "drops" not in amendment_notes(trial, "--dates year --until 60d")
    assert "drops" not in amendment_notes(trial, "--dates year --until 70d --ask-again")

    dropped = amendment_notes(trial, "--until 90d").partition("drops")[2]

    assert "--dates, --ask-again." in dropped
    assert "--until" not in dropped


def test_the_board_finds_a_waiting_amendment_in_the_list(trial):
    listing = ("study", "list", "--limit", "1", "--node", "south")
    assert "approval" not in trial.network.run(*listing).stderr

    trial.do(f"study amend {trial.study} --until 90d")

    assert f"Waiting for approval: version 2 of {trial.study[:12]}" in trial.network.run(*listing).stderr


def test_her_trail_names_the_study_that_got_her_records(trial):
    trial.join("ada")
    trial.export()

    assert f"export for study {trial.study[:12]}" in screen(trial, "audit patient ada")
    assert "exported 6 under this version" in screen(trial, f"study show {trial.study}")


def test_whoever_takes_over_is_reminded_whom_participants_ask(trial):
    trial.enrol("jon", "researcher")
    trial.operate(f"study describe {trial.study} --contact Ren")

    assert "still ask" not in amendment_notes(trial, "")
    assert "Participants still ask Ren" in amendment_notes(trial, "", "jon")
