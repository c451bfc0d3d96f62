"""Pia is a patient of north, and ben of south treats her. West has nothing to do with her, and learns nothing."""

import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.protocol.access import RequestAccess, RequestReads
from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import Exclude
from caretrace.protocol.emergency import OpenEmergency
from caretrace.protocol.record import HoldRecord, RegisterRecord
from node.ledger.views.trail import LedgerViewer
from node.servers.api import authorization
from node.servers.api.app import create_app, declared_routes
from node.servers.api.ledger import encode_block_sse_message
from testnet.openid_provider import OpenIdProvider
from tests.support.api_server import operating, services_of
from tests.support.fixtures.member_visibility_fixtures import (
    BEN,
    BOB,
    DORA,
    MEMBER,
    NAME,
    PAT,
    PIA,
    STAFF_OF_WEST,
    UMA,
    WANDA,
    WILL,
    WORDS,
    Network,
    did,
)
from tests.support.governance_ledger import card
from tests.support.provisions import provision
from tests.support.signing_clients import By
from tests.support.small_ledger import Actor, service
from tests.support.sso_hospital import AUDIT, FHIR, LABORATORY, bearer, letting_logins_in, program_token
from tests.support.story import DAY_S

# The id of a transaction is a secret of 32 bytes. People who were given one can get its outcome and its receipt.
BY_SECRET_ID = ("/v1/transactions/{tx_id}", "/v1/transactions/{tx_id}/receipt")
_ROUTES: dict[str, Any] = {}


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    made = Network(tmp_path)
    yield made
    made.chain.close()


def requests_about(ids: dict[str, str], routes: dict[str, Any]) -> Iterator[tuple[str, str, str, dict[str, Any]]]:
    """Yield every way to name a story's people and things in a route: its path, and the method, address and options."""
    known = ids | {"member": "south", "name": "north", "patient:identifier": ids["patient"]}
    known |= {"agent:identifier": ids["practitioner"], "_id": ids["tx_id"]}
    known.setdefault("study", typed_id("s", bytes(32)))
    several = {
        "did": [ids["patient"], ids["practitioner"]],
        "text": [ids[name][:12] for name in ("record", "consent", "access", "team", "case", "request", "tx_id")],
    }
    check = {"requester": ids["practitioner"], "record": ids["record"], "purpose": "TREAT", "as": ids["patient"]}
    for path, methods in routes.items():
        for method, described in methods.items():
            parameters = described.get("parameters", ())
            in_path = [each["name"] for each in parameters if each["in"] == "path"]
            queries = [{each["name"]: known[each["name"]]} for each in parameters if each["name"] in known]
            options = [{"params": query} for query in (*queries, {}) if not query.keys() & {*in_path}]
            if path.endswith("/_search"):
                options = [{"data": {"patient:identifier": ids["patient"]}}]
            elif path == "/v1/consents/check":
                options = [{"json": check}]
            elif method != "get" and not queries:
                continue  # It names nobody, and only acts for this member.
            varied = next((name for name in in_path if name in several), "")
            for value in several.get(varied, [""]):
                address = path.format_map({name: known.get(name, "1") for name in in_path} | {varied: value})
                yield from ((path, method, address, each) for each in options)


async def answer_to(client: httpx.AsyncClient, method: str, address: str, options: dict[str, Any]) -> tuple[int, str]:
    answer = await client.request(method, address, **options)
    return answer.status_code, answer.text


def routes_of(network: Network) -> dict[str, Any]:
    """Return all routes but the two that wait. The stream of events has a test of its own."""
    if not _ROUTES:
        _ROUTES.update(create_app(services_of(network.nodes["west"], network.chain)).openapi()["paths"])
    return {path: methods for path, methods in _ROUTES.items() if path not in ("/v1/confirmed", "/v1/events")}


async def leaks(network: Network, client: httpx.AsyncClient, routes: dict[str, Any]) -> list[str]:
    """Return the requests whose answer has something of pia's story that the request did not have."""
    public = ("practitioner", "tx_id", "key", "study")  # Who is enrolled, and which transactions and studies exist.
    secrets = [NAME, did(UMA), *(value for name, value in network.planted.items() if name not in public)]
    secrets += [PIA.key.hex(), network.record.hex()]
    found = []
    for path, method, address, options in requests_about(network.planted, routes):
        _, text = await answer_to(client, method, address, options)
        # Emergencies and registrations need a patient's public keys, of which the DID is one.
        asked = f"{address} {options} {PIA.key.hex() if path == '/v1/people/{did}' else ''}"
        text = text.replace("%3A", ":")
        found += [f"{method} {address} {options}: {each}" for each in secrets if each in text and each not in asked]
    return found


