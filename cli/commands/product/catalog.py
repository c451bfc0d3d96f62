"""``caretrace product import`` and ``product names``: the hospital's catalog of product names."""

import re
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click
import msgspec

from caretrace.answers.product import NAME_CHARS_MAX, Product
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.operation import NoQuestion
from caretrace.operations.product import CATALOG, NAME_PRODUCTS, ProductRow, ProductTable
from caretrace.paths import is_dir
from caretrace.protocol import gs1
from cli.command import CliCommand, CommandResult
from cli.import_files import TableInput, files_in, parse_column_options, read_file_or_sheets, unreadable_file_error
from cli.layout import format_fields, format_table
from cli.options import encoding_option, with_read_only_session
from cli.summary import format_count
from node.hospital.access_log.formats import read_table_fields
from node.hospital.access_log.ingest import InvalidAuditEventError, UnreadableInputError, sanitise_text

PRODUCTS_MAX = 200_000
_REFUSALS_SHOWN_MAX = 20
_TITLES = {
    "gtin": "gtin,gtin 14,gtin 13,gtin 12,gtin code,gtin ean,ean gtin,ean,ean 13,ean code,ean nr,ean nummer,code ean"
    ",global trade item number,udi di,primary di,ntin,upc,cip13,barcode,bar code,strichcode,product code,produktcode",
    "name": "product name,trade name,brand name,proprietary name,drug name,item name,article name,device name"
    ",medicine,medication,drug,artikelbezeichnung,artikelname,produktname,produktbezeichnung,handelsname,präparat"
    ",arzneimittel,bezeichnung,désignation,dénomination,libellé,name,nom,nombre,product description,item description"
    ",description,beschreibung,product,produkt,article,artikel,item",
    "strength": "strength,dose strength,dosage strength,stärke,staerke,wirkstärke,wirkstaerke,concentration"
    ",konzentration,dosage,dose,dosis,dosierung",
    "unit": "strength unit,unit of strength,dose unit,stärke einheit,einheit der stärke,unit,einheit",
}
"""The names that each field's column may have, the best first."""
_NUMBER = re.compile(r"[0-9]*(?:[\s.,'][0-9]+)*")
_ENDS_WITH_AMOUNT = re.compile(r"(?:(?<!m)[0-9]|mio\.?|million(?:s|en)?)$", re.IGNORECASE)
"""Matches ``875/125`` and ``1.2 million``, but not ``mg/m2``."""
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}.*")
# Matches a text that begins with a unit of strength, such as ``mg/ml``, ``i.u.`` or ``%``.
_UNIT = re.compile(
    r"(?:%|(?:[mµμnuk]?g|mcg|\w*gram+s?|m?l|m?mol|meq|i\.? ?[eu]\.?|u|units?|[kmg]?bq|[mc]m)(?![a-z])).*"
)
_GTIN_SIGNS = re.compile(r"^\(01\)|[.,]00?$|[\s.,'-]")
"""Matches what people and spreadsheets add to a GTIN's digits."""


def parse_product_row(values: Mapping[str, str]) -> Product:
    """Return the product of a row.

    Raises:
        InvalidAuditEventError: its GTIN or its name is missing, or a spreadsheet has damaged a value.
    """
    gtin = _gtin(values["gtin"])
    name = sanitise_text(values["name"], NAME_CHARS_MAX)
    if not name:
        raise InvalidAuditEventError("name", "it is missing")
    strength, unit = (sanitise_text(values.get(field, ""), NAME_CHARS_MAX) for field in ("strength", "unit"))
    if _DATE.fullmatch(strength):
        raise InvalidAuditEventError(
            "strength", "the spreadsheet has made a date of it; format the column as text", strength
        )
    # A column "Unit" often has "box".
    if _ENDS_WITH_AMOUNT.search(strength) and _UNIT.fullmatch(unit.lower()):
        strength = sanitise_text(f"{strength} {unit}", NAME_CHARS_MAX)
    elif strength and _NUMBER.fullmatch(strength):  # A workbook stores 5 % as 0.05.
        raise InvalidAuditEventError("strength", "it has no unit; write it as text, such as 500 mg", strength)
    return Product(gtin=gtin, name=name, strength=strength or None)


def _gtin(text: str) -> str:
    if "e+" in text.lower():
        raise InvalidAuditEventError(
            "gtin", "the spreadsheet has rounded it; format the column as text, and enter it again", text
        )
    digits = _GTIN_SIGNS.sub("", text)
    if not (digits.isascii() and digits.isdigit() and 8 <= len(digits) <= 14):
        raise InvalidAuditEventError("gtin", "it is not a number of 8 to 14 digits" if text else "it is missing", text)
    try:
        return gs1.gtin(digits.zfill(14))  # Zeros in front, which spreadsheets drop, do not change the check digit.
    except gs1.Gs1Error:
        raise InvalidAuditEventError("gtin", "the check digit is wrong", text) from None


class RejectedRow(NamedTuple):
    """A row that was not stored, and why."""

    where: str
    field: str
    value: str
    reason: str


