"""A hospital gives up blocks of last month: its node is as good as before, and sends who asks for them to others."""

from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from caretrace.client.http import Json
from caretrace.protocol.consent import Grant
from tests.support.jumping_clock import clocked_network, needs_compiler, set_all_clocks
from tests.support.raw_transactions import caller, ordered, provision
from tests.support.running_network import RunningNetwork, until

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_compiler]
DAY_S = 24 * 3600
MONTH_S = 31 * DAY_S


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """A network in which south keeps thirty days, and whose clocks can be set."""
    with clocked_network(tmp_path_factory.mktemp("n")) as running:
        settings = running.place("south").home / "config.toml"
        settings.write_text("history_days = 30\n" + settings.read_text())
        running.restart("south")
        yield running


def test_blocks_that_are_old_are_given_up_at_one_hospital_and_stand_at_the_others(
    network: RunningNetwork, tmp_path: Path
) -> None:
    record = network.add_record()
    old = network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    receipt = str(tmp_path / "old.receipt")
    genesis = str(network.folder / "genesis.json")
    network.ask("receipt", "get", old["transaction"], "--out", receipt, "--node", "south")
    nothing = network.ask("ledger", "prune", "--node", "south")
    set_all_clocks(network, MONTH_S)
    late = caller(network, "pia", "north").call("consent.grant", Grant(provision(), None), lifetime_s=MONTH_S + 3600)
    ordered(network, "north", late)
    until(network.is_level)

    pruned = network.ask("ledger", "prune", "--node", "south")

    assert (nothing["blocks"], pruned["blocks"]) == (0, old["height"] - 1)
    assert pruned["kept_by"] == ["east", "north", "west"]
    assert network.status("south")["history_from"] == pruned["from"] == old["height"]
    assert network.ask("ledger", "verify", "--node", "south")["ok"]
    missing = network.refusal("ledger", "block", "1", "--node", "south", exit_code=1)
    assert missing["code"] == "history.incomplete"
    assert "another member's node" in missing["hint"]
    assert "the older blocks are at east, north" in missing["message"]
    assert network.ask("ledger", "block", "1", "--node", "north")["height"] == 1
    assert network.ask("receipt", "verify", receipt, "--genesis", genesis)["valid"]
    assert network.is_ready("south")
    # South has removed the block that registered this record. It gets the receipt from another hospital.
    created = network.node("south").get(f"/v1/records/{record}", Json)["transaction"]
    proof = str(tmp_path / "proof")
    network.ask("receipt", "get", created, "--out", proof, "--node", "south")
    assert network.ask("receipt", "verify", proof, "--genesis", genesis)["height"] < pruned["from"]
    # An accounting of the kept period works, though permits from just before it may be gone.
    oldest = datetime.fromisoformat(network.ask("ledger", "block", str(pruned["from"]), "--node", "south")["time"])
    since = (oldest + timedelta(seconds=2)).isoformat()
    assert network.ask("audit", "disclosures", "pia", "--from", since, "--node", "south")["disclosures"] == []
