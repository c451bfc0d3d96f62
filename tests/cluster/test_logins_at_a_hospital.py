"""A physician with nothing but a login at the hospital reads another hospital's record, over real nodes."""

from collections.abc import Iterator

import httpx
import pytest

from caretrace.keys.encryption import decrypt_stream
from node.hospital.sso.schemas import CONTENT, EMERGENCIES, KEYS, PERMITS, RECEIVED, WHO
from testnet.openid_provider import OpenIdProvider
from tests.support.running_network import RunningNetwork, running_network, until

pytestmark = pytest.mark.cluster

URL = "http://localhost:8080"


@pytest.fixture(scope="module")
def provider() -> Iterator[OpenIdProvider]:
    with OpenIdProvider() as running:
        yield running


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory, provider: OpenIdProvider) -> Iterator[RunningNetwork]:
    """South lets people log in. Version 5 is the last one in which they read with permits."""
    with running_network(tmp_path_factory.mktemp("n") / "net", "--protocol", "5", is_one_story=True) as running:
        running.enrol()
        settings = running.place("south").home / "config.toml"
        gateway = f'[gateway]\nurl = "{URL}"\nissuer = "{provider.issuer}"\n[gateway.roles]\nArzt = "physician"\n'
        settings.write_text(f"{settings.read_text()}\n{gateway}")
        running.ask("testnet", "kill", "south")
        running.ask("testnet", "start", "south")
        until(lambda: running.is_ready("south"))
        yield running


def test_a_login_at_the_hospital_reads_by_consent_and_in_an_emergency(
    network: RunningNetwork, provider: OpenIdProvider
) -> None:
    record = network.add_record()
    socket = network.place("south").home / "run" / "gateway.sock"
    patient = network.ask("key", "list")["keys"]
    pia = next(key["did"] for key in patient if key["name"] == "pia")
    headers = {"authorization": f"Bearer {provider.token('ito', f'{URL}/fhir')}"}
    transport = httpx.HTTPTransport(uds=str(socket))
    with httpx.Client(transport=transport, base_url="http://node", headers=headers, timeout=60) as client:
        denied = client.post(PERMITS, json={"records": [record]}).json()["refused"]
        network.ask("consent", "grant", "--patient", "pia", "--to", "south", "--purpose", "TREAT", "--node", "north")
        network.settle()
        (permit,) = client.post(PERMITS, json={"records": [record]}).json()["permits"]
        asked = {"accesses": [permit["access"]]}
        sealed = client.get(CONTENT.format(access=permit["access"])).content
        key = bytes.fromhex(client.post(KEYS, json=asked).json()["keys"][permit["access"]])
        received = client.post(RECEIVED, json=asked)
        did = client.get(WHO).json()["did"]
        wanted = {"patient": pia, "reason": "OVRER", "words": "found unconscious"}
        emergency = client.post(EMERGENCIES, json=wanted)
    network.settle()
    proved = [
        network.ask("access", "login", thing, "--node", "south")
        for thing in (permit["access"], emergency.json()["case"])
    ]
    elsewhere = network.refusal("access", "login", permit["access"], "--node", "north", exit_code=5)
    trail = network.ask("audit", "patient", "pia", "--node", "north")["entries"]

    assert denied[0]["code"] == "consent.denied"
    assert b"Observation" in b"".join(decrypt_stream(key, (sealed,), bytes.fromhex(permit["commitment"])))
    assert (received.status_code, emergency.status_code) == (200, 201)
    assert {(each["practitioner"], each["subject"], each["client"]) for each in proved} == {(did, "staff-ito", "ehr")}
    assert elsewhere["code"] == "login.not_found"
    by_login = [(line["action"], line["code"]) for line in trail if line["actor"] == did]
    assert by_login == [("read", "consent.denied"), ("read", "ok"), ("emergency", "ok")]
