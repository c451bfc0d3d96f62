"""Documents in XML, and JSON as older programs write it, say the same as EPCIS 2.0 in JSON."""

import codecs
import json
from typing import Any

import pytest

from node.hospital.supply_chain.epcis.document import XML_DEPTH_MAX, EpcisError, read_document, read_event
from node.hospital.supply_chain.epcis.model import event_hash_id
from tests.support.partner_documents import GS1_DOCUMENTS, document, object_event, xml_document

PACK = "urn:epc:id:sgtin:9506000.013435.1"
SHIPPED = f"""<ObjectEvent><eventTime>2026-12-17T10:00:00.000+01:00</eventTime>
    <eventTimeZoneOffset>+01:00</eventTimeZoneOffset><epcList><epc>{PACK}</epc></epcList><action>OBSERVE</action>
    <bizStep>urn:epcglobal:cbv:bizstep:shipping</bizStep><disposition>urn:epcglobal:cbv:disp:in_transit</disposition>
    %s</ObjectEvent>"""
AS_IN_JSON = ("xml/2.0/Example_9.6.1-ObjectEvent-2020_06_18a.xml", "xml/1.2/ObjectEvent.xml")
FIRST_EVENT = "df6523665bc5e5803d6c7b84f5a04e103694d8220f2abc4f2c74310e89f31bc6"
"""What epcis-event-hash-generator 1.9.3 answers for the first event of both."""


def ids(data: bytes) -> list[str]:
    content = read_document(data)
    for event in content.events:
        read_event(event, content.prefixes_of(event))
    return [event_hash_id(event, content.prefixes_of(event)) for event in content.events]


def only_event(data: bytes) -> dict[str, Any]:
    (event,) = read_document(data).events
    return event


@pytest.mark.public_samples
@pytest.mark.skipif(not GS1_DOCUMENTS.is_dir(), reason="GS1's example documents are not beside this repository")
def test_each_of_gs1s_xml_documents_holds_the_rules() -> None:
    counts = {path.name: len(ids(path.read_bytes())) for path in sorted(GS1_DOCUMENTS.rglob("*.xml"))}

    assert len(counts) == 14
    assert [name for name, count in counts.items() if not count] == ["masterdata_all_possible_fields.xml"]
    for name in AS_IN_JSON:
        assert FIRST_EVENT in ids((GS1_DOCUMENTS / name).read_bytes())[0]


@pytest.mark.public_samples
@pytest.mark.skipif(not GS1_DOCUMENTS.is_dir(), reason="GS1's example documents are not beside this repository")
def test_xml_with_all_fields_becomes_the_json_that_gs1_writes_for_it() -> None:
    kinds = ("aggregation", "association", "object", "transaction", "transformation")
    for kind in kinds:
        name = f"{kind}_event_all_possible_fields"
        ours = only_event((GS1_DOCUMENTS / f"xml/2.0/{name}.xml").read_bytes())
        theirs = only_event((GS1_DOCUMENTS / f"WithFullCombinationOfFields/{name}.jsonld").read_bytes())
        for field in ("sourceList", "destinationList", "bizTransactionList", "readPoint", "bizLocation", "bizStep"):
            assert ours[field] == theirs[field], (kind, field)
        (our_element,) = ours["sensorElementList"]
        (their_element,) = theirs["sensorElementList"]
        (our_report,) = our_element["sensorReport"]
        (their_report,) = their_element["sensorReport"]
        assert our_report.keys() == their_report.keys()
        for field in ("type", "value", "maxValue", "percRank", "booleanValue", "hexBinaryValue", "uom"):
            assert our_report[field] == their_report[field], (kind, field)


@pytest.mark.parametrize("version", ["1.0", "1.1", "1.2", "2.0"])
def test_an_event_has_one_name_in_xml_and_in_json(version: str) -> None:
    fields = {"ilmd": {"cbvmda:lotNumber": "A"}, "action": "ADD", "example:place": {"example:row": ["1", "2"]}}
    extra = """<extension><ilmd><m:lotNumber xmlns:m="urn:epcglobal:cbv:mda">A</m:lotNumber></ilmd></extension>
        <x:place xmlns:x="https://ns.example.com/epcis/"><x:row>1</x:row><x:row> 2 </x:row></x:place>"""

    in_xml = xml_document((SHIPPED % extra).replace("OBSERVE", "ADD"), version=version)

    assert ids(in_xml) == ids(document(object_event(**fields)))


def test_events_keep_their_order_and_an_old_quantity_event_becomes_an_object_event() -> None:
    quantity = """<QuantityEvent><eventTime>2026-12-17T10:00:00Z</eventTime><eventTimeZoneOffset>+00:00
        </eventTimeZoneOffset><epcClass>urn:epc:idpat:sgtin:9506000.013435.*</epcClass><quantity>7</quantity>
        </QuantityEvent>"""
    packed = f"""<AggregationEvent><eventTime>2026-12-17T10:00:00Z</eventTime><eventTimeZoneOffset>+00:00
        </eventTimeZoneOffset><parentID>urn:epc:id:sscc:9506000.1234567890</parentID>
        <childEPCs><epc>{PACK}</epc></childEPCs><action>ADD</action></AggregationEvent>"""

    data = xml_document(packed + quantity + SHIPPED % "" + packed.replace("ADD", "DELETE"), version="1.1")
    events = read_document(data).events

    assert len(ids(data)) == 4
    assert [each["type"] for each in events] == ["AggregationEvent", "ObjectEvent", "ObjectEvent", "AggregationEvent"]
    assert events[1]["quantityList"] == [{"epcClass": "urn:epc:idpat:sgtin:9506000.013435.*", "quantity": 7}]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-32", "iso-8859-1", "cp1252"])
