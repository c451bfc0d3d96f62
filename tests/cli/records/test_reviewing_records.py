"""A hospital finds and corrects records that an earlier release has filed wrongly."""

import json

import pytest

from tests.support.operated_nodes import Operated


@pytest.fixture
def misfiled(network: Operated) -> str:
    """A laboratory result that is stored as it was stated, as the first release did."""
    path = network.folder / "result.json"
    path.write_text(json.dumps({"resourceType": "Observation", "effectiveDateTime": "2019-04-03"}))
    command = ("record", "add", str(path), "--patient", "pia", "--category", "document", "--node", "north")
    with pytest.MonkeyPatch.context() as patch:
        for reader in (
            "cli.commands.record.add.read_stream_as_resource",
            "node.hospital.records.ingest.service.read_file_as_resource",
        ):
            patch.setattr(reader, lambda _: None)
        return str(network.ask(*command)["record"])


def test_a_review_corrects_what_is_filed_wrongly_and_the_trail_shows_it(network: Operated, misfiled: str) -> None:
    command = ("record", "review", "--unstated", "document", "--node", "north")

    found = network.ask(*command)
    corrected = network.ask(*command, "--correct")
    again = network.ask(*command, "--correct")

    assert (found["checked"], [each["record"] for each in found["records"]]) == (1, [misfiled])
    assert found["records"][0]["corrected_by"] is None
    newest = corrected["records"][0]["corrected_by"]
    assert again["records"] == []
    listed = network.ask("record", "list", "--patient", "pia", "--node", "north")["records"]
    assert [(each["record"], each["category"], each["year"]) for each in listed] == [
        (newest, "laboratory", 2019),
        (misfiled, "document", None),
    ]
    trail = network.ask("audit", "patient", "pia", "--node", "north")["entries"]
    assert [line["record"] for line in trail if line["action"] == "amend-record"] == [newest]


def test_a_review_says_what_is_wrong_and_how_to_correct_it(network: Operated, misfiled: str) -> None:
    said = network.run("record", "review", "--node", "north")

    assert misfiled in said.stdout
    assert "--correct" in said.stderr
