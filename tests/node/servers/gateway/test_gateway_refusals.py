"""What the gateway refuses, each for its own reason."""

from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest
import trio
from trio.testing import MockClock

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import typed_id
from caretrace.protocol.codes import PURPOSE_SYSTEM
from node.formats.fhir.elements import URI_SYSTEM
from node.hospital.sso import service_clients
from node.servers.api.responses import ProblemError
from node.servers.gateway.token_socket import ConnectionPool
from testnet.openid_provider import new_key
from tests.support.fhir_gateways import DID, LABORATORY, Hospital, code_of
from tests.support.fhir_profiles import faults
from tests.support.live_node import LiveChain
from tests.support.small_ledger import Actor
from tests.support.sso_hospital import AUDIT, FHIR, URL, from_now, token_form

NOBODY = {"system": URI_SYSTEM, "value": encode_did(Actor("nobody").key)}
ID = typed_id("r", bytes(32))
"""A record that is not there."""
NUMBER = {"system": "urn:oid:2.999.1", "value": "N-1"}

REQUESTS = [
    ("ito", "GET", "/Location", 404, "fhir.type_not_supported", "Location"),
    ("ito", "GET", "/CarePlan?patient=a&_revinclude=Goal:subject", 400, "fhir.not_enforced", "Provenance:target"),
    ("ito", "PUT", "/Observation/r-1", 403, "token.scope", "user/Observation.u"),
    ("ito", "PATCH", "/Observation/r-1", 405, "fhir.not_supported", "PATCH"),
    ("ito", "DELETE", "/Patient/1", 405, "fhir.not_supported", "DELETE"),
    ("ito", "GET", "/Patient/1/_history", 405, "fhir.not_supported", "_history"),
    ("ito", "GET", "/Patient/1/$everything?start=2020", 400, "fhir.not_enforced", "start"),
    ("ito", "POST", "/Patient/1/$merge", 405, "fhir.not_supported", "$merge"),
    ("ito", "GET", "", 405, "fhir.not_supported", "server's address"),
    ("ito", "GET", "/Patient?family=x", 400, "fhir.not_enforced", "family"),
    ("ito", "GET", "/Patient?family=x&birthdate=1954-07-22", 400, "fhir.not_enforced", "Patient/$match"),
    ("ito", "GET", "/Patient", 400, "fhir.not_enforced", "not listed"),
    ("ito", "GET", "/Patient?identifier=N-1", 400, "fhir.not_enforced", "SYSTEM|VALUE"),
    ("ito", "GET", "/Patient/17", 404, "patient.unknown", "no such Patient"),
    ("ito", "GET", "/Patient/17?_elements=id", 400, "fhir.not_enforced", "_elements"),
    ("ito", "GET", "/DocumentReference", 400, "fhir.not_enforced", "name a patient"),
    ("ito", "GET", "/DocumentReference?patient=Patient/17", 422, "patient.unknown", "Patient/17"),
    ("ito", "GET", "/DocumentReference?patient=a&subject=b", 400, "fhir.not_enforced", "name one person"),
    ("ito", "GET", "/DocumentReference?patient=a&author=x", 400, "fhir.not_enforced", "author"),
    ("ito", "GET", "/DocumentReference?patient=a&status=current&status=superseded", 400, "fhir.not_enforced", "once"),
    ("ito", "GET", "/DocumentReference?patient=a&_count=x", 400, "request.invalid", "_count"),
    ("ito", "GET", "/DocumentReference?patient=a&_total=all", 400, "fhir.not_enforced", "_total"),
    ("ito", "GET", "/DocumentReference?patient=a&_format=xml", 406, "http.not_acceptable", "xml"),
    ("ito", "GET", "/DocumentReference?patient=a&_sort=type", 400, "fhir.not_enforced", "_sort"),
    ("ito", "GET", "/DocumentReference?patient=%FF", 400, "request.invalid", "cannot be read"),
    ("ito", "GET", f"/DocumentReference?patient={DID['value']}", 403, "http.not_yours", ""),
    ("ito", "POST", "/DocumentReference/_search", 415, "http.media_type", "x-www-form-urlencoded"),
    ("ito", "GET", "/AuditEvent?_sort=type", 400, "fhir.not_enforced", "_sort"),
    ("ito", "GET", "/AuditEvent?_summary=text", 400, "fhir.not_enforced", "_summary"),
    ("ito", "GET", "/AuditEvent?agent=Practitioner/17", 400, "fhir.not_enforced", "by DID"),
    ("ito", "GET", "/AuditEvent/" + "0" * 64, 404, "audit.not_found", "no such event"),
    (AUDIT, "GET", "/AuditEvent?entity=Patient/1", 400, "fhir.not_enforced", "patient=Patient/ID"),
    (AUDIT, "GET", "/AuditEvent?date=yesterday", 400, "request.invalid", "date"),
    ("ito", "GET", "/Consent", 400, "fhir.not_enforced", "name a patient"),
    ("ito", "GET", "/Consent/draft-1", 404, "consent.not_found", "draft"),
    ("ito", "GET", "/Binary/r-1", 400, "id.malformed", "id"),
    ("ito", "GET", f"/Binary/{ID}", 404, "record.not_found", "record"),
    ("ito", "POST", f"/DocumentReference/{ID}/$request-access", 404, "record.not_found", "record"),
    ("ito", "POST", "/Observation", 403, "token.scope", "user/Observation.c"),
    ("ito", "POST", "", 400, "request.invalid", "JSON"),
    ("kai", "GET", f"/Binary/{ID}", 403, "token.role", "role"),
    ("pat", "GET", "/Patient/1", 401, "token.not_practitioner", "Practitioner"),
    (LABORATORY, "GET", f"/Binary/{ID}", 403, "token.scope", "system/Binary.r"),
    (LABORATORY, "GET", "/AuditEvent", 403, "token.scope", "system/AuditEvent.s"),
    (AUDIT, "POST", "/Observation", 403, "token.scope", "system/Observation.c"),
]
"""Requests without a body: who asks what, and how it is refused, with a word of the reason."""

