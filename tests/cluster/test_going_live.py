"""Four hospitals type docs/operating/go-live.md with the installed package, beside real programs.

The EHR is as strict as Epic. ``GO_LIVE_EHR`` chooses another of ``VENDORS``; ``test_vendors.py`` covers all of them.
"""

import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.cluster.test_pages_in_a_browser import DESKTOP, SAID, check
from tests.support.browser import Browser, browsing
from tests.support.built_package import build_wheel, install
from tests.support.ehr_events import TIME, dicom_message
from tests.support.members import free_port
from tests.support.mock_ehr import MockEhr, entry, mock_ehr, patient
from tests.support.patience import PATIENCE_S, until
from tests.support.real_ehr import RealEhr, real_ehr
from tests.support.real_programs import running
from tests.support.real_provider import SECRET, log_in, real_provider
from tests.support.real_servers import nginx, nginx_with, rsyslog_with
from tests.support.source_tree import ROOT
from tests.support.tls_front import make_certificate
from tests.support.typed_pages import Reader, commands_of
from tests.support.vendor_ehrs import VENDORS, UsCore

pytestmark = [pytest.mark.cluster, pytest.mark.long]

STEPS = commands_of(ROOT / "docs" / "operating" / "go-live.md")
EMERGENCY = "6. Try an emergency"
FOUNDERS = ("north", "east", "south", "west")
TYPED_BY = {"1": FOUNDERS, "2": ("north", "south"), "3": ("north",), "4": ("north", "south"), "5": ("north",)}
ONE_HOSPITAL = "# one hospital"
PASSPHRASE = "of an operator"
VENDOR: type[UsCore] = VENDORS[os.environ.get("GO_LIVE_EHR", "epic")]
LABORATORY = [
    {"coding": [{"system": "http://terminology.hl7.org/CodeSystem/observation-category", "code": "laboratory"}]}
]
ACTIVE = {"coding": [{"system": "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical", "code": "active"}]}


class Machine:
    """A hospital's server: a folder that stands for ``/``, ports of loopback, and processes in place of services."""

    def __init__(self, name: str, folder: Path, programs: Path) -> None:
        self.name, self.root, self._programs = name, folder / f"{name}-root", programs
        self._folder, self._services = folder, dict[str, ExitStack]()
        self._peers, self._https, self._gateway, self._atna = (free_port() for _ in range(4))
        # Browsers find each name below localhost on loopback. It is another site than the provider's.
        self.host = f"{name}.localhost"
        self.url = f"https://{self.host}:{self._https}"
        self.others: dict[str, str] = {}
        """The addresses of the provider and the EHR, and its settings, by those on the page."""
        self._environment = {"PATH": f"{programs}:/usr/bin:/bin", "HOME": str(self.root)}
        for each in ("etc/caretrace", "etc/pacs", "var/log/pacs", "run/caretrace-gateway"):
            (self.root / each).mkdir(parents=True)

    def type_in(self, command: str) -> None:
        line = self._adapted(command.removesuffix(ONE_HOSPITAL))
        match line.split():
            case ["export", setting]:
                self._environment.update([setting.split("=")])
            case ["chown", *_]:
                pass  # One user runs everything.
            case ["systemctl", *_, service]:
                self._restart(service)
            case ["caretrace", "login", "test", *_]:
                self._try_a_login(line)
            case ["cat", ">", file, *_]:
                Path(file).parent.mkdir(parents=True, exist_ok=True)
                Reader(self._folder, self._environment).type_in(line.replace(">", ">>", 1))
            case _:
                # The passphrase stands for the operator's answer when a command asks for it.
                Reader(self._folder, self._environment | {"CARETRACE_PASSPHRASE": PASSPHRASE}).type_in(line)

    def ask(self, command: str) -> dict[str, Any]:
        reader = Reader(self._folder, self._environment)
        reader.type_in(f"caretrace {command}")
        return json.loads(reader.answers[-1])

    def stop(self) -> None:
        for service in reversed(self._services.values()):
            service.close()

    def _adapted(self, text: str) -> str:
        own = {
            "--name north": f"--name {self.name}",
            "north-organisation": f"{self.name}-organisation",
            "North Hospital": f"{self.name.title()} Hospital",
            "--host north.example": f"--host 127.0.0.1 --port {self._peers}",
            "https://fhir.north.example": self.url,
            "fhir.north.example": self.host,
            "listen 443": f"listen 127.0.0.1:{self._https}",
            ":8120": f":{self._gateway}",
            "10.0.0.5": "127.0.0.1",
            "6514": str(self._atna),
            "/card.json": "-root/var/lib/caretrace/card.json",
        }
        text = re.sub(r'(?<=[ "=])/(?=etc/|var/|run/)', f"{self.root}/", text)
        places = own | self.others
        return re.sub("|".join(map(re.escape, places)), lambda found: places[found[0]], text)

    def _restart(self, name: str) -> None:
        service = self._services.setdefault(name, ExitStack())
        service.close()
        service.enter_context(self._service(name))

    def _service(self, name: str) -> AbstractContextManager[object]:
        etc = self.root / "etc"
        if name == "nginx":
            return nginx_with(self.root / name, self._https, f"include {etc}/nginx/conf.d/*.conf;")
        if name == "rsyslog":
            return rsyslog_with(self.root / name, f'include(file="{etc}/rsyslog.d/*.conf")')
        unit = self._adapted((ROOT / "configs" / f"{name}.service").read_text())
        unit += "".join(each.read_text() for each in etc.glob(f"systemd/system/{name}.service.d/*.conf"))
        unit = unit.replace("\\\n", " ").replace("${CREDENTIALS_DIRECTORY}", str(etc / "caretrace"))
        program, *words = shlex.split(re.findall("^ExecStart=(.*)", unit, re.MULTILINE)[-1])
        command = ["env", "-i", *re.findall("^Environment=(CARETRACE.*)", unit, re.MULTILINE), self._programs / program]
        port = self._peers if name == "caretrace" else self._gateway
        return running([*command, *words], self.root / f"{name}.log", port=port)

    def _try_a_login(self, line: str) -> None:
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        trust = ssl.create_default_context(cafile=self.root / "etc/caretrace/ca.pem")
        with (
            subprocess.Popen(shlex.split(line), env=self._environment, text=True, **pipes) as process,
            httpx.Client(verify=trust, trust_env=False, timeout=PATIENCE_S) as pc,
        ):
            address = next(each.strip() for each in process.stderr if each.startswith("http"))
            shown = process.communicate(log_in(pc, address, "anna") + "\n", PATIENCE_S)[0]
        assert (process.returncode, "Anna Arzt" in shown) == (0, True), shown


