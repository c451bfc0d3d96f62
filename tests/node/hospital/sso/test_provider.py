"""The OpenID provider of a hospital: where its keys come from, how often, and what happens when it is gone."""

import time
from pathlib import Path
from threading import Event
from typing import Any

import pytest
import trio
import trio.testing

from node.hospital.sso import provider as caching
from node.hospital.sso.presets import user_token_rules
from node.hospital.sso.provider import (
    ANSWER_BYTES_MAX,
    LoginCredential,
    ProviderError,
    ProviderMetadata,
    ProviderMetadataCache,
    discover_provider,
    read_provider_ca,
    send_provider_request,
)
from node.hospital.sso.tokens import TokenError
from node.servers.token_socket.routes import error_to_problem
from node.settings.config import GatewaySettings
from testnet.openid_provider import KEY_ID, ROLES, OpenIdProvider, new_key
from tests.support.sso_hospital import FHIR, URL
from tests.support.tls_proxy import make_certificate, tls_front


def known(provider: OpenIdProvider, issuer: str = "") -> ProviderMetadataCache:
    rules = user_token_rules(GatewaySettings(url=URL, issuer=provider.issuer, roles=ROLES))
    return ProviderMetadataCache(lambda: discover_provider(issuer or provider.issuer), rules, time.time)


def test_a_private_authority_is_trusted_from_its_file_or_its_text(provider: OpenIdProvider, tmp_path: Path) -> None:
    certificate = make_certificate(tmp_path, "localhost")
    with tls_front(certificate, int(provider.issuer.rpartition(":")[2])) as port:
        address = f"https://localhost:{port}/jwks"
        text = f"Our authority\n{certificate.read_text()}"

        assert send_provider_request(address, read_provider_ca(certificate)) == send_provider_request(address, text)
        with pytest.raises(ProviderError, match=r"not trusted .* gateway\.ca"):
            send_provider_request(address, "")


async def test_keys_are_fetched_once_for_many_tokens(provider: OpenIdProvider) -> None:
    people = known(provider)

    logins = [await people.check(LoginCredential(provider.token(user, FHIR))) for user in ("ito", "ana", "ito")]

    assert [login.role for login in logins] == ["physician", "nurse", "physician"]
    assert provider.asked == ["/.well-known/openid-configuration", "/jwks"]


@pytest.mark.parametrize(("name", "code"), [("provider-2", "token.unknown_key"), (KEY_ID, "token.signature")])
async def test_a_new_key_is_fetched_under_any_name_but_not_at_every_token(
    provider: OpenIdProvider, monkeypatch: pytest.MonkeyPatch, name: str, code: str
) -> None:
    people = known(provider)
    await people.check(LoginCredential(provider.token("ito", FHIR)))
    provider.keys[:] = [new_key(name)]

    with pytest.raises(TokenError) as too_soon:
        await people.check(LoginCredential(provider.token("ito", FHIR)))
    monkeypatch.setattr(caching, "AGAIN_S", 0)
    login = await people.check(LoginCredential(provider.token("ito", FHIR)))

    assert too_soon.value.code == code
    assert "retry-after" in error_to_problem(too_soon.value).response().headers
    assert login.role == "physician"
    assert provider.asked.count("/jwks") == 2


async def test_a_signature_that_fresh_keys_do_not_verify_is_refused_for_good(
    provider: OpenIdProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    people = known(provider)
    await people.check(LoginCredential(provider.token("ito", FHIR)))
    monkeypatch.setattr(caching, "AGAIN_S", 0)

    with pytest.raises(TokenError) as refused:
        await people.check(LoginCredential(provider.token("ito", FHIR, key=new_key())))

    assert (refused.value.code, refused.value.retry_after_s) == ("token.signature", None)
    assert provider.asked.count("/jwks") == 2


async def test_while_the_provider_is_gone_its_last_keys_serve_for_a_day(
    provider: OpenIdProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    people = known(provider)
    await people.check(LoginCredential(provider.token("ito", FHIR)))
    provider.answers["/.well-known/openid-configuration"] = {"error": "down"}
    monkeypatch.setattr(caching, "KEYS_FRESH_S", -1)
    monkeypatch.setattr(caching, "AGAIN_S", 0)

    login = await people.check(LoginCredential(provider.token("ito", FHIR)))
    monkeypatch.setattr(caching, "KEYS_USABLE_S", -1)

    assert login.role == "physician"
    with pytest.raises(ProviderError, match="calls itself"):
        await people.check(LoginCredential(provider.token("ito", FHIR)))


async def test_keys_that_are_too_old_do_not_serve_while_newer_ones_are_fetched(
    provider: OpenIdProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_failed = Event()
    told = list[str]()

    def fetch() -> ProviderMetadata:
        if told:
            has_failed.wait(5)
            raise ProviderError("it is gone")
        return discover_provider(provider.issuer)

    people = ProviderMetadataCache(
        fetch, user_token_rules(GatewaySettings(url=URL, issuer=provider.issuer, roles=ROLES)), time.time
    )

    async def ask() -> None:
        try:
            await people.get()
            told.append("keys")
        except ProviderError:
            told.append("none")

    await ask()
    for name in ("KEYS_FRESH_S", "KEYS_USABLE_S", "AGAIN_S"):
        monkeypatch.setattr(caching, name, -1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked(0.05)
        has_failed.set()

    assert told == ["keys", "none", "none"]


@pytest.mark.parametrize(
    ("path", "answer", "reason"),
    [
        ("/.well-known/openid-configuration", {"issuer": "https://elsewhere.example"}, "calls itself"),
        ("/.well-known/openid-configuration", b"<html>", "no discovery document"),
        ("/.well-known/openid-configuration", b" " * (ANSWER_BYTES_MAX + 1), "more than"),
        ("/jwks", {"keys": []}, "no key"),
        ("/jwks", b"", "not a JWK set"),
    ],
)
def test_a_provider_that_does_not_answer_as_one_is_named_with_the_reason(
    provider: OpenIdProvider, path: str, answer: Any, reason: str
) -> None:
    provider.answers[path] = answer

    with pytest.raises(ProviderError, match=reason):
        discover_provider(provider.issuer)


@pytest.mark.parametrize("address", [None, "", "jwks", "file:///etc/passwd", "http://login.south.example/jwks"])
def test_keys_are_not_fetched_from_an_address_that_others_could_answer_for(
    provider: OpenIdProvider, address: str | None
) -> None:
    provider.answers["/.well-known/openid-configuration"] = provider.discovery() | {"jwks_uri": address}

    with pytest.raises(ProviderError, match="no https:// URL"):
        discover_provider(provider.issuer)


def test_a_provider_whose_issuer_has_a_path_or_ends_in_a_slash_is_found(provider: OpenIdProvider) -> None:
    issuer = f"{provider.issuer}/realms/south/"
    provider.answers["/realms/south/.well-known/openid-configuration"] = provider.discovery() | {"issuer": issuer}

    found = discover_provider(issuer)

    assert isinstance(found, ProviderMetadata)
    assert found.document["token_endpoint"] == f"{provider.issuer}/token"


def test_a_provider_that_is_gone_is_named_at_once() -> None:
    with OpenIdProvider() as stopped:
        issuer = stopped.issuer

    with pytest.raises(ProviderError, match="does not answer"):
        discover_provider(issuer)
