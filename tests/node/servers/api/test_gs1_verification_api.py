from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import httpx
import pytest

from caretrace.protocol.barcodes import Elements
from node.hospital.supply_chain.stock import Pack
from tests.support.api_server import operating, services_of
from tests.support.product_ledger import GTIN, LOT
from tests.support.small_ledger import Actor
from tests.support.trading_members import Traders

PIA = Actor("pia").key


@pytest.fixture
def traders(tmp_path: Path) -> Iterator[Traders]:
    traders = Traders(tmp_path)
    yield traders
    traders.close()


def test_packs_are_verified_in_the_words_of_gs1s_messaging_standard(traders: Traders, tmp_path: Path) -> None:
    async def ask(client: httpx.AsyncClient, pack: Elements, **query: str) -> dict:
        address = f"/verify/gtin/{pack['01']}/lot/{pack['10']}/ser/{pack['21']}"
        answer = (await client.get(address, params={"proof": "false", "corrUUID": "7"} | query)).json()
        assert datetime.fromisoformat(answer["verificationTimestamp"]).tzinfo is not None
        assert (answer["responderGLN"], answer["corrUUID"]) == ("0614141000005", "7")
        return answer["data"]

    async def work() -> None:
        await traders.commission(["0001", "0002", "0003"])
        pack = {"01": GTIN, "10": LOT, "21": "0001"}
        services = services_of(traders.nodes["south"], traders.chain)
        async with operating(services, tmp_path / "s") as client:
            expiry = (await client.get(f"/verify/gtin/{GTIN}/ser/0001")).json()["expiry"]
            assert await ask(client, pack, exp=expiry[2:10].replace("-", "")) == {"verified": True}
            for other, query, reason in (
                ({"21": "9999"}, {}, "No_match_GTIN_Serial"),
                ({"10": "B"}, {}, "No_match_GTIN_Serial_Lot"),
                ({}, {"exp": "200101"}, "No_match_GTIN_Serial_Expiry"),
                ({"10": "B"}, {"exp": "200101"}, "No_match_GTIN_Serial_Lot_Expiry"),
            ):
                assert await ask(client, pack | other, **query) == {
                    "verified": False,
                    "verificationFailureReason": reason,
                }
            assert (await client.get("/checkConnectivity", params={"gtin": GTIN})).status_code == 200
            assert (await client.get("/checkConnectivity", params={"gtin": "09506000134352"})).status_code == 404
            counter = traders.houses["north"].dispensing
            await counter.dispense(Pack(GTIN, "0003"), PIA)
            await counter.quarantine([Pack(GTIN, "0002")], "suspect")
            no_sale = {"verified": False, "verificationFailureReason": "Not_for_re-distribution"}
            assert await ask(client, pack | {"21": "0002"}) == no_sale | {"additionalInfo": "Suspect"}
            assert await ask(client, pack | {"21": "0003"}) == no_sale
            await counter.recall(GTIN, LOT, [], 1)
            assert await ask(client, pack) == {"verified": True, "additionalInfo": "Recalled"}

    traders.run(work)
