"""Crosses each reason to close a chart with each route and peer request that tells a clinician about its patient.

North has Ada's records, and south has admitted her. South's physicians ask: Eli with a key, and Ito with a login.
"""

import re
from dataclasses import dataclass
from typing import Any
from unittest.mock import Mock

import pytest

from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import encode
from caretrace.protocol.consent import CLOSING, Exclude, Provision
from caretrace.protocol.emergency import OpenEmergency
from caretrace.protocol.ids import IdKind
from caretrace.protocol.transaction import derived_id
from node.hospital.ehr.identity.discovery_messages import ChartIdentityRequest
from node.hospital.people.emergency_links import LinkedChartsRequest
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.name_requests import NameRequest
from node.hospital.records.release.read_messages import RecordKeyRequest
from node.hospital.records.search.unlisted import UnlistedRequest
from node.ledger.contracts.entries import ACCESSES
from node.servers.api.app import declared_routes
from node.servers.api.routes import DisclosureLevel
from node.servers.gateway.app import declare_fhir_routes
from node.servers.token_socket.routes import OWN_ROUTES
from node.settings.config import EhrSettings
from tests.support.api_server import services_of
from tests.support.break_glass_ledger import JUSTIFICATION
from tests.support.deaths import record_death
from tests.support.provisions import provision
from tests.support.signing_clients import letting_people_in, signature
from tests.support.small_ledger import Actor
from tests.support.two_ehrs import ALLERGY, ELI, Site, in_region

# --- What a reader can learn ------------------------------------------------------------------------------------------

IDENTITY = {"name", "mrn", "death"}
CHART = {"content", "list", "news"}
AT_SOUTH = {"address", "link"}
"""South's own knowledge: where she lives, and that she has a chart at north."""
ALL = IDENTITY | CHART | AT_SOUTH | {"phone"}
NOTHING = set[str]()

MARKERS = {
    "name": "Zora",
    "mrn": "N-77101",
    "death": "2019-03-04",
    "phone": "555-0100",
    "address": "Elm Row",
    "content": "Penicillin",
}
MRNS = {"north": MARKERS["mrn"], "south": "901"}
CAUSE = ChangeAttribution(0, "desk", "claim in doubt")


@dataclass
class Case:
    """``account`` is Ada's key at the hospital ``home``, if she has one. ``allergy`` is north's record."""

    north: Site
    south: Site
    home: str
    account: Actor | None
    physicians: tuple[bytes, ...]
    allergy: str
    patient_id: str
    emergencies: dict[str, bytes]

    def chart(self, at: str = "north") -> bytes:
        return getattr(self, at).chart(MRNS[at])

    def exclude(self, *exceptions: Provision, in_emergencies: bool) -> None:
        rule = Provision(effect="deny", practitioners=self.physicians, provisions=exceptions)
        signed = self.north.region.chain.do("consent.exclude", Exclude(rule, in_emergencies), [self.account], self.home)
        assert signed.code == "ok"

    def consent(self, *exceptions: Provision) -> None:
        rule = provision(members=("south",), purposes=("TREAT",), provisions=exceptions)
        self.north.region.chain.grant(self.account, rule)


# --- The rows ---------------------------------------------------------------------------------------------------------


async def leave_open(_: Case) -> None:
    pass


async def protect(case: Case) -> None:
    case.north.node.protections.set_flags([f"{case.north.system}|{MRNS['north']}"], {"PD1-12": True})


async def protect_and_consent(case: Case) -> None:
    await protect(case)
    case.consent()


async def opt_out(case: Case) -> None:
    mrn = f"{case.north.system}|{MRNS['north']}"
    await case.north.node.patient_erasure.record_objection([mrn], "desk", is_withdrawn=False)


async def freeze(case: Case) -> None:
    await case.north.node.chart_holds.freeze(case.chart(), CAUSE)


async def freeze_except_emergencies(case: Case) -> None:
    await case.north.node.chart_holds.freeze_except_emergencies(case.chart(), CAUSE)


async def block(case: Case) -> None:
    case.exclude(in_emergencies=False)


async def block_in_emergencies_too(case: Case) -> None:
    case.exclude(in_emergencies=True)


async def block_except_allergies(case: Case) -> None:
    case.exclude(Provision(effect="permit", categories=("allergy",)), in_emergencies=True)


async def close_the_chart(case: Case) -> None:
    assert case.north.region.chain.do("consent.exclude", Exclude(CLOSING, True), [case.account], case.home).code == "ok"


async def leave_out_of_a_consent(case: Case) -> None:
    case.consent(Provision(effect="deny", practitioners=case.physicians))


