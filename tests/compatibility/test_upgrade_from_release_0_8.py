"""A network of 0.8.0 to 0.9.0 upgrades node by node, while two hospitals treat one patient and send HL7 v2."""

import os
import signal
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path

import pytest
import tomlkit

from node.settings.home import Home
from testnet.chart_page import ChartPageClient
from testnet.cluster import await_gateways, choose_ports, gateway_pid, physician_token, start_gateways
from testnet.demo_runner import DemoRunner
from testnet.demo_transfer import send_by_mllp, vote_for_treatment_based_access
from tests.support.past_release import RELEASE_0_8, RELEASE_0_8_2, RELEASE_0_9, past_release
from tests.support.running_network import RunningNetwork, installed_program, running_network, until
from tests.support.settled_charts import UnhurriedReader, await_charts

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ALLERGIES = {"north": "Penicillin", "south": "Latex"}
MRNS = {"north": "4711", "south": "90210"}
NATIONAL = "2.999.9"
SERIALS = count(1)


def hl7_time(time_s: float) -> str:
    return time.strftime("%Y%m%d%H%M%S+0000", time.gmtime(time_s))


@dataclass
class Hospital:
    """A hospital's feed and its physician. ``results`` are the current values that it has sent, by order."""

    network: RunningNetwork
    name: str
    port: int = 0
    chart: str = ""
    results: dict[int, int] = field(default_factory=dict)
    admitted_s: float = field(default_factory=lambda: time.time() - 3600)

    def connect_feed(self) -> None:
        self.port = choose_ports(1, None)[0]
        path = Home(self.network.place(self.name).home).config_file
        settings = tomlkit.parse(path.read_text())
        settings.update(
            patient_number_system=f"urn:{self.name}",
            register_without_key=True,
            national_identifier_system=f"urn:oid:{NATIONAL}",
            discovery_partners=[*MRNS.keys() - {self.name}],
            source={"mllp": f"127.0.0.1:{self.port}", "mllp_authority": self.name, "mllp_store": ["ADT", "ORU"]},
        )
        path.write_text(tomlkit.dumps(settings))
        self.network.restart(self.name)

    def offer(self, kind: str, *segments: str) -> bytes:
        """Send a message, and return its acknowledgement."""
        header = f"MSH|^~\\&|EHR|{self.name}|CT|{self.name}|{hl7_time(time.time())}||{kind}|{next(SERIALS)}|P|2.5"
        person = f"PID|1||{MRNS[self.name]}^^^{self.name}^MR~V800405^^^&{NATIONAL}&ISO^NI||Lind^Vera||19800405|F"
        return send_by_mllp(self.port, "\r".join((header, person, *segments)).encode())

    def send(self, kind: str, *segments: str) -> None:
        assert b"MSA|AA" in (ack := self.offer(kind, *segments)), ack

    def send_adt(self, event: str) -> None:
        visit = f"PV1|1|I{'|' * 17}V-{self.name}{'|' * 25}{hl7_time(self.admitted_s)}"
        self.send(f"ADT^{event}", visit, f"AL1|1|DA|^{ALLERGIES[self.name]}")

    def send_result(self, order: int) -> None:
        """Send an order's result, or correct it."""
        status = "C" if order in self.results else "F"
        self.results[order] = next(SERIALS)
        times = f"{hl7_time(self.admitted_s + 60 * order)}{'|' * 15}{hl7_time(time.time())}"
        self.send(
            "ORU^R01",
            f"OBR|1||{self.name}-{order}|1988-5^CRP^LN|||{times}||CH|{status}",
            f"OBX|1|NM|1988-5^CRP^LN||{self.results[order]}|mg/L|||||{status}",
        )

    def ask(self, *arguments: str) -> dict:
        return self.network.ask(*arguments, "--node", self.name)

    def physician(self) -> closing[UnhurriedReader]:
        place = self.network.place(self.name)
        token = physician_token(self.network.cluster, place, 0)
        return closing(UnhurriedReader(f"http://{place.gateway}/fhir", token))

    def search(self, kind: str) -> list[dict]:
        """Return the matches on all pages, which must name no gap."""
        with self.physician() as client:
            pages = [*client.pages(f"/{kind}?patient.identifier={self.chart}&_count=3")]
        found = [each["resource"] for page in pages for each in page.get("entry", ())]
        assert not [each for each in found if each["resourceType"] != kind]
        return found


def upgrade_gateway(network: RunningNetwork, name: str, processes: ExitStack) -> None:
    os.kill(gateway_pid(network.cluster, network.place(name)), signal.SIGKILL)
    until(lambda: [processes.enter_context(each) for each in start_gateways(network.cluster)])
    await_gateways(network.cluster)


