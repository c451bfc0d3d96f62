"""A patient adds her chart at another hospital to her account with a code. A wrong match gives nobody a chart."""

from unittest.mock import AsyncMock, Mock
from urllib.parse import urlencode

import msgspec
import pytest
import trio
from msgspec.structs import replace

from caretrace.client.matched_charts import list_matched_charts
from caretrace.client.record_lists import RecordListing
from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import EndExclusion, Exclude, Grant, Provision, Revoke
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import Delegate, EndDelegation
from caretrace.protocol.transaction import derived_id
from node.hospital.ehr.identity import activation, activation_upkeep
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.people.linked_charts import ChartLink, StoredChartRelations
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.records.release.read_messages import RecordKeyRequest
from node.ledger.contracts.entries import CONSENTS, PEOPLE, RECORDS
from node.ledger.contracts.standing_denials import find_standing_denials
from node.ledger.views.access import PractitionerChartRights
from tests.support.small_ledger import Actor
from tests.support.two_ehrs import ELI, WORKLIST, Site, in_region

pytestmark = pytest.mark.slow

WITHOUT_LETTERS = {"discovery_partners": ("north",)}
OFFERING = {"discovery_partners": ("north",), "activation_by_letter": True}
SHARED = Provision(effect="permit", members=("east", "south"), actions=("read",), purposes=("TREAT",))
OLA = Actor("ola")
"""A physician of east, who has only the consent. Eli of south also treats the patient."""
IN_DOUBT = ChangeAttribution(0, "Carla Roth", "claim in doubt")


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


async def with_copied_consent(north, south, shared=SHARED):
    ada = await transferred(north, south)
    assert await ask(north, ada, code=await posted_code(north, south, ada)) == "activated"
    north.region.chain.enrol(OLA, "east")
    grants = (Grant(shared, None), Grant(shared, None, south.chart("901"), dated="2026"))
    original, copy = (derived_id(north.region.chain.do("consent.grant", each, [ada], "north").id) for each in grants)
    await north.region.settle()
    assert not is_revoked(south, copy)
    return ada, original, copy


@in_region
async def test_she_gets_no_notice_of_a_chart_that_she_has_added(north, south):
    ada, *_ = await with_copied_consent(north, south)
    north.node.chart_matcher.send_notice = send_notice = AsyncMock()
    (link,) = north.node.relation_store.relations(ada.key).graded

    await north.node.ehr.discovery.store_link(ada.key, link)

    send_notice.assert_not_called()


@in_region
async def test_a_hospital_survives_an_activation_that_ends_while_it_looks_up_the_matches(north, south):
    ada, *_ = await with_copied_consent(north, south)
    chart = south.chart("901")
    finder = south.node.ehr.matches
    look_up = finder._lookups.get

    async def end_and_look_up(*what):
        ended = north.region.chain.do("identity.end_delegation", EndDelegation(chart, ada.key), [ada], "north")
        assert ended.code == "ok"
        return await look_up(*what)

    finder._lookups = Mock(get=end_and_look_up)

    assert await north.node.ehr.matches.of_activated_chart(chart, ada.key) == [ada.key]


def allergy_at(south):
    state = south.region.chain.ledger.state
    record = PEOPLE.get(state, south.chart("901")).newest_record
    while RECORDS.get(state, record).category != "allergy":
        record = RECORDS.get(state, record).previous
    return record


async def read(south, reader, purpose="TREAT"):
    """Present a permit that the ledger has given. No worker runs meanwhile."""
    chain = south.region.chain
    member = PEOPLE.get(chain.ledger.state, reader.key).member
    permit = chain.do("access.request", RequestAccess(allergy_at(south), purpose), [reader], member)
    assert permit.code == "ok"
    try:
        await south.node.key_release.key(member, RecordKeyRequest(derived_id(permit.id), chain.kept.head.height))
    except ReleaseRefusedError as error:
        return error.code
    return "ok"


def is_revoked(site, consent):
    return CONSENTS.get(site.region.chain.ledger.state, consent).ended_ms is not None


async def unlink(site, mrn):
    patient = encode_did(site.chart(mrn))
    tasks = (await site.desk(f"{WORKLIST}?patient={patient}"))["tasks"]
    (task,) = [task for task in tasks if task["kind"] == "matched"]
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
        ({"settings": WITHOUT_LETTERS}, "activation.not_offered"),
        ({"settings": {"activation_by_letter": True}}, "activation.no_chart"),
    ],
)
@in_region
async def test_a_letter_needs_an_identity_check_an_address_the_setting_and_a_match(north, south, case, refusal):
    ada = await transferred(north, south, **case)

    assert (await ask(north, ada), await south.tasks()) == (refusal, [])


async def requests_at_desk(south):
    tasks = (await south.desk(f"{WORKLIST}?patient={encode_did(south.chart('901'))}"))["tasks"]
    return [task for task in tasks if task["kind"] == "hand_over"]


