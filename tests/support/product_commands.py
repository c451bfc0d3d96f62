"""What operators do with products at their own members' nodes, by the installed program."""

import json

from tests.support.product_ledger import GTIN
from tests.support.running_network import RunningNetwork, until


class Trade:
    """What operators do at their own members' nodes."""

    def __init__(self, network: RunningNetwork) -> None:
        self.network = network

    def do(self, member: str, *words: str) -> dict:
        return self.network.ask("product", *words, "--node", member)

    def refused(self, member: str, *words: str, exit_code: int = 4) -> str:
        return self.network.refusal("product", *words, "--node", member, exit_code=exit_code)["code"]

    def decide(self, *change: str) -> None:
        """A quorum of the members agrees, each by its organisation's key."""
        keys = self.network.folder / "cold"
        proposing = ("members", "propose", *change, "--node", "north", "--key", str(keys / "north-organisation.key"))
        proposal = self.network.ask(*proposing)["proposal"]
        for member in ("south", "west"):
            key = str(keys / f"{member}-organisation.key")
            self.network.ask("members", "vote", proposal, "--key", key, "--node", member)

    def verdict(self, member: str, serial: str, *words: str) -> str:
        looked_up = self.network.run("product", "verify", *pack(serial), *words, "--node", member, "--json")
        verdict = str(json.loads(looked_up.stdout)["verdict"])
        assert looked_up.returncode == (0 if verdict == "genuine" else 6), looked_up.stderr
        return verdict

    def hand_over(self, sender: str, receiver: str, *words: str) -> None:
        shipment = self.do(sender, "ship", "--to", receiver, *words)["shipment"]
        until(lambda: any(each["shipment"] == shipment for each in self.do(receiver, "shipments")["shipments"]))
        self.do(receiver, "receive", shipment)


def pack(serial: str) -> tuple[str, ...]:
    return ("--gtin", GTIN, "--serial", serial)
