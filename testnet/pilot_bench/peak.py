"""The estimated peak hour of a hospital with 800 beds: North's feeds, and South's reads, all at once.

The whole schedule is drawn first, so slow responses do not reduce the load. A lane runs its operations in order.
"""

import math
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from itertools import count
from random import Random
from typing import Any, NamedTuple

import msgspec

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from testnet.cluster import (
    READY_TIMEOUT_S,
    SERVICE_CLIENT,
    catch_up,
    kill_node,
    start_node,
    wait_for_nodes,
    why_not_started,
)
from testnet.fhir_client import FhirRequestError, service_client
from testnet.histories.ccda import results_document
from testnet.histories.hl7 import result_message
from testnet.histories.model import NORTH, SOUTH, Panel
from testnet.machine import cpu_seconds, memory_mib
from testnet.pilot.feeds import MllpSender, document_reference
from testnet.pilot.network import await_backlogs
from testnet.pilot_bench.history_check import (
    Check,
    Denial,
    Search,
    Write,
    check_chart,
    count_by_rule,
    is_temporary_failure,
)
from testnet.pilot_bench.ward import ALLERGIES, CHART_TYPES, RESULTS, Inpatient, Physician, Ward, facts_of, with_retries
from testnet.relay import distant_hospitals

_CHARTS_MAX = 12
_PHYSICIANS = 4
_PANELS_PER_TRANSACTION = 5
_PANELS_PER_DOCUMENT = 6
_EVENTS_PER_BATCH = 40
_PROBED = (ALLERGIES, RESULTS)
_DOWN_S = 2.0
_DENIED_S = 2.0
_AT_ONCE = 4
_BREAK_THE_GLASS = {
    "resourceType": "Parameters",
    "parameter": [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "found unconscious"}],
}

RunCommand = Callable[..., Json]
"""Runs ``caretrace`` with these arguments, and returns its JSON."""


class _Operation(NamedTuple):
    """``run`` returns False if its time says nothing, because the patient has denied the read."""

    due_s: float
    name: str
    run: Callable[[], bool]