CONSENT = {
    "resourceType": "Consent",
    "status": "proposed",
    "scope": {"coding": [{"system": "http://terminology.hl7.org/CodeSystem/consentscope", "code": "patient-privacy"}]},
    "patient": {"identifier": DID},
    "provision": {"type": "permit", "purpose": [{"system": PURPOSE_SYSTEM, "code": "TREAT"}]},
}
RESULT = {"resourceType": "Observation", "status": "final", "code": {"text": "LDL"}, "subject": {"identifier": DID}}
DEEP = b'{"resourceType": "Observation", "x": %s%s}'


def about(**subject: Any) -> dict[str, Any]:
    """A result of somebody."""
    return RESULT | {"subject": subject}


def person(*identifiers: dict[str, str]) -> dict[str, Any]:
    """A Patient with these identifiers."""
    return {"resourceType": "Patient", "identifier": identifiers}


def said(**parameter: str) -> dict[str, Any]:
    """The parameters of an operation, of which there is one."""
    return {"resourceType": "Parameters", "parameter": [parameter]}


BODIES = [
    (LABORATORY, "/Observation", b"", 400, "request.invalid", "not JSON"),
    (LABORATORY, "/Observation", b"<Observation/>", 400, "request.invalid", "not JSON"),
    (LABORATORY, "/Observation", b"[]", 400, "fhir.invalid", "other JSON"),
    (LABORATORY, "/Observation", b'{"resourceType": "Patient"}', 400, "fhir.invalid", "not Patient"),
    (LABORATORY, "/Observation", b'{"resourceType": "Observation", "id": 1, "id": 2}', 400, "fhir.invalid", "id"),
    (LABORATORY, "/Observation", b'{"resourceType": "Observation", "x": NaN}', 400, "request.invalid", "NaN"),
    (LABORATORY, "/Observation", DEEP % (b"[" * 99, b"]" * 99), 400, "fhir.invalid", "64 levels"),
    (LABORATORY, "/Observation", DEEP % (b"[" * 99_999, b"]" * 99_999), 400, "request.invalid", "too deep"),
    (LABORATORY, "/Observation", RESULT | {"status": "done"}, 400, "fhir.invalid", "Observation.status"),
    (LABORATORY, "/Observation", about(), 422, "patient.unknown", "which patient"),
    (LABORATORY, "/Observation", about(reference="https://ehr.example/Patient/1"), 422, "patient.unknown", "ehr.exam"),
    (LABORATORY, "/Observation", about(identifier=NUMBER), 422, "patient.unknown", "N-1"),
    (LABORATORY, "/Observation", about(identifier={"value": "N-1"}), 400, "fhir.not_enforced", "SYSTEM|VALUE"),
    (LABORATORY, "/Observation", RESULT | {"status": "entered-in-error"}, 400, "record.withdrawn", "in error"),
    (LABORATORY, "/Patient", b"{}", 400, "fhir.invalid", "Patient"),
    (LABORATORY, "/Patient", person(NUMBER), 422, "patient.unknown", "DID"),
    (LABORATORY, "/Patient", person(DID), 422, "patient.unknown", "MRN"),
    (LABORATORY, "/Patient", person(NUMBER, NOBODY), 422, "identity.unknown", "register"),
    (LABORATORY, "/Patient", person({"value": "N-1"}, DID), 400, "fhir.not_enforced", "SYSTEM|VALUE"),
    ("ito", "/Consent", CONSENT | {"status": "active"}, 422, "fhir.not_enforced", "proposed"),
    ("ito", "/Consent", CONSENT | {"scope": {"coding": [{"code": "research"}]}}, 422, "fhir.not_enforced", "privacy"),
    ("ito", "/Consent", CONSENT | {"provision": {"type": "permit"}}, 422, "consent.purpose_empty", "purpose"),
    ("ito", "/Consent", CONSENT | {"verification": [{"verified": True}]}, 422, "fhir.not_enforced", "verification"),
    ("ito", "/Patient/17/$break-the-glass", said(), 404, "patient.unknown", "no such Patient"),
    ("ito", "/Patient/PIA/$break-the-glass", said(name="reason", valueCode="OVRER"), 400, "request.invalid", "words"),
    ("ito", "/Patient/PIA/$break-the-glass", said(name="until"), 400, "fhir.not_enforced", "until"),
    ("ito", "/Patient/PIA/$break-the-glass", b"{}", 400, "fhir.invalid", "Parameters"),
]
"""Posted bodies that are refused; ``PIA`` stands for the id that the hospital has given her."""

