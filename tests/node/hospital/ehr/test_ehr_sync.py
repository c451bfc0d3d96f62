"""A hospital's node copies a file from its EHR when somebody may read it, and a search says what is still missing."""

import base64
import threading

import pytest
import trio

from caretrace.protocol.consent import Exclude, Grant, Provision
from node.formats.conversion.sensitive_allergies import UNNAMED_SUBSTANCE
from node.formats.fhir.mrn import DESK_SYSTEM
from node.formats.fhir.patient_matching import traits_of
from node.hospital.ehr.fhir.client import EhrClient
from node.hospital.ehr.fhir.workers import CHARTS_AT_ONCE
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.name_requests import PatientQuery
from node.hospital.people.search_quotas import PatientSearchError
from node.hospital.people.unclaimed import RegistrationOptOut
from tests.support.api_server import until
from tests.support.clinical_files import ccd, encoded
from tests.support.ehr_network import FOR_SOUTH, ehr_town, with_gateway
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.ehr_sync_fixtures import ALLERGY, MAX, MEDICINE, PENICILLIN, copy, searched
from tests.support.mock_ehr import SYSTEM, entry, outcome, patient
from tests.support.patience import PATIENCE_S
from tests.support.provisions import provision
from tests.support.small_ledger import Actor

pytestmark = pytest.mark.slow

BEN = Actor("ben")


@pytest.fixture
async def town(tmp_path):
    async with ehr_town(tmp_path) as made, with_gateway(made):
        yield made


def labelled(code):
    return {"security": [{"system": "http://terminology.hl7.org/CodeSystem/v3-ActCode", "code": code}]}


async def exclude(town, label):
    tag = (await town.north.label_tags.for_rule(PIA.key, label)).tag
    assert (
        town.chain.do("consent.exclude", Exclude(provision("deny", tags=(tag,)), emergency=False), [PIA]).code == "ok"
    )


# --- When -------------------------------------------------------------------------------------------------------------


async def test_nothing_is_copied_before_a_consent_and_searches_are_incomplete_until_the_file_is_here(town):
    town.ehr.put(PENICILLIN, *(entry("Observation", f"o{each}", f"Test {each}") for each in range(7)))
    await town.settle()
    assert (searched(town), (await town.south.chart_gaps.find(PIA.key)).gaps) == ([], [])

    town.grant()
    assert await town.search(ALLERGY) == ([], ["source.copying"])
    await town.source.first.step()
    assert (searched(town), await town.texts(ALLERGY)) == ([ALLERGY], ["Penicillin"])
    assert (await town.search("Observation"), (await town.search("DocumentReference"))[1]) == (
        ([], ["source.copying"]),
        ["source.copying"],
    )

    await town.settle()
    assert await town.texts("Observation") == [f"Test {each}" for each in range(7)]
    assert searched(town)[:4] == [ALLERGY, MEDICINE, "MedicationStatement", "Condition"]
    assert len(searched(town)) == len({*searched(town)}) == 17


async def test_a_file_is_kept_in_step_until_nobody_may_read_it(town):
    active = entry(MEDICINE, "m1", "Methotrexate")
    consent = await copy(town, PENICILLIN, active)
    height = town.chain.kept.head.height
    await town.refresh()
    assert (town.chain.kept.head.height, searched(town).count(ALLERGY)) == (height, 2)

    for status in ("on-hold", "active"):
        town.ehr.put(active | {"status": status})
        await town.refresh()
        assert [each["status"] for each in (await town.search(MEDICINE))[0]] == [status]

    town.chain.revoke(PIA, consent)
    town.ehr.requests.clear()
    await town.refresh()
    assert (searched(town), town.source.progress.files) == ([], {})


async def test_a_node_that_was_stopped_copies_the_files_of_the_consents_that_it_has_missed(town):
    await town.settle()
    town.chain.followers[:] = [each for each in town.chain.followers if each not in town.source.workers]
    town.ehr.put(PENICILLIN)
    town.grant()

    town.start()
    await town.settle()
    assert await town.texts(ALLERGY) == ["Penicillin"]

    town.start()
    town.ehr.requests.clear()
    await town.settle()
    assert (searched(town), await town.texts(ALLERGY)) == ([], ["Penicillin"])


