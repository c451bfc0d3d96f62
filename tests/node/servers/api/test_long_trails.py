"""A trail of ten thousand lines is shown whole, and no page of it takes as long as all of it would."""

import time
from pathlib import Path

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service

LINES = 10_000
PIA = Actor("pia")
BEN = Actor("ben")


@pytest.mark.long
async def test_ten_thousand_lines_come_in_pages_that_take_no_time(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    # Processor time, so that what others do beside it does not count.
    began_s = time.process_time()
    chain.register(PIA)
    chain.enrol(BEN)
    added = RegisterRecord(PIA.key, "laboratory", (), 2020, b"c" * 32, b"pointer")
    record = derived_id(chain.do("record.register", added, [service("north")], "north").id)
    chain.grant(PIA, provision(purposes=("TREAT",)))
    asked = RequestAccess(record, "TREAT")
    # More of one pair's requests no block holds.
    for _ in range(LINES // 25):
        chain.order(*(chain.sign("access.request", asked, [BEN], "south") for _ in range(25)))
    made_s = time.process_time() - began_s
    path = f"/v1/audit/patients/{encode_did(PIA.key)}"
    seen = set()
    slowest_s = 0.0

    async with operating(services_of(north, chain), tmp_path / "node.sock") as client:
        after: int | None = 0
        while after is not None:
            began_s = time.process_time()
            page = (await client.get(path, params={"after": after})).json()
            slowest_s = max(slowest_s, time.process_time() - began_s)
            seen |= {line["transaction"] for line in page["entries"]}
            after = page["next"]

    assert len(seen) == LINES + 3
    # Each page holds a tenth of the lines. One that reads them all takes more than half of this time.
    assert slowest_s <= made_s / 3
