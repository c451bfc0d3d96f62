import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from caretrace.keys.did import encode_did
from node.hospital.supply_chain.epcis.document import read_document
from node.hospital.supply_chain.epcis.store import parse_event_query
from node.hospital.supply_chain.stock import Pack
from tests.support.epcis_captures import CASE, PALLET, SOUTH, Partners, made, packed, units
from tests.support.json_views import as_json
from tests.support.partner_documents import GS1_DOCUMENTS, document, object_event, xml_document
from tests.support.product_ledger import GTIN
from tests.support.small_ledger import Actor

PIA = encode_did(Actor("pia").key)
CARETRACE = {"caretrace": "urn:caretrace:"}
MISPRINTED = "urn:epc:id:sgln:4012345.0000.0"
OTHER_ITEM = "urn:epc:id:sgtin:0614141.012346"
WARM = {"type": "Temperature", "value": 20, "uom": "CEL"}


@pytest.fixture
def partners(tmp_path: Path) -> Iterator[Partners]:
    partners = Partners(tmp_path)
    yield partners
    partners.close()


def test_events_carry_packs_from_their_maker_to_the_patient(partners: Partners) -> None:
    given = {"@context": CARETRACE, "caretrace:patient": PIA, "bizStep": "dispensing", "disposition": "dispensed"}

    async def story() -> str:
        await partners.captured(
            "north",
            made(range(40)),
            packed(CASE, units(range(20))),
            packed(PALLET, [CASE, *units(range(20, 30))]),
            object_event(epcList=[PALLET], destinationList=SOUTH),
        )
        await partners.captured(
            "south",
            object_event(epcList=[PALLET], bizStep="receiving", disposition="in_progress"),
            packed(PALLET, [], action="DELETE", bizStep="unpacking"),
            packed(CASE, [], action="DELETE", bizStep="unpacking"),
            object_event(epcList=units(range(1)), **given),
        )
        return str((as_json(await partners.houses["west"].verification.judge(Pack(GTIN, "0000"))))["verdict"])

    assert partners.run(story) == "dispensed"


def test_a_document_may_list_the_newest_event_first(partners: Partners) -> None:
    def at(hour: int) -> dict[str, str]:
        return {"eventTime": f"2026-12-17T{hour}:00:00Z"}

    async def story() -> None:
        await partners.captured(
            "north",
            object_event(bizStep="inspecting", disposition="conformant", **at(15)),
            object_event(epcList=[PALLET], destinationList=SOUTH, **at(14)),
            packed(PALLET, [CASE], **at(13)),
            packed(CASE, units(range(5)), **at(12)),
            made(range(5), **at(11)),
        )
        await partners.captured("south", object_event(epcList=[PALLET], bizStep="receiving", disposition="in_progress"))

    partners.run(story)
    assert as_json(partners.houses["south"].inventory.held())["lots"][0]["packs"] == 5


def test_a_makers_file_in_xml_puts_its_packs_on_the_ledger(partners: Partners) -> None:
    event = f"""<ObjectEvent>
        <eventTime>2026-01-15T09:00:00Z</eventTime><eventTimeZoneOffset>+01:00</eventTimeZoneOffset>
        <epcList><epc>{units(range(1))[0]}</epc></epcList><action>ADD</action>
        <bizStep>urn:epcglobal:cbv:bizstep:commissioning</bizStep>
        <extension><ilmd><lot:lotNumber xmlns:lot="urn:epcglobal:cbv:mda">A-17</lot:lotNumber>
        <lot:itemExpirationDate xmlns:lot="urn:epcglobal:cbv:mda">2029-06-30</lot:itemExpirationDate></ilmd></extension>
        </ObjectEvent>"""

    async def story() -> str:
        content = read_document(xml_document(event, version="1.2"))
        (told,) = await partners.captures["north"].capture_document(content, {})
        assert (told["status"], len(told["transactions"])) == ("captured", 1)
        return str((as_json(await partners.houses["west"].verification.judge(Pack(GTIN, "0000", "A-17"))))["verdict"])

    assert partners.run(story) == "genuine"


