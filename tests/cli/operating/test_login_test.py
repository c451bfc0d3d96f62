"""``caretrace login test``: one login, and what it says about each claim."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

import cli.commands.login
from testnet.openid_provider import PAGES_CLIENT, OpenIdProvider
from tests.support.patience import PATIENCE_S
from tests.support.program import answer_of, caretrace
from tests.support.sso_hospital import FHIR, URL


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Iterator[OpenIdProvider]:
    """A provider at which the person at the terminal logs in as a physician."""

    def visit(address: str) -> str:
        return httpx.get(f"{address}&login_hint=ito", trust_env=False, timeout=PATIENCE_S).headers["location"] + "\n"

    monkeypatch.setattr(cli.commands.login, "prompt_browser_login", visit)
    with OpenIdProvider() as running:
        yield running


def configure(folder: Path, provider: OpenIdProvider, lines: str = "") -> None:
    start = f'name = "south"\nlisten = ["/ip4/127.0.0.1/tcp/1"]\n[gateway]\nurl = "{URL}"\n'
    pages = f'issuer = "{provider.issuer}"\nclient_id = "{PAGES_CLIENT}"\nroles = {{ Arzt = "physician" }}\n'
    (folder / "config.toml").write_text(start + pages + lines)


def tried(folder: Path, *options: str, exit_code: int) -> dict[str, dict[str, Any]]:
    """The findings that are not good, by subject."""
    answer = answer_of(caretrace("login", "test", "--home", ".", *options, "--json", folder=folder), exit_code)
    assert answer["works"] is (exit_code == 0)
    return {each["subject"]: each for each in answer["findings"] if each["state"] != "good"}


def test_a_login_that_works_shows_its_claims_and_leaves_no_token(tmp_path: Path, provider: OpenIdProvider) -> None:
    configure(tmp_path, provider)

    done = caretrace("login", "test", "--home", ".", folder=tmp_path)

    assert done.returncode == 0, done.stderr
    assert all(text in done.stdout for text in ("caretrace_role", "Arzt is physician", "renews the token"))
    assert "eyJ" not in done.stdout + done.stderr
    assert (provider.codes, [each.name for each in tmp_path.iterdir()]) == ({}, ["config.toml"])
    assert tried(tmp_path, exit_code=0) == {}


def test_all_faults_of_a_login_are_shown_at_once_with_the_presets_remedy(
    tmp_path: Path, provider: OpenIdProvider
) -> None:
    configure(tmp_path, provider, 'preset = "entra"')
    provider.id_claims = {"auth_time": None, "name": None}
    provider.answers["/userinfo"] = {"sub": "staff-ito"}

    found = tried(tmp_path, exit_code=8)

    assert {name: each["state"] for name, each in found.items()} == {
        **dict.fromkeys(("oid", "roles", "auth_time"), "bad"),
        "name": "doubtful",
    }
    assert "app role" in found["roles"]["try_this"]
    assert "optional claim" in found["auth_time"]["try_this"]


def test_the_remedies_for_an_apps_token_make_it_work(tmp_path: Path, provider: OpenIdProvider) -> None:
    provider.lifetime_s = 4490
    token = provider.token("ito", "api://records", caretrace_role=None, groups=["Arzt"], scope="Records.Read")
    (tmp_path / "token").write_text(f"Bearer {token[:80]}\r\n{token[80:]}\r\n")
    configure(tmp_path, provider)
    found = tried(tmp_path, "--token", "token", exit_code=8)
    remedies = 'audience = "api://records"\nrole_claim = "groups"\nscopes = { "Records.Read" = "user/*.rs" }\n'
    configure(tmp_path, provider, remedies + found["exp"]["try_this"].partition("gateway.")[2])

    assert set(found) == {"aud", "exp", "roles", "scope"}
    assert tried(tmp_path, "--token", "token", exit_code=0) == {}


def test_a_token_that_the_node_would_refuse_never_works(tmp_path: Path, provider: OpenIdProvider) -> None:
    configure(tmp_path, provider)
    with OpenIdProvider() as other:
        forged = provider.token("ito", FHIR, key=other.keys[0])
    for subject, token in {
        "token": "o" * 43,
        "signature": forged,
        "iss": provider.token("ito", FHIR, iss="other"),
        "typ": provider.token("ito", FHIR, header={"typ": "JWT"}, nonce="n"),
        "fhirUser": provider.token("ito", FHIR, fhirUser="Patient/1"),
        "auth_time": provider.token("ito", FHIR, auth_time="yesterday"),
    }.items():
        (tmp_path / "token").write_text(token)

        assert set(tried(tmp_path, "--token", "token", exit_code=8)) == {subject}


@pytest.mark.parametrize("pasted", ["", "yes\n", f"{URL}/login/back?code=c&state=test.earlier\n", "http://[\n"])
def test_another_address_than_that_of_this_login_is_named(
    tmp_path: Path, provider: OpenIdProvider, monkeypatch: pytest.MonkeyPatch, pasted: str
) -> None:
    configure(tmp_path, provider)
    monkeypatch.setattr(cli.commands.login, "prompt_browser_login", lambda _: pasted)

    assert f"{URL}/login/back" in tried(tmp_path, exit_code=8)["login"]["try_this"]
    assert "/token" not in provider.asked
