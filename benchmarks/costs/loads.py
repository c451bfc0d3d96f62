"""The loads whose cost ``scripts/measure --cost`` compares. North holds the charts, and physicians of South read them.

A load is a context manager for one turn. It prepares the turn, yields the action that is measured, and checks the
result afterwards. Each read is the first of its physician, so it goes through the ledger.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import cached_property, partial
from itertools import batched, count
from typing import NamedTuple
from urllib.parse import quote

from msgspec.structs import replace

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.protocol.consent import Grant, Provision
from testnet.fhir_client import FhirClient
from testnet.gateway_bench import (
    CHART,
    INDEX_SAVED_S,
    LONGEST_PAGE,
    TRANSACTION_ENTRIES,
    BenchPatient,
    make_synthetic_resource,
)
from testnet.histories.hl7 import merge_message, result_message
from testnet.histories.model import NORTH, Panel
from testnet.pilot.feeds import await_chart
from testnet.pilot.network import await_backlogs
from testnet.pilot_bench.cases import FED_CHARTS
from testnet.pilot_bench.peak import RunCommand
from testnet.pilot_bench.ward import ALLERGIES, RESULTS, Inpatient, Physician, Ward, facts_of
from testnet.population import make_signed_envelope, post_and_wait, register_member_population

_MESSAGES_OF_A_CHART = 25
_SINGLE_READS = 10
_WRITES_DURING_A_READ = 5
_GRANTS = 200
_RESULTS_OF_A_DAY = 1000

Action = Callable[[], float | None]
"""It may return the seconds that its user has waited. Otherwise that is the time until it returns."""


class _Chart(NamedTuple):
    """A patient who lets South read, the number of her resources by type, and the addresses of those posted."""

    patient: Inpatient
    counts: Mapping[str, int]
    addresses: tuple[str, ...] = ()


class Loads:
    """The loads of one network. Each chart is built when the first load needs it."""

    def __init__(self, ward: Ward, run_command: RunCommand) -> None:
        self.ward = ward
        self._run_command = run_command
        self._physicians = count(1000)
        self._days: dict[int, _Chart] = {}

    # --- Reading ---

    @contextmanager
    def searches(self) -> Iterator[Action]:
        yield self._prepare_searches(self._posted_chart)

    @contextmanager
    def converted(self) -> Iterator[Action]:
        yield self._prepare_searches(self._converted_chart)

    @contextmanager
    def everything(self) -> Iterator[Action]:
        patient, counts, _ = self._posted_chart
        search = f"/Patient/$everything?_count={LONGEST_PAGE}&identifier={quote(patient.identifier)}"
        yield partial(self._expect, self._log_in(patient), search, 1 + sum(counts.values()))

    @contextmanager
    def cold(self) -> Iterator[Action]:
        """Restart the custodian. A read of another chart then loads its code."""
        chart, other = self._posted_chart, self._bystander
        time.sleep(INDEX_SAVED_S)
        for action in ("kill", "start"):
            self._run_command("testnet", action, self.ward.north.name, "--dir", str(self.ward.cluster.folder))
        self.ward.await_allergy(other, Physician(next(self._physicians), ""))
        yield self._prepare_searches(chart)

    @contextmanager
    def during_writes(self) -> Iterator[Action]:
        other = self._bystander
        search = self._prepare_searches(self._posted_chart)

        def search_during_writes() -> None:
            with ThreadPoolExecutor(1) as pool:
                searching = pool.submit(search)
                for resource in _invent(other, RESULTS, _WRITES_DURING_A_READ):
                    self.ward.post(f"/{RESULTS}", resource)
                searching.result()

        yield search_during_writes

    @contextmanager
    def allergies(self) -> Iterator[Action]:
        chart = self._posted_chart
        physician = self._log_in(chart.patient)
        yield lambda: self._search(chart, physician)[ALLERGIES]

    @contextmanager
    def single_reads(self) -> Iterator[Action]:
        patient, _, addresses = self._posted_chart

        def read(client: FhirClient) -> None:
            for address in addresses[-_SINGLE_READS:]:
                _require("valueQuantity" in client.ask(f"/{address}"), f"{address} came without its value")

        with closing(self.ward.login(self._log_in(patient))) as client:
            yield partial(read, client)

    @contextmanager
    def one_day(self, hidden: int) -> Iterator[Action]:
        """Read a day's results just after the chart has got another record, as in intensive care."""
        if hidden not in self._days:
            self._days[hidden] = self._build_day(hidden)
        chart = self._days[hidden]
        self._post(_invent(chart.patient, "Condition", 1))
        yield self._prepare_searches(chart)

    def _prepare_searches(self, chart: _Chart) -> Action:
        physician = self._log_in(chart.patient)
        return lambda: max(self._search(chart, physician).values())

    def _log_in(self, patient: Inpatient) -> Physician:
        """Return a new physician, whose first listing of the day is logged already."""
        physician = Physician(next(self._physicians), "")
        self._expect(physician, f"/Flag?patient.identifier={quote(patient.identifier)}", 0)
        return physician

    def _search(self, chart: _Chart, physician: Physician) -> dict[str, float]:
        """Search for all types at once, and return the seconds until each has come."""
        began = time.monotonic()
        query = f"_count={LONGEST_PAGE}&patient.identifier={quote(chart.patient.identifier)}"

        def search(kind: str) -> tuple[str, float]:
            self._expect(physician, f"/{kind}?{query}", chart.counts[kind])
            return kind, time.monotonic() - began

        with ThreadPoolExecutor(len(chart.counts)) as pool:
            return dict(pool.map(search, chart.counts))

    def _expect(self, physician: Physician, search: str, matches: int) -> None:
        with closing(self.ward.login(physician)) as client:
            found = client.count(search)
        _require(found == matches, f"{search} has found {found} of {matches} resources")

    # --- Writing ---

    @contextmanager
    def backlog(self) -> Iterator[Action]:
        reports = [(patient, self.ward.new_panel()) for patient in self._fed_patients]
        yield partial(self.ward.send_all, _result_messages(reports))
        for patient, panel in reports:
            if patient.identifier:
                self._require_results(patient, [panel])

    @contextmanager
    def lone_message(self) -> Iterator[Action]:
        patient, panel = self._bystander, self.ward.new_panel()
        yield partial(self.ward.send_all, _result_messages([(patient, panel)]))
        self._require_results(patient, [panel])

    @contextmanager
    def merges(self, duplicates: int) -> Iterator[Action]:
        """Merge charts of one result each. They differ only in the year of birth, so no desk must decide."""
        ward = self.ward
        survivor, *others = patients = [ward.new_patient() for _ in range(1 + duplicates)]
        day = survivor.person.born.replace(day=1)
        for year, each in enumerate(patients, 1930):
            each.person = replace(survivor.person, mrns=each.person.mrns, born=day.replace(year=year), national_id="")
        ward.admit_at_north(patients)
        panels = [replace(panel, results=panel.results[:1]) for panel in (ward.new_panel() for _ in patients)]
        ward.send_all(_result_messages(zip(patients, panels, strict=True)))
        messages = [merge_message(survivor.person, each.person, each.stay, ward.next_time()) for each in others]
        yield partial(self.ward.send_all, messages)
        with closing(ward.gateway(NORTH)) as gateway:
            links = await_chart(gateway, f"{NORTH.mrn_system}|{survivor.mrn}").get("link", ())
        _require(len(links) == duplicates, f"{len(links)} of {duplicates} charts are merged")

    @contextmanager
    def bundle(self, results: int) -> Iterator[Action]:
        resources = _invent(self._new_empty_chart(), RESULTS, results)

        def post() -> None:
            self._post(resources, results)

        yield post

    @contextmanager
    def grants(self) -> Iterator[Action]:
        node, chain_id = self.ward.operator(), self.ward.cluster.genesis().chain_id
        service_key = bytes.fromhex(node.get("/v1/status", Json)["service_key"])
        patients, _ = register_member_population(chain_id, node, service_key, self.ward.north.name, _GRANTS)
        permit = Provision(effect="permit", members=(self.ward.south.name,), actions=("read",), purposes=("TREAT",))
        envelopes = [make_signed_envelope(chain_id, each, "consent.grant", Grant(permit, None)) for each in patients]

        def post() -> None:
            post_and_wait(node, envelopes)

        yield post

    def _post(self, resources: list[Json], at_once: int = TRANSACTION_ENTRIES) -> tuple[str, ...]:
        """Post resources in FHIR transactions, and return their addresses."""
        addresses = []
        for some in batched(resources, at_once, strict=False):
            entries = [{"resource": each, "request": {"method": "POST", "url": each["resourceType"]}} for each in some]
            made = self.ward.post("", {"resourceType": "Bundle", "type": "transaction", "entry": entries})
            addresses += [each["response"]["location"].partition("/_history")[0] for each in made["entry"]]
        return tuple(addresses)

    def _require_results(self, patient: Inpatient, panels: list[Panel]) -> None:
        self.ward.await_allergy(patient, physician := Physician(0, ""))
        found = {each.fact for each in self.ward.final_search(patient, physician, RESULTS).delivered}
        _require(found >= {*facts_of(*panels)}, f"results of {patient.mrn} are missing")

    # --- Charts ---

    def _new_empty_chart(self) -> Inpatient:
        self.ward.register(patient := self.ward.new_patient())
        self.ward.let_south_read(patient)
        return patient

    @cached_property
    def _posted_chart(self) -> _Chart:
        patient = self._new_empty_chart()
        addresses = self._post([each for kind, number in CHART.items() for each in _invent(patient, kind, number)])
        return _Chart(patient, CHART, addresses)

    @cached_property
    def _converted_chart(self) -> _Chart:
        patient = self._new_empty_chart()
        panels = [self.ward.new_panel() for _ in range(_MESSAGES_OF_A_CHART)]
        self.ward.send_all(_result_messages((patient, panel) for panel in panels))
        await_backlogs(self.ward.cluster)
        return _Chart(patient, {RESULTS: len(facts_of(*panels)), "DiagnosticReport": len(panels)})

    @cached_property
    def _bystander(self) -> Inpatient:
        """A patient whose chart no load measures."""
        self.ward.admit_with_consent(patient := self.ward.new_patient())
        return patient

    @cached_property
    def _fed_patients(self) -> list[Inpatient]:
        return self.ward.fill_beds(FED_CHARTS)

    def _build_day(self, hidden: int) -> _Chart:
        """Post sodium results of one day in equal pairs, and let the patient hide some pairs."""
        patient = self._new_empty_chart()
        results = _invent(patient, RESULTS, _RESULTS_OF_A_DAY)
        for position, result in enumerate(results):
            minute = position // 2
            result["code"] = {"coding": [{"system": "http://loinc.org", "code": "2951-2"}]}
            result["effectiveDateTime"] = f"2026-01-01T{minute // 60:02}:{minute % 60:02}:00Z"
            result["valueQuantity"] = {"value": 130 + minute % 15, "unit": "mmol/L"}
        addresses = self._post(results)
        if hidden:
            with self.ward.client(patient, self.ward.north) as client:
                client.consents.exclude(records=[each.rpartition("/")[2] for each in addresses[:hidden]])
        return _Chart(patient, {RESULTS: len(results) - hidden})


def _invent(patient: Inpatient, kind: str, number: int) -> list[Json]:
    return [make_synthetic_resource(kind, BenchPatient(patient.did, patient.id), serial) for serial in range(number)]


def _result_messages(reports: Iterable[tuple[Inpatient, Panel]]) -> list[str]:
    return [result_message(patient.person, patient.stay, panel) for patient, panel in reports]


def _require(is_right: bool, fault: str) -> None:
    if not is_right:
        raise CareTraceError("bench.failed", fault)
