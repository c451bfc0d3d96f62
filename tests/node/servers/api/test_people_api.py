"""What a node answers over the network: whom it believes, and what it tells whom."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import typed_id
from caretrace.protocol.emergency import OpenEmergency
from caretrace.protocol.erasure_certificate import HOLDERS
from caretrace.protocol.people import RevokePractitioner
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from node.servers.api.signatures import REQUESTS_EACH_MAX
from tests.support.api_server import services_of, until
from tests.support.break_glass_ledger import JUSTIFICATION
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.signing_clients import URL, By, letting_people_in, signature
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S

PIA, PAT, BEN, OTTO, NOBODY = (Actor(name) for name in ("pia", "pat", "ben", "otto", "nobody"))


class Story:
    """Pia has a record at north and lets ben of south read it, who has asked; nobody has to do with pat and otto."""

    def __init__(self, chain: LiveChain, north: MemberNode, path: Path) -> None:
        self.chain = chain
        # Each block takes a second of it: the node must not have begun in the future.
        chain.time_ms = int(time.time() * 1000) - 60_000
        self.services = services_of(
            north, chain, status=lambda: {"duties": [{"kind": "k", "what": "10.0.0.7", "do": "d"}]}
        )
        self.path = path
        for patient in (PIA, PAT):
            chain.register(patient)
        for practitioner in (BEN, OTTO):
            chain.enrol(practitioner)
        register = RegisterRecord(PIA.key, "laboratory", (), 2020, bytes(32), b"pointer")
        record = derived_id(chain.do("record.register", register, [service("north")]).id)
        consent = chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
        access = chain.request(BEN, record)
        self.ids = {
            "pia": encode_did(PIA.key),
            "ben": encode_did(BEN.key),
            "record": typed_id("r", record),
            "consent": typed_id("c", consent),
            "access": typed_id("a", access),
            "holders": HOLDERS.key(record).hex(),
            "entry_of_pia": (b"person/" + PIA.key).hex(),
            "entry_of_ben": (b"person/" + BEN.key).hex(),
        }

    @asynccontextmanager
    async def client(self) -> AsyncIterator[httpx.AsyncClient]:
        async with letting_people_in(self.services, self.path) as client:
            yield client

    async def ask(self, who: Actor, path: str) -> httpx.Response:
        async with self.client() as client:
            return await client.get(path.format(**self.ids), auth=By(who))


@pytest.fixture
def story(chain: LiveChain, north: MemberNode, tmp_path: Path) -> Story:
    return Story(chain, north, tmp_path / "node.sock")


async def test_unsigned_requests_are_told_of_health_and_of_nothing_else(story: Story) -> None:
    async with story.client() as client:
        health = [(await client.get(path)).status_code for path in ("/livez", "/readyz")]
        refused = [await client.get(path) for path in ("/v1/status", "/openapi.json", "/metrics", "/v1/nowhere")]

    assert health == [200, 200]
    assert {answer.status_code for answer in refused} == {401}
    assert {answer.json()["code"] for answer in refused} == {"signature.missing"}
    assert refused[0].headers["www-authenticate"] == "Signature"


async def test_who_signs_with_the_key_that_speaks_for_them_is_answered(story: Story) -> None:
    answer = await story.ask(PIA, "/v1/consents?patient={pia}")

    assert [consent["consent"] for consent in answer.json()["consents"]] == [story.ids["consent"]]


@pytest.mark.parametrize(
    ("changed", "code"),
    [
        ({"created": int(time.time()) - DAY_S}, "signature.invalid"),
        ({"created": int(time.time()) + DAY_S}, "signature.invalid"),
        ({"nonce": ""}, "signature.invalid"),
        ({"tag": "t" * 1024}, "signature.invalid"),
        ({"keyid": encode_did(PAT.key)}, "signature.invalid"),
        ({"keyid": "pia"}, "signature.invalid"),
        ({"keyid": ""}, "signature.invalid"),
        ({"alg": "hmac-sha256"}, "signature.invalid"),
    ],
)
async def test_a_signature_that_is_old_or_anothers_or_says_too_little_is_none(
    story: Story, changed: dict[str, Any], code: str
) -> None:
    async with story.client() as client:
        request = client.build_request("GET", "/v1/status")
        request.headers.update(signature(PIA, request, **changed))
        answer = await client.send(request)

    assert (answer.status_code, answer.json()["code"]) == (401, code)


async def test_what_was_signed_serves_for_no_other_address_method_or_body_and_only_once(story: Story) -> None:
    async with story.client() as client:
        signed = client.build_request("POST", "/v1/consents/check", content=b"{}")
        headers = signature(PIA, signed)
        to_a_thief = httpx.Request("POST", "http://thief/v1/consents/check", content=b"{}")
        others = [
            ("POST", "/v1/consents/try", b"{}", headers),
            ("GET", "/v1/consents/check", b"{}", headers),
            ("POST", "/v1/consents/check", b"[]", headers),
            ("POST", "/v1/consents/check", b"{}", signature(PIA, to_a_thief)),
        ]
        refused = [
            await client.request(method, path, content=body, headers=sent) for method, path, body, sent in others
        ]
        status = client.build_request("GET", "/v1/status")
        status.headers.update(signature(PIA, status))
        once = await client.send(status)
        again = await client.send(status)

    assert {answer.json()["code"] for answer in refused} <= {"signature.invalid", "signature.repeated"}
    assert (once.status_code, again.json()["code"]) == (200, "signature.repeated")


async def test_a_key_that_speaks_for_nobody_or_no_longer_is_refused(story: Story) -> None:
    unknown = await story.ask(NOBODY, "/v1/status")
    story.chain.do("identity.revoke_practitioner", RevokePractitioner(BEN.key), [service("south")], "south")
    revoked = await story.ask(BEN, "/v1/status")

    assert (unknown.status_code, unknown.json()["code"]) == (401, "signature.unknown_key")
    assert (revoked.status_code, revoked.json()["code"]) == (403, "identity.revoked")


async def test_what_was_signed_before_a_node_began_is_not_taken_again_by_it(story: Story) -> None:
    request = httpx.Request("GET", f"{URL}/v1/status")
    request.headers.update(signature(PIA, request))
    async with story.client() as client:
        before = await client.send(request)
    story.chain.time_ms = int(time.time() * 1000) + 2000
    async with story.client() as client:
        after = await client.send(request)

    assert (before.status_code, after.status_code, after.json()["code"]) == (200, 401, "signature.invalid")


async def test_of_who_is_not_registered_nothing_is_remembered(story: Story) -> None:
    async with story.client() as client:
        request = client.build_request("GET", "/v1/status")
        request.headers.update(signature(NOBODY, request))
        answers = [await client.send(request) for _ in range(2)]

    assert [answer.json()["code"] for answer in answers] == ["signature.unknown_key"] * 2


async def test_one_person_who_waits_in_many_requests_keeps_nobody_else_waiting(story: Story) -> None:
    path = f"/v1/transactions/{bytes(32).hex()}"
    answers: list[httpx.Response] = []
    async with story.client() as client, trio.open_nursery() as nursery:

        async def wait() -> None:
            answers.append(await client.get(path, params={"wait": 60}, auth=By(PAT)))

        for _ in range(REQUESTS_EACH_MAX + 1):
            nursery.start_soon(wait)
        await until(lambda: len(answers) == 1)
        other = await client.get("/v1/status", auth=By(PIA))
        story.chain.commits.close()

    assert (answers[0].status_code, other.status_code) == (429, 200)
    assert [answer.status_code for answer in answers[1:]] == [504] * REQUESTS_EACH_MAX


async def test_a_patient_gets_none_of_the_operators_warnings(story: Story) -> None:
    status = (await story.ask(PIA, "/v1/status")).json()

    assert (status["name"], "duties" in status) == ("north", False)


@pytest.mark.parametrize(
    ("path", "allowed"),
    [
        ("/v1/status", {PIA, PAT, BEN, OTTO}),
        ("/v1/practitioners?member=south", {PIA, PAT, BEN, OTTO}),
        ("/v1/people/{ben}", {PIA, PAT, BEN, OTTO}),
        ("/v1/people/{pia}", {PIA, BEN, OTTO}),
        ("/v1/records?patient={pia}", {PIA, BEN}),
        ("/v1/records?patient={pia}&linked=true", {PIA}),
        ("/v1/records/{record}", {PIA, BEN}),
        ("/v1/records/{record}/erasure", {PIA}),
        ("/v1/consents?patient={pia}", {PIA}),
        ("/v1/consents/{consent}", {PIA}),
        ("/v1/links?patient={pia}", {PIA}),
        ("/v1/accesses?patient={pia}", {PIA}),
        ("/v1/accesses?practitioner={ben}", {BEN}),
        ("/v1/accesses/{access}", {PIA, BEN}),
        ("/v1/cases", set()),
        ("/v1/audit/patients/{pia}", {PIA}),
        ("/v1/audit/practitioners/{ben}", {BEN}),
        ("/v1/audit/records/{record}", {PIA}),
        ("/v1/research/{pia}", {PIA}),
        ("/v1/audit/network", set()),
        ("/v1/blocks/head", set()),
        ("/v1/state/00", set()),
        ("/v1/state/{holders}", {PIA}),
        ("/v1/state/{holders}00", set()),
        ("/v1/state/{entry_of_pia}", {PIA}),
        ("/v1/state/{entry_of_ben}", set()),
        (f"/v1/state/{b'member/north'.hex()}", {PIA, PAT, BEN, OTTO}),
        (f"/v1/state/{b'open-studies/'.hex()}", {PIA, PAT, BEN, OTTO}),
        ("/v1/research/{pia}/secrets/{pia}", {PIA}),
        ("/metrics", set()),
    ],
)
async def test_people_see_what_concerns_them(story: Story, path: str, allowed: set[Actor]) -> None:
    async with story.client() as client:
        answers = {who: await client.get(path.format(**story.ids), auth=By(who)) for who in (PIA, PAT, BEN, OTTO)}

    assert {who for who, answer in answers.items() if answer.status_code == 200} == allowed
    refused = {answer.json()["code"] for who, answer in answers.items() if who not in allowed}
    assert refused <= {"http.not_yours", "http.operator_only", "id.malformed"}


async def test_who_breaks_the_glass_sees_which_records_there_are(story: Story) -> None:
    before = await story.ask(OTTO, "/v1/records?patient={pia}")
    story.chain.do("access.emergency", OpenEmergency(PIA.key, "OVRER", (), JUSTIFICATION), [OTTO], "south")

    after = await story.ask(OTTO, "/v1/records?patient={pia}")

    assert (before.status_code, after.status_code) == (403, 200)


async def test_the_last_of_two_patients_is_the_one_that_is_judged_and_answered(story: Story) -> None:
    pat = encode_did(PAT.key)

    own_last = await story.ask(PAT, f"/v1/consents?patient={{pia}}&patient={pat}")
    others_last = await story.ask(PAT, f"/v1/consents?patient={pat}&patient={{pia}}")

    assert (own_last.status_code, own_last.json()["consents"]) == (200, [])
    assert others_last.status_code == 403


async def test_beginnings_of_ids_lead_to_what_one_may_see(story: Story) -> None:
    (granted,) = (
        line["transaction"]
        for line in (await story.ask(PIA, "/v1/audit/patients/{pia}")).json()["entries"]
        if line["action"] == "grant"
    )

    async def found(who: Actor, whole: str) -> list[str]:
        matches: list[str] = (await story.ask(who, f"/v1/resolve/{whole[:12]}")).json()["matches"]
        return matches

    by_kind = {
        kind: [who.name for who in (PIA, PAT, BEN, OTTO) if await found(who, story.ids[kind]) == [story.ids[kind]]]
        for kind in ("record", "consent", "access")
    }
    of_transaction = [who.name for who in (PIA, PAT, BEN, OTTO) if await found(who, granted) == [granted]]

    assert by_kind == {"record": ["pia", "ben"], "consent": ["pia"], "access": ["pia", "ben"]}
    assert of_transaction == ["pia"]
