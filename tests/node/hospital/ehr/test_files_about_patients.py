"""What north's files, and a merge of two different people, mean for south's physicians and for north's desk."""

import json
from functools import partial
from unittest.mock import patch

import pytest

from caretrace.keys.did import encode_did
from cli.commands.record.bundle_reader import BundleError, read_patient_bundle
from node.formats.fhir.patient_matching import Demographics
from node.hospital.ehr.files import FileEntrance
from node.hospital.records.store.derivation_table import iter_chart_versions
from node.settings.config import GatewaySettings, ServiceClientSettings
from tests.support.clinical_files import oru
from tests.support.entrances import (
    ALIVE,
    DEAD,
    MARRIED,
    MERGE,
    PERMISSION,
    PROTECTED,
    REFUSAL,
    UNPROTECTED,
    Said,
    entrances_of,
    is_closed,
    is_dead,
    is_merged,
    is_paused,
    living_at,
    person,
    register,
)
from tests.support.small_ledger import Actor
from tests.support.two_ehrs import in_region

pytestmark = pytest.mark.slow


def bundle_of(resources):
    return {"resourceType": "Bundle", "type": "collection", "entry": [{"resource": each} for each in resources]}


async def admit_at_both(north, south):
    await north.admit("101", "Ada Berg", national="X123", allergy="Penicillin")
    await south.admit("901", "Ada Berg", national="X123")
    assert await south.see("901") == ["Penicillin"]


@pytest.mark.parametrize(("entrance", "said"), [("add hl7", REFUSAL), ("import hl7", PROTECTED)])
@in_region
async def test_a_file_closes_the_chart_until_the_desk_opens_it_and_cannot_close_it_twice(north, south, entrance, said):
    south.start(discovery_partners=("north",))
    await south.gateway()
    async with entrances_of(north) as way:
        await admit_at_both(north, south)
        way_in, file = entrance.split()[0], way.message("101", said, way.days_before(10))

        await way.send_file(way_in, "101", file)
        assert "Penicillin" not in str(await south.see("901"))

        await way.decide("101", "opt_out" if said is REFUSAL else "file_protection", "end", of_chart=True)
        assert [each["effect"] for each in await way.send_file(way_in, "101", file)] == ["ignored"]
        assert (is_closed(north, "101"), await way.tasks("101")) == (False, [])


@pytest.mark.parametrize("entrance", ["import fhir", "http fhir", "http hl7"])
@in_region
async def test_an_undated_protection_pauses_after_its_end_until_the_desk_has_refused_that_very_file(north, entrance):
    async with entrances_of(north) as way:
        await register(north, "101")
        way_in, form = entrance.split()
        first, later = (
            way.message("101", PROTECTED)
            if form == "hl7"
            else json.dumps(bundle_of(way.resources("101", PROTECTED, way.days_before(days))))
            for days in (20, 10)
        )

        async def state_after(file):
            await way.send_file(way_in, "101", file)
            return is_closed(north, "101"), is_paused(north, "101"), len(await way.tasks("101"))

        closed, paused, shared = (True, False, 0), (False, True, 1), (False, False, 0)
        assert await state_after(first) == closed
        await way.decide("101", "file_protection", "end", of_chart=True)
        assert [await state_after(first) for _ in range(2)] == [paused, paused]
        await way.decide("101", "file_refusal", "end")
        assert [await state_after(each) for each in (first, later)] == [shared, paused]
        await way.decide("101", "file_refusal", "done")
        assert await state_after(later) == closed
        await way.decide("101", "file_protection", "end", of_chart=True)
        assert await state_after(later) == paused


