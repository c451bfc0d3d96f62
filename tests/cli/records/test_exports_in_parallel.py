"""An export reads several records at once, and ends what it has begun."""

import json
import threading
from pathlib import Path

import pytest

from caretrace.client import many_reads
from caretrace.client.reading import read_record
from tests.support.operated_nodes import Operated

pytestmark = pytest.mark.slow


@pytest.fixture
def patient_file(network: Operated) -> Path:
    """A patient with ten records, and the place of the export."""
    entry = [{"resource": {"resourceType": "Condition", "id": f"c-{number}"}} for number in range(10)]
    path = network.folder / "bundle.json"
    path.write_text(
        json.dumps({"resourceType": "Bundle", "entry": [{"resource": {"resourceType": "Patient"}}, *entry]})
    )
    network.ask("record", "import", str(path), "--patient", "pia", "--node", "north")
    return network.folder / "file"


def test_records_are_read_at_the_same_time_and_listed_in_their_order(
    network: Operated, patient_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    together = threading.Barrier(2)

    def read(*arguments: object) -> object:
        # Alone, the first would wait here until the barrier breaks.
        together.wait(60)
        return read_record(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(many_reads, "read_record", read)

    answer = network.ask("patient", "export", "--as", "pia", "--out", str(patient_file), "--node", "north")

    listed = network.ask("record", "list", "--patient", "pia", "--node", "north")["records"]
    exported = json.loads((patient_file / "records.json").read_text())
    assert (answer["records"], answer["missing"]) == (10, [])
    assert [each["record"] for each in exported] == [each["record"] for each in reversed(listed)]


def test_receipts_that_a_crash_has_cut_short_are_fetched_again(network: Operated, patient_file: Path) -> None:
    command = ("patient", "export", "--as", "pia", "--out", str(patient_file), "--node", "north")
    network.ask(*command)
    cut, *_ = (patient_file / "receipts").iterdir()
    whole = cut.read_bytes()
    cut.write_bytes(whole[:100])

    network.ask(*command)

    assert cut.read_bytes() == whole
