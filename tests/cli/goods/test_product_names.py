"""A hospital's table of products, as people save it, gives the same names or a refusal that names the row."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from openpyxl import Workbook

from caretrace.answers.product import Product
from caretrace.client.errors import CareTraceError
from cli.commands.product import catalog
from cli.commands.product.catalog import ProductTableReader
from tests.support.operated_nodes import Operated, operated
from tests.support.product_ledger import GTIN

EAN = "4012345678901"
DROPS = Product(gtin=GTIN, name="Tröpfchen", strength="5 mg/ml")


def read(path: Path, encoding: str = "") -> ProductTableReader:
    tables = ProductTableReader({}, encoding)
    tables.read(path)
    return tables


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "cp1252"])
@pytest.mark.parametrize(
    "content",
    [
        f"gtin,name,strength\n{GTIN},Tröpfchen,5 mg/ml",
        "Liste\r\n\r\nNr.;Bezeichnung;EAN;Stärke;Einheit\r\n1;Tröpfchen;614141123452;5;mg/ml\r\n;;;;\r\n",
        'GTIN-13\tProduct name\tStrength\tUnit\n="0614141123452"\tTröpfchen\t5 mg/ml\tbox',
        f"EAN|Name|Strength\n0 614141 123452|Tröpfchen|5 mg/ml\n{GTIN}|Tröpfchen|5 mg/ml",
        'Description,UPC,Dose\nTröpfchen,"614,141,123,452.00",5 mg/ml',
    ],
)
def test_a_table_means_the_same_in_every_form(tmp_path: Path, content: str, encoding: str) -> None:
    (tmp_path / "products.csv").write_bytes(content.encode(encoding))

    tables = read(tmp_path / "products.csv", encoding if encoding == "cp1252" else "")

    assert (tables.products, tables.refusals) == ({GTIN: DROPS}, [])


@pytest.mark.parametrize(
    ("rows", "cause"),
    [
        ("6,14141E+11;Drops;;", "rounded"),
        ("614141123453;Drops;;", "check digit"),
        ("4711;Drops;;", "8 to 14 digits"),
        (f"{GTIN};;5 mg;", "missing"),
        (f"{GTIN};Drops;0.05;", "no unit"),
        (f"{GTIN};Drops;500;Glas", "no unit"),
        (f"{GTIN};Drops;2026-01-02;", "date"),
        (f"{GTIN};Drops;5 mg;\n{GTIN};Drops;50 mg;", "line 3 has it with another"),
    ],
)
def test_a_doubtful_row_is_refused_and_the_others_are_read(tmp_path: Path, rows: str, cause: str) -> None:
    (tmp_path / "products.csv").write_text(f"GTIN;Name;Strength;Unit\n{EAN};Screw;;\n{rows}")

    tables = read(tmp_path / "products.csv")

    assert [cause in each.reason for each in tables.refusals] == [True]
    assert [*tables.products] == [f"0{EAN}"]


@pytest.mark.parametrize(
    ("cells", "strength"),
    [
        ("875/125;mg", "875/125 mg"),
        ("25 000;IU", "25 000 IU"),
        ("80 + 12,5;mg", "80 + 12,5 mg"),
        ("1,2 Mio.;I.E.", "1,2 Mio. I.E."),
        ("250 mg/5;ml", "250 mg/5 ml"),
        ("500 mg;mg", "500 mg"),
        ("1:1000;box", "1:1000"),
        (";mg", None),
    ],
)
def test_a_strength_gets_its_unit_once(tmp_path: Path, cells: str, strength: str | None) -> None:
    (tmp_path / "products.csv").write_text(f"GTIN;Name;Strength;Unit\n{GTIN};Drops;{cells}")

    assert read(tmp_path / "products.csv").products[GTIN].strength == strength


def test_a_table_without_a_known_column_shows_its_header(tmp_path: Path) -> None:
    (tmp_path / "products.csv").write_text(f"GTIN;Kurztext\n{EAN};Screw")

    with pytest.raises(CareTraceError, match="for name; the header has GTIN, Kurztext"):
        read(tmp_path / "products.csv")


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Operated]:
    with operated(tmp_path) as running:
        yield running


def test_a_second_import_corrects_the_first(network: Operated, tmp_path: Path) -> None:
    def imported(file: Path, *options: str) -> list[int]:
        told = network.ask("product", "import", str(file), *options, "--node", "north")
        return [told[count] for count in ("added", "corrected", "unchanged", "removed")]

    def stored(member: str = "north") -> list[tuple]:
        return [
            (each["name"], each["strength"]) for each in network.ask("product", "names", "--node", member)["products"]
        ]

    book = Workbook()
    first = tmp_path / "first.xlsx"
    second = tmp_path / "second.csv"
    for row in (["EAN", "Name", "Strength"], [int(GTIN), "Drops", "50 mg"], [int(EAN), "Screw"]):
        book.active.append(row)
    book.save(first)
    second.write_text(f"GTIN;Kurztext;Stärke\n{GTIN};Drops;5 mg")
    column = ("--column", "name=Kurztext")

    assert imported(first) == [2, 0, 0, 0]
    assert imported(second, *column, "--replace", "--dry-run") == [0, 1, 0, 1]
    assert (stored(), stored("south")) == ([("Drops", "50 mg"), ("Screw", None)], [])
    assert imported(second, *column) == [0, 1, 0, 0]
    assert stored() == [("Drops", "5 mg"), ("Screw", None)]
    assert imported(second, *column, "--replace") == [0, 0, 1, 1]

    second.write_text(f"GTIN;Name\n{EAN};Screw\n4711;Drops")
    network.refusal("product", "import", str(second), "--replace", "--node", "north", exit_code=2)
    assert stored() == [("Drops", "5 mg")]
    assert network.ask("product", "import", str(second), "--node", "north", exit_code=1)["refused"] == 1


def test_repeated_rows_count_against_the_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catalog, "PRODUCTS_MAX", 3)
    (tmp_path / "products.csv").write_text("gtin,name\n" + f"{GTIN},Drops\n" * 4)

    with pytest.raises(CareTraceError, match="more than 3 rows"):
        read(tmp_path / "products.csv")
