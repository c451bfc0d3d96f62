"""The patient's own chart learns which messages were converted or corrected, in the fields that the pages read."""

from caretrace.keys.did import encode_did
from caretrace.protocol.ids import IdKind
from tests.support.api_server import services_of
from tests.support.clinical_files import oru
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.signing_clients import letting_people_in, signature


async def test_the_patient_sees_that_a_later_message_corrects_a_result(tmp_path):
    async with converting_town(tmp_path) as town:
        messages = [IdKind.RECORD.id(await town.ingest(oru(("K", *each)))) for each in ((6.8, "F"), (4.1, "C"))]
        async with letting_people_in(services_of(town.north, town.chain), tmp_path / "p.sock") as client:
            request = client.build_request("GET", f"/v1/records?patient={encode_did(PIA.key)}&overview=summary")
            request.headers.update(signature(PIA, request, created=town.chain.time_s + 1))
            answer = await client.send(request)

    assert answer.is_success, answer.text
    listed = {each["record"]: (each.get("unconverted"), each.get("outdated")) for each in answer.json()["records"]}
    assert [listed[each] for each in messages] == [([], True), ([], None)]
