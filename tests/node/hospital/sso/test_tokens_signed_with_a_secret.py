"""An ID token that is signed with the client's secret counts only as far as the provider's userinfo confirms it."""

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from joserfc.jwk import OctKey

from node.hospital.sso.presets import user_token_rules
from node.hospital.sso.provider import LoginCredential, ProviderMetadataCache, fetch_provider_metadata
from node.hospital.sso.tokens import TokenError
from node.settings.config import GatewaySettings
from node.settings.home import Home
from testnet.openid_provider import PAGES_CLIENT, ROLES, OpenIdProvider

SECRET = "5e" * 32


@pytest.fixture(scope="module")
def provider() -> Iterator[OpenIdProvider]:
    with OpenIdProvider() as running:
        running.answers["/userinfo"] = {"sub": "staff-ito", "name": "Ito", "caretrace_role": "Pflege", "number": 7}
        yield running


def node_with(secret: str, provider: OpenIdProvider, folder: Path, **more: Any) -> ProviderMetadataCache:
    (folder / "secret").write_text(f"{secret}\r\n")
    file = "secret" if secret else ""
    settings = GatewaySettings(
        issuer=provider.issuer, client_id=PAGES_CLIENT, roles=ROLES, id_token_secret=file, **more
    )
    return ProviderMetadataCache(
        partial(fetch_provider_metadata, Home(folder), settings), user_token_rules(settings), time.time
    )


def proof_of(provider: OpenIdProvider, secret: str = SECRET, **claims: Any) -> LoginCredential:
    key = OctKey.import_key(secret)
    header = {"alg": "HS512", "typ": "JWT", "kid": "any"}
    return LoginCredential(
        provider.token("ito", PAGES_CLIENT, key=key, header=header, client_id=None, **claims), True, "opaque"
    )


async def test_only_userinfo_states_person_name_role_and_purpose(provider: OpenIdProvider, tmp_path: Path) -> None:
    claimed = {"number": 8, "caretrace_role": "Arzt", "extensions": {"ihe_iua": {"purpose_of_use": "HRESCH"}}}

    login = await node_with(SECRET, provider, tmp_path, person_claim="number").check(proof_of(provider, **claimed))

    assert (login.subject, login.name, login.roles, login.purposes) == ("number=7", "Ito", ("Pflege",), ("TREAT",))


@pytest.mark.parametrize(
    ("known", "token", "sent", "cause"),
    [
        ("", {}, {}, "the node does not have"),
        (SECRET[1:], {"secret": SECRET[1:]}, {}, "at least 64 characters"),
        (SECRET, {"secret": SECRET[::-1]}, {}, "not signed with the secret"),
        (SECRET, {"sub": "staff-kai"}, {}, "about another person"),
        (SECRET, {"aud": [PAGES_CLIENT, "other"]}, {}, "for this client alone"),
        (SECRET, {}, {"access_token": ""}, "has not confirmed"),
        (SECRET, {}, {"is_id_token": False}, "must be signed with one of"),
    ],
    ids=["not set", "short secret", "other secret", "other person", "two clients", "no userinfo", "as access token"],
)
async def test_it_is_refused(
    provider: OpenIdProvider, tmp_path: Path, known: str, token: dict, sent: dict, cause: str
) -> None:
    with pytest.raises(TokenError, match=cause):
        await node_with(known, provider, tmp_path).check(proof_of(provider, **token)._replace(**sent))
