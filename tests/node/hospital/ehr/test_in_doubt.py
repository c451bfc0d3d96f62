"""North cannot tell whether it may share something of Ada's. South has admitted her, and reads by the treatment."""

import json
from base64 import b64encode

import pytest
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.keys.encryption import Same, make_link
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import ALWAYS, Exclude
from caretrace.protocol.emergency import OpenEmergency, SealedWords
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import Delegate, LinkIdentity
from caretrace.protocol.record import HoldRecord, RequestErasure
from caretrace.protocol.transaction import derived_id
from node.formats.analysis.identity_keys import NO_IDENTITY_KEYS
from node.formats.conversion.sensitive_allergies import UNNAMED_SUBSTANCE
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.executor import IngestExecutor
from node.hospital.records.ingest.planner import IngestItem
from node.hospital.records.ingest.request import IMPORT, IngestEntry, IngestOptions
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.derivation_table import iter_chart_versions
from node.ledger.contracts.entries import ACCESSES
from node.ledger.contracts.record_state import load_versions, require_record
from node.settings.config import EhrSettings
from tests.support import signing_clients
from tests.support.api_server import services_of
from tests.support.clinical_files import ccd, cda_allergy, hl7_message
from tests.support.governance_ledger import vote_out
from tests.support.hospitals import content_of, erasures_of
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.two_ehrs import ALLERGY, DIAGNOSIS, ELI, Site, in_region

pytestmark = pytest.mark.slow

GAP = "record.in_doubt"
SNOMED = "http://snomed.info/sct"
PICTURE = b"\x89PNG\r\n\x1a\n" + bytes(64)


def require_ok(outcome):
    assert outcome.code == "ok", outcome


def start(north, **settings):
    usual = {"fhir": north.ehr.base, "searches": (ALLERGY, DIAGNOSIS), "fresh_seconds": 3600}
    north.start(source=EhrSettings(**usual | settings))


async def convert_stored(north):
    for worker in (north.node.conversions, north.node.reconversions, north.node.conversions):
        await worker.step()


async def admit(north, south, **settings):
    """Ada has a key at north, and one allergy and one diagnosis there."""
    start(north, **settings)
    south.start(discovery_partners=("north",))
    ada = await north.register_with_key("101", "Ada Berg", national="X123", allergy="Penicillin")
    north.put_fact("101", "Asthma", DIAGNOSIS)
    await north.report("A01", "101")
    await south.admit("901", "Ada Berg", national="X123")
    return ada


def labelled(code, system="urn:north:codes"):
    return {"meta": {"security": [{"system": system, "code": code}]}}


async def add_gout(north, code, **system):
    north.put_fact("101", "Gout", DIAGNOSIS, **labelled(code, **system))
    north.put_fact("101", "Latex", **labelled(code, **system))
    await north.report("A08", "101")
    await north.region.settle()
    await north.node.conversions.step()


async def types_in_doubt(site, patient):
    await site.region.settle()
    gaps = (await site.list_records(patient.key, overview="counts")).get("incomplete", ())
    return [each["types"] for each in gaps if each["cause"] == "in_doubt"]


async def conditions_of(site):
    await site.node.ehr.count_questions()
    return [each.code for each in site.node.ehr.conditions()]


# --- Confidentiality codes --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("code", ["V", "sens"])
@in_region
async def test_a_code_withholds_all_but_allergies_from_other_hospitals_until_she_consents(north, south, code):
    ada = await admit(north, south)
    await add_gout(north, code)
    assert (await south.see("901", DIAGNOSIS), await south.see("901")) == (["Asthma", GAP], ["Latex", "Penicillin"])
    assert await north.see("101", DIAGNOSIS) == ["Asthma", "Gout"]
    assert "in_doubt" in [each["cause"] for each in (await south.list_records(ada.key))["incomplete"]]

    north.region.chain.grant(ada, provision(members=("south",), purposes=("TREAT",)))

    assert await south.see("901", DIAGNOSIS) == ["Asthma", "Gout"]


@in_region
async def test_an_unknown_element_in_meta_counts_as_an_unknown_code(north, south):
    await admit(north, south)
    north.put_fact("101", "Gout", DIAGNOSIS, meta={"securty": [{"code": "V"}]})
    await north.report("A08", "101")
    await north.region.settle()
    assert await south.see("901", DIAGNOSIS) == ["Asthma", GAP]

    start(north, confidentiality_codes={"meta-securty": "N"})

    assert "Gout" in await south.see("901", DIAGNOSIS)


