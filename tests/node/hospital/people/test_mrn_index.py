"""Which patient a number of the hospital belongs to."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from node.formats.fhir.patient_matching import traits_of
from node.hospital.people.mrn_index import ChangeAttribution, MrnIndex
from tests.support.live_node import LiveChain, MemberNode
from tests.support.patient_match_cases import TUNDE, person
from tests.support.small_ledger import Actor

PIA = Actor("pia")
PAT = Actor("pat")


@pytest.fixture
def north(tmp_path: Path) -> Iterator[MemberNode]:
    chain = LiveChain(tmp_path)
    chain.register(PIA)
    yield MemberNode("north", tmp_path / "north", chain)
    chain.close()


async def test_a_patient_is_found_by_each_number_under_one_random_id(north: MemberNode) -> None:
    numbers = ["urn:oid:2.999.1|N-1", "urn:oid:2.999.2|Ä/7"]
    await north.mrn_index.link(PIA.key, numbers[:1])
    await north.mrn_index.link(PIA.key, numbers)

    by_number = [await north.mrn_index.find_patient(mrn=number) for number in numbers]

    (found,) = set(by_number)
    assert found is not None
    assert (found.did, found.mrns) == (PIA.key, tuple(numbers))
    assert await north.mrn_index.find_patient(patient_id=found.id) == found
    assert await north.mrn_index.find_patient(did=PIA.key) == found
    assert await north.mrn_index.find_patient(mrn="urn:oid:2.999.1|N-2") is None
    assert await north.mrn_index.find_patient(did=PAT.key) is None


async def test_a_number_that_was_confirmed_as_another_patients_is_no_longer_the_first_ones(north: MemberNode) -> None:
    await north.mrn_index.link(PIA.key, ["urn:oid:2.999.1|N-1", "urn:oid:2.999.1|N-2"])
    await north.mrn_index.link(PAT.key, ["urn:oid:2.999.1|N-1"], ChangeAttribution(0, "kim", "typing error"))

    pia, pat = [await north.mrn_index.find_patient(did=each.key) for each in (PIA, PAT)]

    assert pia is not None
    assert pat is not None
    assert (pia.mrns, pat.mrns) == (("urn:oid:2.999.1|N-2",), ("urn:oid:2.999.1|N-1",))


async def test_numbers_that_come_at_once_are_all_kept(north: MemberNode) -> None:
    numbers = [f"urn:oid:2.999.1|{number}" for number in range(12)]
    async with trio.open_nursery() as nursery:
        for number in numbers:
            nursery.start_soon(north.mrn_index.link, PIA.key, [number])

    found = await north.mrn_index.find_patient(did=PIA.key)

    assert found is not None
    assert sorted(found.mrns) == sorted(numbers)


async def test_names_and_birth_dates_are_stored_only_as_keyed_digests(
    north: MemberNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    numbers = ["urn:oid:2.999.1|N-1"]
    stored = list[bytes]()
    keep = north.data_keys.put_value
    monkeypatch.setattr(north.data_keys, "put_value", lambda name, value: (stored.append(value), keep(name, value)))
    await north.mrn_index.link(PIA.key, numbers)
    await north.mrn_index.learn(PIA.key, numbers, traits_of([person("N-1")]))

    restarted = MrnIndex(north.data_keys)

    assert await restarted.differences(PIA.key, numbers, traits_of([TUNDE])) == ["name", "birth date"]
    assert [each for each in (b"nora", b"berg", b"1950-") if each in b"".join(stored).lower()] == []