class ProductTableReader:
    """Reads products from spreadsheets. A later table corrects an earlier one."""

    def __init__(self, named: Mapping[str, str], encoding: str = "") -> None:
        """Use these titles for some columns, and the usual ones for the others."""
        self._named = named
        self._encoding = encoding
        self.products: dict[str, Product] = {}
        self.columns: dict[str, str] = {}
        self.refusals: list[RejectedRow] = []
        self.notes: list[str] = []

    def read(self, path: Path) -> None:
        """Read a file, or the files of a folder.

        Raises:
            CareTraceError: one is not a table of products, or they are too long.
        """
        for file in files_in(path):
            try:
                self.notes += read_file_or_sheets(file, partial(self._read_part, file.name if is_dir(path) else ""))
            except UnreadableInputError as error:
                raise unreadable_file_error(file, error) from None

    def _read_part(self, name: str, part: TableInput) -> None:
        columns, rows = read_table_fields(part.read, self._encoding, _TITLES, self._named, ("gtin", "name"))
        self.columns |= columns
        first = dict[str, tuple[str, Product]]()
        disputed = set[str]()
        for count, (line, values) in enumerate(rows, 1):
            where = ", ".join(filter(None, (name, part.sheet, line)))
            try:
                if isinstance(values, InvalidAuditEventError):
                    raise values
                product = parse_product_row(values)
                earlier_line, earlier = first.setdefault(product.gtin, (line, product))
                if earlier != product:
                    disputed.add(product.gtin)
                    why = f"{earlier_line} has it with another name or strength; neither is stored"
                    raise InvalidAuditEventError("gtin", why, values["gtin"])
                self.products[product.gtin] = product
            except InvalidAuditEventError as error:
                self.refusals.append(RejectedRow(where, error.element, error.value, error.reason))
            if max(count, len(self.products) + len(self.refusals)) > PRODUCTS_MAX:
                raise UnreadableInputError(f"it has more than {PRODUCTS_MAX} rows", "split the file")
        for gtin in disputed:
            del self.products[gtin]


@click.command(
    "import",
    cls=CliCommand,
    example="caretrace product import products.xlsx --node pharmacy\n"
    "caretrace product import articles.csv --column name=Kurztext --dry-run --node pharmacy",
)
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--column", "columns", multiple=True, metavar="FIELD=TITLE", help="Name a column that is not recognised.")
@encoding_option
@click.option("--replace", "replaces", is_flag=True, help="Remove the products that the table does not have.")
@click.option("--dry-run", is_flag=True, help="Show what would change, but store nothing.")
@with_read_only_session
def import_products(
    session: Session, file: Path, columns: Sequence[str], encoding: str, replaces: bool, dry_run: bool
) -> CommandResult:
    """Store the names and strengths of products, which the pharmacy's pages show.

    FILE is a table in xlsx or CSV, or a folder of such tables. It has columns for gtin and name, and perhaps for
    strength and its unit. A row replaces the earlier one with its GTIN. Only this node stores the table. The exit code
    is 1 if a row was refused.
    """
    tables = ProductTableReader(parse_column_options(columns, _TITLES), encoding)
    tables.read(file)
    products = list(tables.products.values())
    refusals = tables.refusals
    refused = format_table(("REFUSED", "FIELD", "VALUE", "WHY"), map(list, refusals[:_REFUSALS_SHOWN_MAX]), "")
    if not products and not refusals:
        raise CareTraceError(UnreadableInputError.code, f"{file.name} has no products", exit_code=Exit.USAGE)
    if replaces and refusals:
        detail = (
            f"nothing was replaced, because {refusals[0].where} was refused: {refusals[0].field}: {refusals[0].reason}"
        )
        raise usage_error(detail, "correct the table; --dry-run without --replace lists the refused rows")
    rows = [ProductRow(each.gtin, each.name, each.strength) for each in products]
    changes, _ = call_operation(session, NAME_PRODUCTS, ProductTable(rows, replaces, dry_run))
    shown = msgspec.to_builtins(changes) | {
        "refused": len(refusals),
        "columns": [f"{field}={title}" for field, title in tables.columns.items()],
    }
    parts = [format_fields(shown.items()), refused, "Nothing was stored: this was a dry run." if dry_run else ""]
    if "strength" not in tables.columns:
        tables.notes.append("no column was recognised for the strength; if there is one: --column strength=TITLE")
    fields = shown | {"columns": tables.columns, "dry_run": dry_run, "refusals": [each._asdict() for each in refusals]}
    note = "\n".join(dict.fromkeys(tables.notes))
    sentence = f"{'Would add' if dry_run else 'Added'} {format_count(changes.added, 'product')}."
    rest = format_fields((name, value) for name, value in shown.items() if value and name != "added")
    return CommandResult(
        fields, "\n\n".join(filter(None, parts)), note, Exit.ERROR if refusals else Exit.OK
    ).with_sentence(sentence, body="\n\n".join(filter(None, (rest, *parts[1:]))))


@click.command("names", cls=CliCommand, example="caretrace product names --node pharmacy")
@with_read_only_session
def list_product_catalog(session: Session) -> CommandResult:
    """List the names and strengths that product import has stored."""
    catalog, fields = call_operation(session, CATALOG, NoQuestion())
    rows = [[each.gtin, each.name, each.strength] for each in catalog.products]
    return CommandResult(fields, format_table(("GTIN", "NAME", "STRENGTH"), rows, "no products have a name")).listing(
        rows, f"This node has a name for {format_count(len(rows), 'product')}."
    )
