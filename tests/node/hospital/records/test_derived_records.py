"""Facts of C-CDA and HL7 v2 reach another hospital, and follow their original's corrections, exclusions and erasure."""

import pytest
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import encode
from caretrace.protocol.codes import CATEGORIES
from caretrace.protocol.consent import Exclude, Revoke
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import ChooseMember, Delegate
from caretrace.protocol.record import HoldRecord
from caretrace.protocol.transaction import encode_body
from node.formats.conversion import hl7_messages
from node.formats.conversion.sensitive_allergies import UNNAMED_SUBSTANCE
from node.formats.fhir.elements import URI_SYSTEM
from node.hospital.access_log.entries import MISFILED_READ
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.records.corrections.misfiled import IngestMistakeReviewer, MrnMover, MrnMoveRequest
from node.hospital.records.corrections.withdrawal import withdraw_record
from node.hospital.records.derivation.converter import RecordConverter
from node.hospital.records.ingest.planner import IngestError
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.release.release_policy import DERIVED
from node.hospital.records.search.conversion_status import ConversionStatusRequest
from node.hospital.records.store.derivation_table import HISTORIES, DerivationTable
from node.ledger.contracts.entries import RECORDS
from tests.support.api_server import operating, services_of
from tests.support.clinical_files import ccd, cda_allergy, cda_code, cda_medicine, encoded, hl7_message, letter, oru
from tests.support.converting_town import converting_town
from tests.support.ehr_network import FOR_SOUTH
from tests.support.fhir_gateways import PIA, PROGRAMS, gateway_of
from tests.support.mock_ehr import SYSTEM
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.sso_hospital import TOKEN_URL, bearer, token_form

ALLERGY = "AllergyIntolerance"
MEDICINE = "MedicationStatement"
RESULT = "Observation"
HEPARIN = ("48765-2", cda_allergy("Heparin"))
RAMIPRIL = ("10160-0", cda_medicine("Ramipril"))
PRIVATE = ("11450-4", "<text>HIV infection</text>")
REPLACES = (
    '<relatedDocument typeCode="RPLC"><parentDocument><id root="2.999.7" extension="1"/></parentDocument>'
    "</relatedDocument>"
)
GENETIC_PANEL = (
    "30954-2",
    (
        f'<organizer>{cda_code("BRCA1")}<component><observation moodCode="EVN">{cda_code("Finding")}'
        '<value xsi:type="ST">Positive</value></observation></component></organizer>'
    ),
)
DEFAULT_CONSENT = replace(FOR_SOUTH, categories=(*sorted({*CATEGORIES} - {"imaging", "genetics"}),))
slow = pytest.mark.slow


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path) as made:
        yield made


def methotrexate(dose):
    return "10160-0", cda_medicine("Methotrexate", f"<text>{dose}</text>")


async def exclude_hiv(town):
    town.exclude(tags=await town.north.label_tags.for_record(PIA.key, ("HIV",)))


async def test_a_search_returns_each_fact_once_and_names_a_document_only_for_what_was_not_converted(town):
    first = await town.ingest(ccd(HEPARIN, RAMIPRIL, ("11450-4", "<text>Gout</text>")))
    await town.ingest(ccd(("48765-2", cda_allergy("Heparin", "another id")), own_id="2", day="20260401"))

    assert [await town.search(each) for each in (ALLERGY, MEDICINE, "Condition")] == [
        ["Heparin"],
        ["Ramipril"],
        ["gap"],
    ]
    assert IdKind.RECORD.id(first) in (await town.resources(ALLERGY))[0][0]["meta"]["source"]
    assert await IngestMistakeReviewer(town.north.ingest_components).find(PIA.key) == []


@slow
@pytest.mark.parametrize("order", [1, -1])
async def test_a_replacement_corrects_and_withdraws_the_facts_of_its_document_in_either_order(town, order):
    letters = [ccd(HEPARIN, methotrexate("daily")), ccd(methotrexate("weekly"), own_id="2", header=REPLACES)]
    for each in letters[::order]:
        await town.ingest(each)

    assert (await town.search(MEDICINE), await town.search(ALLERGY)) == (["Methotrexate weekly"], [])


@slow
async def test_a_fact_returns_to_what_an_earlier_document_states_when_the_later_one_is_replaced(town):
    await town.ingest(ccd(methotrexate("daily")))
    await town.ingest(ccd(methotrexate("weekly"), own_id="0", day="20260101"))
    assert await town.search(MEDICINE) == ["Methotrexate daily"]

    await town.ingest(ccd(HEPARIN, own_id="2", header=REPLACES))

    assert await town.search(MEDICINE) == ["Methotrexate weekly"]


@slow
async def test_status_u_keeps_the_value_and_a_correction_with_another_time_replaces_nothing(town):
    await town.ingest(oru(("K", 4.1, "P")))
    await town.ingest(oru(("K", "", "U"), hour=13))
    (result,), _ = await town.resources(RESULT)
    (report,), _ = await town.resources("DiagnosticReport")
    assert (result["status"], result["valueQuantity"]["value"]) == ("final", 4.1)
    assert report["result"][0]["reference"].endswith(result["id"])

    await town.ingest(oru(("K", 4.4, "C"), hour=14, drawn="202603011000"))

    assert await town.search(RESULT) == ["K 4.1", "K 4.4"]