@in_region
async def test_standard_codes_withhold_nothing(north, south):
    await admit(north, south)
    for code in ("R", "N", "PSY", "VIP", "HTEST", "Normal"):
        north.put_fact("101", code, DIAGNOSIS, **labelled(code))
    await add_gout(north, "PATRPT", system="http://terminology.hl7.org/CodeSystem/v3-ObservationValue")

    assert await south.see("901", DIAGNOSIS) == ["Asthma", "Gout", "HTEST", "N", "Normal", "PSY", "R", "VIP"]
    assert "questions_open" not in await conditions_of(north)


@in_region
async def test_the_operators_task_outlasts_a_start_and_a_harmless_code_opens_its_records_at_once(north, south):
    await admit(north, south)
    await add_gout(north, "SENS")
    await north.region.settle()
    start(north)
    assert "questions_open" in await conditions_of(north)

    start(north, confidentiality_codes={"sens": "N"})

    assert await south.see("901", DIAGNOSIS) == ["Asthma", "Gout"]
    assert "questions_open" not in await conditions_of(north)


@pytest.mark.parametrize(
    ("codes", "last"), [({"V": "V"}, GAP), ({"V": "R"}, "Gout"), ({"V": "R", "SENS": "V"}, GAP), ({"V": "N"}, GAP)]
)
@in_region
async def test_very_restricted_is_a_task_until_the_operator_confirms_or_lowers_it(north, south, codes, last):
    await admit(north, south)
    await add_gout(north, "V")
    assert "questions_open" in await conditions_of(north)

    start(north, confidentiality_codes=codes)
    await convert_stored(north)

    assert await south.see("901", DIAGNOSIS) == ["Asthma", last]
    assert "questions_open" not in await conditions_of(north)


@pytest.mark.parametrize(("hides_it", "found"), [(True, ["Asthma"]), (False, ["Asthma", "Gout", "Psoriasis"])])
@in_region
async def test_a_code_that_is_mapped_to_a_topic_labels_stored_and_new_records(north, south, hides_it, found):
    ada = await admit(north, south)
    if hides_it:
        await north.keep_private(ada)
    await add_gout(north, "SENS")
    await north.region.settle()
    start(north, confidentiality_codes={"SENS": "HIV"})
    assert "Gout" not in await south.see("901", DIAGNOSIS)

    await convert_stored(north)
    north.put_fact("101", "Psoriasis", DIAGNOSIS, **labelled("SENS"))
    await north.report("A08", "101")

    assert await south.see("901", DIAGNOSIS) == found


async def readable_texts(site, patient):
    await site.region.settle()
    gateway = await site.gateway()
    versions = map(IdKind.RECORD.id, iter_chart_versions(site.region.chain.kept.state, patient.key))
    answers = [await gateway.send("ito", "GET", f"/Binary/{each}") for each in versions]
    return [each.text for each in answers if each.is_success]


@in_region
async def test_a_very_restricted_summary_does_not_withhold_the_texts_of_the_next_one(north, south):
    ada = await admit(north, south)
    for level, day, text in (("V", "20250101", "Lives in a shelter"), ("N", "20260101", "Walks daily")):
        content = ccd(("29762-2", f"<text>{text}</text>"), own_id=level, day=day, level=level)
        about = RecordMetadata(patient=ada.key, categories=())
        item = IngestItem(content=content, resource=None, facts=NO_IDENTITY_KEYS, about=about, is_unclassified=True)
        await IngestService(north.node.ingest_components).ingest([IngestEntry(item, IMPORT, converts=True)])
        await convert_stored(north)

    texts = await readable_texts(south, ada)

    assert [sum(words in each for each in texts) for words in ("shelter", "Walks daily")] == [0, 2]


@in_region
async def test_a_very_restricted_letter_does_not_withhold_the_next_one_of_its_type(north, south):
    ada = await admit(north, south, mllp_store=("MDM",), mllp="127.0.0.1:1")
    for number, (code, text) in enumerate((("V", "Lives in a shelter"), ("", "Walks daily"))):
        header = f"MSH|^~\\&|HIS|north|CT|north|20261201120000||MDM^T02|{number}|P|2.5"
        letter = f"TXA|1|PN|TX|2026110{number + 1}||||||||E{number}|||||AU|{code}\rOBX|1|TX|||{text}||||||F"
        message = f"{header}\r{north.pid('101')}\r{letter}"
        assert b"MSA|AA" in await north.node.ehr.admissions.handle_message(message.encode())
        await north.region.settle()
        await north.node.conversions.step()

    texts = await readable_texts(south, ada)

    assert [sum(words in each for each in texts) for words in ("shelter", "Walks daily")] == [0, 1]


