"""What a node answers its operator about products: north makes, south sells on, west is a hospital, east oversees."""

from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import parse_typed_id, typed_id
from tests.support.api_server import operating, services_of
from tests.support.product_ledger import GTIN, LOT, PREFIX
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S
from tests.support.trading_members import SSCC, Traders, packs

SERIALS = [f"{number:04}" for number in range(20)]
PACK = {"gtin": GTIN, "serial": SERIALS[0]}
PACKS = {"gtin": GTIN, "serials": SERIALS[:2]}
NORTHS = {"gtin": GTIN, "serials": ["0015"]}
PIA = Actor("pia")
DID = encode_did(PIA.key)
NOBODY = typed_id("q", bytes(32))
NOTHING = typed_id("h", bytes(32))


@pytest.fixture
def traders(tmp_path: Path, protocol_version: int) -> Iterator[Traders]:
    traders = Traders(tmp_path, version=protocol_version)
    yield traders
    traders.close()


def asked(traders: Traders, folder: Path, member: str, work: Callable[[httpx.AsyncClient], Awaitable[None]]) -> None:
    """Ask a member's node, once north has made packs and west has some of them."""

    async def main() -> None:
        await traders.commission(SERIALS)
        await traders.deliver("north", "west", packs(SERIALS[:10]), [])
        async with operating(services_of(traders.nodes[member], traders.chain), folder / "s") as client:
            await work(client)

    traders.run(main)


async def act(client: httpx.AsyncClient, name: str, **wish: Any) -> tuple[int, str]:
    """What comes of an act: its status, and the code of the refusal or what the node says is wrong with a field."""
    answer = await client.post(f"/v1/products/acts/{name}", json=wish)
    told = answer.json()
    return answer.status_code, told.get("code", "")


@pytest.mark.parametrize("protocol_version", [0])
def test_an_act_that_cannot_be_is_refused_before_it_reaches_the_ledger(traders: Traders, tmp_path: Path) -> None:
    async def work(client: httpx.AsyncClient) -> None:
        height = traders.chain.kept.head.header.height
        wrong_digit = {"gtin": GTIN[:-1] + "3"}
        giving = PACK | {"patient": "did:key:nobody"}
        for name, wish, expected in (
            ("steal", {}, (404, "http.no_such_path")),
            ("scan", {}, (400, "request.invalid")),
            ("scan", PACK | {"colour": "red"}, (400, "request.invalid")),
            ("scan", PACK | wrong_digit, (400, "gs1.check_digit")),
            ("scan", PACK | {"serial": "no spaces"}, (400, "gs1.malformed")),
            ("scan", PACK | {"serial": "x" * 200}, (400, "request.invalid")),
            ("scan", PACK | {"serial": "9999"}, (404, "product.no_series")),
            ("scan", PACK | {"lot": "B-18"}, (409, "product.wrong_lot")),
            ("scan", PACK | {"expiry": "200131"}, (409, "product.wrong_expiry")),
            ("scan", PACK | {"expiry": "2020"}, (400, "gs1.malformed")),
            ("dispense", PACK | {"expiry": "200131", "patient": DID}, (409, "product.wrong_expiry")),
            ("decommission", PACKS | {"serials": [], "ending": "destroyed"}, (400, "request.invalid")),
            ("decommission", PACKS | {"serials": ["1"] * 50_001, "ending": "destroyed"}, (400, "request.invalid")),
            ("decommission", PACKS | {"ending": "eaten"}, (400, "request.invalid")),
            ("commission", PACKS | {"expiry_s": 1}, (400, "request.invalid")),
            ("commission", PACKS | {"expiry_s": 1, "lot": LOT}, (409, "product.already_commissioned")),
            ("pack", {"sscc": SSCC[:-1] + "0", "containers": []}, (400, "gs1.check_digit")),
            ("unpack", {"sscc": SSCC}, (409, "product.not_holder")),
            ("ship", {"packs": [PACKS], "to": "nowhere", "until_s": 1}, (404, "member.unknown")),
            (
                "ship",
                {"packs": [PACKS | {"serials": ["0015"]}], "to": "south", "until_s": 1},
                (409, "product.not_holder"),
            ),
            ("receive", {"shipment": "h-x"}, (400, "id.malformed")),
            ("receive", {"shipment": typed_id("h", bytes(32))}, (404, "product.not_receiver")),
            ("receive", {"shipment": NOTHING, "accept": False, "packs": [PACKS]}, (400, "request.invalid")),
            ("cancel", {"shipment": NOTHING}, (404, "product.not_receiver")),
            ("undo", PACKS, (409, "product.not_dispensed")),
            ("uncommission", PACK, (409, "product.later_version")),
            ("issue", PACKS, (400, "request.invalid")),
            ("issue", PACKS | {"serials": ["1"] * 501, "ward": "3"}, (400, "request.invalid")),
            ("issue", NORTHS | {"ward": "3"}, (409, "product.not_holder")),
            ("dispense", giving, (400, "did.malformed")),
            ("take-back", PACK, (409, "product.not_dispensed")),
            ("resolve", {"quarantine": NOBODY, "finding": "lost"}, (400, "request.invalid")),
            ("recall", {"gtin": GTIN, "lot": LOT, "level": 4}, (400, "request.invalid")),
        ):
            assert await act(client, name, **wish) == expected, (name, wish)
        answer = await client.post("/v1/products/acts/scan", content=b"{")
        assert (answer.status_code, answer.json()["code"]) == (400, "request.invalid")
        assert traders.chain.kept.head.header.height == height

    asked(traders, tmp_path, "west", work)