@pytest.mark.parametrize(("number", "statuses"), [(b"L77", ["final"]), (b"L78", ["final", "registered"])])
async def test_an_order_is_pending_until_its_own_results_arrive(town, number, statuses):
    await town.ingest(oru().replace(b"|CH|F", b"|CH|I").replace(b"L77", number))
    await town.ingest(oru(("K", 4, "F"), hour=13))

    found, gaps = await town.resources("DiagnosticReport")

    assert (sorted(each["status"] for each in found), gaps) == (statuses, [])


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    ("pending", "statuses"),
    [
        (oru(), ["final"]),
        (oru(drawn="202603010800"), ["final"]),
        (oru(drawn="202603011400", hour=14), ["final", "registered"]),
        (oru().replace(b"Electrolytes", b"Urine electrolytes"), ["final", "registered"]),
    ],
    ids=["same time", "planned time", "next specimen", "other test"],
)
async def test_results_end_their_pending_report_in_either_order(town, order, pending, statuses):
    messages = [pending.replace(b"|CH|F", b"|CH|I"), oru(("K", 4, "F"), hour=13)]
    originals = [await town.ingest(each) for each in messages[::order]]
    found, gaps = await town.resources("DiagnosticReport")
    assert (sorted(each["status"] for each in found), gaps) == (statuses, [])

    for each in originals:
        await RecordConverter(town.north.ingest_components).convert(each, again=True)

    assert await town.resources("DiagnosticReport") == (found, [])


@pytest.mark.parametrize(("types", "order"), [("F", 1), ("F", -1), ("AF", 1)])
async def test_a_final_diagnosis_replaces_the_admitting_one_of_the_same_time(town, types, order):
    for event, stated in [("A01", "A"), ("A03", types)][::order]:
        diagnoses = (f"DG1|1||J18.9^Pneumonia^I10|||{each}" for each in stated)
        await town.ingest(hl7_message(f"ADT^{event}", f"PV1|1|I{'|' * 17}V1", *diagnoses))

    found, gaps = await town.resources("Condition")

    assert ([each.get("verificationStatus") for each in found], gaps) == ([None], [])


@pytest.mark.parametrize(("event", "past"), [("A03", "completed"), ("A05", "unknown")])
async def test_a_procedure_is_completed_if_it_precedes_a_message_that_is_no_plan(town, event, past):
    statuses = dict.fromkeys(("20260228", "202603010900"), past)
    statuses |= dict.fromkeys(("20260301", "202603", "202603011500", "never"), "unknown")
    await town.ingest(hl7_message(f"ADT^{event}", *(f"PR1|1||^Biopsy {each}||{each}" for each in statuses)))

    found, _ = await town.resources("Procedure")

    assert {each["code"]["text"].removeprefix("Biopsy "): each["status"] for each in found} == statuses


@pytest.mark.parametrize("deleted", ["", "Biopsy", "Stent"])
@pytest.mark.parametrize("upgrade_hour", [10, 11], ids=["new", "first by an earlier release"])
async def test_procedures_with_the_code_for_free_text_do_not_replace_each_other(
    town, monkeypatch, deleted, upgrade_hour
):
    visit = f"PV1|1|I{'|' * 17}V1"
    sent = [("Biopsy", ""), ("Stent", ""), ("Biopsy", "U"), ("Stent", "U"), *([(deleted, "D")] if deleted else [])]
    for hour, (text, action) in enumerate(sent, 10):
        procedure = f"PR1|1||99999^{text}||20260228{'|' * 15}{action}"
        with monkeypatch.context() as patch:
            if hour < upgrade_hour:
                patch.setattr(hl7_messages, "_identify_concept", hl7_messages.concept_key)
            await town.ingest(hl7_message("ADT^A08", visit, procedure, sent=f"20260301{hour}00"))

    found, _ = await town.resources("Procedure")

    current = [each["code"]["text"] for each in found if each["status"] != "entered-in-error"]
    assert sorted(current) == sorted({"Biopsy", "Stent"} - {deleted})


@slow
@pytest.mark.parametrize(
    ("messages", "reports"),
    [
        ([("P", 12, "K"), ("A", 13, "K Na"), ("F", 14, "K Na Cl")], [("final", 3)]),
        ([("F", 14, "K Na Cl"), ("A", 13, "K Na"), ("P", 12, "K")], [("final", 3)]),
        ([("P", 13, "K Na"), ("P", 12, "K")], [("preliminary", 2)]),
        ([("F", 12, "K Na"), ("P", 12, "K"), ("P", 13, "K")], [("final", 2)]),
        ([("P", 12, "K Cl"), ("F", 13, "K Na")], [("final", 2), ("preliminary", 2)]),
        ([("F", 12, "K"), ("P", 13, "K Na")], [("final", 1), ("preliminary", 2)]),
        ([("P", 13, "K"), ("P", 12, "K Na")], [("preliminary", 1), ("preliminary", 2)]),
        ([("P", 12, "K"), ("F", 13, "K Na"), ("C", 14, "K")], [("corrected", 1), ("final", 2)]),
    ],
)
async def test_a_preliminary_report_ends_when_a_later_or_final_one_has_all_its_results(town, messages, reports):
    originals = []
    for status, hour, tests in messages:
        message = oru(*((each, 4, "F") for each in tests.split()), hour=hour)
        originals.append(await town.ingest(message.replace(b"|CH|F", f"|CH|{status}".encode())))
    found, gaps = await town.resources("DiagnosticReport")
    assert (sorted((each["status"], len(each["result"])) for each in found), gaps) == (reports, [])

    for each in originals:
        await RecordConverter(town.north.ingest_components).convert(each, again=True)

    assert await town.resources("DiagnosticReport") == (found, [])


