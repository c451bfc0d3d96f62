"""Each kind of table gives the same values however it was saved, or is refused with the cause and the cure."""

import csv
from dataclasses import dataclass
from datetime import date
from io import StringIO
from itertools import count

import pytest

from caretrace.protocol.gs1 import check_digit
from cli.commands.product.packs import read_pack_list
from node.formats.lot_lists import read_lot_file
from node.hospital.research.loinc_map import parse_loinc_map
from tests.support.ehr_events import MRN
from tests.support.operated_nodes import operated

NORTH = ("--node", "north")
GTIN = "00614141123452"
DAY = date(2024, 3, 20)
SOURCE = f"""
[log_sources.ehr]
system = "{MRN}"
zone = "UTC"
columns = {{ time = "Time", patient = "MRN", who = "Login", name = "Name" }}
"""
NUMBERS = count(1001)


@dataclass
class Form:
    separator: str = ","
    line_end: str = "\n"
    quoting: int = csv.QUOTE_MINIMAL
    case: object = str
    day: str = "%Y-%m-%d"
    title: tuple = ()
    filler: tuple = ()
    encoding: str = "utf-8"
    options: tuple = ()

    def saved(self, header, row):
        text = StringIO()
        rows = (*self.title, [*map(self.case, header)], *self.filler, row, *self.filler)
        csv.writer(text, delimiter=self.separator, lineterminator=self.line_end, quoting=self.quoting).writerows(rows)
        return text.getvalue().replace("DAY", DAY.strftime(self.day)).encode(self.encoding)


FORMS = {
    "plain": Form(),
    "semicolons and CRLF": Form(";", "\r\n"),
    "tabs and CR": Form("\t", "\r"),
    "pipes": Form("|"),
    "quotes": Form(quoting=csv.QUOTE_ALL),
    "quotes after a byte order mark": Form(quoting=csv.QUOTE_ALL, encoding="utf-8-sig"),
    "capitals": Form(case=str.upper),
    "small letters": Form(case=str.lower),
    "dates with dots": Form(day="%d.%m.%Y"),
    "American dates": Form(day="%m/%d/%Y"),
    "named months": Form(day="%d-%b-%Y"),
    "dates of eight digits": Form(day="%Y%m%d"),
    "empty rows": Form(filler=([], ["", "", ""])),
    "a title": Form(";", title=(["Szpital Południe, list of 3 May"], [], ["", ""])),
    "Excel's line with the separator": Form(";", title=(["sep=", ""],)),
    "UTF-16": Form("\t", "\r\n", encoding="utf-16"),
    "UTF-16 without a mark": Form(encoding="utf-16-be"),
    "a stated code page": Form(encoding="cp1250", options=("--encoding", "Windows-1250")),
}


@pytest.fixture(scope="module")
def hospital(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("tables"), names=("north",)) as running:
        with (running.folder / "north" / "config.toml").open("a") as file:
            file.write(SOURCE)
        yield running


@pytest.fixture(params=FORMS)
def form(request):
    return FORMS[request.param]


@pytest.fixture
def file(tmp_path):
    return tmp_path / "table.csv"


def test_a_product_is_the_same_in_each_form(hospital, form, file):
    digits = f"061414112{next(NUMBERS)}"
    gtin = f"{digits}{check_digit(digits)}"
    file.write_bytes(form.saved(["GTIN", "Name", "Strength"], [gtin, "Jad pszczoły, krople", "2,5 mg"]))

    hospital.ask("product", "import", str(file), *form.options, *NORTH)

    stored = {each["gtin"]: each for each in hospital.ask("product", "names", *NORTH)["products"]}[gtin]
    assert (stored["name"], stored["strength"]) == ("Jad pszczoły, krople", "2,5 mg")


