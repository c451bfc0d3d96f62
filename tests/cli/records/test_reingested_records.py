"""The id that a sender was told still finds a record that its node had to file again."""

from pathlib import Path

from caretrace.protocol.ids import IdKind
from node.hospital.records.ingest.registrations import NEW_IDS
from tests.support.operated_nodes import Operated

OLD = b"o" * 32


def test_a_patient_reads_a_record_by_its_old_id_and_is_told_the_new_one(shared: Operated, tmp_path: Path) -> None:
    (note := tmp_path / "note.txt").write_text("Invented note.")
    shared.ask("key", "new", "rita", "--no-passphrase")
    shared.ask("patient", "register", "--as", "rita", "--node", "north")
    new = shared.ask("record", "add", str(note), "--patient", "rita", "--category", "note", "--node", "north")["record"]
    NEW_IDS.open(shared.nodes["north"].data_keys).put(OLD, IdKind.RECORD.parse(new))

    read = shared.run("record", "get", IdKind.RECORD.id(OLD), "--as", "rita", "--node", "north")

    assert (read.exit_code, read.stdout) == (0, "Invented note.")
    assert f"was ingested again, and is now {new}" in read.stderr