def test_goods_join_and_leave_a_container_and_go_to_a_ward(traders: Traders, tmp_path: Path) -> None:
    async def work(client: httpx.AsyncClient) -> None:
        for name, wish in (
            ("pack", {"sscc": SSCC, "packs": [PACKS]}),
            ("pack", {"sscc": SSCC, "packs": [PACKS | {"serials": SERIALS[2:5]}]}),
            ("unpack", {"sscc": SSCC, "packs": [PACKS]}),
            ("issue", PACKS | {"ward": "Ward 3"}),
        ):
            assert await act(client, name, **wish) == (202, ""), name
        held = (await client.get("/v1/products/stock")).json()
        assert held["containers"] == [{"sscc": SSCC, "packs": 3, "containers": 0}]
        assert held["lots"][0]["packs"] == 8

    asked(traders, tmp_path, "west", work)


def test_what_only_a_maker_or_regulator_may_is_refused_by_the_ledger(traders: Traders, tmp_path: Path) -> None:
    async def work(client: httpx.AsyncClient) -> None:
        for name, wish, code in (
            ("recall", {"gtin": GTIN, "lot": LOT, "level": 1}, "product.not_authority"),
            ("quarantine", {"gtin": GTIN, "serials": ["0015"], "reason": "suspect"}, "product.not_authority"),
            (
                "commission",
                {"gtin": GTIN, "serials": ["x"], "lot": LOT, "expiry_s": traders.expiry_s},
                "product.not_maker",
            ),
            ("resolve", {"quarantine": NOBODY, "finding": "cleared"}, "product.no_quarantine"),
        ):
            answer = await client.post(f"/v1/products/acts/{name}", json=wish)
            (call,) = answer.json()["calls"]
            told = (await client.get(f"/v1/transactions/{call['transaction']}")).json()
            assert (answer.status_code, told["status"]) == (202, code)

    asked(traders, tmp_path, "west", work)


def test_a_misprint_in_a_list_does_not_keep_the_other_packs_in_use(traders: Traders, tmp_path: Path) -> None:
    async def verdict(client: httpx.AsyncClient, serial: str) -> str:
        return str((await client.get(f"/verify/gtin/{GTIN}/ser/{serial}")).json()["verdict"])

    async def work(client: httpx.AsyncClient) -> None:
        for name, wish, verdicts in (
            (
                "quarantine",
                {"gtin": GTIN, "serials": ["0015", "O016"], "reason": "suspect"},
                ("quarantined", "genuine"),
            ),
            ("recall", {"gtin": GTIN, "lot": LOT, "level": 1, "serials": ["0015", "O016"]}, ("recalled", "genuine")),
        ):
            answer = await client.post(f"/v1/products/acts/{name}", json=wish)
            told = answer.json()
            assert (answer.status_code, told["code"]) == (404, "product.no_series")
            assert "1 of 2 packs" in told["detail"]
            assert "O016" in told["detail"]
            assert (await verdict(client, "0015"), await verdict(client, "0016")) == verdicts
        # The corrected list has all of them once more.
        wish["serials"] = ["0015", "0016"]
        assert (await client.post("/v1/products/acts/recall", json=wish)).status_code == 202

    asked(traders, tmp_path, "north", work)


def test_questions_that_no_answer_fits_are_refused(traders: Traders, tmp_path: Path) -> None:
    async def work(client: httpx.AsyncClient) -> None:
        wrong = GTIN[:-1] + "3"
        for path, expected in (
            (f"/verify/gtin/{wrong}/ser/1", (400, "gs1.check_digit")),
            (f"/verify/gtin/{GTIN}/lot/{LOT}/ser/{'x' * 21}", (400, "gs1.malformed")),
            (f"/verify/gtin/{GTIN}/ser/{SERIALS[0]}?exp=991399", (400, "gs1.malformed")),
            (f"/v1/products/trace?gtin={GTIN}&serial=9999", (404, "product.no_series")),
            (f"/v1/products/trace?gtin={GTIN}&serial=0015", (409, "product.not_holder")),
            (f"/v1/products/trace?gtin={GTIN}", (400, "request.invalid")),
            (f"/v1/products/lots/{wrong}/{LOT}", (400, "gs1.check_digit")),
            (f"/v1/products/lots/{GTIN}/B-18", (404, "product.no_lot")),
            ("/v1/products/quarantines/q-x", (400, "id.malformed")),
            (f"/v1/products/quarantines/{NOBODY}", (404, "product.no_quarantine")),
            ("/v1/products/quarantines?overdue=perhaps", (400, "request.invalid")),
            ("/v1/products/implants?patient=pia", (400, "did.malformed")),
        ):
            answer = await client.get(path)
            assert (answer.status_code, answer.json()["code"]) == expected, path

    asked(traders, tmp_path, "west", work)


