"""A hospital's machine is lost under load. ``restore`` brings back each acknowledged write, or names the gap."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

import pytest

from node.hospital.backup.journal.restore_point import read_restore_point
from node.settings.home import Home
from tests.support.home_contents import differences
from tests.support.mixed_load import LoadedHospital
from tests.support.object_store import CREDENTIALS, free_port, object_store
from tests.support.patience import pause
from tests.support.running_network import running_network, until

pytestmark = pytest.mark.cluster

SEED_WITH_BUCKET = 4


@contextmanager
def hospital(folder: Path, **settings: object) -> Iterator[LoadedHospital]:
    with running_network(folder / "net", "--gateway") as network:
        yield LoadedHospital(network, folder / "share" / "north", **settings)


def restore(north: LoadedHospital) -> dict:
    keys = ("--key", north.key, "--organisation-key", north.cold)
    done = north.network.run("restore", str(north.backups), *keys, *north.at_home)
    assert "Traceback" not in done.stderr
    north.network.start("north")
    return done


@pytest.mark.seeds(5, long_from=1)
def test_no_acknowledged_write_is_lost_with_a_machine(tmp_path, seed):
    with ExitStack() as stack:
        settings = {}
        if seed == SEED_WITH_BUCKET:
            server = stack.enter_context(object_store(free_port(), tmp_path / "s3.log"))
            (credentials := tmp_path / "credentials.toml").touch(0o600)
            credentials.write_text(CREDENTIALS)
            bucket = {"url": "s3://records/north", "endpoint": server.endpoint, "credentials": str(credentials)}
            settings = {"backup_bucket": bucket}
        north = stack.enter_context(hospital(tmp_path, **settings))
        network = north.network
        erased = [north.add_record(0, size_bytes)[0] for size_bytes in (900, 200_000)]
        for record in erased:
            network.ask("record", "erase", record, "--as", "pia", "--yes", "--node", "north")
        north.write_each_kind()

        # A store that bypasses the journal fails here. A killed home would differ by the writes that were under way.
        network.ask("stop", *north.at_home)
        network.ask("restore", str(north.backups), "--key", north.key, "--home", str(tmp_path / "copy"))
        assert differences(north.home, Home(tmp_path / "copy")) == {}
        network.start("north")

        with north.under_load():
            pause(Random(seed).uniform(4, 10))
            network.kill("north")
        shutil.rmtree(north.home.path)
        if settings:
            shutil.rmtree(north.backups)
            access = ("--endpoint", server.endpoint, "--credentials", str(credentials))
            network.ask("backup", "download", bucket["url"], str(north.backups), *access)
        done = restore(north)

        assert north.missing() == {}
        assert [*map(north.content_of, erased)] == [None, None]
        assert read_restore_point(north.home).is_whole
        assert done.returncode == 0, done.stdout
        print(f"acknowledged: {north.count()}", done.stdout)  # noqa: T201


def test_care_goes_on_without_the_share_and_a_restore_from_it_names_the_gap(tmp_path):
    with hospital(tmp_path) as north:
        network = north.network
        north.backups.rename(tmp_path / "away")
        north.backups.mkdir()

        north.write_each_kind()

        assert "new writes exist only on this machine" in north.journal_condition()["text"]
        assert network.run("health", *north.at_home).returncode == 8
        (tmp_path / "away").rename(north.backups)
        until(lambda: not north.journal_condition(), tell=north.log)

        north.backups.rename(tmp_path / "away")
        assert north.write_allergy(1234)
        network.kill("north")
        shutil.rmtree(north.home.path)
        (tmp_path / "away").rename(north.backups)
        done = restore(north)

        assert north.missing() == {}
        assert "could not reach its backups" in read_restore_point(north.home).gap
        print(done.stdout)  # noqa: T201