TOKENS: list[tuple[dict[str, Any], int, str, str]] = [
    ({"aud": "https://fhir.north.example/fhir"}, 401, "token.audience", "north"),
    ({"iss": "https://login.elsewhere.example"}, 401, "token.issuer", "not from"),
    ({"iat": -700, "exp": -60}, 401, "token.expired", "expired"),
    ({"exp": 86_400}, 401, "token.lifetime", "15 minutes"),
    ({"nbf": 300}, 401, "token.not_yet_valid", "clocks"),
    ({"nonce": "n", "header": {"typ": "JWT"}}, 401, "token.id_token", "ID token"),
    ({"key": new_key()}, 401, "token.signature", "signature"),
    ({"key": new_key("provider-2")}, 401, "token.unknown_key", "kid"),
    ({"scope": "user/Patient.rs"}, 403, "token.scope", "user/Binary.r"),
    ({"scope": "patient/*.rs"}, 403, "token.scope", "user/Binary.r"),
    ({"scope": "system/*.rs"}, 403, "token.scope", "user/Binary.r"),
    ({"scope": "user/Binary.rs?category=x"}, 403, "token.scope", "user/Binary.r"),
    ({"caretrace_role": "Kantine"}, 403, "token.role", "Kantine"),
]
"""Tokens by their claims (times from now), with which a clinician asks for a record."""


def wrong(answer: httpx.Response, status: int, code: str, word: str) -> str:
    """What is wrong with a refusal; nothing if it gives this reason, and is valid R4."""
    outcome = answer.json()
    if faults(outcome) or (answer.status_code, code_of(outcome)) != (status, code):
        return f"{answer.status_code} {answer.text}"
    return "" if word in outcome["issue"][0]["diagnostics"] else f"no {word!r}: {answer.text}"


