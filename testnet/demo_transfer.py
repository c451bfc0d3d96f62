"""The demo's transfer: two hospitals admit one invented patient by HL7 v2, and match her charts without a key."""

import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import tomlkit

from node.settings.home import Home
from testnet.actors import NetworkActors, Persona
from testnet.cluster import Cluster, ClusterNode, choose_ports, stop_node
from testnet.demo_runner import DemoRunner, expect
from testnet.votes import vote_for

_NATIONAL = "2.999.9"
_PHYSICIAN = Persona("ward-physician", "Ward physician", "physician", -1)
_WAIT_S = 30.0


def run_patient_transfer_demo(actors: NetworkActors) -> None:
    """Transfer a patient between the last two hospitals, and read her allergy at the second."""
    runner = actors.runner
    first, second = actors.cluster.places[-2:]
    actors.enrol(_PHYSICIAN)
    vote_for_treatment_based_access(runner, actors.cluster)
    ports = choose_ports(2, None)
    _configure_feed(first, second, ports[0])
    _configure_feed(second, first, ports[1])
    with ThreadPoolExecutor() as pool:
        list(pool.map(partial(_restart, runner), (first, second)))

    _admit(ports[0], first, "4711", "Lind")
    (known,) = runner.run("patient", "find", "4711", "--node", first.name)["patients"]
    path = runner.folder / "allergy.json"
    subject = {"identifier": {"system": f"urn:{first.name}", "value": "4711"}}
    allergy = {"resourceType": "AllergyIntolerance", "patient": subject, "code": {"text": "Penicillin"}}
    path.write_text(json.dumps(allergy))
    adding = ("--patient", known["patient"], "--category", "allergy", "--node", first.name)
    record = runner.run("record", "add", str(path), *adding)["record"]
    runner.tick(f"{first.name.title()} admits Vera Lind, who has no key, by HL7 v2. It charts an allergy.")

    _admit(ports[1], second, "90210", "Lind-Berg")
    runner.tick(f"{second.name.title()} then admits her as Vera Lind-Berg, under another MRN.")
    matches = [(each["patient"], each["grade"]) for each in _await_matches(runner, second, "90210")]
    expect(matches == [(known["patient"], "match")], "the two charts are not matched")
    expect(not runner.run("patient", "worklist", "--node", second.name)["total"], "the desk has a task")
    runner.tick("The nodes match both charts by her national identifier, without the desk.")

    out = runner.folder / "transferred.json"
    actors.run_as(_PHYSICIAN, "record", "get", record, "--purpose", "TREAT", "--out", str(out))
    substance = json.loads(out.read_bytes())["code"]["text"]
    expect(substance == "Penicillin", "the ward has read another allergy")
    runner.tick(f"The ward at {second.name} reads the allergy as FHIR: {substance}.")


def vote_for_treatment_based_access(runner: DemoRunner, cluster: Cluster) -> None:
    """Have the members vote that a declared treatment permits reads."""
    vote_for(cluster, ("treatment-ground",), lambda proposal: proposal.change.kind == "treatment_ground", runner)
    runner.tick("The hospitals vote that an admission lets a hospital's clinicians read.")


def connect_adt_feed(runner: DemoRunner, node: ClusterNode, partner: ClusterNode, **source: str | list[str]) -> int:
    """Restart a node with an MLLP listener on loopback, and return its port."""
    port = choose_ports(1, None)[0]
    _configure_feed(node, partner, port, **source)
    _restart(runner, node)
    return port


def _configure_feed(node: ClusterNode, partner: ClusterNode, port: int, /, **source: str | list[str]) -> None:
    path = Home(node.home).config_file
    settings = tomlkit.parse(path.read_text())
    settings.update(
        patient_number_system=f"urn:{node.name}",
        register_without_key=True,
        national_identifier_system=f"urn:oid:{_NATIONAL}",
        discovery_partners=[partner.name],
        source={"mllp": f"127.0.0.1:{port}", "mllp_authority": node.name} | source,
    )
    path.write_text(tomlkit.dumps(settings))


def _restart(runner: DemoRunner, node: ClusterNode) -> None:
    stop_node(node)
    runner.run("testnet", "start", node.name)


def _admit(port: int, node: ClusterNode, mrn: str, family: str) -> None:
    segments = (
        f"MSH|^~\\&|EHR|{node.name}|CARETRACE|{node.name}|||ADT^A01|{mrn}|P|2.5",
        f"PID|1||{mrn}^^^{node.name}^MR~V800405^^^&{_NATIONAL}&ISO^NI||{family}^Vera||19800405|F",
        "PV1|1|I",
    )
    ack = send_by_mllp(port, "\r".join(segments).encode())
    expect(b"MSA|AA" in ack, f"{node.name} has not taken the admission: {ack!r}")


def send_by_mllp(port: int, message: bytes) -> bytes:
    """Send an HL7 message to a listener on loopback, and return the acknowledgement."""
    with socket.create_connection(("127.0.0.1", port), _WAIT_S) as connection:
        connection.sendall(b"\x0b" + message + b"\r\x1c\r")
        ack = b""
        while b"\x1c" not in ack and (piece := connection.recv(4096)):
            ack += piece
    return ack


def _await_matches(runner: DemoRunner, node: ClusterNode, mrn: str) -> list[dict[str, Any]]:
    deadline = time.monotonic() + _WAIT_S
    while (found := runner.run("patient", "other-files", mrn, "--node", node.name))["unanswered"]:
        expect(time.monotonic() < deadline, "the other hospital does not answer")
    return list(found["files"])
