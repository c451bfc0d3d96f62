"""Sends histories into CareTrace by one of its routes, and reads them as a physician of south. All in one process."""

from base64 import b64decode
from contextlib import asynccontextmanager

from caretrace.keys.did import encode_did
from caretrace.keys.encryption import decrypt_stream
from node.settings.config import CONVERTED_MESSAGES, EhrSettings
from testnet.histories.ccda import summary_document
from testnet.histories.fhir import transaction_bundle, visit_updates
from testnet.histories.hl7 import adt_messages, visit_messages, without_offsets
from testnet.histories.model import NATIONAL_AUTHORITY, NATIONAL_SYSTEM, NORTH, SOUTH, ZONE
from testnet.openid_provider import PAGES_CLIENT
from testnet.pilot.feeds import document_reference
from tests.support.fhir_gateways import gateway_of
from tests.support.sso_hospital import LABORATORY
from tests.support.staff_browsers import Pc
from tests.support.two_ehrs import two_ehrs


class HistoryRoute:
    """North uses the route ``gateway``, ``ehr`` or ``hl7``. South always has an EHR, and both have an ADT feed."""

    def __init__(self, region, route):
        self.region = region
        self.history = None
        self._sent = []
        self.sites = {NORTH: region.north, SOUTH: region.south}
        self.routes = {NORTH: route, SOUTH: "ehr"}
        self.gateway = None
        for hospital, site in self.sites.items():
            source = EhrSettings(
                fhir=site.ehr.base if self.routes[hospital] == "ehr" else "",
                fresh_seconds=3600,
                mllp_store=tuple(CONVERTED_MESSAGES) if self.routes[hospital] == "hl7" else (),
                mllp_authority=hospital.authority,
                mllp_national_authority=NATIONAL_AUTHORITY,
                time_zone=str(ZONE),
            )
            partners = tuple(each.name for each in self.sites if each != hospital)
            site.start(source=source, national_identifier_system=NATIONAL_SYSTEM, discovery_partners=partners)
            site.ehr.page_length = 100
        self.conversions = region.north.node.conversions

    @property
    def mrn(self):
        return f"{SOUTH.mrn_system}|{self.history.person.mrns[SOUTH]}"

    async def send(self, history):
        """Send what is new in a history. The other methods then read that patient's chart."""
        self.history = history
        senders = {"gateway": self._send_to_gateway, "ehr": self._put_into_ehr, "hl7": self._send_hl7_and_ccda}
        for visit in self._unsent(history.visits):
            await senders[self.routes[visit.hospital]](self.sites[visit.hospital], visit)
            await self.region.settle()

    def _unsent(self, items):
        new = [each for each in items if each not in self._sent]
        self._sent += new
        return new

    async def _log_in_laboratory(self, site):
        gateway = await site.gateway()
        await gateway.renew_token(LABORATORY)
        return gateway

    async def _send_to_gateway(self, site, visit):
        person = self.history.person
        named = {"name": [{"given": [person.given], "family": person.family}], "birthDate": person.born.isoformat()}
        # An admission of long ago registers nobody.
        chart = await site.desk("/v1/patient-files", numbers=[f"{site.system}|{person.mrns[NORTH]}"], people=[named])
        assert isinstance(chart, dict), chart
        await self._send_messages(site, adt_messages(person, visit))
        gateway = await self._log_in_laboratory(site)
        updates = list(visit_updates(self.history, visit))
        patient = updates[0].pop(0)
        for resources in self._unsent(updates):
            await gateway.ask(LABORATORY, "POST", "", json=transaction_bundle([patient, *resources]))

    async def _put_into_ehr(self, site, visit):
        for resources in visit_updates(self.history, visit):
            site.ehr.put(*resources)
        await self._send_messages(site, adt_messages(self.history.person, visit))

    async def _send_hl7_and_ccda(self, site, visit):
        person = self.history.person
        await self._send_messages(site, map(without_offsets, visit_messages(person, visit)))
        if not visit.summary:
            return
        gateway = await self._log_in_laboratory(site)
        query = {"identifier": f"{site.system}|{person.mrns[visit.hospital]}"}
        (patient,) = (await gateway.ask(LABORATORY, "GET", "/Patient", params=query))["entry"]
        document = document_reference(patient["resource"]["id"], summary_document(person, visit))
        await gateway.ask(LABORATORY, "POST", "/DocumentReference", 201, json=document)
        await self.conversions.step()

    async def _send_messages(self, site, messages):
        for message in self._unsent(messages):
            ack = await site.node.ehr.admissions.handle_message(message.encode())
            assert b"MSA|AA" in ack, ack
            await self.conversions.step()

    async def search(self, kind, **parameters):
        """The matches of a search, and its OperationOutcomes."""
        query = {"patient.identifier": self.mrn, "_count": 1000} | parameters
        bundle = await self.gateway.ask("ito", "GET", f"/{kind}", params=query)
        return [each["resource"] for each in bundle.get("entry", ())]

    async def summary(self):
        """The resources of ``$summary``, the Composition first."""
        bundle = await self.gateway.ask("ito", "GET", "/Patient/$summary", params={"identifier": self.mrn})
        return [each["resource"] for each in bundle["entry"]]

    async def records_of_the_pages(self):
        """The records that the pages list for a summary, each with its decrypted ``content``."""
        pc = Pc(self.gateway.client._transport, self.region.provider)
        assert await pc.log_in("ito") == "/"
        records = []
        for hospital, site in self.sites.items():
            query = {"patient": encode_did(site.chart(self.history.person.mrns[hospital])), "overview": "summary"}
            listed = (await pc.send("GET", "/v1/records", params=query)).raise_for_status().json()["records"]
            by_id = {each["record"]: each for each in listed}
            response = await pc.send("POST", "/readings", json={"records": list(by_id), "is_search": True})
            readings = response.raise_for_status().json()["read"]
            assert len(readings) == len(listed), response.text
            records += [by_id[each["permit"]["record"]] | {"content": _decrypt(each)} for each in readings]
        return records


def _decrypt(reading):
    key = bytes.fromhex(reading["key"])
    commitment = bytes.fromhex(reading["permit"]["commitment"])
    return b"".join(decrypt_stream(key, [b64decode(reading["content"])], commitment)).decode()


@asynccontextmanager
async def history_route(folder, route):
    async with two_ehrs(folder) as region:
        routed = HistoryRoute(region, route)
        # Gateways must end in the reverse order of their start.
        await region.north.gateway()
        region.provider.now_s = lambda: region.chain.wall_ms() / 1000
        south = region.south.node
        async with gateway_of(south, region.chain, region.provider, folder, client_id=PAGES_CLIENT) as routed.gateway:
            yield routed
