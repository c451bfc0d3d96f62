from io import BytesIO

import pytest
from openpyxl import Workbook

from node.formats.lot_lists import LotListError, read_lot_file, read_pasted_lots, read_typed_lots

GTIN = "04012345123456"
OTHER = "00614141123452"
LOTS = ["A-17", "0042", "k7"]
TABLE = [["Rückruf"], [], ["Präparat", "Ch.-B.", "Verfall"], *(["Saft", lot, "06/2028"] for lot in LOTS), []]


@pytest.mark.parametrize(
    "text",
    [
        "A-17\n0042\n\nk7\n",
        "Lots: A\u201317, 0042; k7.",
        "Lot #A-17, Lot #0042, Lot k7",
        " A-17\xa00042\tk7",
        "Lot:A-17, Lot:0042, Lot: k7",
        "Name;Lot;Packs\nSaft;A-17 0042 k7;3\nTotal;;3",
        "Batch No\r\nA-17\r\n0042, k7",
        "Batch/Lot Number\nA-17\n0042, k7",
        "Expiry\tLot #\n06/2028\tA-17, 0042\n07/2028\tk7",
    ],
)
def test_pasted_lots_are_read_as_notices_write_them(text):
    assert read_pasted_lots(text, GTIN).lots == LOTS


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("delimiter", ",;\t")
def test_a_saved_table_gives_the_same_lots(encoding, delimiter):
    assert read_lot_file("\r\n".join(map(delimiter.join, TABLE)).encode(encoding), GTIN).lots == LOTS


def test_a_workbook_gives_the_lots_of_all_sheets_and_hidden_rows():
    book = Workbook()
    for row in TABLE:
        book.active.append(row)
    book.active.row_dimensions[5].hidden = True
    book.create_sheet().append([815])
    book.save(file := BytesIO())

    assert read_lot_file(file.getvalue(), GTIN).lots == [*LOTS, "815"]


def test_the_rows_of_other_products_are_named_and_left_out():
    table = f"GTIN;Lot\n{GTIN[1:]};A1\n;A2\n{OTHER};B1\n"

    assert read_lot_file(table.encode(), GTIN) == (["A1", "A2"], [OTHER])


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("A1 to A9", "not_a_lot"),
        ("A1 - A9", "not_a_lot"),
        ("A17\u2013A19", "not_a_lot"),
        ("230415-230420", "not_a_lot"),
        ("K7/K8", "not_a_lot"),
        ("Lot\n#REF!", "damaged"),
        ("Lot\n#DIV/0!", "damaged"),
        ("AB 123", "not_a_lot"),
        ("ALL", "not_a_lot"),
        ("ALLE", "not_a_lot"),
        ("VARIOUS", "not_a_lot"),
        ("A1 06/2028", "not_a_lot"),
        ("Name;Lot\nSaft;", "not_a_lot"),
        ("Lot\n1,23E+11", "damaged"),
        ("Lot\n12,345", "damaged"),
        ("Lot\n01-Mar", "damaged"),
        ("A1;20\nA2;30", "no_column"),
        ("Recalled Lot\nA1", "no_column"),
        ("LOT CODE:\nA1", "no_column"),
        ("A9-A12", "not_a_lot"),
        ("A1-A010", "not_a_lot"),
        ("B001-B023", "not_a_lot"),
        ("A17 (03/28)", "ambiguous"),
        ("A17(03/28)", "ambiguous"),
        ("A17 03/28", "ambiguous"),
        ("Lot\n2304 15", "ambiguous"),
        ("%PDF-1.7", "unreadable"),
    ],
)
def test_what_may_not_be_a_lot_is_refused(text, code):
    with pytest.raises(LotListError, match=code):
        read_lot_file(text.encode(), GTIN)


def test_a_pasted_lot_may_look_like_a_month_if_it_stands_alone():
    assert read_pasted_lots("A17, 11-2024\n12-2024", GTIN).lots == ["A17", "11-2024", "12-2024"]
    for text in ("A17 06/2028", "A17-A19", "ALL"):
        with pytest.raises(LotListError, match="not_a_lot"):
            read_pasted_lots(text, GTIN)


