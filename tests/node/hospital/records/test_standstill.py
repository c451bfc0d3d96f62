"""While the ledger's time stands still, a holder ends permits and consents by the time that has passed."""

import pytest

from caretrace.protocol.consent import Period
from node.hospital.people.reader_rights import ReaderRights
from tests.support.hospitals import BEN, PIA, Hospitals, refusal_of

MINUTE_MS = 60_000
HOUR_S = 3600


@pytest.fixture
def wait(hospitals: Hospitals):
    """The ledger is two days ahead of the clocks of north and south. Return a function that lets minutes pass."""
    real_ms = hospitals.chain.time_ms
    hospitals.chain.time_ms += 48 * HOUR_S * 1000
    clocks = [node.context.clock for node in (hospitals.north, hospitals.south)]
    for clock in clocks:
        clock.machine_ms = lambda: real_ms

    def wait(minutes: int) -> None:
        for clock in clocks:
            clock.count(0)
            clock.count(minutes * MINUTE_MS)

    return wait


async def test_a_permit_ends_after_its_ten_minutes_and_a_new_one_works(hospitals: Hospitals, wait) -> None:
    access = hospitals.permit()
    wait(9)
    assert await hospitals.south.record_fetcher.fetch_key(access)
    wait(2)

    assert await refusal_of(hospitals.south, access) == "access.permit_ended"
    assert await hospitals.south.record_fetcher.fetch_key(hospitals.chain.request(BEN, hospitals.record))


async def test_a_consent_of_one_hour_ends_after_one_hour_and_a_new_one_works(hospitals: Hospitals, wait) -> None:
    def grant() -> None:
        hospitals.grant(period=Period(None, hospitals.chain.time_s + HOUR_S))

    def request() -> bytes:
        return hospitals.chain.request(BEN, hospitals.record)

    def rights() -> ReaderRights:
        return hospitals.north.release_policies.rights_of(BEN.key, PIA.key)

    grant()
    wait(59)
    assert await hospitals.south.record_fetcher.fetch_key(request())
    assert rights().may_read
    wait(2)

    assert await refusal_of(hospitals.south, request()) == "consent.denied"
    assert not rights().may_read
    grant()
    assert await hospitals.south.record_fetcher.fetch_key(request())
