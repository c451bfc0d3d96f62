"""North's inpatients and their results, and the physicians who read them at South.

A result's value is ten times its serial plus its version, so a search's matches show what was sent.
"""

import time
from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from itertools import batched, count
from typing import NamedTuple
from urllib.parse import urlencode

from msgspec.structs import replace

from caretrace.api import Client
from caretrace.client.http import Json, NodeClient
from node.formats.fhir.elements import URI_SYSTEM
from testnet.cluster import READY_TIMEOUT_S, Cluster, ClusterError, ClusterNode, catch_up, physician_token
from testnet.fhir_client import FhirClient, FhirRequestError, service_client
from testnet.histories import codes
from testnet.histories.fhir import ResourceWriter, patient_resource, transaction_bundle
from testnet.histories.generator import generate_person
from testnet.histories.hl7 import adt_message
from testnet.histories.model import (
    NORTH,
    SOUTH,
    Allergy,
    History,
    Hospital,
    Measurement,
    Medicine,
    Panel,
    Person,
    ReportStatus,
    Visit,
)
from testnet.machine import cpu_seconds_by_process
from testnet.pilot.feeds import MllpSender, await_chart, send_history
from testnet.pilot.network import await_backlogs
from testnet.pilot_bench.history_check import ChartHistory, Delivery, Fact, Search, Trail, Write, is_temporary_failure

ALLERGIES = "AllergyIntolerance"
RESULTS = "Observation"
CHART_TYPES = (ALLERGIES, "MedicationRequest", "Condition", RESULTS)
_FIRST_FACTS = (
    Fact(ALLERGIES, codes.PENICILLIN.code),
    Fact("MedicationRequest", codes.AMLODIPINE.code),
    Fact("Condition", codes.PNEUMONIA.code),
)
_VERSIONS = 10
_FIRST_SEED = 100
_PAGE_LENGTH = 200
_TOKEN_USED_S = 200
_TIMEOUT_S = 120.0
_RETRY_S = 1.0
_FINAL_RETRIES = 30
_BEDS_PER_CHECK = 50
_ADMITTED_AT_ONCE = 50
_LULL_S = 0.15
_LULL_CORES = 0.1


@dataclass(kw_only=True)
class Inpatient:
    """A patient of North. ``identifier`` is that by which South searches, and ``id`` that of North's Patient."""

    person: Person
    stay: Visit
    history: ChartHistory = field(default_factory=ChartHistory)
    did: str = ""
    id: str = ""
    identifier: str = ""
    consent: str = ""

    @property
    def mrn(self) -> str:
        """The MRN at North."""
        return self.person.mrns[NORTH]


class Physician(NamedTuple):
    """A physician of South, and the DID by which trails name them."""

    serial: int
    did: str


def with_retries[T](request: Callable[[], T]) -> T:
    """Repeat a request after temporary failures.

    Raises:
        FhirRequestError: it is refused, or fails for too long.
    """
    deadline = time.monotonic() + READY_TIMEOUT_S
    while True:
        try:
            return request()
        except FhirRequestError as error:
            if not is_temporary_failure(error.http_status) or time.monotonic() > deadline:
                raise
        time.sleep(_RETRY_S)


def facts_of(*panels: Panel) -> list[Fact]:
    """Return the results of panels, as the history check knows them."""
    return [_result_fact(each.value) for panel in panels for each in panel.results]


def _result_fact(value: float) -> Fact:
    serial, version = divmod(int(value), _VERSIONS)
    return Fact(RESULTS, str(serial), version)


def _delivery(resource: Json) -> Delivery:
    if resource["resourceType"] == RESULTS:
        fact = _result_fact(resource["valueQuantity"]["value"])
    else:
        concept = resource.get("code") or resource["medicationCodeableConcept"]
        fact = Fact(resource["resourceType"], concept["coding"][0]["code"])
    return Delivery(fact, resource["id"], int(resource["meta"]["versionId"]))