@pytest.mark.parametrize(
    ("before", "said", "kind", "right", "wrong", "holds"),
    [
        (REFUSAL, PERMISSION, "file_opt_in", "end", "done", lambda *at: not is_closed(*at)),
        (PROTECTED, UNPROTECTED, "file_unprotected", "end", "done", lambda *at: not is_closed(*at)),
        (PERMISSION, REFUSAL, "file_refusal", "done", "end", is_closed),
        (Said(), DEAD, "file_death", "same", "done", is_dead),
        (DEAD, ALIVE, "file_alive", "end", "done", lambda *at: not is_dead(*at)),
        (Said(), MERGE, "file_merge", "same", "different", is_merged),
        (Said(), MARRIED, "file_name", "same", "done", lambda *at: person(*at).family == "Holm"),
    ],
    ids=lambda each: each if isinstance(each, str) and each.startswith("file") else "",
)
@in_region
async def test_the_desk_says_once_whether_a_file_is_right(north, before, said, kind, right, wrong, holds):
    async with entrances_of(north) as way:
        for mrn, decision in (("101", right), ("102", wrong)):
            await register(north, mrn)
            await register(north, f"{mrn}9")
            await way.send("feed", mrn, before, 20)
            await way.send("http hl7", mrn, said)

            await way.decide(mrn, kind, decision)
            await way.send("http hl7", mrn, said)

            assert (holds(north, mrn), is_paused(north, mrn), await way.tasks(mrn)) == (decision == right, False, [])


@pytest.mark.parametrize(("days_ago", "stays_closed"), [(15, True), (5, False)])
@in_region
async def test_only_a_later_file_ends_a_files_protection_that_the_desk_has_confirmed(north, days_ago, stays_closed):
    async with entrances_of(north) as way:
        await register(north, "101")
        earlier = (("feed", PROTECTED, 40), ("feed", UNPROTECTED, 30), ("http hl7", UNPROTECTED, 20))
        for entrance, said, days in (*earlier, ("http hl7", PROTECTED, 10)):
            await way.send(entrance, "101", said, days)
        await way.decide("101", "file_refusal", "done")

        await way.send("http hl7", "101", UNPROTECTED, days_ago)

        assert (is_closed(north, "101"), await way.tasks("101")) == (stays_closed, [])