@in_region
async def test_one_withheld_letter_warns_only_of_a_letter_and_leaves_nothing_that_fails_to_open(north, south):
    ada = await admit(north, south, mllp_store=("MDM",), mllp="127.0.0.1:1")
    header = "MSH|^~\\&|HIS|north|CT|north|20261201120000||MDM^T02|1|P|2.5"
    letter = "TXA|1|PN|TX|20261101||||||||E1|||||AU|0^Normal^L\rOBX|1|TX|||Walks daily||||||F"
    message = f"{header}\r{north.pid('101')}\r{letter}"
    assert b"MSA|AA" in await north.node.ehr.admissions.handle_message(message.encode())
    await north.region.settle()
    await north.node.conversions.step()

    assert await types_in_doubt(south, ada) == [["DocumentReference"]]
    kinds = (await south.list_records(ada.key, overview="counts"))["kinds"]
    assert {each["category"] for each in kinds} == {"allergy", "condition"}
    assert await south.see("901") == ["Penicillin"]


@in_region
async def test_a_withheld_summary_warns_of_its_withheld_facts_and_not_of_its_allergies(north, south):
    ada = await admit(north, south)
    sections = (("48765-2", cda_allergy("Latex")), ("10160-0", "<text>Ramipril 5 mg</text>"))
    about = RecordMetadata(patient=ada.key, categories=())
    content = ccd(*sections, level="V")
    item = IngestItem(content=content, resource=None, facts=NO_IDENTITY_KEYS, about=about, is_unclassified=True)
    await IngestService(north.node.ingest_components).ingest([IngestEntry(item, IMPORT, converts=True)])
    await convert_stored(north)

    (types,) = await types_in_doubt(south, ada)

    assert [each in types for each in ("DocumentReference", "MedicationStatement", ALLERGY)] == [True, True, False]


async def send_result(north, confidentiality="", code="LAB473"):
    header = "MSH|^~\\&|LIS|north|CT|north|20261201120000||ORU^R01|1|P|2.5"
    order = f"ORC|RE{'|' * 27}{confidentiality}\rOBR|1||7|{code}^Screen|||20261201080000"
    message = f"{header}\r{north.pid('101')}\r{order}\rOBX|1|ST|{code}^Screen||Reactive||||||F"
    assert b"MSA|AA" in await north.node.ehr.admissions.handle_message(message.encode())
    await north.region.settle()
    await north.node.conversions.step()


async def results(site, mrn):
    """Neither hospital searches its EHR for results, which is a gap of its own."""
    return [each for each in await site.see(mrn, "Observation") if each != "source.not_copied"]


@pytest.mark.parametrize("code", ["V", "SENS"])
@in_region
async def test_the_code_of_a_message_covers_its_results(north, south, code):
    await admit(north, south, mllp_store=("ORU",), mllp="127.0.0.1:1")

    await send_result(north, code)

    assert await results(south, "901") == [GAP]
    assert await results(north, "101") == ["Screen"]


@in_region
async def test_naming_a_sensitive_test_labels_its_stored_results(north, south):
    feed = {"mllp_store": ("ORU",), "mllp": "127.0.0.1:1"}
    await north.keep_private(await admit(north, south, **feed))
    await convert_stored(north)
    await send_result(north)
    assert await results(south, "901") == ["Screen"]

    start(north, sensitive_tests={"LAB473": "HIV"}, **feed)
    await convert_stored(north)

    assert await results(south, "901") == []


@pytest.mark.parametrize("code", ["V", "SENS"])
@in_region
async def test_an_upgrade_finds_the_codes_of_stored_records(north, south, code, monkeypatch):
    await admit(north, south)
    with monkeypatch.context() as earlier:
        earlier.setattr("node.hospital.records.ingest.uploads.causes_of_doubt", lambda _: ())
        await add_gout(north, code)
        assert await south.see("901", DIAGNOSIS) == ["Asthma", "Gout"]

    await convert_stored(north)

    assert await south.see("901", DIAGNOSIS) == ["Asthma", GAP]


# --- Scans ------------------------------------------------------------------------------------------------------------


async def add_file(north, ada, content=PICTURE, *labels):
    about = RecordMetadata(patient=ada.key, categories=("document",), sensitivities=labels)
    entry = IngestEntry(IngestItem(content=content, resource=None, facts=NO_IDENTITY_KEYS, about=about), IMPORT)
    ingest = IngestService(north.node.ingest_components)
    made = await ingest.ingest_stream(content_of(content), entry, IngestOptions(), once=False)
    return made.deposited.record


async def readable(site, *records):
    await site.region.settle()
    gateway = await site.gateway()
    return [(await gateway.send("ito", "GET", f"/Binary/{IdKind.RECORD.id(each)}")).is_success for each in records]


