"""The node as a FHIR server: asked as audit systems and integration engines ask, by people and by its operator."""

import time
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.access import ReceiveAccess, RequestAccess, ServeAccess
from caretrace.protocol.codec import typed_id
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from node.hospital.services import NodeServices
from tests.support.api_server import operating, services_of
from tests.support.fhir_profiles import claimed, faults
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.signing_clients import URL, By, letting_people_in
from tests.support.small_ledger import Actor, service

PIA = Actor("pia")
PAT = Actor("pat")
BEN = Actor("ben")
MINUTE_MS = 60_000


class Clinic:
    """Ben has read pia's result: permitted, and a minute later served. Her consent for notes stands no more."""

    def __init__(self, chain: LiveChain, north: MemberNode, path: Path) -> None:
        chain.time_ms = int(time.time() * 1000) - 10 * MINUTE_MS
        self.services: NodeServices = services_of(north, chain)
        self.path = path
        self.pia = encode_did(PIA.key)
        self.ben = encode_did(BEN.key)
        for patient in (PIA, PAT):
            chain.register(patient)
        chain.enrol(BEN)
        register = RegisterRecord(PIA.key, "laboratory", (), 2020, bytes(32), b"pointer")
        self.chain = chain
        self.record = derived_id(chain.do("record.register", register, [service("north")]).id)
        self.standing = typed_id("c", chain.grant(PIA, provision(purposes=("TREAT",))))
        revoked = chain.grant(PIA, provision(purposes=("TREAT",), categories=("note",)))
        chain.revoke(PIA, revoked)
        self.revoked = typed_id("c", revoked)
        access = self.access = chain.request(BEN, self.record)
        chain.time_ms += MINUTE_MS
        self.between = chain.kept.head.header.time_ms + MINUTE_MS // 2
        chain.do("access.served", ServeAccess(access), [service("north")])

    async def ask(self, path: str, who: Actor | None = None, **query: Any) -> httpx.Response:
        """Ask as the operator, or over the network as somebody."""
        if who is None:
            async with operating(self.services, self.path) as client:
                return await client.get(path, params=query or None)
        async with letting_people_in(self.services, self.path) as client:
            return await client.get(path, params=query or None, auth=By(who))


@pytest.fixture
def clinic(chain: LiveChain, north: MemberNode, tmp_path: Path) -> Clinic:
    return Clinic(chain, north, tmp_path / "node.sock")


def actions(answer: httpx.Response) -> list[str]:
    return [entry["resource"]["action"] for entry in answer.json().get("entry", [])]


async def test_an_audit_system_finds_what_happened_to_a_patient_as_ihe_wants_it_told(clinic: Clinic) -> None:
    answer = await clinic.ask("/fhir/AuditEvent", **{"patient.identifier": f"urn:ietf:rfc:3986|{clinic.pia}"})

    events = [entry["resource"] for entry in answer.json()["entry"]]
    assert (answer.headers["content-type"], answer.json()["type"]) == ("application/fhir+json", "searchset")
    assert [faults(event) for event in events] == [[]] * 6
    assert claimed(events[-1]) == ["IHE.BasicAudit.PatientRead"]


async def pages(clinic: Clinic, path: str, **query: Any) -> list[list[str]]:
    """The ids of what each page holds, as a client follows their links."""
    found = []
    page = await clinic.ask(path, **query)
    while True:
        found.append([entry["resource"]["id"] for entry in page.json().get("entry", [])])
        links = [link["url"] for link in page.json()["link"] if link["relation"] == "next"]
        if not links:
            return found
        page = await clinic.ask(links[0])


async def test_pages_of_no_more_than_was_asked_for_lead_on_to_everything_also_within_a_block(clinic: Clinic) -> None:
    chain = clinic.chain
    chain.order(
        *(chain.sign("access.request", RequestAccess(clinic.record, "CLAIMS"), [BEN], "south") for _ in range(3))
    )

    (whole,) = await pages(clinic, "/fhir/AuditEvent")
    by_two = await pages(clinic, "/fhir/AuditEvent", _count=2)

    assert len(whole) == 11
    assert [each for page in by_two for each in page] == whole
    assert max(map(len, by_two)) == 2


async def test_events_are_sorted_by_when_they_were_recorded(clinic: Clinic) -> None:
    chain = clinic.chain
    # Permitted before the next two, and served after them.
    access = chain.request(BEN, clinic.record)
    for _ in range(2):
        chain.grant(PIA, provision(purposes=("TREAT",)))
    chain.do("access.served", ServeAccess(access), [service("north")], "north")
    of_pia = {"patient:identifier": clinic.pia}

    async def recorded(**query: Any) -> list[tuple[str, str]]:
        entries = (await clinic.ask("/fhir/AuditEvent", **query)).json()["entry"]
        return [(entry["resource"]["recorded"], entry["resource"]["id"]) for entry in entries]

    for asked in ({}, of_pia):
        plain = await recorded(**asked)
        oldest, newest = [await recorded(_sort=order, **asked) for order in ("date", "-date")]
        paged = {
            order: await pages(clinic, "/fhir/AuditEvent", _sort=order, _count=2, **asked)
            for order in ("date", "-date")
        }

        assert plain != oldest == sorted(plain)
        assert newest == oldest[::-1]
        assert [each for page in paged["date"] for each in page] == [each for _, each in oldest]
        assert [each for page in paged["-date"] for each in page] == [each for _, each in newest]


