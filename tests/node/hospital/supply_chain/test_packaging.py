"""A case with its own GTIN and serial number is never greener than its contents, and they go where it goes."""

from contextlib import asynccontextmanager

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.product import lot_id
from node.hospital.supply_chain.stock import Pack
from node.ledger.views.product import show_recall_reasons
from tests.support.api_server import operating, services_of
from tests.support.epcis_captures import Partners, made, packed, units
from tests.support.product_ledger import GTIN, LOT
from tests.support.small_ledger import Actor

BUNDLE_GTIN = "10614141123459"
CASE_GTIN = "20614141123456"
BUNDLES = [f"urn:epc:id:sgtin:0614141.112345.{serial}" for serial in ("B1", "B%2F2")]
CASE = "urn:epc:id:sgtin:0614141.212345.C"
EVERYTHING = [Pack(CASE_GTIN, "C"), Pack(BUNDLE_GTIN, "B1"), Pack(BUNDLE_GTIN, "B/2")]
EVERYTHING += [Pack(GTIN, f"{number:04}") for number in range(5)]
IN_THE_CASE = {"C", "B1", "B/2", "0000", "0001", "0002", "0003"}
COMMISSIONING = [made(range(5)), made(range(0), epcList=BUNDLES), made(range(0), epcList=[CASE])]
PACKING = [packed(BUNDLES[0], units(range(2))), packed(BUNDLES[1], units(range(2, 4))), packed(CASE, BUNDLES)]
THE_CASE = {"gtin": CASE_GTIN, "serials": ["C"]}
PIA = Actor("pia")


@pytest.fixture
def partners(tmp_path):
    partners = Partners(tmp_path)
    yield partners
    partners.close()


@asynccontextmanager
async def north_with_a_case(partners, packing=PACKING):
    """No worker runs, until ``extend_recalls``."""
    await partners.captured("north", *COMMISSIONING, *packing)
    async with operating(services_of(partners.nodes["north"], partners.chain), partners.folder / "s") as client:
        yield client


async def act(client, name, **form):
    response = await client.post(f"/v1/products/acts/{name}", json=form)
    assert response.status_code == 202, response.text


async def extend_recalls(partners):
    worker = partners.houses["north"].packaging_recalls
    await worker.step()
    await worker.step()
    assert not worker.pending


async def on_the_ledger(partners, verdict):
    """Ask west, which has no EPCIS file."""
    judge = partners.houses["west"].verification.judge
    return {pack.serial for pack in EVERYTHING if (await judge(pack, with_proof=False)).verdict == verdict}


@pytest.mark.parametrize(
    ("gtin", "serials", "recalled"),
    [
        (GTIN, [], IN_THE_CASE | {"0004"}),
        (GTIN, ["0002"], {"0002", "B/2", "C"}),
        (BUNDLE_GTIN, ["B1"], {"B1", "C"}),
        (CASE_GTIN, [], {"C"}),
    ],
    ids=["a lot of packs", "one pack", "one bundle", "a lot of cases"],
)
@pytest.mark.smoke
async def test_a_recall_reaches_the_cases_around_and_nothing_else(partners, gtin, serials, recalled):
    async with north_with_a_case(partners) as client:
        await extend_recalls(partners)
        await act(client, "recall", gtin=gtin, lot=LOT, serials=serials, level=2, reason="impurity")
        await extend_recalls(partners)

    assert await on_the_ledger(partners, "recalled") == recalled
    ledger = partners.chain.kept
    assert ledger.outcome(ledger.head.height, 0).events[0].level == 2
    assert show_recall_reasons(ledger.state, lot_id(CASE_GTIN, LOT)) == ["impurity"]


async def test_an_earlier_recall_of_bundles_spares_a_pack_that_was_taken_out_without_an_event(partners):
    async with north_with_a_case(partners) as client:
        await act(client, "issue", gtin=GTIN, serials=["0000"], ward="Theatre")
        await act(client, "recall", gtin=BUNDLE_GTIN, lot=LOT, level=3)
        await extend_recalls(partners)

    assert await on_the_ledger(partners, "recalled") == {"B1", "B/2", "C"}


async def test_a_case_is_recalled_when_its_packing_is_reported_after_the_recall(partners):
    async with north_with_a_case(partners, packing=PACKING[1:]) as client:
        await act(client, "recall", gtin=GTIN, lot=LOT, serials=["0000"], level=1)
        await extend_recalls(partners)
        await partners.captured("north", PACKING[0])
        await extend_recalls(partners)

    assert await on_the_ledger(partners, "recalled") == {"0000", "B1", "C"}


