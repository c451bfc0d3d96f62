"""A study exports while the hospitals, and then the researcher, upgrade from the real release 0.12.1."""

import json
from dataclasses import replace

import pytest

from tests.support.past_release import RELEASE_0_12, past_release
from tests.support.running_network import installed_program, running_network
from tests.support.studies import NAMED_RECORD, appoint_board, approved_on

pytestmark = [pytest.mark.cluster, pytest.mark.long]

HOMES = {"anna": "north", "bert": "north", "cleo": "south", "dora": "east", "emil": "east", "finn": "east"}


def test_both_programs_export_and_reports_count_what_older_hospitals_left_without_an_entry(tmp_path_factory, tmp_path):
    folder = tmp_path_factory.mktemp("s") / "net"
    with running_network(folder, "--no-people", program=past_release(RELEASE_0_12).program, is_one_story=True) as old:
        new = replace(old, program=installed_program())
        appoint_board(old)
        for name, home in HOMES.items():
            old.ask("key", "new", name, "--no-passphrase")
            old.ask("patient", "register", "--as", name, "--node", home)
            old.ask("consent", "research", "set", "--as", name, "--permission", "GRU", "--node", home)
        old.ask("record", "import", str(NAMED_RECORD), "--patient", "anna", "--node", "north")
        study = approved_on(old)

        def export(program, out):
            return program.ask(*f"study export {study} --out {tmp_path / out} --as ren --node south".split())

        def unlisted(answer):
            return [each["member"] for each in answer["withdrawals_incomplete"]]

        assert export(old, "first")["patients"] == 6
        assert unlisted(export(new, "beside")) == ["east", "north", "south"]

        for name in ("north", "south"):
            new.restart(name)
        old.ask("study", "withdraw", study, "--as", "bert", "--node", "north")
        answers = [export(old, "first"), export(new, "second")]

        assert [(each["patients"], each["records"], each["withdrawn_now"]) for each in answers] == [(5, 1, 1)] * 2
        assert unlisted(answers[1]) == ["east"]
        exports = new.ask("audit", "study", study, "--node", "south")["received"]
        assert [(len(each["patients"]), len(each["possible"])) for each in exports] == [(6, 0), (0, 6), (2, 3), (2, 3)]
        asked = f"officer breach {exports[0]['actor']} --from 1d --noticed 2020-01-02 --by Olga --node south"
        kinds = {each["kind"]: each["patients"] for each in old.ask(*asked.split())["kinds"]}
        assert (kinds["study export"], kinds["possible study export"]) == (6, 6)
        proved = old.ask("audit", "patient", "anna", "--prove", "--node", "north")
        assert json.dumps(proved["entries"]).count('"export"') == 3
