import json
from typing import Any

import pytest

from node.hospital.supply_chain.epcis.document import EpcisError, read_document, read_event, read_single_event
from node.hospital.supply_chain.epcis.model import ObjectEvent
from tests.support.partner_documents import CONTEXT, GS1_DOCUMENTS, document, object_event

PACK = "urn:epc:id:sgtin:9506000.013435.1"
LOT = {"epcClass": "urn:epc:class:lgtin:9506000.013435.A", "quantity": 2}
SENSED = [{"sensorReport": [{"type": "Temperature", "value": 4.5, "uom": "CEL"}]}]
AGGREGATION = {"type": "AggregationEvent", "epcList": None}
TRANSFORMATION = {"type": "TransformationEvent", "epcList": None, "action": None}


def check(event: dict[str, Any]) -> Any:
    content = read_document(document(event))
    return read_event(content.events[0], content.prefixes)


@pytest.mark.public_samples
@pytest.mark.skipif(not GS1_DOCUMENTS.is_dir(), reason="GS1's example documents are not beside this repository")
def test_each_of_gs1s_documents_holds_the_rules() -> None:
    paths = sorted(GS1_DOCUMENTS.rglob("*.jsonld"))
    assert len(paths) == 47
    for path in paths:
        content = read_document(path.read_bytes())
        assert [read_event(event, content.prefixes) for event in content.events]


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"type": "EPCISMasterDataDocument"}, "type"),
        ({"schemaVersion": "1.2"}, "schemaVersion"),
        ({"schemaVersion": 2.0}, "schemaVersion"),
        ({"creationDate": "yesterday"}, "creationDate"),
        ({"creationDate": None}, "creationDate"),
        ({"@context": None}, "@context"),
        ({"@context": {"example": "https://ns.example.com/epcis/"}}, "@context"),
        ({"epcisBody": {}}, "eventList"),
        ({"author": "me"}, "author"),
    ],
)
def test_a_document_that_breaks_its_form_is_refused_whole(fields: dict[str, Any], field: str) -> None:
    with pytest.raises(EpcisError, match=field):
        read_document(document(object_event(), **fields))


def test_events_may_stand_alone_in_the_words_of_common_programs() -> None:
    written = {"bizStep": "Shipping", "eventTimeZoneOffset": "Z", "readPoint": None}
    event = {"@context": CONTEXT} | object_event() | written

    for content, count in ((event, 1), ([event, event], 2)):
        read = read_document(json.dumps(content).encode())
        found = [read_event(each, read.prefixes) for each in read.events]
        assert [(each.biz_step, each.event_time_zone_offset) for each in found] == [("shipping", "+00:00")] * count


def test_the_letter_case_of_gs1s_words_does_not_matter() -> None:
    sensed = [{"sensorReport": [{"type": "temperature", "exception": "Alarm_Condition", "value": 4.5}]}]
    event = check(object_event(bizStep="urn:epcglobal:cbv:bizstep:Shipping", sensorElementList=sensed))
    (report,) = event.sensor_element_list[0].sensor_report

    assert (event.biz_step, report.type, report.exception) == ("shipping", "Temperature", "ALARM_CONDITION")


