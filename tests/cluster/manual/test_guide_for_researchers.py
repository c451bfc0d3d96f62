"""The guide for researchers, typed in its order."""

import pytest

from tests.support.documented_commands import commands_of
from tests.support.fixtures.guides_fixtures import FOLDER, read, reader_of
from tests.support.running_network import running_network
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PARTS = commands_of(FOLDER / "researcher.md")


@pytest.fixture(scope="module")
def reader(tmp_path_factory):
    # A short name for the folder: the path of a Unix socket has 107 bytes.
    with running_network(tmp_path_factory.mktemp("g") / "caretrace-testnet", "--pilot", has_people=True) as network:
        reader = reader_of(network, "researcher.md")
        # Each command has a shell of its own, so the guide's `export` does not last.
        reader.environment["CARETRACE_WALLET"] = "caretrace-testnet/research/wallet"
        yield reader


def test_the_guide_leads_to_a_plot_and_a_withdrawal():
    assert {"Export", "Plot", "When a patient withdraws"} <= PARTS.keys()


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
    if part == "When a patient withdraws":
        assert len((reader.folder / "data" / "withdrawn.csv").read_text().splitlines()) == 1 + 1