async def test_a_search_starts_the_copy_if_the_number_was_linked_after_the_consent(town):
    town.ehr.put(patient("p2", "4712"), entry(ALLERGY, "a2", "Latex", of="p2"))
    town.chain.register(MAX)
    town.grant(MAX)
    await town.settle()
    await town.north.mrn_index.link(MAX.key, [f"{DESK_SYSTEM}|4712"])

    assert await town.search(ALLERGY, MAX.key) == ([], ["source.copying"])
    await town.settle()
    assert await town.texts(ALLERGY, MAX.key) == ["Latex"]


async def test_an_emergency_gets_allergies_while_other_files_hang(town):
    released = threading.Event()
    hanging = []

    def hang(path):
        if "patient=slow" in path:
            hanging.append(path)
            released.wait(PATIENCE_S)

    town.ehr.put(PENICILLIN)
    town.ehr.intercept = hang
    for number in range(CHARTS_AT_ONCE + 1):
        town.ehr.put(patient(f"slow{number}", f"90{number}"))
        await town.link(other := Actor(f"slow {number}"), f"90{number}")
        town.grant(other)
    async with trio.open_nursery() as nursery:
        for each in town.source.workers:
            nursery.start_soon(each.run)
        await until(lambda: len(hanging) == CHARTS_AT_ONCE)

        await town.open_emergency()
        await until(lambda: ALLERGY in getattr(town.source.progress.files.get(PIA.key), "readings", ()))
        assert (await town.texts(ALLERGY), len(hanging)) == (["Penicillin"], CHARTS_AT_ONCE)

        released.set()
        await until(lambda: town.source.metrics().followed == CHARTS_AT_ONCE + 2 and not town.source.metrics().waiting)
        nursery.cancel_scope.cancel()


async def test_another_hospital_s_patient_is_copied_only_as_far_as_they_permit_and_is_not_asked_again(town):
    town.chain.register(MAX, "south")
    await town.north.mrn_index.link(MAX.key, [f"{SYSTEM}|4712"])
    town.ehr.put(patient("p2", "4712"), entry(ALLERGY, "a2", "Latex", "p2"), entry("Condition", "c2", "Asthma", "p2"))

    def grant(root):
        assert town.chain.do("consent.grant", Grant(root, None), [MAX], "south").code == "ok"

    grant(FOR_SOUTH)
    await town.settle()
    # A gap would tell that north knows this patient.
    assert (searched(town), (await town.south.chart_gaps.find(MAX.key)).gaps) == ([], [])

    adding = {"members": ("north",), "actions": ("correct",), "purposes": ("TREAT",)}
    grant(Provision(effect="permit", categories=("allergy",), **adding))
    await town.settle()
    height = town.chain.kept.head.height
    await town.refresh()
    assert (town.chain.kept.head.height, await town.problems()) == (height, [("Condition/c2", "record.not_permitted")])
    assert await town.texts(ALLERGY, MAX.key) == ["Latex"]

    grant(Provision(effect="permit", **adding))
    await town.settle()
    assert await town.texts("Condition", MAX.key) == ["Asthma"]


# --- What -------------------------------------------------------------------------------------------------------------


async def test_only_a_read_that_finds_nothing_withdraws_a_record(town):
    names = ("Deleted", "Hidden", "Moved", "Forbidden", "Kept")
    await copy(town, *(entry(ALLERGY, each, each) for each in names))
    town.ehr.delete(f"{ALLERGY}/Deleted")
    town.ehr.put(entry(ALLERGY, "Moved", "Moved", of="p2"))
    hidden = {name: town.ehr.resources.pop(name) for name in (f"{ALLERGY}/Hidden", f"{ALLERGY}/Forbidden")}
    town.ehr.intercept = {
        f"{ALLERGY}/Hidden": (200, {}, hidden[f"{ALLERGY}/Hidden"]),
        f"{ALLERGY}/Forbidden": outcome(403, "no"),
    }.get

    await town.refresh()
    found, codes = await town.search(ALLERGY)
    assert (sorted(each["code"]["text"] for each in found), codes) == (
        ["Forbidden", "Hidden", "Kept"],
        ["source.refused"],
    )
    assert await town.problems() == [(f"{ALLERGY}/Forbidden", "source.refused")]

    town.ehr.put(*hidden.values(), entry(ALLERGY, "Deleted", "Deleted"))
    await town.refresh()
    assert (await town.texts(ALLERGY), await town.problems()) == (["Deleted", "Forbidden", "Hidden", "Kept"], [])


