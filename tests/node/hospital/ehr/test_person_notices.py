"""An opt-out, a death and a hidden topic reach a patient's verified charts at other hospitals, and no others."""

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.codes import labels_meant, placeholder
from caretrace.protocol.consent import Exclude, Period, Provision
from caretrace.protocol.emergency import ReviewCase
from caretrace.protocol.ids import IdKind
from node.hospital.ehr import worklist
from node.hospital.ehr.identity import discovery, matched_charts
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.records.labels.rules import LabelPlaceholderResolver
from node.ledger.network.peers import NO_SUCH_SERVICE
from node.settings.config import EhrSettings
from tests.support.patience import PATIENCE_S
from tests.support.small_ledger import service
from tests.support.two_ehrs import DIAGNOSIS, HIV, WORKLIST, Site, in_region

pytestmark = pytest.mark.slow

PSYCHIATRY = {"security": [HIV["security"][0] | {"code": "PSY"}]}
FEED_ONLY = EhrSettings(mllp="127.0.0.1:2575")


@pytest.fixture(autouse=True)
def unhurried_readers(monkeypatch):
    for module in (discovery, matched_charts):
        monkeypatch.setattr(module, "READER_WAIT_S", PATIENCE_S)


async def match(north, south, national="X123"):
    """South admits Ada, and finds her at north. Without a national identifier, the match is only possible."""
    north.start(source=FEED_ONLY)
    south.start(discovery_partners=("north",))
    await north.admit("101", "Ada Berg", national=national)
    await south.admit("901", "Ada Berg", national=national, allergy="Penicillin")
    await north.region.settle()


async def admit_at_east(south):
    east = Site(south.region, "east", "2.999.3")
    east.start(discovery_partners=("south",))
    await east.admit("301", "Ada Berg", national="X123")
    return east


async def opt_out(site, mrn, *, is_withdrawn=False):
    await site.node.patient_erasure.record_objection([f"{site.system}|{mrn}"], "Carla Roth", is_withdrawn=is_withdrawn)
    await site.region.settle()


async def report_death(site, mrn, stated="Y"):
    assert await site.send("A08", f"{site.pid(mrn)}{'|' * 23}{stated}") == "AA"
    await site.region.settle()


async def card(site, mrn):
    tasks = (await site.desk(f"{WORKLIST}?patient={encode_did(site.chart(mrn))}"))["tasks"]
    return {task["kind"]: task["task"] for task in tasks}


async def decide(site, mrn, kind, decision):
    task = (await card(site, mrn))[kind]
    response = await site.desk(WORKLIST, task=task, decision=decision, patient=encode_did(site.chart(mrn)))
    assert isinstance(response, dict), response


def stops_claim(site, mrn):
    return site.node.deaths.stops_hand_over(site.chart(mrn))


@pytest.mark.parametrize("where", ["at the desk", "in the EHR"])
@in_region
async def test_an_opt_out_stops_other_hospitals_treatments_but_not_the_own_staff_or_an_emergency(north, south, where):
    await match(north, south)
    if where == "at the desk":
        await opt_out(north, "101")
    else:
        assert await north.send("A08", north.pid("101"), f"CON|1|001{'|' * 9}R") == "AA"
    east = await admit_at_east(south)

    assert await east.see("301") == ["record.in_doubt"]
    assert "Penicillin" in await south.see("901")
    assert "opted_out_elsewhere" not in await card(east, "301"), "it goes no further"

    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "found unconscious"}]
    gateway = await east.gateway()
    (found,) = (await gateway.ask("ito", "GET", "/Patient", params={"identifier": f"{east.system}|301"}))["entry"]
    path = f"/Patient/{found['resource']['id']}/$break-the-glass"
    await gateway.ask("ito", "POST", path, 201, json={"resourceType": "Parameters", "parameter": said})
    assert "Penicillin" in await east.see("301")


@pytest.mark.parametrize("end", ["she withdraws it", "the desk ends it", "the desk undoes the match"])
@in_region
async def test_a_received_opt_out_ends(north, south, end):
    await match(north, south)
    await opt_out(north, "101")
    if end == "she withdraws it":
        await opt_out(north, "101", is_withdrawn=True)
    elif end == "the desk ends it":
        await decide(south, "901", "opted_out_elsewhere", "end")
        north.node.ehr.notices.on_connected("south")
    else:
        await decide(south, "901", "matched", "different")

    east = await admit_at_east(south)

    assert "Penicillin" in await east.see("301")


