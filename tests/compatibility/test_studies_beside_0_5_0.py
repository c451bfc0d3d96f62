"""Studies in a network in which some nodes and commands are the real programs of release 0.5.0."""

import json
from dataclasses import replace

import pytest

from tests.support.past_release import VERSION_3, past_release
from tests.support.running_network import installed_program, running_network
from tests.support.studies import IDENTIFIERS, NAMED_RECORD, appoint_board, approved_on
from tests.support.upgrades import move_to
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


def participant(network, home):
    """A patient of a hospital permits research. Return her result."""
    name = f"hedda-{home}"
    place = ("--node", home)
    network.ask("key", "new", name, "--no-passphrase")
    network.ask("patient", "register", "--as", name, *place)
    network.ask("consent", "research", "set", "--as", name, "--permission", "GRU", *place)
    return network.ask("record", "import", str(NAMED_RECORD), "--patient", name, *place)["records"][-1]["record"]


def test_a_study_gets_no_names_unless_its_command_its_node_and_the_custodian_are_all_old(tmp_path_factory, tmp_path):
    folder = tmp_path_factory.mktemp("s") / "net"
    out = tmp_path / "read.json"
    with running_network(folder, "--no-people", program=past_release(VERSION_3).program, is_one_story=True) as old:
        new = replace(old, program=installed_program())
        appoint_board(old)
        study = approved_on(old)
        records = {home: participant(old, home) for home in ("north", "east")}

        def read(program, custodian):
            """Return what came of a read: ``names``, who has checked the view, or the code of the refusal."""
            out.unlink(missing_ok=True)
            words = f"record get {records[custodian]} --study {study} --out {out} --as ren --node south --json"
            answer = json.loads(program.run(*words.split()).stdout)
            if not out.exists():
                return answer["error"]["code"]
            assert json.loads(out.read_text())["valueQuantity"]["value"] == 6.2
            return "names" if any(each in out.read_text() for each in IDENTIFIERS) else answer["checked_by"]

        assert (read(old, "east"), read(new, "east")) == ("names", "ledger")

        new.restart("north")
        assert (read(old, "north"), read(new, "north")) == ("study.view_only", "study.view_only")

        new.restart("south")
        assert (read(old, "north"), read(new, "north")) == ("study.view_only", "custodian")
        assert (read(old, "east"), read(new, "east")) == ("study.view_only", "ledger")


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    """New nodes that have voted for version 4."""
    with running_network(tmp_path_factory.mktemp("s") / "net", "--protocol", "3", is_one_story=True) as new:
        appoint_board(new)
        with Workload(new, seed=41, clients=1, pause_s=3.0):
            move_to(new, 4, "north", "south", "east")
        yield new


def test_programs_of_0_5_0_work_after_a_plan_and_an_export_and_their_consent_gives_no_name(upgraded, tmp_path):
    new = upgraded
    old = replace(upgraded, program=past_release(VERSION_3).program)
    record, _ = (participant(new, home) for home in ("north", "east"))
    for name in ("anna", "bert", "cleo"):
        new.ask("key", "new", name, "--no-passphrase")
        new.ask("patient", "register", "--as", name, "--node", "west")
        new.ask("consent", "research", "set", "--as", name, "--permission", "GRU", "--node", "west")
    study = approved_on(new, "--with-names --dates year")
    assert new.ask(*f"study export {study} --out {tmp_path}/data --as ren --node south".split())["patients"] == 5

    def has_name_after_a_grant_by(program, more=""):
        program.ask(*f"consent grant --to {study} --purpose HRESCH --as hedda-north --node north {more}".split())
        (tmp_path / "read").unlink(missing_ok=True)
        new.ask(*f"record get {record} --study {study} --out {tmp_path}/read --as ren --node south".split())
        return "Marwitz" in (tmp_path / "read").read_text()

    assert (has_name_after_a_grant_by(old), has_name_after_a_grant_by(new, "--with-names")) == (False, True)

    commands = {
        "study list": study,
        f"study show {study}": study,
        f"study enrolled {study}": study,
        "audit practitioner ren": "register-study",
        "audit member north": "read-here",
        "audit network --all": "count-participants",
        "audit patient hedda-north --prove": "pull-cohort",
        "consent list --patient hedda-north": "HRESCH",
        "consent research show --patient hedda-north": study,
    }
    answers = {words: old.run(*words.split(), "--node", "north", "--json") for words in commands}
    wrong = {
        words: each.stdout for words, each in answers.items() if each.returncode or commands[words] not in each.stdout
    }
    assert wrong == {}
