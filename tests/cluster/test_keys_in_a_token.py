"""North founds a network with its organisation, node and service keys only in SoftHSM 2."""

import json
import shutil
from collections.abc import Iterator

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.keys.hardware_token import TokenKey, TokenUri
from caretrace.keys.keyfile import create_key_file, load_key_file
from node.settings.home import Home
from tests.support.founding import cold_key, found
from tests.support.running_network import RunningNetwork, remove, until
from tests.support.softhsm import PIN, SoftHsm, soft_hsm

pytestmark = pytest.mark.cluster

NAMES = ("east", "north", "south", "west")


@pytest.fixture(scope="module")
def hsm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SoftHsm]:
    made = soft_hsm(tmp_path_factory.mktemp("hsm"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SOFTHSM2_CONF", made.environment["SOFTHSM2_CONF"])
        yield made


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory, hsm: SoftHsm) -> Iterator[RunningNetwork]:
    network = RunningNetwork(tmp_path_factory.mktemp("t"))
    try:
        found(network, NAMES, in_token={"north": (hsm.uri(), hsm.uri("organisation"))})
        for name in NAMES:
            shutil.copy(network.folder / "genesis.json", network.place(name).home)
        network.ask("testnet", "up")
        network.enrol()
        network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
        yield network
    finally:
        remove(network)


def read(network: RunningNetwork, record: str) -> None:
    """Ben of south reads a record of north's."""
    out = network.folder / "read.json"
    out.unlink(missing_ok=True)
    network.ask("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south", "--out", str(out))
    assert json.loads(out.read_text())["resourceType"] == "Observation"


def token_fault(network: RunningNetwork) -> str:
    try:
        conditions = network.status("north")["conditions"]
    except CareTraceError:
        return ""
    return "".join(each["text"] for each in conditions if each["code"] == "token_down")


def show_that_it_votes_and_serves(network: RunningNetwork, name: str = "north") -> None:
    until(lambda: network.is_ready(name))
    network.kill("west")  # Now each block needs this node's vote.
    read(network, network.add_record())
    network.start("west")


def in_token(network: RunningNetwork, name: str) -> set[str]:
    return set(json.loads(Home(network.place(name).home).key_file.read_text()).get("tokens", ()))


def test_it_follows_without_its_token_and_votes_and_serves_once_that_is_back(network, hsm):
    assert in_token(network, "north") == {"node", "service"}
    assert not list(network.folder.rglob("north-organisation*"))
    record = network.add_record()
    pid = network.place("north").pid

    with hsm.removed():
        until(lambda: "the token north is not present" in token_fault(network))
        for name in ("uli", "ola"):
            network.ask("key", "new", name, "--no-passphrase")
            network.ask("patient", "register", "--as", name, "--node", "east")
        # A validator fetches a block only once there is a later one.
        height = network.status("east")["height"]
        until(lambda: network.status("north")["height"] >= height - 1)
        add = ("record", "add", str(network.folder / "result.json"), "--patient", "pia", "--category", "note")
        refused = network.refusal(*add, "--node", "north", exit_code=3)
        assert not network.is_ready("north")

    show_that_it_votes_and_serves(network)
    read(network, record)
    assert refused["code"] == "token.unavailable"
    assert network.place("north").pid == pid
    assert "Traceback" not in network.log("north")


@pytest.mark.long
def test_it_opens_a_view_although_its_token_refuses_so_long_a_statement(network):
    until(lambda: network.is_ready("north"))
    pid = network.place("north").pid
    while (primary := network.status("north")["primary"]) != "north":
        network.kill(primary)
        network.add_record()
        network.start(primary)
        until(lambda: all(map(network.is_ready, NAMES)))

    read(network, network.add_record())
    until(lambda: "bytes is not signed: the token north does not sign" in network.log("north"))
    assert (network.place("north").pid, token_fault(network)) == (pid, "")


@pytest.mark.long
def test_it_starts_with_a_wrong_pin_says_so_and_continues_when_the_file_is_corrected(network, hsm):
    network.ask("staff", "hospital", "North General", "--node", "north")  # A start signs this list again.
    network.kill("north")
    hsm.pin_file.write_text("blue-heron")
    network.ask("start", "--background", "--home", str(network.place("north").home))

    until(lambda: f"refused the PIN in {hsm.pin_file}" in token_fault(network))
    hsm.pin_file.write_text(PIN)

    show_that_it_votes_and_serves(network)
    assert "heron" not in network.log("north")


@pytest.mark.long
def test_it_signs_an_invite_and_a_proposal(network, hsm, tmp_path):
    out = str(tmp_path / "harbour.invite")

    invite = network.ask("members", "invite", "harbour", "--out", out, "--node", "north")
    network.ask("members", "propose", "regulator", "west", "--key", hsm.uri("organisation"), "--node", "north")

    assert invite["inviter"] == "north"
    assert [each["approvals"] for each in network.ask("members", "proposals", "--node", "north")["proposals"]] == [1]


@pytest.mark.long
def test_it_is_restored_onto_a_new_machine(network, hsm, tmp_path):
    home = network.place("north").home
    backups, key = str(tmp_path / "backups"), str(tmp_path / "backup.key")
    record = network.add_record()
    recipient = network.ask("backup", "key", key, "--no-passphrase")["recipient"]
    network.ask("backup", "create", backups, "--to", recipient, "--home", str(home))
    network.kill("north")
    shutil.rmtree(home)
    restore = ("restore", backups, "--key", key, "--home", str(home), "--organisation-key", hsm.uri("organisation"))

    with hsm.removed():
        assert network.refusal(*restore, exit_code=3)["code"] == "token.unavailable"
    network.ask(*restore)

    network.start("north")
    assert in_token(network, "north") == {"node", "service"}
    show_that_it_votes_and_serves(network)
    read(network, record)


@pytest.mark.long
def test_rekey_moves_a_running_hospital_into_its_token(network, hsm):
    hsm.add_token("east")
    home = ("--home", str(network.place("east").home))

    network.ask("members", "rekey", "--token", hsm.uri(label="east"), "--key", cold_key(network, "east"), *home)
    network.restart("east")

    assert in_token(network, "east") == {"node", "service"}
    show_that_it_votes_and_serves(network, "east")


@pytest.mark.long
def test_a_hospital_whose_token_and_machine_are_lost_gets_keys_in_a_file_through_another_member(network, hsm, tmp_path):
    home = Home(network.place("south").home)
    here = ("--home", str(home.path))
    cold = ("--key", cold_key(network, "south"))
    keys, receipt, epochs = (str(tmp_path / name) for name in ("keys.json", "south.receipt", "epochs.bin"))
    # South has founded with files. Keys in a token that is gone, under the same public keys, stand for a lost token.
    network.kill("south")
    old = load_key_file(home.key_file)
    gone = {name: TokenKey(TokenUri.parse(hsm.uri(name, "gone")), old.public[name]) for name in ("node", "service")}
    secrets = old.open_secrets(None) | gone
    home.key_file.unlink()
    create_key_file(home.key_file, "node", secrets, None)
    backups, key = str(tmp_path / "backups"), str(tmp_path / "backup.key")
    recipient = network.ask("backup", "key", key, "--no-passphrase")["recipient"]
    network.ask("backup", "create", backups, "--to", recipient, *here)
    shutil.rmtree(home.path)
    restore = ("restore", backups, "--key", key, *here, "--organisation-key", cold[1])
    assert network.refusal(*restore, exit_code=3)["code"] == "token.unavailable"

    card = network.ask("members", "rekey", "--new-card", "--no-token", *here)["card"]
    network.ask("members", "rekey", "--card", card, "--out", keys, "--node", "west")
    network.ask("members", "sign", keys, "--card", card, *cold, "--yes")
    network.ask("members", "send", keys, "--node", "west")
    network.ask("receipt", "state", "member", "south", "--out", receipt, "--node", "west")
    network.ask("ledger", "export", "--epochs", "--out", epochs, "--node", "west")
    network.ask("members", "rekey", "--appointed", receipt, "--epochs", epochs, *here)
    network.ask(*restore)
    network.start("south")

    assert in_token(network, "south") == set()
    show_that_it_votes_and_serves(network, "south")