async def test_resources_that_share_an_identifier_stay_apart_also_after_the_ehr_has_moved(town):
    order = {"identifier": [{"system": "urn:orders", "value": "77"}]}
    await copy(town, entry(ALLERGY, "1", "Rash", **order), entry(ALLERGY, "2", "Anaphylaxis", **order))
    assert await town.texts(ALLERGY) == ["Anaphylaxis", "Rash"]

    town.ehr.put(entry(ALLERGY, "1", "Hives", **order))
    town.ehr.base = town.ehr.base.replace("127.0.0.1", "localhost")
    town.start()
    await town.refresh()
    assert await town.texts(ALLERGY) == ["Anaphylaxis", "Hives"]


@pytest.mark.parametrize(
    ("attachments", "gaps"),
    [
        ([{"contentType": "application/XML; charset=utf-8", "url": "Binary/lost"}], ["source.refused"]),
        (
            [{"contentType": "text/xml", "url": "Binary/lost"}, {"contentType": "text/plain", "data": "SGk="}],
            ["source.refused"],
        ),
        ([{"contentType": "text/xml", "data": encoded(ccd().replace(b"4711", b"9999"))}], ["source.refused"]),
        ([{"contentType": "application/pdf", "url": "Binary/lost"}], []),
    ],
    ids=["missing", "only as text", "another patient's", "a scan"],
)
async def test_a_document_that_is_not_copied_is_a_gap_in_the_allergies_if_it_may_be_a_ccda(town, attachments, gaps):
    await copy(
        town, entry("DocumentReference", "d1", "Summary", content=[{"attachment": each} for each in attachments])
    )

    assert await town.problems()
    assert (await town.search(ALLERGY))[1] == gaps


@pytest.mark.parametrize(("has_scope", "gaps"), [(True, ["source.refused"]), (False, [])])
async def test_refused_documents_are_a_gap_in_the_allergies_unless_the_ehr_shares_none(
    town, monkeypatch, has_scope, gaps
):
    monkeypatch.setattr(EhrClient, "lacks_scope", lambda _, kind: kind == "DocumentReference" and not has_scope)
    town.ehr.intercept = lambda path: outcome(403, "restricted") if path.startswith("DocumentReference") else None

    await copy(town, PENICILLIN)

    assert (await town.search(ALLERGY))[1] == gaps
    assert "source.refused" in (await town.search("DocumentReference"))[1]


async def test_a_prescription_gets_its_medicine_and_a_letter_its_document_also_later(town):
    def letter(own_id, url):
        return entry(
            "DocumentReference", own_id, "Letter", content=[{"attachment": {"url": url, "contentType": "text/plain"}}]
        )

    data = base64.b64encode(b"Dear colleague").decode()
    await copy(
        town,
        entry(MEDICINE, "m1", "", medicationReference={"reference": "Medication/x1"}),
        {"resourceType": "Medication", "id": "x1", "code": {"text": "Warfarin"}},
        letter("d1", f"{town.ehr.base}/Binary/b1"),
    )
    ((prescription,), codes) = await town.search(MEDICINE)
    assert (prescription["contained"][0]["code"]["text"], codes) == ("Warfarin", [])
    assert await town.problems() == [("DocumentReference/d1", "source.part_missing")]

    town.ehr.put({"resourceType": "Binary", "id": "b1", "contentType": "text/plain", "data": data})
    await town.refresh()
    found, codes = await town.search("DocumentReference")
    (current,) = [each for each in found if each["type"].get("text") == "Letter" and each["status"] == "current"]
    binary = current["content"][0]["attachment"]["url"].rpartition("/")[2]
    document = await town.gateway.send("ito", "GET", f"/Binary/{binary}", headers={"accept": "text/plain"})
    assert (document.text, codes, await town.problems()) == ("Dear colleague", [], [])


