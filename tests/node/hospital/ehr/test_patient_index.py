"""New names, newborns, unidentified patients, merges and overlays, as the ward and the desk see them."""

import json

import pytest

from caretrace.keys.did import encode_did
from node.formats.fhir.patient_matching import Demographics, traits_of
from node.settings.config import EhrSettings
from tests.support.mock_ehr import entry
from tests.support.small_ledger import Actor
from tests.support.sso_hospital import LABORATORY
from tests.support.two_ehrs import ALLERGY, DIAGNOSIS, HIV, in_region

pytestmark = pytest.mark.slow
CHANGES = {
    "marriage": (("Ida Alt", "1991-02-01"), ("Ida Neu", "1991-02-01")),
    "birth date": (("Ida Alt", "1991-02-01"), ("Ida Alt", "1991-01-02")),
    "newborn": (("Babygirl Miller", "2026-01-28"), ("Emma Miller", "2026-01-28")),
    "identified": (("Alpha Trauma", "1970-01-01"), ("Uwe Kern", "1971-07-07")),
}


@pytest.mark.parametrize(("change", "event"), [*((each, "A08") for each in CHANGES), ("marriage", "")])
@in_region
async def test_a_patient_with_new_demographics_is_found_by_both_and_is_readmitted(north, change, event):
    old, new = CHANGES[change]
    await north.admit("183", *old)
    north.put_patient("183", *new)
    north.put_fact("183", "Latex")
    if event:
        await north.report(event, "183")
    assert [await north.region.find_in_emergency(*each) for each in (new, old)] == [[north.chart("183")]] * 2

    await north.report("A03", "183")
    await north.report("A01", "183", "again")
    assert (await north.see("183"), await north.tasks()) == (["Latex"], [])


@in_region
async def test_an_unidentified_patient_gets_a_chart_by_the_mrn_alone(north):
    await north.admit("139", "Unknown Male", "", allergy="Latex")

    assert await north.see("139") == ["Latex"]


@pytest.mark.parametrize("decision", ["same", "different"])
@in_region
async def test_an_overlaid_mrn_is_held_until_the_desk_has_decided(north, decision):
    await north.admit("150", "Thomas Berg", allergy="Latex")
    north.put_patient("150", "Paul Thomas")
    await north.report("A08", "150")
    north.start()
    assert (await north.see("150"), await north.region.find_in_emergency("Paul Thomas", "1960-01-02")) == (
        409,
        "incomplete",
    )
    assert [(each["first"]["name"], each["second"]["name"]) for each in await north.tasks()] == [
        ("Thomas Berg", "Paul Thomas")
    ]

    if decision == "different":
        north.put_patient("150", "Thomas Berg")
    await north.decide("overlay", decision)

    assert (await north.see("150"), await north.tasks()) == (["Latex"], [])


@pytest.mark.parametrize("has_name", [True, False])
@in_region
async def test_what_an_earlier_release_has_stored_is_the_baseline(north, has_name):
    ida = Actor("ida")
    mrns = [f"{north.system}|183"]
    person = Demographics("Ida", "Alt", "1991-02-01")
    north.region.chain.register(ida)
    await north.node.mrn_index.link(ida.key, mrns)
    await north.node.mrn_index.learn(ida.key, mrns, traits_of([person.resource()]))
    if has_name:
        north.node.patient_search.names.learn(ida.key, mrns, person)

    await north.admit("183", "Bruno Klee")

    assert ([each["kind"] for each in await north.tasks()], north.node.ehr.index.treatments.current(ida.key)) == (
        ["overlay"],
        None,
    )