@slow
@pytest.mark.parametrize("order", [1, -1])
async def test_another_patients_result_is_served_in_no_message_but_its_siblings_stay(town, order):
    messages = [oru(("K", 6.8, "F"), ("Na", 140, "F")), oru(("K", 6.8, "W"), hour=13)]
    records = [await town.ingest(each) for each in messages[::order]]

    assert await town.search(RESULT) == ["Na 140"]
    assert [await town.can_read(each) for each in records] == [False, False]


async def test_a_private_title_hides_all_but_the_allergy_until_a_person_rules_its_topic_out(town):
    original = await town.ingest(ccd(HEPARIN, RAMIPRIL, header="<title>HIV clinic</title>"))
    await exclude_hiv(town)

    assert (await town.search(ALLERGY), await town.search(MEDICINE)) == (["Heparin"], [])
    assert not await town.can_read(original)

    await IngestService(town.north.ingest_components).reclassify(original, (), ("HIV",), "Carla")
    await town.settle()

    assert await town.search(MEDICINE) == ["Ramipril"]


@slow
@pytest.mark.parametrize("how", ["by a person", "later", "by an earlier release"])
async def test_a_label_that_somebody_has_set_or_relied_on_leaves_only_a_stand_in(town, how):
    if how == "later":
        await town.ingest(ccd(HEPARIN))
        await town.ingest(ccd(HEPARIN), "HIV")
    elif how == "by a person":
        await town.ingest(ccd(HEPARIN, PRIVATE), "HIV")
    else:
        await RecordConverter(town.north.ingest_components).convert(
            await town.ingest(ccd(HEPARIN, PRIVATE), converts=False)
        )
    assert await town.search(ALLERGY) == ["Heparin"]

    await exclude_hiv(town)

    assert await town.search(ALLERGY) == [UNNAMED_SUBSTANCE]


async def test_an_excluded_category_closes_no_fact_of_another_category(town):
    await town.ingest(ccd(HEPARIN, RAMIPRIL))
    medicine = await town.record_of(MEDICINE, "Ramipril")
    assert await town.can_read(medicine)

    town.exclude(categories=("allergy",))

    assert (await town.search(MEDICINE), await town.can_read(medicine)) == (["Ramipril"], True)


@slow
@pytest.mark.parametrize("denial", ["exclusion", "inside a grant"])
async def test_an_x_ray_in_a_summary_hides_no_other_fact_even_if_imaging_is_denied(town, denial):
    x_ray = (
        '<organizer><code code="18748-4" codeSystem="2.16.840.1.113883.6.1"/><component><observation moodCode="EVN">'
        '<code code="F" codeSystem="2.999.9" displayName="Finding"/><value xsi:type="ST">Fracture</value>'
        "</observation></component></organizer>"
    )
    original = await town.ingest(ccd(HEPARIN, RAMIPRIL, ("30954-2", x_ray)))
    medicine = await town.record_of(MEDICINE, "Ramipril")
    finding = await town.record_of(RESULT, "Finding")
    town.chain.do("consent.revoke", Revoke(town.consent), [PIA])
    usual = town.chain.grant(PIA, DEFAULT_CONSENT)

    assert (await town.search(ALLERGY), await town.search(MEDICINE)) == (["Heparin"], ["Ramipril"])
    assert [await town.can_read(each) for each in (medicine, finding, original)] == [True, False, False]

    if denial == "exclusion":
        town.exclude(categories=("imaging",))
    else:
        town.chain.do("consent.revoke", Revoke(usual), [PIA])
        town.chain.grant(PIA, replace(FOR_SOUTH, provisions=(provision("deny", categories=("imaging",)),)))

    assert (await town.search(MEDICINE), await town.can_read(medicine)) == (["Ramipril"], True)


@slow
@pytest.mark.parametrize("ground", ["default consent", "emergency"])
@pytest.mark.parametrize("labels", [(), ("PSY",)])
async def test_a_genetic_result_closes_its_document_outside_emergencies_but_no_fact_that_is_silent_about_it(
    town, ground, labels
):
    row = "<tr><td>Codeine</td><td><content>Avoid</content><content>CYP2D6</content></td></tr>"
    revealing = ("10183-2", f"<text><table><tbody>{row}</tbody></table></text>", cda_medicine("Codeine"))
    original = await town.ingest(ccd(HEPARIN, RAMIPRIL, revealing, GENETIC_PANEL), *labels)
    medicine = await town.record_of(MEDICINE, "Ramipril")
    finding = await town.record_of(RESULT, "Finding")
    town.chain.do("consent.revoke", Revoke(town.consent), [PIA])

    if is_open := ground == "emergency":
        await town.town.open_emergency()
    else:
        town.chain.grant(PIA, DEFAULT_CONSENT)

    medicines = [each.split()[0] for each in await town.search(MEDICINE)]
    assert (await town.search(ALLERGY), medicines) == (["Heparin"], ["Codeine"] * is_open + ["Ramipril"])
    assert [await town.can_read(each) for each in (medicine, finding, original)] == [True, is_open, is_open]


