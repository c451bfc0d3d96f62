"""The homes, backups, wallets and files in ``releases``, which the real old programs wrote, open with today's."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from zipfile import ZipFile

import pytest

from caretrace.protocol.consent import Grant
from node.hospital.backup.journal.restore_point import read_restore_point
from node.settings.home import Home
from tests.support.feeding_hospital import ALLERGIES, MRNS
from tests.support.fixtures.move_to_version_6_fixtures import ask
from tests.support.fixtures.stored_homes_fixtures import (
    await_owed_entries,
    feeding_hospital,
    read_by_the_patient,
    started,
)
from tests.support.raw_transactions import caller, outcome_of, provision
from tests.support.running_network import RunningNetwork, until
from tests.support.settled_charts import await_charts
from tests.support.source_tree import ROOT
from tests.support.stored_files import (
    PASSPHRASE,
    STORED_RELEASES,
    Stored,
    has_journal,
    has_stated_files,
    unpack_release,
)

pytestmark = pytest.mark.cluster


def releases_from(least_version: int) -> list[str]:
    return [release for release, (_, version) in STORED_RELEASES.items() if version >= least_version]


@pytest.fixture(scope="module", params=STORED_RELEASES)
def stored(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Stored:
    return unpack_release(tmp_path_factory.mktemp("r"), request.param)


@pytest.fixture(scope="module")
def network(stored: Stored) -> Iterator[RunningNetwork]:
    with started(stored) as running:
        await_owed_entries(running)
        yield running


def assert_pia_reads_all_but_the_erased_record(network: RunningNetwork, stored: Stored, folder: Path) -> None:
    for record, text in stored.expected["texts"].items():
        assert read_by_the_patient(network, record, folder / record) == text
    erased = f"record get {stored.expected['erased']} --as pia --purpose PATRQT --out {folder}/no --node north"
    assert ask(network, erased, exit_code=4)["error"]["code"] == "record.erased"


def test_the_homes_replay_their_ledgers_and_open_their_records(
    network: RunningNetwork, stored: Stored, tmp_path: Path
) -> None:
    assert_pia_reads_all_but_the_erased_record(network, stored, tmp_path)
    vault = ask(network, "vault verify --node north")

    assert vault["ok"]
    assert vault["records"] >= stored.expected["vault"]["records"]
    assert all(ask(network, f"ledger verify --node {name}")["ok"] for name in network.names)


def test_the_grant_and_the_block_hold_and_the_trail_goes_on(
    network: RunningNetwork, stored: Stored, tmp_path: Path
) -> None:
    read = f"record get {next(iter(stored.expected['texts']))} --purpose TREAT --out {tmp_path}/copy --node south"

    refused = ask(network, f"{read} --as eric", exit_code=4)["error"]
    served = ask(network, f"{read} --as ben")["served"]
    trail = ask(network, "audit patient pia --prove --node north")

    before = [entry["transaction"] for entry in stored.expected["trail"]["entries"]]
    assert refused["code"] == "consent.denied"
    assert trail["complete"]
    assert [entry["transaction"] for entry in trail["entries"]][: len(before)] == before
    assert served in [entry.get("served_transaction") for entry in trail["entries"]]


def test_the_wallet_opens_with_its_passphrase_and_signs(network: RunningNetwork, stored: Stored) -> None:
    secrets = {"CARETRACE_WALLET": str(stored.folder / "wallet"), "CARETRACE_PASSPHRASE": PASSPHRASE}
    own = replace(network, more=tuple(secrets.items()))

    granted = ask(own, "consent grant --patient olga --to south --purpose TREAT --node north")

    assert ask(network, f"consent show {granted['consent']} --node north")["consent"] == granted["consent"]


def test_the_receipt_and_the_export_verify(network: RunningNetwork, stored: Stored, tmp_path: Path) -> None:
    with ZipFile(stored.file("pia.zip")) as archive:
        archive.extractall(tmp_path)

    proven = ask(network, f"receipt verify {stored.file('served.receipt')} --genesis {stored.genesis}")
    said = subprocess.check_output([sys.executable, ROOT / "scripts" / "verify_export.py", tmp_path / "pia"], text=True)

    assert proven["transaction"] == stored.expected["served"]
    assert said.startswith("proved: ")


def backups_of(stored: Stored) -> str:
    return f"{stored.file('backups')} --key {stored.file('backup.key')}"


def replace_the_disk_of_north(network: RunningNetwork, stored: Stored) -> None:
    home = network.place("north").home
    settings = (home / "config.toml").read_text()  # They have this test's ports.
    shutil.rmtree(home)
    ask(network, f"restore {backups_of(stored)} --home {home}")
    (home / "config.toml").write_text(settings)


def test_the_backup_verifies_and_replaces_a_lost_disk(network: RunningNetwork, stored: Stored, tmp_path: Path) -> None:
    verified = ask(network, f"backup verify {backups_of(stored)}")
    network.kill("north")
    replace_the_disk_of_north(network, stored)
    network.start("north")
    until(lambda: not (network.place("north").home / "restored").exists())

    assert (verified["ok"], verified["records"]) == (True, stored.expected["vault"]["records"])
    assert_pia_reads_all_but_the_erased_record(network, stored, tmp_path)


@pytest.mark.parametrize("release", [*filter(has_journal, STORED_RELEASES)])
def test_the_journal_brings_back_the_record_that_no_backup_has(
    release: str, tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    stored = unpack_release(tmp_path_factory.mktemp("j"), release)
    stopped = RunningNetwork(stored.folder / "network")
    home = Home(stopped.place("north").home)

    # No node of today has run yet, so it has added nothing to these backups.
    replace_the_disk_of_north(stopped, stored)

    assert not read_restore_point(home).gap
    with started(stored) as network:
        until(lambda: not (home.path / "restored").exists())
        assert_pia_reads_all_but_the_erased_record(network, stored, tmp_path)


@pytest.mark.parametrize("release", releases_from(8))
def test_what_the_feeds_have_sent_is_read_in_both_directions(
    release: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    stored = unpack_release(tmp_path_factory.mktemp("f"), release)
    with started(stored) as network:
        await_charts(network)
        for name, mrn in MRNS.items():
            reader = feeding_hospital(network, stored, name, mrn)
            # The stored stay ends when no message has mentioned it for some weeks.
            reader.ask("treatment", "declare", "--patient", mrn, "--reason", "referral", "--until", "30d")

            allergies = [each["code"]["text"] for each in reader.search("AllergyIntolerance")]

            assert reader.readable_values() == stored.expected["results"]
            assert sorted(allergies) == sorted(ALLERGIES.values())
        found = {mrn: ask(network, f"patient find {mrn} --node north")["patients"] for mrn in ("4713", "4715")}
        assert found["4713"][0]["patient"] == stored.expected["charts"]["4713"]
        assert "Jörg" in str(found["4715"])
        assert "4712" in str(ask(network, "patient objections --node north"))


@pytest.mark.parametrize("release", [*filter(has_stated_files, STORED_RELEASES)])
def test_the_opt_out_in_a_file_holds_and_the_death_in_a_file_still_waits_for_the_desk(
    release: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    stored = unpack_release(tmp_path_factory.mktemp("s"), release)
    with started(stored) as network:
        of_ada = ask(network, "patient worklist --patient 4713 --node north")["tasks"]
        waiting = ask(network, "patient worklist --node north")["tasks"]

    assert "opt_out" in [each["kind"] for each in of_ada]
    assert [each["task"] for each in waiting if each["kind"] == "file_death"] == [stored.expected["task"]]


@pytest.fixture(scope="module", params=releases_from(9))
def stored_9(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Stored:
    return unpack_release(tmp_path_factory.mktemp("n"), request.param)


@pytest.fixture(scope="module")
def network_9(stored_9: Stored) -> Iterator[RunningNetwork]:
    with started(stored_9) as running:
        yield running


def test_the_stop_still_refuses_a_grant_from_before_it_and_lets_a_new_one_pass(
    network_9: RunningNetwork, stored_9: Stored
) -> None:
    # Without a known height, a grant counts as signed before every stop.
    waiting = caller(network_9, "pia", "north").call(
        "consent.grant", Grant(provision(roles=(), members=("east",)), None)
    )

    outcome = outcome_of(network_9, "north", waiting)
    granted = ask(network_9, "consent grant --patient pia --to east --purpose TREAT --node north")["consent"]

    assert outcome == "consent.stopped"
    assert ask(network_9, f"consent show {stored_9.expected['stopped']} --node north")["status"] == "revoked"
    assert ask(network_9, f"consent show {granted} --node north")["status"] == "active"


def test_the_grant_of_the_delegate_ends_with_her_delegation(network_9: RunningNetwork, stored_9: Stored) -> None:
    show = f"consent show {stored_9.expected['delegated']} --node north"

    before = ask(network_9, show)
    ask(network_9, "patient delegate --to dora --scope consent --until 2070-01-01 --as pia --yes --node north")
    after = ask(network_9, show)

    assert (before["status"], before["delegate"]) == ("active", ask(network_9, "key show dora")["did"])
    assert before["signed_period"]["end"].startswith("2090-01-01")
    assert before["provision"]["period"]["end"].startswith("2080-01-01")
    assert after["provision"]["period"]["end"].startswith("2070-01-01")


@pytest.mark.parametrize(("case", "physician"), [("reported", "ben"), ("owed", "nils")])
def test_an_emergency_without_a_quorum_is_in_the_trail_once_also_if_the_nodes_still_owed_it(
    network_9: RunningNetwork, stored_9: Stored, case: str, physician: str
) -> None:
    await_owed_entries(network_9)

    trail = ask(network_9, "audit patient pia --prove --node west")

    entries = [each for each in trail["entries"] if each.get("case") == stored_9.expected[case]]
    did = ask(network_9, f"key show {physician}")["did"]
    assert trail["complete"]
    assert [(each["action"], each["actor"], each["record"], each["served"]) for each in entries] == [
        ("emergency", did, None, None),
        ("read", did, next(iter(stored_9.expected["texts"])), True),
    ]
    assert all(each["claimed_time"] < each["time"] for each in entries)