async def test_an_event_is_found_by_its_id_among_what_concerns_whom_the_search_names(clinic: Clinic) -> None:
    ((*_, read),) = await pages(clinic, "/fhir/AuditEvent")

    for query, expected in (
        ({}, [read]),
        ({"patient:identifier": clinic.pia}, [read]),
        ({"patient:identifier": encode_did(PAT.key)}, []),
        ({"date": "lt2020"}, []),
    ):
        assert await pages(clinic, "/fhir/AuditEvent", _id=read, **query) == [expected]
    assert await pages(clinic, "/fhir/AuditEvent", _id="unknown") == [[]]
    assert (await clinic.ask("/fhir/AuditEvent", _id=read, _count=0)).json()["total"] == 1


async def test_a_search_for_no_entries_answers_how_many_there_are(clinic: Clinic) -> None:
    of_pia = {"patient:identifier": clinic.pia}
    for kind, total in (("AuditEvent", 6), ("Consent", 2)):
        answer = (await clinic.ask(f"/fhir/{kind}", _count=0, **of_pia)).json()

        assert (answer["total"], "entry" in answer) == (total, False)


async def test_a_search_by_post_answers_as_the_same_search_by_get(clinic: Clinic) -> None:
    form = {"patient:identifier": clinic.pia, "_count": "2"}
    for kind in ("AuditEvent", "Consent"):
        async with operating(clinic.services, clinic.path) as client:
            posted = await client.post(f"/fhir/{kind}/_search", data=form)
            mixed = await client.post(f"/fhir/{kind}/_search?_count=2", data={"patient:identifier": clinic.pia})
            refused = await client.post(f"/fhir/{kind}/_search", json=form)

        asked = await clinic.ask(f"/fhir/{kind}", **form)
        assert posted.json()["entry"] == mixed.json()["entry"] == asked.json()["entry"]
        assert refused.status_code == 415


async def test_people_search_by_post_for_what_is_theirs_alone(clinic: Clinic) -> None:
    async with letting_people_in(clinic.services, clinic.path) as client:
        statuses = [
            (
                await client.post(f"/fhir/{kind}/_search", data={"patient:identifier": clinic.pia}, auth=By(who))
            ).status_code
            for kind in ("AuditEvent", "Consent")
            for who in (PIA, PAT)
        ]

    assert statuses == [200, 403, 200, 403]


async def test_no_page_tells_of_what_happened_after_the_first_was_asked_for(clinic: Clinic) -> None:
    first = await clinic.ask("/fhir/AuditEvent", _count=2)
    clinic.chain.grant(PIA, provision(purposes=("TREAT",)))
    more = await pages(clinic, first.json()["link"][1]["url"])

    assert sum(map(len, more)) == 6


async def test_a_reading_is_told_once_for_ever_when_it_was_served_or_can_be_served_no_more(clinic: Clinic) -> None:
    chain = clinic.chain

    async def outcomes() -> list[str]:
        answer = await clinic.ask("/fhir/AuditEvent", **{"agent:identifier": clinic.ben})
        return [entry["resource"]["outcome"] for entry in answer.json()["entry"]]

    (told,) = (await clinic.ask("/fhir/AuditEvent", **{"agent:identifier": clinic.ben})).json()["entry"]
    chain.do("access.received", ReceiveAccess(clinic.access), [BEN], "south")
    assert (await clinic.ask("/fhir/AuditEvent", **{"agent:identifier": clinic.ben})).json()["entry"] == [told]

    chain.request(BEN, clinic.record)
    open_yet = await outcomes()
    chain.time_ms += chain.genesis.parameters.permit_s * 1000 + 1
    chain.grant(PIA, provision(purposes=("TREAT",)))

    assert (open_yet, await outcomes()) == (["0"], ["0", "4"])


async def test_a_reading_is_found_by_when_it_was_served_though_it_had_been_permitted_before(clinic: Clinic) -> None:
    moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(clinic.between / 1000))

    async def found(*dates: str) -> list[str]:
        return actions(await clinic.ask("/fhir/AuditEvent", date=list(dates), **{"patient:identifier": clinic.pia}))

    assert await found(f"ge{moment}.5Z") == ["R"]
    assert await found(f"ge{moment}.5 00:00") == ["R"]
    assert "R" not in await found(f"lt{moment}Z")
    assert len(await found(f"ge{moment[:4]}", f"le{int(moment[:4]) + 1}-12-31")) == 6


