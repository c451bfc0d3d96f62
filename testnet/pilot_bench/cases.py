"""Runs the benchmark's cases on a reference pilot with a relay, and describes their results."""

import statistics
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any, NamedTuple

from caretrace.client.errors import CareTraceError
from testnet.chart_page import ChartPageClient
from testnet.gateway_bench import INDEX_SAVED_S
from testnet.histories.codes import CHEMISTRY
from testnet.histories.hl7 import result_message
from testnet.histories.model import Panel
from testnet.machine import memory_mib
from testnet.pilot.feeds import MllpSender
from testnet.pilot.network import await_backlogs
from testnet.pilot_bench.matched import MatchedCharts
from testnet.pilot_bench.peak import PeakLoad, RunCommand
from testnet.pilot_bench.waiting import WAYS, WaitForChart
from testnet.pilot_bench.ward import RESULTS, Inpatient, Ward, facts_of
from testnet.relay import distant_hospitals

PILOT_CASES = ("peak", "feed", "matched", "waiting", "growth")
"""``peak`` and ``growth`` need a new network, because they measure its memory."""

FED_CHARTS = 200
_SHORT_CHART_DIVISOR = 40
_PANELS_PER_LONG_MESSAGE = 50
_REPEATS = 5
_IDLE_REPEATS = 3
_USUAL_BACKLOG_S = 1.0
_RESOLUTION_MS = 1.0
_COST = "{WAY_s} s; {WAY_trips} round trips; {WAY_blocks} blocks; {WAY_cpu_ms} ms of processor time"

Metrics = dict[str, Any]


class PilotOptions(NamedTuple):
    """The duration of ``peak``, the node that it kills, and the results in the long chart of ``growth``."""

    seconds: float
    victim: str | None
    results: int
    has_single_messages: bool = True
    """Whether ``feed`` also compares the cost of new results and of their final versions."""
    fed_charts: int = FED_CHARTS


def run_pilot_case(case: str, ward: Ward, options: PilotOptions, run_command: RunCommand) -> Metrics:
    """Return the metrics of a case."""
    if case == "peak":
        return PeakLoad(ward, options.seconds, options.victim, run_command).run()
    if case == "matched":
        return MatchedCharts(ward).measure()
    if case == "waiting":
        return WaitForChart(ward).measure()
    with closing(MllpSender(ward.north.mllp)) as sender:
        feed = _SerialFeed(ward, sender)
        if case == "feed":
            return feed.measure_rate(options.fed_charts, has_single_messages=options.has_single_messages)
        return feed.measure_growth(options.results, run_command)