@pytest.mark.parametrize("stay", [{"reference": "Encounter/e1"}, {"identifier": {"system": "urn:stays", "value": "9"}}])
async def test_an_allergy_has_the_labels_of_its_stay_from_the_first_moment(town, stay):
    await exclude(town, "PSY")
    number = [{"system": "urn:stays", "value": "9"}]
    town.ehr.put(PENICILLIN, entry(ALLERGY, "a2", "Apples", encounter=stay))
    town.ehr.put(entry("Encounter", "e1", "Stay", meta=labelled("PSY"), identifier=number))
    town.grant()

    await town.source.pulls.pull(PIA.key, [ALLERGY])

    found, gaps = await town.search(ALLERGY)
    assert ([each["code"]["text"] for each in found], gaps) == (["Penicillin"], ["source.copying"])
    await town.north.conversions.step()
    assert await town.texts(ALLERGY) == ["Penicillin", UNNAMED_SUBSTANCE]
    assert f"{ALLERGY}/a2" in (await town.source.progress.copies(PIA.key)).entries


async def test_results_have_the_labels_of_their_report(town):
    await exclude(town, "HIV")
    report = entry("DiagnosticReport", "r1", "Panel", meta=labelled("HIV"), result=[{"reference": "Observation/o1"}])
    await copy(town, report, entry("Observation", "o1", "Count"), entry("Observation", "o2", "Potassium"))

    assert await town.texts("Observation") == ["Potassium"]


# --- Problems ---------------------------------------------------------------------------------------------------------


async def test_a_refused_resource_holds_up_no_other_and_is_shown_until_the_ehr_corrects_it(town):
    stranger = entry(ALLERGY, "a2", "Latex", patient={"reference": "Patient/p2"})
    bundle = {"resourceType": "Bundle", "entry": [{"resource": each} for each in (PENICILLIN, stranger)]}
    town.ehr.intercept = lambda path: (200, {}, bundle) if path.startswith(f"{ALLERGY}?") else None
    await copy(town, PENICILLIN)

    found, codes = await town.search(ALLERGY)
    assert ([each["code"]["text"] for each in found], codes) == (["Penicillin"], ["source.refused"])
    assert (await town.problems(), await town.texts("Condition")) == ([(f"{ALLERGY}/a2", "fhir.other_patient")], [])
    assert "caretrace source problems" in str([*town.source.conditions()])

    town.ehr.intercept = lambda _: None
    await town.refresh()
    assert (await town.texts(ALLERGY), [*town.source.conditions()]) == (["Penicillin"], [])


async def test_a_resource_that_the_ehr_has_moved_to_another_patient_is_a_question_that_a_person_answers(town):
    await copy(town, entry("Condition", "c1", "Asthma"))
    await town.link(MAX, "4712")
    town.ehr.put(patient("p2", "4712"), entry("Condition", "c1", "Asthma", of="p2"))
    town.grant(MAX)
    await town.settle()
    ((_, question),) = await town.source.problems()
    assert (question.code, await town.search("Condition", MAX.key)) == ("record.unclear", ([], ["source.refused"]))

    await town.source.request_sync(MAX.key, {"Condition/c1": question.candidates[0]})
    await town.settle()

    assert (await town.texts("Condition", MAX.key), await town.texts("Condition")) == (["Asthma"], [])
    assert (await town.problems(), town.source.progress.files[MAX.key].answers) == ([], {})