@in_region
async def test_a_task_ends_when_the_feed_says_the_same(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        await way.send("http hl7", "101", DEAD)
        await way.send("feed", "101", DEAD)
        assert await way.tasks("101") == []


@in_region
async def test_another_organisations_refusals_pause_sharing_with_one_task(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        for said in (REFUSAL, PROTECTED):
            foreign = Said(pid={3: "X77^^^WEST^MR"}, segments=said.segments)
            assert [each["effect"] for each in await way.send("http hl7", "101", foreign, 10)] == ["paused"]
        assert (is_closed(north, "101"), is_paused(north, "101"), len(await way.tasks("101"))) == (False, True, 1)


@in_region
async def test_a_message_of_the_feed_that_sets_a_restriction_and_ends_all_others_protects_her(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        await way.send("feed", "101", Said(segments=("ARV|1|A|ALL", "ARV|2|A|OI")))
        assert is_closed(north, "101")


@pytest.mark.parametrize("entrance", ["feed", "http hl7"])
@in_region
async def test_another_organisations_ordinary_message_ends_no_protection_and_makes_no_task(north, entrance):
    async with entrances_of(north) as way:
        await register(north, "101")
        await way.send(entrance, "101", PROTECTED, 20)
        await way.send("http hl7", "101", Said(pid={3: "X77^^^WEST^MR"}, segments=UNPROTECTED.segments), 10)
        assert (is_closed(north, "101"), await way.tasks("101")) == (True, [])


@in_region
async def test_a_patient_without_a_label_in_an_export_without_a_manifest_makes_no_task(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        await way.send("export", "101", PROTECTED, 20)
        await way.send("export without a manifest", "101", Said())
        assert (is_closed(north, "101"), await way.tasks("101")) == (True, [])


@in_region
async def test_an_old_copy_of_a_refusal_that_the_ehr_has_withdrawn_only_pauses(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        patient, refusal = way.resources("101", REFUSAL, way.days_before(20))
        for status in ("active", "inactive"):
            await way._by_ehr("101", [patient, refusal | {"status": status}])
            assert is_closed(north, "101") == (status == "active")

        await way.send_file("http", "101", json.dumps(refusal))

        assert (is_closed(north, "101"), is_paused(north, "101")) == (False, True)


@pytest.mark.parametrize(("said", "kind"), [(MARRIED, "file_name"), (DEAD, "file_death")])
@in_region
async def test_one_decision_settles_all_messages_that_say_the_same_also_when_they_come_again(north, said, kind):
    async with entrances_of(north) as way:
        await register(north, "101")
        files = [way.message("101", each, way.days_before(days)) for each, days in ((ALIVE, 9), (said, 8), (said, 7))]
        for each in files:
            await way.send_file("http", "101", each)

        await way.decide("101", kind, "done")
        assert await way.tasks("101") == []

        for each in files:
            await way.send_file("http", "101", each)
        assert await way.tasks("101") == []


@in_region
async def test_a_message_from_before_her_death_makes_no_task(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        await way.send("feed", "101", Said(pid={29: f"{way.days_before(10):%Y%m%d}", 30: "Y"}), 10)
        await way.send("http hl7", "101", ALIVE, 20)
        assert (is_dead(north, "101"), await way.tasks("101")) == (True, [])


@in_region
async def test_an_expired_refusal_and_a_date_in_the_future_count_for_nothing(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        expired = Said(segments=("CON|1|001|||||||||R||20190101||20200101",))
        await way.send("http hl7", "101", expired)
        assert not is_closed(north, "101")

        for said, days_ago in ((PROTECTED, 10), (UNPROTECTED, -400)):
            await way.send("http hl7", "101", said, days_ago)
        assert is_closed(north, "101")


@in_region
async def test_a_files_permission_never_ends_a_refusal_that_the_feed_sends_later(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        await way.send("http hl7", "101", PERMISSION, 10)
        await way.send("feed", "101", REFUSAL, 20)
        assert is_closed(north, "101")


@in_region
async def test_a_file_fills_an_address_and_replaces_its_own_until_the_feed_states_it(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        found = []
        for entrance, street in (("http hl7", "A"), ("http hl7", "B"), ("feed", "B"), ("http hl7", "C")):
            await way.send(entrance, "101", living_at(street))
            found.append(person(north, "101").address[0])
        assert found == ["A", "B", "B", "B"]


@in_region
async def test_an_import_asks_nothing_about_a_message_that_the_feed_would_take(north):
    async with entrances_of(north) as way:
        await register(north, "611")
        await way.send("import hl7", "611", Said(pid={3: "611^^^NORTH^MR~9990001111^^^NHS^NH"}))
        assert "NORTH|611" not in north.node.mrn_index.mrns_of(north.chart("611"))


@pytest.mark.parametrize(("sender", "kept"), [("program", [1, 1]), ("script", [1, 0]), ("person", [0, 0])])
@in_region
async def test_a_first_and_an_unfamiliar_mrn_are_kept_unconfirmed_only_if_their_sender_vouches(north, sender, kept):
    async with entrances_of(north) as way:
        north.region.chain.register(ada := Actor("Ada Berg"), north.name)
        await register(north, "101")
        for did, mrn, is_kept in zip((encode_did(ada.key), way.did("101")), ("urn:a|7", "urn:a|8"), kept, strict=True):
            query = {"patient": did, "number": mrn, "keep": True}
            response = await way.operator.post("/v1/patient-numbers", params=query, json={"sender": sender})
            assert response.json().get("code") == (None if is_kept else "patient.unconfirmed")
            assert bool(north.node.mrn_index.owner(mrn)) == is_kept


@in_region
async def test_a_confirmed_file_matches_no_other_hospitals_did_with_the_chart_of_a_confirmed_mrn(north, south):
    async with entrances_of(north) as way:
        north.region.chain.register(ada := Actor("Ada Berg"), south.name)
        await register(north, "101")
        command = ("record", "import", str(way.file(way.message("101", Said()))), "--confirm", "101", "--patient")
        await way.type(*command, way.did("101"))

        refusal = await way.type(*command, encode_did(ada.key), exit_code=1)

        assert refusal["error"]["code"] == "patient.another"
        assert not north.node.ehr.index.person_of(north.chart("101")).same


@pytest.mark.parametrize(("given", "refusal"), [("Ada", None), ("Eva", "patient.another")])
@in_region
async def test_a_cda_document_without_an_mrn_is_not_imported_but_added_if_its_name_fits(north, given, refusal):
    (path := north.region.folder / "letter.xml").write_text(
        '<ClinicalDocument xmlns="urn:hl7-org:v3"><recordTarget><patientRole><id nullFlavor="UNK"/><patient>'
        f'<name><given>{given}</given><family>Berg</family></name><birthTime value="19600102"/>'
        "</patient></patientRole></recordTarget></ClinicalDocument>"
    )
    async with entrances_of(north) as way:
        await register(north, "101")

        imported = await way.type("record", "import", str(path), "--patient", way.did("101"), exit_code=1)
        added = await way.type("record", "add", str(path), "--patient", way.did("101"), exit_code=int(bool(refusal)))

        assert "caretrace record add" in imported["error"]["hint"]
        assert added.get("error", {}).get("code") == refusal


@in_region
async def test_an_imported_message_does_not_replace_the_name_of_a_later_one(north):
    async with entrances_of(north, is_live=False) as way:
        await register(north, "101")
        await way.send("import hl7", "101", Said(), 20)

        await way.send("import hl7", "101", MARRIED, 30)

        assert person(north, "101").family == "Berg"


@in_region
async def test_an_imported_result_does_not_replace_the_name_of_a_later_message(north):
    async with entrances_of(north, is_live=False) as way:
        await register(north, "101")
        await way.send("import hl7", "101", Said(), 20)
        result = (
            f"MSH|^~\\&|LAB|north|||{way.days_before(30):%Y%m%d%H%M%S}||ORU^R01|1|P|2.6",
            "PID|||101^^^NORTH^MR||Lind^Ada||19600102",
            "OBR|1||7|2823-3^Potassium^LN",
            "OBX|1|NM|2823-3^Potassium^LN||4.1|mmol/L|||||F",
        )

        await way.send_file("import", "101", "\r".join(result))

        assert person(north, "101").family == "Berg"


def results_of(*people):
    """One result for each name and birth date, all under the MRN 101."""
    return b"\r".join(
        oru((f"K{place}", 4.1, "F"), person=f"101^^^NORTH^MR||{each}") for place, each in enumerate(people)
    )


@pytest.mark.parametrize("has_name", [True, False])
@in_region
async def test_an_import_is_refused_if_one_message_has_another_person_under_the_mrn(north, has_name):
    (path := north.region.folder / "results.hl7").write_bytes(results_of("Berg^Ada||19600102", "Stone^Max||19400101"))
    async with entrances_of(north, is_live=False) as way:
        await register(north, "101")
        if not has_name:
            await way.type("patient", "forget", "--patient", way.did("101"), "--yes")
        command = ("record", "import", str(path), "--patient", way.did("101"))

        for more in ((), ("--dry-run",)):
            error = (await way.type(*command, *more, exit_code=1))["error"]
            assert (error["code"], "several people" in error["message"]) == ("patient.unconfirmed", True)
        assert not [*iter_chart_versions(north.node.context.state, north.chart("101"))]

        await way.type(*command, "--confirm", "101")


@in_region
async def test_an_imports_messages_may_have_a_placeholder_and_a_new_family_name(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        results = results_of("Berg^Babygirl||19600102", "Berg^Ada||19600102", "Lind^Ada Marie||19600102")

        assert await way.send_file("import", "101", results.decode()) is not None


@pytest.mark.parametrize("order", [1, -1])
@in_region
async def test_the_newest_message_of_an_imported_file_gives_the_name(north, order):
    async with entrances_of(north, is_live=False) as way:
        await register(north, "101")
        messages = [way.message("101", Said(), way.days_before(30)), way.message("101", MARRIED, way.days_before(20))]

        await way.send_file("import", "101", "\r".join(messages[::order]))

        assert (person(north, "101").family, person(north, "101").former) == ("Holm", ("Berg",))


@in_region
async def test_a_second_mrn_in_a_file_finds_her_although_the_file_changes_nothing_else(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        patient, *_ = way.resources("101", Said())
        query = {"patient": way.did("101"), "number": [f"{north.system}|101", "urn:lab|L-0077"], "keep": True}
        await way.operator.post("/v1/patient-numbers", params=query, json={"people": [patient]})
        assert [each.did for each in north.node.patient_names.by_typed_mrn("l0077")] == [north.chart("101")]


@in_region
async def test_an_old_message_about_an_unidentified_patient_replaces_no_real_name(north):
    async with entrances_of(north, is_live=False) as way:
        for family, given in (("Unknown", "Female"), ("Berg", "Ada")):
            await north.node.registrar.register([f"{north.system}|101"], Demographics(given, family), is_admitted=True)
            await way.send("http hl7", "101", Said(pid={5: f"{family}^{given}"}))
        await way.send("http hl7", "101", Said(pid={5: "Trauma^Female"}))
        assert person(north, "101").name == "Ada Berg"


@pytest.mark.parametrize("is_live", [True, False])
@in_region
async def test_importing_files_again_changes_no_patient_and_makes_no_task(north, is_live):
    facts = (living_at("A"), living_at("B"), MARRIED, DEAD, REFUSAL, PERMISSION, PROTECTED, UNPROTECTED, MERGE)
    async with entrances_of(north, is_live=is_live) as way:
        for mrn in ("101", "1019"):
            await register(north, mrn)
        files = [way.message("101", each) for each in facts]
        states = []
        for _ in range(2):
            told = {change["effect"] for each in files for change in await way.send_file("http", "101", each)}
            states.append((person(north, "101"), is_closed(north, "101"), await way.tasks("101")))
        assert (told, states[1]) == ({"ignored"}, states[0])


@in_region
async def test_after_an_upgrade_a_stored_files_refusal_pauses_and_nothing_else_is_applied(north):
    async with entrances_of(north, stores=("ADT",)) as way:
        stored = {"101": ("http hl7", REFUSAL), "102": ("http fhir", PROTECTED), "103": ("http hl7", DEAD)}
        with patch.object(FileEntrance, "take_file", return_value=[]):
            for mrn, (entrance, said) in stored.items():
                await register(north, mrn)
                await way.send(entrance, mrn, said)
        # The feed's own messages are stored too. They have had their effects, which the feed has ended since.
        await register(north, "104")
        await way.send("feed", "104", Said(segments=(*REFUSAL.segments, "AL1|1|DA|^Latex")))
        await way.send("feed", "104", PERMISSION)
        await register(north, "105")
        await way.send("feed", "105", Said(segments=(*PROTECTED.segments, "AL1|1|DA|^Latex")))
        await way.send("feed", "105", UNPROTECTED)

        await north.node.ehr.stored_files.step()

        assert [each for each in (*stored, "104", "105") if is_paused(north, each)] == ["101", "102"]
        assert not any(is_closed(north, each) or is_dead(north, each) for each in stored)
        assert await way.tasks("103") == []


@in_region
async def test_a_protection_for_a_chart_without_an_mrn_is_refused(north):
    async with entrances_of(north) as way:
        north.region.chain.register(ada := Actor("Ada Berg"), north.name)
        query = {"patient": encode_did(ada.key)}
        patient = {"resourceType": "Patient", **PROTECTED.patient}

        added = await way.operator.post("/v1/records", params=query | {"category": "document"}, json=patient)
        named = await way.operator.post(
            "/v1/patient-numbers", params=query | {"keep": True}, json={"people": [patient]}
        )

        assert [(each.status_code, "no MRN" in each.text) for each in (added, named)] == [(400, True)] * 2


@in_region
async def test_a_consent_that_names_another_member_only_pauses(north, south):
    async with entrances_of(north) as way:
        found = {}
        for mrn, name in enumerate(("South", "north", "St Mária", "x" * 300), 101):
            await register(north, str(mrn))
            await way.send("http fhir", str(mrn), Said(consent={"organization": [{"display": name}]}), 10)
            found[name[:5]] = is_closed(north, str(mrn)), is_paused(north, str(mrn))
        assert found == {"South": (False, True)} | dict.fromkeys(("north", "St Má", "xxxxx"), (True, False))


@in_region
async def test_a_misspelt_label_of_the_ehrs_patient_protects_her(north):
    async with entrances_of(north) as way:
        await register(north, "101")
        await way.send("ehr", "101", Said(patient={"meta": {"securty": [{"code": "R"}]}}))
        assert is_closed(north, "101")
        assert "meta.securty" in north.node.protections.unknown_labels.as_dict()


@pytest.mark.parametrize("kind", ["Bundle", "Patient"])
def test_an_import_refuses_a_misspelt_label_of_its_bundle_or_its_patient(tmp_path, kind):
    misspelt = {kind: {"meta": {"securty": [{"code": "R"}]}}}
    patient = {"resourceType": "Patient", "id": "p", **misspelt.get("Patient", {})}
    (path := tmp_path / "ada.json").write_text(json.dumps(bundle_of([patient]) | misspelt.get("Bundle", {})))

    with pytest.raises(BundleError, match=rf"{kind}\.meta\.securty"):
        read_patient_bundle(path)


@pytest.mark.parametrize(("scope", "family"), [("system/Patient.cu", "Berg"), ("system/Observation.c", "Holm")])
@in_region
async def test_a_service_client_that_may_send_patients_is_a_live_source(north, scope, family):
    programs = {"ehr": ServiceClientSettings(keys="ehr.pem", scopes=(scope,))}
    async with entrances_of(north, is_live=False, gateway=GatewaySettings(programs=programs)) as way:
        await register(north, "101")
        await way.send("http hl7", "101", MARRIED, 10)
        assert (person(north, "101").family, len(await way.tasks("101"))) == (family, int(family == "Berg"))


@in_region
async def test_an_opt_out_for_a_chart_without_an_mrn_is_refused_and_a_stored_one_waits_for_the_mrn(north, caplog):
    async with entrances_of(north) as way:
        north.region.chain.register(ada := Actor("Ada Berg"), north.name)
        did = encode_did(ada.key)
        _, refusal = way.resources("101", REFUSAL)
        add = partial(way.operator.post, "/v1/records", params={"patient": did, "category": "document"}, json=refusal)

        refused = await add()
        assert (refused.status_code, "no MRN" in refused.text) == (400, True)

        with patch.object(FileEntrance, "take_file", return_value=[]):
            stored = (await add(params={"patient": did, "category": "document", "wait": 10})).json()["record"]
        await north.node.ehr.stored_files.step()
        assert f"record {stored}: the file has an opt-out" in caplog.text

        north.put_patient("101", "Ada Berg")
        await north.scan_code("101", ada)
        await north.node.ehr.stored_files.step()
        assert is_paused(north, "101")


# --- A merge of two different people ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "born", "tasks"),
    [
        ("Otto Kern", "1948-07-09", ["merge"]),
        ("Eva Berg", "1960-01-02", ["merge"]),
        ("Ada Berg", "1931-05-06", ["merge"]),
        ("Ada Holm", "1960-01-02", []),
        ("Ada Berg", "1960-01-03", []),
        ("Unknown Female", "1900-01-01", []),
    ],
)
@in_region
async def test_a_merge_of_two_real_people_waits_for_the_desk(north, name, born, tasks):
    await north.admit("101", "Ada Berg")
    await north.admit("1019", name, born)
    await north.merge("1019", "101")
    assert ([each["kind"] for each in await north.tasks()], is_merged(north, "101")) == (tasks, not tasks)


@pytest.mark.parametrize("decision", ["same", "different"])
@in_region
async def test_the_strangers_opt_out_only_pauses_her_chart_until_the_desk_decides(north, decision):
    await north.admit("101", "Ada Berg")
    await north.admit("1019", "Otto Kern", "1948-07-09")
    await north.send("A31", north.pid("1019"), "CON|1|001|||||||||R")
    await north.merge("1019", "101")
    assert (is_closed(north, "101"), is_paused(north, "101")) == (False, True)

    await north.decide("merge", decision)

    assert (is_closed(north, "101"), is_paused(north, "101")) == (decision == "same", False)


@pytest.mark.parametrize("decision", ["same", "different"])
@in_region
async def test_a_stranger_without_a_chart_is_held_and_she_keeps_her_name_either_way(north, decision):
    await north.admit("101", "Ada Berg")
    north.put_patient("1019", "Otto Kern", "1948-07-09")
    await north.send("A28", north.pid("1019"))
    await north.merge("1019", "101")

    await north.decide("overlay", decision)

    assert (north.chart("1019") == north.chart("101"), person(north, "101").name) == (decision == "same", "Ada Berg")
