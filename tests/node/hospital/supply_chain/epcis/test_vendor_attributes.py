"""An attribute that a vendor adds to EPCIS does not refuse a shipment."""

from node.hospital.supply_chain.epcis.document import read_document, read_event
from tests.support.fixtures.vendor_attributes_fixtures import SHIPMENT


def test_the_date_of_a_transaction_is_left_out_and_named():
    document = read_document(SHIPMENT)

    assert read_event(document.events[0], document.prefixes).biz_transaction_list
    assert document.left_out == ("bizTransaction/@date",)
