"""The guide for researchers, typed in its order."""

import json

import pytest

from tests.support.documented_commands import commands_of
from tests.support.fixtures.guides_fixtures import FOLDER, read, reader_of
from tests.support.running_network import running_network
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PARTS = commands_of(FOLDER / "researcher.md")
PATIENTS_EXPORTED = {
    "Export": {"data": 6},
    "Extend the study": {"data": 6},
    "Pause and resume": {"data-2": 6},
    "When a patient withdraws": {"data-2": 5},
    "End the study and return results": {"data": 5, "data-2": 5},
}


@pytest.fixture(scope="module")
def reader(tmp_path_factory):
    # A short name for the folder: the path of a Unix socket has 107 bytes.
    with running_network(tmp_path_factory.mktemp("g") / "caretrace-testnet", "--pilot", has_people=True) as network:
        reader = reader_of(network, "researcher.md")
        # Each command has a shell of its own, so the guide's `export` does not last.
        reader.environment["CARETRACE_WALLET"] = "caretrace-testnet/research/wallet"
        yield reader


def test_the_guide_has_each_part_whose_result_is_checked():
    assert {"Plot", *PATIENTS_EXPORTED} <= PARTS.keys()


@pytest.mark.parametrize("part", PARTS)
def test_every_command_does_in_its_order_what_the_guide_says(reader, part):
    if part == "Plot":
        # The guide's own pip then finds the locked versions, and fetches nothing.
        reader.type_in("python3 -m venv analysis")
        reader.type_in(f"analysis/bin/pip install --quiet --require-hashes -r '{ROOT}/requirements/analysis.txt'")
    read(reader, PARTS[part])

    if part == "Plot":
        assert (reader.folder / "hba1c.png").read_bytes().startswith(b"\x89PNG")
        assert "count,6" in (reader.folder / "summary.csv").read_text()
    for folder, count in PATIENTS_EXPORTED.get(part, {}).items():
        assert json.loads((reader.folder / folder / "manifest.json").read_text())["patients"] == count
        assert (reader.folder / folder / "withdrawn.csv").read_text().count(",withdrawn") == 6 - count