def test_an_expiry_may_be_a_month_or_have_a_time(partners: Partners) -> None:
    expiries = ("2029-06-30", "2029-06-00", "2029-06", "2029-06-30T00:00:00Z", "2029-13-00", "2029-06-31", "soon")

    async def story() -> list[str]:
        events = [
            made(range(number, number + 1), ilmd={"cbvmda:lotNumber": "A-17", "cbvmda:itemExpirationDate": expiry})
            for number, expiry in enumerate(expiries)
        ]
        return [each.get("code", each["status"]) for each in await partners.take("north", *events)]

    # One lot has one expiry, so these are the same day.
    assert partners.run(story) == ["captured"] * 4 + ["epcis.incomplete"] * 3


@pytest.mark.parametrize("address", ["https://gs1.org/voc/", "https://ref.gs1.org/voc/"])
def test_lot_and_expiry_may_have_the_names_of_gs1s_web_vocabulary(partners: Partners, address: str) -> None:
    ilmd = {"web:hasBatchLotNumber": "A-17", "web:expirationDate": "2029-06-30"}

    async def story() -> int:
        (told,) = await partners.captured("north", made(range(1), ilmd=ilmd, **{"@context": {"web": address}}))
        return len(told["transactions"])

    assert partners.run(story) == 1


def test_a_full_disk_refuses_events_and_does_not_end_the_capture(
    partners: Partners, monkeypatch: pytest.MonkeyPatch
) -> None:
    capture = partners.captures["north"]

    def refuse(*_: object) -> None:
        raise sqlite3.OperationalError("database or disk is full")

    async def story() -> list[str]:
        for name in ("add", "save_job"):
            monkeypatch.setattr(capture.store, name, refuse)
        jobs = [capture.start(read_document(document(made(range(5)))), "proceed") for _ in range(2)]
        capture._send.close()
        await capture.run()
        return [(capture.job(str(job)) or {})["events"][0]["code"] for job in jobs]

    assert partners.run(story) == ["epcis.full"] * 2


def test_a_document_that_uncovers_a_fault_of_the_node_does_not_end_it(
    partners: Partners, monkeypatch: pytest.MonkeyPatch
) -> None:
    capture = partners.captures["north"]
    take = capture.capture_document
    faults = [LookupError("nobody has thought of this")]

    async def fail_once(*given: Any, **options: Any) -> Any:
        if faults:
            raise faults.pop()
        return await take(*given, **options)

    async def story() -> list[str]:
        monkeypatch.setattr(capture, "capture_document", fail_once)
        jobs = [capture.start(read_document(document(made(range(5)))), "proceed") for _ in range(2)]
        capture._send.close()
        await capture.run()
        results = [(capture.job(str(job)) or {})["events"][0] for job in jobs]
        return [each.get("code", each["status"]) for each in results]

    assert partners.run(story) == ["node.failed", "captured"]


@pytest.mark.parametrize(
    ("serial", "lot", "expiry"), [("1", "B-18", "2029-06-30"), ("2", "A-17", "2030-01-31")], ids=["serial", "expiry"]
)
def test_an_event_with_two_products_can_be_corrected_after_one_was_refused(
    partners: Partners, serial: str, lot: str, expiry: str
) -> None:
    def both(serial: str, **fields: Any) -> dict[str, Any]:
        return made(range(1), epcList=[*units(range(1)), f"{OTHER_ITEM}.{serial}"], **fields)

    async def story() -> int:
        await partners.captured("north", made(range(1), epcList=[f"{OTHER_ITEM}.1"]))
        ilmd = {"cbvmda:lotNumber": lot, "cbvmda:itemExpirationDate": expiry}
        (refused,) = await partners.take("north", both(serial, ilmd=ilmd))
        assert (refused["status"], refused["transactions"]) == ("refused", [])
        (corrected,) = await partners.captured("north", both("2"))
        return len(corrected["transactions"])

    assert partners.run(story) == 2


def test_of_an_event_with_two_products_only_the_new_packs_are_commissioned(partners: Partners) -> None:
    async def story() -> int:
        await partners.captured("north", made(range(1)))
        (told,) = await partners.captured("north", made(range(1), epcList=[*units(range(1)), f"{OTHER_ITEM}.1"]))
        return len(told["transactions"])

    assert partners.run(story) == 1


