"""A hospital that takes over another one with its EHR goes on where that one has stopped."""

import pytest

from caretrace.protocol.record import RequestErasure
from node.formats.fhir.patient_matching import demographics_of
from node.hospital.ehr.fhir.former_copies import adopt_predecessor_sync_state
from node.hospital.ehr.stays.history import VisitHistoryStore
from node.ledger.contracts.treatment import TREATMENTS
from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.merges_fixtures import (
    ALLERGY,
    LATEX,
    NAMESAKE,
    OWN,
    PENICILLIN,
    compared,
    merge_into,
    pid,
    send,
)
from tests.support.governance_ledger import merge
from tests.support.live_node import MemberNode
from tests.support.mock_ehr import SYSTEM, entry, mock_ehr, patient

pytestmark = pytest.mark.slow

STAY = f"PV1|1|I{'|' * 17}V1"


@pytest.fixture
async def town(tmp_path):
    async with ehr_town(tmp_path, searches=(ALLERGY,)) as made, with_gateway(made):
        made.north.patient_search.names.learn(PIA.key, [f"{SYSTEM}|4711"], demographics_of([OWN]))
        made.ehr.put(PENICILLIN, LATEX)
        made.vote_for_treatments()
        made.grant()
        await made.settle()
        yield made


def succeed(town, *, erased=b"", **settings):
    """Let east take north's place, with its records, its patient and what its source knows."""
    old = town.north
    town.north = new = MemberNode("east", old.folder.with_name("east"), town.chain).with_key_of(old)
    merge(town.chain, "north", "east")
    for record in {*old.data_keys.records()} - {erased}:
        key = old.data_keys.get(record)
        new.vault.copy_from(old.vault, key.blob, old.vault.size_bytes(key.blob))
        new.data_keys.keep(record, key)
    new.patient_search.names.adopt(old.patient_search.names, "north", old.patient_search.names.by_did(PIA.key).mrns)
    VisitHistoryStore(new.data_keys).adopt(old.data_keys)
    adopt_predecessor_sync_state(old.data_keys, new.data_keys, ())
    town.start(searches=(ALLERGY,), **settings)
    town.grant()


async def test_a_deletion_withdraws_an_adopted_record_and_a_correction_replaces_one(town):
    town.ehr.put(entry(ALLERGY, "a3", "Wasps"))
    await town.refresh()
    succeed(town)
    town.ehr.delete(f"{ALLERGY}/a1")
    town.ehr.put(entry(ALLERGY, "a3", "Bees"))

    assert await compared(town) == (["Bees"], False)


async def test_a_record_that_the_predecessor_has_erased_does_not_return_with_a_correction(town):
    record = await town.record_of(PENICILLIN)
    assert town.chain.do("record.request_erasure", RequestErasure(record), [PIA]).code == "ok"
    succeed(town, erased=record)

    for text in ("Penicillin G", "Penicillin G and V"):
        town.ehr.put(entry(ALLERGY, "a1", text))
        assert await compared(town) == ([], False)


@pytest.mark.parametrize(
    ("owner", "expected"),
    [(OWN, (["Bees", "Penicillin"], False)), (patient("p1", "4711", "Klee", "Bruno"), (["Penicillin"], True))],
)
async def test_another_ehr_withdraws_no_adopted_record_and_adds_only_the_same_person_s(town, owner, expected):
    with mock_ehr() as other:
        other.put(owner, entry(ALLERGY, "b1", "Bees"))
        succeed(town, fhir=other.base)

        assert await compared(town) == expected


@pytest.mark.parametrize("is_undone_before", [True, False])
async def test_an_undone_merge_is_not_repeated(town, is_undone_before):
    await merge_into(town, NAMESAKE)
    if is_undone_before:
        await send(town, "A37", pid(OWN), pid(NAMESAKE))
    else:
        town.ehr.put(OWN)
    succeed(town)

    assert await compared(town) == (["Penicillin"], True)


async def test_a_message_that_the_predecessor_has_carried_out_changes_nothing(town):
    merging = f"MSH|^~\\&|EHR|NORTH|CARETRACE|NORTH|20261201120000||ADT^A40|M|P|2.5\r{pid(NAMESAKE)}\rMRG|4711".encode()
    await town.source.admissions.handle_message(merging)
    await send(town, "A37", pid(OWN), pid(NAMESAKE))
    succeed(town)

    await town.source.admissions.handle_message(merging)

    assert await town.source.pulls.mrns_of(PIA.key) == (f"{SYSTEM}|4711",)


async def test_a_discharge_ends_the_predecessor_s_treatment(town):
    await send(town, "A01", pid(OWN), STAY)
    succeed(town)
    assert TREATMENTS.get(town.chain.kept.state, PIA.key, "north")

    assert await send(town, "A03", pid(OWN), STAY) == "AA"

    assert TREATMENTS.get(town.chain.kept.state, PIA.key, "north") is None
