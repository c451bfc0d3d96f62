"""Made ``version_6/stored.tar.xz`` with release 0.8.0. For a later release, store new homes beside these.

    .venv/bin/python -m tests.compatibility.make_homes_of_version_6

Two hospitals admit the same patients by HL7. South reads an allergy that north has derived from a message.
"""

import json
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import tomlkit

from testnet.cluster import physician_token
from testnet.demo_transfer import send_by_mllp
from testnet.fhir_client import FhirClient
from tests.compatibility.make_fixtures import pack
from tests.support.fixtures.move_to_version_6_fixtures import ask
from tests.support.running_network import RunningNetwork, running_network, until

ADMISSION = "MSH|^~\\&|EHR||||20260102||ADT^A01|{0}|P|2.5\rPID|1||{0}||{1}||19600102|F|||{2}\rPV1|1|I{3}"
PIA = ("Lind^Pia", "2 Ash Road^^Perth")
ADA = ("Berg^Ada", "1 Elm Row^^Leith")


def connect_feed(network: RunningNetwork, name: str, partner: str) -> int:
    port = int(network.place(name).p2p.rpartition("/")[2]) + 20
    config = network.place(name).home / "config.toml"
    settings = tomlkit.parse(config.read_text())
    source = {"mllp": f"127.0.0.1:{port}", "mllp_authority": name, "mllp_store": ["ADT"]}
    settings.update(register_without_key=True, discovery_partners=[partner], source=source)
    settings["patient_number_system"] = f"urn:{name}"
    config.write_text(tomlkit.dumps(settings))
    network.restart(name)
    return port


def admit(port: int, mrn: int, person: tuple[str, str], more: str = "") -> None:
    ack = send_by_mllp(port, ADMISSION.format(mrn, *person, more).encode())
    assert b"MSA|AA" in ack, ack


def fill_homes(network: RunningNetwork) -> dict[str, object]:
    """Return the derived record, and the answers that later releases must still give."""
    north = connect_feed(network, "north", "south")
    south = connect_feed(network, "south", "north")
    network.enrol()
    ask(network, "patient name 100 --given Pia --family Lind --born 1960-01-02 --patient pia --node north")
    ask(network, "consent grant --patient pia --as pia --to south --purpose TREAT --node north")
    admit(north, 100, PIA, "\rAL1|1|DA|^Penicillin|SV|Anaphylaxis")
    admit(north, 101, ADA)
    admit(south, 901, ADA)
    until(lambda: ask(network, "patient worklist --node south")["tasks"])
    (task,) = ask(network, "patient worklist --node south")["tasks"]
    ask(network, f"patient worklist --same {task['task']} --node south")

    def find_derived() -> list[str]:
        records = (each["record"] for each in ask(network, "record list --patient pia --node north")["records"])
        return [each for each in records if ask(network, f"record show {each} --node north").get("derived_from")]

    until(find_derived)
    (derived,) = find_derived()
    place = network.place("south")
    with closing(FhirClient(f"http://{place.gateway}/fhir", physician_token(network.cluster, place, 0))) as client:
        client.ask(f"/AllergyIntolerance/{derived}")
    (read,) = (each for each in ask(network, "audit patient pia --node north")["entries"] if each["served"])
    assert read["transaction"] == read["served_transaction"], "it is a disclosure"
    until(lambda: not ask(network, "patient other-files 901 --node south")["unanswered"])
    commands = (
        f"record show {derived} --node north",
        "patient other-files 901 --node south",
        "vault verify --node north",
    )
    return {"read": read, "answers": {each: ask(network, each) for each in commands}}


def main() -> None:
    options = ("--nodes", "2", "--allow-fewer-than-four", "--gateway", "--protocol", "6")
    with (
        TemporaryDirectory(prefix="ct") as folder,
        running_network(Path(folder) / "network", *options, is_one_story=True) as network,
    ):
        (Path(folder) / "expected.json").write_text(json.dumps(fill_homes(network), indent=1))
        ask(network, "testnet down")
        pack(Path(folder), Path(__file__).with_name("version_6") / "stored.tar.xz")


if __name__ == "__main__":
    main()
