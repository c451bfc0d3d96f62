"""A list in a workbook means what its cells show, or it is refused."""

from datetime import date
from pathlib import Path

import pytest
from openpyxl import Workbook, load_workbook

from caretrace.client.errors import CareTraceError
from cli.commands.product.packs import read_pack_list
from cli.import_files import read_file_or_sheets
from node.formats.xlsx import COLUMNS_MAX
from node.hospital.research.loinc_map import LoincMapError, parse_loinc_map

NAMED = {"gtin": "00614141123452", "lot": "A-17", "expiry_s": 1_846_022_399}  # 2028-06-30


def saved(folder: Path, *sheets: list[list[object]], number_format: str = "General") -> Path:
    book = Workbook()
    for rows in sheets:
        sheet = book.create_sheet()
        for row in rows:
            sheet.append(row)
    if number_format != "General":
        book.worksheets[1]["A2"].number_format = number_format
    book.save(file := folder / "list.xlsx")
    return file


def test_a_folder_of_lists_is_read_by_name_and_hidden_sheets_and_repeated_packs_are_named(tmp_path: Path) -> None:
    book = load_workbook(file := saved(tmp_path, [[7100], [7101]], [[7200]]))
    book.worksheets[2].title = "Old"
    book.worksheets[2].sheet_state = "hidden"
    book.save(file)
    (tmp_path / "~$list.xlsx").write_bytes(b"\0 the lock of an open workbook")
    (tmp_path / "more.csv").write_text("Serial;Lot\n7102;A-17\n7101;A-17")

    assert read_pack_list(tmp_path, NAMED) == (
        ["7100", "7101", "7102", "7101"],
        ["list.xlsx: the sheet 'Old' was not read: it is hidden", "more.csv: 7101 is also in list.xlsx"],
    )


def test_a_list_of_packs_may_have_a_title_numbers_and_dates(tmp_path: Path) -> None:
    rows = [[614141123452, serial, "A-17", date(2028, 6, 30)] for serial in (7100, "7101")]
    file = saved(tmp_path, [["Shipment"], [], ["GTIN", "Serial", "Lot", "Expiry"], *rows])

    assert read_pack_list(file, NAMED).serials == ["7100", "7101"]


@pytest.mark.parametrize(
    ("value", "number_format", "serial"),
    [
        (42, "00000", "00042"),
        (123456, "000", "123456"),
        (42, "00000;@", "00042"),
        (42, "[Blue]00000_ ", "00042"),
        (42, '"P"000\\-000', "P000-042"),
        (42, "##000", "042"),
        (7100, "#,##0.00", "7100"),
        ("7100_x000D_\n", "@", "7100"),
        ("010061414112345210A-17_x001D_217101", "@", "7101"),
    ],
)
def test_a_cell_is_read_as_it_is_shown(tmp_path: Path, value: object, number_format: str, serial: str) -> None:
    file = saved(tmp_path, [["Serial"], [value]], number_format=number_format)

    assert read_pack_list(file, NAMED).serials == [serial]


@pytest.mark.parametrize(
    ("sheets", "cause"),
    [
        ([[[7100], [date(2026, 3, 1)]]], "made a date"),
        ([[[7100], [12345678901234567]]], "rounded"),
        ([[[7100], ["=A1+1"]]], "formulas without results"),
        ([[[7100]], [[7101]]], "keep only one"),
        ([[[7100] * (COLUMNS_MAX + 1)]], "columns"),
    ],
)
def test_a_list_that_would_lose_a_pack_is_refused(tmp_path: Path, sheets: list, cause: str) -> None:
    with pytest.raises(CareTraceError) as error:
        read_pack_list(saved(tmp_path, *sheets), NAMED)

    assert cause in f"{error.value} {error.value.hint}"


def test_a_table_of_loinc_codes_keeps_its_zeros_and_names_a_code_that_became_a_date(tmp_path: Path) -> None:
    file = saved(tmp_path, [["Code", "LOINC"], [17, "4548-4"], ["NEW"]], number_format="0000")

    assert parse_loinc_map(file.read_bytes()) == {("", "0017"): "4548-4"}
    with pytest.raises(LoincMapError, match="row 2: '4548-04-01' is not a valid"):
        parse_loinc_map(saved(tmp_path, [["Code", "LOINC"], ["HB", date(4548, 4, 1)]]).read_bytes())


def with_hidden_rows(folder: Path, *numbers: int) -> Path:
    book = load_workbook(file := saved(folder, [["Serial"], [7100], [7101], [], [7102]]))
    for number in numbers:
        book.worksheets[1].row_dimensions[number].hidden = True
    book.save(file)
    return file


def test_hidden_packs_are_counted_and_require_a_choice(tmp_path: Path) -> None:
    file = with_hidden_rows(tmp_path, 3, 4)

    with pytest.raises(CareTraceError, match=r"hides 1 row \(row 3\)"):
        read_pack_list(file, NAMED)
    assert read_pack_list(file, NAMED, "include").serials == ["7100", "7101", "7102"]
    assert read_pack_list(file, NAMED, "skip") == (
        ["7100", "7102"],
        ["list.xlsx: the sheet 'Sheet1' hides 1 row (row 3); hidden rows were skipped"],
    )


def test_the_importers_of_tables_name_the_hidden_rows_that_they_read(tmp_path: Path) -> None:
    read = list[bytes]()

    notes = read_file_or_sheets(with_hidden_rows(tmp_path, 2, 5), lambda part: read.append(part.read(1000)))

    assert notes == ["list.xlsx: the sheet 'Sheet1' hides 2 rows (rows 2, 5); hidden rows were read too"]
    assert b"7102" in read[0]


def test_a_sheet_with_notes_is_named_and_left_out_but_a_second_list_is_not(tmp_path: Path) -> None:
    packs = [["Serial"], [7100]]

    assert read_pack_list(saved(tmp_path, [["Notes"], ["Keep the packs cool"]], packs), NAMED) == (
        ["7100"],
        ["list.xlsx: the sheet 'Sheet1' was not read: it has no serial numbers"],
    )
    with pytest.raises(CareTraceError, match="not one table"):
        read_pack_list(saved(tmp_path, packs, [[7101]]), NAMED)
