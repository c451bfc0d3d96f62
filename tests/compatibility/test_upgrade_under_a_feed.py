"""A network of the previous release upgrades node by node, while two hospitals treat one patient and send HL7 v2.

Networks of earlier releases upgrade all their nodes at one time.
"""

import os
import shutil
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import date
from pathlib import Path

import pytest

from caretrace.protocol.versions import RELEASED
from node.hospital.backup.journal.restore_point import read_restore_point
from node.settings.home import Home
from testnet.chart_page import ChartPageClient
from testnet.cluster import await_gateways, gateway_pid, start_gateways
from tests.support.feeding_hospital import ALLERGIES, MRNS, Hospital
from tests.support.fixtures.stored_homes_fixtures import await_owed_entries
from tests.support.jumping_clock import build_clock, give_clock, needs_compiler
from tests.support.own_backups import back_up_with_a_journal, keep_only_the_first_backup, new_backup_key
from tests.support.past_release import (
    PREVIOUS,
    RELEASE_0_8,
    RELEASE_0_8_2,
    RELEASE_0_9,
    RELEASE_0_10,
    RELEASE_0_11,
    RELEASE_0_12,
    RELEASE_0_13,
    past_release,
)
from tests.support.running_network import RunningNetwork, installed_program, running_network, until
from tests.support.settled_charts import await_charts
from tests.support.upgrades import accept_upgrade, skip_the_notice, vote_for_treatments

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_compiler]

VIRAL_LOAD = "20447-9^HIV 1 RNA^LN"
OPT_OUT = f"CON|1|001{'|' * 9}R"
PHYSICIANS = {"north": "nora", "south": "sven", "east": "emma"}
PROTOCOLS = {RELEASE_0_13: "8", PREVIOUS: "9"}
"""The protocol version with which a release's network begins. For earlier releases it is 6."""


@contextmanager
def network_with_feeds(release: str, folder: Path) -> Iterator[tuple[RunningNetwork, list[Hospital]]]:
    """Start a network of an earlier release, in which north and south have admitted one patient."""
    options = ("--no-people", "--gateway", "--protocol", PROTOCOLS.get(release, "6"))
    clock = build_clock(folder.parent)
    with running_network(folder, *options, program=past_release(release).program, environment=clock) as old:
        for name in old.names:
            give_clock(old, name)
        hospitals = [Hospital(old, name, mrn) for name, mrn in MRNS.items()]
        vote_for_treatments(old)
        for hospital in hospitals:
            hospital.connect_feed()
        await_charts(old)
        for hospital in hospitals:
            hospital.admit()
        await_charts(old)
        yield old, hospitals


def upgrade_under_the_feeds(new: RunningNetwork, name: str, hospitals: list[Hospital]) -> None:
    """Each feed sends a result just before the node stops, and another while it is down."""
    for hospital in hospitals:
        hospital.add_result()
    new.ask("stop", "--force", "--home", str(new.place(name).home))
    with ThreadPoolExecutor() as pool:
        deliveries = [pool.submit(hospital.add_result) for hospital in hospitals]
        new.start(name)
    for delivery in deliveries:
        delivery.result()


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
            summary = client.ask(f"/Patient/{patient['id']}/$summary")
            everything = [*client.pages(f"/Patient/{patient['id']}/$everything?_count=100")]
            for bundle in (str(summary), str(everything)):
                assert ALLERGIES[other.name] in bundle
                assert "OperationOutcome" not in bundle
        pages = ChartPageClient(f"http://{reader.network.place(reader.name).gateway}")
        assert pages.load_first_screen(other.chart)


def send_and_read(north: Hospital, south: Hospital) -> None:
    """Each hospital repeats the allergy, corrects its last result, and adds one."""
    for each in (north, south):
        each.send_adt("A08")
        each.send_result(len(each.results))
        each.add_result()
    read_in_both_directions(north, south)


