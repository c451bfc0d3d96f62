"""A result is labelled TBOO: its patient sees that it waits, and reads it once a clinician has released it."""

from pathlib import Path

from cli.options import TIMEOUT_S
from node.hospital.records.release.delayed_release import RELEASE_TIMEOUT_S
from tests.support.operated_nodes import Operated


def test_the_patient_sees_that_a_result_waits_and_reads_it_when_it_is_released(
    shared: Operated, tmp_path: Path
) -> None:
    shared.ask("key", "new", "cara", "--kind", "practitioner", "--no-passphrase")
    shared.ask("practitioner", "enrol", "cara", "--role", "physician", "--node", "north")
    path = tmp_path / "result.json"
    out = tmp_path / "read.json"
    path.write_text('{"resourceType": "Observation", "status": "final"}')
    add = ("record", "add", str(path), "--patient", "pia", "--category", "laboratory", "--sensitivity", "TBOO")
    record = shared.ask(*add, "--node", "north")["record"]
    get = ("record", "get", record, "--as", "pia", "--purpose", "PATRQT", "--node", "north", "--out", str(out))

    listed = shared.ask("record", "list", "--patient", "pia", "--node", "north")["records"][0]
    waiting = shared.refusal(*get, exit_code=4)
    export = ("patient", "export", "--as", "pia", "--out", str(tmp_path / "file"), "--node", "north")
    missing = shared.ask(*export, exit_code=3)["missing"]
    not_hers = shared.refusal("record", "release", record, "--as", "pia", "--node", "north", exit_code=4)
    shared.ask("record", "release", record, "--as", "cara", "--node", "north")

    assert (listed["record"], bool(listed["waits_until"])) == (record, True)
    assert (waiting["code"], not_hers["code"]) == ("record.waits", "release.not_permitted")
    assert [each["record"] for each in missing] == [record]
    assert shared.ask(*get)["status"] == "ok"
    assert out.read_bytes() == path.read_bytes()
    assert shared.ask(*export)["missing"] == []


def test_a_clinician_is_told_that_a_release_is_not_committed_before_the_command_gives_up() -> None:
    assert RELEASE_TIMEOUT_S < TIMEOUT_S
