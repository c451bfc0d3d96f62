"""Real nodes of release 0.8.0 store a merge and a signed link. Both keep their effect after the upgrade."""

from dataclasses import replace

import pytest
import tomlkit

from node.settings.home import Home
from testnet.cluster import choose_ports
from testnet.demo_transfer import send_by_mllp
from tests.support.past_release import RELEASE_0_8, past_release
from tests.support.running_network import installed_program, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]
NORTH = ("--node", "north")


def register_and_link(old):
    for name, hospital in (("ada", "north"), ("ada-south", "south")):
        old.ask("key", "new", name, "--no-passphrase")
        old.ask("patient", "register", "--as", name, "--node", hospital)
    old.ask("patient", "link", "--as", "ada", "--with", "ada-south", *NORTH)


def merge_duplicate_with_a_record(old):
    port = choose_ports(1, None)[0]
    path = Home(old.place("north").home).config_file
    settings = tomlkit.parse(path.read_text())
    settings.update(patient_number_system="urn:north", register_without_key=True, source={"mllp": f"127.0.0.1:{port}"})
    path.write_text(tomlkit.dumps(settings))
    old.restart("north")

    def send(event, mrn, last):
        message = f"MSH|^~\\&|||||||ADT^{event}|{event}|P|2.5\rPID|1||{mrn}||Berg^Ada||19600102\r{last}"
        until(lambda: b"MSA|AA" in send_by_mllp(port, message.encode()))

    named = ("--given", "Ada", "--family", "Berg", "--born", "1960-01-02")
    old.ask("patient", "name", "101", "--patient", "ada", *named, *NORTH)
    send("A01", "102", "PV1|1|I")
    old.add_record(old.ask("patient", "find", "102", *NORTH)["patients"][0]["patient"])
    send("A40", "101", "MRG|102")


def test_her_account_covers_the_merged_duplicate_and_the_linked_chart(tmp_path_factory):
    folder = tmp_path_factory.mktemp("p") / "net"
    program = past_release(RELEASE_0_8).program
    with running_network(folder, "--no-people", "--protocol", "6", program=program, is_one_story=True) as old:
        new = replace(old, program=installed_program())
        register_and_link(old)
        merge_duplicate_with_a_record(old)

        old.ask("testnet", "down")
        replace(new, is_one_story=False).ask("testnet", "up")

        def tasks_after_her_look():
            new.run("record", "export", "--patient", "ada", "--as", "ada", "--out", str(folder.parent / "out"), *NORTH)
            return new.ask("patient", "worklist", *NORTH)["tasks"]

        until(tasks_after_her_look)
        (task,) = tasks_after_her_look()
        assert task["kind"] == "move"
        new.ask("patient", "worklist", "--same", task["task"], *NORTH)
        closed = new.ask("patient", "close", "--as", "ada", "--yes", *NORTH)
        assert len(closed["erasures"]) == 1
        left = {(each["member"], each["status"]) for each in closed["not_erased"]}
        assert left == {("north", "emptied"), ("south", "not_requested")}
