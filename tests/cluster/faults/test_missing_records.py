"""An operator without a backup follows "Missing records" of docs/operating/repair.md, until nothing raises an alarm."""

import random
import shutil
from pathlib import Path

import pytest

from tests.support.running_network import running_network
from tests.support.store_damage import flip

pytestmark = [pytest.mark.cluster, pytest.mark.long]

NORTH = ("--node", "north")
LARGE_BYTES = 3 << 20


def test_after_the_repair_health_backups_and_their_restoration_name_no_loss(tmp_path_factory) -> None:
    folder = tmp_path_factory.mktemp("n")
    chance = random.Random(0)
    with running_network(folder / "net") as network:
        network.enrol()
        home = network.place("north").home
        backups = str(folder / "backups")
        key = str(folder / "backup.key")
        recipient = network.ask("backup", "key", key, "--no-passphrase")["recipient"]
        back_up = ("backup", "create", backups, "--to", recipient, "--home", str(home))

        def add(name: str) -> str:
            return network.ask("record", "add", str(folder / name), "--patient", "pia", "--category", "note", *NORTH)[
                "record"
            ]

        def ciphertexts() -> list[Path]:
            return sorted((home / "vault").rglob("[0-9a-f]" * 32))

        for name in ("added", "amended", "given-up"):
            (folder / name).write_bytes(chance.randbytes(LARGE_BYTES))
        added, amended, given_up = map(add, ("added", "amended", "given-up"))
        damaged, *deleted = ciphertexts()
        flip(damaged, 100)
        for path in deleted:
            path.unlink()

        add("added")
        network.ask("record", "amend", amended, str(folder / "amended"), *NORTH)
        left = network.ask("vault", "verify", *NORTH, exit_code=6)["damaged"]
        shutil.copy(home / "missing-records.txt", home / "lost-records.txt")
        warned = network.run(*back_up)
        discarded = network.ask("vault", "verify", "--discard", *NORTH)["discarded"]

        assert [each["record"] for each in left] == [given_up]
        assert (warned.returncode, "vault verify --discard" in warned.stdout) == (6, True)
        assert ({*discarded}, len(ciphertexts())) == ({added, amended, given_up}, 2)
        assert network.ask(*back_up)["ok"]
        assert network.ask("health", *NORTH)["ready"]
        assert network.ask("restore", backups, "--key", key, "--home", str(folder / "new"))["ok"]