FROZEN = AT_SOUTH | {"list", "news"}
TABLE = [
    # The reason, where she has an account, what a treating physician learns, and what one who breaks the glass.
    (leave_open, "north", ALL | {"discovery"}, ALL | {"discovery"}),
    (protect, "nowhere", AT_SOUTH, AT_SOUTH),
    (protect, "north", AT_SOUTH, ALL - {"phone"}),
    (protect_and_consent, "north", ALL - {"phone"}, ALL - {"phone"}),
    (opt_out, "nowhere", AT_SOUTH, AT_SOUTH),
    (freeze, "north", FROZEN, FROZEN),
    (freeze_except_emergencies, "nowhere", FROZEN, ALL),
    (block, "north", NOTHING, ALL),
    (block, "south", NOTHING, ALL),
    (block_in_emergencies_too, "north", NOTHING, NOTHING),
    (block_in_emergencies_too, "south", NOTHING, NOTHING),
    (block_except_allergies, "north", ALL | {"discovery"}, ALL | {"discovery"}),
    (close_the_chart, "north", NOTHING, NOTHING),
    (leave_out_of_a_consent, "north", NOTHING, ALL),
]

# --- The columns ------------------------------------------------------------------------------------------------------

TELLS = {
    "POST /v1/patient-names/find": {"address"},
    "POST /v1/patient-names/show": IDENTITY | {"phone"},
    "GET /v1/patient-files/matches": {"link"},
    "GET /v1/cases/{case}/linked": {"link"},
    "GET /v1/records": {"list", "news"},
    "POST /fhir/Patient/$match": {"address"},
    "GET /fhir/Patient/$ihe-pix": {"link"},
    "GET /fhir/Patient": {"death"},
    "GET /fhir/Patient/{id}": {"death"},
    "GET /fhir/{type}": CHART | {"link"},
    "GET /fhir/{type}/{id}": {"content"},
    "GET /fhir/Binary/{id}": {"content", "mrn"},
    "GET /fhir/Patient/{id}/$summary": CHART | {"death", "link"},
    "custody.names": {"name"},
    "custody.details": {"mrn"},
    "custody.deaths": {"death"},
    "custody.contacts": {"phone"},
    "custody.discovery": {"discovery"},
    "custody.linked": {"link"},
    "custody.unlisted": {"list"},
    "custody.key": {"content"},
    "identity.matches": {"link"},
}
"""What each way tells about an open chart."""

NOT_ASKED = {
    "it has the handler of a route in the table, or runs its searches": """
        GET /fhir/Patient/{id}/$everything, GET /fhir/{type}/{id}/_history/{version},
        GET /fhir/Patient/$everything, GET /fhir/Patient/$summary, GET /fhir/DocumentReference/$docref
    """,
    "routes in the table send it, and the reader's node filters lists and gaps": """
        POST /candidates, POST /demographics, POST /emergencies, POST /readings, custody.search, custody.disclose,
        custody.conversions, custody.raw_messages, source.gaps, source.gaps/2
    """,
    "it needs a permit, which is checked as for custody.key": """
        GET /fhir/Medication/{id}, GET /v1/accesses/{access}/content, POST /v1/accesses,
        POST /v1/accesses/{access}/key, POST /keys, custody.announce, custody.announce_group, custody.content,
        custody.keys, custody.keys_of_readers
    """,
    "it concerns only records that the custodian would release to the reader": """
        GET /v1/patient-recalls, custody.recalls, custody.recalls_with_reasons, custody.relevance, custody.statuses
    """,
    "it tells what the ledger says about an id that the reader has": """
        GET /v1/records/{record}, POST /permits, POST /fhir/DocumentReference/{id}/$request-access,
        POST /fhir/Patient/{id}/$break-the-glass, GET /fhir/DocumentReference/{id},
        GET /fhir/DocumentReference/{id}/_history/{version}
    """,
    "it tells only the MRNs of the reader's own hospital": """
        GET /v1/patient-numbers, POST /v1/patient-numbers, POST /fhir, POST /fhir/Patient, POST /fhir/{type},
        PUT /fhir/Patient/{id}, PUT /fhir/{type}/{id}
    """,
    "it serves the patient and her delegates": """
        GET /v1/corrections, GET /v1/records/{record}/correction, GET /v1/records/{record}/erasure,
        GET /v1/sensitive-records, POST /v1/messages/list, custody.closed_to_guardian, custody.key-box-inventory,
        custody.key-boxes, custody.log, custody.message-waits, custody.message-watermark, custody.messages,
        custody.request, identity.activate
    """,
    "it serves a study": """
        POST /v1/accesses/{access}/view, POST /v1/studies/{study}/export, custody.research, custody.study-export,
        custody.study-view
    """,
    "it serves a hospital, and no reader": """
        custody.buckets, custody.closures, custody.closures_equal, custody.copy, custody.label, custody.links,
        custody.namesake-moved, custody.namesakes, custody.standing_denials, custody.tombstones, custody.wholes,
        custody.withdrawn-corrections, identity.count, identity.desk_discover, identity.discover, identity.mrn,
        identity.traits, staff, trade.cancel, trade.delivery, trade.hand-in, trade.key, trade.list, trade.pay,
        trade.report,
        trade.implant_notes, trade.implants
    """,
}
"""The other ways, by the reason why the table does not need them."""