@pytest.mark.slow
async def test_staff_of_an_unconcerned_hospital_learn_nothing_from_any_route(network: Network) -> None:
    routes = routes_of(network)
    async with network.staff_of("west") as client:
        found = await leaks(network, client, routes)
        del client.headers["caretrace-viewer"]
        filtering = {each.path for each in declared_routes() if each.view.kind == "filtered"}
        of_the_operator = await leaks(network, client, {path: routes[path] for path in filtering & routes.keys()})

    assert found == []
    # The search finds leaks: the socket's owner can read the whole ledger.
    assert {"/v1/staff", "/v1/consents", "/fhir/AuditEvent"} <= {each.split()[1] for each in of_the_operator}


@pytest.mark.slow
async def test_studies_copies_and_agreements_tell_an_unconcerned_hospital_nothing(tmp_path: Path) -> None:
    network = Network(tmp_path)
    network.go_on_with_version_3()
    routes = routes_of(network)
    ledger = network.chain.kept
    async with network.staff_of("west") as client:
        found = await leaks(network, client, routes)
        trails = [(await client.get(f"/v1/audit/patients/{did(who)}")).json()["entries"] for who in (PIA, WILL)]
    async with network.people_at("north") as client:
        client.auth = By(WILL)
        found += await leaks(network, client, {path: routes[path] for path in routes.keys() - {*BY_SECRET_ID}})
    stream = b"".join(
        encode_block_sse_message(ledger, height + 1, LedgerViewer("west"))
        for height in range(ledger.head.header.height)
    )
    network.chain.close()

    assert found == []
    assert (trails[0], trails[1][-1]["action"]) == ([], "enrol-in-study")
    assert (did(PIA) in stream.decode(), did(WILL) in stream.decode()) == (False, True)


async def test_staff_cannot_tell_what_is_hidden_from_what_does_not_exist(network: Network) -> None:
    routes = {path: each for path, each in routes_of(network).items() if path != "/v1/people/{did}"}
    # That route tells whose DID exists. So does this hospital's own log, once it has the questions about a patient.
    routes = dict(sorted(routes.items(), key=lambda route: "/log" not in route[0] and "/looks" not in route[0]))
    both = zip(requests_about(network.planted, routes), requests_about(network.blank, routes), strict=True)
    different = []
    async with network.staff_of("west") as client:
        for (_, *planted), (_, *blank) in both:
            if planted != blank:
                status, text = await answer_to(client, *planted)
                expected = await answer_to(client, *blank)
                for name, value in network.planted.items():
                    text = text.replace(value.rpartition(":")[2], network.blank[name].rpartition(":")[2])
                different += [(planted, text)] if (status, text) != expected else []

    assert different == []


@pytest.mark.slow
async def test_unconcerned_people_learn_nothing_from_any_route(network: Network) -> None:
    routes = {path: methods for path, methods in routes_of(network).items() if path not in BY_SECRET_ID}
    with_a_right = {
        path: routes[path] for path in {each.path for each in declared_routes() if each.people} & routes.keys()
    }
    found = {}
    async with network.people_at("north") as client:
        for who in (PAT, WANDA, *STAFF_OF_WEST.values()):
            client.auth = By(who)
            assert (await client.get("/v1/members")).is_success
            found[who.name] = await leaks(network, client, routes if who is PAT else with_a_right)

    assert found == {name: [] for name in found}


@pytest.mark.slow
async def test_programs_and_logins_of_an_unconcerned_hospital_learn_nothing_from_any_route(network: Network) -> None:
    routes = routes_of(network)
    network.chain.time_ms = int(time.time() * 1000)
    with OpenIdProvider() as provider:
        async with letting_logins_in(await network.services("west"), provider, network.folder) as client:
            tokens = [await program_token(client, program) for program in (AUDIT, LABORATORY)]
            client.headers.update(bearer(tokens[0]))
            own = await client.get("/fhir/AuditEvent")
            found = await leaks(network, client, routes)
            client.headers.update(bearer(tokens[1]))
            found += await leaks(network, client, routes)
            client.headers.update(bearer(provider.token("ito", FHIR)))
            assert (await client.post("/enrolment")).is_success
            found += await leaks(network, client, {path: routes[path] for path in routes.keys() - {*BY_SECRET_ID}})

    assert found == []
    assert did(WILL) in own.text


