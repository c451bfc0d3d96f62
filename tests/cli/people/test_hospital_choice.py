"""A patient whose hospital has left reads again, and a physician takes a patient along to another hospital."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import NodeClient
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.record import RegisterRecord
from node.ledger.contracts.entries import RECORDS
from tests.support.governance_ledger import vote_out
from tests.support.operated_nodes import Operated, operated
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S

pytestmark = pytest.mark.slow


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Operated]:
    with operated(tmp_path) as made:
        yield made


def register(network: Operated, who: str, member: str) -> str:
    """Register a patient, and return the id of a record of theirs at north."""
    network.ask("key", "new", who, "--no-passphrase")
    network.ask("patient", "register", "--as", who, "--node", member)
    grant = ("consent", "grant", "--patient", who, "--to", "north", "--action", "correct", "--purpose", "TREAT")
    network.ask(*grant, "--node", member)
    return add(network, who)


def add(network: Operated, who: str, member: str = "north") -> str:
    path = network.folder / f"{member}.json"
    path.write_text(f'{{"resourceType": "Observation", "id": "{member}"}}')
    return network.ask("record", "add", str(path), "--patient", who, "--category", "laboratory", "--node", member)[
        "record"
    ]


def test_a_patient_whose_hospital_has_left_chooses_another_and_reads_again(network: Operated) -> None:
    record = register(network, "wim", "south")
    vote_out(network.chain, "south")
    reading = ("record", "get", record, "--as", "wim", "--purpose", "PATRQT", "--node", "north")
    assert "choose-hospital" in network.run(*reading).output

    moved = network.ask("patient", "choose-hospital", "--as", "wim", "--late-results", "--node", "north")

    assert (moved["before"], moved["member"], "consent" in moved) == ("south", "north", False)
    assert '"Observation"' in network.run(*reading).output
    trail = network.ask("audit", "patient", "wim", "--node", "north")["entries"]
    hospitals = {line["action"]: line["member"] for line in trail}
    assert (hospitals["grant"], hospitals["choose-hospital"]) == ("south", "north")


def test_a_move_is_completed_if_the_node_then_cannot_show_the_research_rule(
    network: Operated, monkeypatch: pytest.MonkeyPatch
) -> None:
    register(network, "pia", "south")
    get = NodeClient.get

    def failing(node, path, *given, **query):
        if "research" in path:
            raise CareTraceError("node.timeout", "no answer", exit_code=Exit.UNREACHABLE)
        return get(node, path, *given, **query)

    monkeypatch.setattr(NodeClient, "get", failing)

    moved = network.run("patient", "choose-hospital", "--as", "pia", "--late-results", "--node", "north")

    assert moved.exit_code == 0
    assert "if the patient has a research rule, set it again" in moved.stderr
    add(network, "pia", "south")


def test_a_patient_and_a_physician_move_and_the_trail_is_still_proved(network: Operated) -> None:
    record = register(network, "pia", "south")
    network.ask("key", "new", "ben", "--no-passphrase")
    network.ask("practitioner", "enrol", "ben", "--role", "physician", "--node", "south")
    network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "south")

    assert network.ask("patient", "choose-hospital", "--as", "pia", "--late-results", "--node", "north")["consent"]
    add(network, "pia", "south")
    network.ask("practitioner", "enrol", "ben", "--role", "physician", "--node", "north")
    reading = ("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "north", "--json")
    assert "consent.denied" in network.run(*reading, "--out", str(network.folder / "no.json")).output
    (waiting,) = network.ask("consent", "follow", "--as", "pia", "--node", "north")["moved_practitioners"]
    assert "paused for ben" in network.run("consent", "list", "--patient", "pia", "--node", "north").output
    network.ask("consent", "follow", "ben", "--as", "pia", "--node", "north")

    assert (waiting["before"], waiting["member"]) == ("south", "north")
    network.ask(*reading[:-1], "--out", str(network.folder / "yes.json"))
    trail = network.run("audit", "patient", "pia", "--prove", "--node", "north")
    assert trail.exit_code == 0, trail.output
    assert "in place of south" in trail.output
    assert "may continue at north" in trail.output
    events = network.run("audit", "patient", "pia", "--format", "fhir", "--node", "north").output
    assert ("hospital-chosen" in events, "practitioner-followed" in events) == (True, True)


def test_a_delegate_moves_a_patient_and_exports_her_file_without_a_look_by_the_hospital(network: Operated) -> None:
    register(network, "pia", "south")
    network.ask("key", "new", "son", "--no-passphrase")
    network.ask("patient", "register", "--as", "son", "--node", "south")
    scopes = ("--scope", "consent", "--scope", "read", "--until", "30d")
    network.ask("patient", "delegate", "--as", "pia", "--to", "son", *scopes, "--node", "south")
    acting = ("--patient", "pia", "--as", "son", "--node", "north")

    moved = network.ask("patient", "choose-hospital", "--late-results", *acting)
    network.ask("patient", "export", "--out", str(network.folder / "file"), *acting[:-1], "south")

    assert (moved["member"], "consent" in moved) == ("north", True)
    assert network.ask("patient", "show", "son", "--node", "south")["member"] == "south"
    actions = [line["action"] for line in network.ask("audit", "patient", "pia", "--node", "north")["entries"]]
    assert actions[-3:] == ["choose-hospital", "grant", "read"]


def test_the_old_hospital_adds_late_results_for_ninety_days_and_reads_nothing(network: Operated) -> None:
    record = register(network, "pia", "south")
    chain = network.chain
    ben = Actor("ben")
    chain.enrol(ben, "south")
    network.ask("patient", "choose-hospital", "--as", "pia", "--late-results", "--node", "north")
    record = parse_typed_id("r", record)
    late = RegisterRecord(RECORDS.get(chain.kept.state, record).patient, "laboratory", (), 2020, b"c" * 32, b"p")
    codes = [chain.do("access.request", RequestAccess(record, "TREAT"), [ben], "south").code]

    for days in (89, 2):
        chain.wait(days * DAY_S)
        codes.append(chain.do("record.register", late, [service("south")], "south").code)

    assert codes == ["consent.denied", "ok", "record.not_permitted"]


def test_an_export_by_a_physician_still_leaves_a_look_at_the_list(network: Operated) -> None:
    register(network, "pia", "north")
    network.ask("key", "new", "ben", "--no-passphrase")
    network.ask("practitioner", "enrol", "ben", "--role", "physician", "--node", "north")
    network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")

    def looks_after_export_by(who: str, purpose: str) -> int:
        reading = ("--as", who, "--purpose", purpose, "--out", str(network.folder / who))
        network.ask("record", "export", "--patient", "pia", *reading, "--node", "north")
        lines = network.ask("audit", "patient", "pia", "--node", "north")["entries"]
        return [line["action"] for line in lines].count("list-records")

    assert (looks_after_export_by("pia", "PATRQT"), looks_after_export_by("ben", "TREAT")) == (0, 1)