def export_with_both_programs(old: RunningNetwork, new: RunningNetwork, chart: str, folder: Path) -> None:
    """The old command reads all that is listed, and fails if one read is refused."""
    new.enrol()
    export = ("record", "export", "--patient", chart, "--purpose", "TREAT", "--as", "ben", "--node", "south")
    before = old.ask(*export, "--out", str(folder / "old"))
    today = new.ask(*export, "--out", str(folder / "new"))
    assert len(before["records"]) == len(today["records"]) > 0


def share_a_record(old: RunningNetwork, patient: str, custodian: str, reader: str) -> tuple[str, str]:
    """Let a new patient share with another hospital's physician. Return her record and her consent."""
    physician = PHYSICIANS[reader]
    old.ask("key", "new", patient, "--no-passphrase")
    old.ask("key", "new", physician, "--kind", "practitioner", "--no-passphrase")
    old.ask("practitioner", "enrol", physician, "--role", "physician", "--node", reader)
    old.ask("patient", "register", "--as", patient, "--node", custodian)
    record = old.add_record(patient, custodian)
    grant = ("consent", "grant", "--patient", patient, "--to", physician, "--purpose", "TREAT")
    return record, old.ask(*grant, "--node", custodian)["consent"]


def assert_revocation_holds(network: RunningNetwork, record: str, reader: str, *revocation: str) -> None:
    read = ("record", "get", record, "--purpose", "TREAT", "--as", PHYSICIANS[reader], "--node", reader)
    assert "Observation" in network.run(*read).stdout

    network.ask("consent", "revoke", *revocation)
    network.settle()

    assert network.refusal(*read, "--out", "refused.json", exit_code=4)["code"] == "consent.denied"


def assert_exclusion_holds(patient: str, born: str, home: Hospital, other: Hospital) -> None:
    """A topic that she keeps private at her own hospital closes at both, for the physicians of both."""
    hospitals = [
        Hospital(hospital.network, hospital.name, f"{hospital.mrn}{born}", patient.title(), born, hospital.port)
        for hospital in (home, other)
    ]
    traits = ("--given", patient.title(), "--family", "Lind", "--born", date.fromisoformat(born).isoformat())
    home.ask("patient", "name", hospitals[0].mrn, "--patient", patient, *traits)
    for hospital in hospitals:
        hospital.admit()
        hospital.send_result(2, VIRAL_LOAD)
    await_charts(home.network)
    all_values = sorted(value for hospital in hospitals for value in hospital.results.values())
    assert [hospital.readable_values() for hospital in hospitals] == [all_values] * 2

    home.ask("consent", "exclude", "--patient", patient, "--sensitivity", "HIV")
    home.network.settle()

    crp_values = [hospital.results[1] for hospital in hospitals]
    assert [hospital.readable_values() for hospital in hospitals] == [crp_values] * 2


def backups_of(hospital: Hospital) -> Path:
    return hospital.network.folder.parent / f"backups-{hospital.name}"


def lose_the_disk_and_restore(network: RunningNetwork, hospital: Hospital) -> None:
    """Restore the first backup, which the old release has made, and all later results from its journal."""
    home = network.place(hospital.name).home
    network.kill(hospital.name)
    shutil.rmtree(home)
    keep_only_the_first_backup(backups_of(hospital))
    organisation_key = network.folder / "cold" / f"{hospital.name}-organisation.key"
    keys = ("--key", "backup.key", "--organisation-key", str(organisation_key))
    network.ask("restore", str(backups_of(hospital)), *keys, "--home", str(home))
    assert read_restore_point(Home(home)).is_whole
    give_clock(network, hospital.name)
    network.start(hospital.name)


def assert_the_old_release_serves_no_record_of(old: RunningNetwork, new: RunningNetwork, record: str) -> None:
    """The network is upgraded, and an operator starts 0.13.2 again. Ada could read this record of hers before."""
    read = ("record", "get", record, "--purpose", "PATRQT", "--as", "ada", "--node", "north")
    home = ("--home", str(new.place("north").home))
    new.ask("stop", "--force", *home)
    with old.begin("start", *home) as rolled_back:
        try:
            until(lambda: "Install the newer release" in old.run("status", "--node", "north").stdout)
            refused = old.run(*read)
        finally:
            rolled_back.terminate()
            rolled_back.communicate()
    new.start("north")

    assert refused.returncode != 0
    assert "Observation" not in refused.stdout
    assert "Observation" in new.run(*read).stdout


