"""Delivers what somebody says about a patient to north, by each entrance that users have. All in one process."""

import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import patch

import httpx
import trio

from caretrace import Client
from caretrace.keys.did import encode_did
from node.formats.fhir.elements import URI_SYSTEM
from node.formats.fhir.patient_matching import Demographics
from node.settings.config import EhrSettings
from tests.support.api_server import operating, services_of
from tests.support.mock_ehr import opt_out
from tests.support.operated_nodes import Operated, founded, status_of
from tests.support.sso_hospital import LABORATORY
from tests.support.two_ehrs import ALLERGY, WORKLIST, Site

Json = dict[str, Any]
_SERIALS = count(1)


@dataclass(frozen=True)
class Said:
    """One fact, as HL7 v2 and as FHIR. ``{day}`` in a segment is its own date, and ``{mrn}`` the patient's MRN."""

    event: str = "A08"
    pid: dict[int, str] = field(default_factory=dict)
    segments: tuple[str, ...] = ()
    patient: Json = field(default_factory=dict)
    consent: Json | None = None
    is_merge: bool = False


def labelled(code):
    return {
        "meta": {"security": [{"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": code}]}
    }


def living_at(street):
    return Said(pid={11: f"{street}^^Leeds"}, patient={"address": [{"line": [street], "city": "Leeds"}]})


PERMIT = {"policyRule": {"coding": [{"code": "OPTIN"}]}, "provision": {"type": "permit"}}
REFUSAL = Said(segments=("CON|1|001|||||||||R||{day}",), consent={})
PERMISSION = Said(segments=("CON|1|001|||||||||A||{day}",), consent=PERMIT)
PROTECTED = Said(segments=("PD1||||||||||||Y",), patient=labelled("R"))
UNPROTECTED = Said(segments=("PD1||||||||||||N",), patient=labelled("N"))
DEAD = Said(pid={29: "20200107", 30: "Y"}, patient={"deceasedDateTime": "2020-01-07"})
ALIVE = Said(pid={30: "N"}, patient={"deceasedBoolean": False})
MERGE = Said("A40", segments=("MRG|{mrn}9^^^NORTH^MR",), is_merge=True)
MARRIED = Said(pid={5: "Holm^Ada"}, patient={"name": [{"family": "Holm", "given": ["Ada"]}]})


def is_closed(site, mrn):
    return site.node.protections.policy_for([f"{site.system}|{mrn}"]) == "closed"


def is_dead(site, mrn):
    return site.node.ehr.index.store.death_of(f"{site.system}|{mrn}") is not None


def is_merged(site, mrn):
    return site.chart(f"{mrn}9") in site.node.ehr.index.person_of(site.chart(mrn)).merged


def is_paused(site, mrn):
    return site.node.release_policies._of_chart(site.chart(mrn)).step == "paused"


def person(site, mrn):
    return site.node.patient_names.by_did(site.chart(mrn)).person


async def register(site, mrn):
    await site.node.registrar.register([f"{site.system}|{mrn}"], Demographics("Ada", "Berg", "1960-01-02"))


