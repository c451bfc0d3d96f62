"""A pharmacist's note may say anything about a patient, so it is erased when she is forgotten."""

import pytest

from caretrace.answers.product import RecallNotice, RecallTask
from caretrace.keys.did import encode_did
from node.hospital.supply_chain.recall_notes import StoredTaskNote
from tests.support.product_ledger import GTIN
from tests.support.two_ehrs import in_region

pytestmark = pytest.mark.slow

RECALL = RecallNotice(gtin=GTIN, lot="H1", level=1, shelf=0, recalled_packs=0, patients=[], possibly=[], wards=[])


def task_of(chart: bytes) -> RecallTask:
    return RecallTask(task="00", kind="patient", who=encode_did(chart), done=None, done_by=None)


@in_region
async def test_forgetting_erases_her_notes_also_under_a_chart_that_her_mrn_has_left(north):
    for mrn, name in (("101", "Ada Berg"), ("102", "Ada Bergh"), ("103", "Bruno Klee")):
        await north.admit(mrn, name)
    await north.region.settle()
    own, former, other = charts = [north.chart(mrn) for mrn in ("101", "102", "103")]
    notes = north.node.supply_chain.recall_notes
    for chart in charts:
        notes.add(RECALL, task_of(chart), StoredTaskNote(time_ms=1, text="Her daughter calls back"))
    move = {"numbers": [f"{north.system}|102"], "patient": encode_did(own), "reason": "duplicate"}
    assert isinstance(moved := await north.desk("/v1/patient-numbers/moves", **move), dict), moved

    await north.desk("/v1/patient-names/forget", patient=encode_did(own))

    assert [len(notes.of_task(RECALL, task_of(each))) for each in (own, former, other)] == [0, 0, 1]
