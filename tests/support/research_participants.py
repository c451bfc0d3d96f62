"""Many patients of one hospital who permit research, by raw calls: the command line would take minutes for them."""

import os

from caretrace.client.http import Json
from caretrace.keys.keyfile import public_key
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.study import ResearchRule, SetResearchRule
from testnet.population import (
    BenchSigner,
    make_bench_signer,
    make_signed_envelope,
    make_sponsored_envelope,
    post_and_wait,
)
from tests.support.running_network import RunningNetwork

BATCH = 250


def crowd(network: RunningNetwork, member: str, count: int, rule: ResearchRule) -> list[BenchSigner]:
    """Register patients at a member and set their rules; returns them when all of it is committed."""
    node = network.node(member, 60)
    chain_id = network.genesis.chain_id
    service_key = bytes.fromhex(node.get("/v1/status", Json)["service_key"])
    arguments = RegisterPatient(public_key("sealing", os.urandom(32)))
    people = [make_bench_signer(member) for _ in range(count)]
    for start in range(0, count, BATCH):
        some = people[start : start + BATCH]
        method = "identity.register_patient"
        post_and_wait(
            node, [make_sponsored_envelope(chain_id, node, service_key, each, method, arguments) for each in some]
        )
        setting = SetResearchRule(rule)
        post_and_wait(
            node, [make_signed_envelope(chain_id, each, "consent.set_research_rule", setting) for each in some]
        )
    return people