class Entrances:
    """North's entrances. Each returns the changes that its user is told, or None if it has nobody to tell."""

    def __init__(self, site: Site, operator: httpx.AsyncClient) -> None:
        self.site = site
        self.operator = operator
        self.commands = Operated(site.node.folder.parent, site.region.chain, site.node.folder, [])

    async def send(self, entrance: str, mrn: str, said: Said, days_ago: int | None = None) -> list[Json] | None:
        """Deliver a fact of some age by an entrance, such as ``feed`` or ``add hl7``."""
        moment = None if days_ago is None else self.days_before(days_ago)
        way, _, form = entrance.partition(" ")
        if way == "feed" or form == "hl7":
            return await self.send_file(way, mrn, self.message(mrn, said, moment))
        resources = self.resources(mrn, said, moment)
        if way == "export":
            return await self._by_export(resources, None if form else moment or self.days_before(0))
        if way in ("ehr", "gateway"):
            return await getattr(self, f"_by_{way}")(mrn, resources)
        if said.is_merge and way != "import":
            resources = resources[:1]  # One record with the Patients of two charts is refused.
        bundle = {"resourceType": "Bundle", "type": "collection", "entry": [{"resource": each} for each in resources]}
        return await self.send_file(way, mrn, json.dumps(bundle))

    async def send_file(self, way: str, mrn: str, text: str) -> list[Json] | None:
        return await getattr(self, f"_by_{way}")(mrn, text)

    def days_before(self, days: int) -> datetime:
        return datetime.fromtimestamp(self.site.region.chain.wall_ms() // 1000 - days * 86_400, UTC)

    def message(self, mrn: str, said: Said, moment: datetime | None = None) -> str:
        day = f"{moment:%Y%m%d%H%M%S}+0000" if moment else ""
        fields = {3: f"{mrn}^^^NORTH^MR", 5: "Berg^Ada", 7: "19600102"} | said.pid
        pid = "|".join(("PID", *(fields.get(each, "") for each in range(1, max(fields) + 1))))
        header = f"MSH|^~\\&|EHR|north|||{self.days_before(0):%Y%m%d%H%M%S}||ADT^{said.event}|{next(_SERIALS)}|P|2.6"
        return "\r".join((header, f"EVN||{day}", pid, *(each.format(day=day, mrn=mrn) for each in said.segments)))

    def resources(self, mrn: str, said: Said, moment: datetime | None = None) -> list[Json]:
        def named(value: str) -> Json:
            return {"reference": f"Patient/p{value}", "identifier": {"system": self.site.system, "value": value}}

        def patient(value: str, **more: Any) -> Json:
            person = {"name": [{"family": "Berg", "given": ["Ada"]}], "birthDate": "1960-01-02"}
            found = {"resourceType": "Patient", "id": f"p{value}", "identifier": [named(value)["identifier"]]}
            found |= person | more
            return found | {"meta": found.get("meta", {}) | {"lastUpdated": moment.isoformat()}} if moment else found

        if said.is_merge:
            survivor = patient(mrn, link=[{"type": "replaces", "other": named(f"{mrn}9")}])
            return [survivor, patient(f"{mrn}9", active=False, link=[{"type": "replaced-by", "other": named(mrn)}])]
        if said.consent is None:
            return [patient(mrn, **said.patient)]
        consent = opt_out(f"p{mrn}") | said.consent | ({"dateTime": moment.isoformat()} if moment else {})
        return [patient(mrn), consent | {"id": f"c{next(_SERIALS)}"}]

    def did(self, mrn: str) -> str:
        return encode_did(self.site.chart(mrn))

    async def type(self, *command: str, exit_code: int = 0) -> Json:
        ask = partial(self.commands.ask, *command, "--home", str(self.site.node.folder), exit_code=exit_code)
        return await trio.to_thread.run_sync(ask)

    async def tasks(self, mrn: str, *, of_chart: bool = False) -> list[Json]:
        """The desk's tasks about a patient."""
        if of_chart:
            return (await self.type("patient", "worklist", "--patient", self.did(mrn)))["tasks"]
        listed = (await self.operator.get(WORKLIST)).json()["tasks"]
        own = f"{self.site.system}|{mrn}"
        return [each for each in listed if own in (each["first"]["number"], (each["second"] or {}).get("number"))]

    async def decide(self, mrn: str, kind: str, decision: str, *, of_chart: bool = False) -> None:
        (task,) = (each for each in await self.tasks(mrn, of_chart=of_chart) if each["kind"] == kind)
        await self.type("patient", "worklist", f"--{decision}", task["task"], *["--patient", self.did(mrn)] * of_chart)

    def file(self, text: str) -> Path:
        path = self.site.region.folder / f"{next(_SERIALS)}.{'hl7' if text.startswith('MSH') else 'json'}"
        path.write_text(text)
        return path

    async def _by_feed(self, _mrn: str, text: str) -> None:
        assert b"MSA|AA" in await self.site.node.ehr.admissions.handle_message(text.encode())

    async def _by_ehr(self, mrn: str, resources: list[Json]) -> None:
        for each in resources:
            self.site.ehr.put(each)
        await self.site.node.ehr.request_sync(self.site.chart(mrn), {})
        await self.site.node.ehr.pulls.find_labels([f"{self.site.system}|{mrn}"])
        await self.site.region.settle()

    async def _by_gateway(self, mrn: str, resources: list[Json]) -> list[Json]:
        patient, *others = resources
        did = {"system": URI_SYSTEM, "value": self.did(mrn)}
        sent = next((each for each in others if each["resourceType"] == "Consent"), None)
        sent = sent or patient | {"identifier": [*patient["identifier"], did]}
        response = await (await self.site.gateway()).send(LABORATORY, "POST", f"/{sent['resourceType']}", json=sent)
        if response.is_error:
            return [{"effect": "refused", "why": response.json()["issue"][0]["diagnostics"]}]
        named = filter(None, response.headers.get("x-caretrace-changes", "").split(", "))
        return [{"effect": each.partition("=")[2]} for each in named]

    async def _by_export(self, resources: list[Json], moment: datetime | None) -> list[Json]:
        folder = self.site.region.folder / f"export {next(_SERIALS)}"
        folder.mkdir()
        kinds = sorted({each["resourceType"] for each in resources})
        for kind in kinds:
            lines = (json.dumps(each) for each in resources if each["resourceType"] == kind)
            (folder / f"{kind}.ndjson").write_text("\n".join(lines))
        if moment:
            output = [{"type": kind, "url": f"https://ehr.example/{kind}.ndjson"} for kind in kinds]
            request = "https://ehr.example/$export?_since=2020-01-01T00:00:00Z"
            manifest = {"transactionTime": moment.isoformat(), "request": request, "output": output}
            (folder / "manifest.json").write_text(json.dumps(manifest))
        return (await self.type("source", "import", str(folder), "--missing", "keep"))["changes"]

    async def _by_add(self, mrn: str, text: str) -> list[Json]:
        return (await self.type("record", "add", str(self.file(text)), "--patient", self.did(mrn))).get("changes", [])

    async def _by_import(self, mrn: str, text: str) -> list[Json]:
        return (await self.type("record", "import", str(self.file(text)), "--patient", self.did(mrn)))["changes"]

    async def _by_http(self, mrn: str, text: str) -> list[Json]:
        query = {"patient": self.did(mrn), "category": "document"}
        response = await self.operator.post("/v1/records", params=query, content=text.encode())
        assert response.is_success, response.text
        return response.json().get("changes", [])

    async def _by_library(self, mrn: str, text: str) -> None:
        def add() -> None:
            chain = self.site.region.chain
            with patch.object(time, "time", lambda: chain.time_ms / 1000), Client(self.site.node.folder) as client:
                client.records.add(self.file(text), patient=self.did(mrn), category="document")

        await trio.to_thread.run_sync(add)


@asynccontextmanager
async def entrances_of(
    site: Site, *, is_live: bool = True, stores: tuple[str, ...] = (), **settings: Any
) -> AsyncIterator[Entrances]:
    """Start a hospital with an EHR and a feed, or with only files, and serve its own socket."""
    live = {"fhir": site.ehr.base, "searches": (ALLERGY, "Consent?directives")} if is_live else {}
    source = EhrSettings(
        mllp_authority="NORTH", mllp_national_authority="NHS", mllp_store=stores, fresh_seconds=3600, **live
    )
    site.start(source=source, **settings)
    if is_live:
        await site.gateway()  # It must begin before the socket, which ends first.
    node, chain = site.node, site.region.chain
    (node.folder / "run").mkdir(exist_ok=True)
    (node.folder / "config.toml").write_text(f'name = "{site.name}"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\n')
    services = services_of(node, chain, status=partial(status_of, chain, site.name), genesis_file=founded(chain))
    async with operating(services, node.folder / "run" / "node.sock") as operator:
        yield Entrances(site, operator)
