"""Many records are read by few calls, and each is checked as if it were read alone."""

import json
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.protocol.versions import RELEASED
from tests.cli.conftest import enrol
from tests.support.fixtures.patient_export_fixtures import exported, verified
from tests.support.operated_nodes import Operated, operated
from tests.support.source_tree import ROOT

RESULTS = 5


@pytest.fixture(params=[1, RELEASED], ids=["version 1", "released version"])
def ward(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Operated]:
    """North keeps five results and a letter of pia's; ben of south may read the results."""
    with operated(tmp_path, version=request.param) as running:
        enrol(running)
        for number in range(RESULTS):
            add(running, "laboratory", json.dumps({"resourceType": "Observation", "id": f"{number}"}))
        add(running, "document", "%PDF-1.7 a letter")
        running.ask(
            *("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT"),
            *("--category", "laboratory", "--node", "north"),
        )
        yield running


def add(network: Operated, category: str, content: str) -> None:
    path = network.folder / "added"
    path.write_text(content)
    network.ask("record", "add", str(path), "--patient", "pia", "--category", category, "--node", "north")


def readings(network: Operated) -> list[dict[str, object]]:
    entries = network.ask("audit", "patient", "pia", "--node", "north")["entries"]
    return [each for each in entries if each["action"] == "read"]


@pytest.mark.slow
def test_a_clinician_reads_all_that_the_patient_permits_into_a_folder(ward: Operated) -> None:
    out = ward.folder / "results"
    export = ("record", "export", "--patient", "pia", "--purpose", "TREAT", "--as", "ben", "--out", str(out))

    answer = ward.ask(*export, "--node", "south")

    assert sorted(path.suffix for path in out.iterdir()) == [".json"] * RESULTS
    assert answer["missing"] == 0
    came = [(each["received"] if each["outcome"] == "ok" else each["code"]) for each in readings(ward)]
    assert came == [True] * RESULTS


def exported_by_ben(network: Operated, name: str, *how: str, exit_code: int = 4) -> Counter[str]:
    """Export pia's records; how many were read, and how many were left out with each code."""
    export = ("record", "export", "--patient", "pia", "--as", "ben", "--out", str(network.folder / name))
    answer = network.ask(*export, *how, "--node", "south", exit_code=exit_code)
    return Counter("read" if each["file"] else each["why"].partition(":")[0] for each in answer["records"])


def test_forty_excluded_results_block_none_of_the_twenty_granted_diagnoses(tmp_path: Path) -> None:
    with operated(tmp_path) as network:
        enrol(network)
        pia = ("--patient", "pia", "--node", "north")
        network.ask("record", "import", str(ROOT / "tests/cases/forty-excluded.json"), *pia)
        network.ask("consent", "grant", "--to", "ben", "--purpose", "TREAT", *pia)
        network.ask("consent", "exclude", "--category", "laboratory", "--emergency", *pia)

        exports = [exported_by_ben(network, name, "--purpose", "TREAT", exit_code=0) for name in ("first", "second")]
        only_excluded = exported_by_ben(network, "third", "--purpose", "TREAT", "--category", "laboratory")

        assert exports == [{"read": 20}] * 2
        assert only_excluded == {"consent.denied": 40}
        assert {each["outcome"] for each in readings(network)} == {"ok"}


@pytest.mark.slow
def test_an_export_asks_for_no_more_records_than_a_limited_consent_permits(ward: Operated) -> None:
    pia = ("--patient", "pia", "--node", "north")
    ward.ask("consent", "grant", "--to", "ben", "--purpose", "HPAYMT", "--uses", "2", *pia)

    assert exported_by_ben(ward, "bills", "--purpose", "HPAYMT") == {"read": 2, "consent.denied": RESULTS - 1}
    assert {each["outcome"] for each in readings(ward)} == {"ok"}


@pytest.mark.slow
def test_a_patient_exports_many_records_and_anybody_verifies_them(ward: Operated) -> None:
    answer, folder = exported(ward)

    assert (answer["records"], answer["missing"]) == (RESULTS + 1, [])
    done = verified(folder)
    assert (done.returncode, done.stdout.startswith(("proved", "verified"))) == (0, True), done.stdout
    calls = {each["transaction"] for each in readings(ward)}
    version = ward.ask("status", "--node", "north")["protocol"]["version"]
    assert len(calls) == (1 if version >= 2 else RESULTS + 1)


@pytest.mark.slow
def test_a_record_that_is_too_large_for_one_answer_is_fetched_by_itself(ward: Operated) -> None:
    add(ward, "document", "large " * 400_000)

    answer, folder = exported(ward)

    assert answer["missing"] == []
    assert max(path.stat().st_size for path in (folder / "records").iterdir()) == 2_400_000