def assert_a_stop_ends_a_grant_of_the_old_release(network: RunningNetwork, record: str) -> None:
    """Under version 9, Lena stops what she has shared under 0.13.2, and then shares again."""
    assert_revocation_holds(network, record, "east", "--to", "emma", "--as", "lena", "--node", "north")
    network.ask("consent", "grant", "--patient", "lena", "--to", "emma", "--purpose", "TREAT", "--node", "north")
    network.settle()

    read = network.run("record", "get", record, "--purpose", "TREAT", "--as", "emma", "--node", "east")
    trail = network.ask("audit", "patient", "lena", "--prove", "--node", "north")

    assert "Observation" in read.stdout
    assert trail["complete"]
    assert "stop-sharing" in [entry["action"] for entry in trail["entries"]]


def read_in_an_emergency(network: RunningNetwork, patient: str, record: str, reader: str) -> str:
    """Return the emergency in which a hospital's physician has read the record."""
    by = ("--as", PHYSICIANS[reader], "--node", reader)
    opened = network.ask(
        "access", "emergency", "--patient", patient, "--reason", "OVRER", "--words", "unconscious", *by
    )
    assert "Observation" in network.run("record", "get", record, "--case", opened["case"], *by).stdout
    return opened["case"]


def assert_the_trail_has_one_read_in(network: RunningNetwork, patient: str, case: str) -> None:
    trail = network.ask("audit", "patient", patient, "--prove", "--node", "north")

    assert trail["complete"]
    assert [each["action"] for each in trail["entries"] if each.get("case") == case] == ["emergency", "read"]


def move_to_newest_version_under_the_feeds(network: RunningNetwork, hospitals: list[Hospital]) -> None:
    accept_upgrade(network, RELEASED, "north", "south", "east")
    for hospital in hospitals:
        hospital.add_result()
    skip_the_notice(network)

    def has_moved() -> bool:
        for hospital in hospitals:
            hospital.add_result()
        return network.status("north")["protocol"]["version"] == RELEASED

    until(has_moved, 400, every_s=2)


def assert_nothing_is_left_to_repair(hospitals: list[Hospital]) -> None:
    for hospital in hospitals:
        assert hospital.ask("vault", "verify")["ok"]
        assert not hospital.ask("patient", "worklist")["tasks"]
        assert "Traceback" not in hospital.network.log(hospital.name)


def test_charts_backups_and_journals_outlast_an_upgrade_from_the_previous_release_node_by_node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("u") / "net"
    with ExitStack() as processes, network_with_feeds(PREVIOUS, folder) as (old, hospitals):
        new = replace(old, program=installed_program())
        north, south = hospitals
        record_at_north, consent = share_a_record(old, "ada", "north", reader="south")
        record_at_south, _ = share_a_record(old, "mona", "south", reader="north")
        recipient = new_backup_key(old)
        for hospital in hospitals:
            back_up_with_a_journal(old, hospital.name, backups_of(hospital), recipient)

        upgrade_under_the_feeds(new, "north", hospitals)
        read_in_both_directions(north, south)
        send_and_read(north, south)
        upgrade_gateway(new, "north", processes)
        send_and_read(north, south)

        # Each program revokes at a node of the other release.
        assert_revocation_holds(old, record_at_north, "south", consent, "--as", "ada", "--node", "north")
        assert_revocation_holds(new, record_at_south, "north", "--to", "nora", "--as", "mona", "--node", "south")
        assert_exclusion_holds("ada", "19511123", north, south)
        assert_exclusion_holds("mona", "19920716", south, north)

        # Only the previous release has written to this journal.
        lose_the_disk_and_restore(new, south)
        upgrade_gateway(new, "south", processes)
        read_in_both_directions(north, south)
        send_and_read(north, south)
        assert old.ask("ledger", "verify", "--node", "west")["ok"]

        Hospital(old, "north", "4712", "Olga", "19660228", north.port).send("ADT^A31", OPT_OUT)
        for name in ("east", "west"):
            upgrade_under_the_feeds(new, name, hospitals)
        read_in_both_directions(north, south)
        export_with_both_programs(old, new, north.chart, folder.parent)
        send_and_read(north, south)

        # Both releases have written to this one.
        lose_the_disk_and_restore(new, north)
        read_in_both_directions(north, south)
        send_and_read(north, south)
        assert_nothing_is_left_to_repair(hospitals)


