"""Other hospitals get the facts of an HL7 v2 message, and never the message with its addresses and numbers."""

from functools import partial
from unittest.mock import AsyncMock, patch

import pytest

from caretrace.keys.did import encode_did
from caretrace.operations.consent import CHECK_READ
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.ids import IdKind
from caretrace.protocol.transaction import derived_id
from node.formats.fhir.elements import URI_SYSTEM
from node.hospital.records.release.raw_messages import RawMessageDetector
from node.hospital.records.search.record_search import RecordSearchService
from node.ledger.contracts.entries import ACCESSES
from tests.support.api_server import operating, services_of
from tests.support.clinical_files import ccd, cda_allergy, hl7_message
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA, code_of
from tests.support.provisions import provision
from tests.support.signing_clients import letting_people_in, signature
from tests.support.small_ledger import Actor

MESSAGE = hl7_message("ADT^A08", "NK1|1|Oak^Mary|MTH|7 Refuge Lane", "AL1|1|DA|^Penicillin")


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path) as made:
        yield made


async def refusal_of(town, record):
    response = await town.town.gateway.send("ito", "GET", f"/Binary/{IdKind.RECORD.id(record)}")
    return response.status_code, code_of(response.json())


@pytest.mark.parametrize("release", ["this", "0.8.0"])
async def test_another_hospital_gets_the_allergy_without_a_gap_and_not_the_message(town, release):
    original = await town.ingest(MESSAGE)
    if release == "0.8.0":
        row = town.north.held_records.derivations.find_original(original)
        row.is_message = None
        town.north.held_records.derivations.store_original(original, row)

    assert await town.search("AllergyIntolerance") == ["Penicillin"]
    assert await refusal_of(town, original) == (403, "record.raw_message")
    documents, gaps = await town.resources("DocumentReference")
    assert (IdKind.RECORD.id(original) in {each["id"] for each in documents}, gaps) == (False, [])


async def test_a_list_has_no_message_that_its_reader_cannot_open(town, tmp_path):
    original = IdKind.RECORD.id(await town.ingest(MESSAGE))
    town.chain.enrol(sam := Actor("sam"), "south")
    town.chain.grant(PIA, provision("permit", purposes=("TREAT",)))
    services = services_of(town.north.peers.nodes["south"], town.chain)
    patient, reader = encode_did(PIA.key), encode_did(sam.key)

    async def listed(client, signer=None, **query):
        request = client.build_request("GET", "/v1/records", params={"patient": patient, **query})
        if signer:
            request.headers.update(signature(signer, request, created=services.wall_ms() // 1000))
        records = (await client.send(request)).json()["records"]
        return ["message" if each["record"] == original else each["category"] for each in records]

    async with letting_people_in(services, tmp_path / "people.sock") as client:
        assert await listed(client, sam) == ["allergy"]
        assert await listed(client, PIA) == ["allergy", "message"]
    async with operating(services, tmp_path / "node.sock") as client:
        assert await listed(client, for_reader=reader) == ["allergy"]
        assert await listed(client, **{"pass": f"{patient}.{reader}.0.00"}) == ["allergy"]
        assert await listed(client) == await listed(client, for_reader=patient) == ["allergy", "message"]
        with_linked_charts = await listed(client, for_reader=reader, linked="true")
        assert with_linked_charts == ["allergy", "message"], "asking the custodian would reveal her links"


async def test_a_message_is_a_gap_if_its_custodian_does_not_say_that_the_search_has_all_its_facts(town, monkeypatch):
    await town.ingest(MESSAGE)
    monkeypatch.setattr(RecordSearchService, "_checked", AsyncMock(return_value=None))

    assert await town.search("AllergyIntolerance") == ["Penicillin", "gap"]


async def test_a_message_is_a_gap_until_it_is_converted(town):
    town.stop()
    original = await town.ingest(MESSAGE)

    assert await town.search("AllergyIntolerance") == ["gap"]
    assert await refusal_of(town, original) == (403, "record.not_converted")


async def test_a_gap_names_a_message_only_to_those_who_can_open_it(town, monkeypatch):
    town.stop()
    monkeypatch.setattr("node.hospital.ehr.gaps.REREAD_S", 0)  # No conversion will come.
    monkeypatch.setattr("node.hospital.ehr.gaps.CONVERSION_WAIT_S", 0)
    message = IdKind.RECORD.id(await town.ingest(MESSAGE))
    document = IdKind.RECORD.id(await town.ingest(ccd(("48765-2", cda_allergy("Latex")))))
    patient = {"identifier": f"{URI_SYSTEM}|{encode_did(PIA.key)}"}
    ask = partial(town.town.gateway.ask, "ito", "GET")

    for response in (
        await town.resources("AllergyIntolerance"),
        await ask("/Patient/$summary", params=patient),
        await ask("/Patient/$everything", params=patient | {"_type": "AllergyIntolerance"}),
    ):
        assert "They stay at north, so ask there" in str(response)
        assert f"Read them: Binary/{document}" in str(response)
        assert message not in str(response)
    async with town.reading_at_north():
        assert f"Binary/{message}" in str(await town.resources("AllergyIntolerance"))


async def test_the_patient_and_the_custodians_staff_get_the_message_and_nobody_a_copy(town):
    original = await town.ingest(MESSAGE)
    chain = town.chain
    chain.enrol(nora := Actor("nora"), "north")
    chain.grant(PIA, provision("permit", purposes=("TREAT",), actions=("read", "share")))
    policy = town.north.release_policies.for_request().of_record(original, None)

    for reader in (PIA, nora):
        asked = chain.do("access.request", RequestAccess(original, "TREAT"), [reader], "north")
        permit = ACCESSES.get(chain.kept.state, derived_id(asked.id))
        assert policy.for_permit(chain.kept.state, permit, chain.time_ms) == ""
    assert policy.for_copy(chain.kept.state, "south", chain.time_s) == "record.raw_message"


async def test_the_operator_finds_who_got_a_message_before_and_a_check_now_denies_that(town, tmp_path):
    original = await town.ingest(MESSAGE)
    with patch.object(RawMessageDetector, "refusal_for_others", return_value=""):  # As in 0.8.0.
        assert await town.can_read(original)

    async with operating(services_of(town.north, town.chain), tmp_path / "node.sock") as client:
        (read,) = (await client.get("/v1/treatments/past-reads")).json()["reads"]
        asked = {"requester": read["reader"], "record": read["record"], "purpose": "TREAT"}
        checked = (await client.post(CHECK_READ.path(), json=asked)).json()

    assert (read["cause"], read["record"], checked["code"]) == (
        "raw_message",
        IdKind.RECORD.id(original),
        "record.raw_message",
    )
