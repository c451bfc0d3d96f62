"""A year of a hospital network: one event after the other, while patients and staff use it all the time.

Each event raises the alarm that its operator should see, and the alarm is gone afterwards. At the end of the year every
member still has everything that was acknowledged.
"""

import json
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Grant
from caretrace.protocol.epochs import load_epochs
from caretrace.protocol.receipt import verify_receipt
from tests.support.alarms import alarms
from tests.support.built_package import build_wheel, install
from tests.support.disk_damage import lose_everything
from tests.support.fixtures.moved_nodes_fixtures import move, where
from tests.support.fixtures.voted_members_fixtures import decide, membership
from tests.support.founding import cold_key, found, make_home
from tests.support.patched_node import KNOWS_VERSION_0_ALONE, patched_node
from tests.support.raw_transactions import caller, provision, refusal_of
from tests.support.record_workload import Clinic
from tests.support.running_network import RunningNetwork, remove, until
from tests.support.upgrades import accept_upgrade
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long]

FOUNDERS = ("north", "south", "east", "west")
PAUSE_S = 2.0  # Five nodes share the machine, and those that come back have to catch up.


@dataclass
class Year:
    """The network, the people who use it, and the hospitals that are members now."""

    network: RunningNetwork
    clients: Workload
    clinic: Clinic
    files: Path
    members: list[str] = field(default_factory=lambda: list(FOUNDERS))
    has_failed: bool = False

    @contextmanager
    def part(self) -> Iterator[None]:
        """Skip what builds on a part that has failed."""
        if self.has_failed:
            pytest.skip("an earlier part of the year has failed")
        self.has_failed = True
        yield
        self.has_failed = False


@pytest.fixture(scope="module")
def year(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Year]:
    """Four hospitals install CareTrace and found a network, and their people begin to use it."""
    files = tmp_path_factory.mktemp("files")
    program = install(build_wheel(files), files / "installed") / "caretrace"
    # A short name: the path of a Unix socket has 107 bytes.
    network = RunningNetwork(tmp_path_factory.mktemp("y"), program=program)
    try:
        found(network, FOUNDERS, later=["harbour"], protocol=0)
        for name in FOUNDERS:
            shutil.copy(network.folder / "genesis.json", network.place(name).home)
            network.start(name)
        until(lambda: all(map(network.is_ready, FOUNDERS)))
        network.enrol()
        permit(network, "ben", "read")
        for hospital in ("south", "east", "west"):
            permit(network, hospital, "correct")
        clients = Workload(network, seed=1, clients=3, pause_s=PAUSE_S, names=("north", "south", "east"))
        # These two lose no records this year.
        with clients, Clinic(network, ("south", "east")) as clinic:
            yield Year(network, clients, clinic, files)
    finally:
        remove(network)


def permit(network: RunningNetwork, who: str, action: str) -> None:
    grant = ("consent", "grant", "--patient", "pia", "--to", who, "--action", action, "--purpose", "TREAT")
    network.ask(*grant, "--node", "north")


def warned(network: RunningNetwork, name: str, alarm: str, advice: str = "") -> None:
    """Wait until a node's figures raise an alarm; its doctor then gives this advice."""
    until(lambda: alarm in alarms(network, name), tell=lambda: str(alarms(network, name)))
    if advice:
        findings = network.ask("doctor", "--node", name, exit_code=8)["findings"]
        assert any(advice in finding["try_this"] for finding in findings), str(findings)


@contextmanager
def running(network: RunningNetwork, *command: str) -> Iterator[None]:
    """Run a node that will not be ready before something else has happened, and stop it."""
    node = network.begin(*command)
    try:
        yield
    finally:
        node.terminate()
        node.communicate()


