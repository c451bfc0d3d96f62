"""North and south, each with a mock EHR, an ADT feed, a registration desk and a gateway. All in one process."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import wraps
from inspect import Parameter, Signature, signature
from itertools import count
from pathlib import Path
from typing import Any

from fastapi import FastAPI

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Exclude, Provision
from caretrace.protocol.members import ProposeAnyChange, SetTreatmentGround, VoteOn
from caretrace.protocol.transaction import derived_id
from node.hospital.people.name_requests import PatientQuery
from node.hospital.records.ingest.uploads import RecordMetadata
from node.servers.api.app import create_app
from node.settings.config import EhrSettings
from testnet.openid_provider import OpenIdProvider
from tests.support import signing_clients
from tests.support.api_server import asking, served, services_of
from tests.support.fhir_gateways import Hospital, PresentChain, code_of, gateway_of
from tests.support.governance_ledger import organisation
from tests.support.hospitals import content_of
from tests.support.live_node import MemberNode
from tests.support.mock_ehr import Json, entry, mock_ehr
from tests.support.small_ledger import Actor

ALLERGY = "AllergyIntolerance"
DIAGNOSIS = "Condition"
NATIONAL = "urn:oid:2.999.9"
HIV = {"security": [{"system": "http://terminology.hl7.org/CodeSystem/v3-ActCode", "code": "HIV"}]}
WORKLIST = "/v1/patient-files/worklist"
QUESTIONS = "/v1/officer/questions"
ELI = Actor("eli")
_IDS = count()


class Site:
    """One hospital. Patients are named by the value of their MRN."""

    def __init__(self, region: Region, name: str, oid: str) -> None:
        self.region = region
        self.name = name
        self.oid = oid
        self.system = f"urn:oid:{oid}"
        self.ehr = region.stack.enter_context(mock_ehr())
        self.start()

    def start(self, **settings: Any) -> None:
        """Start the node from its files, with other settings."""
        region = self.region
        source = EhrSettings(fhir=self.ehr.base, fresh_seconds=3600, searches=(ALLERGY, DIAGNOSIS))
        usual = {"patient_number_system": self.system, "national_identifier_system": NATIONAL, "source": source}
        usual["expect_sharing"] = False  # Most tests give a site no partners.
        usual["register_without_key"] = True
        node = MemberNode(self.name, region.folder / self.name, region.chain, **usual | settings)
        node.peers.nodes = region.nodes
        node.ehr.client._sleep = lambda _: None
        self.node = region.nodes[self.name] = node
        self._gateway: Hospital | None = None
        self._api: FastAPI | None = None

    async def gateway(self) -> Hospital:
        if self._gateway is None:
            region = self.region
            folder = self.region.folder / str(next(_IDS))
            folder.mkdir()
            opened = gateway_of(self.node, region.chain, region.provider, folder)
            self._gateway = await region.stack.enter_async_context(opened)
        return self._gateway

    def put_patient(self, mrn: str, name: str, born: str = "1960-01-02", national: str = "", **more: Any) -> None:
        *given, family = name.split()
        pairs = ((self.system, mrn), (NATIONAL, national))
        identifiers = [{"system": system, "value": value} for system, value in pairs if value]
        named = {"name": [{"family": family, "given": given}], **({"birthDate": born} if born else {})}
        self.ehr.put({"resourceType": "Patient", "id": f"p{mrn}", "identifier": identifiers, **named, **more})

    def put_fact(self, mrn: str, text: str, kind: str = ALLERGY, **more: Any) -> None:
        self.ehr.put(entry(kind, text.replace(" ", "-"), text, of=f"p{mrn}", **more))

    def pid(self, mrn: str) -> str:
        """The PID segment of a patient, as the EHR has them now."""
        patient = self.ehr.resources[f"Patient/p{mrn}"]
        (name,) = patient["name"]
        born = patient.get("birthDate", "").replace("-", "")
        identifiers = "~".join(
            f"{each['value']}^^^&{each['system'][8:]}&ISO^{'NI' if each['system'] == NATIONAL else 'MR'}"
            for each in patient["identifier"]
        )
        return f"PID|1||{identifiers}||{name['family']}^{' '.join(name['given'])}||{born}"

    async def send(self, event: str, *segments: str, at: str = "") -> str:
        """Send an ADT message. Return AA, or the whole MSA segment."""
        header = f"MSH|^~\\&|EHR|{self.name}|CT|{self.name}|20261201120000||ADT^{event}|{next(_IDS)}|P|2.5"
        ack = await self.node.ehr.admissions.handle_message("\r".join((header, f"EVN||{at}", *segments)).encode())
        return "AA" if b"MSA|AA" in ack else ack.decode().split("\r")[1]

    async def report(self, event: str, mrn: str, visit: str = "", kind: str = "I") -> None:
        assert await self.send(event, self.pid(mrn), f"PV1|1|{kind}{'|' * 17}{visit or mrn}") == "AA"

    async def admit(self, mrn: str, name: str, born: str = "1960-01-02", national: str = "", allergy: str = "") -> None:
        self.put_patient(mrn, name, born, national)
        if allergy:
            self.put_fact(mrn, allergy)
        await self.report("A01", mrn)

    async def merge(self, duplicate: str, survivor: str, event: str = "A40") -> None:
        for one, kind, other in ((duplicate, "replaced-by", survivor), (survivor, "replaces", duplicate)):
            link = [{"type": kind, "other": {"reference": f"Patient/p{other}"}}]
            self.ehr.resources[f"Patient/p{one}"] |= {"link": link, "active": one == survivor}
        if event:
            assert await self.send(event, self.pid(survivor), f"MRG|{duplicate}") == "AA"

    async def unmerge(self, *mrns: str) -> None:
        for each in mrns:
            self.ehr.resources[f"Patient/p{each}"] |= {"link": [], "active": True}
        assert await self.send("A37", *map(self.pid, mrns)) == "AA"

    async def desk(self, path: str, **body: Any) -> Any:
        """Return the response of the node's own socket, or the code of its refusal."""
        if self._api is None:
            self._api = create_app(services_of(self.node, self.region.chain))
        socket = self.region.folder / "node.sock"
        async with served(self._api, socket), asking(socket) as client:
            response = await (client.post(path, json=body) if body else client.get(path))
        return response.json() if response.is_success else response.json()["code"]

    async def scan_code(self, mrn: str, who: Actor) -> None:
        """The desk enters the DID that a patient of the EHR shows."""
        patient = self.ehr.resources[f"Patient/p{mrn}"]
        (name,) = patient["name"]
        ids = {"number": f"{self.system}|{mrn}", "patient": encode_did(who.key)}
        typed = {"given": " ".join(name["given"]), "family": name["family"], "birth_date": patient["birthDate"]}
        assert isinstance(response := await self.desk("/v1/patient-names", **ids, **typed), dict), response

    async def register_with_key(self, mrn: str, name: str, national: str = "", allergy: str = "") -> Actor:
        self.put_patient(mrn, name, national=national)
        if allergy:
            self.put_fact(mrn, allergy)
        self.region.chain.register(who := Actor(name), self.name)
        await self.scan_code(mrn, who)
        return who

    async def keep_private(self, who: Actor) -> None:
        rule = Provision(effect="deny", tags=((await self.node.label_tags.for_rule(who.key, "HIV")).tag,))
        assert self.region.chain.do("consent.exclude", Exclude(rule, True), [who], self.name).code == "ok"

    async def tasks(self) -> list[Json]:
        await self.region.settle()
        return list((await self.desk(WORKLIST))["tasks"])

    async def decide(self, kind: str, decision: str) -> None:
        """Decide the first task, which must be of a kind."""
        task, *_ = await self.tasks()
        assert task["kind"] == kind, task
        assert isinstance(response := await self.desk(WORKLIST, task=task["task"], decision=decision), dict), response

    async def questions(self) -> list[Json]:
        await self.region.settle()
        return list((await self.desk(QUESTIONS))["questions"])

    async def answer(self, code: str, answer: str) -> None:
        (asked,) = (each["question"] for each in await self.questions() if each["code"] == code)
        assert isinstance(response := await self.desk(QUESTIONS, question=asked, answer=answer), dict), response

    def chart(self, mrn: str) -> bytes | None:
        return self.node.mrn_index.owner(f"{self.system}|{mrn}")

    async def add_record(self, chart: bytes, category: str, *labels: str) -> None:
        about = RecordMetadata(patient=chart, categories=(category,), sensitivities=labels)
        await self.node.uploads.upload(content_of(f"An invented {category}.".encode()), about)

    async def list_records(self, chart: bytes, reader: Actor = ELI, **query: Any) -> Json:
        """The list or the overview that a reader's pages get."""
        services = services_of(self.node, self.region.chain)
        async with signing_clients.letting_people_in(services, self.region.folder / "people.sock") as client:
            request = client.build_request("GET", "/v1/records", params={"patient": encode_did(chart), **query})
            request.headers.update(signing_clients.signature(reader, request, created=services.wall_ms() // 1000))
            response = await client.send(request)
        assert response.is_success, response.text
        return dict(response.json())

    async def see(self, mrn: str, kind: str = ALLERGY) -> list[str] | int:
        """What a physician finds by an MRN, followed by the codes of the gaps; or the status of the refusal."""
        await self.region.settle()
        query = {"patient.identifier": f"{self.system}|{mrn}"}
        response = await (await self.gateway()).send("ito", "GET", f"/{kind}", params=query)
        if not response.is_success and code_of(response.json()) != "record.in_doubt":
            return response.status_code
        found = [response.json(), *(each["resource"] for each in response.json().get("entry", ()))]
        issues = (issue for each in found for issue in each.get("issue", ()))
        gaps = {each["details"]["coding"][0]["code"] for each in issues if each["severity"] != "information"}
        return [*sorted(each["code"]["text"] for each in found if "code" in each), *sorted(gaps)]


class Region:
    """Declared treatments permit reads. Eli is a physician of south who has a key."""

    def __init__(self, folder: Path, stack: AsyncExitStack, provider: OpenIdProvider) -> None:
        self.folder = folder
        self.stack = stack
        self.provider = provider
        self.chain = chain = PresentChain(folder)
        stack.callback(chain.close)
        self.nodes = dict[str, MemberNode]()
        self.north = Site(self, "north", "2.999.1")
        self.south = Site(self, "south", "2.999.2")
        change = ProposeAnyChange(SetTreatmentGround(True), None)
        proposal = chain.do("network.propose/2", change, [organisation("east")], "east")
        for member in self.nodes:
            chain.do("network.vote", VoteOn(derived_id(proposal.id), True), [organisation(member)], member)
        chain.enrol(ELI)

    async def settle(self) -> None:
        """Let the workers run until they have only retries left."""
        workers = [each for node in self.nodes.values() for each in node.ehr.workers]
        for each in workers:
            await each.step()
        while busy := [each for each in workers if each._fresh]:
            await busy[0].step(retries=False)

    async def find_in_emergency(self, name: str, born: str) -> list[bytes | None] | str:
        """The charts that south finds at north; or that north's response is incomplete."""
        found, silent = await self.south.node.patient_search.find(
            PatientQuery("", name, born), ELI.key, everywhere=True
        )
        return "incomplete" if "north" in silent else [each.did for each in found]


@asynccontextmanager
async def two_ehrs(folder: Path) -> AsyncIterator[Region]:
    """Enter it in the test itself: a gateway starts on demand, and must end in the same task."""
    async with AsyncExitStack() as stack:
        yield Region(folder, stack, stack.enter_context(OpenIdProvider()))


def in_region(test: Any) -> Any:
    """Give a test the hospitals ``north`` and ``south``, if it has such parameters."""
    own = signature(test).parameters
    sites = own.keys() & {"north", "south"}

    @wraps(test)
    async def run(tmp_path: Path, **parameters: Any) -> None:
        async with two_ehrs(tmp_path) as region:
            await test(**{each: getattr(region, each) for each in sites}, **parameters)

    names = ("tmp_path", *(each for each in own if each not in sites))
    vars(run)["__signature__"] = Signature([Parameter(each, Parameter.POSITIONAL_OR_KEYWORD) for each in names])
    return run