class Ward:
    """Invents patients and results, and sends and reads them. Several threads may use it at once."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.north = cluster.place(NORTH.name)
        self.south = cluster.place(SOUTH.name)
        self.opened = datetime.now(UTC).replace(microsecond=0) - timedelta(days=5)
        self._began = time.monotonic()
        self._seeds = count(_FIRST_SEED)
        self._serials = count(1)
        self._physicians = count()
        self._tokens: dict[tuple[int | str, int], str] = {}
        """By physician or hospital, and by the period in which they are used."""

    def cpu_seconds(self) -> float:
        """Return the processor time that all nodes and gateways have used."""
        return sum(cpu_seconds_by_process(self.cluster).values())

    def await_lull(self) -> None:
        """Watch a busy network from outside: asking a node for its backlog would slow it by an eighth."""
        while True:
            before_s = self.cpu_seconds()
            time.sleep(_LULL_S)
            if self.cpu_seconds() - before_s < _LULL_S * _LULL_CORES:
                return

    # --- Invented data ---

    def next_time(self) -> datetime:
        """Return a time during the stays that is later than all before."""
        return self.opened + timedelta(seconds=next(self._serials))

    def new_patient(self) -> Inpatient:
        """Return a patient whom no node knows yet."""
        seed = next(self._seeds)
        stay = Visit(
            hospital=NORTH,
            number=f"V{seed}",
            is_inpatient=True,
            reason=codes.PNEUMONIA,
            start=self.opened,
            known_allergies=(Allergy(codes.PENICILLIN, codes.HIVES, self.opened.date()),),
        )
        return Inpatient(person=generate_person(seed), stay=stay)

    def new_panel(self, status: ReportStatus = "final") -> Panel:
        """Return ten results that are like no others."""
        return Panel(
            order=f"L{next(self._serials)}",
            service=codes.METABOLIC_PANEL,
            collected=self.next_time(),
            issued=self.next_time(),
            status=status,
            results=tuple(Measurement(each, _VERSIONS * next(self._serials)) for each in codes.CHEMISTRY),
        )

    def final_version(self, panel: Panel) -> Panel:
        """Return the final report of a preliminary one, with other values."""
        results = tuple(each._replace(value=each.value + 1) for each in panel.results)
        return replace(panel, status="final", issued=self.next_time(), results=results)

    def adt(self, patient: Inpatient, event: str) -> str:
        """Return an ADT message about a patient's stay."""
        sent = self.next_time()
        stay = replace(patient.stay, end=sent) if event == "A03" else patient.stay
        return adt_message(patient.person, stay, event, sent)

    # --- Patients ---

    def admit_at_both(self, patient: Inpatient) -> None:
        """Admit a patient without a key. South reads because it treats them too."""
        self._admit(patient)
        send_history(self.cluster, History(patient.person, (replace(patient.stay, hospital=SOUTH),)))
        patient.identifier = f"{SOUTH.mrn_system}|{patient.person.mrns[SOUTH]}"

    def fill_beds(self, beds: int) -> list[Inpatient]:
        """Admit new patients at North. South treats every fiftieth too, so that her results can be checked."""
        patients = [self.new_patient() for _ in range(beds)]
        for patient in patients[::_BEDS_PER_CHECK]:
            self.admit_at_both(patient)
        self.admit_at_north(each for each in patients if not each.identifier)
        return patients

    def admit_at_north(self, patients: Iterable[Inpatient]) -> None:
        """Send only their admissions. They go in groups, so that a slow machine finishes each in time."""
        for group in batched(patients, _ADMITTED_AT_ONCE, strict=False):
            self.send_all(self.adt(each, "A01") for each in group)
            await_backlogs(self.cluster)

    def register(self, patient: Inpatient) -> None:
        """Give a patient a key, and an empty chart at North."""
        with self.client(patient, self.north) as client:
            patient.did = client.wallet.create_key("patient", passphrase=None)
            client.people.register()
        patient.id = self.link_mrn(patient, NORTH)
        patient.identifier = f"{URI_SYSTEM}|{patient.did}"

    def admit_with_key(self, patient: Inpatient) -> None:
        """Register and admit a patient whom South may not read yet."""
        self.register(patient)
        self._admit(patient)

    def admit_with_consent(self, patient: Inpatient) -> None:
        """Register and admit a patient who lets South read."""
        self.admit_with_key(patient)
        self.let_south_read(patient)

    def let_south_read(self, patient: Inpatient) -> None:
        """Give the consent of a patient with a key."""
        with self.client(patient, self.north) as client:
            patient.consent = client.consents.grant(to=SOUTH.name, purposes="TREAT").id

    def link_mrn(self, patient: Inpatient, hospital: Hospital) -> str:
        """Tell a hospital the DID of its MRN, and return the id of its Patient."""
        resource = patient_resource(patient.person, hospital)
        if hospital == SOUTH:
            with closing(FhirClient(self.cluster.ehr_url, "none")) as ehr:
                ehr.ask("", transaction_bundle([resource]))
        resource["identifier"].append({"system": URI_SYSTEM, "value": patient.did})
        catch_up(self.cluster, self.cluster.place(hospital.name))
        return str(self.post("/Patient", resource, hospital)["id"])

    def _admit(self, patient: Inpatient) -> None:
        send_history(self.cluster, History(patient.person, (patient.stay,)))
        with closing(self.gateway(NORTH)) as gateway:
            chart = await_chart(gateway, f"{NORTH.mrn_system}|{patient.mrn}")
        patient.id = chart["id"]
        patient.did = next(each["value"] for each in chart["identifier"] if each["system"] == URI_SYSTEM)
        medicine = Medicine(codes.AMLODIPINE, 24, self.opened.date())
        self._put(patient, [ResourceWriter(patient.person, patient.stay).prescription(medicine, "active")])
        patient.history.writes.append(Write(list(_FIRST_FACTS), time.monotonic()))

    def client(self, patient: Inpatient, node: ClusterNode) -> Client:
        """Return the client of a patient with a key."""
        return Client(node.home, self.cluster.folder / f"wallet-{patient.mrn}", signer="patient", timeout_s=_TIMEOUT_S)

    # --- The hospitals' systems ---

    def send_all(self, messages: Iterable[str]) -> None:
        """Send HL7 v2 messages to North, each when the one before is acknowledged."""
        with closing(MllpSender(self.north.mllp)) as sender:
            for message in messages:
                sender.send(message)

    def gateway(self, hospital: Hospital) -> FhirClient:
        """Return a new connection of a hospital's service client."""
        node = self.cluster.place(hospital.name)
        key = (hospital.name, self._token_period())
        if not self._tokens.get(key):
            self._tokens[key] = service_client(self.cluster, node).token
        return FhirClient(f"http://{node.gateway}/services/fhir", self._tokens[key])

    def _token_period(self) -> int:
        return int((time.monotonic() - self._began) // _TOKEN_USED_S)

    def post(self, path: str, resource: Json, hospital: Hospital = NORTH) -> Json:
        """Post a resource, with retries.

        Raises:
            FhirRequestError: it is refused, or is not accepted in time.
        """

        def attempt() -> Json:
            try:
                with closing(self.gateway(hospital)) as gateway:
                    return _without_failed_entries(gateway.ask(path, resource))
            except FhirRequestError as error:
                if error.http_status != HTTPStatus.UNAUTHORIZED:
                    raise
                # A restart of the node has ended the token.
                self._tokens[hospital.name, self._token_period()] = ""
                raise FhirRequestError(error.message, None) from None

        return with_retries(attempt)

    def put_results(self, patient: Inpatient, panels: list[Panel]) -> None:
        """Send results in one FHIR transaction."""
        writer = ResourceWriter(patient.person, patient.stay)
        self._put(patient, [each for panel in panels for each in writer.measurements(panel)])

    def _put(self, patient: Inpatient, resources: list[Json]) -> None:
        subject = {"subject": {"reference": f"Patient/{patient.id}"}}
        self.post("", transaction_bundle(each | subject for each in resources))

    # --- Reading ---

    def new_physician(self, patient: Inpatient) -> Physician:
        """Log a new physician in, whose first read of this chart shows their DID. Nobody else may read it meanwhile."""
        serial = next(self._physicians)
        before = self.trail(patient).reads
        self.await_allergy(patient, Physician(serial, ""))
        (did,) = {reader for reader, _ in self.trail(patient).reads - before}
        return Physician(serial, did)

    def await_allergy(self, patient: Inpatient, physician: Physician) -> None:
        """Wait until South has found a patient's chart at North.

        Raises:
            ClusterError: it does not do so in time.
        """
        deadline = time.monotonic() + READY_TIMEOUT_S
        while not (found := self.search(patient, physician, ALLERGIES)).delivered:
            if time.monotonic() > deadline:
                raise ClusterError(f"south does not find the allergy of {patient.mrn}: {found.status} {found.gaps}")
            time.sleep(_RETRY_S)

    def login(self, physician: Physician) -> FhirClient:
        """Return a new connection of a physician."""
        key = (physician.serial, self._token_period())
        if key not in self._tokens:
            self._tokens.setdefault(key, physician_token(self.cluster, self.south, physician.serial))
        return FhirClient(f"http://{self.south.gateway}/fhir", self._tokens[key])

    def search(self, patient: Inpatient, physician: Physician, kind: str) -> Search:
        """Search at South for all of a patient's resources of one type."""
        search = Search(kind=kind, reader=physician.did, began=time.monotonic())
        query = urlencode({"patient.identifier": patient.identifier, "_count": _PAGE_LENGTH})
        try:
            with closing(self.login(physician)) as client:
                for page in client.pages(f"/{kind}?{query}"):
                    resources = [entry["resource"] for entry in page.get("entry", ())]
                    search.delivered += [_delivery(each) for each in resources if each["resourceType"] == kind]
                    issues = [issue for each in resources for issue in each.get("issue", ())]
                    search.gaps += [_code_of(each) for each in issues if each["severity"] != "information"]
        except FhirRequestError as error:
            search.status = error.http_status
        search.ended = time.monotonic()
        return search

    def final_search(self, patient: Inpatient, physician: Physician, kind: str) -> Search:
        """Search after all work is done. A busy machine may cause a gap for a moment, so this tries again."""
        search = self.search(patient, physician, kind)
        for _ in range(_FINAL_RETRIES):
            if search.gaps or is_temporary_failure(search.status):
                time.sleep(_RETRY_S)
                search = self.search(patient, physician, kind)
        return replace(search, is_final=True)

    def trail(self, patient: Inpatient) -> Trail:
        """Return the trail of a patient's chart at North."""
        listed = self.operator().entries(f"/v1/audit/patients/{patient.did}", "entries", "after")
        entries = [each for each in listed if each["outcome"] == "ok"]
        return Trail(
            reads={(each["actor"], each["record"]) for each in entries if each["action"] == "read"},
            next_versions={each["amends"]: each["record"] for each in entries if each.get("amends")},
        )

    def operator(self) -> NodeClient:
        """Return the operator's connection to North."""
        return NodeClient(self.north.name, self.north.socket, _TIMEOUT_S)


def _code_of(issue: Json) -> str:
    return str(issue["details"]["coding"][0]["code"])


def _without_failed_entries(response: Json) -> Json:
    """Raise the first failure in the response to a batch."""
    for entry in response.get("entry", ()):
        status = int(entry["response"]["status"].split()[0])
        if status >= 300:
            raise FhirRequestError(f"an entry of a batch has failed: {entry['response']}", status)
    return response