@pytest.mark.parametrize("data", [b"", b"[]", b"{", b"\xff", b'{"a":' * 100_000])
def test_what_is_no_document_is_refused(data: bytes) -> None:
    with pytest.raises(EpcisError):
        read_document(data)


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"eventTime": None}, "eventTime"),
        ({"eventTime": "2026-12-17 10:00"}, "eventTime"),
        ({"eventTime": "2026-02-30T10:00:00Z"}, "eventTime"),
        ({"eventTimeZoneOffset": "+14:30"}, "eventTimeZoneOffset"),
        ({"action": "CREATE"}, "action"),
        ({"type": "ThingEvent"}, "type"),
        ({"bizStep": "shiping"}, "bizStep"),
        ({"bizStep": "https://ref.gs1.org/cbv/BizStep-shiping"}, "bizStep"),
        ({"bizStep": "urn:epcglobal:cbv:bizstep:shiping"}, "bizStep"),
        ({"disposition": "gone"}, "disposition"),
        ({"persistentDisposition": {"set": ["active"], "unset": ["active"]}}, "persistentDisposition"),
        ({"persistentDisposition": {}}, "persistentDisposition"),
        ({"epcList": None}, "epcList"),
        ({"epcList": [PACK, PACK]}, "epcList"),
        ({"epcList": ["pack 1"]}, "epcList"),
        ({"epcList": ["urn:epc:id:sgtin:9506000.13435.1"]}, "epcList"),
        ({"epcList": ["https://id.gs1.org/01/09506000134353/21/1"]}, "epcList"),
        ({"epcList": ["urn:epc:class:lgtin:9506000.013435.A"]}, "epcList"),
        ({"quantityList": [{"epcClass": PACK}]}, "quantityList"),
        ({"quantityList": [LOT | {"quantity": 0}]}, "quantityList"),
        ({"quantityList": [LOT | {"quantity": 1.5}]}, "quantityList"),
        ({"quantityList": [LOT | {"quantity": "2"}]}, "quantityList"),
        ({"quantityList": [LOT | {"uom": "kgm"}]}, "quantityList"),
        ({"quantityList": [LOT | {"example:colour": "red"}]}, "quantityList"),
        ({"ilmd": {"example:batch": "A"}}, "ilmd"),
        ({"action": "ADD", "ilmd": {"batch": "A"}}, "ilmd"),
        ({"action": "ADD", "ilmd": {"other:batch": "A"}}, "other:batch"),
        ({"myField": 1}, "myField"),
        ({"other:myField": 1}, "other:myField"),
        ({"readPoint": {"id": None}}, "null"),
        ({"bizTransactionList": [{"type": "order", "bizTransaction": "urn:a:b"}]}, "bizTransactionList"),
        ({"sourceList": [{"source": "urn:a:b"}]}, "sourceList"),
        ({"sensorElementList": [{"sensorReport": []}]}, "sensorElementList"),
        ({"sensorElementList": [{"sensorReport": [{"type": "Warmth"}]}]}, "sensorElementList"),
        ({"errorDeclaration": {"reason": "incorrect_data"}}, "errorDeclaration"),
        (AGGREGATION | {"childEPCs": [PACK]} | {"action": "ADD"}, "parentID"),
        (AGGREGATION | {"parentID": "urn:epc:id:sscc:9506000.1234567890"}, "childEPCs"),
        (AGGREGATION | {"parentID": PACK, "childEPCs": [PACK]}, "childEPCs"),
        (TRANSFORMATION | {"inputEPCList": [PACK]}, "inputEPCList"),
        ({"type": "TransactionEvent"}, "bizTransactionList"),
    ],
)
def test_an_event_that_breaks_a_rule_is_refused_by_the_name_of_the_field(fields: dict[str, Any], field: str) -> None:
    with pytest.raises(EpcisError) as refused:
        check(object_event(**fields))

    assert field in str(refused.value)


@pytest.mark.parametrize(
    "fields",
    [
        {"example:myField": {"example:deep": [1, None, "x"]}},
        {"bizStep": "https://hospital.example/steps/rounds"},
        {"disposition": "cbv:Disp-in_transit"},
        {"epcList": None, "quantityList": [LOT | {"quantity": 1.5, "uom": "KGM"}]},
        {"epcList": None, "sensorElementList": SENSED, "readPoint": {"id": "geo:42.7,23.3"}},
        {"epcList": ["https://id.gs1.org/01/09506000134352/21/1", "urn:uuid:00000000-0000-0000-0000-000000000000"]},
        {"action": "ADD", "ilmd": {"cbvmda:lotNumber": "A", "example:batch": "B"}},
        {"certificationInfo": "https://example.com/certificate"},
        {"certificationInfo": ["https://example.com/certificate"]},
        AGGREGATION | {"action": "DELETE", "parentID": "urn:epc:id:sscc:9506000.1234567890"},
        TRANSFORMATION | {"inputEPCList": [PACK], "transformationID": "urn:epc:id:gdti:9506000.00001.7"},
        TRANSFORMATION | {"inputEPCList": [PACK], "transformationID": "391"},
    ],
)
def test_what_the_standard_allows_is_taken(fields: dict[str, Any]) -> None:
    check(object_event(**fields))


def test_an_event_that_stands_alone_brings_its_own_context() -> None:
    alone = read_single_event(json.dumps({"@context": CONTEXT} | object_event()).encode())

    event = read_event(alone.events[0], alone.prefixes)

    assert isinstance(event, ObjectEvent)
    assert event.epc_list == (PACK,)
    with pytest.raises(EpcisError, match="@context"):
        read_single_event(json.dumps(object_event()).encode())


@pytest.mark.parametrize("levels", [700, 20_000])
def test_an_event_that_is_too_deep_to_hash_or_to_read_again_is_refused(levels):
    event = json.dumps({"@context": CONTEXT} | object_event() | {"ex:deep": "HERE"})

    with pytest.raises(EpcisError, match="nested too deep"):
        read_single_event(event.replace('"HERE"', "[" * levels + "]" * levels).encode())
