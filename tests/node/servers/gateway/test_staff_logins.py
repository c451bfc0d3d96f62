"""Staff at their own PCs: a browser with only a cookie, the gateway, the node's token socket, and the provider."""

import json
from base64 import b64encode
from contextlib import closing
from pathlib import Path

import httpx
import msgspec
import pytest
import trio
from starlette.responses import Response

from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.emergency import ReviewCase
from caretrace.protocol.people import AppointGuardian, EnrolPractitioner, FinishRecovery, RevokePractitioner
from caretrace.protocol.transaction import encode_envelope
from node.formats.fhir.patient_matching import Demographics
from node.hospital.access_log.login_journal import find_login_proof, staff_signing_entries_since
from node.metrics import Metrics
from node.servers.gateway.reports import ClientHealth
from node.servers.gateway.staff_pages import StaffPagesMiddleware
from node.servers.gateway.token_socket import TokenSocketClient
from node.settings.config import ConfigError
from node.settings.home import Home, load_config
from testnet.openid_provider import OpenIdProvider, new_key
from tests.support.api_server import asking
from tests.support.fhir_gateways import PIA, PresentChain
from tests.support.live_node import MemberNode
from tests.support.small_ledger import Actor, service
from tests.support.sso_hospital import FHIR, bearer
from tests.support.staff_browsers import MSGPACK, Pc, Ward, sponsor, told

EMERGENCY = {"patient": encode_did(PIA.key), "reason": "OVRER", "words": "found unconscious"}
REVIEW = ReviewCase(bytes(32), "justified")


async def test_each_person_gets_their_name_and_offices_and_patients_get_the_clinicians_names(ward: Ward) -> None:
    async with ward.running():
        people = [(await ward.pc(user)).who for user in ("ito", "ana", "omar", "eva", "ruth")]
        nobody = await ward.pc()
        without_role = await nobody.log_in("kai")
        page = await nobody.browser.get("/")
        script = await nobody.browser.get(f"/files/{page.headers['caretrace-pages']}/pages/app.js")
        others = [await nobody.browser.get(path) for path in ("/index.html", "/v1/status", "/fhir/metadata")]

    assert [(each["name"], each["offices"], bool(each["did"])) for each in people] == [
        ("Dr Kenji Ito", [], True),
        ("Ana Costa", ["desk"], True),
        ("Omar Haddad", [], True),
        ("Eva Lang", ["desk"], False),
        ("Ruth Meier", ["officer"], False),
    ]
    assert [each["may_open_emergency"] for each in people] == [True, True, False, False, False]
    assert len({each["draft_key"] for each in people}) == 5
    assert ward.node.staff_lists.name_of(parse_did(people[0]["did"]), "south") == "Dr Kenji Ito"
    assert (without_role, nobody.who) == ("/?failed=token.role", None)
    assert "script-src 'self'" in page.headers["content-security-policy"]
    assert f'src="{script.url.path}"' in page.text
    assert "immutable" in script.headers["cache-control"]
    assert [each.status_code for each in (script, *others)] == [200, 404, 404, 200]


async def test_a_login_counts_only_in_the_browser_that_began_it_and_with_its_own_nonce_and_verifier(ward: Ward) -> None:
    async with ward.running():
        own = await ward.pc()
        other = await ward.pc()
        back = await own.visit_provider("ito")
        await other.browser.get("/login")
        elsewhere = await other.browser.get(back)
        changed = [await other.log_in("ito", **{name: "other"}) for name in ("nonce", "code_challenge", "client_id")]
        ward.provider.now_s = lambda: ward.chain.time_s - 120
        remembered = await other.log_in("ito")
        ward.provider.now_s = lambda: ward.chain.time_s
        await own.browser.get("/login")  # Another tab begins a login too.
        first = await own.browser.get(back)
        again = await own.browser.get(back)

    assert [each.headers["location"] for each in (elsewhere, again)] == ["/?failed=login.expired"] * 2
    assert [each.partition("=login.")[2] for each in (*changed, remembered)] == [
        "id_token",
        "refused",
        "id_token",
        "id_token",
    ]
    assert other.who is None
    cookie = first.headers.get_list("set-cookie")[0]
    assert cookie.startswith("__Host-")
    assert {"HttpOnly", "SameSite=Strict", "Secure"} <= set(cookie.split("; "))