def test_the_encoding_of_a_file_does_not_matter(encoding: str) -> None:
    text = xml_document(SHIPPED % '<x:place xmlns:x="urn:x:">Köln</x:place>').decode()
    declared = encoding if encoding in ("iso-8859-1", "cp1252") else "utf-8"

    saved = text.replace('encoding="UTF-8"', f'encoding="{declared}"').encode(encoding)

    assert only_event(saved)["x:place"] == "Köln"
    if encoding.startswith("utf"):
        in_json = json.dumps(json.loads(document(object_event(**{"example:place": "Köln"}))), ensure_ascii=False)
        assert only_event(in_json.encode(encoding))["example:place"] == "Köln"


def test_what_is_saved_as_utf8_and_says_utf16_is_read() -> None:
    data = xml_document(SHIPPED % "").replace(b"UTF-8", b"utf-16")

    assert only_event(codecs.BOM_UTF8 + data) == only_event(b"\n " + data) == only_event(xml_document(SHIPPED % ""))


def test_an_answer_to_a_query_can_be_captured() -> None:
    events = [object_event()]
    answer = document(type="EPCISQueryDocument", epcisBody={"queryResults": {"resultsBody": {"eventList": events}}})
    in_xml = f"""<q:EPCISQueryDocument xmlns:q="urn:epcglobal:epcis-query:xsd:1" schemaVersion="1.2"
        creationDate="2026-12-17T11:00:00Z"><EPCISBody><q:QueryResults><queryName>SimpleEventQuery</queryName>
        <resultsBody><EventList>{SHIPPED % ""}</EventList></resultsBody></q:QueryResults></EPCISBody>
        </q:EPCISQueryDocument>""".encode()

    assert ids(answer) == ids(in_xml) == ids(document(*events))


def test_names_and_words_of_drafts_mean_what_they_mean_today() -> None:
    old = object_event(
        type=None,
        isA="ObjectEvent",
        eventTime="2026-12-17 10:00:00.000+0100",
        bizStep="urn:epcglobal:cbv:bizstep:shipping",
        disposition="https://ns.gs1.org/cbv/Disp-in_transit",
    )

    assert only_event(document(old, creationDate="2026-12-17 11:00:00+0000")) == object_event()
    assert ids(document(old)) == ids(document(object_event()))


ENTITIES = "".join(f'<!ENTITY e{number} "{f"&e{number - 1};" * 10}">' for number in range(1, 10))


@pytest.mark.parametrize(
    "doctype",
    [
        f'<!DOCTYPE x [<!ENTITY e0 "ha">{ENTITIES}]>',
        '<!DOCTYPE x [<!ENTITY e9 SYSTEM "file:///etc/hostname">]>',
        '<!DOCTYPE x [<!ENTITY % more SYSTEM "file:///etc/hostname"> %more;]>',
        '<!DOCTYPE x SYSTEM "file:///etc/hostname">',
    ],
    ids=["growing", "external", "parameter", "external document type"],
)
def test_entities_are_neither_expanded_nor_fetched(doctype: str) -> None:
    data = xml_document(SHIPPED % '<x:place xmlns:x="urn:x:">&e9;</x:place>', doctype=doctype)

    with pytest.raises(EpcisError, match=r"declares entities|another file"):
        read_document(data)


@pytest.mark.parametrize(
    ("data", "what"),
    [
        (b"<a>", "line 1"),
        (b"<html><body/></html>", "EPCISBody"),
        (b"<extension/>", "EPCISBody"),
        (xml_document("").replace(b"EPCISDocument", b"EPCISMasterDataDocument"), "must not contain events"),
        (xml_document("", version="3.0"), "schemaVersion"),
        (xml_document("").replace(b"creationDate", b"date"), "creationDate"),
        (xml_document(SHIPPED % "").replace(b"<epc>", b"<egg>").replace(b"</epc>", b"</egg>"), "epcList"),
        (xml_document("<a>" * XML_DEPTH_MAX + "</a>" * XML_DEPTH_MAX), "nested 64 deep"),
        (xml_document("K\xf6ln").decode().encode("latin-1"), "UTF-8"),
        (xml_document("").replace(b"UTF-8", b"punycode"), "punycode"),
        (b"gtin;serial\n1;2\n", "neither"),
    ],
)
def test_what_is_no_document_is_refused_with_the_reason(data: bytes, what: str) -> None:
    with pytest.raises(EpcisError, match=what):
        read_document(data)


@pytest.mark.parametrize(
    ("extra", "field"),
    [
        ("<bizstep>x</bizstep>", "bizstep"),
        ("<recordTime>yesterday</recordTime>", "recordTime"),
        ("<bizLocation><id>Köln</id></bizLocation>", "bizLocation"),
        ("<action>ADD</action>", "action"),
    ],
)
def test_a_wrong_field_is_refused_by_its_name(extra: str, field: str) -> None:
    with pytest.raises(EpcisError, match=field):
        ids(xml_document(SHIPPED % extra))


def test_a_document_or_the_answer_to_a_query_may_come_in_a_soap_message() -> None:
    answer = f"""<q:QueryResults xmlns:q="urn:epcglobal:epcis-query:xsd:1"><resultsBody><EventList>{SHIPPED % ""}
        </EventList></resultsBody></q:QueryResults>"""
    alone = xml_document(SHIPPED % "", version="1.2")

    for held in (answer, alone.decode().partition("?>")[2]):
        soap = f"""<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Header/>
            <s:Body>{held}</s:Body></s:Envelope>"""
        assert ids(soap.encode()) == ids(alone)
