import json
from pathlib import Path
from typing import Any

import pytest

import cli.commands.members.key_rotation
from caretrace.client.errors import CareTraceError
from caretrace.keys.keyfile import create_key_file, load_key_file
from caretrace.protocol.members import KeysReplaced
from node.ledger.contracts.entries import MEMBERS, MemberEntry
from node.settings.home import Home
from tests.support.governance_ledger import organisation
from tests.support.live_node import sealing_secret
from tests.support.lying_node import lying_node, where
from tests.support.operated_nodes import Operated
from tests.support.service_user_homes import home_of_service, not_of_service, only_for_root
from tests.support.small_ledger import Actor, of_member

pytestmark = pytest.mark.slow

KINDS = ("node", "service", "encryption")


@pytest.fixture
def home(network: Operated) -> Home:
    """North's home with the keys of its founding, and its organisation's key beside it."""
    place = Home(network.folder / "north")
    secrets = {kind: of_member("north", kind).seed for kind in ("node", "service")}
    secrets["encryption"] = sealing_secret(of_member("north", "encryption"))
    place.key_file.parent.mkdir()
    create_key_file(place.key_file, "node", secrets, None)
    for name in ("north", "south"):
        cold = {"organisation": organisation(name).seed}
        create_key_file(network.folder / f"{name}.key", "organisation", cold, None)
    return place


def rekey(network: Operated, *more: str, key: str = "north", exit_code: int = 0) -> dict[str, Any]:
    arguments = ("members", "rekey", "--node", "north", "--key", f"{network.folder}/{key}.key", *more)
    return network.ask(*arguments, exit_code=exit_code)


def stated(network: Operated) -> MemberEntry:
    member = MEMBERS.get(network.chain.kept.state, "north")
    assert member is not None
    return member


def replacements(network: Operated) -> int:
    blocks = range(1, network.chain.kept.head.header.height + 1)
    outcomes = [network.chain.kept.outcome(height, 0) for height in blocks]
    return sum(isinstance(outcome.events[0], KeysReplaced) for outcome in outcomes)


def test_all_keys_are_replaced_and_the_old_encryption_key_stays_readable(network: Operated, home: Home) -> None:
    old = load_key_file(home.key_file).open_secrets(None)

    answer = rekey(network)

    fresh = load_key_file(home.key_file)
    member = stated(network)
    assert (member.node_key, member.service_key, member.encryption_key) == tuple(fresh.public[kind] for kind in KINDS)
    assert not set(fresh.open_secrets(None).values()) & set(old.values())
    (retired,) = home.retired_key_files
    assert load_key_file(retired).open_secrets(None) == {"encryption": old["encryption"]}
    assert not home.next_key_file.exists()
    assert (answer["name"], answer["epoch"], answer["node_key"]) == ("north", 1, fresh.public["node"].hex())


def test_one_key_is_replaced_and_the_others_stay(network: Operated, home: Home) -> None:
    old = load_key_file(home.key_file).public

    answer = rekey(network, "--only", "service")

    fresh = load_key_file(home.key_file).public
    assert [kind for kind in KINDS if fresh[kind] != old[kind]] == ["service"]
    assert stated(network).service_key == fresh["service"]
    assert home.retired_key_files == []
    assert "epoch" not in answer


