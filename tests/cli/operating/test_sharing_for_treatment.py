"""An existing network begins to share with one command at each hospital. Scripts can repeat it, and their votes."""

import pytest

from caretrace.keys.keyfile import create_key_file
from cli import voting
from cli.commands import doctor
from node.hospital.backup.sets import write_backup_status
from node.hospital.ehr.identity.partners import check_partners, partners_of
from node.ledger.contracts.treatment import TREATMENT_GROUND
from node.settings.home import Home, load_config
from tests.support.fixtures.members_commands_fixtures import card_file
from tests.support.governance_ledger import organisation
from tests.support.operated_nodes import operated

pytestmark = pytest.mark.slow

NAMES = ("north", "east", "south", "west")


@pytest.fixture
def network(tmp_path):
    with operated(tmp_path, names=NAMES, settings='patient_number_system = "urn:oid:2.999.1"\n') as made:
        for name in NAMES:
            create_key_file(tmp_path / f"{name}.key", "organisation", {"organisation": organisation(name).seed}, None)
        yield made


def members(network, name, *words, exit_code=0):
    return network.ask("members", *words, "--node", name, "--key", f"{network.folder}/{name}.key", exit_code=exit_code)


def written(network):
    files = [(network.folder / name / "config.toml").stat() for name in NAMES]
    return network.chain.kept.head.header.height, [(each.st_ino, each.st_mtime_ns) for each in files]


def test_each_hospital_types_the_same_command_and_a_second_run_changes_nothing(network):
    first = [members(network, name, "share-for-treatment") for name in NAMES]
    before = written(network)
    second = [members(network, name, "share-for-treatment") for name in NAMES]

    assert [each["treatment_ground"] for each in first] == [False, False, True, True]
    assert [each["voted"] for each in first + second] == [True] * 3 + [False] * 5
    assert TREATMENT_GROUND.get(network.chain.kept.state) is not None
    config = load_config(Home(network.folder / "west"), {})
    assert (config.register_without_key, config.discovery_partners) == (True, ("east", "north", "south"))
    assert written(network) == before


def test_a_member_that_treats_nobody_never_learns_who_was_admitted(network):
    for name in NAMES:
        members(network, name, "propose", "treating", "west", "--end", "--if-needed")

    assert members(network, "north", "share-for-treatment")["partners"] == ["east", "south"]
    assert members(network, "west", "share-for-treatment", exit_code=2)["error"]["code"] == "usage"


def test_a_hospital_chooses_all_that_treat_once_and_a_plain_repeat_keeps_that(network):
    members(network, "north", "share-for-treatment")

    done = [members(network, "north", "share-for-treatment", *more) for more in (["--all-treating"], [])]

    assert [(each["all_treating"], each["partners"]) for each in done] == [(True, ["east", "south", "west"])] * 2
    assert load_config(Home(network.folder / "north"), {}).discovery_partners == ("*",)


@pytest.mark.parametrize("setting", [("*",), ("east", "south", "west")])
def test_partners_follow_the_members_votes_and_only_all_that_treat_includes_a_later_member(network, setting):
    def decide(*change):
        for name in ("north", "east", "south"):
            members(network, name, "propose", *change)

    def partners():
        return partners_of(network.chain.kept.state, "north", setting)

    for name in ("harbour", "maker"):
        decide("admit", card_file(network.folder, name), "--if-needed")
    assert partners() == {"east", "south", "west"}

    decide("treating", "harbour", "--if-needed")
    removal = members(network, "north", "propose", "remove", "west", "--allow-fewer-than-four")["proposal"]
    for name in ("east", "south"):
        members(network, name, "vote", removal)

    assert partners() == {"east", "south", *["harbour"] * ("*" in setting)}
    assert [*check_partners(network.chain.kept.state, "north", setting)] == []


def test_neither_another_hospitals_key_nor_an_unsent_vote_changes_a_setting(network):
    before = written(network)

    network.ask("members", "share-for-treatment", "--node", "north", "--key", f"{network.folder}/east.key", exit_code=2)
    members(network, "north", "share-for-treatment", "--out", f"{network.folder}/vote.json")

    assert written(network) == before


def test_of_two_who_propose_at_once_the_second_votes(network, monkeypatch):
    members(network, "north", "share-for-treatment")
    fetch = voting.fetch_proposals
    outdated = [[]]
    monkeypatch.setattr(voting, "fetch_proposals", lambda session: outdated.pop() if outdated else fetch(session))

    members(network, "east", "share-for-treatment")

    assert [each["approvals"] for each in network.ask("members", "proposals")["proposals"]] == [2]


def test_a_change_that_was_undone_needs_a_new_vote(network):
    for ending in ((), ("--end",), ()):
        done = [members(network, name, "propose", "treatment-ground", *ending, "--if-needed") for name in NAMES]

        assert [each["status"] for each in done] == ["ok", "ok", "ok", "unchanged"]
        assert (TREATMENT_GROUND.get(network.chain.kept.state) is None) is bool(ending)


def test_an_admission_is_repeated_without_an_error(network):
    card = card_file(network.folder, "harbour")

    done = [members(network, name, "propose", "admit", card, "--if-needed") for name in NAMES * 2]

    assert [each["decision"] for each in done] == ["open"] * 2 + ["accepted"] * 6


def test_a_vote_is_repeated_only_with_the_option_and_never_reversed(network):
    vote = ("vote", members(network, "north", "propose", "treatment-ground")["proposal"])

    for name, code in (("east", "proposal.already_voted"), ("south", "proposal.closed")):
        assert [members(network, name, *vote, "--if-needed")["status"] for _ in range(2)] == ["ok", "unchanged"]
        for options in ((), ("--reject", "--if-needed")):
            assert members(network, name, *vote, *options, exit_code=1)["error"]["code"] == code


def test_doctor_names_each_missing_step_until_the_hospital_shares_and_has_a_backup(network, monkeypatch):
    # This node has no process of its own, which the checks of the machine look for.
    monkeypatch.setattr(doctor, "diagnose_node", lambda *_: [doctor.DiagnosticFinding("node", "good", "")])
    home = Home(network.folder / "north")

    def warnings():
        findings = network.ask("doctor", "--node", "north")["findings"]
        return "\n".join(each["detail"] for each in findings if each["state"] != "good")

    def add(setting):
        home.config_file.write_text(f"{home.config_file.read_text()}{setting}\n")

    steps = {
        "no backup": lambda: write_backup_status(home, network.chain.time_ms, ""),
        "discovery_partners is empty": lambda: members(network, "north", "share-for-treatment"),
        "1 of the 3 votes": lambda: [members(network, name, "share-for-treatment") for name in NAMES],
        "national_identifier_system": lambda: add('national_identifier_system = "urn:oid:2.999.9"'),
        "no HL7 feed": lambda: add('source.mllp = "127.0.0.1:2575"'),
        "results are not stored": lambda: add('source.mllp_store = ["ORU"]'),
        "mllp_national_authority": lambda: add('source.mllp_national_authority = "NHS"'),
    }
    for warning, remedy in steps.items():
        assert warning in warnings()
        remedy()
    assert warnings() == ""
