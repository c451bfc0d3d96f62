"""Everyday work in research: a researcher, an ethics board, participants, and staff who come and go."""

import json

import pytest

from node.ledger.views.index import LedgerIndex
from tests.support.fixtures.study_exports_fixtures import HOSPITALS
from tests.support.operated_nodes import operated
from tests.support.research_page import research_page
from tests.support.study_resources import result
from tests.support.terminal import as_if_in_a_terminal, on_screen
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
    assert "reinstate ren" in trial.network.run("practitioner", "enrol", "ren", "--role=nurse", "--node=south").stderr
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


def notes(trial, words):
    return trial.network.run(*words.split(), "--node", "south").stderr


def amendment_notes(trial, options, who="ren"):
    return notes(trial, f"study amend {trial.study} {options} --as {who}")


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

    assert "exported records for the study" in screen(trial, "audit patient ada")
    assert "exported 6 under this version" in screen(trial, f"study show {trial.study}")


def test_her_trail_has_the_second_export_that_took_her_new_result(trial):
    trial.network.ask("key", "new", "ivy", "--no-passphrase")
    trial.do("patient register", "ivy")
    trial.join("ivy")
    trial.export()
    path = trial.network.folder / "later.json"
    path.write_text(json.dumps(result("ivy", 23.0)))
    trial.operate(f"record add {path} --patient ivy --category laboratory")

    trial.export()

    assert 23.0 in trial.values()
    for options in ("", "--prove"):
        entries = trial.operate(f"audit patient ivy {options}")["entries"]
        assert [each["detail"] for each in entries if each["action"] == "pull-cohort"] == ["export", "export"]


def test_the_board_is_told_that_the_leader_of_a_paused_study_has_left(trial):
    missing = "its leader is not enrolled for research by south now"
    trial.enrol("ingrid", "researcher")
    trial.amend(who="ingrid")
    trial.do(f"study stop {trial.study}", "board")
    trial.do(f"study amend {trial.study} --until 90d", "ingrid")
    assert missing not in screen(trial, f"study show {trial.study}")

    warnings = notes(trial, "practitioner revoke ingrid")

    assert "can no longer act as leader of" in warnings
    running, _, waiting = screen(trial, f"study show {trial.study}").partition("waits for approval")
    assert "is stopped." in running
    assert missing in running
    assert missing in waiting
    approve = f"study approve {trial.study} --protocol {trial.protocol} --as board --yes"
    assert f"gets no data: {missing}" in notes(trial, approve)
    assert f"{trial.study[:12]} gets no data" in notes(trial, "study list --limit 1")
    trial.amend(who="ren")
    assert missing not in notes(trial, "study list --limit 1")


def test_the_number_of_participants_says_that_it_is_an_estimate_until_the_first_export(trial):
    trial.do(f"study stop {trial.study}", "board")
    assert "(an estimate)" in screen(trial, f"study show {trial.study}")
    trial.amend()
    assert "participants (an estimate)." in screen(trial, f"study enrolled {trial.study}")

    trial.export()

    assert "has 5 participants." in screen(trial, f"study enrolled {trial.study}")


def test_whoever_takes_over_is_reminded_whom_participants_ask(trial):
    trial.enrol("jon", "researcher")
    trial.operate(f"study describe {trial.study} --contact Ren")

    assert "still ask" not in amendment_notes(trial, "")
    assert "Participants still ask Ren" in amendment_notes(trial, "", "jon")


def test_a_new_role_keeps_a_locums_period_and_a_renewal_extends_it(trial):
    def enrol(options):
        trial.operate(f"practitioner enrol lou {options}")
        shown = trial.operate("practitioner show lou")
        return shown["valid_from"], shown["valid_until"]

    trial.enrol("lou", "nurse")
    for period in ("--from 3d --until 30d", "--until 30d"):
        start, end = enrol(f"--role nurse {period}")
        assert enrol("--role midwife") == (start, end)
    assert enrol("--role midwife")[1] > end
    enrol("--role nurse --until 30d")
    assert enrol("--role midwife --from 40d")[0] > end


