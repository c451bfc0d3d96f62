"""How the gateway shows a page of stored resources, and what that costs in walks, listings and log lines."""

from unittest.mock import patch

import pytest

from node.formats.analysis.identity_keys import RECORD_URN
from node.formats.fhir import r4_conversion
from node.hospital.records.ingest.request import as_chunks
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.servers.gateway import access, requests
from node.servers.gateway.token_socket import ConnectionPool
from tests.support.fhir_gateways import DID, LABORATORY, PIA, code_of
from tests.support.fixtures.search_completeness_fixtures import deposit  # noqa: F401
from tests.support.fixtures.searching_by_fhir_fixtures import OF_SOUTH, PATIENT, result, search, store

EVERYTHING = f"/Patient/$everything?identifier={DID['value']}"
SUMMARY = f"/Patient/$summary?identifier={DID['value']}"
REPORT = {"resourceType": "DiagnosticReport", "status": "final", "code": {"text": "Panel"}, "subject": PATIENT}
ASTHMA = {"resourceType": "Condition", "code": {"text": "Asthma"}, "subject": PATIENT}
ORU = (
    "MSH|^~\\&|LAB|north|CT|north|20261201120000||ORU^R01|panel|P|2.5",
    "PID|1||N-1^^^north^MR",
    f"OBR|1||L1|24323-8^Metabolic panel^LN|||202603011200{'|' * 18}F",
    "OBX|1|NM|2951-2^Sodium^LN||140|mmol/L|||||F",
)


@pytest.fixture(autouse=True)
def consent(chain):
    chain.grant(PIA, OF_SOUTH)


@pytest.fixture
def count_listings():
    with patch.object(ConnectionPool, "exchange", autospec=True, side_effect=ConnectionPool.exchange) as exchange:
        yield lambda: sum(call.args[2].endswith("candidates") for call in exchange.call_args_list)


def spy(module, name):
    return patch.object(module, name, wraps=getattr(module, name))


def referring_to(*records):
    return [{"reference": RECORD_URN + each} for each in records]


def in_bundle(bundle, kind):
    return [each["resource"] for each in bundle["entry"] if each["resource"]["resourceType"] == kind]


@pytest.mark.parametrize(
    "path", [f"/Observation?patient={DID['value']}", EVERYTHING, SUMMARY], ids=["search", "everything", "summary"]
)
async def test_a_resource_is_walked_once_for_its_links_and_once_to_validate_it(north, south, path):
    performer = [{"reference": "Practitioner/17"}]
    await store(north, *(result(day, f"2025-01-0{day}", code=str(day), performer=performer) for day in (1, 2, 3)))

    with (
        spy(access, "collect_links") as links,
        spy(r4_conversion, "find_validation_errors") as validations,
        spy(requests, "is_nested_deeper") as depths,
    ):
        bundle = await south.ask("ito", "GET", path)

    assert [each["performer"][0]["identifier"]["value"] for each in in_bundle(bundle, "Observation")] == [
        "Practitioner/17"
    ] * 3
    assert (links.call_count, validations.call_count, depths.call_count) == (3, 3, 0)


async def test_a_search_for_converted_reports_does_not_list_their_results(nodes, south, count_listings):
    original = RecordMetadata(patient=PIA.key, categories=("laboratory",), role=ConversionRoleFlags.ORIGINAL)
    await nodes["north"].uploads.upload(as_chunks("\r".join(ORU).encode()), original)
    await nodes["north"].conversions.step()

    (report,) = await search(south, "DiagnosticReport")
    listings = count_listings()

    (sodium,) = await search(south, "Observation")
    assert (report["result"], listings) == ([{"reference": f"Observation/{sodium['id']}"}], 1)


async def test_a_senders_reference_gets_the_type_of_its_record_whatever_r4_prescribes(south, deposit):
    asthma = await deposit(ASTHMA, "condition")
    record = await deposit(REPORT | {"result": referring_to(asthma)}, "laboratory")

    report = (await south.send("ito", "GET", f"/DiagnosticReport/{record}")).json()

    assert report["result"] == [{"reference": f"Condition/{asthma}"}]


async def test_everything_lists_no_record_again_that_another_refers_to(south, deposit, count_listings):
    asthma = await deposit(ASTHMA, "condition")
    scan = await deposit(b"%PDF-1.4 scan", "document")
    await deposit(result(1, "2025-01-01", focus=referring_to(asthma, scan)), "laboratory")

    (shown,) = in_bundle(await south.ask("ito", "GET", EVERYTHING), "Observation")

    assert [each["reference"] for each in shown["focus"]] == [f"Condition/{asthma}", f"DocumentReference/{scan}"]
    assert count_listings() == 1


async def test_prescriptions_that_share_a_medication_do_not_share_its_rewritten_references(south, deposit):
    made_for = {"url": "https://example.org/made-for", "valueReference": {"reference": "Patient/1"}}
    medicine = await deposit({"resourceType": "Medication", "extension": [made_for]}, "medication")
    order = {"resourceType": "MedicationRequest", "status": "active", "intent": "order"}
    order |= {"medicationReference": {"reference": RECORD_URN + medicine, "display": "Ointment"}}
    for patient in ("Patient/2", "Patient/1"):
        await deposit(order | {"subject": {"reference": patient}}, "medication")

    found = await search(south, "MedicationRequest")

    named = [each["contained"][0]["extension"][0]["valueReference"]["identifier"]["value"] for each in found]
    assert sorted(named) == ["Patient/1", DID["value"]]


async def test_a_stored_link_loses_its_signature_wherever_it_stands(south, deposit):
    link = "https://files.example/a1?page=2"
    signed = f"{link}&Signature=secret"
    note = [{"text": signed}]
    await deposit(result(1, "2025-01-01", note=note, meta={"source": signed}), "laboratory")

    (shown,) = await search(south, "Observation")

    assert (shown["note"], shown["meta"]["source"]) == ([{"text": link}], link)


async def test_the_response_to_a_create_has_its_links_as_they_are_stored(north):
    link = "https://files.example/a1?page=2"
    signed = f"{link}&Signature=secret"
    sent = result(1, "2025-01-01", note=[{"text": signed}], meta={"source": signed})

    response = await north.send(LABORATORY, "POST", "/Observation", json=sent)

    assert "signature" in response.headers["x-caretrace-warning"]
    assert (response.json()["note"], response.json()["meta"]["source"]) == ([{"text": link}], link)


@pytest.mark.parametrize(("extensions", "status"), [(31, 200), (32, 404)])
async def test_a_stored_resource_that_is_nested_too_deep_is_only_a_file(south, deposit, extensions, status):
    nested = {"url": "https://example.org/leaf", "valueCoding": {"code": "x"}}
    for _ in range(extensions - 1):
        nested = {"url": "https://example.org/branch", "extension": [nested]}
    record = await deposit(result(1, "2025-01-01", extension=[nested]), "laboratory")

    response = await south.send("ito", "GET", f"/Observation/{record}")

    assert response.status_code == status
    assert response.is_success or code_of(response.json()) == "record.other_type"


async def test_the_log_names_each_read_of_a_page_in_a_line_for_fifty(north, south, caplog):
    records = await store(north, *(result(each, "2025-01-01", code=str(each)) for each in range(51)))
    caplog.set_level("INFO", "caretrace.gateway")

    await search(south, "Observation", "_count=100")

    lines = [each for each in caplog.messages if " read under " in each]
    assert [each.count(" read under a-") for each in lines] == [50, 1]
    assert all(f"{record} read under" in "".join(lines) for record in records)
    assert all(", token " in each and len(each) < 8000 for each in lines)
