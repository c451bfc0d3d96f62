"""Keys are lost and stolen, and people leave: who signs is still who they are, and what they permitted still stands.

Pia is a patient of north. Dora of east and emil of west are her friends, ben is a physician at south. Seven days pass
here in a moment: every node's clock, and everybody's own, is set eight days forward.
"""

import shutil
from collections.abc import Iterator
from dataclasses import replace

import pytest

from tests.support.jumping_clock import clocked_network, let_pass, needs_compiler
from tests.support.running_network import RunningNetwork

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_compiler]
EIGHT_DAYS_S = 8 * 24 * 3600


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with clocked_network(tmp_path_factory.mktemp("n")) as network:
        for name, node in (("dora", "east"), ("emil", "west")):
            network.ask("key", "new", name, "--no-passphrase")
            network.ask("patient", "register", "--as", name, "--node", node)
        yield replace(network, is_one_story=True)


def read(network: RunningNetwork, record: str, *more: str) -> tuple[str, ...]:
    """What ben types to read a record at his hospital."""
    out = str(network.folder / "read.json")
    return ("record", "get", record, *(more or ("--purpose", "TREAT")), "--as", "ben", "--node", "south", "--out", out)


def grant(signer: str = "pia") -> tuple[str, ...]:
    """What somebody types to let ben read pia's records."""
    return ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--as", signer)


def test_a_stolen_key_signs_nothing_once_its_owner_has_another(network: RunningNetwork) -> None:
    wallet = network.folder / "wallet"
    record = network.add_record()
    network.ask(*grant(), "--node", "north")
    shutil.copy(wallet / "pia.key", wallet / "thief.key")

    before = network.ask("key", "show", "pia")
    after = network.ask("key", "rotate", "pia", "--node", "north")
    stolen = network.refusal(*grant("thief"), "--node", "west", exit_code=1)

    assert after["did"] == before["did"]
    assert after["signing_key"] != before["signing_key"]
    assert stolen["code"] == "tx.payer_unbound"
    # What she had permitted stands, and she goes on.
    assert network.ask(*read(network, record))["bytes"]
    assert network.ask(*grant(), "--node", "north")["status"] == "ok"


def test_a_physician_who_leaves_reads_nothing_from_the_next_block_on(network: RunningNetwork) -> None:
    record = network.add_record()
    network.ask("key", "new", "max", "--kind", "practitioner", "--no-passphrase")
    network.ask("practitioner", "enrol", "max", "--role", "physician", "--node", "south")
    network.ask("consent", "grant", "--patient", "pia", "--to", "max", "--purpose", "TREAT", "--node", "north")
    as_max = tuple("max" if word == "ben" else word for word in read(network, record))
    permit = network.ask(*as_max)["access"]

    network.ask("practitioner", "revoke", "max", "--node", "south")
    again = network.refusal(*as_max, exit_code=4)
    by_the_old_permit = network.refusal(
        *("max" if word == "ben" else word for word in read(network, record, "--access", permit)), exit_code=4
    )

    assert (again["code"], by_the_old_permit["code"]) == ("identity.revoked", "identity.revoked")
    trail = network.ask("audit", "practitioner", "max", "--node", "south")["entries"]
    assert [(line["action"], line["code"]) for line in trail] == [
        ("enrol-practitioner", "ok"),
        ("read", "ok"),
        ("revoke-practitioner", "ok"),
        ("read", "identity.revoked"),
    ]


def test_who_has_lost_her_key_gets_another_by_two_friends_of_two_hospitals_in_seven_days(
    network: RunningNetwork,
) -> None:
    record = network.add_record()
    recover = ("patient", "recover")
    network.ask(*recover, "set", "--party", "dora", "--party", "emil", "--as", "pia", "--node", "north")
    pia = network.ask("key", "show", "pia")["did"]
    (network.folder / "wallet" / "pia.key").unlink()
    new = network.ask("key", "new", "pia", "--no-passphrase")["did"]
    named = (pia, "--new-key", new)
    finish = (*recover, "finish", pia, "--as", "pia", "--node", "north")

    network.ask(*recover, "start", *named, "--as", "dora", "--node", "east")
    alone = network.refusal(*recover, "confirm", *named, "--as", "dora", "--node", "east", exit_code=1)
    network.ask(*recover, "confirm", *named, "--as", "emil", "--node", "west")
    too_soon = network.refusal(*finish, exit_code=4)
    let_pass(network, EIGHT_DAYS_S)
    network.ask(*finish)

    assert (alone["code"], too_soon["code"]) == ("recovery.one_member", "recovery.too_soon")
    assert network.ask("key", "show", "pia")["did"] == pia
    assert network.ask(*grant(), "--node", "north")["status"] == "ok"
    assert network.ask(*read(network, record))["bytes"]
    trail = network.ask("audit", "patient", pia, "--node", "east")["entries"]
    assert {line["actor"] for line in trail if "recovery" in line["action"]} >= {
        network.ask("key", "show", name)["did"] for name in ("dora", "emil")
    }