def test_a_typed_lot_may_look_like_a_range_or_a_month():
    assert read_typed_lots("A17-A19; 0042, 11-2024") == ["A17-A19", "0042", "11-2024"]
    with pytest.raises(LotListError, match="not_a_lot"):
        read_typed_lots("A17 06/2028")


def test_lots_that_only_resemble_a_range_or_a_split_lot_are_read():
    assert read_pasted_lots("B23-B001\nLot 15\n101 102", GTIN).lots == ["B23-B001", "15", "101", "102"]


@pytest.mark.parametrize(
    ("rows", "code", "value"),
    [(["Call us about A18 too"], "lots.other_sheet", "More"), (["A1"] * 4, "lots.count", "more than 3 rows")],
)
def test_the_refusal_of_a_workbook_names_its_cause(rows, code, value, monkeypatch):
    monkeypatch.setattr("node.formats.lot_lists.SHEET_ROWS_MAX", 3)
    book = Workbook()
    book.active.append(["A17"])
    sheet = book.create_sheet("More")
    for row in rows:
        sheet.append([row])
    book.save(file := BytesIO())

    with pytest.raises(LotListError, match=code) as refusal:
        read_lot_file(file.getvalue(), GTIN)

    assert value in refusal.value.value


@pytest.mark.parametrize(
    ("content", "code"),
    [
        (b'Lot;Note\nA17;"opened\nA18;x\nA19;y\n', "lots.unreadable"),
        (b'Lot;Note\nA17;"opened\nA18;x\nA19;"y"\n', "lots.unreadable"),
        (b"A17\nA18\nLots\nB1\n", "lots.no_column"),
        (b"Recall;\nA17;\nLot;Note\nB1;x\n", "lots.no_column"),
        (b"Lots: A17;\nName;Lot\nJuice;B1\n", "lots.no_column"),
        (b"Recalled lots: A17;\nName;Lot\nJuice;B1\n", "lots.no_column"),
        (b"Lot A17;\nName;Lot\nJuice;B1\n", "lots.no_column"),
        (b"Juice;A17-A19\nName;Lot\nJuice;B1\n", "lots.no_column"),
        (b"A17 to A19\nLots\nB1\n", "lots.no_column"),
        (b"A17-A19, A21\nLots\nB1\n", "lots.no_column"),
        (b"Juice;A17-A19, A21\nName;Lot\nJuice;B1\n", "lots.no_column"),
        (b"A17 (03/28)\nLots\nB1\n", "lots.no_column"),
        (b"Lot No. A17;\nName;Lot\nJuice;B1\n", "lots.no_column"),
        (b"Batch number A17;\nName;Lot\nJuice;B1\n", "lots.no_column"),
        (b"Lot # A17;\nName;Lot\nJuice;B1\n", "lots.no_column"),
        (b"Recalled lot number: A17;\nName;Lot\nJuice;B1\n", "lots.no_column"),
        (b'"Juice, 100 ml",A17\nName,Lot\nJuice,B1\n', "lots.no_column"),
        ("Lot\nA\u201317\n".encode("cp1252"), "lots.unreadable"),
    ],
)
def test_a_file_in_which_a_lot_could_be_missed_is_refused(content, code):
    with pytest.raises(LotListError) as raised:
        read_lot_file(content, GTIN)

    assert raised.value.code == code


def test_a_title_and_a_date_above_a_table_are_no_lots():
    table = b"D-17;Recall of 3 lots\nDate;2026-12-17\nName;Lot\nJuice;B1\n"

    assert read_lot_file(table, GTIN).lots == ["B1"]


@pytest.mark.parametrize(
    "title",
    ["Recalls 2026-2027", "January 5, 2027", "Class 1", f"{'a' * 100_000}1", f"A{'1' * 5000}-A0{'1' * 5000}"],
    ids=lambda title: title[:20],
)
def test_a_title_with_digits_is_no_lot(title):
    assert read_lot_file(f"{title}\nLots\nB1\n".encode(), GTIN).lots == ["B1"]
