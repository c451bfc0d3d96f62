"""The case ``waiting``: how long a physician of South waits for the chart of a patient whom North treats too.

Each way reads each chart once, for a physician who has not read it before. Round trips cannot be seen from outside. So
the last chart is read over a slower line: each round trip in sequence then adds the same time.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from statistics import median
from typing import NamedTuple
from urllib.parse import urlencode

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from node.formats.fhir.elements import URI_SYSTEM
from testnet.chart_page import ChartPageClient
from testnet.histories.codes import CHEMISTRY
from testnet.histories.hl7 import result_message
from testnet.pilot.feeds import MllpSender
from testnet.pilot.network import await_backlogs
from testnet.pilot_bench.ward import CHART_TYPES, Inpatient, Physician, Ward
from testnet.relay import ROUND_TRIP_MS, distant_hospitals

WAYS = {
    "page": "from choosing a patient to her whole summary",
    "everything": "the same chart by `$everything`",
    "summary": "the same chart by `$summary`",
    "searches": "the same chart by four FHIR searches",
}
"""The title of each way to read a chart, by the start of its metrics' names."""

_TIMED_CHARTS = 3
_PANELS = 5
_SLOW_TRIP_MS = 320
_LAST_BLOCK_S = 0.25
"""The other nodes still commit the last block when a read returns."""


class _Chart(NamedTuple):
    """A patient, and the id and the DID of her chart at South."""

    patient: Inpatient
    id: str
    did: str


class _Cost(NamedTuple):
    seconds: float
    cpu_s: float
    blocks: int


_Read = Callable[[_Chart], float]
"""Reads a chart, and returns the seconds that this took."""


class WaitForChart:
    """Admits new patients, and reads their charts in each way."""

    def __init__(self, ward: Ward) -> None:
        self._ward = ward
        self._allergies_s = list[float]()

    def measure(self) -> dict[str, float]:
        """Return the medians of each way."""
        ward = self._ward
        patients = [ward.new_patient() for _ in range(2 + _TIMED_CHARTS)]
        with ThreadPoolExecutor() as pool:
            list(pool.map(ward.admit_at_both, patients))
        first_reader, *physicians = (ward.new_physician(patients[0]) for _ in range(4))
        for_logins, *timed, slow = self._fill_charts(patients, first_reader)
        page = ChartPageClient(f"http://{ward.south.gateway}")
        page.open_chart(for_logins.did)
        everything = f"$everything?_count=200&_type={','.join(CHART_TYPES)}"
        reads: dict[str, _Read] = {
            "page": partial(self._open_page, page),
            "everything": partial(self._run_operation, everything, physicians[0]),
            "summary": partial(self._run_operation, "$summary", physicians[1]),
            "searches": partial(self._search, physicians[2]),
        }
        with distant_hospitals(ward.cluster):
            costs = {way: [self._cost_of(read, chart) for chart in timed] for way, read in reads.items()}
        metrics = {"allergies_s": round(median(self._allergies_s), 2)}
        with distant_hospitals(ward.cluster, _SLOW_TRIP_MS):
            for way, read in reads.items():
                seconds = median(cost.seconds for cost in costs[way])
                added_ms = (self._cost_of(read, slow).seconds - seconds) * 1000
                metrics[f"{way}_s"] = round(seconds, 2)
                metrics[f"{way}_trips"] = round(added_ms / (_SLOW_TRIP_MS - ROUND_TRIP_MS), 1)
                metrics[f"{way}_blocks"] = median(cost.blocks for cost in costs[way])
                metrics[f"{way}_cpu_ms"] = round(median(cost.cpu_s for cost in costs[way]) * 1000)
        return metrics

    def _fill_charts(self, patients: list[Inpatient], first_reader: Physician) -> list[_Chart]:
        ward = self._ward
        with closing(MllpSender(ward.north.mllp)) as sender:
            for patient in patients:
                ward.await_allergy(patient, first_reader)
                for _ in range(_PANELS):
                    sender.send(result_message(patient.person, patient.stay, ward.new_panel()))
        await_backlogs(ward.cluster)
        charts = []
        with closing(ward.login(first_reader)) as client:
            for patient in patients:
                found = next(client.matches(f"/Patient?{urlencode({'identifier': patient.identifier})}"))
                did = next(each["value"] for each in found["identifier"] if each["system"] == URI_SYSTEM)
                charts.append(_Chart(patient, found["id"], did))
        # Whichever way came first would pay for each chart's index and for the copy from the EHRs.
        for chart in charts:
            self._search(first_reader, chart)
        await_backlogs(ward.cluster)
        return charts

    def _cost_of(self, read: _Read, chart: _Chart) -> _Cost:
        height = self._height()
        cpu_before_s = self._ward.cpu_seconds()
        seconds = read(chart)
        time.sleep(_LAST_BLOCK_S)
        cpu_s = self._ward.cpu_seconds() - cpu_before_s
        return _Cost(seconds, cpu_s, self._height() - height)

    def _open_page(self, page: ChartPageClient, chart: _Chart) -> float:
        opened = page.open_chart(chart.did)
        _require_whole(chart, opened.records)
        self._allergies_s.append(opened.allergies_s)
        return opened.seconds

    def _run_operation(self, operation: str, physician: Physician, chart: _Chart) -> float:
        with closing(self._ward.login(physician)) as client:
            began = time.monotonic()
            bundle = client.ask(f"/Patient/{chart.id}/{operation}")
            seconds = time.monotonic() - began
        kinds = {entry["resource"]["resourceType"] for entry in bundle["entry"]}
        if missing := {*CHART_TYPES} - kinds:
            raise CareTraceError("bench.failed", f"{operation} of {chart.patient.mrn} lacks {', '.join(missing)}")
        return seconds

    def _search(self, physician: Physician, chart: _Chart) -> float:
        self._ward.login(physician).close()  # The token is not part of the wait.
        began = time.monotonic()
        with ThreadPoolExecutor(len(CHART_TYPES)) as pool:
            searches = [*pool.map(partial(self._ward.search, chart.patient, physician), CHART_TYPES)]
        seconds = time.monotonic() - began
        _require_whole(chart, sum(len(search.delivered) for search in searches))
        return seconds

    def _height(self) -> int:
        return int(self._ward.operator().get("/v1/status", Json)["height"])


def _require_whole(chart: _Chart, records: int) -> None:
    # Besides the results, there are an allergy, a medicine and a problem.
    expected = _PANELS * len(CHEMISTRY) + 3
    if records < expected:
        raise CareTraceError("bench.failed", f"the chart of {chart.patient.mrn} has {records} of {expected} records")
