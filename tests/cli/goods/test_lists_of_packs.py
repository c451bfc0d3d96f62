"""Lists as spreadsheets, old programs and people save them: the same packs, or a refusal that names the line."""

from pathlib import Path

import pytest

from caretrace.client.errors import CareTraceError, Exit
from cli.commands.product.packs import goods_options, parse_sscc, preview_packs, read_pack_list

NAMED = {"gtin": "00614141123452", "lot": "A-17", "expiry_s": 1_846_022_399}  # 2028-06-30
SERIALS = ["7100", "7101"]


def read(folder: Path, content: str | bytes, encoding: str = "utf-8") -> list[str]:
    file = folder / "packs.csv"
    file.write_bytes(content.encode(encoding) if isinstance(content, str) else content)
    return read_pack_list(file, NAMED).serials


def refused(folder: Path, content: str | bytes) -> CareTraceError:
    with pytest.raises(CareTraceError) as error:
        read(folder, content)
    assert error.value.exit_code is Exit.USAGE
    return error.value


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
@pytest.mark.parametrize("content", ["7100\n7101\n", "Número de série;Lote\r\n7100;A-17\r\n7101;A-17\r\n"])
def test_a_list_means_the_same_in_every_encoding(tmp_path: Path, content: str, encoding: str) -> None:
    assert read(tmp_path, content, encoding) == SERIALS


@pytest.mark.parametrize(
    "content",
    [
        "Serial;Lot\n7100;A-17\n7101;A-17",
        "Serial\n7100\n7101",
        "GTIN;Serial\n'00614141123452;'7100\n'00614141123452;'7101",
        "Lot,Serial number\rA-17,7100\rA-17,7101\r",
        "\n\nShipment of 30 June\n\nlot\tSERIAL NO.\tquantity\n\nA-17\t7100\t1\n\t\t\nA-17\t7101\t1\n",
        "sep=;\nS/N;Exp\n7100;30.06.2028\n7101;06/30/2028",
        "GTIN;Serial\n614141123452;7100\n00614141123452;7101",
        'No.;"Serial\nnumber";Product\n1;"7100";"Aspirin; 100 mg"\n2;"=""7101""";x',
        'Serial (21),Lot (10)\n="7100",A-17\n7101 ,A-17\nSerial (21),Lot (10)\n',
        "Verfall;Seriennummer;Charge\n2028-06-30;7100;A-17\n280630;7101;A-17",
        "Expiry|Serial\n06/2028|7100\n30 Jun 2028|7101",
        "(01)00614141123452(10)A-17(17)280600(21)7100\n010061414112345210A-17\x1d217101",
        "EPC;Lot\nurn:epc:id:sgtin:0614141.012345.7100;A-17\nhttps://id.gs1.org/01/00614141123452/21/7101;A-17",
        "Barcode;Serial\nx;7100\ny;7101",
        "\u200b7100\u00a0\n\ufeff7101\n",
        "| Lot  | Serial |\n|------|--------|\n| A-17 | 7100   |\n| A-17 | 7101   |\n",
    ],
)
def test_a_table_is_read_by_the_names_of_its_columns(tmp_path: Path, content: str) -> None:
    assert read(tmp_path, content) == SERIALS


@pytest.mark.parametrize(
    ("header", "encoding"),
    [
        ("Seriennummer;Chargen-Nr.", "cp1252"),
        ("N° de série;N° de lot", "cp1252"),
        ("N° de série;N° de lot", "mac_roman"),
        ("Número de serie;Lote", "cp850"),
        ("Numer seryjny;Numer serii", "cp1250"),
        ("Sériové číslo;Šarže", "cp1250"),
        ("Серийный номер;Серия", "cp1251"),
        ("Σειριακός αριθμός;Παρτίδα", "cp1253"),
        ("Seri numarası;Parti No", "cp1254"),  # noqa: RUF001 - the dotless i is Turkish.
        ("序列号;批号", "utf-8"),
    ],
)
def test_columns_are_named_in_many_languages_and_code_pages(tmp_path: Path, header: str, encoding: str) -> None:
    assert read(tmp_path, f"{header}\n7100;A-17\n7101;A-17\n", encoding) == SERIALS