def test_a_later_start_interrupts_a_working_practitioner_only_after_a_confirmation(trial):
    command = ("practitioner", "enrol", "max", "--role=midwife", "--from=3d", "--node=south")
    trial.enrol("max", "nurse")

    with as_if_in_a_terminal("<stdin>", "<stdout>", "<stderr>"):
        assert "Interrupt their access?" in trial.network.run(*command).stderr
    assert trial.operate("practitioner show max")["status"] == "valid"

    assert "can read nothing until" in trial.network.run(*command, "--yes").stderr
    assert trial.operate("practitioner show max")["status"] == "not_yet_valid"
    assert "can read nothing until" not in trial.network.run(*command).stderr


def test_she_is_told_what_a_study_gets_and_that_her_rule_outlasts_her_consent(trial):
    # Ada must never have a rule: her withdrawals would be encrypted from then on.
    trial.join("bea")
    with research_page(trial.network) as page:
        assert "This access ends" in page("bea", trial.study, sharing=True)

        trial.do("consent research set --permission HMB", "bea")
        said = [page("bea", trial.study, node, sharing=True) for node in ("south", "north")]
        trial.do("consent research end", "bea")

    for each in said:
        assert "This access ends" not in each
        assert "may still get your records" in each
        assert "age group and sex" in each


def test_she_sees_that_a_paused_study_can_resume_and_leaves_it(trial):
    def is_told(name):
        told = set()
        for node in ("south", "north"):
            said = trial.network.run("consent", "research", "show", "--patient", name, "--node", node).stderr
            told |= {f"study withdraw {trial.study[:12]}" in said, "lets it go on" in page(name, trial.study, node)}
        return told

    trial.join("ada")
    trial.do("consent research set --permission HMB", "bea")
    trial.do(f"study stop {trial.study}", "board")
    with research_page(trial.network) as page:
        assert "paused" in page("ada", trial.study, sharing=True)
        for name in ("ada", "bea"):
            assert is_told(name) == {True}
            trial.do(f"study withdraw {trial.study}", name)
            assert is_told(name) == {False}

    trial.amend()
    assert trial.export()["patients"] == 5
    trial.do("consent research end", "bea")


def test_sharing_shows_an_amended_study_without_a_new_sign_in(trial):
    trial.join("ada")
    with research_page(trial.network) as page:
        assert "2099" not in page("ada", trial.study, sharing=True)

        trial.amend("--until 2099-06-15")
        trial.operate(f"study describe {trial.study} --contact Weber")

        card = page("ada", trial.study, sharing=True)
    assert "2099" in card
    assert "Weber" in card


def test_an_export_to_a_new_folder_lists_who_has_withdrawn_from_earlier_ones(trial, tmp_path):
    export = f"study export {trial.study} --as ren --out {tmp_path}"
    trial.join("ada")
    notes(trial, f"{export}/january")
    trial.do(f"study withdraw {trial.study}", "ada")

    assert "may lack" not in notes(trial, f"{export}/february")
    _, withdrawn = (tmp_path / "february" / "withdrawn.csv").read_text().splitlines()
    assert withdrawn.partition(",")[0] in (tmp_path / "january" / "Patient.csv").read_text()

    cleaned = screen(trial, f"{export}/january --only-withdrawals")
    assert "withdrawn now: 1" in cleaned
    assert "permitting: 6" not in cleaned


def test_a_changed_study_asks_her_again_on_its_own_card(trial):
    trial.join("ada")
    trial.export()
    trial.amend("--ask-again")

    assert "because the study has changed" in screen(trial, f"study enrolled {trial.study} --patient ada")
    with research_page(trial.network) as page:
        asked = page("ada", trial.study)
        trial.join("ada")
        assert "has changed" not in page("ada", trial.study)
    assert "This study has changed" in asked
    assert asked.count("leads this study") == 1
    assert asked.index("Take part") < asked.index("Stop taking part")