def found_in(text: str, **more: str) -> set[str]:
    return {what for what, marker in (MARKERS | more).items() if marker in text}


async def ask_routes(case: Case, client: Any) -> dict[str, set[str]]:
    gateway = await case.south.gateway()
    at_north = encode_did(case.chart())
    mrn = f"{case.south.system}|{MRNS['south']}"
    learned = dict[str, set[str]]()

    async def ask(route: str, *path: str, markers: dict[str, str] | None = None, **sent: Any) -> None:
        method, url = re.sub(r"{\w+}", "{}", route).format(*path).split()
        if url.startswith("/fhir"):
            response = await gateway.send("ito", method, url.removeprefix("/fhir"), **sent)
        else:
            request = client.build_request(method, url, **sent)
            request.headers.update(signature(ELI, request, created=case.south.region.chain.wall_ms() // 1000))
            response = await client.send(request)
        assert response.status_code in (200, 403), response.text
        learned.setdefault(route, set()).update(found_in(response.text, **markers or {}))

    link = {"link": at_north}
    listed = {"list": case.allergy, "news": '"refused"'}
    searched = {"list": case.allergy, "news": "source.refused"}
    by_mrn = searched | {"link": "north"}
    await ask("POST /v1/patient-names/find", json={"number": MRNS["south"]})
    await ask("POST /v1/patient-names/find", json={"number": MRNS["south"], "everywhere": True})
    await ask("POST /v1/patient-names/show", json={"patients": [at_north], "details": True})
    await ask("GET /v1/patient-files/matches", params={"patient": encode_did(case.chart("south"))}, markers=link)
    if case.emergencies:
        await ask("GET /v1/cases/{case}/linked", IdKind.CASE.id(case.emergencies["south"]), markers=link)
    await ask("GET /v1/records", params={"patient": at_north}, markers=listed)
    await ask("GET /v1/records", params={"patient": at_north, "overview": "summary"}, markers=listed)
    await ask("POST /fhir/Patient/$match", json=case.south.ehr.resources[f"Patient/p{MRNS['south']}"])
    await ask("GET /fhir/Patient/$ihe-pix", params={"sourceIdentifier": mrn}, markers=link)
    await ask("GET /fhir/Patient", params={"identifier": mrn})
    await ask("GET /fhir/Patient/{id}", case.patient_id)
    await ask("GET /fhir/{type}", ALLERGY, params={"patient.identifier": mrn}, markers=by_mrn)
    await ask("GET /fhir/{type}", "DocumentReference", params={"patient.identifier": at_north}, markers=searched)
    await ask("GET /fhir/{type}/{id}", ALLERGY, case.allergy)
    await ask("GET /fhir/Binary/{id}", case.allergy)
    await ask("GET /fhir/Patient/{id}/$summary", case.patient_id, markers=by_mrn)
    return learned


async def ask_north(case: Case) -> dict[str, set[str]]:
    """Ask as south's node does, also where it would not."""
    chain = case.north.region.chain
    record = IdKind.RECORD.parse(case.allergy)
    learned = dict[str, set[str]]()

    async def ask(service: str, request: Any) -> bytes:
        return await case.south.node.peers.request("north", service, encode(request), 1)

    def note(service: str, what: str, *, is_told: bool) -> None:
        learned[service] = {what} if is_told else set()

    for service in ("custody.names", "custody.details", "custody.deaths", "custody.contacts"):
        learned[service] = found_in(str(await ask(service, NameRequest(ELI.key, 0, "", "", (case.chart(),)))))
    found = await ask("custody.discovery", NameRequest(ELI.key, 0, "Ada Berg", "1960-01-02", ()))
    note("custody.discovery", "discovery", is_told=case.chart() in found)
    matches = await ask("identity.matches", ChartIdentityRequest(case.chart(), 0, ELI.key))
    note("identity.matches", "link", is_told=case.chart("south") in matches)
    if case.emergencies:
        linked = await ask("custody.linked", LinkedChartsRequest(case.emergencies["north"], 0))
        note("custody.linked", "link", is_told=case.chart("south") in linked)
    unlisted = await ask("custody.unlisted", UnlistedRequest(case.chart(), ELI.key, 0, (record,)))
    note("custody.unlisted", "list", is_told=case.chart() not in unlisted and record not in unlisted)
    read = RequestAccess(record, "ETREAT" if case.emergencies else "TREAT", case.emergencies.get("north"))
    permit = derived_id(chain.do("access.request", read, [ELI], "south").id)
    await ask("custody.key", RecordKeyRequest(permit, chain.kept.head.height))
    access = ACCESSES.get(chain.kept.state, permit)
    note("custody.key", "content", is_told=bool(access and access.served_height))
    return learned


# --- The tests --------------------------------------------------------------------------------------------------------


async def transfer(north: Site, south: Site, home: str) -> Case:
    feed = {"mllp": "127.0.0.1:2575", "mllp_store": ("RDE",)}
    north.start(source=EhrSettings(fhir=north.ehr.base, fresh_seconds=3600, searches=(ALLERGY,), **feed))
    south.start(discovery_partners=("north",))
    account = None
    for site, name, contact in ((north, "Ada Zora Berg", "||555-0100"), (south, "Ada Berg", "1 Elm Row^^Leith")):
        mrn = MRNS[site.name]
        if site.name == home:
            account = await site.register_with_key(mrn, name, "X123")
        site.put_patient(mrn, name, national="X123")
        assert await site.send("A01", f"{site.pid(mrn)}||||{contact}", "PV1|1|I") == "AA"
    north.put_fact(MRNS["north"], "Penicillin")
    south.put_fact(MRNS["south"], "Latex")
    await north.region.settle()
    gateway = await south.gateway()
    mrn = f"{south.system}|{MRNS['south']}"
    found = (await gateway.ask("ito", "GET", f"/{ALLERGY}", params={"patient.identifier": mrn}))["entry"]
    (allergy,) = (each for each in found if "Penicillin" in str(each))
    (patient,) = (await gateway.ask("ito", "GET", "/Patient", params={"identifier": mrn}))["entry"]
    search = south.node.patient_search
    ito = parse_did(next(search.search_log.read(search.today, search.today)).who)
    north.node.ehr.inbox.discarded.add([f"{north.system}|{MRNS['north']}"], "digest", ("MedicationRequest",))
    record_death(north.node, north.chart(MRNS["north"]), MARKERS["death"])
    return Case(north, south, home, account, (ELI.key, ito), allergy["resource"]["id"], patient["resource"]["id"], {})


async def break_the_glass(case: Case) -> None:
    for at in MRNS:
        emergency = OpenEmergency(case.chart(at), "OVRER", (), JUSTIFICATION)
        opened = case.south.region.chain.do("access.emergency", emergency, [ELI], "south")
        assert opened.code == "ok"
        case.emergencies[at] = derived_id(opened.id)
    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "no pulse on arrival"}]
    body = {"resourceType": "Parameters", "parameter": said}
    await (await case.south.gateway()).ask(
        "ito", "POST", f"/Patient/{case.patient_id}/$break-the-glass", 201, json=body
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("close", "home", "ordinarily", "in_emergency"), TABLE, ids=[f"{row[0].__name__}-{row[1]}" for row in TABLE]
)
@in_region
async def test_every_way_tells_a_reader_just_what_is_left_open(north, south, close, home, ordinarily, in_emergency):
    case = await transfer(north, south, home)
    await close(case)

    async with letting_people_in(services_of(south.node, south.region.chain), south.region.folder / "p.sock") as client:
        before = await ask_routes(case, client) | await ask_north(case)
        await break_the_glass(case)
        after = await ask_routes(case, client) | await ask_north(case)

    assert before == {way: TELLS[way] & ordinarily for way in before}
    assert after == {way: TELLS[way] & in_emergency for way in TELLS}


