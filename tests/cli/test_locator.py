import fcntl
import json
import os
from pathlib import Path

import pytest

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.locator import NodeAndWalletLocator
from caretrace.client.wallet import Wallet
from caretrace.protocol.genesis import load_file
from cli.home import run_as_home_owner
from cli.session import CliNodeLocator, place_for_home
from tests.support.mock_systemd import install_systemd
from tests.support.program import caretrace
from tests.support.service_user_homes import home_of_service, only_for_root
from tests.support.vectors import vector_bytes

CONFIG = 'name = "{}"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\n'


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A current folder and home without anything of ours."""
    for variable in ("CARETRACE_NODE", "CARETRACE_HOME", "CARETRACE_WALLET", "CARETRACE_TESTNET"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path / "user"))
    monkeypatch.chdir(tmp_path)
    return tmp_path


def make_testnet(folder: Path, *names: str) -> Path:
    folder.mkdir(parents=True)
    for name in names:
        (folder / name).mkdir()
        (folder / name / "config.toml").write_text(CONFIG.format(name))
    nodes = [{"name": name, "home": name, "http": "127.0.0.1:1", "p2p": "x"} for name in names]
    content = {"schema": "caretrace.testnet/1", "network": "testnet", "wallet": "wallet", "nodes": nodes}
    (folder / "testnet.json").write_text(json.dumps(content))
    return folder


def home_of(place: NodeAndWalletLocator) -> Path:
    return place.node_home().home.absolute()


def make_home(folder: Path, genesis: bytes = b"") -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "config.toml").write_text(CONFIG.format("north"))
    (folder / "genesis.json").write_bytes(genesis)
    return folder


def use_wallet(folder: Path, home: Path, *people: str, chain_id: bytes = bytes(32)) -> Path:
    wallet = Wallet(folder)
    wallet.keep_pin(chain_id, b"an earlier genesis file", str(home))
    for name in people:
        wallet.create_key(name, passphrase=None)
    return folder


def test_without_anything_said_the_users_own_folders_are_meant(here: Path) -> None:
    place = NodeAndWalletLocator()

    assert home_of(place) == here / "user" / ".caretrace"
    assert place.wallet == here / "user" / ".caretrace-wallet"


def test_a_test_network_in_this_folder_is_found_with_its_wallet(here: Path) -> None:
    net = make_testnet(here / "caretrace-testnet", "north", "south")

    assert home_of(NodeAndWalletLocator()) == net / "north"
    assert home_of(NodeAndWalletLocator("south")) == net / "south"
    assert NodeAndWalletLocator("south").wallet.absolute() == NodeAndWalletLocator().wallet.absolute() == net / "wallet"


@pytest.mark.parametrize("by", ["option", "environment"])
def test_a_test_network_elsewhere_is_found_where_it_is_said_to_be(
    here: Path, monkeypatch: pytest.MonkeyPatch, by: str
) -> None:
    net = make_testnet(here / "some where", "north")
    if by == "environment":
        monkeypatch.setenv("CARETRACE_TESTNET", str(net))

    place = NodeAndWalletLocator("north", folder_option=net if by == "option" else None)

    assert home_of(place) == net / "north"
    assert place.wallet == net / "wallet"


def test_what_is_said_goes_before_the_environment_and_that_before_what_the_wallet_remembers(
    here: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    remembered = here / "remembered"
    use_wallet(here / "user/.caretrace-wallet", remembered, "pia")

    assert home_of(NodeAndWalletLocator()) == remembered
    monkeypatch.setenv("CARETRACE_HOME", "variable-home")
    assert home_of(NodeAndWalletLocator()) == here / "variable-home"
    monkeypatch.setenv("CARETRACE_NODE", "./variable-node")
    assert home_of(NodeAndWalletLocator()) == here / "variable-node"
    assert home_of(NodeAndWalletLocator(home_option=Path("said-home"))) == here / "said-home"
    assert home_of(NodeAndWalletLocator("./said-node")) == here / "said-node"


@pytest.mark.parametrize("has_own_home", [True, False])
@pytest.mark.parametrize("people", [(), ("pia",)])
def test_the_default_wallet_chooses_the_node_only_for_its_people_and_without_an_own_home(
    here: Path, has_own_home: bool, people: tuple[str, ...]
) -> None:
    own = make_home(here / "user/.caretrace") if has_own_home else here / "user/.caretrace"
    use_wallet(here / "user/.caretrace-wallet", here / "trial", *people)

    assert home_of(NodeAndWalletLocator()) == (here / "trial" if people and not has_own_home else own)


def test_a_wallet_that_is_named_chooses_its_node_before_the_own_home(here: Path) -> None:
    make_home(here / "user/.caretrace")
    wallet = use_wallet(here / "pias", here / "south", "pia")

    assert home_of(NodeAndWalletLocator(wallet_option=wallet)) == here / "south"


def test_a_stopped_test_network_gives_way_to_the_own_home_and_about_a_running_one_the_user_is_asked(here: Path) -> None:
    own = make_home(here / "user/.caretrace")
    net = make_testnet(here / "caretrace-testnet", "north", "south")
    assert (home_of(NodeAndWalletLocator()), NodeAndWalletLocator().wallet.name) == (own, ".caretrace-wallet")

    (net / "south/run").mkdir()
    with (net / "south/run/node.pid").open("w", buffering=1) as running:
        fcntl.flock(running, fcntl.LOCK_EX)
        print(os.getpid(), file=running)

        with pytest.raises(CareTraceError, match=r"both the test network .* and the node in"):
            NodeAndWalletLocator().choose_node()
        assert home_of(NodeAndWalletLocator(folder_option=net)) == net / "north"
        assert home_of(NodeAndWalletLocator("south")) == net / "south"
        assert place_for_home(None).path == own


@pytest.mark.parametrize("command", ["health", "status", "stop", "restart", "config show", "start", "backup list"])
def test_commands_with_and_without_a_session_mean_the_same_node(here: Path, command: str) -> None:
    done = caretrace(*command.split(), folder=here, more={"CARETRACE_NODE": str(here / "meant")})

    assert done.returncode
    assert str(here / "meant") in done.stderr


def test_a_home_of_another_network_gets_a_default_wallet_of_its_own(here: Path) -> None:
    genesis = vector_bytes("genesis.json")
    chain_id = load_file(genesis).chain_id
    real = make_home(here / "real", genesis)
    usual = use_wallet(here / "user/.caretrace-wallet", here / "trial", "pia")

    assert NodeAndWalletLocator(home_option=real).wallet == here / f"user/.caretrace-wallet-{chain_id.hex()[:16]}"
    assert NodeAndWalletLocator(home_option=real, wallet_option=usual).wallet == usual
    assert NodeAndWalletLocator("https://north.example").wallet == usual

    (usual / "network.json").unlink()
    use_wallet(usual, here / "trial", chain_id=chain_id)
    assert NodeAndWalletLocator(home_option=real).wallet == usual


@only_for_root
def test_for_root_the_home_of_the_service_comes_first_once_it_has_a_node(here: Path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", str(install_systemd(here)))
    earlier = make_home(here / "user/.caretrace")
    of_service = place_for_home(None).path

    assert (of_service.is_relative_to(here), home_of(CliNodeLocator())) == (True, earlier)
    assert make_home(of_service) == home_of(CliNodeLocator()) != earlier


@pytest.mark.parametrize("below", ["src/deep", "caretrace-testnet/north"])
def test_a_test_network_is_found_from_a_subfolder(here: Path, monkeypatch: pytest.MonkeyPatch, below: str) -> None:
    net = make_testnet(here / "caretrace-testnet", "north")
    (here / below).mkdir(parents=True, exist_ok=True)
    monkeypatch.chdir(below)

    assert (home_of(NodeAndWalletLocator()), NodeAndWalletLocator().wallet) == (net / "north", net / "wallet")


@only_for_root
def test_another_users_test_network_in_a_folder_above_is_not_used(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    os.chown(make_testnet(here / "caretrace-testnet", "north"), 65534, 65534)
    (here / "work").mkdir()
    monkeypatch.chdir("work")

    assert NodeAndWalletLocator().testnet is None


def test_a_wallet_that_is_said_goes_before_the_environment(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CARETRACE_WALLET", "variable")

    assert NodeAndWalletLocator().wallet == Path("variable")
    assert NodeAndWalletLocator(wallet_option=Path("said")).wallet == Path("said")


def test_a_node_outside_the_test_network_is_no_reason_to_use_its_wallet(here: Path) -> None:
    make_testnet(here / "caretrace-testnet", "north")

    assert NodeAndWalletLocator("/var/lib/caretrace").wallet == here / "user" / ".caretrace-wallet"
    assert NodeAndWalletLocator(home_option=Path("/var/lib/caretrace")).wallet == here / "user" / ".caretrace-wallet"


@pytest.mark.parametrize(
    "place",
    [
        NodeAndWalletLocator(home_option=Path("/var/lib/caretrace")),
        NodeAndWalletLocator("/var/lib/caretrace"),
        NodeAndWalletLocator("https://north.example"),
    ],
)
def test_a_home_or_an_address_wins_over_a_removed_test_network_in_the_environment(
    here: Path, monkeypatch: pytest.MonkeyPatch, place: NodeAndWalletLocator
) -> None:
    monkeypatch.setenv("CARETRACE_TESTNET", "removed")

    assert place.wallet == here / "user" / ".caretrace-wallet"


@pytest.mark.parametrize(
    ("place", "words"),
    [
        (NodeAndWalletLocator("north", home_option=Path("x")), "either --node or --home"),
        (NodeAndWalletLocator("https://north.example:8443"), "requires the node's home"),
        (NodeAndWalletLocator("http://north.example"), "must be encrypted"),
        (NodeAndWalletLocator("https://north.example/v1"), "not the address of a node"),
        (NodeAndWalletLocator("https://pia:secret@north.example"), "not the address of a node"),
        (NodeAndWalletLocator("https://north.example:port"), "not the address of a node"),
        (NodeAndWalletLocator("north"), "no test network"),
        (NodeAndWalletLocator("north", folder_option=Path("nowhere")), "no test network in nowhere"),
    ],
)
def test_what_cannot_be_meant_is_a_usage_error(here: Path, place: NodeAndWalletLocator, words: str) -> None:
    with pytest.raises(CareTraceError, match=words) as caught:
        place.node_home()

    assert caught.value.exit_code is Exit.USAGE


@only_for_root
def test_a_services_user_finds_its_home_from_a_folder_that_only_root_can_enter(here: Path) -> None:
    make_testnet(here / "net", "north")
    here.chmod(0o700)

    with home_of_service(here / "net" / "north") as home, run_as_home_owner(home):
        assert home_of(NodeAndWalletLocator(home_option=home)) == home
        assert NodeAndWalletLocator(home_option=home).testnet is None


def test_an_unknown_node_is_told_from_those_that_there_are(here: Path) -> None:
    make_testnet(here / "caretrace-testnet", "north", "south")

    with pytest.raises(CareTraceError, match="it has north, south"):
        NodeAndWalletLocator("east").node_home()


@pytest.mark.parametrize("content", [b"", b"[]", b'{"schema": "x"}', b'{"schema": "x", "nodes": []}', b"\xff"])
def test_a_damaged_list_of_nodes_is_named(here: Path, content: bytes) -> None:
    (here / "caretrace-testnet").mkdir()
    (here / "caretrace-testnet" / "testnet.json").write_bytes(content)

    with pytest.raises(CareTraceError) as caught:
        NodeAndWalletLocator("north").node_home()

    assert caught.value.code == "testnet.damaged"


def test_a_folder_of_this_name_is_a_home_where_there_is_no_test_network(here: Path) -> None:
    (here / "north").mkdir()
    (here / "north" / "config.toml").write_text(CONFIG.format("north"))

    assert home_of(NodeAndWalletLocator("north")) == here / "north"
