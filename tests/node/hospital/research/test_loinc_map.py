"""A hospital's table of LOINC codes is read as people save it, or its mistake is named."""

import json

import pytest
from openpyxl import Workbook

from node.hospital.research.loinc_map import LoincMap, LoincMapError, parse_loinc_map

TABLE = "system,code,loinc\nurn:lab,HBÄ,4548-4\nurn:lab,NEW,\n"


@pytest.mark.parametrize(
    "content",
    [
        TABLE.encode(),
        TABLE.encode("utf-8-sig"),
        "Gerät,".encode("cp1252") + TABLE.replace("\nurn", "\n,urn").encode(),
        TABLE.replace(",", "\t").encode("utf-16"),
        f"Laboratory codes;;\r\n\r\n{TABLE.replace(',', ';')};;\r\n".encode(),
        '"LOINC_NUM","Name","Local Code","System"\n" 4548-4","Hb, glycated",HBÄ,urn:lab\n'.encode(),
        json.dumps(
            {
                "resourceType": "ConceptMap",
                "group": [
                    {
                        "source": "urn:lab",
                        "target": "http://loinc.org",
                        "element": [
                            {"code": "HBÄ", "target": [{"code": "4548-4", "equivalence": "equivalent"}]},
                            {"code": "GLU", "target": [{"code": "2345-7", "equivalence": "narrower"}]},
                        ],
                    }
                ],
            }
        ).encode(),
    ],
)
def test_each_form_gives_the_same_codes(content):
    assert parse_loinc_map(content) == {("urn:lab", "HBÄ"): "4548-4"}


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("code,loinc\nA,4548-4\nB,Apr-48\n", "row 3: 'Apr-48' is not a valid LOINC code"),
        ("code,loinc\nA,4548-4\nA,2345-7\n", "row 3: 'A' already has"),
        ("code,loinc\n,4548-4\n", "row 2 has no code"),
        ("A,4548-4\n", "header row with the columns"),
        ("{", "neither CSV nor JSON"),
        ('{"resourceType": "Patient"}', "no LOINC code"),
    ],
)
def test_a_mistake_is_named(text, named):
    with pytest.raises(LoincMapError, match=named):
        parse_loinc_map(text.encode())


def test_a_missing_file_is_an_error_and_a_changed_one_is_read_again(tmp_path):
    table = LoincMap(tmp_path / "map.csv")
    with pytest.raises(LoincMapError, match=r"map\.csv: No such file"):
        table.codes()

    for code in ("A", "BB"):
        (tmp_path / "map.csv").write_text(f"code,loinc\n{code},4548-4")
        assert table.codes() == {("", code): "4548-4"}


def test_a_folder_is_one_table_and_a_hidden_sheet_is_named(tmp_path, caplog):
    book = Workbook()
    for row in (["code", "loinc"], ["HB", "4548-4"]):
        book.active.append(row)
    book.create_sheet("Old codes").sheet_state = "hidden"
    book.save(tmp_path / "blood.xlsx")
    (tmp_path / "~$blood.xlsx").write_text("open")
    (tmp_path / "sugar.csv").write_text("code,loinc\nGLU,2345-7")
    table = LoincMap(tmp_path)

    assert table.codes() == {("", "HB"): "4548-4", ("", "GLU"): "2345-7"}
    assert "the sheet 'Old codes' was not read: it is hidden" in caplog.text

    (tmp_path / "wrong.csv").write_text("code,loinc\nHB,2345-7")
    with pytest.raises(LoincMapError, match=r"wrong\.csv: row 2: 'HB' already has"):
        table.codes()
