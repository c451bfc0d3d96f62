"""Makes a member's node look as if it had voted for two blocks at one height, and has that proved on the ledger."""

from pathlib import Path

from caretrace.client.http import Json
from caretrace.keys.keyfile import load_key_file
from caretrace.protocol.block import ZERO_DIGEST, vote_preimage
from caretrace.protocol.members import Evidence, SignedVote
from caretrace.protocol.signatures import public_key_of, sign
from tests.support.raw_transactions import Caller, service_seed
from tests.support.running_network import RunningNetwork, until

PREPARE = 2
EPOCH = 0
VIEW = 7
HEIGHT = 1


def prove_two_votes(folder: Path, accused: str, accuser: str) -> None:
    """Sign with the accused node's own key; the accuser's node hands it in."""
    network = RunningNetwork(folder)
    chain_id = network.genesis.chain_id
    seed = load_key_file(network.place(accused).home / "keys" / "node.key").open_secrets(None)["node"]
    votes = []
    for digest in (b"\x01" * 32, b"\x02" * 32):
        preimage = vote_preimage(chain_id, EPOCH, PREPARE, VIEW, HEIGHT, digest, ZERO_DIGEST)
        votes.append(SignedVote(PREPARE, digest, ZERO_DIGEST, sign(seed, preimage)))  # type: ignore[arg-type]
    evidence = Evidence(public_key_of(seed), EPOCH, VIEW, HEIGHT, *votes)
    call = Caller(service_seed(network, accuser), chain_id, accuser).call("network.evidence", evidence)
    network.node(accuser).post_msgpack("/v1/transactions", [call], Json)
    until(lambda: network.node(accuser).get("/v1/evidence", Json)["evidence"])