async def code_after_id_check(south, owner):
    check = {"patient": encode_did(south.chart("901")), "key": encode_did(owner.key), "evidence": "photo-id"}
    await south.desk("/v1/patient-files/checks", **check, by="Sam Oke")
    (request,) = await requests_at_desk(south)
    return request.get("code")


@pytest.mark.parametrize("case", [{}, {"address": ""}, {"settings": WITHOUT_LETTERS}])
@in_region
async def test_the_desk_hands_her_the_code_after_its_id_check_for_her_account(north, south, case):
    ada = await transferred(north, south, **case)
    assert await requests_at_desk(south) == []
    await ask(north, ada)
    (request,) = await requests_at_desk(south)
    assert (request["second"]["patient"], request.get("code")) == (encode_did(ada.key), None)
    assert await code_after_id_check(south, OLA) is None

    assert await ask(north, ada, code=await code_after_id_check(south, ada)) == "activated"

    assert await activated_at(north, ada) == ["south"]
    assert await requests_at_desk(south) == await south.tasks() == []


@in_region
async def test_the_desks_code_opens_nothing_once_the_patient_is_protected(north, south):
    ada = await transferred(north, south, settings=WITHOUT_LETTERS)
    await ask(north, ada)
    code = await code_after_id_check(south, ada)

    await south.send("A08", south.pid("901"), f"PD1{'|' * 12}Y")

    assert await requests_at_desk(south) == []
    assert await ask(north, ada, code=code) == "activation.not_offered"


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
async def test_both_officers_learn_who_has_made_the_decision_that_a_hospital_copies(north, south, monkeypatch):
    monkeypatch.setattr(activation_upkeep, "CLIENT_REVOKES_MS", 0)
    ada, original, _ = await with_copied_consent(north, south, replace(SHARED, roles=("west/nurse",)))
    chain = north.region.chain
    chain.register(eva := Actor("eva"), "north")
    for method, payload, signer in (
        ("identity.delegate", Delegate(eva.key, ("read", "consent"), chain.time_s + 3600), ada),
        ("consent.revoke", Revoke(original), eva),
        ("identity.end_delegation", EndDelegation(ada.key, eva.key), ada),
    ):
        assert chain.do(method, payload, [signer], "north").code == "ok"
    await north.region.settle()
    chart = encode_did(south.chart("901"))

    at_north, at_south = [
        (await site.desk(f"/v1/officer/looks?patient={did}&consents=true"))["looks"]
        for site, did in ((north, encode_did(ada.key)), (south, chart))
    ]

    copied = {each["action"]: each for each in at_south if each["patient"] == chart}
    decision = {"consent": IdKind.CONSENT.id(original), "member": "north", "actor": encode_did(eva.key)}
    assert (copied["revoke"]["is_upkeep"], copied["revoke"]["copied_from"]) == (True, decision | {"is_patient": False})
    assert (copied["grant"]["is_patient"], copied["grant"]["groups"]) == (True, ["west/nurse"])
    assert [each["delegate"] for each in at_north if each["action"] == "end-delegation"] == [encode_did(eva.key)]


@in_region
async def test_the_audit_of_the_network_tells_her_own_read_of_an_added_chart_from_that_of_others(north, south):
    ada, _, _ = await with_copied_consent(north, south)
    assert (await read(south, ada, "PATRQT"), await read(south, OLA)) == ("ok", "ok")

    entries = (await south.desk("/v1/audit/network?member=south"))["entries"]

    reads = {each["actor"]: each.get("is_patient", False) for each in entries if each["action"] == "read"}
    assert reads == {encode_did(ada.key): True, encode_did(OLA.key): False}


@in_region
async def test_giving_the_chart_back_ends_its_consents_and_freezes_nothing(north, south):
    ada, _, copy = await with_copied_consent(north, south)

    north.region.chain.do("identity.end_delegation", EndDelegation(south.chart("901"), ada.key), [ada], "north")

    assert (await activated_at(north, ada), is_revoked(south, copy)) == ([], True)
    assert await south.see("901") == ["Latex", "Penicillin"]


@in_region
async def test_a_copy_opens_nothing_once_its_original_is_revoked_but_a_treatment_does(north, south):
    ada, original, copy = await with_copied_consent(north, south)
    assert await read(south, OLA) == "ok"

    north.region.chain.do("consent.revoke", Revoke(original), [ada], "north")

    assert (await read(south, OLA), await read(south, ELI)) == ("consent.denied", "ok")
    assert not south.node.ehr.matches.may_read(OLA.key, south.chart("901"))
    assert not is_revoked(south, copy)