@pytest.mark.parametrize("step", ["submit_member_transaction", "install_rotated_node_keys"])
def test_a_command_that_is_interrupted_changes_nothing_and_the_next_one_finishes_it(
    network: Operated, home: Home, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    old = load_key_file(home.key_file).public

    def interrupted(*_: object) -> None:
        raise CareTraceError("interrupted", "as by a cut of power")

    with monkeypatch.context() as patched:
        patched.setattr(cli.commands.members.key_rotation, step, interrupted)
        rekey(network, exit_code=1)
    between = load_key_file(home.key_file).public
    waiting = load_key_file(home.next_key_file).public
    rekey(network)

    assert between == old
    assert load_key_file(home.key_file).public == waiting
    assert stated(network).node_key == waiting["node"]
    assert replacements(network) == 1
    assert not home.next_key_file.exists()


def test_a_transaction_that_landed_unheard_is_found(
    network: Operated, home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = cli.commands.members.key_rotation.submit_member_transaction

    def unheard(*arguments: Any) -> None:
        real(*arguments)
        raise CareTraceError("tx.not_committed", "as where the answer was lost")

    monkeypatch.setattr(cli.commands.members.key_rotation, "submit_member_transaction", unheard)

    rekey(network)

    assert stated(network).node_key == load_key_file(home.key_file).public["node"]


def test_a_node_that_never_heard_of_its_new_keys_takes_another_members_proof_that_they_are_appointed(
    network: Operated, home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    home.genesis_file.write_bytes(network.genesis_file.read_bytes())
    proof = str(network.folder / "north.receipt")
    epochs = str(network.folder / "epochs.bin")

    def prove() -> None:
        network.ask("receipt", "state", "member", "north", "--out", proof, "--node", "south")
        network.ask("ledger", "export", "--epochs", "--out", epochs, "--node", "south")

    def cut_off(*_: object) -> None:
        raise CareTraceError("interrupted", "as by a cut of power")

    network.chain.register(Actor("pia"))
    prove()
    for step in ("submit_member_transaction", "install_rotated_node_keys"):
        with monkeypatch.context() as patched:
            patched.setattr(cli.commands.members.key_rotation, step, cut_off)
            rekey(network, exit_code=1)
        if step == "submit_member_transaction":
            too_early = rekey(network, "--appointed", proof, "--epochs", epochs, exit_code=1)
    waiting = load_key_file(home.next_key_file).public
    network.chain.register(Actor("pat"), "south")
    prove()
    without_epochs = rekey(network, "--appointed", proof, exit_code=6)
    monkeypatch.setattr(cli.commands.members.key_rotation, "submit_member_transaction", cut_off)

    rekey(network, "--appointed", proof, "--epochs", epochs)

    assert too_early["error"]["code"] == "keys.not_appointed"
    assert "--epochs" in without_epochs["error"]["hint"]
    assert load_key_file(home.key_file).public == waiting
    assert not home.next_key_file.exists()


def test_a_home_that_has_lost_the_note_of_its_keys_has_it_anew_by_another_members_proof(
    network: Operated, home: Home
) -> None:
    home.genesis_file.write_bytes(network.genesis_file.read_bytes())
    rekey(network)
    at_work = home.key_file.read_bytes()
    noted = home.appointed_file.read_bytes()
    home.appointed_file.write_bytes(b"{")
    proof = str(network.folder / "north.receipt")
    epochs = str(network.folder / "epochs.bin")
    network.ask("receipt", "state", "member", "north", "--out", proof, "--node", "south")
    network.ask("ledger", "export", "--epochs", "--out", epochs, "--node", "south")

    rekey(network, "--appointed", proof, "--epochs", epochs)

    assert (home.key_file.read_bytes(), home.appointed_file.read_bytes()) == (at_work, noted)


@pytest.mark.parametrize("protocol_version", [8], ids=["one change a day"])
def test_what_the_ledger_refuses_leaves_the_keys_at_work_and_no_others(network: Operated, home: Home) -> None:
    rekey(network)
    at_work = load_key_file(home.key_file).public

    refused = rekey(network, "--only", "service", exit_code=4)

    assert refused["error"]["code"] == "member.keys_too_soon"
    assert load_key_file(home.key_file).public == at_work
    # Who steals the disk today must not have the keys that are appointed tomorrow.
    assert not home.next_key_file.exists()


def test_who_types_the_command_again_before_the_restart_is_told_to_restart(network: Operated, home: Home) -> None:
    refusal = json.dumps({"code": "node.keys_replaced", "hint": "restart the node"}).encode()
    proxy = network.folder / "proxy"
    with lying_node(
        proxy, network.folder / "north" / "run" / "node.sock", where("/v1/studies", lambda _: refusal, 503)
    ):
        about = ("--of", str(home.path), "--key", f"{network.folder}/north.key")
        refused = network.refusal("members", "rekey", "--node", str(proxy), *about, exit_code=3)

    assert (refused["code"], refused["hint"]) == ("node.keys_replaced", "restart the node")
    assert not home.next_key_file.exists()


def test_another_organisation_appoints_nothing(network: Operated, home: Home) -> None:
    refused = rekey(network, key="south", exit_code=1)

    assert refused["error"]["code"] == "organisation_key.other_member"
    assert replacements(network) == 0


def test_new_keys_do_not_stay_if_the_organisations_key_was_not_opened(network: Operated, home: Home) -> None:
    sealed = network.folder / "sealed.key"
    wrong = network.folder / "wrong"
    create_key_file(sealed, "organisation", {"organisation": organisation("north").seed}, b"cold")
    wrong.write_text("warm\n")

    refused = rekey(network, "--organisation-passphrase-file", str(wrong), key="sealed", exit_code=1)

    assert refused["error"]["code"] == "passphrase.wrong"
    assert not home.next_key_file.exists()


def test_a_node_does_not_start_with_other_keys_than_were_appointed(
    network: Operated, home: Home, tmp_path: Path
) -> None:
    before = home.key_file.read_bytes()
    home.genesis_file.write_bytes(network.genesis_file.read_bytes())
    rekey(network)
    home.key_file.write_bytes(before)

    refused = network.refusal("start", "--home", str(home.path), exit_code=1)

    assert refused["code"] == "member.keys_differ"
    assert "appointed" in refused["message"]


def test_a_home_whose_node_is_stopped_is_named_and_another_node_carries_the_transaction(
    network: Operated, home: Home
) -> None:
    answer = network.ask(
        *("members", "rekey", "--of", str(home.path), "--node", "south", "--key", f"{network.folder}/north.key")
    )

    assert (answer["name"], answer["restart"]) == ("north", False)
    assert stated(network).node_key == load_key_file(home.key_file).public["node"]


@pytest.fixture
def card(network: Operated, home: Home, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """The card of north's new home, which is ``new`` in the working folder."""
    monkeypatch.chdir(network.folder)
    network.ask("init", "--name", "north", "--home", "new", "--rejoin", "north.key", "--no-passphrase")
    return dict(json.loads(Path("new/card.json").read_text()))


DRAFT = ("members", "rekey", "--out", "keys.json", "--node", "south", "--card")
SIGN = ("members", "sign", "keys.json", "--card", "new/card.json", "--yes", "--key")


def test_another_member_drafts_and_sends_the_keys_of_a_card_but_cannot_sign_them(
    network: Operated, card: dict[str, Any]
) -> None:
    network.ask(*DRAFT, "new/card.json", "--force")

    assert network.refusal(*SIGN, "south.key", exit_code=1)["code"] == "officers.not_named"
    network.ask(*SIGN, "north.key")
    network.ask("members", "send", "keys.json", "--node", "south")

    assert all(getattr(stated(network), f"{kind}_key").hex() == card[f"{kind}_key"] for kind in KINDS)


def test_a_draft_with_anything_but_the_own_card_is_not_signed(network: Operated, card: dict[str, Any]) -> None:
    for change in ({"name": "south"}, *({f"{kind}_key": Actor("other").key.hex()} for kind in KINDS)):
        Path("other.json").write_text(json.dumps(card | change))
        network.ask(*DRAFT, "other.json", "--force")

        assert network.refusal(*SIGN, "north.key", exit_code=6)["code"] == "officers.file_invalid"
        assert network.ask("members", "sign", "keys.json")["signed"] == []
        Path("keys.json").unlink()


@pytest.mark.usefixtures("card")
def test_nothing_is_drafted_while_the_old_node_runs_or_with_options_that_a_card_would_ignore(network: Operated) -> None:
    assert network.refusal(*DRAFT, "new/card.json", exit_code=4)["code"] == "node.runs_elsewhere"
    assert "--only" in network.refusal(*DRAFT, "new/card.json", "--only", "node", exit_code=2)["message"]
    assert "requires --out" in network.refusal("members", "rekey", "--card", "new/card.json", exit_code=2)["message"]
    assert not Path("keys.json").exists()


def test_lost_keys_are_replaced_all_together(network: Operated, home: Home) -> None:
    home.key_file.unlink()
    secret = network.folder / "secret"
    secret.write_text("correct horse\n")

    partly = rekey(network, "--only", "node", "--passphrase-file", str(secret), exit_code=5)
    rekey(network, "--passphrase-file", str(secret))

    assert partly["error"]["code"] == "keyfile.not_found"
    fresh = load_key_file(home.key_file)
    assert fresh.open_secrets(b"correct horse")
    assert stated(network).service_key == fresh.public["service"]
    assert home.retired_key_files == []


def peer(name: str, height: int) -> dict[str, object]:
    return {"name": name, "connected": True, "height": height, "latency_ms": 1.0}


def test_a_node_that_lags_catches_up_before_it_hands_in_what_will_shut_it_out(network: Operated, home: Home) -> None:
    answers_that_lag = [1, 2, 3]

    def behind(body: bytes) -> bytes:
        peers = [peer("south", 10**6)] if answers_that_lag and answers_that_lag.pop() else []
        return json.dumps(json.loads(body) | {"peers": peers}).encode()

    liar = network.folder / "lagging"
    with lying_node(liar, network.folder / "north" / "run" / "node.sock", where("/v1/status", behind)):
        about = ("--of", str(home.path), "--key", f"{network.folder}/north.key")
        network.ask("members", "rekey", "--node", str(liar), *about)

    assert answers_that_lag == []
    assert replacements(network) == 1


def test_a_node_that_stays_behind_is_given_no_other_keys(network: Operated, home: Home, unhurried: None) -> None:
    def behind(body: bytes) -> bytes:
        return json.dumps(json.loads(body) | {"peers": [peer("south", 10**6)]}).encode()

    liar = network.folder / "lagging"
    with lying_node(liar, network.folder / "north" / "run" / "node.sock", where("/v1/status", behind)):
        about = ("--of", str(home.path), "--key", f"{network.folder}/north.key", "--timeout", "1")
        refused = network.refusal("members", "rekey", "--node", str(liar), *about, exit_code=7)

    assert refused["code"] == "node.behind"
    assert replacements(network) == 0


def test_a_node_without_a_quorum_is_given_no_transaction_that_nobody_would_hear_of(
    network: Operated, home: Home, unhurried: None
) -> None:
    def alone(body: bytes) -> bytes:
        return json.dumps(json.loads(body) | {"quorum": {"have": 1, "need": 3}}).encode()

    proxy = network.folder / "proxy"
    with lying_node(proxy, network.folder / "north" / "run" / "node.sock", where("/v1/status", alone)):
        about = ("--of", str(home.path), "--key", f"{network.folder}/north.key", "--timeout", "1")
        refused = network.refusal("members", "rekey", "--node", str(proxy), *about, exit_code=7)

    assert refused["code"] == "node.no_quorum"
    assert "restart it" in refused["hint"]
    assert replacements(network) == 0
    # The next command may have to replace other keys than this one.
    assert not home.next_key_file.exists()


@only_for_root
def test_keys_that_root_replaces_can_be_read_by_the_service_to_which_the_home_belongs(
    network: Operated, home: Home
) -> None:
    with home_of_service(home.path) as place:
        rotating = ("members", "rekey", "--of", str(place), "--node", "south", "--key", f"{network.folder}/north.key")
        # This home is a copy, and the original still runs.
        assert network.refusal(*rotating, exit_code=4)["code"] == "node.runs_elsewhere"
        assert not Home(place).next_key_file.exists()
        network.ask(*rotating, "--force")

        assert load_key_file(Home(place).key_file).public["node"] == stated(network).node_key
        assert not_of_service(place) == []


def test_one_member_that_claims_a_height_which_nobody_has_keeps_no_other_from_new_keys(
    network: Operated, home: Home
) -> None:
    def one_lies(body: bytes) -> bytes:
        status = json.loads(body)
        heights = {"south": 10**6, "east": status["height"], "west": status["height"]}
        peers = [peer(name, height) for name, height in heights.items()]
        return json.dumps(status | {"peers": peers}).encode()

    proxy = network.folder / "proxy"
    with lying_node(proxy, network.folder / "north" / "run" / "node.sock", where("/v1/status", one_lies)):
        about = ("--of", str(home.path), "--key", f"{network.folder}/north.key")
        network.ask("members", "rekey", "--node", str(proxy), *about)

    assert replacements(network) == 1