@pytest.mark.parametrize(
    ("content", "line"),
    [
        pytest.param("7.20012E+11\n720012000003", 1, id="rounded"),
        pytest.param("Serial;Lot\n7100;A-17\n7,2E+11;A-17", 3, id="rounded with a comma"),
        pytest.param("7100.0\n7101.0", 1, id="decimals"),
        pytest.param("7,100\n7,101", 1, id="thousands"),
        pytest.param("Serial;Lot\n950;A-17\n7.100;A-17", 3, id="thousands among others"),
        pytest.param("1234567890123450\n1234567890124560\n1234567890125670", 1, id="sixteenth digit"),
        pytest.param("Serial\n0042\n43\n0044", 3, id="lost zeros"),
        pytest.param("7100;A-17\n7101;A-17", 1, id="no header"),
        pytest.param("Packungen\n7100\n7101", 1, id="unknown heading"),
        pytest.param("Serials\nSerial\n7100", 2, id="a name above the name"),
        pytest.param("Serial;Lot\n7100;A-17\n7101;B-18", 3, id="another lot"),
        pytest.param("Serial;GTIN\n7100;00614141123469", 2, id="another product"),
        pytest.param("Serial;Expiry\n7100;31.12.2030", 2, id="another expiry"),
        pytest.param("Serial;Expiry\n7100;soon", 2, id="no expiry"),
        pytest.param("Serial;Lot\n7100;A-17\n;A-17", 3, id="no serial number"),
        pytest.param("Serial;Lot\n7100;A-17\nTotal;1", 3, id="total"),
        pytest.param("Serial;Lot\n-;-\n7100;A-17", 2, id="a dash"),
        pytest.param("Serial,Lot\n7100,5,A-17", 2, id="too many columns"),
        pytest.param("Serial;Serial number\n7100;1", 1, id="two columns"),
        pytest.param("7100\n71 01", 2, id="blank"),
        pytest.param("7100\n010061414112345210A-17217101", 2, id="barcode without separators"),
        pytest.param("(01)00614141123469(21)7100", 1, id="barcode of another product"),
        pytest.param("(01)00614141123452(10)B-18(21)7100", 1, id="barcode of another lot"),
        pytest.param("urn:epc:id:sgtin:0614141.12345.1", 1, id="malformed EPC"),
        pytest.param("7100\n#####", 2, id="narrow column"),
        pytest.param("Serial\nAB7\n1-Mar", 3, id="a date of MAR1"),
        pytest.param("Dec-02\nDEC13", 1, id="a date of DEC2"),
        pytest.param("7100\n01.03.2026", 2, id="a date of 1-3"),
        pytest.param('Serial;Lot\n7100;"A-17\n7101;A-17', 2, id="open quote"),
        pytest.param('Serial;Lot\n7100;"A-17' + "\n7101;A-17" * 15_000, 2, id="open quote above a long list"),
    ],
)
def test_what_a_spreadsheet_has_spoilt_is_refused_by_its_line(tmp_path: Path, content: str, line: int) -> None:
    error = refused(tmp_path, content)

    assert (error.code, error.field) == ("list.bad_line", f"packs.csv, line {line}")
    assert len(str(error)) < 200


@pytest.mark.parametrize(
    "content", [b"PK\x03\x04...", b"\xd0\xcf\x11\xe0...", b"%PDF-1.7", b"7100\n\0\xff\xff\n", b"", b"Serial;Lot\n"]
)
def test_a_file_that_holds_no_list_is_refused_with_how_to_save_it(tmp_path: Path, content: bytes) -> None:
    error = refused(tmp_path, content)

    assert error.code == "list.unreadable"
    assert "CSV" in str(error.hint)


def test_serial_numbers_with_signs_are_taken_as_they_stand(tmp_path: Path) -> None:
    serials = ["AB/12", "a,b", "x;y", "1E5", "0042", "12.5"]

    assert read(tmp_path, "\n".join(serials)) == serials


def test_a_dry_run_refuses_a_mistyped_gtin() -> None:
    with pytest.raises(CareTraceError) as error:
        preview_packs(SERIALS, [], NAMED | {"gtin": "00614141123453"})

    assert error.value.code == "gs1.check_digit"


def test_doubts_about_a_plain_list_are_told(tmp_path: Path) -> None:
    file = tmp_path / "packs.txt"
    file.write_text("9\n10\n10\n")

    listed = read_pack_list(file, NAMED)

    assert listed.serials == ["9", "10", "10"]
    assert [doubt.partition(":")[0] for doubt in listed.warnings] == ["packs.txt, line 1", "packs.txt, line 3"]


@pytest.mark.parametrize(
    "written",
    [
        "(00)106141412345678908",
        "00106141412345678908",
        "]C100106141412345678908",
        "(00) 1 0614141 234567890 8",
        "urn:epc:id:sscc:0614141.1234567890",
        "https://id.gs1.org/00/106141412345678908",
    ],
)
def test_a_containers_label_is_taken_as_it_is_printed_or_scanned(written: str) -> None:
    assert parse_sscc(written) == "106141412345678908"
    assert parse_sscc("no label") == "nolabel"


def test_a_product_without_serial_numbers_does_not_mean_a_whole_container() -> None:
    unpacked = goods_options(lambda goods: goods)

    for named in ({"gtin": "00614141123452", "lot": None}, {"gtin": None, "lot": "A-17"}):
        with pytest.raises(CareTraceError, match="serial numbers"):
            unpacked(serials=(), file=None, hidden_rows=None, dry_run=False, quantity=None, containers=(), **named)