@pytest.mark.parametrize(("event", "moves"), [("A40", False), ("A40", True), ("A39", False), ("", False)])
@in_region
async def test_the_stay_of_a_trauma_patient_follows_the_merge(north, event, moves):
    uwe = await north.register_with_key("131", "Uwe Kern", allergy="Heparin")
    await north.admit("132", "Alpha Trauma", "1900-01-01", allergy="Latex")
    if event:
        await north.region.settle()
    await north.merge("132", "131", event)
    if moves:
        await north.desk(
            "/v1/patient-numbers/moves", numbers=[f"{north.system}|132"], patient=encode_did(uwe.key), reason="merged"
        )

    assert [await north.see("131"), await north.see("132")] == [["Heparin", "Latex"]] * 2
    assert [each["kind"] for each in await north.tasks()] == ([] if moves else ["move"])
    await north.report("A03", "131", visit="132")
    assert (await north.see("131"), await north.see("132")) == (403, 403)


@in_region
async def test_a_message_about_the_survivor_of_a_merge_refreshes_the_duplicates_chart(north):
    await north.admit("131", "Uwe Kern", allergy="Heparin")
    await north.admit("132", "Alpha Trauma", "1900-01-01", allergy="Latex")
    await north.merge("132", "131")
    assert await north.see("131") == ["Heparin", "Latex"]

    north.put_patient("133", "Ida Alt", "1991-02-01")
    north.put_fact("133", "Latex")
    north.put_fact("132", "Iodine")
    await north.report("A08", "131")

    seen = await north.see("131")
    assert ("Latex" in seen, "Iodine" in seen) == (False, True), seen


@in_region
async def test_an_unmerge_ends_the_access_to_the_other_persons_chart(north):
    await north.register_with_key("131", "Uwe Kern", allergy="Heparin")
    await north.admit("132", "Alpha Trauma", "1900-01-01", allergy="Latex")
    await north.merge("132", "131")
    await north.region.settle()

    await north.unmerge("131", "132")

    assert (await north.see("131"), await north.see("132")) == (403, ["Latex", "source.identity"])
    while await north.tasks():
        await north.decide("unmerge", "done")
    assert await north.see("132") == ["Latex"]


@in_region
async def test_a_record_that_came_under_a_wrongly_merged_mrn_is_a_gap_until_it_is_sent_again(north):
    async def write():
        sent = entry(ALLERGY, "lab-42000", "Latex", patient={"identifier": {"system": north.system, "value": "142"}})
        assert (await (await north.gateway()).send(LABORATORY, "PUT", f"/{ALLERGY}/lab-42000", json=sent)).is_success

    await (await north.gateway()).token(LABORATORY)
    north.put_patient("142", "Anna Meier")
    await north.admit("141", "Anna Meier")
    await north.merge("142", "141")
    await write()
    await north.unmerge("141", "142")
    await north.report("A01", "142")
    await north.decide("unmerge", "done")
    assert (await north.see("141"), await north.see("142")) == ([], ["source.identity"])
    assert [len(each["records"]) for each in await north.tasks()] == [1]

    await write()
    await north.decide("unmerge", "done")
    assert (await north.see("141"), await north.see("142")) == ([], ["Latex"])


@pytest.mark.parametrize("is_kim", [True, False])
@in_region
async def test_a_restore_opens_no_private_topic_of_a_patient_whose_mrn_it_has_lost(north, is_kim):
    north.region.chain.register(Actor("an older patient without an MRN"))
    await north.admit("100", "Ida Alt")
    store = north.node.store
    backup_ms = north.region.chain.wall_ms()
    backup = dict(store.rows())
    await north.keep_private(kim := await north.register_with_key("203", "Kim Key"))
    store.change(dict.fromkeys(dict(store.rows())) | backup)
    north.start()
    north.node.ehr.lost_mrns.backup_ms = backup_ms
    assert [each["first"]["patient"] for each in await north.tasks()] == [encode_did(kim.key)]
    north.start()

    north.put_fact("203", "Infection", DIAGNOSIS, meta=HIV)
    await north.report("A01", "203")
    assert await north.see("203", DIAGNOSIS) == ["record.in_doubt"]
    assert "(1): caretrace patient worklist" in north.node.ehr.lost_mrns.warning()

    if is_kim:
        await north.scan_code("203", kim)
    else:
        await north.decide("lost_mrn", "done")
    assert await north.see("203", DIAGNOSIS) == ["record.in_doubt" if is_kim else "Infection"]
    assert (await north.tasks(), north.node.ehr.lost_mrns.warning()) == ([], "")