@in_region
async def test_a_scan_is_withheld_while_she_hides_a_topic_until_somebody_has_checked_it(north, south):
    ada = await admit(north, south)
    scan, letter = await add_file(north, ada), await add_file(north, ada, b"The wound has healed.")
    assert (await readable(south, scan, letter), await north.tasks()) == ([True, True], [])

    await north.keep_private(ada)

    assert (await readable(south, scan, letter), await readable(north, scan)) == ([False, True], [True])
    assert GAP in await south.see("901", "DocumentReference")
    assert await types_in_doubt(south, ada) == [["DocumentReference"]]
    assert [(each["kind"], each["records"]) for each in await north.tasks()] == [("scan", [IdKind.RECORD.id(scan)])]

    await IngestService(north.node.ingest_components).reclassify(scan, (), ("HIV",), "Ruth Meier")
    await convert_stored(north)

    assert (await readable(south, scan), await north.tasks()) == ([True], [])


async def hide_from_north(north, ada):
    """An exclusion of everybody leaves what is unchecked to the custodian's clinicians."""
    await north.keep_private(ada)
    rule = provision("deny", members=("north",), tags=((await north.node.label_tags.for_rule(ada.key, "HIV")).tag,))
    require_ok(north.region.chain.do("consent.exclude", Exclude(rule, True), [ada], "north"))


async def add_original(north, ada, content):
    about = RecordMetadata(patient=ada.key, categories=())
    item = IngestItem(content=content, resource=None, facts=NO_IDENTITY_KEYS, about=about, is_unclassified=True)
    await IngestService(north.node.ingest_components).ingest([IngestEntry(item, IMPORT, converts=True)])
    return next(iter_chart_versions(north.region.chain.kept.state, ada.key))


async def add_message_with_a_scan(north, ada, *segments):
    scan = f"OBX|2|ED|SC^Outside letter||^image^png^Base64^{b64encode(PICTURE).decode()}||||||F"
    return await add_original(north, ada, "\r".join((*segments, scan)).encode())


LETTER = (
    "MSH|^~\\&|DOC|NORTH|||20260105080000||MDM^T02|1|P|2.5.1",
    "PID|1||101",
    "TXA|1|SC^Outside letter|IM|20260105||||||||D1|||||AU",
)
REPORT = (
    "MSH|^~\\&|LAB|NORTH|||20260105080000||ORU^R01|1|P|2.5.1",
    "PID|1||101",
    "OBR|1||R1|K^Potassium|||20260105||||||||||||||||||F",
    "OBX|1|NM|K^Potassium||4.1|mmol/L|||||F",
)


@pytest.mark.parametrize("segments", [LETTER, REPORT], ids=["letter", "report"])
@in_region
async def test_a_scan_withholds_the_message_that_carries_it_until_somebody_has_checked_it(north, south, segments):
    ada = await admit(north, south)
    message = await add_message_with_a_scan(north, ada, *segments)
    await convert_stored(north)
    assert await readable(north, message) == [True]

    await hide_from_north(north, ada)

    assert await readable(north, message) == [False]
    assert await types_in_doubt(north, ada) == [["DocumentReference"]]
    assert ("Potassium" in await north.see("101", "Observation")) == (segments is REPORT)
    assert await north.see("101") == ["Penicillin"]
    ((scan,),) = [each["records"] for each in await north.tasks()]

    await IngestService(north.node.ingest_components).reclassify(IdKind.RECORD.parse(scan), (), ("HIV",), "Ruth Meier")

    assert (await types_in_doubt(north, ada), await north.tasks()) == ([], [])
    assert await readable(north, IdKind.RECORD.parse(scan)) == [True]


@in_region
async def test_a_message_with_a_scan_is_withheld_before_its_conversion(north, south):
    ada = await admit(north, south)
    message = await add_message_with_a_scan(north, ada, *LETTER)
    assert await readable(north, message) == [True]

    await hide_from_north(north, ada)

    assert await readable(north, message) == [False]
    assert await types_in_doubt(north, ada) == [["Composition", "DocumentReference"]]


@in_region
async def test_a_message_whose_scan_is_not_converted_is_withheld_until_somebody_has_checked_it(north, south):
    ada = await admit(north, south)
    await hide_from_north(north, ada)
    message = await add_message_with_a_scan(north, ada, LETTER[0].replace("MDM^T02", "VXU^V04"), LETTER[1])
    await convert_stored(north)
    assert await readable(north, message) == [False]
    assert [each["records"] for each in await north.tasks()] == [[IdKind.RECORD.id(message)]]

    await IngestService(north.node.ingest_components).reclassify(message, (), ("HIV",), "Ruth Meier")
    await convert_stored(north)

    newest = load_versions(north.node.context.state, message)[-1]
    assert not north.node.release_policies.for_request().of_record(newest, None).is_unreadable
    assert await north.tasks() == []