def test_her_page_shows_where_the_returned_results_are(trial):
    trial.join("ada")
    trial.export()
    # The ledger does not name her, because no export has had her.
    trial.do("consent research set --permission HMB", "bea")
    with research_page(trial.network) as page:
        assert "its results" not in page("ada", trial.study)
        trial.do(f"study return-results {trial.study} {trial.protocol} --place https://south.example/r/1")
        assert "https://south.example/r/1" in page("bea", trial.study)
        trial.do("consent research end", "bea")
        trial.do(f"study stop {trial.study}")

        assert "https://south.example/r/1" in page("ada", trial.study)


def test_she_can_leave_a_study_while_its_results_cannot_be_fetched(trial):
    trial.join("ada")

    with research_page(trial.network) as page:
        card = page("ada", trial.study, failing="/participants/")

    assert "could not check whether it has sent you its results" in card
    assert "Stop taking part" in card


def test_an_extension_keeps_the_number_of_participants(trial):
    def count():
        return trial.operate(f"study show {trial.study}")["participants"]

    trial.join("ada")
    trial.do("consent research set --permission HMB", "bea")
    trial.export()
    assert count() == 7

    trial.amend("--until 900d")
    assert count() == 7

    trial.do("consent research end", "bea")
    assert count() == 6


@pytest.mark.parametrize("is_indexed", [False, True])
def test_her_trail_keeps_the_role_in_which_somebody_has_read(trial, is_indexed):
    name = f"amal-{is_indexed}".lower()
    trial.enrol(name, "nurse")
    assert not trial.reads(name, "ada")

    changed = trial.network.run("practitioner", "enrol", name, "--role=midwife", "--node=south")
    assert not trial.reads(name, "ada")
    if is_indexed:
        list(LedgerIndex(trial.chain.kept).update())

    did = trial.operate(f"practitioner show {name}")["did"]
    entries = trial.operate("audit patient ada")["entries"]
    assert [each["actor_role"] for each in entries if each["actor"] == did] == ["nurse", "midwife"]
    assert "midwife replaces nurse" in changed.stderr


def test_the_administrator_learns_that_exclusions_do_not_follow_a_lost_key(trial):
    def said(*words):
        return trial.network.run(*words, "--node=south").stderr

    for key in ("lost", "spare"):
        trial.network.ask("key", "new", key, "--kind", "practitioner", "--no-passphrase")
    assert "block" not in said("practitioner", "enrol", "lost", "--role=nurse", "--name=Eva Roth")
    assert "block" not in said("practitioner", "enrol", "lost", "--role=nurse", "--name=Eva Roth")

    assert "exclusions that name them do not apply" in said("practitioner", "revoke", "lost")
    assert "must block it again" in said("practitioner", "enrol", "spare", "--role=nurse", "--name=Eva Roth")
    assert "must block it again" in said("staff", "name", "spare", "eva roth")


@pytest.mark.parametrize(("name", "delegate"), [("ada", "bea"), ("bea", "ada")], ids=["public", "encrypted"])
def test_a_delegates_consent_releases_nothing_to_a_study_that_she_has_left(trial, name, delegate):
    def reads_by_delegates_consent():
        trial.do(f"consent grant --to {trial.study} --purpose HRESCH --take-part --patient {name}", delegate)
        # Until an export, custodians cannot tell which study an encrypted withdrawal means.
        assert trial.reads("ren", name, f"--study {trial.study}") == (name == "ada" and trial.study != left)
        trial.export()
        return RESULTS[name] in trial.values(), trial.reads("ren", name, f"--study {trial.study}")

    left = trial.study
    trial.begin()
    trial.do(f"patient delegate --to {delegate} --scope consent --until 3d", name)
    if name == "bea":
        trial.do(f"consent research set --permission HMB --study {left}", name)
    trial.do(f"study withdraw {left}", name)
    assert reads_by_delegates_consent() == (True, True)

    trial.study, trial.out = left, trial.out.with_name(left)
    assert reads_by_delegates_consent() == (False, False)

    trial.join(name)
    assert trial.reads("ren", name, f"--study {left}")
