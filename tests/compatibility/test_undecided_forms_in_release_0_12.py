"""Release 0.12.1 opens a home with an undecided consent form, a merge's survivor, and the check of stored letters."""

from dataclasses import replace

import pytest
import tomlkit

from node.settings.home import Home
from tests.support.feeding_hospital import Hospital
from tests.support.past_release import RELEASE_0_12, past_release
from tests.support.running_network import running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def name_the_form(network):
    path = Home(network.place("north").home).config_file
    settings = tomlkit.parse(path.read_text())
    settings["source"].update(consent_forms={"OUT": "opt-out"}, mllp_store=["ADT", "ORU", "MDM"])
    path.write_text(tomlkit.dumps(settings))
    network.restart("north")


def task_kinds(hospital):
    return [task["kind"] for task in hospital.ask("patient", "worklist")["tasks"]]


def test_a_rollback_shows_an_undecided_form_as_a_refusal_and_the_next_upgrade_has_it_again(tmp_path):
    with running_network(tmp_path / "n", "--protocol", "7") as new:
        north = Hospital(new, "north", "4711")
        north.connect_feed()
        name_the_form(new)
        duplicate = replace(north, mrn="4712", results={}, sent=[])
        north.admit()
        duplicate.admit()
        north.send("ADT^A40", "MRG|4712^^^north^MR")
        north.send("MDM^T02", f"TXA|1|PC{'|' * 10}D1{'|' * 6}LOCAL7", "OBX|1|TX|||She is well.")
        north.send("ADT^A08", f"CON|1|OUT{'|' * 9}Signed")
        until(lambda: task_kinds(north) == ["unknown_choice"])
        assert "LOCAL7" in new.run("source", "status", "--node", "north").stdout

        old = replace(new, program=past_release(RELEASE_0_12).program)
        old.restart("north")
        rolled_back = replace(north, network=old)
        assert task_kinds(rolled_back) == ["refusal"]
        assert rolled_back.ask("patient", "find", "4712")["patients"][0]["patient"] == duplicate.chart
        rolled_back.ask("vault", "verify")

        new.restart("north")
        assert task_kinds(north) == ["unknown_choice"]