class PeakLoad:
    """One run. ``victim`` is the node that is killed halfway."""

    def __init__(self, ward: Ward, seconds: float, victim: str | None, run_command: RunCommand) -> None:
        self._ward = ward
        self._seconds = seconds
        self._victim = ward.cluster.place(victim) if victim else None
        self._run_command = run_command
        self._chance = Random(1)  # noqa: S311 - each run has the same schedule
        charts = min(_CHARTS_MAX, math.ceil(seconds / 4))  # A short run must still read what it writes.
        # South reads the *shared* charts: of the *treated*, whom both hospitals have admitted, and of the *consenting*,
        # who also revoke and exclude. The *archived* get the backfills during the run. The *unconscious* are read by
        # breaking the glass. The *admitted* arrive during the run, and are *staying* until their discharge.
        self._treated = [ward.new_patient() for _ in range(charts)]
        self._consenting = [ward.new_patient() for _ in range(math.ceil(charts / 3))]
        self._archived = [ward.new_patient() for _ in self._consenting]
        self._shared = self._treated + self._consenting
        self._unconscious: list[Inpatient] = []
        self._admitted: list[Inpatient] = []
        self._staying: list[Inpatient] = []
        self._preliminary: list[tuple[Inpatient, Panel]] = []
        self._last_written = self._shared[0]
        self._physicians: list[Physician] = []
        self._feeds = {name: MllpSender(ward.north.mllp) for name in ("adt", "oru")}
        # Each lane is a thread. An operation without a named lane gets one of its own.
        self._lanes = defaultdict[str | int, list[_Operation]](list)
        self._own_lanes = count()
        self._stop = threading.Event()
        self._restarting = threading.Lock()
        self._times_s = defaultdict[str, list[float]](list)
        self._checks: list[Check] = []
        self._log_batches = 0
        self._cpu_before_kill_s = 0.0

    def run(self) -> dict[str, Any]:
        """Run the load, check its history, and return its metrics."""
        ward = self._ward
        self._admit_patients()
        self._draw_schedule()
        await_backlogs(ward.cluster)
        with distant_hospitals(ward.cluster), closing(self._feeds["adt"]), closing(self._feeds["oru"]):
            cpu_before_s = cpu_seconds(ward.north)
            began = time.monotonic()
            self._run_lanes(began)
            await_backlogs(ward.cluster)
            took_s = time.monotonic() - began
            cpu_s = self._cpu_before_kill_s + cpu_seconds(ward.north) - cpu_before_s
        searches = [search for patient in self._shared + self._unconscious for search in patient.history.searches]
        metrics = {
            "seconds": self._seconds,
            "drained_after_s": round(max(0, took_s - self._seconds), 1),
            "custodian_cores": round(cpu_s / self._seconds, 3),
            "custodian_mib": memory_mib(ward.north.pid, "VmHWM"),
            "chart_p50_s": quantile(self._times_s["chart"], 0.5),
            "chart_p95_s": quantile(self._times_s["chart"], 0.95),
            "chart_times_s": [round(seconds, 3) for seconds in self._times_s["chart"]],
            "emergency_longest_s": quantile(self._times_s["emergency"], 1),
            "ack_p95_s": quantile(self._times_s["adt"] + self._times_s["oru"], 0.95),
            "timed": {name: len(times) for name, times in self._times_s.items()},
            "searches": len(searches),
            "searches_with_gaps": sum(bool(each.gaps) for each in searches),
            "searches_unavailable": sum(is_temporary_failure(each.status) for each in searches),
        }
        rules = count_by_rule([*self._checks, *self._check_charts(), *self._check_the_rest()])
        return metrics | {
            "violations": sum(each.violated for each in rules.values()),
            "rules": msgspec.to_builtins(rules),
        }

    def _admit_patients(self) -> None:
        ward = self._ward
        with ThreadPoolExecutor(_AT_ONCE) as pool:
            list(pool.map(ward.admit_at_both, self._treated + self._archived))
            list(pool.map(ward.admit_with_consent, self._consenting))
            list(pool.map(self._backfill, self._shared))
            self._physicians = [ward.new_physician(self._archived[0]) for _ in range(_PHYSICIANS)]
            list(pool.map(partial(ward.await_allergy, physician=self._physicians[0]), self._treated))

    # --- The schedule ---

    def _draw_schedule(self) -> None:
        per_second = {
            self._plan_adt: 1.5,
            self._plan_oru: 1.0,
            self._plan_document: 0.05,
            self._plan_backfill: 0.4,
            self._plan_access_log: 1.0,
            self._plan_chart: 0.3,
            self._plan_denial: 0.1,
            self._plan_emergency: 0.05,
        }
        arrivals = [
            (self._chance.uniform(0, self._seconds), plan)
            for plan, rate in per_second.items()
            for _ in range(max(1, round(rate * self._seconds)))
        ]
        for due_s, plan in sorted(arrivals, key=lambda arrival: arrival[0]):
            plan(due_s)
        key = self._run_command("backup", "key", self._path("backup.key"), "--no-passphrase")
        self._add(self._seconds / 4, "backup", partial(self._back_up, key["recipient"]))
        if self._victim:
            self._add(self._seconds / 2, "kill", self._kill_and_restart)

    def _add(self, due_s: float, name: str, run: Callable[[], bool], lane: str | None = None) -> None:
        self._lanes[lane or next(self._own_lanes)].append(_Operation(due_s, name, run))

    def _add_message(self, due_s: float, feed: str, patient: Inpatient, message: str, *panels: Panel) -> None:
        send = partial(self._feeds[feed].send, message)
        self._add(due_s, feed, partial(_write, patient, list(panels), send), lane=feed)

    def _plan_adt(self, due_s: float) -> None:
        # Admission, discharge, transfer and update, with their shares in percent.
        (event,) = self._chance.choices(("A01", "A03", "A02", "A08"), (15, 10 if self._staying else 0, 10, 65))
        if event == "A01":
            patient = self._ward.new_patient()
            self._admitted.append(patient)
            self._staying.append(patient)
        elif event == "A03":
            patient = self._staying.pop(0)
        else:
            patient = self._chance.choice(self._shared)
        self._add_message(due_s, "adt", patient, self._ward.adt(patient, event))

    def _plan_oru(self, due_s: float) -> None:
        patient = self._chance.choice(self._shared)
        draw = self._chance.random()
        if draw < 0.15 and self._preliminary:
            patient, earlier = self._preliminary.pop(0)
            panel = self._ward.final_version(earlier)
        elif draw < 0.35:
            panel = self._ward.new_panel("preliminary")
            self._preliminary.append((patient, panel))
        else:
            panel = self._ward.new_panel()
        self._last_written = patient
        self._add_message(due_s, "oru", patient, result_message(patient.person, patient.stay, panel), panel)

    def _plan_document(self, due_s: float) -> None:
        patient = self._chance.choice(self._shared)
        panels = [self._ward.new_panel() for _ in range(_PANELS_PER_DOCUMENT)]
        resource = document_reference(patient.id, results_document(patient.person, patient.stay, panels))
        send = partial(self._ward.post, "/DocumentReference", resource)
        self._add(due_s, "document", partial(_write, patient, panels, send), lane="document")

    def _plan_backfill(self, due_s: float) -> None:
        self._add(due_s, "backfill", partial(self._backfill, self._chance.choice(self._archived)), lane="backfill")

    def _plan_access_log(self, due_s: float) -> None:
        patients = [self._archived[0], *self._chance.choices(self._shared, k=_EVENTS_PER_BATCH - 1)]
        request = {"method": "POST", "url": "AuditEvent"}
        entries = [{"resource": self._access_event(each), "request": request} for each in patients]
        self._add(due_s, "access_log", partial(self._log_accesses, entries), lane="access_log")

    def _access_event(self, patient: Inpatient) -> Json:
        mrn = {"system": NORTH.mrn_system, "value": patient.mrn}
        return {
            "resourceType": "AuditEvent",
            "action": "R",
            "recorded": self._ward.next_time().isoformat(),
            "agent": [{"requestor": True, "who": {"identifier": {"value": f"nurse{self._chance.randrange(300)}"}}}],
            "entity": [{"role": {"code": "1"}, "what": {"identifier": mrn}}],
        }

    def _plan_chart(self, due_s: float) -> None:
        patient = self._chance.choice((self._last_written, self._chance.choice(self._shared)))
        self._add(due_s, "chart", partial(self._read, patient, self._chance.choice(self._physicians), CHART_TYPES))

    def _plan_denial(self, due_s: float) -> None:
        patient = self._chance.choice(self._consenting)
        physician = self._chance.choice(self._physicians)
        deny = partial(self._deny, patient, physician, is_revocation=self._chance.random() < 0.5)
        self._add(max(0, due_s - 2 * self._chance.random()), "probe", partial(self._read, patient, physician, _PROBED))
        self._add(due_s, "denial", deny, lane=patient.mrn)

    def _plan_emergency(self, due_s: float) -> None:
        """Each emergency has its own physician, because a physician may have only a few unreviewed ones."""
        ward = self._ward
        patient = ward.new_patient()
        ward.admit_with_key(patient)
        self._unconscious.append(patient)
        physician = ward.new_physician(self._archived[0])
        self._add(due_s, "emergency", partial(self._break_glass, patient, ward.link_mrn(patient, SOUTH), physician))

    # --- The operations ---

    def _run_lanes(self, began: float) -> None:
        with ThreadPoolExecutor(len(self._lanes)) as pool:
            try:
                list(pool.map(partial(self._run_lane, began), self._lanes.values()))
            finally:
                self._stop.set()  # After an error or Ctrl-C, no lane begins another operation.

    def _run_lane(self, began: float, lane: list[_Operation]) -> None:
        for due_s, name, run in lane:
            if self._stop.wait(max(0, began + due_s - time.monotonic())):
                return
            try:
                if run():
                    self._times_s[name].append(time.monotonic() - began - due_s)
            except CareTraceError as error:
                self._checks.append(Check("each operation succeeds", False, f"{name}: {error.message}"))
                return
            self._checks.append(Check("each operation succeeds", True, name))

    def _backfill(self, patient: Inpatient) -> bool:
        panels = [self._ward.new_panel() for _ in range(_PANELS_PER_TRANSACTION)]
        return _write(patient, panels, partial(self._ward.put_results, patient, panels))

    def _log_accesses(self, entries: list[Json]) -> bool:
        self._ward.post("", {"resourceType": "Bundle", "type": "batch", "entry": entries})
        self._log_batches += 1
        return True

    def _read(self, patient: Inpatient, physician: Physician, kinds: tuple[str, ...]) -> bool:
        with ThreadPoolExecutor(len(kinds)) as pool:
            searches = list(pool.map(partial(self._search, patient, physician), kinds))
        return all(each.delivered for each in searches)

    def _search(self, patient: Inpatient, physician: Physician, kind: str) -> Search:
        """Search until there is a response. The history gets each attempt."""

        def attempt() -> Search:
            search = self._ward.search(patient, physician, kind)
            patient.history.searches.append(search)
            if is_temporary_failure(search.status):
                raise FhirRequestError(f"a search for {kind} of {patient.mrn} got {search.status}", search.status)
            return search

        return with_retries(attempt)

    def _break_glass(self, patient: Inpatient, id_at_south: str, physician: Physician) -> bool:
        with closing(self._ward.login(physician)) as client:
            with_retries(partial(client.ask, f"/Patient/{id_at_south}/$break-the-glass", _BREAK_THE_GLASS))
        return self._read(patient, physician, (ALLERGIES,))

    def _deny(self, patient: Inpatient, physician: Physician, *, is_revocation: bool) -> bool:
        """The physician has the chart open, and reloads it as soon as the patient has the receipt."""
        cluster = self._ward.cluster
        denial = Denial(CHART_TYPES if is_revocation else (RESULTS,), time.monotonic())
        patient.history.denials.append(denial)
        # At a third hospital, so that neither the reader's node nor the custodian is the first to know.
        node = next(each for each in reversed(cluster.places) if each != self._victim)
        with self._ward.client(patient, node) as client:
            exclusion = None
            if is_revocation:
                client.consents.revoke(patient.consent)
            else:
                exclusion = client.consents.exclude(to=SOUTH.name, categories="laboratory", emergency=True)
            denial.confirmed = time.monotonic()
            self._read(patient, physician, _PROBED)
            self._stop.wait(_DENIED_S)
            self._read(patient, physician, _PROBED)
            denial.undo_began = time.monotonic()
            if exclusion is None:
                patient.consent = client.consents.grant(to=SOUTH.name, purposes="TREAT").id
            else:
                client.consents.end_exclusion(exclusion)
        # A denial must hold at once. A permission may take until these two nodes have its block.
        with self._restarting:
            catch_up(cluster, self._ward.north)
            catch_up(cluster, self._ward.south)
        denial.undone = time.monotonic()
        return True

    def _back_up(self, recipient: str) -> bool:
        self._run_command("backup", "create", self._path("backups"), "--to", recipient, "--home", self._path("north"))
        return True

    def _kill_and_restart(self) -> bool:
        assert self._victim is not None
        with self._restarting:
            if self._victim == self._ward.north:
                self._cpu_before_kill_s = cpu_seconds(self._victim)
            kill_node(self._victim)
            time.sleep(_DOWN_S)
            start_node(self._victim)
            wait_for_nodes((self._victim,), why_not_started, READY_TIMEOUT_S)
        return True

    def _path(self, name: str) -> str:
        return str(self._ward.cluster.folder / name)

    # --- Afterwards ---

    def _check_charts(self) -> Iterator[Check]:
        for patient in self._shared + self._archived:
            patient.history.searches += [
                self._ward.final_search(patient, self._physicians[0], kind) for kind in _PROBED
            ]
        for patient in self._shared + self._archived + self._unconscious:
            patient.history.trail = self._ward.trail(patient)
            yield from check_chart(patient.mrn, patient.history)

    def _check_the_rest(self) -> Iterator[Check]:
        ward = self._ward
        with closing(service_client(ward.cluster, ward.north)) as gateway:
            for patient in self._admitted:
                charts = gateway.count(f"/Patient?identifier={NORTH.mrn_system}%7C{patient.mrn}")
                yield Check("an admission makes one chart", charts == 1, f"{patient.mrn} has {charts}")
        query: Json = {"patient": self._archived[0].did, "from": f"{ward.opened:%Y-%m-%dT%H:%M:%SZ}"}
        groups = ward.operator().get("/v1/looks/summary", Json, **query)["groups"]
        logged = sum(each["count"] for each in groups if each["newest"].get("source") == SERVICE_CLIENT)
        yield Check("each access is logged once", logged == self._log_batches, f"{logged} of {self._log_batches}")
        try:
            self._run_command("backup", "verify", self._path("backups"), "--key", self._path("backup.key"))
            failure = ""
        except CareTraceError as error:
            failure = error.message
        yield Check("the backup verifies", not failure, failure)


def _write(patient: Inpatient, panels: list[Panel], send: Callable[[], object]) -> bool:
    write = Write(facts_of(*panels))
    patient.history.writes.append(write)
    send()
    write.acknowledged = time.monotonic()
    return True


def quantile(times_s: list[float], share: float) -> float | None:
    """Return the shortest of the times that this share of them does not exceed."""
    if not times_s:
        return None
    return round(sorted(times_s)[math.ceil(len(times_s) * share) - 1], 3)