@in_region
async def test_an_emergency_learns_that_a_second_one_is_in_vain_only_while_she_has_opted_out_there(north, south):
    await match(north, south)
    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "found unconscious"}]
    gateway = await south.gateway()
    (found,) = (await gateway.ask("ito", "GET", "/Patient", params={"identifier": f"{south.system}|901"}))["entry"]
    path = f"/Patient/{found['resource']['id']}/$break-the-glass"
    await gateway.ask("ito", "POST", path, 201, json={"resourceType": "Parameters", "parameter": said})
    (emergency,) = (await south.desk(f"/v1/cases?patient={encode_did(south.chart('901'))}"))["cases"]
    other_chart = {"patient": encode_did(north.chart("101")), "member": "north"}

    async def linked():
        return (await south.desk(f"/v1/cases/{emergency['case']}/linked"))["linked"]

    assert await linked() == [other_chart]
    await opt_out(north, "101")
    assert await linked() == [other_chart | {"opted_out": True}]
    await opt_out(north, "101", is_withdrawn=True)
    assert await linked() == [other_chart]


@in_region
async def test_an_emergency_by_fhir_names_the_matched_chart_that_it_could_not_open(north, south):
    await match(north, south)
    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "found unconscious"}]
    gateway = await south.gateway()
    (found,) = (await gateway.ask("ito", "GET", "/Patient", params={"identifier": f"{south.system}|901"}))["entry"]

    async def note():
        path = f"/Patient/{found['resource']['id']}/$break-the-glass"
        opened = await gateway.ask("ito", "POST", path, 201, json={"resourceType": "Parameters", "parameter": said})
        return next(each["valueString"] for each in opened["parameter"] if each["name"] == "note")

    assert "This emergency" not in await note()
    (at_north,) = (await south.desk(f"/v1/cases?patient={encode_did(north.chart('101'))}"))["cases"]
    verdict = ReviewCase(IdKind.CASE.parse(at_north["case"]), "unjustified")
    assert north.region.chain.do("access.review", verdict, [service("north")], "north").code == "ok"

    refused = await note()
    assert "This emergency does not cover the chart at north" in refused
    assert "the number " in refused


@in_region
async def test_a_hospital_that_was_down_learns_of_the_opt_out_also_after_the_senders_restart(north, south):
    await match(north, south)
    del north.region.nodes["south"]
    await opt_out(north, "101")
    north.start(source=FEED_ONLY)
    south.start()

    await north.region.settle()

    assert "opted_out_elsewhere" in await card(south, "901")


@in_region
async def test_a_notice_that_is_refused_is_sent_again_without_a_new_connection(north, south):
    async def refuse(_peer, _request):
        raise PeerUnreachableError(NO_SUCH_SERVICE)

    await match(north, south)
    handlers = south.node.peer_handlers() | {"identity.person": refuse}
    south.node.peer_handlers = lambda: handlers
    await opt_out(north, "101")
    assert "opted_out_elsewhere" not in await card(south, "901")

    south.start()
    await north.region.settle()

    assert "opted_out_elsewhere" in await card(south, "901")


@in_region
async def test_a_death_is_told_although_the_worker_runs_before_its_transaction_ends(north, south, monkeypatch):
    await match(north, south)
    index = north.node.ehr.index.store
    report = index.on_death

    def report_and_let_the_worker_run(chart):
        report(chart)
        trio.from_thread.run(north.node.ehr.notices.step, trio_token=token)

    token = trio.lowlevel.current_trio_token()
    monkeypatch.setattr(index, "on_death", report_and_let_the_worker_run)
    await report_death(north, "101")

    assert stops_claim(south, "901")


@in_region
async def test_a_protection_is_the_hospitals_own_and_does_not_travel(north, south):
    await match(north, south)
    assert await north.send("A08", north.pid("101"), f"PD1{'|' * 12}Y") == "AA"
    await north.region.settle()

    assert "opted_out_elsewhere" not in await card(south, "901")


@in_region
async def test_a_possible_match_is_told_nothing(north, south):
    await match(north, south, national="")
    await report_death(north, "101")
    await opt_out(north, "101")

    assert ([*await card(south, "901")], stops_claim(south, "901")) == (["match"], False)
    assert north.node.ehr.notices._notices(north.chart("101")) == {}


@pytest.mark.parametrize("end", ["the EHR takes it back", "the desk knows better"])
@in_region
async def test_a_death_stops_only_claims_and_is_one_task_for_the_desk(north, south, end):
    await match(north, south)
    await report_death(north, "101")
    assert "Penicillin" in await south.see("901")

    await south.decide("died_elsewhere", "done")
    assert (await south.tasks(), stops_claim(south, "901")) == ([], True)

    if end == "the EHR takes it back":
        await report_death(north, "101", "N")
    else:
        await decide(south, "901", "died_elsewhere", "end")
    assert not stops_claim(south, "901")


