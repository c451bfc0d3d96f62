"""A guardian whom a hospital has appointed for an adult without a legal ground is a task, and acts meanwhile."""

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.people import AppointGuardian
from node.ledger.contracts.people import is_delegate
from node.ledger.views.activations import activation_payload
from node.settings.config import EhrSettings
from tests.support.small_ledger import service
from tests.support.two_ehrs import in_region

DAY_S = 86_400


async def appointed(north, evidence, born="1968-03-04", signers=("north",), is_activation=False):
    """Appoint on the ledger, which takes any evidence, as a node without this check did."""
    chain = north.region.chain
    await north.admit("101", "Ada Berg", born)
    son = await north.register_with_key("102", "Tom Berg")
    ada = north.chart("101")
    check = {"patient": encode_did(ada), "key": encode_did(son.key), "evidence": evidence, "by": "Carla"}
    assert isinstance(await north.desk("/v1/patient-files/checks", **check), dict)
    payload = AppointGuardian(ada, son.key, ("read",), chain.time_s + 300 * DAY_S)
    payload = activation_payload(ada, son.key) if is_activation else payload
    assert chain.do("identity.appoint_guardian", payload, [*map(service, signers)]).code == "ok"
    return ada, son.key


@pytest.mark.parametrize(("decision", "goes_on"), [("done", True), ("end", False)])
@in_region
async def test_the_desk_sees_a_ground_or_ends_the_guardianship(north, south, decision, goes_on):
    chain = north.region.chain
    pair = await appointed(north, "birth-certificate")

    (task,) = await north.tasks()
    assert (task["first"]["name"], task["second"]["name"], task["differs"]) == ("Ada Berg", "Tom Berg", [])
    assert is_delegate(chain.kept.state, *pair, chain.time_s)
    assert await south.tasks() == []

    await north.decide("guardian_ground", decision)
    assert is_delegate(chain.kept.state, *pair, chain.time_s) == goes_on
    assert await north.tasks() == []
    north.start()
    assert await north.tasks() == []


@in_region
async def test_the_task_names_both_at_a_hospital_without_a_system_of_mrns(north):
    await appointed(north, "photo-id")
    north.start(patient_number_system="", source=EhrSettings())

    (task,) = await north.tasks()

    assert (task["first"]["name"], task["second"]["name"]) == ("Ada Berg", "Tom Berg")


@pytest.mark.parametrize(
    "how",
    [
        {"evidence": "court-order"},
        {"evidence": "birth-certificate", "born": "2024-03-04"},
        {"evidence": "photo-id", "signers": ("south", "north")},
        {"evidence": "photo-id", "is_activation": True},
    ],
    ids=["a court's order", "a parent", "two hospitals", "her own account"],
)
@in_region
async def test_other_guardians_make_no_task(north, how):
    await appointed(north, **how)

    assert await north.tasks() == []
