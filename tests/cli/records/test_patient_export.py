"""A patient takes everything along, and whoever doubts it checks it without us."""

import json
from pathlib import Path
from zipfile import ZipFile

import pytest

from cli.commands.patient import export as export_module
from cli.commands.patient.export import ExportManifest
from tests.cli.conftest import enrol
from tests.support.audit_trail_ledger import tell
from tests.support.fixtures.patient_export_fixtures import exported, verified
from tests.support.operated_nodes import Operated, operated
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.slow


def test_a_patient_takes_everything_along_and_anybody_can_verify_it_offline(network: Operated) -> None:
    ids = tell(network)

    answer, folder = exported(network)

    (record,) = json.loads((folder / "records.json").read_text())
    trail = json.loads((folder / "trail.json").read_text())
    assert (answer["records"], answer["missing"]) == (1, [])
    assert (folder / record["file"]).read_text() == '{"resourceType": "Observation"}'
    assert record["file"].endswith(".json")
    assert {each["consent"] for each in json.loads((folder / "consents.json").read_text())} == {
        ids["TREAT"],
        ids["PUBHLTH"],
    }
    as_fhir = json.loads((folder / "consents.fhir.json").read_text())["entry"]
    assert {each["resource"]["resourceType"] for each in as_fhir} == {"Consent"}
    assert (trail[-1]["action"], trail[-1]["purpose"], trail[-1]["received"]) == ("read", "PATRQT", True)
    assert "python verify_export.py" in (folder / "README.txt").read_text()
    said = verified(folder).stdout
    assert said.startswith(f"proved: {answer['receipts']} receipts, {len(trail)} lines of the trail, 1 records\n")


def test_records_that_were_registered_together_are_verified_one_by_one(shared: Operated) -> None:
    entry = [{"resource": {"resourceType": "Condition", "id": f"c-{number}"}} for number in range(3)]
    bundle = shared.folder / "bundle.json"
    bundle.write_text(
        json.dumps({"resourceType": "Bundle", "entry": [{"resource": {"resourceType": "Patient"}}, *entry]})
    )
    shared.ask("record", "import", str(bundle), "--patient", "pia", "--node", "north")

    _, folder = exported(shared)
    whole = verified(folder).stdout
    # Attack: two records that one call has registered change places.
    first, second, *_ = (folder / each["file"] for each in json.loads((folder / "records.json").read_text()))
    contents = first.read_bytes(), second.read_bytes()
    second.write_bytes(contents[0])
    first.write_bytes(contents[1])
    swapped = verified(folder)

    assert whole.startswith("proved: ")
    assert " 3 records\n" in whole
    assert (swapped.returncode, "is not what north registered" in swapped.stdout) == (6, True)


def test_who_is_no_patient_has_no_file_to_take_along(network: Operated) -> None:
    out = network.folder / "file"

    refused = network.refusal("patient", "export", "--as", "ben", "--out", str(out), "--node", "south", exit_code=2)

    assert refused["message"] == "ben is not a patient, and has no chart"
    assert not out.exists()


@pytest.mark.parametrize(
    ("name", "text"), [("records/*", b"Observation"), ("trail.json", b"ok"), ("receipts/*", b"ok")]
)
def test_a_changed_byte_of_the_file_is_found(network: Operated, name: str, text: bytes) -> None:
    tell(network)
    _, folder = exported(network)
    # The receipts of what was refused have no "ok".
    changed = next(path for path in folder.glob(name) if text in path.read_bytes())
    changed.write_bytes(changed.read_bytes().replace(text, text.upper()))

    done = verified(folder)

    assert (done.returncode, done.stdout[:10]) == (6, "NOT PROVED")


def test_what_is_there_is_not_read_again(network: Operated) -> None:
    tell(network)
    exported(network)
    before = len(network.ask("audit", "patient", "pia")["entries"])

    answer, _ = exported(network)

    assert (answer["records"], len(network.ask("audit", "patient", "pia")["entries"])) == (1, before)