async def test_a_quantity_of_a_lot_counts_as_contents_and_an_unpacked_pack_does_not(partners):
    quantity = [{"epcClass": f"urn:epc:class:lgtin:0614141.012345.{LOT}", "quantity": 2}]
    emptied = packed(BUNDLES[0], [], action="DELETE", bizStep="unpacking")
    packing = [PACKING[0], emptied, packed(CASE, [], childQuantityList=quantity)]
    async with north_with_a_case(partners, packing) as client:
        await act(client, "recall", gtin=GTIN, lot=LOT, level=1)
        await extend_recalls(partners)

    assert await on_the_ledger(partners, "genuine") == {"B1", "B/2"}


@pytest.mark.parametrize(
    ("name", "form", "verdict", "information"),
    [("recall", {"level": 1}, "recalled", "Recalled"), ("quarantine", {"reason": "suspect"}, "quarantined", "Suspect")],
)
async def test_a_node_with_the_file_stops_the_case_at_once(partners, name, form, verdict, information):
    partners.chain.register(PIA)
    async with north_with_a_case(partners) as client:
        await act(client, name, gtin=GTIN, lot=LOT, serials=["0003"], **form)

        message = (await client.get(f"/verify/gtin/{CASE_GTIN}/lot/{LOT}/ser/C?corrUUID=1")).json()
        scan = (await client.get("/v1/counter/scan", params={"text": f"(01){CASE_GTIN}(21)C"})).json()
        refused = {
            "issue": THE_CASE | {"ward": "ICU"},
            "dispense": {"gtin": CASE_GTIN, "serial": "C", "patient": encode_did(PIA.key)},
            "ship": {"packs": [THE_CASE], "to": "west", "until_s": partners.chain.time_s + 3600},
        }
        codes = [(await client.post(f"/v1/products/acts/{n}", json=body)).json()["code"] for n, body in refused.items()]

    assert (message["verdict"], message["data"]["additionalInfo"]) == (verdict, information)
    assert (scan["answer"], scan["colour"]) == (verdict, "red")
    assert codes == [f"product.{verdict}", f"product.{verdict}", "product.only_back"]
    assert await on_the_ledger(partners, "dispensed") == set()


async def test_a_ward_gets_what_is_left_in_a_case_and_a_recall_names_it(partners):
    async with north_with_a_case(partners) as client:
        await act(client, "issue", gtin=GTIN, serials=["0000"], ward="Theatre")
        await act(client, "issue", **THE_CASE, ward="Wrong ward")
        await act(client, "undo", **THE_CASE)
        assert await on_the_ledger(partners, "dispensed") == {"0000"}
        await act(client, "issue", **THE_CASE, ward="ICU")
        assert await on_the_ledger(partners, "dispensed") == IN_THE_CASE
        await act(client, "recall", gtin=GTIN, lot=LOT, level=1)

        assert "ICU" in (await client.get("/v1/counter/notices")).text


async def test_the_counter_dispenses_a_bundle_with_its_packs_and_undoes_both(partners):
    bundle = {"gtin": BUNDLE_GTIN, "serial": "B1"}
    async with north_with_a_case(partners) as client:
        (await client.post("/v1/counter/give", json=bundle)).raise_for_status()
        assert await on_the_ledger(partners, "dispensed") == {"B1", "0000", "0001"}
        (await client.post("/v1/counter/undo", json=bundle)).raise_for_status()
        assert await on_the_ledger(partners, "dispensed") == set()


async def test_a_shipped_case_takes_its_packs_along(partners):
    async with north_with_a_case(partners) as client:
        await act(client, "ship", packs=[THE_CASE], to="west", until_s=partners.chain.time_s + 3600)

    stock = partners.houses["north"].stock
    assert [pack.serial for pack in EVERYTHING if stock.find(stock.unit(pack))] == ["0004"]


async def test_a_recall_of_cases_names_their_contents_and_includes_them_on_request(partners):
    recall = {"gtin": CASE_GTIN, "lot": LOT, "level": 1}
    async with north_with_a_case(partners) as client:
        await act(client, "recall", **recall)
        preview = (await client.post("/v1/products/recall-preview", json=recall)).json()
        await act(client, "recall", **recall, with_contents=True)

    assert {each["gtin"]: each["packs"] for each in preview["contents"]} == {BUNDLE_GTIN: 2, GTIN: 4}
    assert await on_the_ledger(partners, "recalled") == IN_THE_CASE
