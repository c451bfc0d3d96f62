"""South has merged into east. Its physicians log in at east's gateway, and search there with their old consents."""

import shutil
from pathlib import Path

import pytest

from caretrace.protocol.consent import Grant
from testnet.openid_provider import OpenIdProvider
from tests.support.fhir_gateways import DID, LABORATORY, PIA, PresentChain, code_of, gateway_of, observation
from tests.support.governance_ledger import merge
from tests.support.live_node import MemberNode
from tests.support.provisions import provision

SEARCH = f"/Observation?patient={DID['value']}"


@pytest.mark.parametrize("holder", ["north", "south"])
async def test_old_staff_go_on_and_the_successors_own_are_refused(
    tmp_path: Path, provider: OpenIdProvider, holder: str
) -> None:
    chain = PresentChain(tmp_path)
    nodes = {name: MemberNode(name, tmp_path / name, chain) for name in ("east", "north", "south")}
    for node in nodes.values():
        node.folder.mkdir(exist_ok=True)
        node.peers.nodes = nodes
    chain.register(PIA, holder)
    grant = Grant(provision(members=("south",), purposes=("TREAT",)), None)
    assert chain.do("consent.grant", grant, [PIA], holder).code == "ok"
    async with gateway_of(nodes[holder], chain, provider, nodes[holder].folder) as hospital:
        await hospital.ask(LABORATORY, "POST", "/Observation", 201, json=observation("", subject={"identifier": DID}))
    async with gateway_of(nodes["south"], chain, provider, nodes["south"].folder) as south:
        before = await south.ask("ito", "GET", SEARCH)

    merge(chain, "south", "east")
    old = nodes.pop("south")
    node = nodes["east"].with_key_of(old)
    node.store.change(dict(old.store.rows()))
    shutil.copytree(old.folder / "logins", node.folder / "logins", dirs_exist_ok=True)
    async with gateway_of(node, chain, provider, node.folder) as east:
        after = await east.ask("ito", "GET", SEARCH)
        of_newcomer = await east.ask("ana", "GET", SEARCH, 403)

    chain.close()
    assert (values(before), values(after), code_of(of_newcomer)) == ([7.1], [7.1], "http.not_yours")


def values(bundle: dict) -> list[float]:
    found = [entry["resource"] for entry in bundle.get("entry", ())]
    return [each["valueQuantity"]["value"] for each in found if each["resourceType"] == "Observation"]
