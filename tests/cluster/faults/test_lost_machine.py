"""A hospital's machine is lost under load. ``restore`` brings back each acknowledged write, or names the gap."""

import re
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from random import Random
from subprocess import CompletedProcess

import pytest

from node.hospital.backup.journal.restore_point import read_restore_point
from node.settings.home import Home
from tests.support.home_contents import differences
from tests.support.mixed_load import LoadedHospital
from tests.support.object_store import CREDENTIALS, ObjectStore, free_port, object_store
from tests.support.past_release import RELEASE_0_13, naming_the_protocol, past_release
from tests.support.patience import pause
from tests.support.running_network import installed_program, running_network, until

pytestmark = pytest.mark.cluster

SEED_WITH_BUCKET = 4
BUCKET = "s3://records/north"


@contextmanager
def hospital(folder: Path, **settings: object) -> Iterator[LoadedHospital]:
    with running_network(folder / "net", "--gateway") as network:
        yield LoadedHospital(network, folder / "share" / "north", **settings)


@contextmanager
def hospital_with_bucket(folder: Path) -> Iterator[tuple[LoadedHospital, ObjectStore]]:
    with object_store(free_port(), folder / "s3.log", wants_lock=True) as server:
        (credentials := folder / "credentials.toml").touch(0o600)
        credentials.write_text(CREDENTIALS)
        bucket = {"url": BUCKET, "endpoint": server.endpoint, "credentials": str(credentials)}
        with hospital(folder, backup_bucket=bucket) as north:
            yield north, server


def lose_machine(north: LoadedHospital) -> None:
    north.network.kill("north")
    shutil.rmtree(north.home.path)


def restore(north: LoadedHospital, server: ObjectStore | None = None) -> CompletedProcess[str]:
    if server:
        shutil.rmtree(north.backups)
        access = ("--endpoint", server.endpoint, "--credentials", str(north.network.folder.parent / "credentials.toml"))
        north.network.ask("backup", "download", BUCKET, str(north.backups), *access)
    keys = ("--key", north.key, "--organisation-key", north.cold)
    done = north.network.run("restore", str(north.backups), *keys, *north.at_home)
    assert "Traceback" not in done.stderr
    north.network.ask("start", "--background", *north.at_home)
    return done


def assert_restores_whole(north: LoadedHospital, server: ObjectStore | None = None) -> None:
    done = restore(north, server)

    assert north.missing() == {}
    assert (done.returncode, read_restore_point(north.home).is_whole) == (0, True), done.stdout


@pytest.mark.seeds(5, long_from=1)
def test_no_acknowledged_write_is_lost_with_a_machine(tmp_path, seed, record_property):
    with ExitStack() as stack:
        if seed == SEED_WITH_BUCKET:
            north, server = stack.enter_context(hospital_with_bucket(tmp_path))
        else:
            north, server = stack.enter_context(hospital(tmp_path)), None
        network = north.network
        erased = [north.add_record(0, size_bytes)[0] for size_bytes in (900, 200_000)]
        for record in erased:
            network.ask("record", "erase", record, "--as", "pia", "--yes", "--node", "north")
        north.write_each_kind()

        # A store that bypasses the journal fails here. A killed home would differ by the writes that were under way.
        network.ask("stop", "--force", *north.at_home)
        network.ask("restore", str(north.backups), "--key", north.key, "--home", str(tmp_path / "copy"))
        assert differences(north.home, Home(tmp_path / "copy")) == {}
        (north.home.logins_folder / "bypass").write_text("not journaled")
        assert [*differences(north.home, Home(tmp_path / "copy"))] == ["logins/bypass"]
        network.start("north")

        with north.under_load():
            until(lambda: north.fewest_of_a_kind() > 1, tell=north.log)
            pause(Random(seed).uniform(2, 8))
            lose_machine(north)

        record_property("acknowledged", {kind: len(each) for kind, each in north.acknowledged.items()})
        assert_restores_whole(north, server)
        assert [*map(north.content_of, erased)] == [None, None]


@pytest.mark.long
def test_nothing_is_lost_after_a_crash_a_backup_under_load_new_keys_and_a_second_loss(tmp_path):
    with hospital(tmp_path) as north:
        network = north.network
        north.write_each_kind()
        with north.under_load():
            pause(2)
            network.kill("north")
            network.start("north")
            network.ask("backup", "create", str(north.backups), "--only", "records", *north.at_home)
        network.ask("members", "rekey", "--key", north.cold, *north.at_home)
        network.restart("north")
        for _ in range(2):
            north.write_each_kind()
            lose_machine(north)

            assert_restores_whole(north)


@pytest.mark.long
@naming_the_protocol()
def test_a_node_of_0_13_2_with_backups_has_a_journal_after_its_upgrade(tmp_path):
    with running_network(tmp_path / "net", "--gateway", program=past_release(RELEASE_0_13).program) as network:
        north = LoadedHospital(network, tmp_path / "share")
        north.write_each_kind()
        north.network = replace(network, program=installed_program())
        north.network.restart(*network.names)
        until(lambda: not north.journal_condition(), tell=north.log)
        north.write_each_kind()
        lose_machine(north)

        assert_restores_whole(north)


def assert_care_goes_on_with_a_fault(north: LoadedHospital, because: str) -> None:
    north.write_each_kind()
    health = north.network.run("health", *north.at_home)

    assert health.returncode == 8
    assert re.search(f"new writes exist only on this machine: .*{because}", " ".join(health.stdout.split()))


@pytest.mark.long
def test_care_goes_on_without_the_share_and_a_restore_from_it_names_the_gap(tmp_path):
    with hospital(tmp_path) as north:
        north.backups.rename(tmp_path / "away")
        north.backups.mkdir()
        assert_care_goes_on_with_a_fault(north, "takes no writes")
        (tmp_path / "away").rename(north.backups)
        until(lambda: not north.journal_condition(), tell=north.log)

        north.backups.rename(tmp_path / "away")
        assert north.write_allergy(1234)
        lose_machine(north)
        (tmp_path / "away").rename(north.backups)
        restore(north)

        assert north.missing() == {}
        assert "could not reach its backups" in read_restore_point(north.home).gap


@pytest.mark.long
def test_a_restore_from_an_older_copy_of_the_backups_names_the_gap(tmp_path):
    with hospital(tmp_path) as north:
        north.network.ask("stop", "--force", *north.at_home)
        shutil.copytree(north.backups, tmp_path / "offline")
        north.network.start("north")
        pause(11)
        north.network.kill("west")  # Each block now needs the vote of north.
        north.write_each_kind()
        north.network.start("west")
        lose_machine(north)
        shutil.rmtree(north.backups)
        (tmp_path / "offline").rename(north.backups)

        restore(north)

        assert "the node still voted at" in read_restore_point(north.home).gap


@pytest.mark.long
def test_care_goes_on_while_the_bucket_hangs_and_a_restore_from_it_names_the_gap(tmp_path):
    with hospital_with_bucket(tmp_path) as (north, server):
        server.process.send_signal(signal.SIGSTOP)
        assert_care_goes_on_with_a_fault(north, "not answer")
        lose_machine(north)
        server.process.send_signal(signal.SIGCONT)
        restore(north, server)

        assert "could not reach its backups" in read_restore_point(north.home).gap