def test_a_patient_is_the_same_in_each_form(hospital, form, file):
    mrn = next(NUMBERS)
    file.write_bytes(form.saved(["MRN", "First name", "Last name", "Born"], [mrn, "Łucja", "Wałęsa", "DAY"]))

    hospital.ask("officer", "import", "patients", str(file), *form.options, *NORTH)

    person = hospital.nodes["north"].patient_search.names.by_mrn(f"{MRN}|{mrn}").person
    assert (person.given, person.family, person.birth_date) == ("Łucja", "Wałęsa", "2024-03-20")


def test_an_access_is_the_same_in_each_form(hospital, form, file):
    mrn = next(NUMBERS)
    file.write_bytes(form.saved(["Time", "MRN", "Login", "Name"], ["DAY 09:15", mrn, "lw", "Wałęsa, Łucja"]))

    hospital.ask("audit", "import", str(file), *form.options, *NORTH)

    (entry,) = hospital.nodes["north"].access_log.entries_of([f"{MRN}|{mrn}"]).lines
    assert (entry.line.time_ms, entry.line.who, entry.line.name) == (1_710_926_100_000, "lw", "Wałęsa, Łucja")


def test_a_serial_number_is_the_same_in_each_form(form, file):
    file.write_bytes(form.saved(["Towar", "Sériové číslo", "Expiry"], ["Jad pszczoły", "X7100", "DAY"]))

    assert read_pack_list(file, {"gtin": GTIN, "expiry_s": 1_710_979_199}).serials == ["X7100"]


def test_a_lot_is_the_same_in_each_form(form):
    content = form.saved(["Towar", "Číslo šarže", "Expiry"], ["Jad pszczoły", "A-17", "DAY"])

    assert read_lot_file(content, GTIN).lots == ["A-17"]


def test_a_loinc_code_is_the_same_in_each_form(form):
    content = form.saved(["Name", "Local code", "LOINC"], ["Stężenie HbA1c", "HB", "4548-4"])

    assert parse_loinc_map(content) == {("", "HB"): "4548-4"}


@pytest.mark.parametrize(
    ("encoding", "header"), [("cp1251", "Товар;Серия"), ("cp866", "Товар;Серия".upper()), ("gbk", "产品;批号")]
)
def test_lots_are_read_whatever_code_page_their_headings_are_in(encoding, header):
    assert read_lot_file(f"{header}\nX1;A-17\n".encode(encoding), GTIN).lots == ["A-17"]


@pytest.mark.parametrize(
    "command", ["product import", "officer import staff", "officer import patients", "audit import", "audit source lab"]
)
@pytest.mark.parametrize(
    ("encoding", "options", "cause"),
    [("cp1251", (), "line 2 is not in UTF-8"), ("utf-8", ("--encoding", "windows-1251"), "it is in UTF-8")],
)
def test_a_table_that_is_not_in_its_encoding_is_refused(hospital, file, command, encoding, options, cause):
    row = ("2024-03-20 09:15", "7", "ip", GTIN, "Гепарин")
    file.write_bytes(Form(encoding=encoding).saved(["Time", "MRN", "Login", "GTIN", "Name"], row))

    done = hospital.run(*command.split(), str(file), *options, *NORTH)

    assert (done.exit_code, cause in done.stderr, "--encoding" in done.stderr) == (2, True, True)


def test_an_unknown_encoding_is_refused(hospital, file):
    done = hospital.run("product", "import", str(file), "--encoding", "ansi-polish", *NORTH)

    assert (done.exit_code, "is not a known encoding" in done.stderr) == (2, True)


def test_a_proposed_source_keeps_its_encoding(hospital, file):
    row = ("2024-03-20 09:15", "7", "ip", "Иван Петров")
    file.write_bytes(Form(encoding="cp1251").saved(["Time", "MRN", "Login", "User name"], row))
    options = ("--encoding", "cp1251", "--system", MRN, "--zone", "UTC")

    proposed = hospital.ask("audit", "source", "lab", str(file), *options, *NORTH)

    assert 'encoding = "cp1251"' in proposed["settings"]
