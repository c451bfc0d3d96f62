"""A private topic in an allergy reaches no excluded reader, who still learns of the allergy."""

import json
from base64 import b64decode
from unittest.mock import patch

import pytest
from starlette.datastructures import Headers

from caretrace.protocol.consent import Exclude, Period, Revoke
from caretrace.protocol.ids import IdKind
from node.formats.analysis.identity_keys import NO_IDENTITY_KEYS
from node.formats.conversion import cda, hl7_messages
from node.formats.conversion.originals import assign_fact_ids, convert_cda_or_hl7v2
from node.formats.conversion.sensitive_allergies import UNNAMED_SUBSTANCE
from node.formats.fhir.elements import values_at
from node.hospital.records.derivation import planner
from node.hospital.records.derivation.converter import RecordConverter
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.executor import IngestExecutor
from node.hospital.records.ingest.planner import IngestItem
from node.hospital.records.ingest.request import IMPORT, IngestEntry
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import RecordMetadata
from node.servers.api.uploaded_files import with_file_name
from tests.support.clinical_files import ccd, cda_allergy, cda_code, hl7_message, letter
from tests.support.converting_town import converting_town
from tests.support.ehr_network import FOR_SOUTH
from tests.support.fhir_gateways import PIA
from tests.support.mock_ehr import entry
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.two_ehrs import HIV

ALLERGY = "AllergyIntolerance"
REACTION = f'<entryRelationship typeCode="MFST"><observation>{cda_code("HIV rash", "value")}</observation>'
ORIGINALS = {
    "message": hl7_message("ADT^A60", "IAM|1||^Sulfa|SV|HIV rash~Hives", "NTE|1||Her HIV", "NTE|2||test is positive"),
    "document": ccd(("48765-2", cda_allergy("Sulfa", more=f"{REACTION}</entryRelationship>"))),
}


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path) as made:
        yield made


def allergy(substance, action="A", day=1):
    return hl7_message("ADT^A60", f"IAM|1|DA|^{substance}|||{action}", sent=f"2026030{day}1200")


async def exclude_hiv(town):
    town.exclude(tags=await town.north.label_tags.for_record(PIA.key, ("HIV",)))


async def words_read(town, *words):
    documents, _ = await town.resources("DocumentReference")
    files = [b64decode(data) for document in documents for data in values_at(document, "content.attachment.data")]
    everything = str((await town.resources(ALLERGY), documents, files))
    return [word for word in words if word in everything]


async def ingest_unseparated(town, content):
    with (
        patch.object(hl7_messages, "separate_sensitive_text", return_value=[]),
        patch.object(cda, "separate_sensitive_text", return_value=[]),
    ):
        return await town.ingest(content)


async def convert_again(town, original):
    await RecordConverter(town.north.ingest_components).convert(original, again=True)
    await town.settle()


async def test_an_excluded_reader_gets_the_substance_the_severity_and_the_other_reactions(town):
    words = ["Sulfa", "severe", "Hives", "HIV rash", "Her HIV", "is positive"]
    await town.ingest(ORIGINALS["message"])
    assert await words_read(town, *words) == words

    await exclude_hiv(town)

    assert await words_read(town, *words) == ["Sulfa", "severe", "Hives"]


@pytest.mark.parametrize("kind", ORIGINALS)
async def test_converting_again_opens_a_stored_allergy_but_not_its_version_with_the_word(town, kind):
    original = await ingest_unseparated(town, ORIGINALS[kind])
    old_version = await town.record_of(ALLERGY, "Sulfa")
    assert await town.can_read(old_version)
    await exclude_hiv(town)
    assert await town.search(ALLERGY) == []

    await convert_again(town, original)
    height = town.chain.kept.head.height
    await convert_again(town, original)

    assert town.chain.kept.head.height == height
    assert (await town.search(ALLERGY), await words_read(town, "HIV rash")) == (["Sulfa"], [])
    assert not await town.can_read(old_version)


async def test_converting_again_keeps_a_label_that_a_person_has_given_the_allergy(town):
    original = await town.ingest(ORIGINALS["message"])
    record = await town.record_of(ALLERGY, "Sulfa")
    components = town.north.ingest_components
    chart = IngestRecordLookup(components.fact_store, PIA.key)
    labelled = RecordMetadata(patient=PIA.key, categories=(), sensitivities=("HIV",))
    await IngestExecutor(components).register_again(chart, IdKind.RECORD.id(record), labelled)
    await exclude_hiv(town)

    await convert_again(town, original)

    assert await town.search(ALLERGY) == [UNNAMED_SUBSTANCE]


