"""A network of release 0.5.0 moves to protocol version 4. The people keep their programs."""

import json
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from caretrace.client.http import Json
from tests.support.past_release import VERSION_3, past_release
from tests.support.running_network import RunningNetwork, installed_program, running_network, until
from tests.support.upgrades import move_to
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]

WITHOUT_KEYS = (("CARETRACE_REGISTER_WITHOUT_KEY", "true"),)


def ask(network: RunningNetwork, command: str, exit_code: int = 0) -> Json:
    return network.ask(*command.split(), exit_code=exit_code)


def stops_as_too_old(network: RunningNetwork) -> bool:
    until(lambda: network.place("west").pid is None)
    ending = network.place("west").home / "run" / "ending.json"
    code = json.loads(ending.read_text())["code"]
    ending.unlink()
    return code == "program.too_old"


def script(name: str, *arguments: object) -> str:
    release = past_release(VERSION_3)
    command = [release.python, "-E", release.folder / "scripts" / name, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def prove_files_without_a_key(old: RunningNetwork, new: RunningNetwork, folder: Path) -> None:
    """The hospital registers a stranger and a child. All others use 0.5.0, before and after the claim."""
    (folder / "allergy.txt").write_text("Allergic to penicillin")
    files = []
    checked = "--seen other --checked-by Carla --yes --node north"
    for number in (4712, 4713):
        ask(new, f"patient name {number} --given Una --family Meyer --born 9.2.1951 --node north")
        files.append(ask(new, f"patient register --without-key {number} --node north")["patient"])
    stranger, child = files
    record = ask(old, f"record add {folder}/allergy.txt --category allergy --patient {stranger} --node north")["record"]
    until(lambda: new.is_level("north", "south", "east"))
    opened = ask(old, f"access emergency --patient {stranger} --reason OVRER --words unconscious --as ben --node south")
    ask(old, f"record get {record} --case {opened['case']} --as ben --out {folder}/stranger --node south")
    assert (folder / "stranger").read_text() == "Allergic to penicillin"

    ask(old, "key new una --no-passphrase")
    ask(new, f"patient claim 4712 --as una {checked}")
    ask(new, f"patient appoint-guardian {child} --guardian pia --scope read --scope consent --until 30d {checked}")
    ask(old, "consent grant --patient una --as una --to ben --purpose TREAT --node north")
    ask(old, f"consent grant --patient {child} --as pia --to ben --purpose TREAT --node north")

    for patient, signer, actions in (
        ("una", "una", {"register-patient", "emergency", "read", "rotate-key", "grant"}),
        (child, "pia", {"register-patient", "appoint-guardian", "grant"}),
    ):
        proved = ask(old, f"audit patient {patient} --prove --node north")
        assert proved["complete"] is True
        assert actions <= {each["action"] for each in proved["entries"]}
        ask(old, f"patient export --patient {patient} --as {signer} --out {folder}/of-{signer} --node north")
        assert script("verify_export.py", folder / f"of-{signer}").startswith("proved:")


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_programs_of_0_5_0_keep_working_and_its_node_waits_for_its_upgrade(
    engine: str, tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    # A short name: the path of a Unix socket has 107 bytes.
    folder = tmp_path_factory.mktemp("u") / "net"
    with running_network(folder, "--no-people", "--engine", engine, program=past_release(VERSION_3).program) as old:
        old.enrol()
        record = old.add_record()
        ask(old, "key new otto --no-passphrase")
        ask(old, "patient register --as otto --node north")
        ask(old, "patient delegate --to otto --scope consent --until 30d --as pia --node north")
        exclusion = ask(old, "consent exclude --patient pia --as pia --to otto --node north")["exclusion"]
        new = replace(old, program=installed_program(), more=WITHOUT_KEYS)
        new.restart("north", "south", "east")
        with Workload(new, seed=40, clients=1, pause_s=1.0, names=("north", "south", "east")) as work:
            assert move_to(new, 4, "north", "south", "east")["left_behind"] == ["west"]
            work.goes_on()
        assert work.found() == []

        assert stops_as_too_old(old)
        old.run("start", "--home", str(old.place("west").home))
        assert stops_as_too_old(old), "also when it catches up"

        granted = ask(old, "consent grant --patient pia --as pia --to ben --purpose TREAT --node north")
        until(lambda: new.is_level("north", "south", "east"))
        read = f"record get {record} --as ben --node south --out {tmp_path}"
        ask(old, f"{read}/granted --purpose TREAT")
        ask(old, f"consent revoke {granted['consent']} --as pia --node south")
        ask(old, f"{read}/revoked --purpose TREAT", exit_code=4)
        case = ask(old, "access emergency --patient pia --reason OVRER --words unconscious --as ben --node south")[
            "case"
        ]
        ask(old, f"{read}/urgent --case {case}")
        ending = old.run("consent", "end-exclusion", exclusion, "--as", "otto", "--node", "north", "--json")
        assert json.loads(ending.stdout)["error"]["code"] == "tx.binds_delegate"
        until(lambda: new.is_level("north", "south", "east"))
        assert ask(old, "audit patient pia --prove --node east")["complete"] is True
        ask(old, f"patient export --as pia --out {tmp_path}/file --node north")
        assert script("verify_export.py", tmp_path / "file").startswith("proved:")
        receipt = tmp_path / "file" / "receipts" / f"{granted['transaction']}.receipt"
        assert json.loads(script("verify_receipt.py", receipt, "--genesis", folder / "genesis.json"))["valid"] is True

        prove_files_without_a_key(old, new, tmp_path)
        new.start("west")
        until(new.is_level)
        assert new.status("west")["protocol"]["version"] == 4
        assert ask(new, "ledger verify --node west")["ok"] is True
