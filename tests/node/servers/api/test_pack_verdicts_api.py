"""One verdict for a pack in hand: the cases of ``verdicts.json`` (model-labelled), asked over HTTP on a real ledger."""

import json
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

import httpx
import pytest

from node.hospital.supply_chain.operations import ShippingAgreement
from node.hospital.supply_chain.stock import Pack
from tests.support.api_server import operating, services_of
from tests.support.product_ledger import GTIN
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S
from tests.support.trading_members import SSCC, Traders, packs

CASES = json.loads(Path(__file__).with_name("verdicts.json").read_text("utf-8"))
JUNE_2028_S = 1_846_022_399
PIA = Actor("pia").key
UNREAD = ("no-code", "other-code")


@dataclass
class Moment:
    now_s: int = 0
    has_quorum: bool = True

    def parts(self) -> dict:
        return {"wall_ms": lambda: self.now_s * 1000, "is_connected": lambda: self.has_quorum}


async def make_packs(traders: Traders) -> int:
    """Bring packs into every state. Return the expiry of the pack that expires in two minutes."""
    north, south, west = (traders.houses[name] for name in ("north", "south", "west"))

    async def make(lot: str, serials: list[str], to: str = "west", expiry_s: int = JUNE_2028_S) -> None:
        await traders.settled(north.shipping.commission(GTIN, lot, expiry_s, serials))
        if to != "north":
            await traders.deliver("north", to, packs(serials), [])

    await make("A-17", ["3008"])
    await west.dispensing.dispense(Pack(GTIN, "3008"), PIA)
    traders.chain.time_ms += 11 * DAY_S * 1000
    await make(
        "A-17", ["0042", "AB12", "660001", "XY/7", "3002", "3003", "3004", "3005", "3007", "3009", "4001", "vw42"]
    )
    await make("A-17", ["2001", "2002", "3006"], "south")
    await make("A-17", ["2003"], "north")
    for lot, *serials in (
        ("B17", "7001"),
        ("LOT-9", "9001"),
        ("lot-9", "9002"),
        ("RC", "5001"),
        ("RS", "5101", "5102"),
    ):
        await make(lot, serials)
    await west.dispensing.quarantine(packs(["3002"]), "suspect")
    for serial, finding in (("3003", "illegitimate"), ("3009", "cleared")):
        (done,) = await west.dispensing.quarantine(packs([serial]), "suspect")
        await north.dispensing.resolve(done.quarantine, finding)
    for house, serial in ((west, "3005"), (south, "3006")):
        await house.dispensing.scan(Pack(GTIN, "3004"))
        await house.dispensing.dispense(Pack(GTIN, serial), PIA)
    await west.dispensing.decommission(packs(["3007"]), "decommissioned")
    await west.shipping.pack(packs(["4001"]), [], SSCC)
    for lot, some in (("LOT-9", []), ("RC", []), ("RS", ["5101"])):
        await north.dispensing.recall(GTIN, lot, packs(some), 1)
    await south.shipping.ship(packs(["2001"]), [], "west", ShippingAgreement((), "", traders.chain.time_s + 5 * DAY_S))
    expiry_s = traders.chain.time_s + 120
    await make("EX", ["6001"], expiry_s=expiry_s)
    return expiry_s


async def verify(client: httpx.AsyncClient, case: dict, **query: str) -> httpx.Response:
    """Ask as ``caretrace product verify --udi`` does."""
    read = (await client.get("/v1/products/barcode", params={"text": case["code"]})).json()
    query |= {"exp": read["expiry"]} if read["expiry"] else {}
    query |= {"guessed": "true"} if read.get("fault", "scan.separators") != "scan.separators" else {}
    query |= {} if case["in_hand"] else {"in_hand": "false"}
    path = f"/verify/gtin/{read['gtin']}/lot/{read['lot']}/ser/{quote(read['serial'], safe='')}"
    return await client.get(path, params=query | {"proof": "false"})


async def check(client: httpx.AsyncClient, case: dict) -> None:
    if case["in_hand"]:
        at_the_counter = (await client.get("/v1/counter/scan", params={"text": case["code"]})).json()
        assert (at_the_counter["answer"], at_the_counter["colour"] == "green") == (case["answer"], not case["exit"]), (
            case
        )
    if case["answer"] in UNREAD:
        return
    told = (await verify(client, case)).json()
    assert (told["answer"], told["verdict"] == "genuine") == (case["answer"], case["exit"] == 0), case
    assert told["data"]["verified"] == (case["exit"] == 0 or case["answer"] in ("recalled", "expired")), case
    message = await verify(client, case, corrUUID="7")
    assert message.status_code == {"not-covered": 404, "cannot-say": 503}.get(case["answer"], 200), case


@pytest.mark.slow
def test_a_pack_is_good_only_if_it_is_here_was_read_for_certain_and_the_node_is_current(tmp_path: Path) -> None:
    async def work() -> None:
        expiry_s = await make_packs(traders)
        moment = Moment()
        clients = {}
        block_s = traders.chain.kept.head.header.time_ms // 1000
        async with AsyncExitStack() as stack:
            for name in ("north", "south", "west"):
                services = services_of(traders.nodes[name], traders.chain, **moment.parts())
                clients[name] = await stack.enter_async_context(operating(services, tmp_path / name[0]))
            for case in CASES:
                after = case["after_s"]
                moment.now_s = block_s + after if isinstance(after, int) else expiry_s + int(after.split("+")[1])
                moment.has_quorum = case["quorum"]
                await check(clients[case["at"]], case)

    with closing(Traders(tmp_path)) as traders:
        traders.run(work)