async def test_whatever_is_not_supported_or_not_permitted_is_refused_by_name(south: Hospital) -> None:
    answers = [(await south.send(who, method, path), more) for who, method, path, *more in REQUESTS]

    assert {str(answer.request.url): fault for answer, more in answers if (fault := wrong(answer, *more))} == {}


async def test_a_body_that_cannot_be_kept_or_carried_out_is_refused_before_the_ledger_hears_of_it(
    south: Hospital, chain: LiveChain
) -> None:
    pia = await south.create_patient("S-9")
    height = chain.kept.head.header.height
    for who, path, body, *more in BODIES:
        content = body if isinstance(body, bytes) else msgspec.json.encode(body)
        answer = await south.send(who, "POST", path.replace("PIA", pia), content=content)

        assert not wrong(answer, *more), (path, content[:200])
    assert chain.kept.head.header.height == height


async def test_every_wrong_element_of_a_resource_is_named(south: Hospital) -> None:
    wrong_result = RESULT | {"code": "LDL", "valueQuantity": {"value": "7"}}
    entry = {"resource": wrong_result, "request": {"method": "POST", "url": "Observation"}}
    bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}

    single = await south.ask(LABORATORY, "POST", "/Observation", 400, json=wrong_result)
    several = await south.ask(LABORATORY, "POST", "", 400, json=bundle)

    elements = ["code", "valueQuantity.value"]
    assert [issue["expression"] for issue in single["issue"]] == [[f"Observation.{each}"] for each in elements]
    assert [issue["expression"] for issue in several["issue"]] == [
        [f"Bundle.entry[0].resource.{each}"] for each in elements
    ]


async def test_a_body_in_a_form_that_is_not_read_is_refused_by_its_headers(south: Hospital) -> None:
    forms = [{"content-type": "application/fhir+xml"}, {"content-encoding": "gzip"}]

    refused = [await south.send(LABORATORY, "POST", "/Observation", headers=each, content=b"x") for each in forms]

    assert [
        wrong(*each) for each in zip(refused, [415] * 2, ["http.media_type"] * 2, ["XML", "gzip"], strict=True)
    ] == [
        "",
        "",
    ]


async def test_a_refused_method_is_answered_with_those_that_are_allowed(south: Hospital) -> None:
    paths = ["/Observation/r-1", "/Observation", "/Patient", "/DocumentReference/_search", f"/Binary/{ID}/x", ""]

    answers = [await south.send("ito", "PATCH", path) for path in paths]

    assert [answer.headers["allow"] for answer in answers] == [
        "GET, PUT",
        "GET, POST, PUT",
        "GET, POST, PUT, HEAD",
        "POST",
        "",
        "POST",
    ]


async def test_each_wrong_token_is_refused_for_its_own_reason(south: Hospital) -> None:
    for claims, *more in TOKENS:
        headers = {"authorization": f"Bearer {await south.token('ito', **from_now(claims))}"}
        answer = await south.client.get(f"{FHIR}/Binary/{ID}", headers=headers)
        expected = "invalid_token" if answer.status_code == 401 else "insufficient_scope"

        assert not wrong(answer, *more), claims
        assert more[1] == "token.role" or f'error="{expected}"' in answer.headers["www-authenticate"]


async def test_a_token_stands_in_its_header_and_nowhere_else(south: Hospital) -> None:
    token = await south.token("ito")
    sent: list[dict[str, str]] = [{}, {"authorization": token}, {"authorization": "Basic aXRvOml0bw=="}]

    answers = [await south.client.get(f"{FHIR}/Patient/1?access_token={token}", headers=each) for each in sent]
    malformed, accented = [
        await south.client.get(f"{FHIR}/Patient/1", headers={b"authorization": b"Bearer " + each})
        for each in (b"x", b"\xe9")
    ]

    assert [code_of(answer.json()) for answer in answers] == ["token.missing"] * 3
    assert code_of(malformed.json()) == code_of(accented.json()) == "token.malformed"
    assert {answer.headers["www-authenticate"] for answer in answers} == {f'Bearer realm="{FHIR}"'}
    assert malformed.headers["www-authenticate"] == f'Bearer realm="{FHIR}", error="invalid_token"'