@contextmanager
def following(network: RunningNetwork, name: str, *, may_vote: bool = False) -> Iterator[None]:
    """Run a node that does not know any more what it has voted, from when it has the ledger again.

    With ``may_vote``, it need not notice that: its blocks may arrive before the answers that name its old votes.
    """
    height = network.status("south")["height"]
    with running(network, "start", "--home", str(network.place(name).home)):
        until(lambda: height_of(network, name) >= height)
        until(lambda: network.is_ready(name) or "it is non-voting and" in str(network.status(name).get("why_not")))
        if not (may_vote and network.is_ready(name)):
            warned(network, name, "CareTraceNotReady", "caretrace members rekey")
        yield


def height_of(network: RunningNetwork, name: str) -> int:
    try:
        return int(network.status(name)["height"])
    except CareTraceError:
        return -1  # It starts, or begins again with the ledger that it has fetched.


def harbour_joins(year: Year) -> None:
    network = year.network
    home = year.network.place("harbour").home
    invite = str(year.files / "harbour.invite")
    make_home(network, "harbour", "--no-passphrase")
    network.ask("members", "invite", "harbour", "--node", "north", "--out", invite)
    with running(network, "join", invite, "--home", str(home)):
        warned(network, "harbour", "CareTraceNotReady", "once the members have admitted it")
        assert decide(network, "admit", str(home / "card.json")) == "accepted"
        until(lambda: membership(network.node("harbour")) == "admitted as observer")
    network.start("harbour")
    assert decide(network, "role", "harbour", "validator") == "accepted"
    until(lambda: membership(network.node("harbour")) == "validator")
    year.members.append("harbour")


def the_members_vote_for_version_1_and_west_has_an_old_program(year: Year) -> None:
    network = year.network
    network.ask("stop", "--force", "--home", str(network.place("west").home))
    with patched_node(network, "west", KNOWS_VERSION_0_ALONE):
        until(lambda: network.is_ready("west"))
        proposed = accept_upgrade(network, 1, "north", "south", "east", "harbour", notices=("80s", "5m"))
        assert proposed["left_behind"] == ["west"]
        warned(network, "west", "CareTraceProgramTooOld", "install a newer CareTrace")
        network.restart("west")


def somebody_steals_the_keys_of_souths_node(year: Year) -> None:
    network = year.network
    network.ask("members", "rekey", "--node", "south", "--key", cold_key(network, "south"))
    warned(network, "north", "CareTraceNoSpareValidator")
    warned(network, "south", "CareTraceNotReady", "restart it")
    network.restart("south")


def somebody_steals_pias_phone(year: Year) -> None:
    network = year.network
    thief = caller(network, "pia", "north")
    network.ask("key", "rotate", "pia", "--node", "north")
    assert refusal_of(network, "north", thief.call("consent.grant", Grant(provision(), None))) == "tx.payer_unbound"


def east_moves_to_another_address(year: Year) -> None:
    network = year.network
    network.ask("stop", "--force", "--home", str(network.place("east").home))
    warned(network, "north", "CareTraceNoSpareValidator")
    address = move(network, "east")
    until(lambda: where(network, "east", "south") == address)


def west_loses_the_disk_with_its_ledger(year: Year) -> None:
    network = year.network
    home = year.network.place("west").home
    network.kill("west")
    lose_everything(home / "data")
    with following(network, "west", may_vote=True):
        network.ask("members", "rekey", "--node", "west", "--key", cold_key(network, "west"))
    network.start("west")


def norths_machine_burns_and_is_restored_from_last_nights_backup(year: Year) -> None:
    network = year.network
    home = year.network.place("north").home
    backups = str(year.files / "backups")
    key = str(year.files / "backup.key")
    recipient = network.ask("backup", "key", key, "--no-passphrase")["recipient"]
    permit(network, "east", "share")
    saved = network.add_record()
    network.ask("backup", "create", backups, "--to", recipient, "--home", str(home))
    late = network.add_record()
    network.ask("record", "hold", late, "--node", "east")
    network.kill("north")
    shutil.rmtree(home)
    warned(network, "south", "CareTraceNoSpareValidator")

    network.ask("restore", backups, "--key", key, "--home", str(home))
    with following(network, "north"):
        network.ask("members", "rekey", "--home", str(home), "--key", cold_key(network, "north"))
    network.start("north")
    missing = network.ask("vault", "verify", "--node", "north", exit_code=6)["damaged"]
    restored = network.ask("vault", "verify", "--fetch", "--node", "north")["restored"]

    assert [each["record"] for each in missing] == restored == [late]
    content = (network.folder / "result.json").read_text()
    year.clinic.records |= {saved: content, late: content}


