"""A network of release 0.6.0 moves to protocol version 5. The people keep their programs."""

import json
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from caretrace.client.http import Json
from tests.support.past_release import VERSION_4, past_release
from tests.support.running_network import RunningNetwork, installed_program, running_network, until
from tests.support.upgrades import move_to
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]

SETTINGS = (("CARETRACE_REGISTER_WITHOUT_KEY", "true"),)
UPGRADED = ("north", "south", "east")
VERA = "--given Vera --family Lindqvist --born 5.4.1980"


def ask(network: RunningNetwork, command: str, exit_code: int = 0) -> Json:
    return network.ask(*command.split(), exit_code=exit_code)


def read_second_file(old: RunningNetwork, new: RunningNetwork, folder: Path) -> list[str]:
    """East has a file without a key under pia's name. Return what comes of ben's reads of it in an emergency."""
    ask(old, f"patient name 1 {VERA} --patient pia --node north")
    ask(old, f"patient name 9 {VERA} --node east")
    second = ask(old, "patient register --without-key 9 --node east")["patient"]
    codes = []
    for name in ("hiv", "gout"):
        (folder / f"{name}.txt").write_text(f"Invented: {name}")
    add = f"record add --category condition --patient {second} --node east"
    records = [
        ask(old, add + more)["record"] for more in (f" {folder}/hiv.txt --sensitivity HIV", f" {folder}/gout.txt")
    ]
    ask(old, "patient find Vera Lindqvist --born 1980-04-05 --everywhere --node " + at(old, "ben", "south"))
    until(lambda: (found := ask(new, "patient other-files 9 --node east"))["files"] and not found["unanswered"])
    case = ask(old, f"access emergency --patient {second} --reason OVRER --words fell --as ben --node south")["case"]
    for record in records:
        done = old.run(
            *f"record get {record} --case {case} --as ben --out {folder}/{record} --node south --json".split()
        )
        codes.append(json.loads(done.stdout).get("error", {}).get("code", "ok"))
    return codes


def at(network: RunningNetwork, who: str, node: str) -> str:
    return f"http://{who}@{network.place(node).http} --wallet {network.folder}/wallet"


def test_programs_of_0_6_0_keep_working_and_its_node_waits_for_its_upgrade(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    # A short name: the path of a Unix socket has 107 bytes.
    folder = tmp_path_factory.mktemp("u") / "net"
    release = past_release(VERSION_4)
    with running_network(folder, "--no-people", "--protocol", "4", program=release.program) as old:
        old.enrol()
        record = old.add_record()
        ask(old, "consent exclude --patient pia --as pia --sensitivity HIV --emergency --node north")
        new = replace(old, program=installed_program(), more=SETTINGS)
        new.restart(*UPGRADED)
        until(new.is_level)
        assert read_second_file(old, new, tmp_path) == ["record.in_doubt", "ok"], "beside a node of 0.6.0"

        with Workload(new, seed=50, clients=1, pause_s=1.0, names=UPGRADED) as work:
            assert move_to(new, 5, *UPGRADED)["left_behind"] == ["west"]
        assert work.found() == []
        until(lambda: old.place("west").pid is None)
        assert json.loads((old.place("west").home / "run" / "ending.json").read_text())["code"] == "program.too_old"

        granted = ask(old, "consent grant --patient pia --as pia --to ben --purpose TREAT --node north")
        until(lambda: new.is_level(*UPGRADED))
        read = f"record get {record} --purpose TREAT --as ben --node {at(old, 'ben', 'south')} --out {tmp_path}"
        ask(old, f"{read}/granted")
        ask(old, f"consent revoke {granted['consent']} --as pia --node south")
        ask(old, f"{read}/revoked", exit_code=4)
        until(lambda: new.is_level(*UPGRADED))
        assert ask(old, "audit patient pia --prove --node east")["complete"] is True
        assert "may be yours" in old.run("audit", "patient", "pia", "--looks", "--node", "north").stdout
        ask(old, f"patient export --as pia --out {tmp_path}/file --node north")
        verify = [release.python, "-E", release.folder / "scripts" / "verify_export.py", tmp_path / "file"]
        assert subprocess.run(verify, capture_output=True, text=True, check=True).stdout.startswith("proved:")

        new.start("west")
        until(new.is_level)
        assert new.status("west")["protocol"]["version"] == 5
        assert ask(new, "ledger verify --node west")["ok"] is True
