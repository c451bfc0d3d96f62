"""A story whose trail has one of each: read, read for another purpose, refused, never served, and an emergency."""

from dataclasses import dataclass
from typing import Any

from caretrace.keys.keyfile import load_key_file
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.signatures import public_key_of
from tests.support.operated_nodes import Operated


@dataclass(frozen=True)
class Holder:
    """Somebody of the wallet, who signs calls by hand."""

    seed: bytes

    @property
    def key(self) -> bytes:
        return public_key_of(self.seed)


def holder(network: Operated, name: str) -> Any:
    """Somebody of the wallet, in the place of an ``Actor``."""
    return Holder(load_key_file(network.folder / "wallet" / f"{name}.key").open_secrets(None)["signing"])


def tell(network: Operated) -> dict[str, str]:
    """Pia of north is read by ben of south; returns the ids of the record, its consents and the emergency."""
    out = str(network.folder / "read.json")
    (network.folder / "result.json").write_text('{"resourceType": "Observation"}')
    add = ("record", "add", str(network.folder / "result.json"), "--patient", "pia", "--category", "laboratory")
    record = network.ask(*add, "--node", "north")["record"]
    reading = ("record", "get", record, "--as", "ben", "--out", out, "--node", "south")
    network.refusal(*reading, "--purpose", "TREAT", exit_code=4)
    ids = {"record": record}
    for purpose in ("TREAT", "PUBHLTH"):
        granting = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", purpose, "--node", "north")
        ids[purpose] = network.ask(*granting)["consent"]
        network.ask(*reading, "--purpose", purpose)
    network.ask(*reading, "--purpose", "PUBHLTH")
    opening = ("access", "emergency", "--patient", "pia", "--reason", "OVRER", "--as", "ben", "--node", "south")
    words = ("--words", "unconscious after a fall") if network.chain.kept.head.header.version else ()
    ids["case"] = network.ask(*opening, *words)["case"]
    network.ask(*reading, "--case", ids["case"])
    asked = RequestAccess(parse_typed_id("r", record), "TREAT")
    outcome = network.chain.do("access.request", asked, [holder(network, "ben")], "south")
    assert outcome.code == "ok", outcome
    return ids
