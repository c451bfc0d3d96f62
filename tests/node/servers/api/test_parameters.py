"""A request that the node would only partly understand is refused, or gets a warning."""

import pytest

from caretrace.keys.did import encode_did
from tests.support.api_server import operating, services_of
from tests.support.small_ledger import Actor

PIA = Actor("pia")
RECORDS = f"/v1/records?patient={encode_did(PIA.key)}&category=note"


@pytest.fixture(params=["/livez", "/openapi.json"])
async def client(chain, north, tmp_path, request):
    """The operator, after a first request. The one for the description builds all routes."""
    chain.register(PIA)
    async with operating(services_of(north, chain), tmp_path / "n.sock") as operator:
        (await operator.get(request.param)).raise_for_status()
        yield operator


async def test_a_write_that_would_lose_a_restriction_or_a_dry_run_stores_nothing(client):
    misspelt = {
        "sensitivities": "sensitivity",
        "Sensitivity": "sensitivity",
        "sensitivity[]": "sensitivity",
        "categories": "category",
        "dry-run": "dry_run",
        "dryRun": "dry_run",
    }
    for name, meant in misspelt.items():
        refused = await client.post(f"{RECORDS}&{name}=PSY", content=b"sleeps better")
        assert (refused.status_code, refused.json()["hint"]) == (400, f"write `{meant}`")

    assert (await client.post(RECORDS, files={"file": b"%PDF-"})).status_code == 415
    assert (await client.post("/v1/vault/refused/discard?dry_run=true")).status_code == 400
    assert (await client.get(RECORDS)).json()["records"] == []


async def test_other_unknown_parameters_only_get_a_warning(client):
    as_curl_sends = {"content-type": "application/x-www-form-urlencoded"}
    added = await client.post(f"{RECORDS}&waits=1&a%0D%0Ab=1", content=b"sleeps better", headers=as_curl_sends)
    listed = await client.get(RECORDS)
    trail = await client.get(f"/v1/audit/patients/{encode_did(PIA.key)}?from=2020-01-01T00:00:00Z")

    assert (added.status_code, added.headers["caretrace-warning"]) == (
        202,
        "unknown parameter waits was ignored (did you mean wait?), unknown parameter a%0D%0Ab was ignored",
    )
    assert listed.headers["caretrace-warning"] == "unknown parameter category was ignored"
    assert "caretrace-warning" not in trail.headers