def test_a_node_works_beside_those_of_the_previous_release_also_without_a_quorum(tmp_path_factory):
    folder = tmp_path_factory.mktemp("u") / "net"
    with network_with_feeds(PREVIOUS, folder) as (old, hospitals):
        new = replace(old, program=installed_program())
        north, south = hospitals
        record_at_north, consent = share_a_record(old, "ada", "north", reader="south")
        record_at_south, _ = share_a_record(old, "mona", "south", reader="north")

        upgrade_under_the_feeds(new, "north", hospitals)
        send_and_read(north, south)

        # Each program revokes at a node of the other release.
        assert_revocation_holds(old, record_at_north, "south", consent, "--as", "ada", "--node", "north")
        assert_revocation_holds(new, record_at_south, "north", "--to", "nora", "--as", "mona", "--node", "south")

        old.kill("east", "west")
        until(lambda: all(new.status(name).get("in_outage") for name in MRNS))
        cases = {
            "ada": read_in_an_emergency(old, "ada", record_at_north, "south"),
            "mona": read_in_an_emergency(new, "mona", record_at_south, "north"),
        }
        # With two nodes of each release, every quorum needs both.
        new.start("east")
        old.start("west")
        await_owed_entries(new)
        new.settle()

        for patient, case in cases.items():
            assert_the_trail_has_one_read_in(new, patient, case)
        assert old.ask("ledger", "verify", "--node", "west")["ok"]
        assert_nothing_is_left_to_repair(hospitals)


@pytest.mark.older_release
def test_the_choices_and_charts_of_0_13_2_outlast_an_upgrade_of_all_nodes_and_a_vote(tmp_path_factory):
    folder = tmp_path_factory.mktemp("u") / "net"
    with network_with_feeds(RELEASE_0_13, folder) as (old, hospitals):
        new = replace(old, program=installed_program())
        record_of_ada, _ = share_a_record(old, "ada", "north", reader="south")
        record_of_lena, _ = share_a_record(old, "lena", "north", reader="east")

        old.ask("testnet", "down")
        new.ask("testnet", "up")

        assert_the_old_release_serves_no_record_of(old, new, record_of_ada)
        read_in_both_directions(*hospitals)
        move_to_newest_version_under_the_feeds(new, hospitals)
        send_and_read(*hospitals)
        assert_a_stop_ends_a_grant_of_the_old_release(new, record_of_lena)
        assert_nothing_is_left_to_repair(hospitals)


@pytest.mark.older_release
@pytest.mark.parametrize("release", [RELEASE_0_8, RELEASE_0_8_2, RELEASE_0_9, RELEASE_0_10, RELEASE_0_11, RELEASE_0_12])
def test_both_hospitals_read_and_correct_the_charts_that_an_earlier_release_has_stored(release, tmp_path_factory):
    folder = tmp_path_factory.mktemp("u") / "net"
    with network_with_feeds(release, folder) as (old, hospitals):
        new = replace(old, program=installed_program())

        old.ask("testnet", "down")
        new.ask("testnet", "up")

        read_in_both_directions(*hospitals)
        send_and_read(*hospitals)
        move_to_newest_version_under_the_feeds(new, hospitals)
        send_and_read(*hospitals)
        assert_nothing_is_left_to_repair(hospitals)
