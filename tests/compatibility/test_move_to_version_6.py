"""A network of release 0.7.0 upgrades node by node, and votes for protocol version 6 while people write and read.

The people keep their programs of 0.5.0 to 0.7.0, and the hospitals their gateways.
"""

import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from caretrace.client.http import Json
from testnet.cluster import physician_token
from testnet.fhir_client import FhirClient
from tests.support.fixtures.move_to_version_6_fixtures import ask
from tests.support.founding import cold_key
from tests.support.past_release import VERSION_3, VERSION_4, VERSION_5, past_release
from tests.support.patience import pause
from tests.support.running_network import RunningNetwork, installed_program, running_network, until
from tests.support.upgrades import accept_upgrade, move_to
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]

VOTERS = ("north", "south", "east")
WITH_A_LIBRARY = pytest.mark.parametrize("release", [VERSION_4, VERSION_5], ids=["0.6.0", "0.7.0"])
EACH_RELEASE = pytest.mark.parametrize("release", [VERSION_3, VERSION_4, VERSION_5], ids=["0.5.0", "0.6.0", "0.7.0"])


def read_by_login(network: RunningNetwork, record: str, physician: int = 0) -> None:
    south = network.place("south")
    token = physician_token(network.cluster, south, physician)
    with closing(FhirClient(f"http://{south.gateway}/fhir", token)) as client:
        assert client.ask(f"/Observation/{record}")["status"] == "final"


