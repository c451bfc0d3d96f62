"""After an upgrade from release 0.5.0, a disk shows no names, and a forget outlasts a restoration."""

import shutil
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.past_release import VERSION_3, past_release
from tests.support.patience import until
from tests.support.running_network import installed_program, running_network
from tests.support.store_damage import read_files

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PLANTED = ("Vergessen", "Bleibtreu", "88002177", "Neugierig", "kennung17", "geheimstation", "beschwerde")
SOURCE = """
[log_sources.ehr]
system = "urn:north"
zone = "UTC"
columns = { time = "TIME", patient = "PATIENT", who = "WHO", name = "NAME" }
"""


def readable(home: Path) -> set[str]:
    """The planted words in any file of a home."""
    contents = [content.lower() for content in read_files(home).values()]
    return {word for word in PLANTED if any(word.lower().encode() in each for each in contents)}


@pytest.mark.older_release
def test_a_home_of_0_5_0_is_encrypted_and_its_backup_does_not_bring_a_forgotten_patient_back(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    folder = tmp_path_factory.mktemp("f")
    with running_network(folder / "net", "--no-people", program=past_release(VERSION_3).program) as old:
        new = replace(old, program=installed_program())
        home = old.place("north").home
        now = datetime.now(UTC)
        key = str(folder / "key")
        backups = str(folder / "backups")
        north = ("--node", "north")
        with (home / "config.toml").open("a") as config:
            config.write(SOURCE)
        lines = "".join(f"{now:%F %T},{number},kennung17,Nora Neugierig\n" for number in ("88002177", "7"))
        (folder / "log.csv").write_text(f"TIME,PATIENT,WHO,NAME\n{lines}")
        (folder / "stays.csv").write_text(f"Patient ID,Ward,Admitted\n88002177,Geheimstation,{now:%F}\n")
        old.ask("audit", "import", str(folder / "log.csv"), "--source", "ehr", *north)
        old.ask("officer", "import", "encounters", str(folder / "stays.csv"), "--system", "urn:north", *north)
        for number, family in (("88002177", "Vergessen"), ("7", "Bleibtreu")):
            old.ask("patient", "name", f"urn:north|{number}", "--family", family, "--born", "7.8.1972", *north)
        old.ask("officer", "complaint", "Beschwerde-1", "urn:north|88002177", *north)

        def known() -> tuple[list[str], list[str], bool]:
            searches = str(new.ask("patient", "searches", *north))
            names = [each["name"] for each in new.ask("officer", "find", "88002177", *north)["patients"]]
            other = [each["name"] for each in new.ask("officer", "find", "7", *north)["patients"]]
            return names, other, "Vergessen" in searches

        old.ask("patient", "find", "Vergessen", "--born", "7.8.1972", *north)
        recipient = old.ask("backup", "key", key, "--no-passphrase")["recipient"]
        old.ask("backup", "create", backups, "--to", recipient, "--home", str(home))
        assert readable(home) == set(PLANTED[2:])

        old.kill(*old.names)
        new.start(*new.names)
        until(lambda: not readable(home))
        assert known() == (["Vergessen"], ["Bleibtreu"], True)
        until(lambda: len(new.ask("peers", *north)["peers"]) == 3 and new.is_level())
        done = new.ask("patient", "forget", "urn:north|88002177", "--access-log", "--yes", *north)
        assert sorted(done["kept_by"]) == ["east", "south", "west"]
        assert (done["forgotten_in_log"], known()) == (1, ([], ["Bleibtreu"], False))

        new.kill("north")
        shutil.rmtree(home)
        new.ask("restore", backups, "--key", key, "--home", str(home))
        new.start("north")

        until(lambda: not new.run("officer", "find", "7", *north).returncode)
        assert known()[:2] == ([], ["Bleibtreu"])
        until(lambda: not known()[2] and not readable(home))
        until(new.is_level)
