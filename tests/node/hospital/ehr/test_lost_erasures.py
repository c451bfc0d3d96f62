"""A restoration has lost which of the EHR's resources an erased record was. It stays out, and hides no other one."""

import pytest

from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import RequestErasure
from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.merges_fixtures import ALLERGY, compared
from tests.support.mock_ehr import entry

LATEX = entry(ALLERGY, "a1", "Latex")
LOOKALIKE = entry(ALLERGY, "a2", "Wasps")
CORRECTED = entry(ALLERGY, "a1", "Latex gloves")


@pytest.fixture
async def town(tmp_path):
    async with ehr_town(tmp_path, searches=(ALLERGY,)) as made, with_gateway(made):
        made.grant()
        await made.settle()
        yield made


@pytest.fixture
async def erased(town):
    with town.losing():
        town.ehr.put(LATEX, entry(ALLERGY, "a3", "Penicillin"))
        await town.refresh()
        record = await town.record_of(LATEX)
        assert town.chain.do("record.request_erasure", RequestErasure(record), [PIA]).code == "ok"
    return IdKind.RECORD.id(record)


@pytest.mark.parametrize(("first", "later"), [(LATEX, CORRECTED), (CORRECTED, LATEX)])
async def test_a_person_says_which_resource_it_was_and_no_correction_brings_it_back(town, erased, first, later):
    town.ehr.put(first, LOOKALIKE)
    assert await compared(town) == (["Penicillin"], True)
    assert {each.candidates for _, each in await town.source.problems()} == {(erased,)}

    await town.source.request_sync(PIA.key, {f"{ALLERGY}/a1": erased, f"{ALLERGY}/a2": "new"})
    assert await compared(town) == (["Penicillin", "Wasps"], False)

    town.ehr.put(later)
    assert await compared(town) == (["Penicillin", "Wasps"], False)


async def test_what_the_ehr_gets_after_a_whole_comparison_is_no_question(town, erased):
    town.ehr.delete(f"{ALLERGY}/a1")
    assert await compared(town) == (["Penicillin"], False)

    town.ehr.put(LOOKALIKE)

    assert await compared(town) == (["Penicillin", "Wasps"], False)
    assert IdKind.RECORD.id(await town.record_of(LOOKALIKE)) != erased


async def test_an_open_question_holds_back_no_later_resource(town, erased):
    assert await compared(town) == (["Penicillin"], True)

    town.ehr.put(LOOKALIKE)

    assert await compared(town) == (["Penicillin", "Wasps"], True)
    assert await town.problems() == [(f"{ALLERGY}/a1", "record.unclear")]


async def test_the_resource_in_question_does_not_return_under_a_new_id(town, erased):
    assert await compared(town) == (["Penicillin"], True)

    town.ehr.delete(f"{ALLERGY}/a1")
    town.ehr.put(entry(ALLERGY, "a9", "Latex"))

    assert await compared(town) == (["Penicillin"], True)