@pytest.mark.parametrize(
    ("people", "code"),
    [
        ([patient("p1", "47110")], "source.no_patient"),
        ([patient("p2", "4711", given="Tom")], "source.several_patients"),
        ([patient("p1", "4711", born="1990-01-01")], "patient.unconfirmed"),
        (
            [patient("p1", "4711") | {"identifier": [{"system": SYSTEM, "value": e} for e in ("4711", "4712")]}],
            "patient.another",
        ),
    ],
)
async def test_nothing_is_copied_unless_it_is_certain_who_the_patient_is(town, people, code):
    await town.link(MAX, "4712")
    await town.north.mrn_index.learn(PIA.key, [f"{SYSTEM}|4711"], traits_of([patient("p1", "4711")]))
    await copy(town, PENICILLIN, *people)

    assert (await town.search(ALLERGY), await town.problems()) == (([], ["source.identity"]), [("Patient", code)])


async def test_problems_end_when_nobody_may_read_the_file(town):
    consent = await copy(town, patient("p1", "47110"))
    assert await town.problems() == [("Patient", "source.no_patient")]

    town.chain.revoke(PIA, consent)
    await town.refresh()

    assert await town.problems() == []


async def test_a_patient_whom_the_ehr_has_merged_gets_the_records_of_both(town):
    link = [{"type": "replaced-by", "other": {"reference": "Patient/p2"}}]
    merged = patient("p1", "4711") | {"link": link}
    await copy(town, merged, patient("p2", "4712"), PENICILLIN, entry(ALLERGY, "a2", "Latex", of="p2"))

    assert await town.texts(ALLERGY) == ["Latex", "Penicillin"]


async def test_an_outage_shows_in_searches_and_in_the_status_and_ends_by_itself(town):
    town.ehr.intercept = lambda _: outcome(502, "bad gateway")
    await copy(town, PENICILLIN)
    assert await town.search(ALLERGY) == ([], ["source.unreachable"])
    assert ("status 502" in str([*town.source.conditions()]), town.source.metrics().waiting) == (True, 1)

    town.ehr.intercept = lambda _: None
    await town.settle()
    assert (await town.texts(ALLERGY), [*town.source.conditions()], town.source.metrics().waiting) == (
        ["Penicillin"],
        [],
        0,
    )

    town.ehr.intercept = lambda _: outcome(502, "bad gateway")
    town.source.client.answered_ms = 0
    await town.probe()
    assert "status 502" in str([*town.source.conditions()])


async def test_a_type_that_fails_or_is_refused_holds_up_no_other(town):
    answers = {ALLERGY: outcome(500, "oops"), "Observation": outcome(400, "code is required")}
    town.ehr.intercept = lambda path: answers.get(path.partition("?")[0])
    laboratory = [{"coding": [{"code": "laboratory"}]}]
    await copy(
        town, PENICILLIN, entry("Condition", "c1", "Asthma"), entry("Observation", "o1", "K", category=laboratory)
    )
    assert await town.texts("Condition") == ["Asthma"]
    assert [(await town.search(each))[1] for each in answers] == [["source.unreachable"], ["source.refused"]]

    answers.clear()
    town.start(searches=(ALLERGY, "Observation?category=laboratory", "Observation?category=vital-signs"))
    await town.refresh()
    results, codes = await town.search("Observation")
    assert (await town.texts(ALLERGY), len(results), codes) == (["Penicillin"], 1, ["source.not_copied"])


async def test_a_type_that_is_no_longer_searched_is_no_longer_a_problem(town):
    town.ehr.intercept = lambda path: outcome(404, "unknown type") if path.startswith("Device?") else None
    await copy(town)
    assert await town.problems() == [("Device", "source.refused")]

    town.start(searches=(ALLERGY,))
    await town.refresh()

    assert await town.problems() == []


async def test_a_hospital_with_a_source_that_does_not_answer_makes_a_search_incomplete_also_after_a_restart(town):
    town.grant()
    await town.search(ALLERGY)
    del town.south.peers.nodes["north"]
    south = town.south
    restarted = type(south.chart_gaps)(
        south.context, south.data_keys, south.relation_store, south.pending_allergies, south.scrubber
    )

    assert await town.search(ALLERGY) == ([], ["source.unreachable"])
    assert [(each.member, each.cause) for each in (await restarted.find(PIA.key)).gaps] == [("north", "unreachable")]


