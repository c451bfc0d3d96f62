"""Real nodes of release 0.7.0 store MRNs and merges. After the upgrade come a transfer, and a restore."""

import json
import shutil
from dataclasses import replace

import pytest
import tomlkit

from node.settings.home import Home
from testnet.cluster import choose_ports, stop_node
from testnet.demo_runner import DemoRunner
from testnet.demo_transfer import connect_adt_feed, send_by_mllp, vote_for_treatment_based_access
from tests.support.past_release import VERSION_5, past_release
from tests.support.running_network import installed_program, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]
NORTH = ("--node", "north")
SOUTH = ("--node", "south")


def send_adt(port, event, mrn, name, last="PV1|1|I"):
    message = f"MSH|^~\\&|||||||ADT^{event}|1|P|2.5\rPID|1||{mrn}||{name}||19600102\r{last}"
    assert b"MSA|AA" in (ack := send_by_mllp(port, message.encode())), ack


def chart_of(town, mrn, at=NORTH):
    (found,) = town.ask("patient", "find", mrn, *at)["patients"]
    return found["patient"]


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    """The network, its MLLP ports, and north's charts by MRN as the old release had them."""
    folder = tmp_path_factory.mktemp("m") / "net"
    with running_network(folder, "--no-people", "--protocol", "5", program=past_release(VERSION_5).program) as old:
        north = old.place("north")
        south = old.place("south")
        port = choose_ports(1, None)[0]
        settings = tomlkit.parse((path := Home(north.home).config_file).read_text())
        settings.update(
            patient_number_system="urn:north", register_without_key=True, source={"mllp": f"127.0.0.1:{port}"}
        )
        path.write_text(tomlkit.dumps(settings))
        old.restart("north")
        for mrn, name in (("101", "Berg^Ada"), ("103", "Kern^Uwe"), ("105", "Alt^Ida"), ("106", "Alt^Ida")):
            send_adt(port, "A01", mrn, name)
        send_adt(port, "A40", "102", "Berg^Ada", "MRG|101")
        send_adt(port, "A47", "104", "Kern^Uwe", "MRG|103")
        send_by_mllp(port, b"MSH|^~\\&|||||||ADT^A40|1|P|2.5\rPID|1||106||Alt^Ida||19600102\rMRG|105")
        charts = {mrn: chart_of(old, mrn) for mrn in ("101", "102", "103", "104", "105", "106")}
        old.add_record(charts["101"])
        old.ask("testnet", "down")
        replace(old, program=installed_program()).ask("testnet", "up")
        runner = DemoRunner(folder)
        ports = connect_adt_feed(runner, north, south), connect_adt_feed(runner, south, old.place("east"))
        vote_for_treatment_based_access(runner, old.cluster)
        yield replace(old, program=installed_program(), is_one_story=True), ports, charts


def test_old_mrns_keep_their_charts_and_their_overlay_check(upgraded):
    town, (port, _), charts = upgraded
    assert ({mrn: chart_of(town, mrn) for mrn in charts}, len({*charts.values()})) == (charts, 4)
    send_adt(port, "A01", "106", "Alt^Ida", f"PV1|1|I{'|' * 17}again")

    def causes():
        return [each["cause"] for each in town.ask("record", "list", "--patient", charts["106"], *NORTH)["incomplete"]]

    # The chart also has the gap `matching` until south has answered.
    until(lambda: causes() == ["possible_match"], tell=lambda: str(causes()))

    send_adt(port, "A08", "102", "Lund^Ada")
    send_adt(port, "A08", "104", "Klee^Bruno")

    for name in ("Ada Berg", "Ada Lund"):
        assert (
            town.ask("patient", "find", name, "--born", "1960-01-02", *NORTH)["patients"][0]["patient"] == charts["101"]
        )
    assert [each["kind"] for each in town.ask("patient", "worklist", *NORTH)["tasks"]] == ["overlay", "merge"]


def test_a_physician_lists_and_exports_both_charts(upgraded, tmp_path):
    town, (_, port), charts = upgraded
    town.enrol()
    send_adt(port, "A01", "901^^^south^MR", "Berg^Ada")
    town.add_record(chart := chart_of(town, "901", SOUTH), "south")

    (found,) = town.ask("patient", "other-files", "901", "--ask", "north", *SOUTH)["files"]
    (task,) = town.ask("patient", "worklist", *SOUTH)["tasks"]
    town.ask("patient", "worklist", "--same", task["task"], *SOUTH)
    until(lambda: town.ask("patient", "other-files", "102", *NORTH)["files"][0]["grade"] == "match")

    assert (found["patient"], found["grade"]) == (charts["101"], "possible")
    for command in (("export", "--as", "ben", "--purpose", "TREAT", "--out", str(tmp_path)), ("list",)):
        done = town.ask("record", *command, "--patient", chart, *SOUTH)
        assert (len(done["records"]), done.get("incomplete")) == (2, None)


def test_a_restore_lists_the_patient_whose_mrn_it_has_lost(upgraded, tmp_path):
    town, _, charts = upgraded
    key = str(tmp_path / "key")
    backups = str(tmp_path / "backups")
    home = str(town.place("north").home)
    recipient = town.ask("backup", "key", key, "--no-passphrase")["recipient"]
    town.ask("backup", "create", backups, "--to", recipient, "--home", home)
    kim = town.ask("key", "new", "kim", "--no-passphrase")["did"]
    town.ask("patient", "register", "--as", "kim", *NORTH)
    naming = ("patient", "name", "203", "--given", "Kim", "--family", "Key", "--born", "1980-02-03", "--patient", kim)
    town.ask(*naming, *NORTH)
    stop_node(town.place("north"))
    shutil.rmtree(home)

    organisation = str(town.folder / "cold" / "north-organisation.key")
    restored = town.ask(
        "restore", backups, "--key", key, "--home", home, "--organisation-key", organisation, exit_code=6
    )
    town.start("north")

    assert (kim in json.dumps(restored), chart_of(town, "102")) == (True, charts["101"])
    until(lambda: "lost the MRNs" in town.run("health", *NORTH, "--json").stdout)
    town.ask(*naming, *NORTH)
    until(lambda: "lost the MRNs" not in town.run("health", *NORTH, "--json").stdout)