@slow
@pytest.mark.parametrize("excluded", ["genetics", "the document", "a topic"])
async def test_only_the_exclusion_of_the_document_hides_the_medicines_beside_a_genetic_result(town, excluded):
    original = await town.ingest(ccd(RAMIPRIL, PRIVATE, GENETIC_PANEL))
    town.chain.do("consent.revoke", Revoke(town.consent), [PIA])
    town.chain.grant(PIA, DEFAULT_CONSENT)
    medicine = await town.record_of(MEDICINE, "Ramipril")

    if excluded == "a topic":
        await exclude_hiv(town)
    else:
        town.exclude(**{"categories": ("genetics",)} if excluded == "genetics" else {"records": (original,)})

    assert (await town.search(MEDICINE), await town.can_read(medicine)) == (
        ([], False) if excluded == "the document" else (["Ramipril"], True)
    )


@slow
async def test_an_emergency_opens_the_medicines_beside_excluded_genetics(town):
    await town.ingest(ccd(RAMIPRIL, GENETIC_PANEL))
    town.exclude(categories=("genetics",))
    await town.town.open_emergency()
    medicine = await town.record_of(MEDICINE, "Ramipril")

    town.chain.do("consent.exclude", Exclude(provision("deny", categories=("genetics",)), emergency=True), [PIA])

    assert (await town.search(MEDICINE), await town.can_read(medicine)) == (["Ramipril"], True)


@slow
async def test_an_exclusion_by_id_works_both_ways_and_spares_siblings(town):
    original = await town.ingest(ccd(HEPARIN, RAMIPRIL))

    town.exclude(records=(await town.record_of(ALLERGY, "Heparin"),))
    assert (await town.can_read(original), await town.search(MEDICINE)) == (False, ["Ramipril"])

    town.exclude(records=(original,))
    assert await town.search(MEDICINE) == []


async def test_erasing_an_original_destroys_the_facts_that_no_other_states_also_after_a_restore(town):
    original = await town.ingest(ccd(HEPARIN, RAMIPRIL))
    await town.ingest(ccd(HEPARIN, own_id="2"))
    medicine = await town.record_of(MEDICINE, "Ramipril")

    with town.town.losing():
        await town.erase(original)
        assert not town.north.data_keys.has(medicine)
    assert not await town.can_read(medicine)
    await town.start()

    assert (town.north.data_keys.has(medicine), town.north.held_records.must_keep(medicine, 0)) == (False, False)
    assert (await town.search(ALLERGY), await town.search(MEDICINE)) == (["Heparin"], [])

    await town.ingest(ccd(RAMIPRIL, own_id="3"))
    assert await town.search(MEDICINE) == ["Ramipril"]


@slow
async def test_retention_keeps_the_facts_of_an_erased_original_from_everybody_else(town):
    await town.start(retain_years=10)
    original = await town.ingest(ccd(HEPARIN))
    allergy = await town.record_of(ALLERGY, "Heparin")

    await town.erase(original)

    assert (town.north.data_keys.has(allergy), await town.can_read(allergy), await town.search(ALLERGY)) == (
        True,
        False,
        [],
    )


@slow
async def test_erasing_a_correction_does_not_bring_the_wrong_value_back(town):
    await town.ingest(oru(("K", 6.8, "F")))
    await town.erase(await town.ingest(oru(("K", 4.1, "C"), hour=13)))

    assert await town.search(RESULT) == []


@slow
async def test_an_erased_fact_is_never_derived_again_and_closes_each_original_that_states_it(town):
    first = await town.ingest(ccd(HEPARIN, RAMIPRIL))
    await town.erase(await town.record_of(MEDICINE, "Ramipril"))
    later = await town.ingest(ccd(RAMIPRIL, own_id="2"))

    assert (await town.search(ALLERGY), await town.search(MEDICINE)) == (["Heparin"], [])
    assert (await town.can_read(first), await town.can_read(later), town.north.data_keys.has(first)) == (
        False,
        False,
        True,
    )


@slow
async def test_facts_follow_their_original_to_the_right_patient(town):
    una = Actor("una")
    town.chain.register(una)
    town.town.grant(una)
    await town.ingest(ccd(HEPARIN))

    request = MrnMoveRequest(numbers=(f"{SYSTEM}|4711",), only=False, records=(), all=False, dry_run=False)
    moved = await MrnMover(town.north.ingest_components).move(
        request, una.key, ChangeAttribution(0, "Carla", "mixed up")
    )
    await town.settle()

    assert (len(moved.moved), moved.undecided) == (1, [])
    assert (await town.search(ALLERGY), await town.search(ALLERGY, una.key)) == ([], ["Heparin"])


async def test_an_original_is_a_gap_until_a_restarted_node_has_converted_it(town):
    town.stop()
    await town.ingest(oru(("K", 4.1, "F")))
    assert await town.search(RESULT) == ["gap"]

    await town.start()

    assert await town.search(RESULT) == ["K 4.1"]


@slow
async def test_a_fact_whose_row_is_lost_is_a_gap_until_its_original_is_converted_again(town):
    original = await town.ingest(oru(("K", 4.1, "F"), ("Na", 140, "F")))
    table = town.north.held_records.derivations
    HISTORIES.open(town.north.data_keys).erase(town.north.data_keys.digest([*table.find_original(original).records][1]))
    assert await town.search(RESULT) == ["K 4.1", "gap"]

    await RecordConverter(town.north.ingest_components).convert(original, again=True)

    assert await town.search(RESULT) == ["K 4.1", "Na 140"]


@slow
async def test_a_successor_gets_the_table_under_its_own_keys(town):
    original = await town.ingest(ccd(HEPARIN))
    table = town.north.held_records.derivations
    successor = DerivationTable(town.town.south.data_keys)

    successor.adopt_chart(table, town.chain.kept.state, PIA.key)

    assert [*successor.histories_of(original)] == [*table.histories_of(original)] != []