async def test_the_patient_s_hospital_is_a_gap_if_it_is_down_before_the_first_request(town):
    town.grant()
    del town.south.peers.nodes["north"]
    await town.south.chart_gaps.find(MAX.key)

    assert [await town.search(ALLERGY) for _ in range(2)] == [([], ["source.unreachable"])] * 2


# --- Patients without a key -------------------------------------------------------------------------------------------


@pytest.fixture
def unconscious(town):
    town.start(registers=True)
    town.chain.enrol(BEN)
    town.ehr.put(patient("p7", "5007", "Müller", "Una"), entry(ALLERGY, "a7", "Penicillin", of="p7"))

    async def search(name="Una Mueller"):
        found, silent = await town.south.patient_search.find(
            PatientQuery("", name, "9.2.1951"), BEN.key, everywhere=True
        )
        return [each.did for each in found], "north" in silent

    return search


async def test_another_hospital_finds_a_patient_whom_only_the_ehr_knows_and_reads_their_allergies(town, unconscious):
    town.ehr.put(patient("p8", "5008", "Other", "Otto"))
    (did,), is_silent = await unconscious()
    await town.open_emergency(did)
    await town.source.first.step()

    assert (await town.texts(ALLERGY, did), is_silent, await unconscious()) == (["Penicillin"], False, ([did], False))
    assert town.north.patient_search.names.by_mrn(f"{SYSTEM}|5008") is None


async def test_an_ehr_that_requires_the_family_name_is_asked_with_it(town, unconscious):
    town.ehr.intercept = lambda path: (
        outcome(400, "too vague") if "birthdate" in path and "family" not in path else None
    )

    assert len((await unconscious("Müller, Una"))[0]) == 1


async def test_an_ehr_that_is_down_is_no_answer_but_hides_no_patient_whom_the_node_knows(town, unconscious):
    working = town.ehr.intercept

    def down(_):
        return outcome(502, "bad gateway")

    town.ehr.intercept = down
    assert await unconscious() == ([], True)

    town.ehr.intercept = working
    found = await unconscious()
    town.ehr.intercept = down
    assert await unconscious() == found != ([], False)


@pytest.mark.parametrize(
    "numbers", [[], [{"system": "urn:other", "value": "9"}], [{"system": SYSTEM, "value": "0000"}]]
)
async def test_a_patient_of_the_ehr_without_a_usable_number_does_not_count_as_nobody(
    town, unconscious, numbers, caplog
):
    town.ehr.put(patient("p9", "", "Ohne", "Nora") | {"identifier": numbers})

    assert (await unconscious("Nora Ohne"), await unconscious("Nina Niemand")) == (([], True), ([], False))
    assert "no MRN in patient_number_system" in caplog.text


async def test_an_emergency_at_the_own_hospital_finds_the_patient_by_the_number_alone(town, unconscious):
    town.chain.enrol(own := Actor("ina"), "north")

    ((match,), silent) = await town.north.patient_search.find(PatientQuery("5007"), own.key, everywhere=True)

    assert (match.name, silent, await unconscious()) == ("Una Müller", [], ([match.did], False))
    with pytest.raises(PatientSearchError, match="give the name and the birth date"):
        await town.north.patient_search.find(PatientQuery("5999"), own.key, everywhere=True)


async def test_an_objection_stops_the_copies_of_an_unclaimed_file(town, unconscious):
    (did,), _ = await unconscious()
    town.ehr.requests.clear()
    await town.open_emergency(did)
    town.north.registrar.objections.add(RegistrationOptOut(f"{SYSTEM}|5007", ChangeAttribution(0, "desk", "")))

    await town.settle()

    assert searched(town) == []


async def test_the_name_of_a_patient_who_has_objected_is_not_taken_from_the_ehr(town, unconscious):
    town.north.registrar.objections.add(RegistrationOptOut(f"{SYSTEM}|5007", ChangeAttribution(0, "desk", "")))

    assert await unconscious() == ([], False)
    assert town.north.patient_search.names.by_mrn(f"{SYSTEM}|5007") is None