@in_region
async def test_one_decision_notes_all_deaths_that_a_hospital_has_reported(north, south):
    await match(north, south)
    await north.admit("102", "Tom Lind", "1950-03-04", national="Y456")
    await south.admit("902", "Tom Lind", "1950-03-04", national="Y456")
    await north.region.settle()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(worklist, "_MANY_DEATHS", 2)
        await report_death(north, "101")
        assert [task["kind"] for task in await south.tasks()] == ["died_elsewhere"]
        await report_death(north, "102")
        assert len(await south.tasks()) == 3

        await south.decide("many_deaths", "done")

    assert (await south.tasks(), stops_claim(south, "901"), stops_claim(south, "902")) == ([], True, True)


@in_region
async def test_a_death_that_both_hospitals_have_recorded_is_not_checked_for_each_worklist(north, south):
    await match(north, south)
    await report_death(north, "101")
    await report_death(south, "901")

    assert (await south.tasks(), [*south.node.deaths.received.unseen_deaths()]) == ([], [])


async def hide(north, who, label, **actors):
    key = await north.node.label_keys.get_or_create(who.key)
    draft = Provision(effect="deny", tags=tuple(map(placeholder, labels_meant(label, "deny"))), **actors)
    rule = LabelPlaceholderResolver(north.node.context.state, who.key, key, ()).write(draft, is_exclusion=True)
    assert north.region.chain.do("consent.exclude", Exclude(rule, True), [who], "north").code == "ok"


async def with_diagnoses_at_south(north, south, national="X123"):
    south.start(discovery_partners=("north",))
    ada = await north.register_with_key("101", "Ada Berg", national)
    south.put_fact("901", "Infection", DIAGNOSIS, meta=HIV)
    south.put_fact("901", "Mania", DIAGNOSIS, meta=PSYCHIATRY)
    await south.admit("901", "Ada Berg", national=national)
    await north.region.settle()
    return ada


async def diagnoses(south):
    return [each for each in await south.see("901", DIAGNOSIS) if "." not in each]


@pytest.mark.parametrize(
    ("label", "left"), [("HIV", ["Mania"]), ("PSY", ["Infection"]), ("STD", ["Infection", "Mania"])]
)
@in_region
async def test_a_verified_chart_hides_only_her_topic(north, south, label, left):
    await hide(north, await with_diagnoses_at_south(north, south), label)

    assert await diagnoses(south) == left


@in_region
async def test_a_general_label_may_be_her_topic(north, south):
    south.put_fact("901", "Therapy", DIAGNOSIS, meta={"security": [HIV["security"][0] | {"code": "BH"}]})
    await hide(north, await with_diagnoses_at_south(north, south), "SUD")

    assert await diagnoses(south) == ["Infection", "Mania"]


@in_region
async def test_an_expired_exclusion_does_not_tell_its_topic_to_the_hospital_that_it_named(north, south):
    ada = await with_diagnoses_at_south(north, south)
    context = north.node.context
    await hide(north, ada, "HIV", members=("south",), period=Period(None, context.now_s() + 3600))
    await hide(north, ada, "PSY")
    assert "south" not in north.node.ehr.notices._notices(ada.key)

    north.region.chain.time_ms += 7_200_000

    told = dict(north.node.ehr.notices._notices(ada.key)["south"].topics)
    assert told.keys() == {*labels_meant("PSY", "deny")}


@in_region
async def test_hiding_a_topic_from_a_relative_does_not_keep_it_from_the_relatives_hospital(north, south):
    ada = await with_diagnoses_at_south(north, south)
    son = await south.register_with_key("902", "Tom Lind")
    await hide(north, ada, "HIV")
    await hide(north, ada, "HIV", practitioners=(son.key,))

    assert await diagnoses(south) == ["Mania"]


@pytest.mark.parametrize("why", ["the match is only possible", "she excludes south by name", "it does not say so"])
@in_region
async def test_a_topic_that_is_not_told_hides_all_sensitive_records(north, south, why):
    ada = await with_diagnoses_at_south(north, south, national="" if "possible" in why else "X123")
    if why == "it does not say so":
        await hide(north, ada, "STD")
        await north.keep_private(ada)
    else:
        await hide(north, ada, "HIV", members=("south",) * ("by name" in why))

    assert await diagnoses(south) == []
    told = north.node.ehr.notices._notices(ada.key).values()
    assert "HIV" not in [label for notice in told for label, _ in notice.topics]


@in_region
async def test_a_new_exclusion_hides_all_sensitive_records_until_its_topic_arrives(north, south):
    ada = await with_diagnoses_at_south(north, south)
    await hide(north, ada, "STD")
    assert await diagnoses(south) == ["Infection", "Mania"]

    del north.region.nodes["north"]
    await hide(north, ada, "HIV")
    assert await diagnoses(south) == []

    north.start()
    assert await diagnoses(south) == ["Mania"]