async def test_a_client_with_a_secret_sends_it_to_the_provider(ward: Ward) -> None:
    ward.provider.client_authorization = f"Basic {b64encode(b'caretrace-pages:s%3A%2B1').decode()}"
    async with ward.running():
        without = await (await ward.pc()).log_in("eva")
        node = TokenSocketClient(ward.node.folder / "gateway.sock")
        pages = StaffPagesMiddleware(Response(status_code=404), node, ward.chain.wall_ms, "s:+1")
        with_secret = await Pc(httpx.ASGITransport(pages), ward.provider).log_in("eva")

    assert (without, with_secret) == ("/?failed=login.refused", "/")


async def test_other_sites_and_the_page_of_the_previous_person_cannot_use_a_session(ward: Ward) -> None:
    async with ward.running():
        pc = await ward.pc("ito")
        marks = ({"origin": "https://other.south.example"}, {"sec-fetch-site": "same-site"})
        foreign = [await pc.send("POST", "/emergencies", json=EMERGENCY, headers=each) for each in marks]
        as_form = await pc.browser.post("/emergencies", json=EMERGENCY)
        previous = pc.who
        cookies = httpx.Cookies(pc.browser.cookies)
        await pc.log_in("omar")
        pc.who = previous
        old_tab = await pc.send("GET", "/v1/status")
        pc.browser.cookies = cookies
        old_cookie = await pc.send("GET", "/v1/status")

    assert [told(each) for each in foreign] == ["web.other_origin"] * 2
    assert as_form.status_code == 404
    assert [told(old_tab), told(old_cookie)] == ["session.ended"] * 2


async def test_a_session_ends_when_its_person_is_idle_or_signs_out(ward: Ward) -> None:
    async with ward.running(idle_minutes=2):
        idle = await ward.pc("ito")
        busy = await ward.pc("ito")
        await ward.work(busy, 1)
        polled = await idle.send("GET", "/v1/status")
        await ward.work(busy, 2)
        late = [await idle.send("POST", "/session"), await idle.send("GET", "/v1/status")]
        cookies = httpx.Cookies(busy.browser.cookies)
        refresh_tokens = len(ward.provider.codes)
        before = [await busy.send("GET", "/v1/status"), await busy.send("DELETE", "/session")]
        busy.browser.cookies = cookies
        after = await busy.send("GET", "/v1/status")

    assert [told(each) for each in (polled, *before)] == [200] * 3
    assert [told(each) for each in (*late, after)] == ["session.ended"] * 3
    assert len(ward.provider.codes) == refresh_tokens - 1


async def test_a_token_that_expires_while_the_reason_is_typed_is_renewed_once(ward: Ward) -> None:
    answers = []

    async def ask(pc: Pc) -> None:
        answers.append(told(await pc.send("GET", "/v1/status")))

    async with ward.running():
        ward.provider.lifetime_s = 60
        pc = await ward.pc("ito")
        await ward.work(pc, 2)
        opened = await pc.send("POST", "/emergencies", json=EMERGENCY)
        await ward.work(pc, 4)
        ward.provider.asked.clear()
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(ask, pc)
        renewals = ward.provider.asked.count("/token")
        # A renewed token is no new login.
        stale = await pc.send("POST", "/emergencies", json=EMERGENCY)
        await pc.log_in("ito")
        fresh = await pc.send("POST", "/emergencies", json=EMERGENCY)

    assert (answers, renewals) == ([200] * 5, 1)
    assert [told(each) for each in (opened, stale, fresh)] == [201, "token.old_login", 201]


async def test_a_session_outlasts_a_providers_outage_but_not_a_closed_account(ward: Ward) -> None:
    async with ward.running():
        pc = await ward.pc("ito")
        await ward.work(pc, 11)
        ward.provider.answers["/token"] = b"<h1>Maintenance</h1>"
        during = await pc.send("GET", "/v1/status")
        ward.provider.answers.clear()
        after = await pc.send("GET", "/v1/status")
        ward.provider.codes.clear()
        await ward.work(pc, 11)
        closed = await pc.send("GET", "/v1/status")

    assert [told(each) for each in (during, after, closed)] == ["provider.unreachable", 200, "session.ended"]