@slow
async def test_a_chart_learns_what_is_unconverted_outdated_and_withheld(town):
    summary = await town.ingest(ccd(HEPARIN, RAMIPRIL, ("11450-4", "<text>Gout</text>")))
    result, correction = [await town.ingest(oru(("K", *each))) for each in ((6.8, "F"), (4.1, "C"))]
    catalogue = town.town.south.record_search
    requests = []
    select = catalogue.select_jointly
    catalogue.select_jointly = lambda searches, *more: requests.extend(searches) or select(searches, *more)
    medicine = await town.record_of(MEDICINE, "Ramipril")

    status = await catalogue.conversions(PIA.key, requests[0].reader)
    town.exclude(categories=("condition",))

    found = {each.record: (each.unconverted, each.is_outdated) for each in status.originals}
    assert found == {summary: (("Condition",), False)}
    own = await town.north.record_search.local_conversions(PIA.key)
    assert [each.record for each in own.originals if each.is_outdated] == [result]
    withheld = {*(await catalogue.conversions(PIA.key, requests[0].reader)).withheld}
    assert withheld & {summary, medicine, result, correction} == {summary, result, correction}


@pytest.mark.parametrize("scope", ["read", "consent"])
async def test_only_the_hospital_of_a_delegate_who_may_read_learns_what_is_converted(town, scope):
    summary = await town.ingest(ccd(HEPARIN))
    chain = town.chain
    chain.register(son := Actor("son"))
    assert chain.do("identity.choose_member", ChooseMember(None), [son, service("south")], "south").code == "ok"
    delegation = Delegate(son.key, (scope,), town.north.context.now_s() + 3600)
    assert chain.do("identity.delegate", delegation, [PIA]).code == "ok"

    status = await town.town.south.record_search.conversions(PIA.key, son.key)

    assert [each.record for each in status.originals] == ([summary] if scope == "read" else [])
    request = ConversionStatusRequest(PIA.key, son.key, 0)
    assert await town.north.record_search.on_conversion_request("east", encode(request)) == encode(None)

    for category, is_named in (
        ("imaging", scope == "read"),
        (RECORDS.get(town.north.context.state, summary).category, False),
    ):
        hidden = provision("deny", practitioners=(son.key,), categories=(category,))
        assert chain.do("consent.exclude", Exclude(hidden, emergency=False), [PIA]).code == "ok"
        status = await town.town.south.record_search.conversions(PIA.key, son.key)
        assert bool(status.originals) == is_named


@slow
async def test_no_other_hospital_gets_a_copy_of_a_derived_record(town):
    await town.ingest(ccd(HEPARIN))
    policy = town.north.release_policies.for_request().of_record(await town.record_of(ALLERGY, "Heparin"), None)

    assert policy.for_copy(town.chain.kept.state, "south", town.chain.time_s) == DERIVED


@slow
async def test_a_node_signs_no_hold_of_a_record_that_its_custodian_calls_derived(town, tmp_path):
    chain = town.chain
    south = town.town.south
    original = await town.ingest(ccd(HEPARIN))
    derived = await town.record_of(ALLERGY, "Heparin")
    assert not await south.record_copies.is_derived_elsewhere(derived), "without a consent, north says nothing"
    chain.grant(PIA, provision(members=("south",), actions=("share",), purposes=("TREAT",)))
    head = chain.genesis.chain_id, bytes(16), chain.time_s + 60, "south", [south.custodian.service_key]

    async with operating(services_of(south, chain), tmp_path / "s") as client:
        client.headers["content-type"] = "application/msgpack"
        bodies = [encode_body(*head, "record.hold", HoldRecord(each)) for each in (original, derived)]
        signed, refused = [(await client.post("/v1/sponsor", content=encode((each, ())))).json() for each in bodies]

    assert "signature" in signed
    assert (refused["code"], "original instead" in refused["detail"]) == ("record.not_permitted", True)


@slow
async def test_forgetting_an_erased_original_removes_the_digests_of_its_facts(town):
    original = await town.ingest(ccd(HEPARIN))
    allergy = await town.record_of(ALLERGY, "Heparin")
    await town.erase(original)

    RecordConverter(town.north.ingest_components).forget_original(original, PIA.key)

    assert (
        town.north.fact_store.find(allergy).facts,
        [*town.north.held_records.derivations.histories_of(original)],
    ) == (None, [])
    assert await town.search(ALLERGY) == []


@slow
@pytest.mark.parametrize("is_erased", [True, False])
async def test_beside_a_hidden_fact_a_new_original_is_withheld_as_a_gap_until_it_is_converted(town, is_erased):
    await town.ingest(ccd(RAMIPRIL))
    medicine = await town.record_of(MEDICINE, "Ramipril")
    if is_erased:
        await town.erase(medicine)
    else:
        town.exclude(records=(medicine,))
    town.stop()

    repeating = await town.ingest(ccd(RAMIPRIL, own_id="2"))
    other = await town.ingest(oru(("K", 4.1, "F")))
    assert (await town.can_read(repeating), await town.search(RESULT)) == (False, ["gap"])
    await town.start()

    async with town.reading_at_north():
        # While she hides a record from them, they get a converted message only as its facts.
        assert (await town.can_read(repeating), await town.can_read(other)) == (False, is_erased)
        assert await town.search(RESULT) == ["K 4.1"]