@pytest.mark.parametrize(("death", "follow_up_days", "days_left"), [("Y", 0, 14), ("N", 3, 3)])
@in_region
async def test_the_ward_reads_late_reports_after_a_death_and_during_the_follow_up(
    north, death, follow_up_days, days_left
):
    north.start(source=EhrSettings(fhir=north.ehr.base, searches=(ALLERGY, DIAGNOSIS), follow_up_days=follow_up_days))
    await north.admit("101", "Ada Berg")

    assert await north.send("A03", f"{north.pid('101')}{'|' * 23}{death}", f"PV1|1|I{'|' * 17}101") == "AA"
    north.put_fact("101", "Carcinoma", DIAGNOSIS)

    assert await north.see("101", DIAGNOSIS) == ["Carcinoma"]
    treatment = north.node.ehr.index.treatments.current(north.chart("101"))
    assert round((treatment.end_s - north.region.chain.time_s) / 86_400) == days_left


@pytest.mark.parametrize("is_merged", [True, False])
@in_region
async def test_a_restore_asks_for_the_mrn_of_an_emptied_account_unless_it_was_merged_away(north, is_merged):
    survivor = await north.register_with_key("131", "Uwe Kern")
    await north.keep_private(await north.register_with_key("132", "Uwe Karl Kern"))
    if is_merged:
        await north.merge("132", "131")
    move = {"numbers": [f"{north.system}|132"], "patient": encode_did(survivor.key), "reason": "moved"}
    await north.desk("/v1/patient-numbers/moves", **move)
    assert north.chart("132") == survivor.key

    north.start()
    north.node.ehr.lost_mrns.backup_ms = north.region.chain.wall_ms()

    assert [each["kind"] for each in await north.tasks()] == ([] if is_merged else ["lost_mrn"])


@in_region
async def test_a_restore_reports_no_lost_mrn_at_a_hospital_that_makes_no_unclaimed_charts(north):
    north.start(register_without_key=False)
    north.node.ehr.lost_mrns.backup_ms = 1
    north.region.chain.register(Actor("a patient who never had an MRN"))

    assert await north.tasks() == []


@in_region
async def test_an_update_through_the_gateway_passes_the_overlay_check_of_an_adt_message(north):
    gateway = await north.gateway()
    await gateway.token(LABORATORY)

    async def update(mrn, *person):
        north.put_patient(mrn, *person)
        sent = north.ehr.resources[f"Patient/p{mrn}"]
        query = {"identifier": f"{north.system}|{mrn}"}
        return (await gateway.send(LABORATORY, "PUT", "/Patient", params=query, json=sent)).status_code

    for mrn, change in enumerate(("birth date", "newborn", "identified"), 181):
        old, new = CHANGES[change]
        await north.admit(str(mrn), *old)
        assert await update(str(mrn), *new) == 200
        assert [await north.region.find_in_emergency(*each) for each in (new, old)] == [[north.chart(str(mrn))]] * 2
        assert await update(str(mrn), "Lena Miller", new[1]) == 409

    assert await update("181", "Ida Alt", "1992-01-02") == 409
    assert await update("183", "Paul Uwe", "1971-07-07") == 409


@in_region
async def test_an_export_names_an_unidentified_patient_but_overlays_nobody(north):
    await north.admit("132", "Alpha Trauma", "1900-01-01")

    for name in ("Uwe Kern", "Bruno Klee"):
        north.put_patient("132", name)
        patient = json.dumps(north.ehr.resources["Patient/p132"]).encode()
        await north.node.ehr.exports.import_patient("Patient/p132", patient, {}, None, registers=True)
        assert north.node.patient_search.names.by_did(north.chart("132")).person.name == "Uwe Kern"
