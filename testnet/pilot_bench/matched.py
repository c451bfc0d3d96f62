"""The case ``matched``: a physician of South opens three charts at once, whose patients both hospitals treat."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http import HTTPStatus
from statistics import median
from typing import NamedTuple

from caretrace.client.errors import CareTraceError
from testnet.histories.hl7 import result_message
from testnet.pilot.feeds import MllpSender
from testnet.pilot.network import await_backlogs
from testnet.pilot_bench.ward import CHART_TYPES, RESULTS, Inpatient, Physician, Ward, facts_of
from testnet.relay import distant_hospitals

_CHARTS = 3
_PANELS = 5
_PHYSICIANS = 5


class _Cost(NamedTuple):
    seconds: float
    cpu_s: float


class MatchedCharts:
    """Admits new patients, and opens their charts with four searches each."""

    def __init__(self, ward: Ward) -> None:
        self._ward = ward
        self._patients = [ward.new_patient() for _ in range(_CHARTS)]
        self._panels = {patient.mrn: [ward.new_panel() for _ in range(_PANELS)] for patient in self._patients}

    def measure(self) -> dict[str, float]:
        """Return the medians for three charts together, over physicians who have not read them before."""
        ward = self._ward
        patient_for_logins = ward.new_patient()
        with ThreadPoolExecutor() as pool:
            list(pool.map(ward.admit_at_both, [patient_for_logins, *self._patients]))
        first, *physicians = (ward.new_physician(patient_for_logins) for _ in range(1 + _PHYSICIANS))
        self._fill_charts(first)
        with distant_hospitals(ward.cluster):
            costs = [self._open_charts(physician) for physician in physicians]
        return {
            "seconds": round(median(cost.seconds for cost in costs), 2),
            "cpu_ms": round(median(cost.cpu_s for cost in costs) * 1000),
        }

    def _fill_charts(self, physician: Physician) -> None:
        with closing(MllpSender(self._ward.north.mllp)) as sender:
            for patient in self._patients:
                self._ward.await_allergy(patient, physician)
                for panel in self._panels[patient.mrn]:
                    sender.send(result_message(patient.person, patient.stay, panel))
        await_backlogs(self._ward.cluster)

    def _open_charts(self, physician: Physician) -> _Cost:
        cpu_before_s = self._ward.cpu_seconds()
        began = time.monotonic()
        with ThreadPoolExecutor(_CHARTS * len(CHART_TYPES)) as pool:
            searches = [
                pool.submit(self._search, patient, physician, kind)
                for patient in self._patients
                for kind in CHART_TYPES
            ]
        for search in searches:
            search.result()
        return _Cost(time.monotonic() - began, self._ward.cpu_seconds() - cpu_before_s)

    def _search(self, patient: Inpatient, physician: Physician, kind: str) -> None:
        search = self._ward.search(patient, physician, kind)
        found = sorted(delivery.fact for delivery in search.delivered)
        is_complete = found == sorted(facts_of(*self._panels[patient.mrn])) if kind == RESULTS else bool(found)
        if search.status != HTTPStatus.OK or not is_complete:
            detail = f"status {search.status}, gaps {search.gaps}"
            raise CareTraceError("bench.failed", f"the search for {kind} of {patient.mrn} is incomplete: {detail}")
