"""A link from the EHR reuses the provider's session only if the hospital allows it, and only for the named user."""

import httpx
import pytest

from caretrace.keys.did import encode_did
from tests.support.fhir_gateways import PIA
from tests.support.staff_browsers import told

HOUR_S = 3600


async def follow_link(ward, user, age_s=HOUR_S):
    """Return the browser and where it ends, if Dr Ito logged in at the provider some time ago."""
    ward.provider.id_claims = {"upn": "k.ito", "auth_time": int(ward.provider.now_s()) - age_s}
    pc = await ward.pc()
    return pc, await pc.log_in("ito", path=f"/login?user={user}", age=age_s)


@pytest.mark.parametrize(("claim", "prompt", "max_age"), [("", "login", "0"), ("upn", None, "50400")])
async def test_the_provider_is_told_to_ask_for_credentials_unless_reuse_is_on(ward, claim, prompt, max_age):
    async with ward.running(launch_user_claim=claim):
        response = await (await ward.pc()).browser.get("/login?user=k.ito")

    query = httpx.URL(response.headers["location"]).params
    assert (query.get("prompt"), query["max_age"]) == (prompt, max_age)


async def test_the_named_user_is_logged_in_but_an_emergency_needs_a_new_login(ward):
    emergency = {"patient": encode_did(PIA.key), "reason": "OVRER", "words": "found unconscious"}
    async with ward.running(launch_user_claim="upn"):
        pc, address = await follow_link(ward, "K.ITO")

        assert (address, pc.who["name"]) == ("/", "Dr Kenji Ito")
        assert told(await pc.send("POST", "/emergencies", json=emergency)) == "token.old_login"


@pytest.mark.parametrize(
    ("claim", "user", "age_s", "address"),
    [
        pytest.param("", "k.ito", HOUR_S, "/?failed=login.id_token", id="off by default"),
        pytest.param("upn", "", HOUR_S, "/?failed=login.id_token", id="no user"),
        pytest.param("upn", "a.berg", 0, "/login", id="another user"),
        pytest.param("email", "k.ito", HOUR_S, "/login", id="a missing claim"),
        pytest.param("upn", "k.ito", 15 * HOUR_S, "/login", id="yesterday's login"),
    ],
)
async def test_any_other_session_of_the_provider_logs_nobody_in(ward, claim, user, age_s, address):
    async with ward.running(launch_user_claim=claim):
        pc, reached = await follow_link(ward, user, age_s)

    assert (reached, pc.who) == (address, None)


async def test_the_page_knows_the_origins_as_browsers_write_them(ward):
    async with ward.running(launch_origins=("https://EHR.south.example:443/",)):
        page = await (await ward.pc()).browser.get("/")

    assert 'data-launch-origins="https://ehr.south.example"' in page.text


async def test_a_session_of_unknown_age_is_not_reused(ward):
    ward.provider.id_claims = {"upn": "k.ito", "auth_time": None}
    async with ward.running(launch_user_claim="upn"):
        assert await (await ward.pc()).log_in("ito", path="/login?user=k.ito") == "/login"


@pytest.mark.parametrize(("ending", "address"), [("/session?locked", "/"), ("/session", "/login")])
async def test_a_link_passes_the_idle_lock_but_no_sign_out(ward, ending, address):
    now_s = ward.provider.now_s()
    ward.provider.now_s = lambda: now_s
    async with ward.running(launch_user_claim="upn"):
        pc, _ = await follow_link(ward, "k.ito")
        await pc.send("DELETE", ending)

        _, with_same_login = await follow_link(ward, "k.ito")
        _, with_new_login = await follow_link(ward, "k.ito", 0)

    assert (with_same_login, with_new_login) == (address, "/")


async def person_at(pc):
    return ((await pc.browser.get("/session")).json() or {}).get("name")


@pytest.mark.parametrize("claim", ["", "upn"])
@pytest.mark.parametrize("first", ["/login?user=k.ito", "/login"])
async def test_a_link_for_another_user_ends_the_login_at_once(ward, claim, first):
    ward.provider.id_claims = {"upn": "k.ito"}
    async with ward.running(launch_user_claim=claim):
        pc = await ward.pc()
        await pc.log_in("ito", path=first)
        assert await person_at(pc) == "Dr Kenji Ito"

        response = await pc.browser.get("/login?user=costa")

        assert (response.headers["location"] != "/", await person_at(pc)) == (True, None)


async def test_a_link_for_the_same_user_asks_for_no_login_also_after_she_has_confirmed_hers(ward):
    async with ward.running():
        pc = await ward.pc()
        await pc.log_in("ito", path="/login?user=k.ito")
        await pc.log_in("ito")

        response = await pc.browser.get("/login?user=K.Ito")

        assert (response.headers["location"], await person_at(pc)) == ("/", "Dr Kenji Ito")
