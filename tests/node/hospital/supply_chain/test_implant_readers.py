"""Whether a patient's denials hide her implants from a hospital's own staff."""

from msgspec.structs import replace

from node.hospital.supply_chain.implant_readers import hides_devices
from node.ledger.contracts.entries import PEOPLE
from tests.support.given_state import (
    BEN,
    NOW_S,
    PIA,
    RECORD,
    THEN_MS,
    TREATMENTS_PERMIT,
    deny,
    exclusion,
    for_south,
    given,
    grant,
    record,
)
from tests.support.tables import table

DEVICES = deny(categories=("device",))
THE_RECORD = deny(records=(RECORD,))


def in_chart(state):
    return PEOPLE.put(replace(PEOPLE.get(state, PIA), newest_record=RECORD), PIA)


@table(
    "facts, is_hidden",
    {
        "no rule": ([], False),
        "an exclusion of devices": ([exclusion(DEVICES)], True),
        "of another category": ([exclusion(deny(categories=("note",)))], False),
        "of devices, for another hospital": ([exclusion(deny(categories=("device",), members=("east",)))], False),
        "of a record of a device": ([record(category="device"), in_chart, exclusion(THE_RECORD)], True),
        "of another record": ([in_chart, exclusion(THE_RECORD)], False),
        "an exception in a revoked grant": ([TREATMENTS_PERMIT, grant(for_south(DEVICES), ended_ms=THEN_MS)], True),
    },
)
def test_which_denials_hide_the_list_of_implants(facts, is_hidden):
    assert hides_devices(given(*facts), PIA, BEN, NOW_S) == is_hidden