def version_1_has_begun(year: Year) -> None:
    network = year.network
    until(lambda: {network.status(name)["protocol"]["version"] for name in year.members} == {1}, 400)


def west_leaves_and_harbour_takes_its_records(year: Year) -> None:
    network = year.network
    permit(network, "harbour", "share")
    record = network.add_record(node="west")
    network.ask("record", "hold", record, "--node", "harbour")
    assert decide(network, "remove", "west", "--force", voters=("south", "east", "harbour")) == "accepted"
    year.members.remove("west")
    warned(network, "west", "CareTraceNotReady", "its name cannot be used again")
    network.ask("stop", "--force", "--home", str(network.place("west").home))
    year.clinic.records[record] = (network.folder / "result.json").read_text()


EVENTS = (
    harbour_joins,
    the_members_vote_for_version_1_and_west_has_an_old_program,
    somebody_steals_the_keys_of_souths_node,
    somebody_steals_pias_phone,
    east_moves_to_another_address,
    west_loses_the_disk_with_its_ledger,
    norths_machine_burns_and_is_restored_from_last_nights_backup,
    version_1_has_begun,
    west_leaves_and_harbour_takes_its_records,
)


# A test for each event: on a busy machine the year takes longer than any test may.
@pytest.mark.parametrize("event", EVENTS, ids=lambda event: event.__name__)
def test_an_event_raises_its_alarm_and_then_all_is_well_again(year: Year, event: Callable[[Year], None]) -> None:
    def raised() -> dict[str, set[str]]:
        return {name: alarms(year.network, name) for name in year.members}

    with year.part():
        event(year)
        until(lambda: not any(raised().values()), tell=lambda: str(raised()))
        year.clients.goes_on(3)
        year.clinic.goes_on()


def test_at_the_end_every_member_holds_all_that_clients_were_told(year: Year) -> None:
    network = year.network
    with year.part():
        year.clinic.stop()
        year.clients.stop()

        assert year.clients.found() == []
        until(lambda: network.is_level(*year.members))
        for name in year.members:
            assert network.ask("ledger", "verify", "--node", name)["ok"]
            assert network.ask("vault", "verify", "--node", name)["ok"]
            assert network.ask("doctor", "--node", name)["well"]


def test_at_the_end_every_receipt_verifies_and_every_trail_is_complete(year: Year) -> None:
    network = year.network
    harbour = year.network.node("harbour")
    with year.part():
        epochs = load_epochs(harbour.get_bytes("/v1/epochs"), network.genesis)
        for client in year.clients.clients:
            audit = ("audit", "patient", encode_did(client.patient.key), "--whole-ledger", "--node", "harbour")
            trail = {line["transaction"]: line["code"] for line in network.ask(*audit)["entries"]}
            for told in client.acknowledged:
                receipt = harbour.get_bytes(f"/v1/transactions/{told.tx_id}/receipt")
                assert verify_receipt(receipt, network.genesis, epochs).outcome.code == told.code
                assert trail[told.tx_id] == told.code


def test_at_the_end_pia_takes_her_file_home_and_anybody_can_verify_it(year: Year, tmp_path: Path) -> None:
    network = year.network
    clinic = year.clinic
    file = tmp_path / "file"
    with year.part():
        network.ask("patient", "export", "--as", "pia", "--out", str(file), "--node", "north")
        records = json.loads((file / "records.json").read_text())
        trail = {line["transaction"] for line in json.loads((file / "trail.json").read_text())}

        subprocess.run([sys.executable, str(file / "verify_export.py")], check=True)
        # One whose answer got lost was added all the same.
        assert clinic.records.items() <= {each["record"]: (file / each["file"]).read_text() for each in records}.items()
        assert set(clinic.readings) <= trail
