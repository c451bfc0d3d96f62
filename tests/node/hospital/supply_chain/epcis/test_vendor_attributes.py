"""An attribute that a vendor adds to EPCIS does not refuse a shipment."""

from node.hospital.supply_chain.epcis.document import read_document, read_event

SHIPMENT = b"""<e:EPCISDocument xmlns:e="urn:epcglobal:epcis:xsd:1" schemaVersion="1.2"
 creationDate="2026-03-01T10:00:00Z"><EPCISBody><EventList><ObjectEvent>
<eventTime>2026-03-01T10:00:00Z</eventTime><eventTimeZoneOffset>+00:00</eventTimeZoneOffset>
<epcList><epc>urn:epc:id:sscc:0614141.1234567890</epc></epcList><action>OBSERVE</action><bizTransactionList>
<bizTransaction type="urn:epcglobal:cbv:btt:po" date="2026-02-27">urn:example:7</bizTransaction>
</bizTransactionList></ObjectEvent></EventList></EPCISBody></e:EPCISDocument>"""


def test_the_date_of_a_transaction_is_left_out_and_named():
    document = read_document(SHIPMENT)

    assert read_event(document.events[0], document.prefixes).biz_transaction_list
    assert document.left_out == ("bizTransaction/@date",)
