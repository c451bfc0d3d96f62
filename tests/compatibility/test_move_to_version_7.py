"""A network of release 0.11.1 with a running study upgrades, and votes for protocol version 7."""

import json
from dataclasses import replace

import pytest

from tests.support.fixtures.move_to_version_6_fixtures import ask
from tests.support.past_release import RELEASE_0_11, past_release
from tests.support.research_ledger import rule
from tests.support.research_participants import crowd
from tests.support.running_network import installed_program, running_network
from tests.support.studies import NAMED_RECORD, appoint_board, approved_on
from tests.support.upgrades import move_to
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


@pytest.mark.parametrize("is_new", [False, True], ids=["upgraded", "founded_now"])
def test_nobody_joins_or_leaves_by_the_vote_and_older_programs_keep_working(tmp_path_factory, tmp_path, is_new):
    old_program = past_release(RELEASE_0_11).program
    founder = installed_program() if is_new else old_program
    with running_network(tmp_path_factory.mktemp("v") / "net", program=founder, is_one_story=True) as network:
        old = replace(network, program=old_program)
        new = replace(network, program=installed_program())
        appoint_board(old)
        crowd(old, "north", 5, rule())
        study = approved_on(old)
        ask(old, "key new hedda --no-passphrase")
        ask(old, "patient register --as hedda --node north")
        grant = f"consent grant --to {study} --purpose HRESCH --as hedda --node north"
        ask(old, grant)

        def exported(program):
            ask(program, f"study export {study} --out {tmp_path} --as ren --node south")
            return set((tmp_path / "Patient.csv").read_text().splitlines()[1:])

        before = exported(old)
        for name in ("north", "south", "east", "west"):
            config = new.place(name).home / "config.toml"
            settings = config.read_text().replace("draft_protocol = false", "")
            config.write_text(f"draft_protocol = true\n{settings}")
            new.restart(name)
        with Workload(new, seed=70, clients=1, pause_s=3.0):
            move_to(new, 7, "north", "south", "east")
        assert (len(before), exported(old), exported(new)) == (5, before, before)

        ask(new, f"{grant} --take-part")
        assert len(exported(old) - before) == 1
        ask(new, f"study amend {study} --until 90d --as ren --node south")
        ask(new, f"study approve {study} --protocol {NAMED_RECORD} --as board --node south")
        proved = ask(old, "audit patient hedda --prove --node north")
        assert proved["complete"]
        assert "pull-cohort" in [each["action"] for each in proved["entries"]]

        ending = old.run(*["consent", "research", "end", "--as", "hedda", "--node", "north", "--json"])
        assert json.loads(ending.stdout)["error"]["code"] == "research.withdraw_from_each_study"
        ask(old, f"study withdraw {study} --as hedda --node north")
        assert exported(new) == before