@pytest.mark.slow
@pytest.mark.parametrize(("close", "code"), [(freeze, "file.frozen"), (protect, "record.not_released")])
@in_region
async def test_a_chart_that_closes_during_a_read_stops_that_read(north, south, close, code, monkeypatch):
    case = await transfer(north, south, "north")
    servings = north.node.key_release.servings
    commit = servings.commit_envelope

    async def close_and_commit(envelope):
        await close(case)
        return await commit(envelope)

    monkeypatch.setattr(servings, "commit_envelope", close_and_commit)

    assert await south.see(MRNS["south"]) == ["Latex", code]


@in_region
async def test_each_route_and_peer_request_is_in_the_table_or_has_a_reason_not_to_be(north):
    about_patients = (DisclosureLevel.IDENTITY, DisclosureLevel.RECORDS, DisclosureLevel.CONTENT)
    routes = (*declared_routes(), *OWN_ROUTES, *declare_fhir_routes(Mock(), Mock()))
    for_clinicians = [each for each in routes if each.people or each.staff or each.tokens or each.anybody]
    ways = {each.name for each in for_clinicians if each.reveals in about_patients} | {*north.node.peer_handlers()}

    assert ways - TELLS.keys() == {way.strip() for some in NOT_ASKED.values() for way in some.split(",")}
