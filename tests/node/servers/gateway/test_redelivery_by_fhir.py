"""What comes again is the same record: every case of ``tests/cases/identity.json``, sent to the gateway."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from caretrace.protocol.codec import parse_typed_id, typed_id
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts.record_state import load_versions
from node.settings.config import ServiceClientSettings
from testnet.openid_provider import OpenIdProvider
from tests.support.fhir_gateways import PROGRAMS, Hospital, code_of, gateway_of
from tests.support.ingest_cases import CASES, MAIN_CASES, Json, Play, hospital
from tests.support.sso_hospital import TOKEN_URL, bearer, token_form

pytestmark = pytest.mark.slow

SCOPE = "system/*.cu"
SYSTEMS = dict.fromkeys(("ehr", "lab", "ward", "patient"), ServiceClientSettings(keys="program.json", scopes=(SCOPE,)))
REFUSALS = {
    (409, "record.unclear"): "ask",
    (412, "record.ambiguous"): "ask",
    (409, "record.erased"): "erased",
    (400, "record.withdrawn"): "nothing",
}
# Only a person at the node can add an erased record again.
SENT = {name: case for name, case in CASES.items() if name != "erased-then-somebody-insists"}


@pytest.fixture(scope="module")
def provider() -> Iterator[OpenIdProvider]:
    with OpenIdProvider() as running:
        yield running


def request_for(play: Play, step: Json, resource: Json) -> Json:
    kind = resource["resourceType"]
    if chosen := play.records.get(step.get("said", "")):
        return {"method": "PUT", "url": f"{kind}/{chosen}"}
    rest = {"id": f"/{resource.get('id')}", "number": f"?identifier={step.get('target')}", "": ""}[step.get("put", "")]
    return {"method": "PUT" if rest else "POST", "url": kind + rest}


def told(play: Play, result: str, location: str) -> Json:
    _, name, *history = location.removeprefix(f"{PROGRAMS}/").split("/")
    if history:
        name = typed_id("r", load_versions(play.chain.kept.state, parse_typed_id("r", name))[int(history[1]) - 1])
    return {"answer": result.replace("created", "different"), "record": name}


async def by_fhir(gateway: Hospital, play: Play, step: Json) -> list[Json]:
    """Send one resource by itself, and several or one with an address as a transaction."""
    entries = play.entries(step, {"identifier": {"system": "urn:ietf:rfc:3986", "value": play.patient(step)}})
    entries = [each | {"request": request_for(play, step, each["resource"])} for each in entries]
    form = token_form(step.get("source", "ehr"), scope=SCOPE, iat=play.chain.time_s, exp=play.chain.time_s + 60)
    headers = bearer((await gateway.client.post(TOKEN_URL, data=form)).json()["access_token"])
    send = partial(gateway.client.request, headers=headers | {"x-caretrace-new": str(step.get("said") == "new")})
    first = entries[0]
    is_alone = len(entries) == 1 and "fullUrl" not in entries[0]
    if is_alone:
        answer = await send(first["request"]["method"], f"{PROGRAMS}/{first['request']['url']}", json=first["resource"])
    else:
        answer = await send("POST", PROGRAMS, json={"resourceType": "Bundle", "type": "transaction", "entry": entries})
    if answer.is_error:
        return [{"answer": REFUSALS.get((answer.status_code, code_of(answer.json())), answer.text)}] * len(entries)
    if is_alone:
        return [told(play, answer.headers["x-caretrace-result"], answer.headers["location"])]
    answered = zip(entries, answer.json()["entry"], strict=True)
    responses = [each["response"] for sent, each in answered if sent["resource"]["resourceType"] != "Binary"]
    words = [each["outcome"]["issue"][0]["diagnostics"] if "outcome" in each else "created" for each in responses]
    return [told(play, said.partition(":")[0], each["location"]) for said, each in zip(words, responses, strict=True)]


@pytest.mark.parametrize(("name", "version"), [(name, RELEASED) for name in SENT] + [(name, 2) for name in MAIN_CASES])
async def test_the_gateway_gives_the_right_answers(
    tmp_path: Path, provider: OpenIdProvider, name: str, version: int
) -> None:
    async with (
        hospital(tmp_path, version) as play,
        gateway_of(play.node, play.chain, provider, play.node.folder, programs=SYSTEMS) as gateway,
    ):
        await play.run(SENT[name], partial(by_fhir, gateway))