@slow
async def test_an_erased_message_is_not_imported_again_with_another_id_or_encoding(town):
    await town.erase(await town.ingest(oru(("K", 6.8, "F"))))
    resent = oru(("K", 6.8, "F"), sent="20260302080000")

    made = await town.ingest_together([resent, resent.decode().replace("\r", "\r\n").encode("utf-16")])

    assert ([each.answer for each in made], await town.search(RESULT)) == (["ask", "ask"], [])


@slow
async def test_an_order_that_has_two_products_at_the_same_time_is_a_gap(town):
    for control, drug, found in [("NW|7", "A", ["A"]), ("NW|8", "B", ["A", "B"]), ("XO|7", "C", [*"ABC", "gap"])]:
        await town.ingest(hl7_message("RDE^O11", f"ORC|{control}", f"RXE||^{drug}|5||mg"))

        assert await town.search("MedicationRequest") == found


@slow
@pytest.mark.parametrize(("scope", "found"), [("system/*.c", ["Heparin"]), ("system/DocumentReference.c", ["gap"])])
async def test_a_service_clients_document_is_converted_only_if_it_may_create_the_facts(town, scope, found):
    sent = letter(ccd(HEPARIN)) | {"subject": {"identifier": {"system": URI_SYSTEM, "value": encode_did(PIA.key)}}}
    async with gateway_of(town.north, town.chain, town.town.gateway.provider, town.north.folder) as north:
        form = token_form(scope=scope, iat=town.chain.time_s, exp=town.chain.time_s + 60)
        token = (await north.client.post(TOKEN_URL, data=form)).json()["access_token"]
        response = await north.client.post(f"{PROGRAMS}/DocumentReference", json=sent, headers=bearer(token))
    await town.settle()

    assert (response.status_code, await town.search(ALLERGY)) == (201, found)


@slow
async def test_a_document_in_the_ehr_is_converted_without_reviving_a_medicine_and_takes_its_facts_along(town):
    ehr = town.town.ehr
    content = ccd(HEPARIN, RAMIPRIL).replace(b"completed", b"active")
    document = letter(b"Summary", contentType="text/plain") | {"id": "d1", "subject": {"reference": "Patient/p1"}}
    document["content"].append({"attachment": {"contentType": "text/xml", "url": "Binary/b1"}})
    ehr.put(document, {"resourceType": "Binary", "id": "b1", "contentType": "text/xml", "data": encoded(content)})
    await town.start(fhir=ehr.base)
    town.town.grant()
    await town.town.settle()
    await town.settle()
    assert await town.search(ALLERGY) == ["Heparin"]
    assert [each["status"] for each in (await town.resources(MEDICINE))[0]] == ["unknown"]

    ehr.delete("DocumentReference/d1")
    await town.town.refresh()
    await town.settle()

    assert await town.search(ALLERGY) == []


@slow
async def test_allergy_prose_reaches_an_excluded_reader_without_its_topic(town):
    narratives = [
        "Heparin",
        "Abacavir, given for H<content>I</content>V",
        "<content>Abacavir</content><content>HIV</content>",
        "<table><tr><th>Substance</th><th>Given for</th></tr><tr><td>Sulfa</td><td>HIV</td></tr></table>",
        "<table><tr><th>Substance</th></tr><tr><td><content>Egg</content><content>HIV</content></td></tr></table>",
        "<table><caption>HIV therapy</caption><tr><th>Substance</th></tr><tr><td>Latex</td></tr></table>",
    ]
    reaction = '<entryRelationship typeCode="MFST"><observation><text><reference value="#r"/></text></observation>'
    coded = cda_allergy("Iodine", more=f"{reaction}</entryRelationship>")
    cell = '<text><item ID="r"><content>Rash</content><content>HIV</content></item></text>'
    await town.ingest(ccd(("48765-2", cell, coded), *(("48765-2", f"<text>{each}</text>") for each in narratives)))

    await exclude_hiv(town)

    assert await town.search(ALLERGY) == ["Heparin", "Iodine", "Latex", UNNAMED_SUBSTANCE, "Sulfa", "gap"]
    assert "HIV" not in str(await town.resources(ALLERGY))


@slow
async def test_the_us_core_search_for_clinical_notes_finds_a_cda_document_but_no_result(town):
    summary = await town.ingest(ccd(HEPARIN))
    _ = await town.ingest(oru(("K", 4.1, "F")))
    query = {"patient.identifier": f"{URI_SYSTEM}|{encode_did(PIA.key)}", "category": "clinical-note"}

    bundle = await town.town.gateway.ask("ito", "GET", "/DocumentReference", params=query)

    assert [each["resource"]["id"] for each in bundle["entry"]] == [IdKind.RECORD.id(summary)]


@slow
async def test_a_written_report_is_a_clinical_note_whatever_its_subject(town):
    report = "TXA|1|42148-7^Echocardiogram report^LN|TX|20260101||||||||D2", "OBX|1|TX|||Normal valves."
    await town.ingest(hl7_message("MDM^T02", *report))
    await town.ingest(oru(("K", 4.1, "F")))

    found, _ = await town.resources("DocumentReference", filters={"category": "clinical-note", "status": "current"})

    assert [each["type"]["text"] for each in found] == ["Echocardiogram report"]


def order_message(hour, control):
    """An RDE. Only a new or changed order has an RXE."""
    drug = ["RXE||^Warfarin|5||mg"] if control[:2] in ("NW", "XO") else []
    return hl7_message("RDE^O11", f"ORC|{control}", *drug, sent=f"20260301{hour}0000")