@pytest.mark.parametrize(("reader", "is_readable"), [("south", False), ("east", True)])
@in_region
async def test_a_scan_is_withheld_only_from_those_from_whom_she_hides_something(north, south, reader, is_readable):
    ada = await admit(north, south)
    scan = await add_file(north, ada)

    rule = provision("deny", members=(reader,), categories=("genetics",))
    assert north.region.chain.do("consent.exclude", Exclude(rule, False), [ada], "north").code == "ok"

    assert await readable(south, scan) == [is_readable]


@pytest.mark.parametrize("home", ["north", "south"])
@in_region
async def test_a_delegate_is_listed_only_what_he_can_open(north, south, home):
    ada = await admit(north, south)
    chain = north.region.chain
    chain.register(son := Actor("Piotr"), home)
    require_ok(chain.do("identity.delegate", Delegate(son.key, ("read",), chain.time_s + 86_400), [ada], "north"))
    about = RecordMetadata(patient=ada.key, categories=())
    content = ccd(
        ("48765-2", "<text>Latex, Kiwi</text>", cda_allergy("Latex"), cda_allergy("Kiwi", "b")),
    )
    item = IngestItem(content=content, resource=None, facts=NO_IDENTITY_KEYS, about=about, is_unclassified=True)
    await IngestService(north.node.ingest_components).ingest([IngestEntry(item, IMPORT, converts=True)])
    await convert_stored(north)
    await add_file(north, ada)
    name_of = north.node.ingest_components.held.derivations.name_of
    fact = next(each for each in iter_chart_versions(chain.kept.state, ada.key) if name_of(each).startswith(ALLERGY))
    for hidden in ({"records": (fact,)}, {"categories": ("genetics",)}):
        require_ok(
            chain.do(
                "consent.exclude", Exclude(provision("deny", practitioners=(son.key,), **hidden), False), [ada], "north"
            )
        )

    await north.region.settle()
    site = {"north": north, "south": south}[home]
    listed = await site.list_records(ada.key, son, overview="counts")

    assert {each["category"]: each["count"] for each in listed["kinds"]} == {"allergy": 2, "condition": 1}
    assert "in_doubt" not in [each["cause"] for each in listed.get("incomplete", ())]