@in_region
async def test_a_frozen_account_neither_reads_nor_shares_nor_erases_its_activated_chart(north, south):
    ada, _, _ = await with_copied_consent(north, south)
    record = allergy_at(south)
    entry = RECORDS.get(south.region.chain.ledger.state, record)

    for is_frozen, code in ((True, "file.frozen"), (False, "ok")):
        await north.node.chart_holds.freeze(ada.key, IN_DOUBT, is_frozen=is_frozen)
        await north.node.chart_holds.step()

        assert (await read(south, ada, "PATRQT"), await read(south, OLA), await read(south, ELI)) == (code, code, "ok")
        assert north.node.release_policies.is_frozen(record, entry) == is_frozen


@in_region
async def test_her_exclusions_bind_the_chart_after_its_hospital_has_lost_the_match(north, south):
    ada, _, _ = await with_copied_consent(north, south)
    south.node.ehr.index.relations.change(south.chart("901"), lambda _: StoredChartRelations())

    exclusion = Exclude(Provision(effect="deny", practitioners=(OLA.key,)), False)
    north.region.chain.do("consent.exclude", exclusion, [ada], "north")

    assert await read(south, OLA) == "record.in_doubt"


@in_region
async def test_an_emergency_reads_the_chart_of_an_undone_match_until_a_person_freezes_it(north, south):
    await with_copied_consent(north, south)
    gateway = await south.gateway()
    allergies = f"/AllergyIntolerance?patient.identifier={south.system}|901"
    patient = (await gateway.ask("ito", "GET", allergies))["entry"][0]["resource"]["patient"]["reference"]
    await unlink(south, "901")
    assert await read(south, ELI) == "file.frozen"

    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "found unconscious"}]
    parameters = {"resourceType": "Parameters", "parameter": said}
    await gateway.ask("ito", "POST", f"/{patient}/$break-the-glass", 201, json=parameters)
    assert "Latex" in (await gateway.send("ito", "GET", allergies)).text

    await south.node.chart_holds.freeze(south.chart("901"), IN_DOUBT)
    assert "Latex" not in (await gateway.send("ito", "GET", allergies)).text


@in_region
async def test_only_a_hospital_with_one_of_her_charts_learns_their_number(north, south):
    ada = await transferred(north, south)
    await north.admit("102", "Ada Berg", national="X123")
    await north.merge("102", "101")

    east = Site(north.region, "east", "2.999.3")
    assert [await each.node.ehr.matches.count_at_sponsor(ada.key) for each in (south, east)] == [2, 1]


@in_region
async def test_she_lifts_an_exception_once_for_both_charts(north, south):
    chain = north.region.chain
    allergies = Provision(effect="deny", categories=("allergy",))
    ada, *consents = await with_copied_consent(north, south, replace(SHARED, provisions=(allergies,)))
    for each in consents:
        chain.do("consent.revoke", Revoke(each), [ada], "north")
    assert await read(south, ELI) == "consent.denied"

    at_east, at_south = (each.provision for each in find_standing_denials(chain.ledger.state, ada.key))
    lift = chain.do("consent.exclude", Exclude(at_south, False), [ada], "north")
    chain.do("consent.end_exclusion", EndExclusion(derived_id(lift.id)), [ada], "north")

    assert await south.see("901") == ["Latex", "Penicillin"]
    assert [each.provision for each in find_standing_denials(chain.ledger.state, south.chart("901"))] == [at_east]


def is_allergy_listed(south, reader):
    ledger = south.region.chain.ledger
    about = (reader.key, PEOPLE.get(ledger.state, reader.key), south.chart("901"), ledger.head.header.time_ms)
    return PractitionerChartRights(ledger.state, *about).covers(allergy_at(south))


@in_region
async def test_a_clinician_whom_her_account_excludes_is_shown_no_record_of_the_activated_chart(north, south):
    chain = north.region.chain
    ada, _, _ = await with_copied_consent(north, south)

    assert is_allergy_listed(south, ELI)

    chain.do("consent.exclude", Exclude(Provision(effect="deny", practitioners=(ELI.key,)), False), [ada], "north")

    assert (is_allergy_listed(south, ELI), is_allergy_listed(south, OLA)) == (False, True)
    assert await south.see("901") == ["Latex", "Penicillin"]


@in_region
async def test_a_third_hospitals_socket_names_the_activated_chart_and_who_may_know_more(north, south):
    ada, _, _ = await with_copied_consent(north, south)
    east = Site(north.region, "east", "2.999.3")
    path = f"/v1/patient-files/matches?patient={encode_did(ada.key)}"

    at_north = await north.desk(path)
    at_east = await east.desk(path)

    assert [each["patient"] for each in at_east["linked"]] == [encode_did(south.chart("901"))]
    assert at_north["linked"] == at_east["linked"]
    assert (at_north["unanswered"], at_east["unanswered"]) == ([], ["north"])


