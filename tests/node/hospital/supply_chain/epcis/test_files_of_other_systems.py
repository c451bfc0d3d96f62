"""Files as serialization systems write them are captured, and an event counts once however it is written."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from caretrace.protocol.product import lot_id
from caretrace.protocol.product_state import LOTS
from node.hospital.supply_chain.epcis.document import EpcisError, read_document, read_event
from node.hospital.supply_chain.epcis.model import event_hash_id, normalised_event_hash_id
from node.hospital.supply_chain.epcis.store import EventStore, NewEvent
from storage.sqlite import FileDamagedError
from tests.support.epcis_captures import CASE, ITEM, Partners, made, packed, units
from tests.support.json_views import as_json
from tests.support.partner_documents import CONTEXT, document, object_event, xml_document
from tests.support.product_ledger import GTIN

US = 'xmlns:us="http://epcis.gs1us.org/hc/ns"'
MDA = 'xmlns:m="urn:epcglobal:cbv:mda"'
OPTEL = 'xmlns:o="optelvision.extension.epcis"'
PACK = "urn:epc:id:sgtin:9506000.013435.1"
SHORT = {"bizStep": "cbv:BizStep-shipping", "disposition": "cbv:Disp-in_transit"}
LOT_FIELDS = [
    f"<us:lotNumber {US}>LOT</us:lotNumber><us:itemExpirationDate {US}>2029-05-31</us:itemExpirationDate>",
    f"""<extension><ilmd {US}><us:lotNumber>LOT</us:lotNumber><us:itemExpirationDate>2029-05-31
        </us:itemExpirationDate></ilmd></extension>""",
    """<SAPExtension><ObjAttributes><LOTNO>LOT</LOTNO><DATEX>2029-05-31</DATEX></ObjAttributes><ObjAttGroupList/>
        </SAPExtension>""",
    "<SAPExtension><objAttributes><LOTNO>LOT</LOTNO><DATEX>2029-05-31</DATEX></objAttributes></SAPExtension>",
    f"""<o:extension {OPTEL} name="BATCH">LOT</o:extension><o:extension {OPTEL} name="EXPIRY">20290531</o:extension>
        <o:extension {OPTEL} name="EMPTY"/>""",
    f"""<extension><ilmd {MDA}><m:lotNumber>LOT</m:lotNumber><m:itemExpirationDate>2029-05-31+02:00
        </m:itemExpirationDate></ilmd></extension><us:lotNumber {US}>OTHER</us:lotNumber>""",
]


@pytest.fixture
def partners(tmp_path: Path) -> Iterator[Partners]:
    partners = Partners(tmp_path)
    yield partners
    partners.close()


def in_xml(extra: str = "", *, pack: str = PACK, action: str = "OBSERVE", step: str = "shipping") -> str:
    disposition = "in_transit" if step == "shipping" else "active"
    return f"""<ObjectEvent><eventTime>2026-12-17T10:00:00+01:00</eventTime>
        <eventTimeZoneOffset>+01:00</eventTimeZoneOffset><epcList><epc>{pack}</epc></epcList><action>{action}</action>
        <bizStep>urn:epcglobal:cbv:bizstep:{step}</bizStep>
        <disposition>urn:epcglobal:cbv:disp:{disposition}</disposition>{extra}</ObjectEvent>"""


def new_event(data: bytes) -> NewEvent:
    read = read_document(data)
    (content,) = read.events
    return NewEvent(
        event_hash_id(content, read.prefixes), read_event(content, read.prefixes), content, read.context, (), ()
    )


def plain(data: bytes) -> str:
    new = new_event(data)
    return normalised_event_hash_id(new.content, read_document(data).prefixes, new.id)


def test_lot_and_expiry_are_found_where_older_systems_write_them(partners: Partners) -> None:
    events = [
        in_xml(fields.replace(">LOT<", f">L{number}<"), pack=f"{ITEM}.{number}", action="ADD", step="commissioning")
        for number, fields in enumerate(LOT_FIELDS)
    ]
    file = read_document(xml_document("".join(events), version="1.1").replace(b"11:00:00Z", b"11:00:00.416129"))

    async def story() -> None:
        for status in ("captured", "known"):
            results = await partners.captures["north"].capture_document(file, {})
            assert [(each["status"], each.get("detail")) for each in results] == [(status, None)] * len(events)

    partners.run(story)

    lots = [LOTS.get(partners.chain.kept.state, lot_id(GTIN, f"L{number}")) for number in range(len(events))]
    assert {lot and lot.expiry_s for lot in lots} == {datetime(2029, 5, 31, 23, 59, 59, tzinfo=UTC).timestamp()}


@pytest.mark.parametrize(
    "extra",
    [
        "<baseExtension><eventID>0b6f2c1e-0000-4000-8000-000000000001</eventID></baseExtension>",
        "<recordTime>2026-12-17T10:00:00</recordTime>",
        "<readPoint><id>N/A</id></readPoint><bizLocation><id>Line 4</id></bizLocation>",
        "<bizTransactionList><bizTransaction>PO-4711</bizTransaction></bizTransactionList>",
        '<sourceList><source type="urn:epcglobal:cbv:sdt:location">0614141.00001.0</source></sourceList>',
        """<errorDeclaration><declarationTime>2026-12-18T00:00:00</declarationTime><correctiveEventIDs>
            <correctiveEventID>17</correctiveEventID></correctiveEventIDs></errorDeclaration>""",
    ],
)
def test_what_gs1s_xml_schema_allows_is_accepted(extra: str) -> None:
    assert new_event(xml_document(in_xml(extra), version="1.2")).content.keys() > object_event().keys()


def test_the_location_shows_whose_event_it_is_if_the_read_point_is_only_a_name(partners: Partners) -> None:
    place = {"readPoint": {"id": "Line 4"}, "bizLocation": {"id": "urn:epc:id:sgln:4012345.00000.0"}}
    ended = object_event(epcList=units(range(1)), bizStep="decommissioning", disposition="inactive", **place)

    async def story() -> None:
        await partners.captured("north", made(range(2)))
        (result,) = await partners.take("north", ended)
        assert (result["transactions"], result["observed"]) == ([], ["partner"])

    partners.run(story)


def test_a_file_with_printed_barcodes_and_an_empty_lot_is_carried_out(partners: Partners) -> None:
    codes = [f"(01){GTIN}(21){number:04}" for number in range(2)]
    lot = made(range(0), quantityList=[{"epcClass": f"(01){GTIN}(10)A-17", "quantity": 0}])

    async def story() -> None:
        await partners.captured("north", lot, made(range(0), epcList=codes), packed("(00)106141412345678908", codes))
        again = await partners.take("north", made(range(2)), packed(CASE, units(range(2))))
        assert [each["status"] for each in again] == ["known", "known"]

    partners.run(story)

    assert as_json(partners.houses["north"].inventory.held())["containers"][0]["packs"] == 2


def test_the_fault_of_a_printed_barcode_is_named() -> None:
    with pytest.raises(EpcisError, match=r"parentID: \(00\)106141412345678909: .*check digit"):
        new_event(document(packed("(00)106141412345678909", [PACK])))


@pytest.mark.parametrize("parent", [CASE, "urn:epc:id:sgtin:0614141.512345.1"])
def test_packing_with_an_unknown_disposition_puts_nothing_into_quarantine(partners: Partners, parent: str) -> None:
    events = (made(range(2), disposition="unknown"), packed(parent, units(range(2)), disposition="unknown"))

    partners.run(lambda: partners.captured("north", *events))

    assert as_json(partners.houses["north"].quarantines.waiting()) == []


@pytest.mark.parametrize(
    ("root", "body"), [(b"EPCISDocument", b""), (b"EPCISMasterDataDocument", b"<VocabularyList/>")]
)
def test_a_file_without_events_is_valid(root: bytes, body: bytes) -> None:
    data = xml_document("", version="1.2").replace(b"EPCISDocument", root).replace(b"<EventList></EventList>", body)

    assert read_document(data).events == ()


def test_a_file_without_a_version_and_a_zone_is_read_if_its_place_has_utc() -> None:
    event = in_xml().replace("10:00:00+01:00", "10:00:00").replace("+01:00", "+00:00")
    data = xml_document(event, version="1.2").replace(b'schemaVersion="1.2"', b'schemaVersion="0"')

    assert new_event(data).event.event_time == "2026-12-17T10:00:00Z"


def test_the_time_of_an_event_still_needs_its_zone() -> None:
    with pytest.raises(EpcisError, match="eventTime"):
        new_event(xml_document(in_xml().replace("10:00:00+01:00", "10:00:00")))


@pytest.mark.parametrize(
    ("fields", "declared", "extra"),
    [
        (SHORT, {}, ""),
        ({"cbvmda:lotNumber": "A"}, {"cbvmda": "urn:epcglobal:cbv:mda:"}, f"<m:lotNumber {MDA}>A</m:lotNumber>"),
        ({"mda:lotNumber": "A"}, {"mda": "urn:epcglobal:cbv:mda:"}, f"<m:lotNumber {MDA}>A</m:lotNumber>"),
        ({"urn:epcglobal:cbv:mda:lotNumber": "A"}, {}, f"<m:lotNumber {MDA}>A</m:lotNumber>"),
        ({"urn:caretrace:ward": "4"}, {}, '<c:ward xmlns:c="urn:caretrace:">4</c:ward>'),
        ({"us:direct": True}, {"us": "http://epcis.gs1us.org/hc/ns"}, f"<us:direct {US}>true</us:direct>"),
    ],
)
def test_json_and_xml_have_one_plain_id(fields: dict[str, Any], declared: dict[str, str], extra: str) -> None:
    in_json = document(object_event(**fields), **{"@context": [CONTEXT[0], declared]})

    assert plain(in_json) == plain(xml_document(in_xml(extra))) != plain(xml_document(in_xml(extra, action="DELETE")))


def test_an_event_counts_once_in_any_spelling_and_can_be_declared_wrong_in_another(partners: Partners) -> None:
    wrong = {"errorDeclaration": {"declarationTime": "2026-12-18T00:00:00Z"}}

    async def story() -> None:
        results = await partners.take("west", object_event(**SHORT), object_event())
        results += await partners.captures["west"].capture_document(read_document(xml_document(in_xml())), {})
        results += await partners.take("west", object_event(**wrong))
        assert [each["status"] for each in results] == ["captured", "known", "known", "captured"]
        assert {each["hash"] for each in results} == {new_event(document(object_event(**SHORT))).id}

    partners.run(story)

    assert [each.is_wrong for each in partners.captures["west"].store.select("1", [], "number", 9)] == [False, True]


def test_a_successor_knows_which_inputs_of_a_transformation_its_predecessor_has_refused(tmp_path: Path) -> None:
    with closing(EventStore(tmp_path / "old.db")) as store:
        store.record_unusable("urn:example:relabelling", "an event", "product.recalled")

    with closing(EventStore(tmp_path / "successor.db")) as successor:
        successor.adopt(tmp_path / "old.db")

        assert successor.unusable("urn:example:relabelling") == {"an event": "product.recalled"}


def test_events_that_an_earlier_release_stored_are_found_in_another_spelling(tmp_path: Path) -> None:
    short = new_event(document(object_event(**SHORT)))
    long_id = new_event(xml_document(in_xml())).id
    with closing(EventStore(tmp_path / "old.db")) as store:
        store.add([short], 0)
    with closing(sqlite3.connect(tmp_path / "old.db")) as file:
        file.executescript("DROP TABLE plain_ids; DROP TABLE plain_ids_until")

    with closing(EventStore(tmp_path / "successor.db")) as successor:
        successor.adopt(tmp_path / "old.db")
        assert successor.stored_ids([long_id]) == {long_id: short.id}
    with closing(EventStore(tmp_path / "old.db")) as store:
        assert store.stored_ids([long_id, short.id, "other"]) == {long_id: short.id, short.id: short.id}
        assert store.find(long_id) == store.find(short.id) is not None


def test_a_damaged_event_of_an_earlier_release_is_reported_as_a_damaged_file(tmp_path: Path) -> None:
    with closing(EventStore(tmp_path / "old.db")) as store:
        store.add([new_event(document(object_event()))], 0)
    with closing(sqlite3.connect(tmp_path / "old.db")) as file:
        file.executescript("DROP TABLE plain_ids_until; UPDATE events SET content = x'00'")

    with pytest.raises(FileDamagedError):
        EventStore(tmp_path / "old.db")
