"""The scripts write the JSON tables of ``node/formats/fhir`` as committed, with their sources and licences."""

import json
from pathlib import Path

import pytest

from scripts.generators import make_fhir_types, make_file_types, make_loinc_types


def publish(path: Path, *resources: object) -> None:
    path.write_text(json.dumps({"entry": [{"resource": each} for each in resources]}))


def test_the_table_of_types_has_the_form_that_its_script_writes() -> None:
    text = make_fhir_types.TARGET.read_text("utf-8")
    assert make_fhir_types.as_json(json.loads(text)["types"]) == text


def test_the_table_of_loinc_codes_has_the_form_that_its_script_writes() -> None:
    text = make_loinc_types.TARGET.read_text("utf-8")
    tables = json.loads(text)
    reports, topics = (
        {name: {*" ".join(lines).split()} for name, lines in tables[part].items()} for part in ("reports", "topics")
    )
    assert make_loinc_types.as_json(reports, topics, {*" ".join(tables["others"]).split()}) == text


def test_the_pages_have_the_file_types_of_the_commands() -> None:
    assert make_file_types.TARGET.read_text("utf-8") == make_file_types.as_module()


def test_a_type_gets_its_patient_and_its_dates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    elements = [
        {"path": "Flag.subject", "max": "1", "type": [{"code": "Reference"}]},
        {"path": "Flag.period", "type": [{"code": "Period"}], "mapping": [{"identity": "w5", "map": "FiveWs.init"}]},
    ]
    flag = {"type": "Flag", "kind": "resource", "abstract": False, "snapshot": {"element": elements}}
    publish(tmp_path / "profiles-resources.json", flag)
    publish(tmp_path / "search-parameters.json", {"code": "patient", "base": ["Flag"], "expression": "Flag.subject"})
    monkeypatch.setattr(make_fhir_types, "TARGET", tmp_path / "written.json")
    make_fhir_types.main(tmp_path)
    written = json.loads(make_fhir_types.TARGET.read_bytes())
    assert written["types"] == {"Flag": {"subjects": ["subject"], "happened": ["period"]}}


def test_a_report_gets_the_category_in_its_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    names = {"10-1": "Chest X-ray", "9-1": "Head CT", "3-1": "Genetic report", "4-1": "Letter"}
    names["5-1"] = "Psychiatry Note"
    concepts = [{"code": code, "display": name} for code, name in names.items()]
    reports = {"id": make_loinc_types.REPORTS, "compose": {"include": [{"concept": concepts}]}}
    publish(tmp_path / "valuesets.json", reports)
    monkeypatch.setattr(make_loinc_types, "TARGET", tmp_path / "written.json")
    make_loinc_types.main(tmp_path)
    written = json.loads(make_loinc_types.TARGET.read_bytes())
    assert written["reports"] == {"genetics": ["3-1"], "imaging": ["9-1 10-1"]}
    assert (written["topics"], written["others"]) == ({"PSY": ["5-1"]}, ["4-1"])
    assert "Regenstrief Institute" in written["licence"]