async def listed_on_socket(site, patient, reader, signer=None):
    """The charts that an export for a reader covers on a node's socket, and the hospitals with the gap ``linked``."""

    def get(path, answer, **query):
        return msgspec.convert(trio.from_thread.run(site.desk, f"{path}?{urlencode(query)}"), answer)

    def list_chart(chart):
        return RecordListing([], trio.from_thread.run(site.node.chart_gaps.find, parse_did(chart)).gaps, [], False)

    status = Mock(chain_id=site.region.chain.genesis.chain_id.hex(), member=site.name)
    session = Mock(caller=None, status=status, node=Mock(get=get), open=lambda _: {"signing": (signer or reader).seed})
    await site.region.settle()
    asked = (session, encode_did(patient.key), list_chart, Mock(did=reader.key))
    listings = await trio.to_thread.run_sync(list_matched_charts, *asked)
    gaps = {gap.member for each in listings.values() for gap in each.gaps if gap.cause == "linked"}
    return {*map(parse_did, listings)}, gaps


@in_region
async def test_an_export_of_both_charts_on_a_third_hospitals_socket_has_no_gap_for_its_own_clinician(north, south):
    ada, _, _ = await with_copied_consent(north, south)
    east = Site(north.region, "east", "2.999.3")
    both = {ada.key, south.chart("901")}

    assert await listed_on_socket(east, ada, OLA) == (both, set())
    assert await listed_on_socket(east, ada, ELI) == (both, {"north", "south"})
    assert await listed_on_socket(east, ada, OLA, signer=ELI) == (both, {"north", "south"})


@in_region
async def test_that_export_keeps_the_gap_for_a_chart_that_only_her_other_chart_matches(north, south):
    ada, _, _ = await with_copied_consent(north, south)
    east, west = Site(north.region, "east", "2.999.3"), Site(north.region, "west", "2.999.4")
    west.start(discovery_partners=("south",))
    await west.admit("401", "Ada Berg", national="X123")

    assert await listed_on_socket(east, ada, OLA) == ({ada.key, south.chart("901")}, {"south"})


@in_region
async def test_a_category_that_her_account_excludes_is_not_listed_in_the_activated_chart(north, south):
    chain = north.region.chain
    ada, _, _ = await with_copied_consent(north, south)

    for category, is_listed in (("imaging", True), ("allergy", False)):
        chain.do("consent.exclude", Exclude(Provision(effect="deny", categories=(category,)), False), [ada], "north")

        assert is_allergy_listed(south, ELI) == is_listed


@pytest.mark.parametrize(("member", "mrn"), [("north", "101"), ("south", "901")])
@in_region
async def test_a_death_at_either_hospital_stops_letter_and_code_until_it_is_corrected(north, south, member, mrn):
    ada = await transferred(north, south)
    code = await posted_code(north, south, ada)
    site = getattr(north.region, member)

    assert await site.send("A08", f"{site.pid(mrn)}{'|' * 23}Y") == "AA"
    assert await ask(north, ada) == await ask(north, ada, code=code) == "activation.needs_desk"

    assert await site.send("A08", f"{site.pid(mrn)}{'|' * 23}N") == "AA"
    assert await ask(north, ada, code=code) == "activated"


@in_region
async def test_a_topic_that_her_account_keeps_private_is_not_counted_in_the_activated_chart(north, south):
    ada, _, _ = await with_copied_consent(north, south)
    await south.add_record(south.chart("901"), "laboratory", "HIV")

    async def is_counted_and_has_gap():
        overview = await south.list_records(south.chart("901"), overview="counts")
        return "laboratory" in str(overview), "in_doubt" in str(overview)

    assert await is_counted_and_has_gap() == (True, False)
    await north.keep_private(ada)
    assert await is_counted_and_has_gap() == (False, True)


@in_region
async def test_her_list_has_an_emptied_duplicate_unless_it_is_somebody_elses_chart(north, south):
    ada = await transferred(north, south)
    assert await ask(north, ada, code=await posted_code(north, south, ada)) == "activated"
    index = south.node.ehr.index
    state = south.region.chain.ledger.state
    charts = {}
    for mrn in ("emptied", "refused", "reused"):
        await south.admit(mrn, "Unknown Female", "1900-01-01")
        charts[mrn] = south.chart(mrn)
        emptied = ChartLink(chart=charts[mrn], grade="ended", is_emptied_duplicate=True)
        index.relations.set_link(state, south.chart("901"), emptied)
    for mrn in ("emptied", "refused"):
        south.node.mrn_index.unlink(f"{south.system}|{mrn}")
    index.relations.set_link(state, ada.key, ChartLink(chart=charts["refused"], grade="distinct", by="Carla Roth"))

    listed = south.node.patient_logs.auditable_charts(ada.key)

    assert [mrn for mrn, chart in charts.items() if chart in listed] == ["emptied"]
