"""Consents and labels as other systems write them have the effect that their patient means."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.fixtures.consent_documents_fixtures import with_record, written
from tests.support.operated_nodes import Operated
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.slow

CASES = ROOT / "tests" / "cases"
PIA = ("--patient", "pia", "--node", "north")
WHO = ("--refer", "Patient/17=pia", "--refer", "Organization/3=south", "--node", "north")


def read_by_ben(network: Operated) -> list[dict[str, Any]]:
    """The resources that ben gets when he exports all of pia's records at south."""
    out = network.folder / f"export-{len(list(network.folder.glob('export-*')))}"
    export = ("record", "export", "--patient", "pia", "--purpose", "TREAT", "--as", "ben", "--node", "south")
    assert network.run(*export, "--out", str(out)).exit_code in (0, 4)
    return [json.loads(path.read_text()) for path in out.iterdir()]


def ids_read(network: Operated) -> set[str]:
    return {each["id"] for each in read_by_ben(network)}


def grant(network: Operated) -> None:
    network.ask("consent", "grant", "--to", "ben", "--purpose", "TREAT", *PIA)


@pytest.mark.parametrize("label", ["SUD", "42cfrpart2"])
def test_an_exclusion_of_substance_use_covers_its_other_labels_its_law_and_general_labels(
    network: Operated, label: str
) -> None:
    network.ask("record", "import", str(CASES / "labels.json"), *PIA)
    grant(network)

    network.ask("consent", "exclude", "--sensitivity", label, *PIA)

    assert ids_read(network) == {"lmh", "lemotdis", "lr"}


def test_a_grant_for_a_narrow_label_opens_no_record_with_a_general_one(network: Operated) -> None:
    network.ask("record", "import", str(CASES / "labels.json"), *PIA)

    network.ask("consent", "grant", "--to", "ben", "--purpose", "TREAT", "--sensitivity", "SUD", *PIA)

    assert ids_read(network) == {"lsud", "lethud", "l42cfrpart2"}


@pytest.mark.parametrize("case", ["nz-optout", "policyRule-optout-noprovision"])
def test_an_opt_out_shuts_out_what_was_granted(network: Operated, case: str) -> None:
    with_record(network)
    grant(network)

    imported = network.ask("consent", "import", str(CASES / f"{case}.json"), "--rules-only", *WHO)

    assert imported["exclusion"]
    assert read_by_ben(network) == []


def test_a_bare_opt_in_is_granted_once_its_purpose_is_given(network: Operated) -> None:
    with_record(network)
    opt_in = json.loads((CASES / "policyRule-optout-noprovision.json").read_text().replace("OPTOUT", "OPTIN"))
    command = ("consent", "import", written(network, opt_in), *WHO)

    assert network.refusal(*command, exit_code=1)["code"] == "consent.purpose_empty"
    network.ask(*command, "--for-purpose", "TREAT")
    assert len(read_by_ben(network)) == 1


@pytest.mark.parametrize(("level", "count"), [("N", 2), ("R", 4), ("V", 5)])
def test_a_permit_for_a_level_of_confidentiality_opens_unlabelled_records_and_nothing_above_it(
    network: Operated, level: str, count: int
) -> None:
    with_record(network)
    for label in ("N", "HIV", "R", "V"):
        with_record(network, "--sensitivity", label)
    document = json.loads((CASES / "permit-n.json").read_text())
    document["provision"]["securityLabel"][0]["code"] = level

    network.ask("consent", "import", written(network, document), *WHO)

    assert len(read_by_ben(network)) == count


def test_resources_are_imported_from_the_export_of_a_patients_app(network: Operated) -> None:
    grant(network)

    network.ask("record", "import", str(CASES / "fasten.json"), *PIA)

    assert ids_read(network) == {"c1"}


def test_such_an_export_of_two_patients_is_refused(network: Operated, tmp_path: Path) -> None:
    export = json.loads((CASES / "fasten.json").read_text())
    export["providers"].append({"fhir": {"Patient": [{"resourceType": "Patient", "id": "another"}]}})
    (tmp_path / "two.json").write_text(json.dumps(export))

    assert (
        network.refusal("record", "import", str(tmp_path / "two.json"), *PIA, exit_code=1)["code"] == "input.no_bundle"
    )


def imported(network: Operated, path: Path) -> dict[str, str]:
    """Import a file; return its records by their types."""
    return {each["type"]: each["record"] for each in network.ask("record", "import", str(path), *PIA)["records"]}


def test_a_letters_text_and_a_reports_result_are_shut_out_with_them_also_after_a_correction(network: Operated) -> None:
    records = imported(network, CASES / "chain.json")
    grant(network)
    network.ask("consent", "exclude", "--record", records["DocumentReference"], *PIA)
    network.ask("consent", "exclude", "--record", records["DiagnosticReport"], *PIA)
    corrected = json.loads((CASES / "chain.json").read_text())
    corrected["entry"][2]["resource"] |= {"status": "corrected", "valueString": "strongly positive"}

    result = imported(network, Path(written(network, corrected)))["Observation"]

    check = ("consent", "check", "--to", "ben", "--purpose", "TREAT", "--node", "south", "--record")
    assert result != records["Observation"]
    assert {network.ask(*check, each)["decision"] for each in (result, records["DocumentReference"])} == {"deny"}
    assert ids_read(network) == {"sr"}


def test_a_review_gives_an_older_record_the_topic_of_its_law(network: Operated) -> None:
    with pytest.MonkeyPatch.context() as earlier_release:
        earlier_release.setattr("caretrace.protocol.codes._TOPICS_OF_LAWS", {})
        imported(network, CASES / "labels.json")
    grant(network)
    network.ask("consent", "exclude", "--sensitivity", "SUD", *PIA)
    before = ids_read(network)

    network.ask("record", "review", "--correct", "--node", "north")

    assert before - ids_read(network) == {"l42cfrpart2"}
