"""A hospital with a feed, a gateway and backups, under a load of every kind of private write."""

import json
import os
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path
from threading import Event, Thread
from urllib.parse import quote, urlsplit

import tomlkit

from caretrace import Client, Wallet
from caretrace.client.errors import CareTraceError
from caretrace.operations.operation import NoQuestion
from caretrace.operations.patient_names import (
    CHANGE_OBJECTION,
    FIND_PATIENTS,
    NAME_PATIENT,
    OBJECTIONS,
    NameSearch,
    ObjectionChange,
    TypedName,
)
from node.settings.home import Home
from testnet.cluster import choose_ports, gateway_urls_and_tokens
from testnet.demo_transfer import send_by_mllp
from tests.support.feeding_hospital import hl7_time
from tests.support.running_network import RunningNetwork, until

SYSTEM = "urn:oid:2.999.1"
GTIN = "04012345123456"
_INTERRUPTED = (OSError, HTTPException, CareTraceError)


def _letters(number: int) -> str:
    return "".join(chr(ord("a") + int(digit)) for digit in str(number))


class LoadedHospital:
    """The node north of a network with gateways. ``acknowledged`` has each write's number and answer, by its kind.

    MRN 1 is a patient of the feed, and MRN 2 is Pia, who has a key. MRN 3 is only read.
    """

    def __init__(self, network: RunningNetwork, backups: Path, **settings: object) -> None:
        self.network = network
        self.backups = backups
        self.home = Home(network.place("north").home)
        self.at_home = ("--home", str(self.home.path))
        self.key = str(network.folder.parent / "backup.key")
        self.numbers = count(1000)
        self.acknowledged: dict[str, dict[int, object]] = {}
        self._wallet = Wallet(network.folder / "wallet")
        self._port = choose_ports(1, None)[0]
        self._gateway: dict = {}
        cold = {name: str(network.folder / "cold" / f"{name}-organisation.key") for name in network.names}
        self.cold = cold["north"]
        proposal = network.ask("members", "propose", "treatment-ground", "--key", cold["east"], "--node", "east")
        for name in ("north", "south"):
            network.ask("members", "vote", proposal["proposal"], "--key", cold[name], "--node", name)
        backups.mkdir(parents=True, exist_ok=True)
        file = tomlkit.parse(self.home.config_text())
        file.update(
            backup_folder=str(backups),
            backup_to=[network.ask("backup", "key", self.key, "--no-passphrase")["recipient"]],
            backup_minutes=1440,
            patient_number_system=SYSTEM,
            register_without_key=True,
            **settings,
        )
        feed = {"mllp": f"127.0.0.1:{self._port}", "mllp_authority": "NORTH", "mllp_store": ["ADT", "ORU"]}
        file.setdefault("source", {}).update(feed, mllp_ack="received")
        self.home.config_file.write_text(tomlkit.dumps(file))
        network.restart("north")
        self._wallet.create_key("pia", "patient", passphrase=None)
        self.pia = self._client("pia").people.register().did
        name = TypedName(number="2", given="Pia", family="Key", birth_date="1980-02-02", patient=self.pia)
        self._client().ask(NAME_PATIENT, name)
        for mrn in (1, 3):
            assert self.admit(mrn)
            until(lambda mrn=mrn: self.write_allergy(mrn, mrn), every_s=0.3, tell=self.log)
        until(lambda: any(backups.glob("sets/*.json")) and not self.journal_condition(), every_s=0.3, tell=self.log)

    def log(self) -> str:
        return self.network.log("north")[-5000:]

    def journal_condition(self) -> dict | None:
        found = (each for each in self.network.status("north")["conditions"] if each["code"] == "journal_behind")
        return next(found, None)

    # --- One write of each kind. Each returns something true if it was acknowledged. ----------------------------------

    def admit(self, mrn: int) -> bool:
        return self._send("ADT^A01", mrn, f"PV1|1|I|W3{'|' * 16}V{mrn}")

    def send_result(self, number: int) -> bool:
        when = hl7_time(time.time() - 9000 + number % 9000)
        order = f"OBR|1||F{number}|2823-3^Potassium^LN|||{when}{'|' * 18}F"
        return self._send("ORU^R01", 1, order, f"OBX|1|ST|2823-3^Potassium^LN||value-{number}-||||||F")

    def write_allergy(self, number: int, mrn: int = 1) -> bool:
        allergy = {
            "resourceType": "AllergyIntolerance",
            "id": f"ALG-{number:06}",
            "patient": {"identifier": {"system": SYSTEM, "value": str(mrn)}},
            "code": {"text": f"value-{number}-"},
            "clinicalStatus": {"coding": [{"code": "active"}]},
            "recordedDate": "2026-03-01",
        }
        return self._http("PUT", f"AllergyIntolerance/{allergy['id']}", allergy)[0] in (200, 201)

    def read(self, _number: int) -> bool:
        return "value-3-" in self._chart("AllergyIntolerance", 3)

    def report_access(self, number: int) -> bool:
        event = {
            "resourceType": "AuditEvent",
            "action": "R",
            "recorded": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            "agent": [{"requestor": True, "who": {"identifier": {"value": f"value-{number}-"}}}],
            "entity": [{"role": {"code": "1"}, "what": {"identifier": {"system": SYSTEM, "value": "2"}}}],
        }
        return self._http("POST", "AuditEvent", event)[0] < 300

    def opt_out(self, number: int) -> bool:
        self._client().ask(CHANGE_OBJECTION, ObjectionChange(str(number), by="Clerk"))
        return True

    def add_record(self, number: int, size_bytes: int = 0) -> tuple[str, bytes]:
        content = os.urandom(size_bytes or (1_200_000 if number % 2 else 100_000))
        return self._client("pia").records.add(content, patient="pia", category="document").id, content

    def recall(self, number: int) -> bool:
        return self._product("recall", "--local", "--gtin", GTIN, "--lot", f"K{number}", "--reference", "D", "--yes")

    def implant(self, number: int) -> bool:
        return self._product("implant", *self._pack(f"I{number}"))

    def writers(self) -> dict[str, Callable[[int], object]]:
        return {
            "HL7 admissions": self.admit,
            "HL7 results": self.send_result,
            "FHIR writes": self.write_allergy,
            "reads": self.read,
            "access events": self.report_access,
            "opt-outs": self.opt_out,
            "large records": self.add_record,
            "recalls": self.recall,
            "implants": self.implant,
        }

    # --- The load -----------------------------------------------------------------------------------------------------

    def write_each_kind(self) -> None:
        for kind, write in self.writers().items():
            number = next(self.numbers)
            answer = self.acknowledged.setdefault(kind, {})[number] = write(number)
            assert answer, (kind, self.log())

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Let one thread for each kind write. The node may die meanwhile."""
        stop = Event()

        def repeat(kind: str, write: Callable[[int], object]) -> None:
            while not stop.wait(0.1 if kind in ("HL7 results", "FHIR writes", "access events", "opt-outs") else 0.5):
                try:
                    if answer := write(number := next(self.numbers)):
                        self.acknowledged.setdefault(kind, {})[number] = answer
                except _INTERRUPTED:
                    continue  # It was not acknowledged.

        threads = [Thread(target=repeat, args=each) for each in self.writers().items()]
        for each in threads:
            each.start()
        try:
            yield
        finally:
            stop.set()
            for each in threads:
                each.join()

    def fewest_of_a_kind(self) -> int:
        return min(map(len, self.acknowledged.values()))

    def missing(self) -> dict[str, list[int]]:
        """Return the acknowledged writes that users cannot find now."""
        desk = self._client()
        until(lambda: not self._absent("HL7 results", self._chart("Observation", 1)), every_s=1, tell=self.log)
        objections = {int(each.number.split("|")[-1]) for each in desk.ask(OBJECTIONS, NoQuestion()).objections}
        looks = self.network.ask("audit", "patient", self.pia, "--looks", "--unfold", "--node", "north")
        implants = self.network.ask("product", "implants", "--patient", "pia", "--node", "north")["implants"]
        has: dict[str, Callable[[int, object], object]] = {
            "HL7 admissions": lambda number, _: desk.ask(FIND_PATIENTS, NameSearch(number=str(number))).patients,
            "opt-outs": lambda number, _: number in objections,
            "large records": lambda _, added: self.content_of(added[0]) == added[1],
            "recalls": lambda number, _: "product.recalled" in self._dispense(f"K{number}"),
            "implants": lambda number, _: f"I{number}" in {each["lot"] for each in implants},
        }
        found = {
            kind: [number for number, answer in self.acknowledged[kind].items() if not is_there(number, answer)]
            for kind, is_there in has.items()
        }
        found["FHIR writes"] = self._absent("FHIR writes", self._chart("AllergyIntolerance", 1))
        found["access events"] = self._absent("access events", json.dumps(looks))
        return {kind: numbers for kind, numbers in found.items() if numbers}

    def content_of(self, record: str) -> bytes | None:
        try:
            return self._client("pia").records.read(record, purpose="PATRQT").content
        except CareTraceError:
            return None

    def _absent(self, kind: str, text: str) -> list[int]:
        return [number for number in self.acknowledged[kind] if f"value-{number}-" not in text]

    # --- The node's doors ---------------------------------------------------------------------------------------------

    def _client(self, signer: str | None = None) -> Client:
        return Client(self.home.path, self._wallet, signer=signer, timeout_s=15)

    def _product(self, *arguments: str) -> bool:
        return self.network.run("product", *arguments, "--node", "north", "--timeout", "15").returncode == 0

    def _pack(self, lot: str) -> tuple[str, ...]:
        return "--unverified", "--udi", f"(01){GTIN}(10){lot}(21){lot}", "--patient", "pia"

    def _dispense(self, lot: str) -> str:
        return self.network.run("product", "dispense", *self._pack(lot), "--node", "north", "--json").stdout

    def _send(self, kind: str, mrn: int, *segments: str) -> bool:
        header = f"MSH|^~\\&|HIS|NORTH|CT|NORTH|{hl7_time(time.time())}||{kind}|M{next(self.numbers)}|P|2.5.1"
        person = f"PID|1||{mrn}^^^NORTH^MR||Fam{_letters(mrn)}^Edda||19{mrn % 90 + 10}0{mrn % 9 + 1}11|F"
        return b"MSA|AA" in send_by_mllp(self._port, "\r".join((header, person, *segments)).encode())

    def _http(self, method: str, path: str, body: object = None) -> tuple[int, dict]:
        """Read as a physician, or write as a program."""
        if not self._gateway or (answer := self._request(method, path, body))[0] == 401:
            self._gateway = gateway_urls_and_tokens(self.network.cluster, self.network.place("north"))
            answer = self._request(method, path, body)
        return answer

    def _request(self, method: str, path: str, body: object) -> tuple[int, dict]:
        base, token = map(self._gateway.get, ("programs_fhir", "program_token") if body else ("fhir", "token"))
        url = urlsplit(path if "://" in path else f"{base}/{path}")
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/fhir+json"}
        with closing(HTTPConnection(url.netloc, timeout=60)) as link:
            link.request(method, f"{url.path}?{url.query}".rstrip("?"), body and json.dumps(body), headers)
            response = link.getresponse()
            return response.status, json.load(response)

    def _chart(self, kind: str, mrn: int) -> str:
        text, path = "", f"{kind}?patient.identifier={quote(f'{SYSTEM}|{mrn}')}&_count=200"
        while path:
            page = self._http("GET", path)[1]
            text += json.dumps(page)
            path = next((each["url"] for each in page.get("link", ()) if each["relation"] == "next"), "")
        return text