async def order_statuses(town):
    found, gaps = await town.resources("MedicationRequest")
    return [each["status"] for each in found] + ["gap"] * len(gaps)


@slow
@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    ("controls", "statuses"),
    [
        (["NW|7", "DC|7|F", "RL|7"], ["stopped"]),
        (["NW|7|F", "XO|7", "CA||F"], ["cancelled"]),
        (["NW|7", "SC|7|||HD"], ["on-hold"]),
        (["NW|7", "HD|7", "RL|7"], ["active"]),
        (["DC|7", "NW|7"], ["active"]),
        (["NW|7^WARD", "DC|7", "DC|7^WARD"], ["stopped"]),
        (["NW|7^WARD", "DC|7^CLINIC"], ["active", "gap"]),
        (["NW|7", "SC|7|DOSE1||CM|||7&WARD"], ["active", "gap"]),
        (["NW|8", "DC|8||||||7"], ["stopped"]),
        (["NW|7|F", "DC|8|F", "DC||7"], ["active", "gap"]),
    ],
)
async def test_an_orc_without_rxe_sets_the_status_of_its_order_in_either_order(town, controls, statuses, order):
    for hour, control in [*enumerate(controls, 10)][::order]:
        await town.ingest(order_message(hour, control))

    assert await order_statuses(town) == statuses


@slow
async def test_the_default_consent_opens_the_problems_procedures_and_ordinary_results_beside_a_genetic_result(town):
    problems = (f"<observation>{cda_code(each, 'value')}</observation>" for each in ("Gout", "BRCA1 carrier"))
    sodium = GENETIC_PANEL[1].replace("BRCA1", "Electrolytes").replace("Finding", "Sodium")
    procedure = ("47519-4", f"<procedure>{cda_code('Appendectomy')}</procedure>")
    await town.ingest(ccd(("11450-4", *problems), procedure, (*GENETIC_PANEL, sodium)))
    town.chain.do("consent.revoke", Revoke(town.consent), [PIA])
    town.chain.grant(PIA, DEFAULT_CONSENT)

    found = [await town.search(each) for each in ("Condition", "Procedure", RESULT, "DiagnosticReport")]

    assert found == [["Gout"], ["Appendectomy"], ["Sodium"], ["Electrolytes"]]


@slow
async def test_a_result_that_only_its_context_shows_to_be_genetic_stays_closed_beside_an_open_one(town):
    finding = GENETIC_PANEL[1].replace("BRCA1", "Send-out")
    sodium = finding.replace("Send-out", "Electrolytes").replace("Finding", "Sodium")
    await town.ingest(ccd(("30954-2", "<text>BRCA1</text>", finding), ("30954-2", sodium)))
    records = [await town.record_of(RESULT, each) for each in ("Sodium", "Finding")]
    town.chain.do("consent.revoke", Revoke(town.consent), [PIA])
    town.chain.grant(PIA, DEFAULT_CONSENT)

    assert (await town.search(RESULT), [await town.can_read(each) for each in records]) == (["Sodium"], [True, False])


async def withdraw(town, record, *, is_misfiled=False):
    entry = RECORDS.get(town.chain.kept.state, record)
    made = await withdraw_record(town.north.ingest_components, record, entry, "Carla", is_misfiled=is_misfiled)
    await town.settle()
    return made.deposited.record


async def listed_statuses(town, records):
    listed = {each["id"]: each["status"] for each in (await town.resources("DocumentReference"))[0]}
    return [listed[IdKind.RECORD.id(each)] for each in records]


@slow
@pytest.mark.parametrize("is_misfiled", [False, True])
async def test_a_withdrawn_document_takes_along_the_facts_that_no_other_states(town, is_misfiled):
    wrong = await town.ingest(ccd(HEPARIN, RAMIPRIL, methotrexate("daily"), ("11450-4", "<text>Gout</text>")))
    await town.ingest(ccd(HEPARIN, methotrexate("weekly"), own_id="0", day="20260101"))
    medicine = await town.record_of(MEDICINE, "Ramipril")

    withdrawal = await withdraw(town, wrong, is_misfiled=is_misfiled)

    found = [await town.search(each) for each in (ALLERGY, MEDICINE, "Condition")]
    assert found == [["Heparin"], ["Methotrexate weekly"], []]
    assert await listed_statuses(town, [wrong, withdrawal]) == ["entered-in-error"] * 2
    assert [await town.can_read(each) for each in (wrong, medicine)] == [not is_misfiled] * 2


@slow
async def test_a_document_that_was_withdrawn_for_the_wrong_patient_can_be_imported_for_the_right_one(town):
    town.chain.register(una := Actor("una"))
    town.town.grant(una)
    content = ccd(HEPARIN).replace(b'root="2.999.1"', b'root="2.999.55"')
    await withdraw(town, await town.ingest(content), is_misfiled=True)

    await town.ingest(content, patient=una)

    assert (await town.search(ALLERGY), await town.search(ALLERGY, una.key)) == ([], ["Heparin"])


@slow
async def test_withdrawing_the_message_that_stopped_an_order_makes_it_active_again(town):
    await town.ingest(order_message(10, "NW|7"))
    await withdraw(town, await town.ingest(order_message(11, "DC|7")))

    assert await order_statuses(town) == ["active"]


