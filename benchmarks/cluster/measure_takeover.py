"""Moves north between two machines that share a Ceph disk, while a laboratory files results and south reads them.

scripts/drill runs this in namespaces of its own. It plays the cluster manager, and takes over at once. The gateway's
address moves with the node, and the node has one address on each machine. Each fourth machine does not lose power, but
hangs, and wakes up after the takeover. Ceph then refuses its writes, or never answers: each eighth gets no answer.
"""

import argparse
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, closing, suppress
from http.client import HTTPException
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from threading import Event, Thread

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json, NodeClient
from node.runtime.disk_proof import SILENT_S
from testnet.cluster import Cluster, gateway_pid, gateway_urls_and_tokens, load_cluster, physician_token, stop_node
from testnet.gateway_bench import BenchPatient, FhirClient, make_synthetic_resource, register_bench_patients
from tests.support.ceph import MountedImage, ceph, fence, run
from tests.support.patience import PATIENCE_S, until

CARETRACE = (sys.executable, "-P", "-m", "cli.main")
HOSTS = ("127.0.0.2", "127.0.0.3")


def tell(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def succeeds(action):
    """Repeat something until it returns a true value, although north is away meanwhile."""

    def attempt():
        with suppress(OSError, HTTPException, CareTraceError):
            return action()
        return False

    until(attempt)


class Machine:
    """One of north's two machines, from its start to its failure."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self._north = cluster.places[0]
        self._host = HOSTS[number % 2]
        self._folder = cluster.folder.parent / f"machine-{number}"
        self.disk = MountedImage(self._folder, is_new=number == 0)
        self.home = self.disk.path / "north"
        self.programs = []
        self.node = NodeClient("north", self.home / "run" / "node.sock", PATIENCE_S)

    def start(self) -> None:
        addresses = {host: f"/ip4/{host}/tcp/{self._north.p2p.rpartition('/')[2]}" for host in HOSTS}
        settings = {
            "CARETRACE_LISTEN": addresses[self._host],
            "CARETRACE_ADVERTISE": ",".join(addresses.values()),
            "CARETRACE_HTTP_TCP": "off",
        }
        gateway = ("--socket", self.home / "run/gateway.sock", "--data", self.disk.path / "gateway")
        for words in (("start", "--home", self.home), ("gateway", *gateway, "--listen", self._north.gateway)):
            with (self._folder / f"{words[0]}.log").open("ab") as log:
                command = [*CARETRACE, *words]
                self.programs.append(subprocess.Popen(command, env=os.environ | settings, stdout=log, stderr=log))

    def hang(self) -> None:
        node, gateway = self.programs
        node.send_signal(signal.SIGSTOP)
        gateway.kill()
        gateway.wait()

    def wake_up(self, *, is_disk_silent: bool) -> int:
        """Wait until the node has ended by itself. Return how many connections it has made before."""
        node = self.programs[0]
        log = self._folder / "start.log"
        before = log.read_text().count("connected to")
        if is_disk_silent:
            self.disk.client.send_signal(signal.SIGSTOP)
        node.send_signal(signal.SIGCONT)
        try:
            node.wait(SILENT_S)
        except subprocess.TimeoutExpired:
            # A fenced client may also hang by itself. No process can end until its write returns, so let that fail.
            self.disk.client.kill()
            node.wait(PATIENCE_S)
        return log.read_text().count("connected to") - before

    def lose_power(self) -> None:
        # All of it stops before any of it ends, so that nothing can react.
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for process in (self.disk.client, *self.programs):
                process.send_signal(number)
        for process in self.programs:
            process.wait()
        self.disk.drop()


class Laboratory(Thread):
    """Files five results at a time. It repeats a request that got no answer, as an integration engine does."""

    def __init__(self, cluster: Cluster, chart: BenchPatient) -> None:
        super().__init__(daemon=True)
        self._cluster = cluster
        self.chart = chart
        self._done = Event()
        self.acknowledged: dict[str, str] = {}
        self.start()

    def run(self) -> None:
        while not self._done.wait(0.1):
            results = [make_synthetic_resource("Observation", self.chart, number) for number in range(5)]
            succeeds(lambda results=results: self._file(results))

    def _file(self, results: list[Json]) -> bool:
        entries = [{"resource": each, "request": {"method": "POST", "url": "Observation"}} for each in results]
        gateway = gateway_urls_and_tokens(self._cluster, self._cluster.places[0])
        with closing(FhirClient(gateway["programs_fhir"], gateway["program_token"])) as client:
            answer = client.ask("", {"resourceType": "Bundle", "type": "transaction", "entry": entries})
        for result, entry in zip(results, answer["entry"], strict=True):
            self.acknowledged[result["identifier"][0]["value"]] = entry["response"]["location"]
        return True

    def await_more(self, count: int) -> None:
        wanted = len(self.acknowledged) + count
        until(lambda: len(self.acknowledged) >= wanted or not self.is_alive())
        assert self.is_alive(), "the laboratory has failed"

    def stop(self) -> None:
        self._done.set()
        self.join()


def at_south(cluster: Cluster) -> closing[FhirClient]:
    south = cluster.places[1]
    return closing(FhirClient(f"http://{south.gateway}/fhir", physician_token(cluster, south, 0)))


def south_reads(cluster: Cluster, location: str) -> bool:
    with at_south(cluster) as client:
        return "valueQuantity" in client.ask(f"/{location}")


def found_by_south(cluster: Cluster, chart: BenchPatient) -> Counter[str]:
    with at_south(cluster) as client:
        results = client.matches(f"/Observation?_count=200&patient.identifier={chart.did}")
        return Counter(each["identifier"][0]["value"] for each in results)


def take_over(cluster: Cluster, machines: list[Machine], chart: BenchPatient) -> dict[str, float]:
    """Let the newest machine fail while results arrive, and start the next one."""
    old = machines[-1]
    laboratory = Laboratory(cluster, chart)
    number = len(machines)
    hangs = number % 4 == 0
    laboratory.await_more(20)
    time.sleep(random.random())
    (old.hang if hangs else old.lose_power)()
    *_, last = laboratory.acknowledged.values()
    fence()
    fenced_s = time.monotonic()
    machines.append(Machine(cluster, number))
    machines[-1].start()
    succeeds(lambda: south_reads(cluster, last))
    figures = {"seconds": round(time.monotonic() - fenced_s, 1)}
    figures["intrusions"] = old.wake_up(is_disk_silent=number % 8 == 0) if hangs else 0
    old.lose_power()
    laboratory.await_more(5)
    laboratory.stop()
    succeeds(lambda: not machines[-1].node.why_not_ready())
    found = found_by_south(cluster, chart)
    lost = laboratory.acknowledged.keys() - found.keys()
    twice = [name for name, count in found.items() if count > 1]
    return figures | {"acknowledged": len(laboratory.acknowledged), "lost": len(lost), "twice": len(twice)}


def move_to_ceph(cluster: Cluster) -> Machine:
    north = cluster.places[0]
    stop_node(north)
    os.kill(gateway_pid(cluster, north), signal.SIGKILL)
    first = Machine(cluster, 0)
    shutil.move(north.home, first.home)
    run("sync", "--file-system", first.home)
    return first


def drill(folder: Path, takeovers: int) -> bool:
    with ExitStack() as stack:
        stack.enter_context(ceph(folder / "ceph"))
        run(*CARETRACE, "testnet", "up", "--gateway", "--no-people", "--protocol", 4, "--dir", folder / "net")
        stack.callback(run, *CARETRACE, "testnet", "down", "--dir", folder / "net")
        cluster = load_cluster(folder / "net")
        charts = register_bench_patients(cluster, takeovers)
        machines = [move_to_ceph(cluster)]
        rows = []
        stack.callback(lambda: [each.lose_power() for each in machines])
        machines[0].start()
        south = NodeClient("south", cluster.places[1].socket, PATIENCE_S)
        for number, chart in enumerate(charts, 1):
            rows.append(take_over(cluster, machines, chart))
            double_votes = len(south.get("/v1/evidence", Json)["evidence"])
            figures = ", ".join(f"{name} {value}" for name, value in rows[-1].items())
            tell(f"takeover {number}: {figures}, double votes so far {double_votes}")
    seconds = [row["seconds"] for row in rows]
    total = sum(map(Counter, rows), Counter())
    tell(f"records lost: {total['lost']} of {total['acknowledged']}; filed twice: {total['twice']}")
    tell(f"double votes: {double_votes}; connections of a replaced machine: {total['intrusions']}")
    tell(f"seconds from fencing until south reads: median {median(seconds):.1f}, {min(seconds)} to {max(seconds)}")
    return not (total["lost"] or total["twice"] or total["intrusions"] or double_votes)


if __name__ == "__main__":
    parser = argparse.ArgumentParser("scripts/drill", description=__doc__)
    parser.add_argument("takeovers", type=int, nargs="?", default=4, choices=range(1, 101), metavar="TAKEOVERS")
    # Ceph and the nodes would outlive a drill that is ended.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with TemporaryDirectory(prefix="drill", ignore_cleanup_errors=True) as scratch:
        sys.exit(not drill(Path(scratch), parser.parse_args().takeovers))