def test_what_is_captured_again_changes_nothing(partners: Partners) -> None:
    async def story() -> None:
        (first,) = await partners.captured("north", made(range(5)))
        height = partners.chain.kept.head.header.height
        (again,) = await partners.take("north", made(range(5), eventID="urn:uuid:other"))
        assert (again["status"], again["eventID"]) == ("known", first["eventID"])
        assert again["transactions"] == first["transactions"]
        assert partners.chain.kept.head.header.height == height

    partners.run(story)


def test_events_that_cannot_be_true_are_refused_with_the_reason_and_the_others_stand(partners: Partners) -> None:
    async def story() -> list[str]:
        results = await partners.take(
            "north",
            made(range(5)),
            made(range(3, 8), eventTime="2026-12-17T11:00:00Z"),
            made(range(10, 12), ilmd={"cbvmda:lotNumber": 17, "cbvmda:itemExpirationDate": "2029-06-30"}),
            object_event(epcList=units(range(90, 91)), bizStep="inspecting", disposition="in_progress"),
            object_event(bizStep="shiping"),
            object_event(epcList=units(range(1)), bizStep="dispensing"),
            object_event(epcList=units(range(2)), bizStep="inspecting", disposition="conformant"),
        )
        return [each.get("code", each["status"]) for each in results]

    assert partners.run(story) == [
        "captured",
        "product.already_commissioned",
        "epcis.incomplete",
        "product.no_series",
        "epcis.invalid",
        "epcis.incomplete",
        "captured",
    ]


def test_events_with_impossible_values_are_refused_like_others(partners: Partners) -> None:
    arrived = [f"https://id.gs1.org/01/{GTIN}/21/{number:04}?17=991399" for number in range(2)]
    recalled = object_event(epcList=units(range(1)), bizStep="holding", disposition="recalled")

    async def story() -> list[str]:
        await partners.captured("north", made(range(5)))
        results = await partners.take(
            "north",
            *(object_event(epcList=[pack], bizStep="receiving", disposition="in_progress") for pack in arrived),
            recalled | {"@context": CARETRACE, "caretrace:recallLevel": [1]},
            packed(CASE, units(range(1)), action="OBSERVE", persistentDisposition={"set": ["brokn"]}),
            packed(CASE, units(range(1)), persistentDisposition={"set": ["recalled"]}),
        )
        return [each.get("code", each["status"]) for each in results]

    assert partners.run(story) == ["gs1.malformed"] * 2 + ["epcis.incomplete", "epcis.invalid", "epcis.incomplete"]


@pytest.mark.parametrize(
    "fields",
    [
        {"eventTime": "9999-12-31T23:59:59-01:00"},
        {"sensorElementList": [{"sensorReport": [WARM | {"time": "2026-02-30T10:00:00Z"}]}]},
        {"sensorElementList": [{"sensorReport": [WARM], "sensorMetadata": {"time": "2026-02-30T10:00:00Z"}}]},
    ],
)
def test_a_time_that_does_not_exist_refuses_only_its_event(partners: Partners, fields: dict[str, Any]) -> None:
    async def story() -> list[str]:
        results = await partners.take("north", object_event(**fields), made(range(1)))
        return [each.get("code", each["status"]) for each in results]

    assert partners.run(story) == ["epcis.invalid", "captured"]


@pytest.mark.parametrize("amount", ["INF", "1e999", "NaN"])
def test_a_quantity_that_is_no_number_refuses_only_its_event(partners: Partners, amount: str) -> None:
    event = f"""<ObjectEvent>
        <eventTime>2026-01-15T09:00:00Z</eventTime><eventTimeZoneOffset>+01:00</eventTimeZoneOffset><epcList/>
        <action>OBSERVE</action><extension><quantityList><quantityElement>
        <epcClass>urn:epc:class:lgtin:0614141.012345.A</epcClass><quantity>{amount}</quantity>
        </quantityElement></quantityList></extension></ObjectEvent>"""

    async def story() -> str:
        (told,) = await partners.captures["north"].capture_document(
            read_document(xml_document(event, version="1.2")), {}
        )
        return str(told["code"])

    assert partners.run(story) == "epcis.invalid"