def read_in_both_directions(north: Hospital, south: Hospital) -> None:
    await_charts(north.network)
    for reader, other in ((north, south), (south, north)):
        values = [each["valueQuantity"]["value"] for each in reader.search("Observation")]
        assert sorted(values) == sorted((*north.results.values(), *south.results.values()))
        assert len(reader.search("DiagnosticReport")) == len(values)
        allergies = [each["code"]["text"] for each in reader.search("AllergyIntolerance")]
        assert sorted(allergies) == sorted(ALLERGIES.values())
        with reader.physician() as client:
            (patient,) = client.matches(f"/Patient?identifier={reader.chart}")
            for operation in ("$summary", "$everything"):
                bundle = str(client.ask(f"/Patient/{patient['id']}/{operation}"))
                assert ALLERGIES[other.name] in bundle
                assert "OperationOutcome" not in bundle
        pages = ChartPageClient(f"http://{reader.network.place(reader.name).gateway}")
        assert pages.load_first_screen(other.chart)


def send_and_read(north: Hospital, south: Hospital) -> None:
    """Each hospital repeats the allergy, corrects its last result, and adds one."""
    for each in (north, south):
        each.send_adt("A08")
        each.send_result(len(each.results))
        each.send_result(len(each.results) + 1)
    read_in_both_directions(north, south)


def roll_back_and_upgrade_again(old: RunningNetwork, new: RunningNetwork, north: Hospital, south: Hospital) -> None:
    """The old release serves and corrects what the new one has stored."""
    north.send_adt("A08")
    north.send_result(len(north.results) + 1)
    await_charts(new)
    old.restart(north.name)
    send_and_read(north, south)
    new.restart(north.name)


def assert_rollback_is_refused(old: RunningNetwork, new: RunningNetwork, north: Hospital) -> None:
    """A correction now quotes its earlier value. The old release says why it cannot work, and loses no message."""
    home = str(old.place(north.name).home)
    new.ask("stop", "--home", home)
    running = old.begin("start", "--home", home)
    try:
        until(lambda: "Install the newer release" in old.run("status", "--node", north.name).stdout)
        assert not old.status(north.name)["ready"]
        assert b"MSA|AR" in north.offer("ADT^A08")
    finally:
        running.terminate()
        running.communicate()
    new.start(north.name)


def export_with_both_programs(old: RunningNetwork, new: RunningNetwork, chart: str, folder: Path) -> None:
    """The old command reads all that is listed, and fails if one read is refused."""
    new.enrol()
    export = ("record", "export", "--patient", chart, "--purpose", "TREAT", "--as", "ben", "--node", "south")
    before = old.ask(*export, "--out", str(folder / "old"))
    today = new.ask(*export, "--out", str(folder / "new"))
    assert len(before["records"]) == len(today["records"]) > 0


@pytest.mark.parametrize("release", [RELEASE_0_8, RELEASE_0_8_2, RELEASE_0_9])
def test_both_hospitals_read_the_whole_chart_at_each_step_of_the_upgrade(release, tmp_path_factory):
    folder = tmp_path_factory.mktemp("u") / "net"
    options = ("--no-people", "--gateway", "--protocol", "6")
    with ExitStack() as processes, running_network(folder, *options, program=past_release(release).program) as old:
        new = replace(old, program=installed_program())
        hospitals = [Hospital(old, name) for name in MRNS]
        vote_for_treatment_based_access(DemoRunner(folder), old.cluster)
        for each in hospitals:
            each.connect_feed()
        await_charts(old)
        for each in hospitals:
            each.send_adt("A01")
            each.send_result(1)
            each.chart = each.ask("patient", "find", MRNS[each.name])["patients"][0]["patient"]
        read_in_both_directions(*hospitals)

        for name in MRNS:
            new.restart(name)
            read_in_both_directions(*hospitals)
            if release != RELEASE_0_8 and name == "north":
                roll_back_and_upgrade_again(old, new, *hospitals)
            upgrade_gateway(new, name, processes)
            send_and_read(*hospitals)
        assert old.ask("ledger", "verify", "--node", "west")["ok"]
        if release == RELEASE_0_9:
            assert_rollback_is_refused(old, new, hospitals[0])
        new.restart("east", "west")
        send_and_read(*hospitals)
        export_with_both_programs(old, new, hospitals[0].chart, folder.parent)

        for each in hospitals:
            assert each.ask("vault", "verify")["ok"]
            assert not each.ask("patient", "worklist")["tasks"]
            assert "Traceback" not in new.log(each.name)
