"""While the ledger's time stands still, a holder ends permits and consents by the time that has passed."""

import pytest

from caretrace.protocol.consent import EndExclusion, Exclude, Period
from caretrace.protocol.people import Delegate
from node.hospital.people.reader_rights import ReaderRights
from node.ledger.contracts.entries import PEOPLE
from tests.support.hospitals import BEN, PIA, Hospitals, refusal_of
from tests.support.provisions import provision
from tests.support.small_ledger import Actor

EVA = Actor("eva")
MINUTE_MS = 60_000
HOUR_S = 3600
AHEAD_S = 48 * HOUR_S


@pytest.fixture
def wait(hospitals: Hospitals):
    """The ledger is two days ahead of the clocks of north and south. Return a function that lets minutes pass."""
    real_ms = hospitals.chain.time_ms
    hospitals.chain.time_ms += AHEAD_S * 1000
    clocks = [node.context.clock for node in (hospitals.north, hospitals.south)]
    for clock in clocks:
        clock.machine_ms = lambda: real_ms

    def wait(minutes: int) -> None:
        nonlocal real_ms
        real_ms += minutes * MINUTE_MS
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


async def test_a_consent_that_starts_in_an_hour_does_not_start_before(hospitals: Hospitals, wait) -> None:
    hospitals.grant(period=Period(hospitals.chain.time_s - AHEAD_S + HOUR_S, None))

    assert await refusal_of(hospitals.south, hospitals.chain.request(BEN, hospitals.record)) == "consent.denied"
    wait(61)
    assert await hospitals.south.record_fetcher.fetch_key(hospitals.chain.request(BEN, hospitals.record))


@pytest.fixture
def exclusion(hospitals: Hospitals) -> bytes:
    """Before the clocks jump, Pia excludes Ben for an hour."""
    period = Period(None, hospitals.chain.time_s + HOUR_S)
    denial = provision("deny", practitioners=(BEN.key,), period=period)
    assert hospitals.chain.do("consent.exclude", Exclude(denial, emergency=False), [PIA]).code == "ok"
    return PEOPLE.get(hospitals.chain.kept.state, PIA.key).newest_consent


@pytest.mark.parametrize("ends_it", [False, True])
async def test_an_exclusion_lasts_until_its_real_end_or_until_she_ends_it(hospitals, exclusion, wait, ends_it) -> None:
    wait(59)
    assert await refusal_of(hospitals.south, hospitals.permit()) == "consent.denied"

    if ends_it:
        assert hospitals.chain.do("consent.end_exclusion", EndExclusion(exclusion), [PIA]).code == "ok"
    else:
        wait(2)
    assert await hospitals.south.record_fetcher.fetch_key(hospitals.permit())


async def test_such_an_exclusion_also_binds_a_search_but_not_the_patient_or_others(hospitals, exclusion, wait) -> None:
    chain, north = hospitals.chain, hospitals.north
    chain.enrol(EVA)
    chain.grant(PIA, provision(members=("south",), purposes=("TREAT",)))
    policy = north.release_policies.for_request().of_record(hospitals.record, None)

    def searched_by(reader: Actor) -> str:
        rights = north.release_policies.rights_of(reader.key, PIA.key).on_ledger
        return policy.for_search(chain.kept.state, reader.key, rights, chain.time_s)

    assert (searched_by(BEN), searched_by(EVA)) == ("consent.denied", "")
    assert await hospitals.south.record_fetcher.fetch_key(chain.request(EVA, hospitals.record))
    assert await north.record_fetcher.fetch_key(chain.request(PIA, hospitals.record, "north"))


def ends_in_an_hour(real_s: int):
    return provision("deny", period=Period(None, real_s + HOUR_S))


def begins_in_an_hour(real_s: int):
    return provision(period=Period(real_s + HOUR_S, None))


@pytest.mark.parametrize("rule", ["a consent's denial ends", "its exception begins", "an exclusion's exception begins"])
async def test_a_nested_denial_holds_for_its_real_hour(hospitals: Hospitals, wait, rule: str) -> None:
    chain = hospitals.chain
    real_s = chain.time_s - AHEAD_S
    if rule == "a consent's denial ends":
        hospitals.grant(provisions=(ends_in_an_hour(real_s),))
    elif rule == "its exception begins":
        hospitals.grant(provisions=(provision("deny", provisions=(begins_in_an_hour(real_s),)),))
    else:
        hospitals.grant()
        denial = provision("deny", practitioners=(BEN.key,), provisions=(begins_in_an_hour(real_s),))
        assert chain.do("consent.exclude", Exclude(denial, emergency=False), [PIA]).code == "ok"
    wait(59)

    assert await refusal_of(hospitals.south, chain.request(BEN, hospitals.record)) == "consent.denied"
    wait(2)
    assert await hospitals.south.record_fetcher.fetch_key(chain.request(BEN, hospitals.record))


async def test_another_consent_permits_what_such_a_denial_excepts(hospitals: Hospitals, wait) -> None:
    hospitals.grant(provisions=(ends_in_an_hour(hospitals.chain.time_s - AHEAD_S),))
    hospitals.grant()

    assert await hospitals.south.record_fetcher.fetch_key(hospitals.chain.request(BEN, hospitals.record))


@pytest.mark.parametrize("is_by_wrong_clocks", [True, False])
async def test_a_delegate_reads_for_as_long_as_the_patient_has_meant(hospitals, wait, is_by_wrong_clocks) -> None:
    """By the wrong clocks, this end is an hour away. Once they are right, it is two days and an hour away."""
    chain, north = hospitals.chain, hospitals.north
    chain.register(EVA)
    if not is_by_wrong_clocks:
        wait(1)
    assert chain.do("identity.delegate", Delegate(EVA.key, ("read",), chain.time_s + HOUR_S), [PIA]).code == "ok"
    wait(59)
    assert await north.record_fetcher.fetch_key(chain.request(EVA, hospitals.record, "north"))
    wait(2)

    permit = chain.request(EVA, hospitals.record, "north")
    if is_by_wrong_clocks:
        assert await refusal_of(north, permit) == "consent.denied"
    else:
        assert await north.record_fetcher.fetch_key(permit)