async def test_consents_are_found_by_their_patient_and_whether_they_stand(clinic: Clinic) -> None:
    async def found(**query: str) -> list[str]:
        answer = await clinic.ask("/fhir/Consent", **{"patient:identifier": clinic.pia}, **query)
        return [entry["resource"]["id"] for entry in answer.json()["entry"]]

    assert await found() == [clinic.revoked, clinic.standing]
    assert await found(status="active") == [clinic.standing]
    assert await found(status="http://hl7.org/fhir/consent-state-codes|inactive") == [clinic.revoked]
    assert await pages(clinic, "/fhir/Consent", _count=1, **{"patient:identifier": clinic.pia}) == [
        [clinic.revoked],
        [clinic.standing],
    ]
    assert (await clinic.ask(f"/fhir/Consent/{clinic.standing}")).json()["status"] == "active"


async def test_no_page_of_ones_own_consents_begins_with_somebody_elses(clinic: Clinic) -> None:
    answer = await clinic.ask("/fhir/Consent", PAT, page=clinic.standing, **{"patient:identifier": encode_did(PAT.key)})

    assert answer.status_code == 400


async def test_people_see_what_is_theirs_and_the_next_page_where_they_reach_the_node(clinic: Clinic) -> None:
    of_pia = {"patient:identifier": clinic.pia}
    by_ben = {"agent:identifier": clinic.ben}

    own = await clinic.ask("/fhir/AuditEvent", PIA, _count=1, **of_pia)
    statuses = {
        who.name: [
            (await clinic.ask(f"/fhir/{kind}", who, **query)).status_code
            for kind, query in (("AuditEvent", of_pia), ("AuditEvent", by_ben), ("AuditEvent", {}), ("Consent", of_pia))
        ]
        for who in (PIA, PAT, BEN)
    }
    # Attack: a page without entries would tell when something happened to her.
    nothing = await clinic.ask("/fhir/AuditEvent", PAT, **of_pia, **{"agent:identifier": encode_did(PAT.key)})

    assert statuses == {"pia": [200, 403, 403, 200], "pat": [403] * 4, "ben": [403, 200, 403, 403]}
    assert own.json()["link"][1]["url"].startswith(f"{URL}/fhir/AuditEvent?")
    assert nothing.status_code == 403


@pytest.mark.parametrize(
    ("path", "status", "code"),
    [
        ("AuditEvent?patient=Patient/17", 400, "request.invalid"),
        ("AuditEvent?patient:identifier=pia", 400, "did.malformed"),
        ("AuditEvent?patient:Patient.identifier=pia", 400, "request.invalid"),
        ("AuditEvent?agent:missing=true", 400, "request.invalid"),
        ("AuditEvent?outcome=4", 400, "request.invalid"),
        ("AuditEvent?page=0.0", 400, "request.invalid"),
        ("AuditEvent?date=ne2026", 400, "request.invalid"),
        ("AuditEvent?date=ge2026-13", 400, "request.invalid"),
        ("AuditEvent?_count=-1", 400, "request.invalid"),
        ("AuditEvent?_sort=type", 400, "request.invalid"),
        ("AuditEvent?_sort=-date&page=1.0", 400, "request.invalid"),
        ("Consent?_sort=-date", 400, "request.invalid"),
        ("Consent", 400, "request.invalid"),
        ("Consent?patient:identifier=a&patient.identifier=b", 400, "request.invalid"),
        (f"Consent/{typed_id('c', bytes(32))}", 404, "consent.not_found"),
        ("Patient", 404, "http.no_such_path"),
    ],
)
async def test_refusals_are_operation_outcomes_with_the_codes_of_all_others(
    clinic: Clinic, path: str, status: int, code: str
) -> None:
    answer = await clinic.ask(f"/fhir/{path}")

    (issue,) = answer.json()["issue"]
    assert (answer.status_code, issue["details"]["coding"][0]["code"]) == (status, code)


async def test_who_has_not_signed_is_told_so_by_an_operation_outcome_too(clinic: Clinic) -> None:
    async with letting_people_in(clinic.services, clinic.path) as client:
        answer = await client.get("/fhir/Consent")

    assert (answer.status_code, answer.json()["issue"][0]["code"]) == (401, "login")


async def test_the_server_says_which_searches_it_answers_and_answers_them(clinic: Clinic) -> None:
    stated = (await clinic.ask("/fhir/metadata")).json()

    assert (stated["resourceType"], stated["fhirVersion"]) == ("CapabilityStatement", "4.0.1")
    for resource in stated["rest"][0]["resource"]:
        answer = await clinic.ask(f"/fhir/{resource['type']}", **{"patient:identifier": clinic.pia})
        assert {entry["resource"]["resourceType"] for entry in answer.json()["entry"]} == {resource["type"]}