@pytest.mark.parametrize("how", ["erased", "hidden"])
async def test_converting_again_does_not_bring_back_an_allergy_without_an_id_that_the_patient_has_closed(town, how):
    original = await ingest_unseparated(town, ORIGINALS["document"].replace(b'<id root="a"/>', b""))
    await close(town, "Sulfa", how)

    await convert_again(town, original)

    assert await words_read(town, "Sulfa") == []


async def close(town, substance, how):
    record = await town.record_of(ALLERGY, substance)
    if how == "erased":
        await town.erase(record)
    else:
        town.exclude(records=(record,))


async def test_a_secret_substance_has_a_stand_in_until_the_last_one_is_withdrawn(town):
    for substance in ("Abacavir", "Nevirapine"):
        await town.ingest(allergy(substance))
    assert await town.search(ALLERGY) == ["Abacavir", "Nevirapine", UNNAMED_SUBSTANCE]
    await exclude_hiv(town)

    await town.ingest(allergy("Abacavir", "D", day=2))
    assert (await town.search(ALLERGY), await words_read(town, "Abacavir", "Nevirapine")) == ([UNNAMED_SUBSTANCE], [])

    await town.ingest(allergy("Nevirapine", "D", day=3))
    assert await town.search(ALLERGY) == []


@pytest.mark.parametrize("step", [1, -1])
async def test_a_stand_in_ends_when_a_later_document_refutes_its_allergy(town, step):
    refuted = cda_allergy("Abacavir", attributes='negationInd="true"')
    documents = [ccd(("48765-2", cda_allergy("Abacavir"))), ccd(("48765-2", refuted), own_id="2", day="20260401")]

    for document in documents[::step]:
        await town.ingest(document)

    assert await town.search(ALLERGY) == ["Abacavir"]


@pytest.mark.parametrize("how", ["erased", "hidden"])
async def test_an_allergy_that_the_patient_has_closed_itself_leaves_no_stand_in(town, how):
    await town.ingest(allergy("Abacavir"))

    await close(town, "Abacavir", how)

    assert await town.search(ALLERGY) == []


def fhir_allergy(substance="Penicillin", **more):
    return json.dumps(entry(ALLERGY, "allergy-of-pia", substance, recordedDate="2020-01-02") | more).encode()


IN_A_NOTE = {"note": [{"text": "Began with her HIV therapy"}]}
NARRATIVE = {"text": {"status": "generated", "div": "<div>Abacavir, for HIV</div>"}}


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ({"reaction": [{"manifestation": [{"text": "Hives"}], "description": "HIV rash"}]}, "Penicillin"),
        (NARRATIVE, "Penicillin"),
        (NARRATIVE | {"code": {"coding": [{"code": "190521"}]}}, UNNAMED_SUBSTANCE),
    ],
)
async def test_the_redacted_copy_of_a_fhir_allergy_has_the_topic_nowhere(town, more, expected):
    await town.ingest(fhir_allergy(**more))
    await exclude_hiv(town)

    assert (await town.search(ALLERGY), await words_read(town, "HIV", "Abacavir", "190521")) == ([expected], [])


async def test_a_fhir_allergy_outlasts_the_label_that_was_guessed_for_its_visit(town):
    visit = {"resourceType": "Encounter", "id": "visit-of-pia", "status": "finished", "type": [{"text": "HIV clinic"}]}
    allergy = fhir_allergy(encounter={"reference": "Encounter/visit-of-pia"})
    _, whole = await town.ingest_together([json.dumps(visit).encode(), allergy])
    await exclude_hiv(town)

    assert (await town.search(ALLERGY), await town.can_read(whole.deposited.record)) == (["Penicillin"], False)


async def test_an_allergy_refers_to_its_visit_as_an_encounter_even_if_the_reader_may_not_read_that(town):
    visit = {"resourceType": "Encounter", "id": "visit-of-pia", "status": "finished"}
    allergy = fhir_allergy(encounter={"reference": "Encounter/visit-of-pia"})
    stored, _ = await town.ingest_together([json.dumps(visit).encode(), allergy])
    town.exclude(records=(stored.deposited.record,))

    (found,), _ = await town.resources(ALLERGY)

    assert found["encounter"]["reference"].startswith("Encounter/")


def coded(name):
    return {"text": name, "coding": [{"system": "urn:oid:2.999.9", "code": "Ziagen"}]}


