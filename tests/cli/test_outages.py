"""What fails in an outage does not take effect later, and a wallet names the restrictions that a reopening drops."""

import pytest

from node.hospital.member.custodian import ReleaseRefusedError
from tests.support.dropped_blocks import dropped_afterwards
from tests.support.operated_nodes import KNOWN_OUTAGE

pytestmark = [pytest.mark.usefixtures("unhurried"), pytest.mark.slow]

NORTH = ("--node", "north")
BRIEFLY = ("--timeout", "0.1")
GRANT = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", *NORTH)
LIST = ("consent", "list", "--patient", "pia", *NORTH)
AS_BEN = ("--as", "ben", "--node", "south")
EMERGENCY = ("access", "emergency", "--patient", "pia", "--reason", "OVRER", "--words", "unconscious", *AS_BEN)
DAY_S = 86_400


def revocation(network):
    return "consent", "revoke", network.ask(*GRANT)["consent"], "--as", "pia", *NORTH


def statuses(network):
    return sorted(consent["status"] for consent in network.ask(*LIST)["consents"])


def test_a_known_outage_refuses_an_emergency_unsigned_queues_a_revocation_and_is_not_remembered(network):
    revoke = revocation(network)
    network.chain.is_holding = True
    network.why_not_ready.append(KNOWN_OUTAGE)

    refused = network.refusal(*EMERGENCY, exit_code=7)
    network.refusal(*revoke, *BRIEFLY, exit_code=7)

    assert (refused["code"], "telephone" in refused["hint"]) == ("tx.not_committed", True)
    assert [held.method.name for held in network.chain.held] == ["consent.revoke"]
    network.chain.is_holding = False
    network.why_not_ready[:] = ["it has left its view"]
    assert "already_open" not in network.ask(*EMERGENCY)


def test_a_record_is_read_again_in_an_outage_and_its_confirmation_waits_at_the_node(network, tmp_path):
    network.ask(*GRANT)
    (tmp_path / "note.txt").write_text("Allergic to penicillin.")
    record = network.ask("record", "add", str(tmp_path / "note.txt"), "--patient", "pia", *NORTH)["record"]
    get = ("record", "get", record, "--out", str(tmp_path / "copy.txt"), *AS_BEN)
    access = network.ask(*get, "--purpose", "TREAT")["access"]
    (tmp_path / "copy.txt").unlink()
    network.chain.is_holding = True
    network.why_not_ready.append(KNOWN_OUTAGE)

    again = network.ask(*get, "--access", access, "--timeout", "3600")

    assert again["not_confirmed"] == "tx.not_committed"
    assert [held.method.name for held in network.chain.held] == ["access.received"]


@pytest.mark.parametrize("fate", ["committed", "expired"])
def test_another_try_waits_for_a_pending_emergency_until_that_expires(network, fate, monkeypatch):
    monkeypatch.setattr("node.hospital.records.release.emergency_opening.PATIENCE_S", 0)
    network.chain.is_holding = True
    for _ in range(2):
        assert network.ask(*EMERGENCY, "--no-wait")["status"] == "sent"
    (sent,) = network.chain.held
    network.chain.is_holding = False
    network.chain.held[:] = [sent] if fate == "committed" else []
    network.chain.order_held()
    network.chain.wait(3600 if fate == "expired" else 1)

    opened = network.ask(*EMERGENCY)

    assert (opened["transaction"] == sent.id.hex()) == (fate != "expired")


@pytest.fixture
def read_note(network, tmp_path):
    (tmp_path / "note.txt").write_text("Allergic to penicillin.")
    record = network.ask("record", "add", str(tmp_path / "note.txt"), "--patient", "pia", *NORTH)["record"]
    return lambda opened: network.run("record", "get", record, "--case", opened["case"], *AS_BEN)


@pytest.mark.parametrize("protocol_version", [9])
def test_a_read_in_an_emergency_that_loses_its_quorum_is_repeated_by_a_request(network, read_note, monkeypatch):
    opened = network.ask(*EMERGENCY)
    network.chain.is_holding = True
    for node in network.nodes.values():
        monkeypatch.setattr(node.context.quorum, "is_in_outage", lambda: bool(network.chain.held))

    read = read_note(opened)

    assert (read.stdout.strip(), "newest restrictions" in read.stderr) == ("Allergic to penicillin.", True)
    assert len(network.nodes["north"].outage_log.owed) == 1


@pytest.mark.parametrize("protocol_version", [9])
def test_a_holder_that_has_not_admitted_a_late_emergency_serves_its_ordinary_twin(network, read_note, monkeypatch):
    async def refuse():
        network.chain.is_in_outage = network.chain.is_holding = False
        raise ReleaseRefusedError("outage.none", "this node does not serve without a quorum now")

    network.chain.is_in_outage = network.chain.is_holding = True
    opened = network.ask(*EMERGENCY)
    monkeypatch.setattr(network.nodes["north"].outage_log, "require_ready", refuse)

    assert read_note(opened).stdout.strip() == "Allergic to penicillin."


@pytest.mark.parametrize("outage_s", [3600, 40 * DAY_S])
def test_each_command_names_dropped_restrictions_until_they_are_repeated(network, outage_s):
    network.ask(*revocation(network))
    revoke = revocation(network)
    with dropped_afterwards(network.chain, outage_s):
        network.ask(*revoke)
        network.ask("consent", "exclude", "--patient", "pia", "--to", "south", *NORTH)
        network.ask("practitioner", "revoke", "ben", "--node", "south")

    for _ in range(2):
        warnings = network.run(*LIST).stderr
        assert warnings.count("NO LONGER IN FORCE") == 3
        assert "revocation of ben" in warnings
    assert statuses(network).count("revoked") == 1

    repeated = network.ask("outbox", "send", "--node", "south")["calls"]

    assert [call["status"] for call in repeated] == ["done"] * 3
    assert statuses(network).count("revoked") == 2
    assert "NO LONGER" not in network.run(*LIST).stderr


def test_a_dropped_restriction_that_is_no_longer_wanted_is_forgotten(network):
    revoke = revocation(network)
    with dropped_afterwards(network.chain):
        transaction = network.ask(*revoke)["transaction"]
    assert transaction[:16] in network.run(*LIST).stderr

    network.ask("outbox", "drop", transaction)

    assert network.ask("outbox", "send", *NORTH)["calls"] == []
    assert statuses(network) == ["active"]


def test_a_wallet_forgets_a_committed_restriction_after_30_days(network):
    network.ask(*revocation(network))
    for days, count in ((29, 1), (2, 0)):
        network.chain.wait(days * DAY_S)
        network.ask(*LIST)

        assert len([*(network.folder / "wallet").rglob("*.call")]) == count