def test_an_export_does_not_overwrite_the_readme_of_something_else(network: Operated) -> None:
    out = network.folder / "thesis"
    out.mkdir()
    (out / "README.txt").write_text("chapter one")

    network.refusal("patient", "export", "--as", "pia", "--out", str(out), "--node", "north", exit_code=2)

    assert [(path.name, path.read_text()) for path in out.iterdir()] == [("README.txt", "chapter one")]


def test_an_export_writes_each_record_twice_however_many_there_are(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    written = []
    real = export_module.write_private
    monkeypatch.setattr(export_module, "write_private", lambda *a, **k: (written.append(a[0].name), real(*a, **k)))
    records = ExportManifest(tmp_path)

    for number in range(100):
        records.add({"record": f"r-{number}", "file": None})
    appended = (tmp_path / ".records.jsonl").read_text().splitlines()
    listed = records.write()

    assert (len(appended), written) == (100, ["records.json"])
    assert json.loads((tmp_path / "records.json").read_text()) == listed
    assert [path.name for path in tmp_path.iterdir()] == ["records.json"]


def test_an_export_that_was_killed_knows_the_records_that_had_come(tmp_path: Path) -> None:
    first = ExportManifest(tmp_path)
    first.add({"record": "r-1", "file": None})
    first.write()
    first.add({"record": "r-2", "file": None})
    first.add({"record": "r-1", "file": "records/r-1.json"})
    with (tmp_path / ".records.jsonl").open("a") as file:
        file.write('{"record": "r-3", "fi')

    second = ExportManifest(tmp_path)
    second.add({"record": "r-4", "file": None})

    assert {name: record["file"] for name, record in ExportManifest(tmp_path).known.items()} == {
        "r-1": "records/r-1.json",
        "r-2": None,
        "r-4": None,
    }
    assert {path.stat().st_mode & 0o077 for path in tmp_path.iterdir()} == {0}


def test_what_cannot_be_had_now_is_named_and_fetched_by_the_same_command(network: Operated) -> None:
    ids = tell(network)
    store = network.nodes["north"].store
    ciphertexts = dict(store.items("blob"))
    store.erase(*ciphertexts)
    without, folder = exported(network, exit_code=0)
    store.change(ciphertexts)

    whole, _ = exported(network)

    assert [each["record"] for each in without["missing"]] == [ids["record"]]  # type: ignore[attr-defined]
    assert (whole["records"], whole["missing"]) == (1, [])
    assert verified(folder).returncode == 0


def test_an_archive_holds_the_same(network: Operated) -> None:
    tell(network)

    answer, place = exported(network, out="file.zip")

    with ZipFile(place) as archive:
        archive.extractall(network.folder / "opened")
    assert answer["out"] == str(place)
    assert verified(network.folder / "opened" / "file").returncode == 0
    assert not list(network.folder.glob(".file*"))


def test_a_record_that_was_added_again_after_its_erasure_is_in_the_trail_and_is_proved(tmp_path: Path) -> None:
    with operated(tmp_path) as network:
        enrol(network)
        pia = ("--patient", "pia", "--node", "north")
        take = ("record", "import", str(ROOT / "tests" / "cases" / "fasten.json"), *pia)
        (first,) = network.ask(*take)["records"]
        network.ask("record", "erase", first["record"], "--as", "pia", "--node", "north")

        (again,) = network.ask(*take, "--again", first["record"], "--basis", "legal-claims")["records"]

        trail = network.ask("audit", "patient", "pia", "--node", "north")["entries"]
        assert [(line["record"], line["repeats"]) for line in trail if "repeats" in line] == [
            (again["record"], first["record"])
        ]
        assert "added again" in network.run("access", "list", *pia).stdout
        answer, folder = exported(network)
        assert (answer["records"], verified(folder).returncode) == (1, 0)
