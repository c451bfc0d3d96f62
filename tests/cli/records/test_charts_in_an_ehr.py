"""Commands and the library get a file that is only in the EHR, or say what they lack. North is a real node."""

import subprocess
import sys
from collections.abc import Iterator

import pytest

from caretrace import Client
from tests.support.mock_ehr import SYSTEM, MockEhr, entry, mock_ehr, outcome, patient
from tests.support.running_network import RunningNetwork, running_network

pytestmark = pytest.mark.cluster

NORTH = ("--node", "north")


@pytest.fixture(scope="module")
def ehr() -> Iterator[MockEhr]:
    with mock_ehr() as running:
        yield running


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory, ehr: MockEhr) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("e") / "net", is_one_story=True) as running:
        file = running.folder / "north" / "config.toml"
        source = f'[source]\nfhir = "{ehr.base}"\nfresh_seconds = 1\n'
        file.write_text(f'patient_number_system = "{SYSTEM}"\n{file.read_text()}\n{source}')
        running.restart("north")
        yield running


def admit(network: RunningNetwork, ehr: MockEhr, name: str, number: str) -> None:
    """A patient with a key and without any consent has a diagnosis and an allergy in the EHR."""
    facts = (entry(kind, f"{name}{kind}", "Something", name) for kind in ("Condition", "AllergyIntolerance"))
    ehr.put(patient(name, number, given=name.title()), *facts)
    network.ask("key", "new", name, "--no-passphrase")
    network.ask("patient", "register", "--as", name, *NORTH)
    person = ("--given", name.title(), "--family", "Sommer", "--born", "1951-02-09")
    network.ask("patient", "name", number, *person, "--patient", name, *NORTH)


def test_a_patients_export_has_her_records_of_the_ehr_although_she_has_given_no_consent(network, ehr, tmp_path):
    admit(network, ehr, "ruth", "170")
    assert network.ask("record", "list", "--patient", "ruth", *NORTH)["records"] == []

    done = network.ask("patient", "export", "--as", "ruth", "--out", str(tmp_path / "file"), *NORTH)

    assert (done["records"], done["missing"], "incomplete" in done) == (2, [], False)
    assert not (tmp_path / "file" / "INCOMPLETE.txt").exists()


def test_exports_lists_and_the_library_name_what_the_ehr_has_refused(network, ehr, tmp_path):
    admit(network, ehr, "olga", "171")
    ehr.intercept = lambda path: outcome(403, "no") if path.startswith("Condition?") and "olga" in path else None
    gap = {"member": "north", "cause": "refused", "types": ["Condition"], "as_of": None, "records": []}

    whole = network.ask("patient", "export", "--as", "olga", "--out", str(tmp_path / "file"), *NORTH)
    records = network.ask("record", "export", "--patient", "olga", "--as", "olga", "--out", str(tmp_path / "r"), *NORTH)

    assert (whole["records"], whole["incomplete"], records["incomplete"]) == (1, [gap], [gap])
    assert "north has records (Condition) in its EHR" in (tmp_path / "file" / "INCOMPLETE.txt").read_text()
    verified = subprocess.check_output([sys.executable, tmp_path / "file" / "verify_export.py"], text=True)
    assert "INCOMPLETE.txt names records" in verified
    assert "AllergyIntolerance" in records["ehr_copies"][0]["as_of"]

    network.ask("consent", "grant", "--patient", "olga", "--to", "south", "--purpose", "TREAT", *NORTH)
    network.ask("source", "pull", "171", *NORTH, exit_code=1)
    said = network.run("record", "list", "--patient", "olga", "--node", "south").stderr
    assert "The list is incomplete: north has records (Condition)" in said
    assert "north copies this chart from its EHR, as of 20" in said
    listed = Client(network.folder / "south", wallet=network.folder / "wallet").records.of_patient("olga")
    assert (len(listed), [each.cause for each in listed.incomplete if each.concerns("Condition")]) == (1, ["refused"])