class Pilot:
    """The four machines, and what their hospitals had before: certificates, a provider, and north's EHR."""

    def __init__(self, folder: Path, programs: Path, stack: ExitStack) -> None:
        self.folder = folder
        self.machines = {name: Machine(name, folder, programs) for name in FOUNDERS}
        self.north, self.south = self.machines["north"], self.machines["south"]
        hosts = ("localhost", "pacs.north.example", *(each.host for each in self.machines.values()))
        self._certificates = {host: self._certificate(host) for host in hosts}
        self.ehr: RealEhr = stack.enter_context(real_ehr(folder, free_port()))
        self.ehr_login: MockEhr = stack.enter_context(mock_ehr())
        others = {"https://login.north.example": self._provider(stack), "https://ehr.north.example": self._ehr(stack)}
        others['preset = "epic"'] = "\n".join(f'{name} = "{value}"' for name, value in VENDOR.settings.items())
        for machine in self.machines.values():
            machine.others = others
            self._hand_files_to(machine)
            stack.callback(machine.stop)

    def type_step(self, step: str, typed_by: tuple[str, ...]) -> None:
        for command in STEPS[step]:
            for name in typed_by[:1] if command.endswith(ONE_HOSPITAL) else typed_by:
                self.machines[name].type_in(command)
            if command.endswith("caretrace-jwks.json"):
                self.ehr_login.keys = json.loads((self.folder / "caretrace-jwks.json").read_text())["keys"]

    def _certificate(self, host: str) -> Path:
        (self.folder / host).mkdir()
        return make_certificate(self.folder / host, host, days=90)

    def _behind_tls(self, stack: ExitStack, inner: str) -> str:
        port, headers = free_port(), "proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Proto https;"
        location = f"location / {{ proxy_pass {inner}; {headers} }}"
        stack.enter_context(nginx(self.folder / f"nginx-{port}", port, self._certificates["localhost"], location))
        return f"https://localhost:{port}"

    def _provider(self, stack: ExitStack) -> str:
        port = free_port()
        issuer = self._behind_tls(stack, f"http://127.0.0.1:{port}")
        return stack.enter_context(real_provider(self.folder, port, self.north.url, self.south.url, issuer=issuer))

    def _ehr(self, stack: ExitStack) -> str:
        login = self.ehr_login
        login.origin = self._behind_tls(stack, login.origin)
        login.base, login.upstream, login.keys = f"{login.origin}/fhir", self.ehr.base, []
        login.mode = VENDOR()
        return login.origin

    def _hand_files_to(self, machine: Machine) -> None:
        etc = machine.root / "etc"
        for host, name in ((machine.host, "caretrace/gateway"), ("pacs.north.example", "pacs/pacs")):
            for kind in (".pem", ".key"):
                shutil.copy(self._certificates[host].with_suffix(kind), etc / f"{name}{kind}")
        for name in ("caretrace/ca.pem", "pacs/ca.pem"):
            (etc / name).write_text("".join(each.read_text() for each in self._certificates.values()))
        (etc / "caretrace/client-secret").write_text(f"{SECRET}\n")
        (etc / "caretrace/passphrase").write_text(f"{PASSPHRASE}\n")