@pytest.mark.parametrize(("member", "lines"), [("west", 0), ("east", 1)])
async def test_the_stream_has_every_block_and_only_the_outcomes_that_concern_the_hospital(
    network: Network, member: str, lines: int
) -> None:
    height = network.chain.kept.head.header.height
    text = ""
    async with (
        network.staff_of(member) as client,
        client.stream("GET", "/v1/events", headers={"last-event-id": "0"}) as answer,
    ):
        async for piece in answer.aiter_text():
            text += piece
            if f"id: {height}\n" in text:
                network.chain.commits.close()

    assert (text.count("event: block"), text.count(did(PIA))) == (height, lines)


@pytest.mark.parametrize(
    ("member", "actions", "consents"),
    [
        ("south", ["ask", "grant", "read", "change-care-team", "emergency"], ["consent"]),
        ("east", ["exclude"], ["exclusion"]),
    ],
)
async def test_a_hospital_sees_where_it_asked_or_is_named(
    network: Network, member: str, actions: list[str], consents: list[str]
) -> None:
    async with network.staff_of(member) as client:
        trail = await client.get(f"/v1/audit/patients/{did(PIA)}")
        listed = (await client.get("/v1/consents", params={"patient": did(PIA), "limit": 1})).json()
        counted = await client.get("/fhir/Consent", params={"patient:identifier": did(PIA), "_count": 0})
        paged = (await client.get(f"/v1/audit/patients/{did(PIA)}", params={"limit": len(actions)})).json()

    assert [line["action"] for line in trail.json()["entries"]] == actions
    assert trail.headers["caretrace-only-for"] == member
    assert [each["consent"] for each in listed["consents"]] == [network.planted[each] for each in consents]
    # Hidden lines fill no page, and make no further one.
    assert (counted.json()["total"], listed["next"]) == (1, None)
    assert (paged["entries"], paged["next"]) == (trail.json()["entries"], None)


@pytest.mark.parametrize(("member", "keys"), [("north", []), ("west", [PIA]), ("west", [UMA])])
async def test_her_hospital_and_the_holders_of_her_or_her_delegates_key_see_the_whole_trail(
    network: Network, member: str, keys: list[Actor]
) -> None:
    path = f"/v1/audit/patients/{did(PIA)}"
    async with network.staff_of(member) as client:
        viewer = {"caretrace-viewer": " ".join(["member", *map(did, keys)])}
        seen = await client.get(path, headers=viewer)
        whole = await client.get(path, headers={"caretrace-viewer": ""})

    assert (seen.json(), "caretrace-only-for" in seen.headers) == (whole.json(), False)


async def test_a_patient_gets_her_whole_trail_and_its_proof_at_an_unconcerned_hospital(network: Network) -> None:
    paths = [f"/v1/audit/patients/{did(PIA)}{rest}" for rest in ("", "/proof")]
    async with network.staff_of("north") as at_home, network.people_at("west") as elsewhere:
        expected = [(await at_home.get(path)).raise_for_status().content for path in paths]
        answers = [(await elsewhere.get(path, auth=By(PIA))).content for path in paths]

    assert answers == expected


async def test_an_observer_without_practitioners_is_an_auditor_and_has_no_limit(network: Network) -> None:
    network.decide(card("harbour"))
    harbour = replace(network.nodes["west"].custodian, member="harbour")
    context = replace(network.nodes["west"].context, custodian=harbour)
    services = services_of(network.nodes["west"], network.chain, context=context)
    async with operating(services, network.folder / "node.sock") as client:
        as_auditor = await client.get("/v1/consents", params={"patient": did(PIA)}, headers=MEMBER)
        network.chain.enrol(Actor("hal"), "harbour")
        as_hospital = await client.get("/v1/consents", params={"patient": did(PIA)}, headers=MEMBER)

    assert [len(each.json()["consents"]) for each in (as_auditor, as_hospital)] == [2, 0]


