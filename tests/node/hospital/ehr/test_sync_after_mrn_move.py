"""What moves with a number still follows the EHR, keeps its patient's choices, and closes in the file that it left."""

import pytest

from caretrace.protocol.consent import Exclude, Provision
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import RequestErasure
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.records.corrections.misfiled import MrnMover, MrnMoveRequest
from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.merges_fixtures import ALLERGY, PENICILLIN, pid, send, served
from tests.support.mock_ehr import SYSTEM, entry, patient
from tests.support.small_ledger import Actor

pytestmark = pytest.mark.slow

SECOND = Actor("second key")
THIRD = Actor("third key")
LATEX = entry(ALLERGY, "a2", "Latex")


@pytest.fixture
async def town(tmp_path):
    async with ehr_town(tmp_path, searches=(ALLERGY,)) as made, with_gateway(made):
        made.ehr.put(PENICILLIN)
        made.grant()
        await made.settle()
        for each in (SECOND, THIRD):
            made.chain.register(each)
        yield made


async def move(town, to, number="4711", *, is_all=False):
    wish = MrnMoveRequest(numbers=(f"{SYSTEM}|{number}",), only=False, records=(), all=is_all, dry_run=False)
    while (
        done := await MrnMover(town.north.ingest_components).move(wish, to.key, ChangeAttribution(0, "desk", "typo"))
    ).left:
        pass
    return done


async def read(town, who):
    town.grant(who)
    await town.settle()
    return await served(town, who.key)


async def renumber(town):
    town.ehr.put(renumbered := patient("p1", "4900"))
    assert await send(town, "A47", pid(renumbered), "MRG|4711") == "AA"


def exclude(town, record):
    call = Exclude(Provision(effect="deny", records=(record,)), False)
    assert town.chain.do("consent.exclude", call, [PIA]).code == "ok"


@pytest.mark.parametrize("keys", [[SECOND], [SECOND, THIRD], [SECOND, PIA]], ids=["once", "twice", "back"])
async def test_a_deletion_in_the_ehr_withdraws_a_record_that_has_moved(town, keys):
    for each in keys:
        await move(town, each)
    town.ehr.delete(f"{ALLERGY}/a1")

    assert await read(town, keys[-1]) == ([], False)


async def test_a_withdrawn_record_does_not_move_and_closes_in_the_wrong_file(town):
    record = await town.record_of(PENICILLIN)
    town.ehr.delete(f"{ALLERGY}/a1")
    await town.refresh()

    done = await move(town, SECOND)

    assert (done.moved, done.refused, town.north.chart_holds.is_misfiled(record)) == ([], [], True)


async def test_a_lost_record_is_named_and_closes_in_the_wrong_file(town):
    with town.losing():
        town.ehr.put(LATEX)
        await town.refresh()
        lost = await town.record_of(LATEX)

    assert (await move(town, SECOND)).undecided == [IdKind.RECORD.id(lost)]
    (refused,) = (await move(town, SECOND, is_all=True)).refused
    assert (refused.code, town.north.chart_holds.is_misfiled(lost)) == ("record.not_held", True)


async def test_the_exclusion_of_a_record_follows_it_through_two_moves(town):
    exclude(town, await town.record_of(PENICILLIN))
    for each in (SECOND, THIRD):
        await move(town, each)

    assert "record.in_doubt" in await refusal(town, THIRD)


async def refusal(town, who):
    town.ehr.put(LATEX)
    assert (await read(town, who))[0] == ["Latex"]
    return (await town.search(ALLERGY, who.key))[1]


@pytest.mark.parametrize("number", ["4900", "4711"])
async def test_after_a_renumbering_the_other_number_is_undecided_and_moves_with_all(town, number):
    await renumber(town)
    town.ehr.put(LATEX)
    await town.refresh()

    first = await move(town, SECOND, number)
    assert len(first.undecided) == (2 if number == "4900" else 1)

    done = await move(town, SECOND, number, is_all=True)
    assert (done.kept_numbers, done.undecided, await read(town, SECOND)) == ([], [], (["Latex", "Penicillin"], False))
    assert (await served(town))[0] == []


async def test_exclusions_follow_a_number_that_has_replaced_another(town):
    exclude(town, await town.record_of(PENICILLIN))
    await renumber(town)

    await move(town, SECOND, "4900", is_all=True)

    assert "record.in_doubt" in await refusal(town, SECOND)


@pytest.mark.parametrize(("number", "kept"), [("4711", []), ("4900", [f"{SYSTEM}|4711"])])
async def test_a_merged_duplicate_follows_its_survivor_but_does_not_take_it_along(town, number, kept):
    assert await send(town, "A40", pid(patient("p1", "4711")), "MRG|4900") == "AA"

    assert (await move(town, SECOND, number, is_all=True)).kept_numbers == kept


async def test_a_restored_node_copies_nothing_before_it_knows_which_numbers_have_moved(town):
    town.north.patient_search.names.are_withheld = True
    town.ehr.put(LATEX)
    await town.refresh()
    assert [*(await town.source.progress.copies(PIA.key)).entries] == [f"{ALLERGY}/a1"]

    town.north.patient_search.names.are_withheld = False
    await town.refresh()
    assert await served(town) == (["Latex", "Penicillin"], False)


@pytest.mark.parametrize(("is_new", "expected"), [(False, []), (True, ["Penicillin"])])
async def test_a_person_decides_about_what_was_erased_in_the_file_that_the_number_has_left(town, is_new, expected):
    record = await town.record_of(PENICILLIN)
    assert town.chain.do("record.request_erasure", RequestErasure(record), [PIA]).code == "ok"
    await move(town, SECOND)
    assert await read(town, SECOND) == ([], True)

    await town.source.request_sync(SECOND.key, {f"{ALLERGY}/a1": "new" if is_new else IdKind.RECORD.id(record)})

    assert await read(town, SECOND) == (expected, False)