@pytest.mark.parametrize(
    "fields",
    [
        {"readPoint": {"id": MISPRINTED}, "bizStep": "receiving"},
        {"destinationList": [{"type": "owning_party", "destination": MISPRINTED}], "bizStep": "receiving"},
        {"sourceList": [{"type": "owning_party", "source": MISPRINTED}], "eventTime": "2026-12-18T10:00:00Z"},
    ],
)
def test_a_misprinted_place_or_party_refuses_only_its_event(partners: Partners, fields: dict[str, Any]) -> None:
    pack = units(range(1))

    async def story() -> list[str]:
        await partners.captured("north", made(range(1)), object_event(epcList=pack, destinationList=SOUTH))
        arrived = object_event(epcList=pack, bizStep="receiving", disposition="in_progress")
        results = await partners.take("south", object_event(epcList=pack, **fields), arrived)
        return [each.get("code", each["status"]) for each in results]

    assert partners.run(story) == ["gs1.malformed", "captured"]


def test_an_event_that_was_wrong_is_marked_and_stays(partners: Partners) -> None:
    wrong = {"errorDeclaration": {"declarationTime": "2026-12-18T00:00:00Z", "reason": "did_not_occur"}}

    async def story() -> None:
        seen = object_event(epcList=["urn:epc:id:grai:0614141.12345.1"], bizStep="storing", disposition=None)
        await partners.captured("north", seen)
        await partners.captured("north", seen | wrong)
        await partners.captured("north", made(range(1)))
        (marked,) = await partners.captured("north", made(range(1)) | wrong)
        assert marked["detail"], "what the event did on the ledger stays, and its sender has to know"

    partners.run(story)

    store = partners.captures["north"].store
    assert len(store.select("1", [], "number", 10)) == 4
    assert len(found(partners, ("EXISTS_errorDeclaration", "true"))) == 2


def found(partners: Partners, *parameters: tuple[str, str]) -> list[str]:
    query = parse_event_query(parameters)
    events = partners.captures["north"].store.select(query.condition, query.values, query.order, query.per_page)
    return [event.content["bizStep"] for event in events]


def test_events_are_found_by_what_they_name_however_that_is_written(partners: Partners) -> None:
    async def story() -> None:
        times = {"eventTime": "2026-12-17T12:00:00Z", "readPoint": {"id": "urn:epc:id:sgln:0614141.00001.0"}}
        await partners.captured("north", made(range(3)), packed(CASE, units(range(2)), **times))

    partners.run(story)

    assert found(partners) == ["packing", "commissioning"]
    for name, value, steps in (
        ("eventType", "ObjectEvent", ["commissioning"]),
        ("EQ_bizStep", "packing|shipping", ["packing"]),
        ("EQ_disposition", "https://ref.gs1.org/cbv/Disp-active", ["commissioning"]),
        ("MATCH_epc", "https://id.gs1.org/01/00614141123452/21/0002", ["commissioning"]),
        ("MATCH_epc", "urn:epc:idpat:sgtin:0614141.012345.*", ["packing", "commissioning"]),
        ("MATCH_anyEPC", CASE, ["packing"]),
        ("MATCH_epc", CASE, []),
        ("MATCH_parentID", "https://example.com/00/106141412345678908", ["packing"]),
        ("GE_eventTime", "2026-12-17T13:00:00+01:00", ["packing"]),
        ("LT_eventTime", "2026-12-17T12:00:00Z", ["commissioning"]),
        ("EQ_readPoint", "https://id.gs1.org/414/0614141000012", ["packing"]),
        ("orderDirection", "ASC", ["commissioning", "packing"]),
    ):
        assert found(partners, (name, value)) == steps, (name, value)


@pytest.mark.public_samples
@pytest.mark.skipif(not GS1_DOCUMENTS.is_dir(), reason="GS1's example documents are not beside this repository")
@pytest.mark.parametrize("member", ["north", "south"])
def test_gs1s_documents_are_captured_completely(partners: Partners, member: str) -> None:
    async def story() -> dict[str, str]:
        refused = {}
        paths = sorted([*GS1_DOCUMENTS.rglob("*.jsonld"), *GS1_DOCUMENTS.rglob("*.xml")])
        assert len(paths) == 61
        for path in paths:
            for result in await partners.captures[member].capture_document(read_document(path.read_bytes()), {}):
                if result["status"] == "refused":
                    refused[path.stem] = result["code"]
        return refused

    assert partners.run(story) == {}