async def test_a_session_waits_until_the_node_has_the_providers_new_keys(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with ward.running():
        monkeypatch.setattr("node.hospital.sso.provider.AGAIN_S", 3600)
        pc = await ward.pc("ito")
        ward.provider.keys = [new_key("newer")]
        await ward.work(pc, 11)
        early = await pc.send("GET", "/v1/status")
        monkeypatch.setattr("node.hospital.sso.provider.AGAIN_S", 0)
        later = await pc.send("GET", "/v1/status")

    assert [told(early), told(later)] == ["provider.unreachable", 200]


async def test_a_nurse_cannot_review_and_an_officer_cannot_open_records(ward: Ward) -> None:
    enrolment = EnrolPractitioner(Actor("max").sealing_key, "physician", 0, ward.chain.time_s + 3600)
    asked = {"records": ["r-" + "a" * 52]}
    async with ward.running():
        nurse = await ward.pc("ana")
        officer = await ward.pc("ruth")
        reviews = [await sponsor(nurse, office, ward.call(REVIEW)) for office in ("", "desk", "officer")]
        signed = [
            await sponsor(nurse, "desk", ward.call(enrolment, Actor("max"))),
            await sponsor(officer, "officer", ward.registration("max")),
            await sponsor(officer, "officer", [b"no call", []]),
            await sponsor(officer, "officer", ward.call(REVIEW)),
        ]
        opened = [
            await officer.send("POST", "/readings", json=asked),
            await officer.send("POST", "/emergencies", json=EMERGENCY),
            await officer.send("POST", "/readings", "officer", json=asked),
            await officer.send("GET", "/v1/accesses/a-1/content", "officer"),
            await officer.send("GET", "/v1/records", "officer"),
            await nurse.send("GET", "/v1/audit/network", "desk"),
        ]
        foreign = await officer.send("GET", f"/v1/audit/patients/{encode_did(PIA.key)}", "officer")

    assert [told(each) for each in reviews] == ["http.operator_only", "office.not_permitted", "office.not_yours"]
    assert [told(each) for each in signed] == ["office.not_permitted", "office.not_permitted", "bytes.malformed", 200]
    assert [told(each) for each in opened] == ["token.role"] * 2 + ["office.not_permitted"] * 4
    assert (foreign.json()["entries"], foreign.headers["caretrace-only-for"]) == ([], "south")


async def test_the_node_gives_no_office_to_another_apps_token_or_to_a_revoked_person(ward: Ward) -> None:
    async with ward.running(), asking(ward.node.folder / "gateway.sock") as node:
        headers = bearer(ward.provider.token("eva", FHIR)) | {"caretrace-office": "desk"}
        of_app = await node.get("/v1/status", headers=headers)
        nurse = await ward.pc("ana")
        revoke = RevokePractitioner(parse_did(nurse.who["did"]))
        ward.chain.do("identity.revoke_practitioner", revoke, [service("south")], "south")
        revoked = await sponsor(nurse, "desk", ward.registration("max"))

    assert [told(of_app), told(revoked)] == ["office.not_yours", "identity.revoked"]


async def test_only_staff_with_a_role_and_without_a_revocation_turn_numbers_into_dids(ward: Ward) -> None:
    number = {"number": "urn:oid:2.999.7|880011"}
    named = {"given": "Wilma", "family": "Quasten", "birth_date": "1961-04-03", "patient": encode_did(PIA.key)}
    other = {"resourceType": "Patient", "name": [{"given": ["Wilma"], "family": "Other"}], "address": [{"text": "Far"}]}
    change = {"params": number | {"patient": named["patient"]}, "json": {"people": [other]}}
    async with ward.running():
        nurse = await ward.pc("ana")
        clerk = await ward.pc("eva")
        assert told(await clerk.send("POST", "/v1/patient-names", "desk", json=number | named)) == 200
        enrolled = [
            await nurse.send("GET", "/v1/patient-numbers", params=number),
            await nurse.send("POST", "/v1/patient-numbers/check", **change),
        ]
        async with asking(ward.node.folder / "gateway.sock") as node:
            without_role = bearer(ward.provider.token("kai", FHIR))
            roleless = await node.get("/v1/patient-numbers", params=number, headers=without_role)
        revoke = RevokePractitioner(parse_did(nurse.who["did"]))
        ward.chain.do("identity.revoke_practitioner", revoke, [service("south")], "south")
        revoked = [
            await nurse.send("GET", "/v1/patient-numbers", params=number),
            await nurse.send("POST", "/v1/patient-numbers/check", **change),
        ]

    assert [each.status_code for each in enrolled] == [200, 403]
    assert [told(each) for each in (roleless, *revoked)] == ["token.role", "identity.revoked", "identity.revoked"]
    assert ward.node.patient_search.names.by_did(PIA.key).person.name == "Wilma Quasten"


@pytest.mark.parametrize(("factor", "ahead_s", "status"), [(1000, -3600, 403), (1, 3600, 403), (1, 20, 201)])
async def test_a_login_in_the_future_is_not_fresh_unless_the_clocks_differ_a_little(
    ward: Ward, factor: int, ahead_s: int, status: int
) -> None:
    token = ward.provider.token("ito", FHIR, auth_time=(ward.chain.time_s + ahead_s) * factor)
    async with ward.running(), asking(ward.node.folder / "gateway.sock") as node:
        answer = await node.post("/emergencies", json=EMERGENCY, headers=bearer(token))

    assert answer.status_code == status


async def test_each_signature_needs_a_fresh_login_is_logged_and_counts_against_a_daily_limit(ward: Ward) -> None:
    first, second, third = map(ward.registration, ("max", "mia", "moe"))
    async with ward.running(signatures_per_day=2):
        stale = await sponsor(await ward.pc("eva", age=3601), "desk", first)
        stale_officer = await sponsor(await ward.pc("ruth", age=301), "officer", ward.call(REVIEW))
        desk = await ward.pc("eva", age=3000)
        forged = await sponsor(desk, "desk", (first[0], second[1]))
        signature = bytes.fromhex((await sponsor(desk, "desk", first)).json()["signature"])
        envelope = msgspec.msgpack.encode([encode_envelope(first[0], [*first[1], signature])])
        sent = await desk.send("POST", "/v1/transactions", "desk", content=envelope, headers=MSGPACK)
        (transaction,) = sent.json()["transactions"]
        registered = await desk.send("GET", f"/v1/people/{encode_did(Actor('max').key)}", "desk")
        within = [await sponsor(desk, "desk", call) for call in (second, second)]
    async with ward.running(signatures_per_day=2, metrics=(metrics := Metrics())):
        beyond = await sponsor(await ward.pc("ana"), "desk", third)
        other_office = await sponsor(await ward.pc("ruth"), "officer", ward.call(REVIEW))
        ward.wait(86_400)
        next_day = await sponsor(await ward.pc("eva"), "desk", ward.registration("moe"))

    assert [stale.status_code, forged.status_code, told(stale)] == [403, 400, "token.old_login"]
    assert told(stale_officer) == "token.old_login"
    assert [told(each) for each in (registered, *within, other_office, next_day)] == [200] * 5
    assert told(beyond) == "office.limit_reached"
    assert metrics.registry.get_sample_value("caretrace_office_signatures_refused_total") == 1
    logins = ward.node.folder / "logins"
    secrets = ward.node.custodian.encryption_secrets
    line = staff_signing_entries_since(logins, 0, secrets)[0]
    assert not any(word in path.read_text() for path in logins.glob("*.jsonl") for word in ("Eva Lang", "staff-eva"))
    assert (line.name, line.method, line.transaction) == ("Eva Lang", "identity.register_patient", transaction)
    proof = find_login_proof(logins, bytes.fromhex(line.login), secrets)
    assert proof is not None
    assert json.loads(proof.said)["sub"] == "staff-eva"


async def test_one_clerk_cannot_use_up_the_limit_and_the_officer_sees_who_had_what_signed(ward: Ward) -> None:
    async with ward.running(signatures_per_day=4):
        eva, ana, officer = [await ward.pc(user) for user in ("eva", "ana", "ruth")]
        answers = [
            told(await sponsor(pc, "desk", ward.registration(f"patient {number}")))
            for number, pc in enumerate((eva, eva, eva, eva, ana, ana))
        ]
        path = "/v1/officer/signatures"
        later = {"from_ms": ward.chain.time_ms + 60_000}
        listed, none = [
            (await officer.send("POST", path, "officer", json=each)).json() for each in ({"limit": 3}, later)
        ]
        at_the_desk = await eva.send("POST", path, "desk", json={})

    assert answers == [200, 200, 200, "office.share_used", 200, "office.limit_reached"]
    assert [each["name"] for each in listed["signatures"]] == ["Ana Costa", "Eva Lang", "Eva Lang"]
    assert (listed["more"], none["signatures"], told(at_the_desk)) == (True, [], "office.not_permitted")


async def test_nothing_is_signed_if_the_journal_cannot_say_for_whom(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError(28, "No space left on device")

    async with ward.running():
        desk = await ward.pc("eva")
        monkeypatch.setattr("node.hospital.sso.users.LoginJournal._write", fail)
        answer = await sponsor(desk, "desk", ward.registration("max"))

    assert (told(answer), "signature" in answer.json()) == ("disk.full", False)


@pytest.mark.parametrize(
    ("lines", "field"),
    [
        ('url = "https://a.example/ct"\nclient_id = "pages"', "gateway.url"),
        ('url = "https://a.example"\nclient_id = "pages"\nscope = "profile"', "gateway.scope"),
        ('url = "https://a.example"\noffices = { Empfang = "desk" }', "gateway.client_id"),
        ('url = "https://a.example"\nclient_id = "pages"\noffices = { Empfang = "Desk" }', "gateway.offices"),
    ],
)
def test_settings_with_which_nobody_could_log_in_are_refused(tmp_path: Path, lines: str, field: str) -> None:
    start = 'name = "south"\nlisten = ["/ip4/127.0.0.1/tcp/1"]\n[gateway]\nissuer = "https://login.example"\n'
    (tmp_path / "config.toml").write_text(start + lines)

    with pytest.raises(ConfigError) as refused:
        load_config(Home(tmp_path), {})

    assert refused.value.field == field


async def test_the_login_says_who_has_checked_a_claim_and_the_desk_signs_for_no_guardian_of_a_court(
    tmp_path: Path, provider: OpenIdProvider
) -> None:
    with closing(PresentChain(tmp_path / "4")) as chain:
        ward = Ward(MemberNode("south", tmp_path / "south", chain), chain, provider)
        new = Actor("una at the desk")
        ward.node.registrar.is_on = True
        did, _ = await ward.node.registrar.register(["urn:south|1"], Demographics("Una", "Meyer", "2024-02-09"))
        check = {"patient": encode_did(did), "key": encode_did(new.key), "evidence": "photo-id", "by": "Somebody Else"}
        claim = ward.call(FinishRecovery(did, new.sealing_key), new)
        parent = AppointGuardian(did, new.key, ("read",), chain.time_s + 3600)
        async with ward.running():
            clerk = await ward.pc("eva")
            physician = await ward.pc("ito")
            refused = [await physician.send("POST", "/v1/patient-files/checks", json=check)]
            refused += [await sponsor(clerk, "desk", each) for each in (claim, ward.call(parent))]
            noted = await clerk.send("POST", "/v1/patient-files/checks", "desk", json=check)
            calls = (claim, ward.call(parent), ward.call(parent, service("north")))
            signed = [await sponsor(clerk, "desk", each) for each in calls]

    assert [told(each) for each in refused] == ["http.operator_only", "claim.not_checked", "claim.not_checked"]
    assert noted.json()["by"].startswith("Eva Lang (")
    assert [told(each) for each in signed] == [200, 200, "office.not_permitted"]


async def test_a_refused_client_is_reported_until_a_login_works_and_a_refused_person_is_not(ward: Ward) -> None:
    health = ClientHealth()
    async with ward.running():
        node = TokenSocketClient(ward.node.folder / "gateway.sock")
        pages = httpx.ASGITransport(StaffPagesMiddleware(Response(), node, ward.chain.wall_ms, "secret", health))
        async with httpx.AsyncClient(transport=pages, base_url="https://pages.example") as browser:
            state = httpx.URL((await browser.get("/login")).headers["location"]).params["state"]
            back = await browser.get("/login/back", params={"state": state, "error": "invalid_client"})
        assert (back.headers["location"], health.refusal) == ("/?failed=login.refused", "")

        ward.provider.client_authorization = "Basic another"
        await Pc(pages, ward.provider).log_in("eva")
        assert "invalid_client" in health.refusal

        ward.provider.client_authorization = f"Basic {b64encode(b'caretrace-pages:secret').decode()}"
        assert (await Pc(pages, ward.provider).log_in("eva"), health.refusal) == ("/", "")