async def preview(site, patient, reader):
    await site.region.settle()
    services = services_of(site.node, site.region.chain)
    async with signing_clients.letting_people_in(services, site.region.folder / "people.sock") as client:
        request = client.build_request("GET", "/v1/sensitive-records", params={"patient": encode_did(patient.key)})
        request.headers.update(signing_clients.signature(reader, request, created=services.wall_ms() // 1000))
        shown = (await client.send(request)).json()
    return len(shown["records"]), len(shown.get("unchecked", ()))


@in_region
async def test_the_preview_tells_a_delegate_nothing_that_she_hides_in_another_chart(north, south):
    ada = await admit(north, south)
    chain = north.region.chain
    chain.register(at_south := Actor("Ada at south"), "south")
    same = Same(chain.genesis.chain_id, ada.key, at_south.key)
    link = make_link(same, at_south.seed, at_south.key, [north.node.custodian.encryption_key])
    require_ok(chain.do("identity.link", LinkIdentity(link), [ada], "north"))
    await north.node.link_exchange.step()
    chain.register(son := Actor("Piotr"), "north")
    require_ok(chain.do("identity.delegate", Delegate(son.key, ("read",), chain.time_s + 86_400), [ada], "north"))
    await add_file(north, ada)
    await add_file(north, ada, b"The test is reactive.", "HIV")
    assert await preview(north, ada, son) == (1, 0)

    topic = await south.node.label_tags.for_rule(at_south.key, "HIV")
    rule = provision("deny", practitioners=(son.key,), tags=(topic.tag,))
    require_ok(chain.do("consent.exclude", Exclude(rule, False), [at_south], "south"))

    assert (await preview(north, ada, ada), await preview(north, ada, son)) == ((1, 1), (0, 0))


# --- Unknown codes ---------------------------------------------------------------------------------------------------


async def add_bare_code(north, code="86406008"):
    north.put_fact("101", "Bare", DIAGNOSIS)
    north.ehr.put(north.ehr.resources["Condition/Bare"] | {"code": {"coding": [{"system": SNOMED, "code": code}]}})
    await north.report("A08", "101")
    await north.region.settle()


async def count_diagnoses(site, patient):
    await site.region.settle()
    kinds = (await site.list_records(patient.key, overview="counts"))["kinds"]
    return sum(each["count"] for each in kinds if each["category"] == "condition")


@in_region
async def test_a_bare_code_is_served_and_is_no_task_while_she_hides_nothing(north, south):
    ada = await admit(north, south)
    await add_bare_code(north)

    assert (await count_diagnoses(south, ada), await types_in_doubt(south, ada)) == (2, [])
    assert "questions_open" not in await conditions_of(north)


@pytest.mark.parametrize(("label", "count"), [("N", 2), ("PSY", 2), ("HIV", 1)])
@in_region
async def test_a_bare_code_is_withheld_despite_a_consent_until_the_operator_labels_it(north, south, label, count):
    ada = await admit(north, south)
    await north.keep_private(ada)
    north.region.chain.grant(ada, provision(members=("south",), purposes=("TREAT",)))
    await add_bare_code(north)
    assert (await count_diagnoses(south, ada), await types_in_doubt(south, ada)) == (1, [["Condition"]])
    assert "questions_open" in await conditions_of(north)

    start(north, sensitive_tests={"86406008": label})
    await convert_stored(north)

    assert (await count_diagnoses(south, ada), await types_in_doubt(south, ada)) == (count, [])
    assert "questions_open" not in await conditions_of(north)


def summary_with_a_bare_code(own_id="1"):
    value = '<value xsi:type="CD" code="86406008" codeSystem="2.16.840.1.113883.6.96"/>'
    observation = f'<observation moodCode="EVN"><id root="p{own_id}"/>{value}</observation>'
    return ccd(
        ("11450-4", f'<act><entryRelationship typeCode="SUBJ">{observation}</entryRelationship></act>'), own_id=own_id
    )


async def add_letter_with_a_bare_code(north, ada, own_id="1"):
    letter = await add_original(north, ada, summary_with_a_bare_code(own_id))
    await convert_stored(north)
    return letter


def wrapped(content, status="current"):
    attachment = {"contentType": "application/xml", "data": b64encode(content).decode()}
    resource = {"resourceType": "DocumentReference", "status": status, "content": [{"attachment": attachment}]}
    return json.dumps(resource).encode()


ORIGINALS_WITH_A_BARE_CODE = {
    "C-CDA": summary_with_a_bare_code(),
    "C-CDA in a DocumentReference": wrapped(summary_with_a_bare_code()),
    "HL7 v2": hl7_message("ADT^A08", "DG1|1||86406008^^SCT", person="101"),
}


@pytest.mark.parametrize(("label", "is_readable"), [("", False), ("HIV", False), ("N", True)])
@pytest.mark.parametrize("content", ORIGINALS_WITH_A_BARE_CODE.values(), ids=ORIGINALS_WITH_A_BARE_CODE)
@in_region
async def test_a_bare_code_withholds_its_original_before_its_conversion(north, south, content, label, is_readable):
    ada = await admit(north, south, sensitive_tests={"86406008": label} if label else {})
    original = await add_original(north, ada, content)
    assert await readable(north, original) == [True]

    await hide_from_north(north, ada)

    assert await readable(north, original) == [is_readable]


@pytest.mark.parametrize(("label", "is_readable"), [("N", True), ("PSY", True), ("HIV", False)])
@in_region
async def test_a_bare_code_withholds_its_original_too(north, south, label, is_readable):
    ada = await admit(north, south)
    north.region.chain.grant(ada, provision(members=("south",), purposes=("TREAT",)))
    letter = await add_letter_with_a_bare_code(north, ada)
    assert await readable(south, letter) == [True]
    await north.keep_private(ada)
    assert await readable(south, letter) == [False]

    start(north, sensitive_tests={"86406008": label})
    await convert_stored(north)
    later = await add_letter_with_a_bare_code(north, ada, "2")

    assert await readable(south, letter, later) == [is_readable] * 2


@in_region
async def test_a_replaced_summary_stays_withheld_because_no_fact_gives_it_the_label_of_its_code(north, south):
    ada = await admit(north, south, sensitive_tests={"86406008": "HIV"})
    await hide_from_north(north, ada)
    allergy = f'<component><section><code code="48765-2"/><entry>{cda_allergy("Latex")}</entry></section></component>'
    summary = summary_with_a_bare_code().replace(b"</structuredBody>", f"{allergy}</structuredBody>".encode())

    replaced = await add_original(north, ada, wrapped(summary, "superseded"))
    await convert_stored(north)

    assert await readable(north, load_versions(north.node.context.state, replaced)[-1]) == [False]


@in_region
async def test_an_erasure_leaves_no_bare_code_behind(north, south):
    ada = await admit(north, south)
    chain = north.region.chain
    doubts = north.node.ingest_components.held.doubts

    def stored_codes():
        of_records = (doubts.of_record(each) for each in iter_chart_versions(chain.kept.state, ada.key))
        return [cause for cause in doubts.of_chart(ada.key).union(*of_records) if "|" in cause]

    await add_bare_code(north, "195967001")
    diagnosis = next(iter_chart_versions(chain.kept.state, ada.key))
    letter = await add_letter_with_a_bare_code(north, ada)
    assert len(stored_codes()) == 2

    for record in (diagnosis, letter):
        require_ok(chain.do("record.request_erasure", RequestErasure(record), [ada]))
    await erasures_of(north.node).step()

    assert stored_codes() == []


@in_region
async def test_a_relabelled_record_keeps_its_bare_code_when_its_first_version_is_erased(north, south):
    ada = await admit(north, south)
    chain = north.region.chain
    await add_bare_code(north)
    first = next(iter_chart_versions(chain.kept.state, ada.key))
    about = RecordMetadata(patient=ada.key, categories=("condition",), sensitivities=("R",))
    components = north.node.ingest_components
    chart = IngestRecordLookup(components.fact_store, ada.key)
    await IngestExecutor(components).register_again(chart, IdKind.RECORD.id(first), about)

    require_ok(chain.do("record.request_erasure", RequestErasure(first), [ada]))
    await erasures_of(north.node).step()

    assert components.held.doubts.of_record(first) == {f"code {SNOMED}|86406008"}


@in_region
async def test_an_emergency_reads_a_scan_although_its_permit_names_the_treatment(north, south):
    ada = await admit(north, south)
    scan = await add_file(north, ada)
    chain = north.region.chain
    assert (
        chain.do("consent.exclude", Exclude(provision("deny", categories=("genetics",)), False), [ada], "north").code
        == "ok"
    )
    assert await types_in_doubt(south, ada) == [["DocumentReference"]]

    emergency = OpenEmergency(ada.key, "OVRER", (), (SealedWords(bytes(32), bytes(560)),))
    assert chain.do("access.emergency", emergency, [ELI], "south").code == "ok"

    request = chain.do("access.request", RequestAccess(scan, "TREAT", None), [ELI], "south")
    permit = ACCESSES.get(chain.kept.state, derived_id(request.id))
    _, policy, _ = await north.node.key_release.opener.find(scan)
    assert (permit.case, policy.for_permit(chain.kept.state, permit, chain.time_ms)) == (None, "")


# --- Consent forms ----------------------------------------------------------------------------------------------------


async def sign(north, name, status):
    assert await north.send("A31", north.pid("101"), f"CON|1|F7^{name}^99LOC{'|' * 9}{status}") == "AA"


@pytest.mark.parametrize(
    ("name", "status", "task", "decision"),
    [("HIE OPT OUT", "A", "unknown_choice", "end"), ("Health information exchange", "R", "refusal", "done")],
)
@in_region
async def test_a_form_that_may_be_an_opt_out_pauses_sharing_until_the_desk_decides(
    north, south, name, status, task, decision
):
    await admit(north, south)
    await sign(north, name, status)
    assert (await south.see("901"), await north.see("101")) == ([GAP], ["Penicillin"])

    (asked,) = await north.questions()
    await north.answer(asked["code"], "desk")
    await north.decide(task, decision)

    await sign(north, name, status)
    assert await south.see("901") == ["Penicillin"]


@in_region
async def test_naming_a_form_ends_the_pause_for_all_who_have_signed_it(north, south):
    await admit(north, south)
    await sign(north, "Opt-out", "A")
    assert await south.see("901") == [GAP]

    start(north, consent_forms={"F7": "unrelated"})

    assert (await south.see("901"), await north.tasks()) == (["Penicillin"], [])


@in_region
async def test_ordinary_papers_pause_nothing(north, south):
    await admit(north, south)

    for name in ("Consent to surgery", "Refusal of blood transfusion", "HIE consent", "Notice of privacy practices"):
        await sign(north, name, "A")
        assert (await south.see("901"), await north.tasks()) == (["Penicillin"], [])


@in_region
async def test_an_emergency_reads_all_that_is_in_doubt(north, south):
    ada = await admit(north, south)
    genetics = Exclude(provision("deny", categories=("genetics",)), False)
    assert north.region.chain.do("consent.exclude", genetics, [ada], "north").code == "ok"
    await add_gout(north, "V")
    await add_file(north, ada)
    await sign(north, "HIE OPT OUT", "A")
    await north.region.settle()
    assert (await south.list_records(ada.key))["records"] == []

    emergency = OpenEmergency(ada.key, "OVRER", (), (SealedWords(bytes(32), bytes(560)),))
    assert north.region.chain.do("access.emergency", emergency, [ELI], "south").code == "ok"

    assert len((await south.list_records(ada.key))["records"]) >= 5


async def copy_to_east(north, ada, *records):
    chain = north.region.chain
    east = Site(north.region, "east", "2.999.3")
    chain.grant(ada, provision(members=("east",), actions=("share",), purposes=("TREAT",)))
    for record in records:
        assert chain.do("record.hold", HoldRecord(record), [service("east")], "east").code == "ok"
        await east.node.record_copies.fetch(record)
    await north.region.settle()
    return east


@in_region
async def test_a_copy_needs_a_consent_while_its_custodian_is_down_and_locks_no_treatment_out_afterwards(north, south):
    ada = await admit(north, south)
    letter = await add_file(north, ada, b"The wound has healed.")
    await copy_to_east(north, ada, letter)

    del north.region.nodes["north"]
    assert await readable(south, letter) == [False]
    north.region.nodes["north"] = north.node
    assert await readable(south, letter) == [True]

    del north.region.nodes["north"]
    north.region.chain.grant(ada, provision(members=("south",), purposes=("TREAT",)))
    assert await readable(south, letter) == [True]


@in_region
async def test_the_holder_of_a_copy_sees_for_itself_that_it_is_a_scan(north, south):
    ada = await admit(north, south)
    chain = north.region.chain
    records = (await add_file(north, ada), await add_file(north, ada, b"The wound has healed."))
    east = await copy_to_east(north, ada, *records)
    chain.grant(ada, provision(members=("south",), purposes=("TREAT",)))
    del north.region.nodes["north"]
    assert await readable(south, *records) == [True, True]

    genetics = Exclude(provision("deny", members=("south",), categories=("genetics",)), False)
    require_ok(chain.do("consent.exclude", genetics, [ada], "north"))

    assert (await readable(south, *records), await east.tasks()) == ([False, True], [])


@in_region
async def test_a_copy_that_has_become_the_original_is_in_doubt_by_its_holders_rules(north, south):
    ada = await admit(north, south)
    sections = (("29762-2", "<text>Lives in a shelter</text>"),)
    letters = [await add_file(north, ada, ccd(*sections, level=level)) for level in ("N", "V", "SENS")]
    letters += [await add_file(north, ada, b"The wound has healed.", "V"), await add_file(north, ada, b"Healed.")]
    east = await copy_to_east(north, ada, *letters)
    # An earlier release has stored its custodian's verdict with the last one.
    commitment = require_record(north.region.chain.kept.state, letters[-1]).commitment
    east.node.ingest_components.held.doubts.add(ada.key, commitment, ["sender"])

    vote_out(north.region.chain, "north")
    del north.region.nodes["north"]

    assert await readable(south, *letters) == [True, False, False, False, False]


@pytest.mark.parametrize(
    ("allergy", "seen"),
    [
        ({"code": {"text": "Carbamazepine (HLA-B*15:02 positive)"}}, UNNAMED_SUBSTANCE),
        ({"note": [{"text": "HLA-B*15:02 positive"}]}, "Carbamazepine"),
    ],
    ids=["in the substance", "in a comment"],
)
@in_region
async def test_hiding_days_but_not_their_allergies_leaves_a_sign_of_one_that_names_a_gene(north, south, allergy, seen):
    ada = await admit(north, south)
    north.put_fact("101", "Carbamazepine", onsetDateTime="2019-05-01")
    north.ehr.put(north.ehr.resources[f"{ALLERGY}/Carbamazepine"] | allergy)
    await north.report("A08", "101")
    await north.region.settle()
    await convert_stored(north)

    allergies = provision("permit", categories=("allergy",))
    rule = provision("deny", days=replace(ALWAYS, start=2019_01_01, end=2019_12_31), provisions=(allergies,))
    require_ok(north.region.chain.do("consent.exclude", Exclude(rule, False), [ada], "north"))

    assert await south.see("901") == sorted(["Penicillin", seen])


@in_region
async def test_the_own_hospitals_no_known_allergy_does_not_stand_where_she_hides_an_allergy_elsewhere(north, south):
    ada = await admit(north, south)
    south.put_fact("901", "No known allergies")
    await south.report("A08", "901")
    assert await south.see("901") == ["No known allergies", "Penicillin"]
    records = (await north.list_records(ada.key))["records"]
    hidden = [IdKind.RECORD.parse(each["record"]) for each in records if each["category"] == "allergy"]

    rule = provision("deny", records=(*hidden,))
    assert north.region.chain.do("consent.exclude", Exclude(rule, False), [ada], "north").code == "ok"

    assert await south.see("901") == []
