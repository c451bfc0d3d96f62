"""Hospitals with gateways in front of their nodes' real token sockets, and people and programs who ask them."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx

from caretrace.keys.did import encode_did
from caretrace.protocol.versions import RELEASED
from node.formats.fhir.elements import URI_SYSTEM
from node.servers.gateway.app import create_gateway
from node.servers.gateway.consent import ConsentDraftStore
from testnet.openid_provider import OpenIdProvider
from tests.support.api_server import services_of
from tests.support.fhir_profiles import faults
from tests.support.live_node import LiveChain, MemberNode
from tests.support.small_ledger import Actor
from tests.support.sso_hospital import FHIR, LABORATORY, URL, letting_logins_in, token_form

PROGRAMS = f"{URL}/services/fhir"
PIA = Actor("pia")
DID = {"system": URI_SYSTEM, "value": encode_did(PIA.key)}
LAB = [{"coding": [{"system": "http://terminology.hl7.org/CodeSystem/observation-category", "code": "laboratory"}]}]


class PresentChain(LiveChain):
    """A chain whose clock goes with this machine's, by which tokens are made."""

    def __init__(self, folder: Path, *, version: int = RELEASED) -> None:
        super().__init__(folder, version=version)
        self.time_ms = int(time.time() * 1000)

    def wall_ms(self) -> int:
        """The machine's time, or a later one to which a test has moved the chain."""
        # Threads call this too, and must not write back a time from before the newest block.
        if (now_ms := int(time.time() * 1000)) > self.time_ms:
            self.time_ms = now_ms
        return self.time_ms


class Hospital:
    """One hospital's gateway, asked over HTTP; what it answers must be valid R4, and follow the profiles it claims."""

    def __init__(self, client: httpx.AsyncClient, provider: OpenIdProvider, chain: LiveChain) -> None:
        self.client = client
        self.provider = provider
        self._chain = chain
        self._programs: dict[str, str] = {}

    async def token(self, who: str, **claims: Any) -> str:
        """The access token of somebody at the provider, or of a program."""
        if who in self._provider_people:
            return self.provider.token(who, FHIR, **claims)
        if who not in self._programs:
            await self.renew_token(who)
        return self._programs[who]

    async def renew_token(self, program: str) -> None:
        """Log a program in by the node's clock. The faster the machine, the further the blocks have moved it ahead."""
        now_s = self._chain.wall_ms() // 1000
        answer = await self.client.post(f"{URL}/services/token", data=token_form(program, iat=now_s, exp=now_s + 200))
        assert answer.status_code == 200, answer.text
        self._programs[program] = answer.json()["access_token"]

    @property
    def _provider_people(self) -> set[str]:
        from testnet.openid_provider import STAFF

        return set(STAFF)

    async def send(self, who: str, method: str, path: str, **more: Any) -> httpx.Response:
        """The answer to somebody's request."""
        headers = {"authorization": f"Bearer {await self.token(who)}", **more.pop("headers", {})}
        base = FHIR if who in self._provider_people else PROGRAMS
        return await self.client.request(method, f"{base}{path}", headers=headers, **more)

    async def ask(self, who: str, method: str, path: str, status: int = 200, **more: Any) -> Any:
        """The resource that is answered to somebody's request."""
        answer = await self.send(who, method, path, **more)
        assert answer.status_code == status, answer.text
        assert answer.headers["content-type"] == "application/fhir+json"
        found = faults(answer.json())
        assert not found, found
        return answer.json()

    async def create_patient(self, number: str) -> str:
        """Say which DID a number of the hospital is; returns the Patient's id."""
        patient = {"resourceType": "Patient", "identifier": [{"system": "urn:oid:2.999.1", "value": number}, DID]}
        return str((await self.ask(LABORATORY, "POST", "/Patient", 201, json=patient))["id"])


def code_of(outcome: Any) -> str:
    """The stable code of a refusal."""
    return str(outcome["issue"][0]["details"]["coding"][0]["code"])


def observation(patient: str, **more: Any) -> dict[str, Any]:
    """A laboratory result."""
    return {
        "resourceType": "Observation",
        "status": "final",
        "category": LAB,
        "code": {"text": "HbA1c"},
        "subject": {"reference": f"Patient/{patient}"},
        "effectiveDateTime": "2026-12-18",
        "valueQuantity": {"value": 7.1, "unit": "%"},
    } | more


@asynccontextmanager
async def gateway_of(
    node: MemberNode, chain: LiveChain, provider: OpenIdProvider, folder: Path, **settings: Any
) -> AsyncIterator[Hospital]:
    """A hospital whose gateway answers while the context lasts."""
    drafts = ConsentDraftStore(folder / "drafts.db")
    services = services_of(node, chain)
    async with letting_logins_in(services, provider, folder, **settings):
        app = create_gateway(folder / "gateway.sock", drafts, folder, chain.wall_ms)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), timeout=60) as client:
            yield Hospital(client, provider, chain)
    drafts.close()