@pytest.mark.parametrize(
    ("earlier", "later", "expected"),
    [
        (IN_A_NOTE, fhir_allergy(id="second-allergy", criticality="high"), ["Penicillin"]),
        (IN_A_NOTE, allergy("Penicillin"), ["Penicillin"]),
        (IN_A_NOTE | {"meta": HIV}, fhir_allergy(id="second-allergy", criticality="high"), [UNNAMED_SUBSTANCE]),
        (IN_A_NOTE | {"meta": HIV}, allergy("Penicillin"), [UNNAMED_SUBSTANCE]),
        ({"code": coded("Abacavir")}, fhir_allergy(id="second-allergy", code=coded("Abamune")), [UNNAMED_SUBSTANCE]),
    ],
    ids=["FHIR", "converted", "stated, FHIR", "stated, converted", "a brand"],
)
async def test_only_a_stated_label_of_a_similar_record_closes_an_allergy(town, earlier, later, expected):
    first = await town.ingest(fhir_allergy(**earlier))
    await town.ingest(later)
    await exclude_hiv(town)
    assert {*await town.search(ALLERGY)} == {*expected}

    await town.erase(first)

    assert await town.search(ALLERGY) == [UNNAMED_SUBSTANCE]


@pytest.mark.parametrize(("stated", "expected"), [((), ["Latex"]), (("HIV",), [UNNAMED_SUBSTANCE])])
async def test_only_a_stated_label_of_an_imported_letter_closes_its_replacements_allergy(town, stated, expected):
    plain = letter(b"She has an HIV infection", contentType="text/plain") | {"id": "first-letter"}
    replaces = [{"code": "replaces", "target": {"reference": "DocumentReference/first-letter"}}]
    summary = letter(ccd(("48765-2", cda_allergy("Latex")))) | {"id": "second-letter", "relatesTo": replaces}
    await town.ingest(json.dumps(plain).encode(), *stated)
    replacement = await town.ingest(json.dumps(summary).encode())
    await exclude_hiv(town)

    assert (await town.search(ALLERGY), await town.can_read(replacement)) == (expected, False)


@pytest.mark.parametrize("content", [fhir_allergy(), allergy("Penicillin")], ids=["FHIR", "converted"])
async def test_an_allergy_outlasts_the_label_that_was_guessed_from_its_files_name(town, content):
    headers = Headers({"content-disposition": "attachment; filename=hiv-clinic.txt"})
    about, _ = with_file_name(RecordMetadata(patient=PIA.key, categories=()), headers)
    item = IngestItem(content=content, resource=None, facts=NO_IDENTITY_KEYS, about=about, is_unclassified=True)
    (whole,) = await IngestService(town.north.ingest_components).ingest([IngestEntry(item, IMPORT, converts=True)])
    await town.settle()
    await exclude_hiv(town)

    assert (await town.search(ALLERGY), await town.can_read(whole.deposited.record)) == (["Penicillin"], False)


async def test_a_redacted_copy_follows_each_version_of_its_allergy(town):
    await exclude_hiv(town)
    withdrawn = {"verificationStatus": {"coding": [{"code": "entered-in-error"}]}}
    versions = [{"criticality": "low"}, IN_A_NOTE | {"criticality": "high"}, {"criticality": "unable-to-assess"}]

    for day, version in enumerate(versions, 1):
        await town.ingest(fhir_allergy(meta={"lastUpdated": f"2026-01-0{day}T12:00:00Z"}, **version))
        found, _ = await town.resources(ALLERGY)
        assert [each["criticality"] for each in found] == [version["criticality"]]

    await town.ingest(fhir_allergy(meta={"lastUpdated": "2026-01-09T12:00:00Z"}, **withdrawn))
    assert await town.search(ALLERGY) == []


@pytest.mark.parametrize("how", ["erased", "hidden", "labelled by the sender", "labelled by staff"])
async def test_a_fhir_allergy_that_is_closed_by_more_than_a_guess_leaves_no_copy(town, how):
    allergy = fhir_allergy(**IN_A_NOTE, meta=HIV if how == "labelled by the sender" else {})
    await town.ingest(allergy, *["HIV"] * (how == "labelled by staff"))
    if how in ("erased", "hidden"):
        await close(town, "Penicillin", how)
    await exclude_hiv(town)

    assert await town.search(ALLERGY) == [UNNAMED_SUBSTANCE] * how.startswith("labelled")


LABELLED = {
    "FHIR": lambda name: fhir_allergy(name, id=name.replace(" ", "-")),
    "message": allergy,
    "document": lambda name: ccd(("48765-2", cda_allergy(name)), own_id=name),
}


@pytest.mark.parametrize("kind", LABELLED)
async def test_a_stated_label_leaves_a_stand_in_that_only_excluded_readers_get(town, kind):
    await town.ingest(LABELLED[kind]("Co-trimoxazole"), "HIV")
    assert await town.search(ALLERGY) == ["Co-trimoxazole"]

    await exclude_hiv(town)

    assert (await town.search(ALLERGY), await words_read(town, "trimoxazole", "HIV")) == ([UNNAMED_SUBSTANCE], [])