def test_a_member_sees_what_it_holds_was_shipped_and_may_do(traders: Traders, tmp_path: Path) -> None:
    async def work(client: httpx.AsyncClient) -> None:
        stock = (await client.get("/v1/products/stock")).json()
        (shipment,) = (await client.get("/v1/products/shipments")).json()["shipments"]
        rights = (await client.get("/v1/products/rights")).json()
        lot = (await client.get(f"/v1/products/lots/{GTIN}/{LOT}")).json()

        assert [(each["lot"], each["packs"]) for each in stock["lots"]] == [(LOT, 10)]
        assert (shipment["from"], shipment["to"], shipment["price"]) == ("north", "west", "12 EUR")
        assert rights == {"prefixes": [{"prefix": PREFIX, "member": "north"}], "regulators": ["east"]}
        assert (lot["maker"], lot["recalled"], lot["here"]["held"]) == ("north", False, 10)

    asked(traders, tmp_path, "west", work)


@pytest.mark.parametrize(("lot", "serial"), [("A/7", "AB/12"), ("A/ser/1", "1/ser/2"), ("5%2F", "+&?%=."), (".", "..")])
def test_a_pack_is_found_whatever_signs_its_numbers_contain(
    traders: Traders, tmp_path: Path, lot: str, serial: str
) -> None:
    async def work() -> None:
        await traders.commission([serial], lot)
        async with operating(services_of(traders.nodes["south"], traders.chain), tmp_path / "s") as client:
            written = {
                name: quote(value, safe="").replace(".", "%2E") for name, value in {"lot": lot, "ser": serial}.items()
            }
            for path in (f"lot/{written['lot']}/ser/{written['ser']}", f"ser/{written['ser']}"):
                told = (await client.get(f"/verify/gtin/{GTIN}/{path}", params={"in_hand": "false"})).json()
                assert (told["verdict"], told["serial"], told["lot"]) == ("genuine", serial, lot)
            assert (await client.get(f"/v1/products/lots/{GTIN}/{written['lot']}")).json()["lot"] == lot

    traders.run(work)


def test_packs_that_wait_to_be_judged_are_listed_and_overdue_after_a_day(traders: Traders, tmp_path: Path) -> None:
    async def work(client: httpx.AsyncClient) -> None:
        async def listed(**query: str) -> list[tuple[str, str, int]]:
            found = (await client.get("/v1/products/quarantines", params=query)).json()["quarantines"]
            return [(each["status"], each["reason"], each["units"]) for each in found]

        assert await listed() == []
        assert await act(client, "quarantine", **PACKS, reason="suspect") == (202, "")
        traders.chain.wait(DAY_S + 1)
        answer = await client.post(
            "/v1/products/acts/quarantine", json=PACKS | {"serials": ["0005"], "reason": "damaged"}
        )
        assert await listed() == [("overdue", "suspect", 2), ("open", "damaged", 1)]
        assert await listed(overdue="true") == [("overdue", "suspect", 2)]
        case = answer.json()["calls"][0]["quarantine"]
        assert (await client.get(f"/v1/products/quarantines/{case}")).json()["maker"] == "north"
        await traders.houses["north"].dispensing.resolve(parse_typed_id("q", case), "illegitimate")
        assert await listed() == [("overdue", "suspect", 2)]

    asked(traders, tmp_path, "west", work)


def test_implants_are_listed_with_their_patients_and_followed_only_with_a_consent(
    traders: Traders, tmp_path: Path
) -> None:
    traders.chain.register(PIA)

    async def work(client: httpx.AsyncClient) -> None:
        device = PACK | {"patient": DID}
        following = {"patient": DID, "hospital": "south"}
        assert await act(client, "implant", gtin=GTIN, patient=DID) == (400, "request.invalid")
        for wish, expected in (
            (following, (403, "product.no_consent")),
            ({"patient": DID}, (400, "request.invalid")),
        ):
            answer = await client.post("/v1/products/implants", json=wish)
            assert (answer.status_code, answer.json()["code"]) == expected

        traders.chain.grant(PIA, provision(members=("west",), actions=("share",), purposes=("PATSFTY",)))
        for wish in (device, {"gtin": GTIN, "lot": LOT, "patient": DID, "serial_unknown": True}):
            assert await act(client, "implant", **wish, expiry="200131") == (409, "product.wrong_expiry")
        assert await act(client, "implant", **device) == (202, "")
        found = (await client.get("/v1/products/implants", params={"patient": DID})).json()["implants"]
        assert [(each["patient"], each["serial"], each["recalled"]) for each in found] == [(DID, SERIALS[0], False)]
        assert (await client.get("/v1/products/implants?recalled=true")).json() == {"implants": []}
        assert (await client.post("/v1/products/implants", json=following)).json()["implants"] == found

    asked(traders, tmp_path, "west", work)