def run_python(network: RunningNetwork, python: Path, *arguments: object) -> str:
    command = [python, *map(str, arguments)]
    folder = network.folder.parent
    done = subprocess.run(command, cwd=folder, env=network.environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def back_up(network: RunningNetwork, name: str) -> None:
    recipient = ask(network, f"backup key {name}.key --no-passphrase")["recipient"]
    ask(network, f"backup create {name}.backups --to {recipient} --home {network.place(name).home}")


@dataclass
class UpgradedNetwork:
    """The network, pia's records by name, and what happened during the upgrade."""

    network: RunningNetwork
    records: dict[str, str]
    reads: int = 0
    proposal: Json = field(default_factory=dict)
    ending_of_west: Json = field(default_factory=dict)
    violations: list[str] = field(default_factory=list)

    def with_program(self, release: str) -> RunningNetwork:
        return replace(self.network, program=past_release(release).program)

    def read(self, record: str = "north") -> None:
        """Read as another physician each time, so that no permit is reused."""
        self.reads += 1
        read_by_login(self.network, self.records[record], self.reads)

    def proved_reads(self, node: str = "east") -> list[Json]:
        proved = ask(self.network, f"audit patient pia --prove --node {node}")
        assert proved["complete"] is True
        return [each for each in proved["entries"] if each["served"] and each.get("logged_in")]

    def upgrade(self) -> None:
        """Upgrade three nodes, vote, and upgrade the fourth only after the vote has stopped it."""
        network = self.network
        west = self.network.place("west")
        with Workload(network, seed=60, clients=2, pause_s=1.0, names=VOTERS) as work, ThreadPoolExecutor(1) as pool:
            for name in VOTERS:
                network.restart(name)
                work.goes_on(4)
                until(lambda: all(peer["connected"] for peer in network.status("south")["peers"]))
                self.read()
            vote = pool.submit(move_to, network, 6, *VOTERS)
            while not vote.done():
                self.read()
                pause(2)
            self.proposal = vote.result()
            until(lambda: west.pid is None)
            self.ending_of_west = json.loads((west.home / "run" / "ending.json").read_text())
            self.read()
            network.start("west")
            work.goes_on(4)
        self.violations = work.found()
        self.network = replace(network, is_one_story=True)


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[UpgradedNetwork]:
    # A short name: the path of a Unix socket has 107 bytes. A real genesis has version 3.
    folder = tmp_path_factory.mktemp("u") / "net"
    options = ("--no-people", "--gateway", "--protocol", "3")
    with running_network(folder, *options, program=past_release(VERSION_5).program) as old:
        old.enrol()
        for to in ("south", "east --action correct", "west --action correct"):
            ask(old, f"consent grant --patient pia --as pia --to {to} --purpose TREAT --node north")
        records = {"north": old.add_record()}
        for version, holder in ((4, "east"), (5, "west")):
            accept_upgrade(old, version, *VOTERS, notices=("10s", "80s", "5m"))
            until(lambda: time.time() * 1000 > old.status("north")["protocol"].get("upgrade", {}).get("at_ms", 0), 400)
            records[holder] = old.add_record(node=holder)  # This makes the version's first block.
        back_up(old, "east")
        upgraded = UpgradedNetwork(replace(old, program=installed_program()), records)
        upgraded.read()
        upgraded.upgrade()
        yield upgraded


@pytest.fixture(scope="module")
def disclosed(upgraded: UpgradedNetwork) -> Json:
    """The trail's line of a disclosure."""
    return upgraded.proved_reads()[-1]


@pytest.fixture(scope="module")
def erased(upgraded: UpgradedNetwork) -> str:
    """A record that was disclosed and then erased."""
    network = upgraded.network
    record = upgraded.records["erased"] = network.add_record()
    upgraded.read("erased")
    ask(network, f"record erase {record} --as pia --node north")
    return record


def test_no_write_is_lost_and_every_node_proves_every_read(upgraded: UpgradedNetwork) -> None:
    network = upgraded.network

    assert upgraded.violations == []
    for name in network.names:
        permitted, *_, disclosed = reads = upgraded.proved_reads(name)
        assert len({each["actor"] for each in reads}) == upgraded.reads
        assert permitted["transaction"] != permitted["served_transaction"]
        assert disclosed["transaction"] == disclosed["served_transaction"]
        assert network.status(name)["protocol"]["version"] == 6
        assert ask(network, f"ledger verify --node {name}")["ok"] is True
        assert ask(network, f"vault verify --node {name}")["ok"] is True
    assert ask(network, f"access login {disclosed['access'][:10]} --node south")["access"] == disclosed["access"]


def test_a_node_of_0_7_0_is_named_to_the_voters_stops_and_serves_after_its_upgrade(upgraded: UpgradedNetwork) -> None:
    assert (upgraded.proposal["left_behind"], upgraded.ending_of_west["code"]) == (["west"], "program.too_old")
    # It would name a release only if version 6 were the newest that a peer supports.
    assert "install a newer CareTrace" in upgraded.network.log("west")
    upgraded.read("west")


@EACH_RELEASE
def test_older_programs_write_read_and_list_a_disclosure(
    upgraded: UpgradedNetwork, disclosed: Json, release: str, tmp_path: Path
) -> None:
    old = upgraded.with_program(release)

    ask(old, "consent grant --patient pia --as pia --to ben --purpose TREAT --node north")
    ask(old, f"record get {disclosed['record']} --purpose TREAT --as ben --out {tmp_path}/read --node south")

    assert json.loads((tmp_path / "read").read_text())["status"] == "final"
    assert disclosed in ask(old, "audit patient pia --node north")["entries"]
    assert ask(old, f"access show {disclosed['access'][:10]} --node north")["transaction"] == disclosed["transaction"]


@WITH_A_LIBRARY
def test_older_proofs_say_that_they_cannot_explain_a_disclosure(
    upgraded: UpgradedNetwork, disclosed: Json, release: str, tmp_path: Path
) -> None:
    old = upgraded.with_program(release)
    past = past_release(release)
    transaction = disclosed["transaction"]
    ask(old, f"receipt get {transaction} --out {tmp_path}/receipt --node north")
    ask(old, f"patient export --as pia --out {tmp_path}/export --node north")
    library = f"import caretrace; print(caretrace.Client('east').trails.of_patient('{disclosed['patient']}').lines)"

    proved = old.run("audit", "patient", "pia", "--prove", "--node", "east")
    exported = run_python(old, past.python, past.folder / "scripts" / "verify_export.py", tmp_path / "export")

    assert proved.returncode == 0, proved.stderr
    warning = f"{transaction[:12]}: a line of a newer kind, not explained here (access.disclosed)"
    for said in (proved.stdout + proved.stderr, exported):
        assert warning in " ".join(said.split())
    assert transaction in run_python(old, past.python, "-c", library)


def test_0_5_0_refuses_to_prove_a_trail_with_a_disclosure(upgraded: UpgradedNetwork) -> None:
    done = upgraded.with_program(VERSION_3).run("audit", "patient", "pia", "--prove", "--node", "east", "--json")

    assert json.loads(done.stdout)["error"]["code"] == "receipt.invalid"


@EACH_RELEASE
def test_older_programs_list_the_reader_of_an_erased_record_and_refuse_its_certificate(
    upgraded: UpgradedNetwork, erased: str, release: str, tmp_path: Path
) -> None:
    new = upgraded.network
    old = upgraded.with_program(release)
    show = f"record erasure {erased} --node north"
    verify = f"receipt verify {tmp_path}/new --genesis {new.folder}/genesis.json"
    ask(new, f"{show} --out {tmp_path}/new")
    (reader,) = ask(new, verify)["readers"]

    made = old.run(*f"{show} --out {tmp_path}/old".split())
    checked = old.run(*verify.split())

    assert [each["reader"] for each in ask(old, show)["readers"]] == [reader["reader"]]
    assert 0 not in (made.returncode, checked.returncode)
    assert "install CareTrace 0.8.0" in made.stderr
    assert "version 1 is not known" in checked.stderr


@WITH_A_LIBRARY
def test_older_examples_run_with_their_own_library_and_show_disclosures_with_todays(
    upgraded: UpgradedNetwork, disclosed: Json, release: str
) -> None:
    network = upgraded.network
    past = past_release(release)
    todays = installed_program().with_name("python")
    examples = past.folder / "examples"

    for python in (past.python, todays):
        said = run_python(network, python, examples / "consent_and_read.py")
        told = dict(line.split(": ", 1) for line in said.splitlines())
        assert ("HbA1c 6.1 %" in told["read"], told["refused"]) == (True, "consent.denied")
        assert "served" in run_python(network, python, examples / "check_trail.py", "south", told["patient"])
        (network.folder.parent / "last-block").unlink(missing_ok=True)
        follow = ["timeout", "300", python, examples / "follow_events.py", "east"]
        with subprocess.Popen(
            follow, cwd=network.folder.parent, env=network.environment, stdout=subprocess.PIPE, text=True
        ) as follower:
            assert any(told["patient"] in line for line in follower.stdout), "it gets past the disclosures"
            follower.terminate()
    assert disclosed["actor"] in run_python(network, todays, examples / "check_trail.py", "east", disclosed["patient"])


def test_backups_from_before_and_after_the_upgrade_restore(upgraded: UpgradedNetwork) -> None:
    network = replace(upgraded.network, is_one_story=False)
    back_up(network, "north")

    for name in ("east", "north"):
        home = network.place(name).home
        records = ask(network, f"vault verify --node {name}")["records"]
        network.kill(name)
        shutil.rmtree(home)
        keys = f"--key {name}.key --organisation-key {cold_key(network, name)}"
        ask(network, f"restore {name}.backups {keys} --home {home}")
        network.start(name)
        until(lambda home=home: network.is_level() and not (home / "restored").exists())
        verified = ask(network, f"vault verify --node {name}")

        assert (verified["ok"], verified["records"]) == (True, records)
        upgraded.read(name)
        assert len({each["actor"] for each in upgraded.proved_reads(name)}) == upgraded.reads