async def test_a_hospital_with_a_copy_sees_the_reads_of_that_record_only(network: Network) -> None:
    other = network.do(
        "record.register", RegisterRecord(PIA.key, "note", (), 2020, bytes(32), b"p"), [service("north")]
    )
    network.chain.grant(PIA, provision(members=("west",), actions=("share",), purposes=("TREAT",)))
    network.do("record.hold", HoldRecord(other), [service("west")], "west")
    network.do("access.request/2", RequestReads((network.record, other), "TREAT"), [BEN], "south")
    async with network.staff_of("west") as client:
        lines = (await client.get("/v1/accesses", params={"patient": did(PIA), "fold": False})).json()["accesses"]

    assert [(line["member"], line["record"]) for line in lines] == [("south", typed_id("r", other))]


async def test_a_refused_request_shows_a_hospital_its_own_line_and_no_more(network: Network) -> None:
    network.chain.do("access.request", RequestAccess(network.record, "TREAT"), [STAFF_OF_WEST["physician"]], "west")
    async with network.staff_of("west") as client:
        lines = (await client.get(f"/v1/audit/patients/{did(PIA)}")).json()["entries"]
        consents = (await client.get("/v1/consents", params={"patient": did(PIA)})).json()["consents"]

    assert ([(line["member"], line["code"]) for line in lines], consents) == ([("west", "consent.denied")], [])


async def test_the_pages_of_a_list_do_not_count_hidden_emergencies(network: Network) -> None:
    for patient in (WILL, PAT, WANDA):
        network.do("access.emergency", OpenEmergency(patient.key, "OVRER", (), WORDS), [BEN], "south")
    async with network.staff_of("west") as client:
        first = (await client.get("/v1/cases", params={"member": "south", "limit": 1})).json()
        second = (await client.get("/v1/cases", params={"member": "south", "before": first["next"]})).json()

    assert [case["patient"] for case in first["cases"] + second["cases"]] == [did(WANDA), did(WILL)]
    assert (first["next"], second["next"]) == (1, None)


async def test_a_name_is_told_to_colleagues_and_to_those_who_see_it_in_a_line_or_a_consent(network: Network) -> None:
    network.do("consent.exclude", Exclude(provision("deny", practitioners=(BEN.key,)), False), [WILL], "west")
    everybody = (PIA, UMA, BOB, WILL, WANDA, PAT, DORA)
    async with network.people_at("north") as client:
        told = {who.name: (await client.get(f"/v1/people/{did(BEN)}", auth=By(who))).json() for who in everybody}
        listed = await client.get("/v1/practitioners?member=south", auth=By(PAT))

    assert [name for name, each in told.items() if each["name"] == NAME] == ["pia", "uma", "bob", "will", "wanda"]
    assert (told["pat"]["role"], told["pat"]["member"]) == ("physician", "south")
    assert [name for name, each in told.items() if each.get("name_withheld")] == ["pat", "dora"]
    assert (did(BEN) in listed.text, NAME in listed.text) == (True, False)


async def test_a_patient_finds_a_physician_by_whole_words_of_the_name_within_the_same_limit(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(authorization, "CHOICES_PER_DAY", 1)
    async with network.people_at("north") as client:

        async def find(name: str, who: Actor = PAT) -> tuple[list[str], bool]:
            found = (await client.post("/v1/practitioners/find", json={"name": name}, auth=By(who))).json()
            return [each["did"] for each in found["physicians"]], found["limit_reached"]

        nobody = [await find(name) for name in ("Dr", "", "Ose", "Bob Osei")]
        ben = [await find(name) for name in ("osei", "Prof. ÓSEI,  Ben")]
        beyond = await find("Lind")
        by_code = await client.get(f"/v1/people/{did(BOB)}?choosing=true", auth=By(PAT))
        by_a_stranger_of_the_staff = await find("Osei", DORA)

    assert nobody == [([], False)] * 4
    assert ben == [([did(BEN)], True)] * 2
    assert (beyond, by_code.json()["name"], by_a_stranger_of_the_staff[0]) == (([], True), None, [])


async def test_a_patient_who_chooses_whom_to_let_in_gets_a_few_names_a_day(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(authorization, "CHOICES_PER_DAY", 1)
    async with network.people_at("north") as client:

        async def name(of: Actor, who: Actor = PAT) -> str | None:
            return (await client.get(f"/v1/people/{did(of)}?choosing=true", auth=By(who))).json()["name"]

        today = [await name(BEN), await name(BOB), await name(BEN), await name(BEN, DORA)]
        network.chain.wait(DAY_S)
        tomorrow = await name(BOB)

    assert (today, tomorrow) == ([NAME, None, NAME, None], "Dr Bob Lind")