@pytest.mark.parametrize("kind", ["FHIR", "message"])
async def test_a_labelled_denial_of_allergies_leaves_no_stand_in(town, kind):
    await exclude_hiv(town)

    await town.ingest(LABELLED[kind]("No known allergies"), "HIV")

    assert await town.search(ALLERGY) == []


async def test_an_upgrade_adds_the_stand_in_of_a_labelled_message_which_ends_with_its_allergy(town):
    await exclude_hiv(town)
    with patch.object(planner, "with_stand_ins", lambda _, *named: named):
        await town.ingest(allergy("Co-trimoxazole"), "HIV")
    assert await town.search(ALLERGY) == []

    await town.start_upgraded()
    assert await town.search(ALLERGY) == [UNNAMED_SUBSTANCE]

    await town.ingest(allergy("Co-trimoxazole", "D", day=2), "HIV")
    assert await town.search(ALLERGY) == []


def test_neither_a_stand_in_nor_its_id_tells_the_substance_or_the_topic():
    def stand_in_of(substance):
        (conversion,) = convert_cda_or_hl7v2(allergy(substance))
        _, (stand_in, own_id) = assign_fact_ids(conversion, "chart")
        return stand_in.resource, own_id

    assert stand_in_of("Abacavir") == stand_in_of("Clozapine")


@pytest.mark.parametrize("is_tried", [False, True])
@pytest.mark.parametrize(
    "content",
    [fhir_allergy(code={"text": "Abacavir"}), hl7_message("ADT^A60", "IAM|1||^Abacavir", person="")],
    ids=["FHIR", "HL7"],
)
async def test_a_stand_in_that_its_hospital_may_not_add_is_a_gap_for_every_reader_until_it_may(town, content, is_tried):
    async def gaps():
        _, outcomes = await town.resources(ALLERGY, guest.key)
        codes = (code for each in outcomes for code in values_at(each, "issue.details.coding.code"))
        return [code for code in codes if code.startswith("source.")]

    adding = provision("permit", members=("north",), actions=("correct",), purposes=("TREAT",))
    town.chain.register(guest := Actor("Guest"), "south")
    town.chain.grant(guest, FOR_SOUTH, "south")
    consent = town.chain.grant(guest, adding, "south")
    town.stop()
    await town.ingest(content, patient=guest)
    private = provision("deny", actions=("read",), tags=await town.north.label_tags.for_record(guest.key, ("HIV",)))
    assert town.chain.do("consent.revoke", Revoke(consent), [guest], "south").code == "ok"
    if is_tried:
        await town.start_workers()

    assert await gaps() == ["source.allergy_withheld"]
    assert town.chain.do("consent.exclude", Exclude(private, emergency=False), [guest], "south").code == "ok"
    assert await gaps() == ["source.allergy_withheld"]
    assert "ask the patient about allergies before you prescribe" in str(await town.resources(ALLERGY, guest.key))

    town.chain.grant(guest, adding, "south")
    with patch.multiple("node.hospital.ehr.gaps", REREAD_S=0, CONVERSION_WAIT_S=0):
        assert await gaps() == ["source.copying"]
    await town.start_workers()
    assert await town.search(ALLERGY, guest.key) == [UNNAMED_SUBSTANCE]


NONE_KNOWN = {
    "FHIR": fhir_allergy("NKDA", id="none-known", recordedDate="2026-03-01"),
    "message": hl7_message("ADT^A60", f"IAM|1|DA|^NKA{'|' * 10}20260301"),
    "document": ccd(("48765-2", cda_allergy("No known allergies"))),
}


@pytest.mark.parametrize("kind", NONE_KNOWN)
@pytest.mark.parametrize("how", ["id", "days"])
async def test_no_known_allergy_does_not_stand_where_an_allergy_is_hidden(town, kind, how):
    hidden = await town.ingest(fhir_allergy())
    await town.ingest(NONE_KNOWN[kind])
    await town.ingest(fhir_allergy("NKDA", id="but", recordedDate="2026-03-02", note=[{"text": "Latex: anaphylaxis"}]))
    town.exclude(days=Period(20190101, 20191231))
    town.exclude(records=(await town.ingest(b"The wound has healed."),))
    assert len(await town.search(ALLERGY)) == 3

    town.exclude(**{"records": (hidden,)} if how == "id" else {"days": Period(20200101, 20200131)})

    found, _ = await town.resources(ALLERGY)
    assert [each["note"][0]["text"] for each in found] == ["Latex: anaphylaxis"]
