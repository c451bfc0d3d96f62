"""The real release 0.7.0 runs on a store with today's indexes, and gets lost announcements from an upgraded member."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from caretrace.client.http import Json
from testnet.cluster import stop_node
from tests.support.past_release import VERSION_5, past_release
from tests.support.running_network import RunningNetwork, installed_program, running_network, until
from tests.support.store_damage import reading, rows_in

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


@pytest.fixture(scope="module")
def releases(tmp_path_factory):
    """One network, with the old program and with today's."""
    folder = tmp_path_factory.mktemp("c") / "net"
    program = past_release(VERSION_5).program
    with running_network(folder, "--no-people", "--protocol", "5", program=program, is_one_story=True) as old:
        yield old, replace(old, program=installed_program())


def register(network: RunningNetwork, name: str) -> str:
    did = network.ask("key", "new", name, "--no-passphrase")["did"]
    network.ask("patient", "register", "--as", name, "--node", "north")
    network.settle()
    return did


def copy_to_south(network: RunningNetwork, patient: str) -> str:
    """Return the consent."""
    register(network, patient)
    sharing = ("--to", "south", "--action", "share", "--purpose", "TREAT", "--until", "7d")
    consent = network.ask("consent", "grant", *sharing, "--as", patient, "--node", "north")["consent"]
    network.ask("record", "hold", network.add_record(patient), "--node", "south")
    return consent


def test_copies_from_before_and_during_a_downgrade_are_destroyed_after_missed_revocations(releases, tmp_path: Path):
    old, new = releases
    home = old.place("south").home
    key = str(tmp_path / "key")
    backups = str(tmp_path / "backups")
    consents = {"pia": copy_to_south(old, "pia")}
    new.restart("south")
    until(lambda: rows_in(home, "copied") and rows_in(home, "copydue"))

    old.restart("south")
    consents["dora"] = copy_to_south(old, "dora")
    recipient = old.ask("backup", "key", key, "--no-passphrase")["recipient"]
    old.ask("backup", "create", backups, "--to", recipient, "--home", str(home))
    assert old.ask("vault", "verify", "--node", "south")["ok"]
    assert old.ask("backup", "verify", backups, "--key", key)["records"] == len(rows_in(home, "record")) == 2
    old.kill("south")
    for patient, consent in consents.items():
        old.ask("consent", "revoke", consent, "--as", patient, "--node", "north")
    new.start("south")

    until(lambda: not rows_in(home, "record"))


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_rolled_back_member_gets_its_announcements_again(releases, is_upgraded: bool, tmp_path: Path):
    old, new = releases
    receiver = new if is_upgraded else old
    north = old.place("north")
    data = ("vault", "datakeys")
    new.restart("south")
    patient = register(old, f"nina-{is_upgraded:d}")
    stop_node(north)
    for name in data:
        shutil.copytree(north.home / name, tmp_path / name)
    receiver.start("north")
    count = len(rows_in(north.home, "senders"))
    notice = {"patient": patient, "look_time": "2026-03-01T02:47:00Z", "words": "We are sorry."}
    new.node("south").post("/v1/officer/notice", notice, Json)
    until(lambda: len(rows_in(north.home, "senders")) > count)
    # A rescan repeats the announcement of a new row once. That must be over before the rollback.
    with reading(south := old.place("south").home) as store:
        slot = store.last_slot()
    receiver.restart("north")
    until(lambda: metadata(south, "feed of messages") >= slot)
    sent = metadata(south, "watermark to north")

    stop_node(north)
    for name in data:
        shutil.rmtree(north.home / name)
    shutil.copytree(tmp_path, north.home, dirs_exist_ok=True)
    assert len(rows_in(north.home, "senders")) == count
    receiver.start("north")

    until(lambda: len(rows_in(north.home, "senders")) > count)
    until(lambda: (metadata(north.home, "watermark from south") > sent) == is_upgraded)


def metadata(home: Path, name: str) -> int:
    with reading(home) as store:
        return store.get_metadata(name) or 0