def admit_otto(ehr: RealEhr) -> None:
    otto = ehr.create(patient("", "4711", "Weiß", "Otto"))["id"]
    ehr.create(entry("AllergyIntolerance", "", "Penicillin", otto, criticality="high", clinicalStatus=ACTIVE))
    ehr.create(entry("MedicationRequest", "", "Warfarin", otto))
    for each in range(45):
        value = {"value": each, "unit": "mg/dL"}
        ehr.create(entry("Observation", "", f"Test {each}", otto, valueQuantity=value, category=LABORATORY))


@pytest.fixture(scope="module")
def pilot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pilot]:
    built = tmp_path_factory.mktemp("wheel")
    with ExitStack() as stack:
        # A short name for the folder: the path of a Unix socket has 107 bytes.
        made = Pilot(tmp_path_factory.mktemp("g"), install(build_wheel(built), built / "installed"), stack)
        admit_otto(made.ehr)
        yield made


@pytest.fixture(scope="module")
def pc() -> Iterator[Browser]:
    with browsing() as browser:
        browser.resize(*DESKTOP)
        browser.command("Security.setIgnoreCertificateErrors", ignore=True)
        # The provider's own forms name a font on the internet.
        browser.command("Network.enable")
        browser.command("Network.setBlockedURLs", urls=["*fonts.googleapis.com*"])
        yield browser


def log_in_at(pc: Browser, machine: Machine, user: str) -> None:
    pc.command("Network.clearBrowserCookies")
    pc.open(machine.url)
    pc.write("[name=login]", user)
    pc.write("[name=password]", "any")
    pc.press("button", "Sign-in")
    pc.press("button", "Continue")
    pc.see("main[data-page] h1")
    pc.complaints()  # These are about the provider's forms.


@pytest.mark.parametrize("step", [each for each in STEPS if each[0] in TYPED_BY])
def test_each_step_works_as_the_page_says(pilot: Pilot, step: str) -> None:
    pilot.type_step(step, TYPED_BY[step[0]])


def test_a_physician_of_south_sees_the_allergy_that_only_norths_ehr_had(
    pilot: Pilot, pc: Browser, record_property: Callable[..., None]
) -> None:
    """The time from the first letter to the allergy is recorded as ``seconds``, because it depends on the machine."""
    assert pilot.north.ask("patient find 4711")["patients"] == []
    log_in_at(pc, pilot.south, "anna")

    began_ms = pc.run("return performance.now()")
    pc.write("#search [name=name]", "Otto Weiss")
    pc.write("#search [name=birth_date]", "9.2.1951")

    def is_found() -> bool:
        # On a busy machine, north may miss the 3 s. The page says so, and the physician searches again.
        pc.run("document.querySelector('#found').replaceChildren()")
        pc.press("button", "Emergency: ask all hospitals")
        return "Otto Weiß" in pc.see("#found:has(h2)")

    until(is_found)
    pc.press("#found .glass", "Open without consent")
    pc.write("textarea", SAID)
    pc.press("#glass button")
    pc.see("[data-section=allergies] [data-mark=danger]", "Penicillin")
    record_property("seconds", (pc.run("return performance.now()") - began_ms) / 1000)

    until(lambda: pc.run("return document.querySelector('#gaps')?.hidden ?? true"))
    pc.see("[data-section=medicines] .entry", "Warfarin")
    pc.see("#chart[aria-busy=false]")
    pc.press("[data-view=records]")
    pc.see("main", "Laboratory results (45)")
    check(pc)
    pilot.type_step(EMERGENCY, ("north",))
    until(lambda: pilot.north.ask("access cases --open")["cases"])
    (case,) = pilot.north.ask("access cases --open")["cases"]
    assert (case["actor_name"], case["hospital"]) == ("Anna Arzt", "South Hospital")
    assert pilot.north.ask("source problems")["problems"] == []


def test_the_trail_has_the_physician_and_what_rsyslog_has_sent(pilot: Pilot) -> None:
    message = dicom_message("4711^^^NORTH&amp;2.999.1&amp;ISO").decode().partition("\ufeff")[2]
    line = " ".join(message.replace(TIME, datetime.now(UTC).isoformat()).split())
    (pilot.north.root / "var/log/pacs/audit.log").write_text(f"{line}\n")
    (otto,) = pilot.north.ask("patient find 4711")["patients"]

    def looks() -> str:
        return str(pilot.north.ask(f"audit patient {otto['patient']}")["looks"])

    until(lambda: "Jörg Müller" in looks())
    assert "Anna Arzt" in looks()


def test_norths_privacy_officer_judges_the_emergency(pilot: Pilot, pc: Browser) -> None:
    log_in_at(pc, pilot.north, "olga")
    pc.press("[data-task=emergency] a")

    assert "Anna Arzt opened the records of Otto Weiß" in pc.see("[data-case]", SAID)
    pc.press("[data-case] button", "It was an emergency")
    pc.press("[data-case] button", "Record that it was an emergency")
    pc.see("#said", "Your decision is recorded")
    assert pilot.north.ask("access cases --open")["cases"] == []
