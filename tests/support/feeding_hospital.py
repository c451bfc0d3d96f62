"""A hospital of a running network that sends HL7 v2 about one patient, and reads her chart."""

import time
from contextlib import closing
from dataclasses import dataclass, field
from itertools import count

import tomlkit

from node.settings.home import Home
from testnet.cluster import choose_ports, physician_token
from testnet.demo_transfer import send_by_mllp
from tests.support.running_network import RunningNetwork, until
from tests.support.settled_charts import UnhurriedReader

ALLERGIES = {"north": "Penicillin", "south": "Latex"}
MRNS = {"north": "4711", "south": "90210"}
NATIONAL = "2.999.9"
SERIALS = count(1)
CRP = "1988-5^CRP^LN"


def hl7_time(time_s: float) -> str:
    return time.strftime("%Y%m%d%H%M%S+0000", time.gmtime(time_s))


@dataclass
class Hospital:
    """A hospital's feed and its physician, for one patient. ``results`` are her current values, by order."""

    network: RunningNetwork
    name: str
    mrn: str
    given_name: str = "Vera"
    born: str = "19800405"
    port: int = 0
    chart: str = ""
    results: dict[int, int] = field(default_factory=dict)
    sent: list[bytes] = field(default_factory=list)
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

    def message(self, kind: str, *segments: str) -> bytes:
        header = f"MSH|^~\\&|EHR|{self.name}|CT|{self.name}|{hl7_time(time.time())}||{kind}|{next(SERIALS)}|P|2.5"
        identifiers = f"{self.mrn}^^^{self.name}^MR~V{self.born}^^^&{NATIONAL}&ISO^NI"
        person = f"PID|1||{identifiers}||Lind^{self.given_name}||{self.born}|F"
        return "\r".join((header, person, *segments)).encode()

    def deliver(self, message: bytes) -> None:
        """Repeat a message while the node is down or busy, as an integration engine does."""

        def is_accepted() -> bool:
            try:
                ack = send_by_mllp(self.port, message)
            except ConnectionError:
                return False
            assert b"MSA|AE" not in ack
            return b"MSA|AA" in ack

        until(is_accepted, tell=lambda: self.network.log(self.name), every_s=0.5)

    def send(self, kind: str, *segments: str) -> None:
        self.sent.append(self.message(kind, *segments))
        self.deliver(self.sent[-1])

    def admit(self) -> None:
        self.send_adt("A01")
        self.send_result(1)
        self.chart = self.ask("patient", "find", self.mrn)["patients"][0]["patient"]

    def send_adt(self, event: str) -> None:
        visit = f"PV1|1|I{'|' * 17}V-{self.mrn}{'|' * 25}{hl7_time(self.admitted_s)}"
        self.send(f"ADT^{event}", visit, f"AL1|1|DA|^{ALLERGIES[self.name]}")

    def send_result(self, order: int, test: str = CRP) -> None:
        """Send an order's result, or correct it."""
        status = "C" if order in self.results else "F"
        self.results[order] = next(SERIALS)
        times = f"{hl7_time(self.admitted_s + 60 * order)}{'|' * 15}{hl7_time(time.time())}"
        self.send(
            "ORU^R01",
            f"OBR|1||{self.mrn}-{order}|{test}|||{times}||CH|{status}",
            f"OBX|1|NM|{test}||{self.results[order]}|mg/L|||||{status}",
        )

    def add_result(self) -> None:
        self.send_result(len(self.results) + 1)

    def ask(self, *arguments: str) -> dict:
        return self.network.ask(*arguments, "--node", self.name)

    def physician(self) -> closing[UnhurriedReader]:
        place = self.network.place(self.name)
        token = physician_token(self.network.cluster, place, 0)
        return closing(UnhurriedReader(f"http://{place.gateway}/fhir", token))

    def search(self, kind: str) -> list[dict]:
        """Return the matches on all pages, which must name no gap."""
        page_size = len(self.results)  # About half of the chart's results.
        with self.physician() as client:
            pages = [*client.pages(f"/{kind}?patient.identifier={self.chart}&_count={page_size}")]
        found = [each["resource"] for page in pages for each in page.get("entry", ())]
        gaps = [each for each in found if each["resourceType"] != kind]
        assert not gaps, gaps
        return found

    def readable_values(self) -> list[int]:
        """Return the measured values that the physician gets, whether or not the chart has gaps."""
        with self.physician() as client:
            results = client.matches(f"/Observation?patient.identifier={self.chart}")
            return sorted(result["valueQuantity"]["value"] for result in results if "valueQuantity" in result)
