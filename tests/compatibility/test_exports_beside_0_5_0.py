"""The real program of 0.5.0, on a patient's machine, after a study has exported her records under version 4."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.fixtures.old_program_on_version_3_fixtures import move_to
from tests.support.operated_nodes import operated
from tests.support.past_release import VERSION_3, past_release
from tests.support.patience import PATIENCE_S
from tests.support.studies import NAMED_RECORD, Studies
from tests.support.study_resources import result

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


def test_it_proves_and_exports_her_trail_withdraws_and_cannot_approve_a_plan(tmp_path_factory, tmp_path):
    folder = tmp_path_factory.mktemp("o")
    release = past_release(VERSION_3)
    environment = os.environ | {
        "CARETRACE_TESTNET": str(folder),
        "CARETRACE_WALLET": str(folder / "wallet"),
        "PYTHONPATH": "",
    }

    def run(*command, exit_code=0):
        done = subprocess.run(
            command, env=environment, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        assert done.returncode == exit_code, done.stdout + done.stderr
        return done.stdout

    def old(words, exit_code=0):
        # The chain's clock is ahead by now. A long timeout gives a call a long life.
        return json.loads(run(release.program, *words.split(), "--timeout", "3000", "--json", exit_code=exit_code))

    with operated(folder, version=3) as network:
        world = Studies(network)
        run(release.program, "key", "new", "pia", "--no-passphrase")
        old("patient register --as pia --node north")
        old(f"record import {NAMED_RECORD} --patient pia --node north")
        old("consent research set --as pia --permission GRU --node north")
        # The first would get pia's number.
        for other in [world.patient(str(number)) for number in range(6)][1:]:
            world.file(other, result("r"))
        move_to(network.chain, 4)
        network.chain.order()
        study = world.do(world.registering("--include loinc:4548-4"))["study"]
        approving = f"study approve {study} --protocol {world.protocol}"
        assert old(f"{approving} --as board --node south", 1)["error"]["code"] == "study.plan_not_signed"
        world.do(approving, "board")
        assert world.do(f"study export {study} --out {tmp_path}/data")["records"] == 6

        proved = old("audit patient pia --prove --node south")
        old(f"patient export --as pia --out {tmp_path}/export --node north")

        (line,) = [each for each in proved["entries"] if each.get("study") == study]
        assert (line["action"], line["detail"], proved["complete"]) == ("pull-cohort", "export", True)
        assert line["transaction"] in "".join(each.read_text() for each in (tmp_path / "export").glob("*.json"))
        run(release.python, tmp_path / "export" / "verify_export.py", tmp_path / "export")
        world.network.ask(*f"patient export --as pia --out {tmp_path}/new --node north".split())
        run(sys.executable, tmp_path / "new" / "verify_export.py", tmp_path / "new")
        run(release.python, tmp_path / "export" / "verify_export.py", tmp_path / "new")
        for words in (
            "audit patient pia",
            "audit patient pia --looks",
            "audit disclosures pia",
            f"study show {study}",
        ):
            run(release.program, *words.split(), "--node", "north")
        assert [each["study"] for each in old("consent research show --as pia --node north")["studies"]] == [study]
        old(f"study withdraw {study} --as pia --node north")
        assert world.do(f"study export {study} --out {tmp_path}/data")["withdrawn_now"] == 1
