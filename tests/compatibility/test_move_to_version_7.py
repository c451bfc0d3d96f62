"""A network of release 0.11.1 with a running study upgrades, and votes for protocol version 7."""

import json
from dataclasses import replace

import pytest

from caretrace.protocol.versions import FOUNDING, RELEASED
from tests.support.fixtures.move_to_version_6_fixtures import ask
from tests.support.past_release import RELEASE_0_11, past_release
from tests.support.research_ledger import rule
from tests.support.research_participants import crowd
from tests.support.running_network import installed_program, running_network
from tests.support.studies import NAMED_RECORD, appoint_board, approved_on
from tests.support.upgrades import move_to
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


class Trial:
    """A study that 0.11.1 has set up. Five take part by their rules. Hedda's consent does not enrol her."""

    def __init__(self, network, folder):
        self.old = replace(network, program=past_release(RELEASE_0_11).program)
        self.new = replace(network, program=installed_program())
        self.folder = folder
        appoint_board(self.old)
        crowd(self.old, "north", 5, rule())
        self.study = approved_on(self.old)
        ask(self.old, "key new hedda --no-passphrase")
        ask(self.old, "patient register --as hedda --node north")
        self.grant = f"consent grant --to {self.study} --purpose HRESCH --as hedda --node north"
        ask(self.old, self.grant)

    def exported(self, program):
        ask(program, f"study export {self.study} --out {self.folder} --as ren --node south")
        return set((self.folder / "Patient.csv").read_text().splitlines()[1:])

    def check_that_older_programs_serve_a_participant(self, others):
        ask(self.new, f"{self.grant} --take-part")
        assert len(self.exported(self.old) - others) == 1
        ask(self.new, f"study amend {self.study} --until 90d --as ren --node south")
        ask(self.new, f"study approve {self.study} --protocol {NAMED_RECORD} --as board --node south")
        proved = ask(self.old, "audit patient hedda --prove --node north")
        assert proved["complete"]
        assert "pull-cohort" in [each["action"] for each in proved["entries"]]

        ending = self.old.run("consent", "research", "end", "--as", "hedda", "--node", "north", "--json")
        assert json.loads(ending.stdout)["error"]["code"] == "research.withdraw_from_each_study"
        ask(self.old, f"study withdraw {self.study} --as hedda --node north")
        assert self.exported(self.new) == others


def test_nobody_joins_or_leaves_by_the_vote_and_older_programs_keep_working(tmp_path_factory, tmp_path):
    folder = tmp_path_factory.mktemp("v") / "net"
    with running_network(folder, "--no-people", program=past_release(RELEASE_0_11).program, is_one_story=True) as old:
        trial = Trial(old, tmp_path)
        before = trial.exported(old)
        assert len(before) == 5

        for name in ("north", "south", "east", "west"):
            trial.new.restart(name)
            assert trial.exported(old) == before, name
        with Workload(trial.new, seed=70, clients=1, pause_s=3.0):
            move_to(trial.new, 7, "north", "south", "east")

        assert trial.exported(old) == trial.exported(trial.new) == before
        trial.check_that_older_programs_serve_a_participant(before)


def test_a_new_network_has_voted_when_it_is_ready_and_older_programs_work_on_it(tmp_path_factory, tmp_path):
    folder = tmp_path_factory.mktemp("v") / "net"
    with running_network(folder, "--no-people", program=installed_program(), is_one_story=True) as new:
        assert (new.genesis.body.version, new.status("west")["protocol"]["version"]) == (FOUNDING, RELEASED)
        trial = Trial(new, tmp_path)

        trial.check_that_older_programs_serve_a_participant(trial.exported(new))
        assert ask(new, "ledger verify --node west")["ok"]
