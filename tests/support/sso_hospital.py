"""A hospital whose software acts for people who are logged in: its node's token socket, and ways to ask there."""

import secrets
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import msgspec
import trio
from joserfc import jwt
from joserfc.jwk import RSAKey

from node.hospital.services import NodeServices
from node.hospital.sso.provider import create_provider_cache
from node.hospital.sso.schemas import TOKEN
from node.metrics import Metrics
from node.servers.api.app import create_app
from node.servers.token_socket.routes import create_token_socket_app
from node.settings.config import Config, GatewaySettings, ServiceClientSettings
from node.settings.home import Home
from testnet.openid_provider import ROLES, OpenIdProvider
from tests.support.api_server import asking, served

URL = "https://fhir.south.example"
FHIR = f"{URL}/fhir"
TOKEN_URL = f"{URL}/services/token"
LABORATORY = "laboratory"
AUDIT = "audit"
ADMISSIONS = "admissions"
SCOPES = {
    LABORATORY: ("system/Patient.crs", "system/*.cu"),
    AUDIT: ("system/AuditEvent.rs", "system/Consent.rs"),
    ADMISSIONS: ("system/Patient.r", "__declare-treatments"),
}
TIMES = ("iat", "nbf", "exp")
PROGRAM_KEY = RSAKey.generate_key(2048, {"kid": "program-1"})


def gateway_settings(provider: OpenIdProvider, folder: Path, **other: Any) -> GatewaySettings:
    """Settings for people of a provider, and for two programs, whose keys are written to the folder."""
    (folder / "program.json").write_bytes(msgspec.json.encode({"keys": [PROGRAM_KEY.as_dict(private=False)]}))
    programs = {name: ServiceClientSettings(keys="program.json", scopes=scopes) for name, scopes in SCOPES.items()}
    return GatewaySettings(**({"url": URL, "issuer": provider.issuer, "roles": ROLES, "programs": programs} | other))


@asynccontextmanager
async def letting_logins_in(
    services: NodeServices, provider: OpenIdProvider, folder: Path, metrics: Metrics | None = None, **settings: Any
) -> AsyncIterator[httpx.AsyncClient]:
    """A client of a node's token socket."""
    config = Config(
        name="south", listen=("/ip4/127.0.0.1/tcp/1",), gateway=gateway_settings(provider, folder, **settings)
    )
    keys = create_provider_cache(Home(folder), config.gateway, services.wall_ms) if config.gateway.issuer else None
    app, owed = create_token_socket_app(
        Home(folder), config, services, metrics or Metrics(), create_app(services), lambda _: None, keys
    )
    async with (
        served(app, folder / "gateway.sock"),
        asking(folder / "gateway.sock") as client,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(owed.run)
        yield client
        nursery.cancel_scope.cancel()


def bearer(token: str) -> dict[str, str]:
    """The header by which a request has a token."""
    return {"authorization": f"Bearer {token}"}


def from_now(claims: Mapping[str, Any]) -> dict[str, Any]:
    """Claims whose times are given in seconds from now: tests are collected minutes before they run."""
    now_s = int(time.time())
    times = {name: now_s + value for name, value in claims.items() if name in TIMES and isinstance(value, int | float)}
    return {**claims, **times}


def assertion(program: str = LABORATORY, *, key: RSAKey = PROGRAM_KEY, **claims: Any) -> str:
    """What a program signs to get a token, with other claims; None leaves one out."""
    now_s = int(time.time()) + 5  # The clock of a ``LiveChain`` runs ahead with its blocks.
    said = {
        "iss": program,
        "sub": program,
        "aud": TOKEN_URL,
        "iat": now_s,
        "exp": now_s + 200,
        "jti": secrets.token_hex(8),
    }
    kept = {name: value for name, value in (said | claims).items() if value is not None}
    return jwt.encode({"alg": "RS384", "kid": "program-1"}, kept, key, algorithms=["RS384"])


def token_form(program: str = LABORATORY, *, scope: str = "", **claims: Any) -> dict[str, str]:
    """The form by which a program asks for a token."""
    return {
        "grant_type": "client_credentials",
        "scope": scope or " ".join(SCOPES[program]),
        "client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
        "client_assertion": assertion(program, **claims),
    }


async def program_token(client: httpx.AsyncClient, program: str = LABORATORY) -> str:
    """Get a program a token."""
    answer = await client.post(TOKEN, data=token_form(program))
    assert answer.status_code == 200, answer.text
    return str(answer.json()["access_token"])