class _SerialFeed:
    """One sender of ORU messages, which waits for each acknowledgement."""

    def __init__(self, ward: Ward, sender: MllpSender) -> None:
        self._ward = ward
        self._sender = sender

    def measure_rate(self, charts: int, *, has_single_messages: bool) -> Metrics:
        """Send one message for each chart without a pause. Then compare single ones: new results, and final ones."""
        ward = self._ward
        patients = ward.fill_beds(charts)
        physician = ward.new_physician(patients[0])
        await_backlogs(ward.cluster)
        burst = [(patient, ward.new_panel()) for patient in patients]
        singly_fed = patients[:_REPEATS] if has_single_messages else []
        preliminary = [(patient, ward.new_panel("preliminary")) for patient in singly_fed]
        final = [(patient, ward.final_version(panel)) for patient, panel in preliminary]
        with distant_hospitals(ward.cluster):
            cpu_before_s = self._ward.cpu_seconds()
            began = time.monotonic()
            waits_s = [self._send(*each) for each in burst]
            ward.await_lull()
            await_backlogs(ward.cluster)
            took_s = time.monotonic() - began
            metrics = {
                "ack_ms": round(statistics.median(waits_s) * 1000, 1),
                "per_second": round(len(burst) / took_s, 1),
                "cpu_ms": round((self._ward.cpu_seconds() - cpu_before_s) / len(burst) * 1000, 1),
            }
            if has_single_messages:
                metrics |= self._compare_versions(preliminary, final)
        for patient in (each for each in patients if each.identifier):
            ward.await_allergy(patient, physician)
            sent = facts_of(*(panel for each, panel in burst + final if each is patient))
            found = [each.fact for each in ward.final_search(patient, physician, RESULTS).delivered]
            if sorted(found) != sorted(sent):
                raise CareTraceError("bench.failed", f"the results of {patient.mrn} are not those that were sent")
        return metrics

    def _compare_versions(
        self, preliminary: list[tuple[Inpatient, Panel]], final: list[tuple[Inpatient, Panel]]
    ) -> Metrics:
        idle_ms = self._idle_cpu_ms()
        new_ms = self._median_cpu_ms([partial(self._send, *report) for report in preliminary], idle_ms)
        final_ms = self._median_cpu_ms([partial(self._send, *report) for report in final], idle_ms)
        return {
            "new_cpu_ms": new_ms,
            "final_cpu_ms": final_ms,
            "final_ratio": round(final_ms / new_ms, 2),
        }

    def measure_growth(self, results: int, run_command: RunCommand) -> Metrics:
        """Compare the cost of a message and of a first screen in a short chart and in a long one."""
        ward = self._ward
        short_stay = ward.new_patient()
        long_stay = ward.new_patient()
        short = self._measure_chart(short_stay, results // _SHORT_CHART_DIVISOR)
        long = self._measure_chart(long_stay, results)
        custodian_mib = memory_mib(ward.north.pid, "VmRSS")
        for action in ("kill", "start"):
            run_command("testnet", action, ward.north.name, "--dir", str(ward.cluster.folder))
        ward.new_physician(short_stay)  # This waits until South can read again.
        await_backlogs(ward.cluster)
        page = ChartPageClient(f"http://{ward.south.gateway}")
        short["screen_after_restart_s"] = _time_first_screen(page, short_stay)
        long["screen_after_restart_s"] = _time_first_screen(page, long_stay)
        return {
            "short": short,
            "long": long,
            "oru_ratio": round(long["oru_cpu_ms"] / short["oru_cpu_ms"], 2),
            "screen_ratio": round(long["screen_cpu_ms"] / short["screen_cpu_ms"], 2),
            "custodian_mib": custodian_mib,
            "screen_after_restart_s": long["screen_after_restart_s"],
        }

    def _measure_chart(self, patient: Inpatient, results: int) -> Metrics:
        ward = self._ward
        ward.admit_with_consent(patient)
        panels = [ward.new_panel() for _ in range(results // len(CHEMISTRY))]
        for first in range(0, len(panels), _PANELS_PER_LONG_MESSAGE):
            self._send(patient, *panels[first : first + _PANELS_PER_LONG_MESSAGE])
            await_backlogs(ward.cluster)
        time.sleep(INDEX_SAVED_S)
        idle_ms = self._idle_cpu_ms()
        oru_ms = self._median_cpu_ms([partial(self._send, patient, ward.new_panel()) for _ in range(_REPEATS)], idle_ms)
        time.sleep(INDEX_SAVED_S)
        page = ChartPageClient(f"http://{ward.south.gateway}")
        screen_ms = self._median_cpu_ms([partial(_time_first_screen, page, patient)] * _REPEATS, idle_ms)
        return {"results": len(facts_of(*panels)), "oru_cpu_ms": oru_ms, "screen_cpu_ms": screen_ms}

    def _send(self, patient: Inpatient, *panels: Panel) -> float:
        """Return the wait for the acknowledgement, in seconds."""
        message = result_message(patient.person, patient.stay, *panels)
        began = time.monotonic()
        self._sender.send(message)
        return time.monotonic() - began

    def _idle_cpu_ms(self) -> float:
        return self._median_gross_cpu_ms([lambda: None] * _IDLE_REPEATS)

    def _median_cpu_ms(self, operations: list[Callable[[], object]], idle_ms: float) -> float:
        """Return the processor time of all nodes and gateways for one operation, with the work that follows it."""
        return round(max(_RESOLUTION_MS, self._median_gross_cpu_ms(operations) - idle_ms), 1)

    def _median_gross_cpu_ms(self, operations: list[Callable[[], object]]) -> float:
        used_s = []
        for operation in operations:
            before_s = self._ward.cpu_seconds()
            operation()
            time.sleep(_USUAL_BACKLOG_S)  # Asking for the backlog costs processor time too.
            await_backlogs(self._ward.cluster)
            used_s.append(self._ward.cpu_seconds() - before_s)
        return statistics.median(used_s) * 1000


def _time_first_screen(page: ChartPageClient, patient: Inpatient) -> float:
    began = time.monotonic()
    if not page.load_first_screen(patient.did):
        raise CareTraceError("bench.failed", f"the first screen of {patient.mrn} is empty")
    return round(time.monotonic() - began, 3)


def format_pilot_rows(metrics: dict[str, Metrics]) -> list[tuple[str, str]]:
    """Return the name and the text of each metric, and of each rule of the history check."""
    in_the_long_chart = " times the cost, with {long[results]} results against {short[results]}"
    templates = (
        ("peak", "peak: a chart, p95 in s", "{chart_p95_s}, of {timed[chart]} charts"),
        ("peak", "peak: longest emergency in s", "{emergency_longest_s}"),
        ("peak", "peak: an ACK, p95 in s", "{ack_p95_s}"),
        ("peak", "peak: searches", "{searches}; {searches_with_gaps} with a gap, {searches_unavailable} unavailable"),
        ("peak", "peak: the custodian", "{custodian_cores} cores, {custodian_mib} MiB; done {drained_after_s} s later"),
        ("feed", "a serial feed of ORUs", "{ack_ms} ms for an ACK; {per_second} converted a second"),
        ("feed", "results become final", "{final_ratio} times the {new_cpu_ms} ms of processor time for new ones"),
        ("matched", "three matched charts at once", "{seconds} s; {cpu_ms} ms of processor time"),
        ("waiting", "from choosing a patient to her allergies", "{allergies_s} s"),
        *(("waiting", title, _COST.replace("WAY", way)) for way, title in WAYS.items()),
        ("growth", "an ORU, long chart", "{oru_ratio}" + in_the_long_chart),
        ("growth", "first screen, long chart", "{screen_ratio}" + in_the_long_chart),
        ("growth", "the same after a restart", "{screen_after_restart_s} s"),
        ("growth", "the custodian, long chart", "{custodian_mib} MiB"),
    )
    rows = [(name, text.format(**metrics[case])) for case, name, text in templates if case in metrics]
    for rule, result in metrics.get("peak", {}).get("rules", {}).items():
        if result["violated"]:
            rows.append((rule, f"VIOLATED in {result['violated']} of {result['checked']}: {result['examples'][0]}"))
        else:
            rows.append((rule, f"held in {result['checked']} of {result['checked']}"))
    return rows