async def test_a_program_whose_token_has_expired_is_told_where_to_get_a_new_one(
    south: Hospital, chain: LiveChain
) -> None:
    patient = await south.create_patient("S-9")

    chain.time_ms += 301_000
    expired = await south.send(LABORATORY, "GET", f"/Patient/{patient}")

    assert not wrong(expired, 401, "token.expired", f"{URL}/services/token")


async def test_a_program_that_asks_for_too_many_tokens_is_refused_at_once_and_delays_nobody(
    south: Hospital, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service_clients, "TOKENS_EACH_MAX", 0)

    with trio.fail_after(60):
        refused = await south.client.post(f"{URL}/services/token", data=token_form(LABORATORY))

    assert (refused.status_code, refused.json()["error"]) == (429, "temporarily_unavailable")
    assert int(refused.headers["retry-after"]) > 1


async def test_a_purpose_that_the_token_does_not_name_and_a_condition_that_is_no_identifier_are_refused(
    south: Hospital,
) -> None:
    research = {"x-purpose-of-use": "HRESCH"}
    asked = await south.send("ito", "POST", f"/DocumentReference/{ID}/$request-access", headers=research)
    conditions = [
        await south.send(LABORATORY, "POST", "/Observation", json=RESULT, headers={"if-none-exist": condition})
        for condition in ("code=LDL", "identifier=L-1", "identifier=urn:a|1&status=final")
    ]
    draft = await south.send("ito", "POST", "/Consent", json=CONSENT, headers={"if-none-exist": "identifier=urn:a|1"})

    assert not wrong(asked, 403, "token.purpose", "HRESCH")
    assert not wrong(draft, 412, "fhir.not_enforced", "new draft")
    assert [wrong(answer, 412, "fhir.not_enforced", "identifier=SYSTEM|VALUE") for answer in conditions] == [""] * 3


async def test_a_node_that_is_gone_or_hangs_is_told_within_seconds(tmp_path: Path, autojump_clock: MockClock) -> None:
    started = trio.current_time()
    with pytest.raises(ProblemError) as gone:
        await ConnectionPool(tmp_path / "gone.sock").exchange("GET", "/who", {})
    listener = trio.socket.socket(trio.socket.AF_UNIX)
    with listener:
        await listener.bind(str(tmp_path / "hangs.sock"))
        listener.listen()
        with pytest.raises(ProblemError) as hangs:
            await ConnectionPool(tmp_path / "hangs.sock", 0.2).exchange("GET", "/who", {})

    assert trio.current_time() - started < 5
    assert [(each.value.status, each.value.code) for each in (gone, hangs)] == [
        (503, "node.not_reachable"),
        (503, "node.timeout"),
    ]
    assert all(each.value.retry_after_s for each in (gone, hangs))


async def test_a_gateway_whose_node_is_down_says_so_for_every_request(tmp_path: Path) -> None:
    from node.servers.gateway.app import create_gateway
    from node.servers.gateway.consent import ConsentDraftStore

    drafts = ConsentDraftStore(tmp_path / "drafts.db")
    app = create_gateway(tmp_path / "gone.sock", drafts, tmp_path, lambda: 0)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url=URL) as client:
        answers = [await client.get(path) for path in ("/fhir/metadata", "/fhir/Patient/1", "/readyz")]
        live = await client.get("/livez")
    drafts.close()

    assert [answer.status_code for answer in answers] == [503] * 3
    assert all(answer.headers["retry-after"] for answer in answers)
    assert live.status_code == 200


async def test_a_gateway_is_not_ready_from_the_moment_at_which_its_node_is_gone(
    south: Hospital, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def gone(*_: object, **__: object) -> None:
        raise ProblemError(503, "node.not_reachable", "the node does not answer")

    before = await south.client.get(f"{URL}/readyz")
    monkeypatch.setattr(ConnectionPool, "exchange", gone)
    after = await south.client.get(f"{URL}/readyz")

    assert (before.status_code, after.status_code) == (200, 503)
