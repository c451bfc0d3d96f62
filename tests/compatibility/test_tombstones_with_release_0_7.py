"""Real nodes of release 0.7.0 keep and return the tombstones of an upgraded member, which can also go back."""

import shutil
from dataclasses import replace

import pytest

from node.hospital.people.patient_erasure import EARLIER_ROUTINE_BYTES_MAX
from node.hospital.vault.tombstones import FILE, TombstoneFile
from testnet.cluster import stop_node
from tests.support.past_release import VERSION_5, past_release
from tests.support.running_network import installed_program, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


@pytest.fixture(scope="module")
def releases(tmp_path_factory):
    """One network, with the old program and with today's. Each test begins with its own choice of upgraded nodes."""
    folder = tmp_path_factory.mktemp("t") / "net"
    with running_network(folder, "--no-people", "--protocol", "5", program=past_release(VERSION_5).program) as old:
        yield old, replace(old, program=installed_program())


def record_objection(town, mrn, *more):
    return town.ask("patient", "object", f"urn:north|{mrn}", *more, "--node", "north")["kept_by"]


def objectors(town):
    found = town.ask("patient", "objections", "--node", "north")["objections"]
    return sorted(int(each["number"].partition("|")[2]) for each in found)


def file_at(town, name):
    return TombstoneFile(town.place(name).home)


def test_objections_outlast_a_downgrade_and_a_rollback_among_old_members(releases, tmp_path):
    old, new = releases
    north = old.place("north")
    data = ("vault", "datakeys")
    record_objection(old, 1)
    new.restart("north")
    record_objection(new, 2)
    stop_node(north)
    for name in data:
        shutil.copytree(north.home / name, tmp_path / name)
    shutil.copy(north.home / FILE, tmp_path)
    old.start("north")
    record_objection(old, 2, "--withdraw")
    record_objection(old, 3)
    new.restart("north")
    record_objection(new, 4)
    until(lambda: len(file_at(old, "east").ids("north")) == 5)

    stop_node(north)
    for name in data:
        shutil.rmtree(north.home / name)
    shutil.copytree(tmp_path, north.home, dirs_exist_ok=True)
    (old.place("west").home / FILE).unlink()
    new.start("north")

    until(lambda: objectors(new) == [1, 3, 4])
    old.restart("west")
    until(lambda: file_at(old, "west").ids("north") == file_at(old, "east").ids("north"))


def test_an_old_member_has_space_beyond_the_routine_quota_and_an_upgraded_one_beyond_the_old_quota(releases):
    _, new = releases
    new.restart("north", "south")
    until(lambda: len(record_objection(new, 5)) == 3)
    for name, size_bytes in (("east", EARLIER_ROUTINE_BYTES_MAX), ("west", 65 << 20), ("south", 65 << 20)):
        file_at(new, name).add("north", (each.to_bytes(1 << 15) for each in range(size_bytes >> 15)))

    assert record_objection(new, 6) == ["east", "south"]
