"""A patient adds her chart at another hospital to her account by letter. A wrong match gives nobody a chart."""

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Grant, Provision, Revoke
from caretrace.protocol.people import EndDelegation
from caretrace.protocol.transaction import derived_id
from node.hospital.ehr.identity import activation, activation_upkeep
from node.ledger.contracts.entries import CONSENTS
from tests.support.two_ehrs import WORKLIST, in_region

pytestmark = pytest.mark.slow

OFFERING = {"discovery_partners": ("north",), "activation_by_letter": True}
FOR_EAST = Provision(effect="permit", members=("east",), actions=("read",), purposes=("TREAT",))


async def transferred(north, south, *, address="1 Elm Row^^Leith", is_checked=True, settings=OFFERING):
    south.start(**settings)
    ada = await north.register_with_key("101", "Ada Berg", "X123", allergy="Penicillin")
    if is_checked:
        did = encode_did(ada.key)
        await north.desk("/v1/patient-files/checks", patient=did, key=did, evidence="photo-id", by="Carla Roth")
    south.put_patient("901", "Ada Berg", national="X123")
    south.put_fact("901", "Latex")
    assert await south.send("A01", f"{south.pid('901')}||||{address}", "PV1|1|I") == "AA"
    await north.region.settle()
    return ada


async def ask(north, ada, member="south", **code):
    response = await north.desk(f"/v1/people/{encode_did(ada.key)}/activations", member=member, **code)
    return response["outcome"] if isinstance(response, dict) else response


async def posted_code(north, south, ada):
    assert await ask(north, ada) == "requested"
    (task,) = await south.tasks()
    assert (task["kind"], "1 Elm Row" in task["first"]["address"]) == ("letter", True)
    await south.decide("letter", "done")
    return task["code"]


async def activated_at(north, ada):
    await north.region.settle()
    return [
        each["member"]
        for each in (await north.desk(f"/v1/patient-files/own?patient={encode_did(ada.key)}"))["activated"]
    ]


async def with_copied_consent(north, south):
    ada = await transferred(north, south)
    assert await ask(north, ada, code=await posted_code(north, south, ada)) == "activated"
    grants = (Grant(FOR_EAST, None), Grant(FOR_EAST, None, south.chart("901"), dated="2026"))
    original, copy = (derived_id(north.region.chain.do("consent.grant", each, [ada], "north").id) for each in grants)
    await north.region.settle()
    assert not is_revoked(south, copy)
    return ada, original, copy


def is_revoked(site, consent):
    return CONSENTS.get(site.region.chain.ledger.state, consent).ended_ms is not None


async def unlink(site, mrn):
    patient = encode_did(site.chart(mrn))
    (task,) = (await site.desk(f"{WORKLIST}?patient={patient}"))["tasks"]
    await site.desk(WORKLIST, task=task["task"], decision="different", patient=patient)
    await site.region.settle()


@in_region
async def test_only_the_letters_code_adds_the_chart_however_it_is_typed(north, south):
    ada = await transferred(north, south)
    code = await posted_code(north, south, ada)
    assert (await ask(north, ada), await south.tasks()) == ("requested", []), "no second letter within a week"
    for wrong in ("", code[:-1], "ä" * 12):
        assert await ask(north, ada, code=wrong) == "activation.wrong_code"
    assert await activated_at(north, ada) == []

    typed = code.lower().replace("-", " ").replace("0", "o")
    assert [await ask(north, ada, code=typed) for _ in range(2)] == ["activated"] * 2

    assert await activated_at(north, ada) == ["south"]
    assert await south.see("901") == ["Latex", "Penicillin"]


@pytest.mark.parametrize(
    ("case", "refusal"),
    [
        ({"is_checked": False}, "activation.not_checked"),
        ({"address": ""}, "activation.needs_desk"),
        ({"settings": {"discovery_partners": ("north",)}}, "activation.not_offered"),
        ({"settings": {"activation_by_letter": True}}, "activation.no_chart"),
    ],
)
@in_region
async def test_a_letter_needs_an_identity_check_an_address_the_setting_and_a_match(north, south, case, refusal):
    ada = await transferred(north, south, **case)

    assert (await ask(north, ada), await south.tasks()) == (refusal, [])


@pytest.mark.parametrize("event", ["expiry", "protection", "unlinking"])
@in_region
async def test_a_posted_code_opens_nothing_after(north, south, event, monkeypatch):
    ada = await transferred(north, south)
    code = await posted_code(north, south, ada)
    if event == "expiry":
        monkeypatch.setattr(activation, "CODE_LASTS_MS", 0)
    elif event == "protection":
        await south.send("A08", south.pid("901"), f"PD1{'|' * 12}Y")
    else:
        await unlink(south, "901")

    assert (await ask(north, ada, code=code)).startswith("activation.")
    assert await activated_at(north, ada) == []


@pytest.mark.parametrize(("at", "mrn"), [("north", "101"), ("south", "901")])
@in_region
async def test_undoing_the_match_freezes_the_chart_and_ends_the_accounts_rights(north, south, at, mrn):
    ada, original, copy = await with_copied_consent(north, south)

    await unlink(getattr(north.region, at), mrn)

    assert (await activated_at(north, ada), is_revoked(south, copy), is_revoked(south, original)) == ([], True, False)
    frozen = (await south.desk("/v1/patient-files/freezes"))["freezes"]
    assert [each["patient"] for each in frozen] == [encode_did(south.chart("901"))]


@pytest.mark.parametrize("is_down", [False, True])
@in_region
async def test_the_hospital_revokes_a_copy_that_her_client_has_left(north, south, is_down, monkeypatch):
    monkeypatch.setattr(activation_upkeep, "CLIENT_REVOKES_MS", 0)
    ada, original, copy = await with_copied_consent(north, south)

    north.region.chain.do("consent.revoke", Revoke(original), [ada], "north")
    if is_down:
        south.start(**OFFERING)

    assert (await activated_at(north, ada), is_revoked(south, copy)) == (["south"], True)


@in_region
async def test_giving_the_chart_back_ends_its_consents_and_freezes_nothing(north, south):
    ada, _, copy = await with_copied_consent(north, south)

    north.region.chain.do("identity.end_delegation", EndDelegation(south.chart("901"), ada.key), [ada], "north")

    assert (await activated_at(north, ada), is_revoked(south, copy)) == ([], True)
    assert await south.see("901") == ["Latex", "Penicillin"]