@slow
@pytest.mark.parametrize(
    ("stop", "statuses"), [("DC|7", ["stopped"]), ("DC|7\rRXE||^Warfarin|5||mg", [])], ids=["ORC", "ORC and RXE"]
)
async def test_erasing_the_message_that_stopped_an_order_does_not_make_it_active_again(town, stop, statuses):
    await town.ingest(order_message(10, "NW|7"))
    await town.erase(await town.ingest(order_message(11, stop)))

    assert await order_statuses(town) == statuses


def letter_message(hour, event, numbers, text=""):
    segments = f"TXA|1|DS|TX|20260301||||||||{numbers}", *([f"OBX|1|TX|DS||{text}"] if text else [])
    return hl7_message(f"MDM^{event}", *segments, sent=f"20260301{hour}0000")


@slow
@pytest.mark.parametrize(
    ("later", "status"),
    [
        (("T08", "D1", "Edited"), "superseded"),
        (("T10", "D2|D1", "Replaced"), "superseded"),
        (("T03", "D1|||||||OB"), "superseded"),
        (("T06", "D2|D1", "Addendum"), "current"),
    ],
)
async def test_a_message_is_superseded_while_another_one_replaces_its_letter(town, later, status):
    records = [await town.ingest(letter_message(*each)) for each in ((10, "T02", "D1", "Draft"), (11, *later))]
    async with town.reading_at_north():
        assert await listed_statuses(town, records) == [status, "current"]

        await withdraw(town, records[1])

        assert await listed_statuses(town, records[:1]) == ["current"]


@slow
@pytest.mark.parametrize("is_misfiled", [False, True])
async def test_a_withdrawal_is_not_listed_as_current_while_its_custodian_is_down(town, is_misfiled):
    kept = await town.ingest(b"A letter", categories=("document",))
    wrong = await town.ingest(b"A wrong letter", categories=("document",))
    withdrawal = IdKind.RECORD.id(await withdraw(town, wrong, is_misfiled=is_misfiled))
    del town.town.south.peers.nodes["north"]

    current, gaps = await town.resources("DocumentReference", filters={"status": "current"})

    assert [each["id"] for each in current] == [IdKind.RECORD.id(kept)]
    assert f"correct or withdraw earlier ones: DocumentReference/{withdrawal}" in str(gaps)
    await town.town.gateway.ask("ito", "GET", f"/DocumentReference/{withdrawal}", 503)


@slow
async def test_a_letter_that_opens_is_listed_although_its_custodian_tells_no_status(town):
    await town.ingest(letter_message(10, "T02", "D1", "Draft"))
    await town.ingest(letter_message(11, "T08", "D1", "Edited"))
    withdrawal = IdKind.RECORD.id(await withdraw(town, await town.ingest(b"Wrong", categories=("document",))))
    town.north.record_search._own_statuses = lambda _: None

    letters, _ = await town.resources("DocumentReference", filters={"status": "current", "type": "DS"})

    assert [each["meta"]["versionId"] for each in letters] == ["2"]
    query = {"identifier": f"{URI_SYSTEM}|{encode_did(PIA.key)}"}
    chart = await town.town.gateway.ask("ito", "GET", "/Patient/$everything", params=query)
    assert withdrawal not in [each["resource"].get("id") for each in chart["entry"]]
    assert f"correct or withdraw earlier ones: DocumentReference/{withdrawal}" in str(chart)


@slow
async def test_a_custodian_tells_a_status_only_to_the_hospital_of_a_permitted_reader(town):
    withdrawal = await withdraw(town, await town.ingest(ccd(HEPARIN)))
    catalogue = town.town.south.record_search
    requests = []
    answer = town.north.record_search.on_status_request
    statuses = catalogue.statuses
    catalogue.statuses = lambda request: requests.append(request) or statuses(request)
    await town.resources("DocumentReference")
    request = encode(requests[0])
    assert encode((withdrawal, "entered-in-error")) in await answer("south", request)
    assert await answer("west", request) == encode(None)

    town.exclude(categories=("allergy",))

    assert await answer("south", request) == encode(())


@slow
@pytest.mark.parametrize("is_withdrawn", [False, True])
@pytest.mark.parametrize("way", ["mrn", "import"])
async def test_the_right_patient_learns_who_has_read_the_facts_of_a_misfiled_document(town, way, is_withdrawn):
    town.chain.register(una := Actor("una"))
    content = ccd(HEPARIN) if way == "mrn" else ccd(HEPARIN).replace(b'root="2.999.1"', b'root="2.999.55"')
    wrong = await town.ingest(content)
    assert await town.search(ALLERGY) == ["Heparin"]
    notices = []
    town.north.chart_notices._add = lambda patient, entries: notices.extend((patient, line.act) for line, _ in entries)
    if is_withdrawn:
        await withdraw(town, wrong, is_misfiled=way == "import")

    if way == "mrn":
        request = MrnMoveRequest(numbers=(f"{SYSTEM}|4711",), only=False, records=(), all=True, dry_run=False)
        await MrnMover(town.north.ingest_components).move(request, una.key, ChangeAttribution(0, "Carla", "mixed up"))
    else:
        await IngestService(town.north.ingest_components).move(wrong, una.key, content)

    assert notices == [(una.key, MISFILED_READ)]


@slow
async def test_only_its_custodian_withdraws_a_document(town):
    record = await town.ingest(ccd(HEPARIN))
    entry = RECORDS.get(town.chain.kept.state, record)

    with pytest.raises(IngestError, match="another hospital's"):
        await withdraw_record(town.town.south.ingest_components, record, entry, "Sam", is_misfiled=True)

    assert await town.can_read(record)
