"""Reads the lots of a recall from pasted text, CSV or xlsx. What may not be a lot is refused, never skipped.

A lot that is skipped or misread escapes the recall. So any doubt refuses the whole list, and a person corrects it.

A text is a *table* if one of its first lines names a column of lots. Otherwise it is a *list*, in which each word is a
lot. ``is_saved`` says that the text is from a file, and ``is_cell`` that a spreadsheet may have formatted it. There,
what looks like a date or like "1,234" may be a damaged lot.
"""

import re
from collections.abc import Iterator
from io import BytesIO
from itertools import pairwise
from typing import NamedTuple

from caretrace.protocol import gs1
from caretrace.tables import SEPARATORS, NoHeaderError, Table, TableError, clean_cell, find_table, lines_of
from caretrace.text import decode_ascii_values, has_undecoded_bytes
from node.formats.pack_tables import DATED, NOTHING, ROUNDED, RULE, column_meaning, known_columns
from node.formats.xlsx import WorkbookError, is_workbook, visible_sheets

TEXT_CHARS_MAX = 1 << 20
SHEET_ROWS_MAX = 20_000
"""More than a recall has lots, because rows may repeat a lot, or belong to other products."""
_ALL_LOTS = ("all", "alle", "any", "every", "todos", "tous", "tutti")
_NO_LOT = (*NOTHING, *_ALL_LOTS, "diverse", "multiple", "unbekannt", "unknown", "various")
_BETWEEN_LOTS = re.compile(r"[,;|\r\n]")
_DASHES = dict.fromkeys(map(ord, "\u2010\u2011\u2012\u2013\u2212"), "-")
_EXPIRY = re.compile(r"[0-9]{1,2}[./-]20[0-9]{2}")
_SPREADSHEET_ERROR = re.compile(r"#\S+[!?]|#N/?[AV]|#{2,}|Err:[0-9]+")
_RANGE = re.compile(r"([A-Za-z]+|[0-9A-Za-z]{3})[0-9A-Za-z]*[0-9][A-Za-z]?(?:[-/+&]|\.{2,3})\1[0-9A-Za-z]+")
"""Two lots that begin alike, such as ``A17-A19`` or ``230415/230416``."""
_RANGE_CHARS_MAX = 64
"""Longer than two lots. The pattern's time grows with the square of a text's length."""
_RANGE_IN_WORDS = re.compile(" (?:to|-) ")
_TWO_NUMBERS = re.compile(r"([A-Za-z]+)(?P<first>[1-9][0-9]*)-\1(?P<second>0[0-9]+)")
_SUFFIX = re.compile(r"[0-9]{1,3}|[0-9]{1,2}[./-][0-9]{2}|\(.*\)")
"""What follows a lot as its second part, a count or a date."""
_DATE_IN_BRACKETS = re.compile(r"\([0-9]{1,4}[./-][0-9./-]{2,7}\)")
_FORMATTED = re.compile(r"[0-9]+[.,]00?|[0-9]{1,3}(?:[.,'\s][0-9]{3})+")


class LotListError(Exception):
    """A list cannot be used. ``code`` is one of ``caretrace.protocol.refusals``, and ``value`` the text at fault."""

    def __init__(self, code: str, value: str = "") -> None:
        """A long value is cut."""
        super().__init__(code)
        self.code = code
        self.value = value[:60].encode(errors="replace").decode()


class LotList(NamedTuple):
    """The lots of one product, and the ``other_products`` that the table has rows for."""

    lots: list[str]
    other_products: list[str]


def read_typed_lots(text: str) -> list[str]:
    """Read lots that somebody has typed one by one.

    Only this way can name a lot that looks like a range. Here and in a pasted list, a word that stands alone may look
    like a month or a placeholder. The node judges ranges and placeholders.
    """
    return [*_lots_in(text.translate(_DASHES), is_cell=False, refuses_ranges=False)]


def is_placeholder(word: str) -> bool:
    """Tell whether a word, such as ``ALL``, ``N/A`` or ``*``, stands where a lot would, and names none."""
    return word.lower().strip("*") in _NO_LOT or not any(map(str.isalnum, word))


def may_name_several(word: str) -> bool:
    """Tell whether a word is like ``A17-A19``, ``K7/K8`` or ``K*``. As one lot, it would match none of those."""
    return "*" in word or _may_be_range(word)


def means_all_lots(text: str) -> bool:
    """Tell whether a text is like ``ALL``, ``all lots`` or ``*``."""
    return text.strip().lower().partition(" ")[0] in ("*", *_ALL_LOTS)


def read_pasted_lots(text: str, gtin: str) -> LotList:
    """Read a list or a table that was copied from a notice."""
    return _read_text(text, gtin, is_saved=False)


def read_lot_file(content: bytes, gtin: str) -> LotList:
    """Read a text file, or all sheets of a workbook with their hidden rows."""
    sheets = _texts_by_sheet(content)
    found = LotList([], [])
    for title, text in sheets.items():
        try:
            lots, other_products = _read_text(text, gtin, is_saved=True)
        except LotListError as error:
            # A sheet of notes is not skipped, because a note can name a further lot.
            if len(sheets) > 1 and error.code == "lots.not_a_lot" and _table(text) is None:
                raise LotListError("lots.other_sheet", title) from None
            raise
        found.lots.extend(lots)
        found.other_products.extend(other_products)
    return found


def _texts_by_sheet(content: bytes) -> dict[str, str]:
    def refuse_hidden_sheet(warning: str) -> None:
        raise LotListError("lots.unreadable", warning)

    file = BytesIO(content)
    texts = dict[str, str]()
    try:
        if is_workbook(file):
            for sheet in visible_sheets(file, refuse_hidden_sheet):
                limited = sheet._replace(lines=_limit_rows(sheet.lines))
                texts[sheet.title] = limited.text(TEXT_CHARS_MAX - sum(map(len, texts.values())))
        else:
            texts[""] = decode_ascii_values(content)
    except WorkbookError as error:
        raise LotListError("lots.unreadable", str(error)) from None
    if any("\0" in text or text.startswith("%PDF") for text in texts.values()):
        raise LotListError("lots.unreadable")
    return texts


def _limit_rows(lines: Iterator[str]) -> Iterator[str]:
    for count, line in enumerate(filter(str.strip, lines), 1):
        if count > SHEET_ROWS_MAX:
            raise LotListError("lots.count", f"a sheet has more than {SHEET_ROWS_MAX:,} rows")
        yield line


def _read_text(text: str, gtin: str, *, is_saved: bool) -> LotList:
    text = text.translate(_DASHES)
    if table := _table(text):
        try:
            return _read_table(table, gtin)
        except TableError as error:
            raise LotListError("lots.unreadable", str(error)) from None
    lines = [line for line in map(clean_cell, text.splitlines()) if line]
    columns = SEPARATORS if is_saved else "\t"
    if len(lines) > 1 and any(all(each in line.strip(each) for line in lines) for each in columns):
        raise LotListError("lots.no_column", lines[0])
    if lines and _is_unknown_header(lines[0]):
        raise LotListError("lots.no_column", lines[0])
    return LotList([lot for line in lines for lot in _lots_in(line, is_cell=is_saved)], [])


def _is_unknown_header(line: str) -> bool:
    """Tell whether a line is a title such as "Recalled Lot". It is not skipped: it may say "All lots except"."""
    words = line.rstrip(":").split()
    return all(map(str.isalpha, words)) and "lot" in map(column_meaning, words)


def _table(text: str) -> Table | None:
    """Return None if no line names a column of lots."""
    try:
        return find_table(lines_of(text), known_columns, lambda columns: "lot" in columns)
    except NoHeaderError:
        return None


def _read_table(table: Table, gtin: str) -> LotList:
    header = table.header.cells
    meanings = [*map(column_meaning, header)]
    # The name of the column may also stand between two groups of lots.
    for _, row, line in table._replace(below=iter(table.above)).rows():
        above = zip(meanings, row, strict=False) if len(header) > 1 else [("lot", line)]
        if any(meaning == "lot" and _may_be_lots(cell) for meaning, cell in above) or any(map(_names_lots, row)):
            raise LotListError("lots.no_column", line.strip())
    found = LotList([], [])
    product = gtin
    for _, row, _ in table.rows():
        if row == header or all(map(RULE.fullmatch, filter(None, row))):
            continue
        if len(header) > 1 and any(row[len(header) :]):
            raise LotListError("lots.no_column", " ".join(row))
        cells = [*zip(meanings, row, strict=False)] if len(header) > 1 else [("lot", each) for each in row]
        # A merged cell names its product only in its first row.
        product = next((_gtin(cell) for meaning, cell in cells if meaning == "gtin" and cell), product)
        if product != gtin:
            found.other_products.append(product)
            continue
        lots = [lot for meaning, cell in cells if meaning == "lot" for lot in _lots_in(cell, is_cell=True)]
        if not lots and "total" not in map(column_meaning, row):
            raise LotListError("lots.not_a_lot", " ".join(row))
        found.lots.extend(lots)
    return found


def _names_lots(cell: str) -> bool:
    """Tell whether a cell is like ``Lot number: see A17``, ``Recalled lot A17`` or ``Lot No. A17``."""
    title, _, rest = cell.partition(":")
    words = cell.replace(":", " ").split()
    names_of_two_words = map(" ".join, pairwise(words))
    titled = [(title, rest), *pairwise(words), *zip(names_of_two_words, words[2:], strict=False)]
    return any(column_meaning(name) == "lot" and any(map(str.isdigit, lots)) for name, lots in titled)


def _may_be_lots(line: str) -> bool:
    try:
        return any(map(str.isdigit, line)) and bool([*_lots_in(clean_cell(line), is_cell=True)])
    except LotListError as error:
        parts = (_RANGE_IN_WORDS.sub("-", part.strip()) for part in _BETWEEN_LOTS.split(line))
        return error.code == "lots.ambiguous" or (error.code == "lots.not_a_lot" and any(map(_may_be_range, parts)))


def _gtin(cell: str) -> str:
    try:
        return gs1.gtin(re.sub(r"[\s-]", "", cell).zfill(14))
    except gs1.Gs1Error:
        raise LotListError("lots.damaged", cell) from None


def _lots_in(text: str, *, is_cell: bool, refuses_ranges: bool = True) -> Iterator[str]:
    """Yield the lots in a line such as ``Lots: A17, A18 A19``."""
    if ROUNDED.fullmatch(text) or (is_cell and (DATED.fullmatch(text) or _FORMATTED.fullmatch(text))):
        raise LotListError("lots.damaged", text)
    if _SPREADSHEET_ERROR.fullmatch(text):
        raise LotListError("lots.damaged", text)
    for part in _BETWEEN_LOTS.split(text):
        title, colon, rest = part.partition(":")
        lots = rest if colon and column_meaning(title) == "lot" else part
        if has_undecoded_bytes(lots) and column_meaning(lots) != "lot":
            raise LotListError("lots.unreadable", f"save it as UTF-8: {lots.strip()}")
        words = [word.strip("#.") for word in clean_cell(lots).split()]
        for word in words:
            if not word or (word.isalpha() and column_meaning(word) == "lot"):
                continue
            # "AB 123" may be one lot, and "A1 to A9" a range.
            is_prose = not any(map(str.isdigit, word)) and (len(words) > 1 or not word.isupper())
            is_meant = not is_cell and len(words) == 1 and not means_all_lots(word)
            if is_prose or (not is_meant and (is_placeholder(word) or _EXPIRY.fullmatch(word))):
                raise LotListError("lots.not_a_lot", part.strip())
            try:
                lot = gs1.lot(word)
            except gs1.Gs1Error:
                raise LotListError("lots.not_a_lot", word) from None
            if refuses_ranges and _may_be_range(lot):
                raise LotListError("lots.not_a_lot", lot)
            yield lot
        if _DATE_IN_BRACKETS.search(part) or any(_may_belong_together(*pair) for pair in pairwise(words)):
            raise LotListError("lots.ambiguous", part.strip())


def _may_be_range(lot: str) -> bool:
    """Tell whether a word may name several lots. ``B23-B001`` does not: it would count down, in another format."""
    if len(lot) > _RANGE_CHARS_MAX:
        return False
    if numbers := _TWO_NUMBERS.fullmatch(lot):
        return len(numbers["first"]) == len(numbers["second"]) or int(numbers["first"]) < int(numbers["second"])
    return bool(_RANGE.fullmatch(lot))


def _may_belong_together(first: str, second: str) -> bool:
    """Tell whether two words may be one lot, as ``2304 15`` and ``A17 (03/28)``, unlike ``101 102``."""
    is_series = first.isdigit() and second.isdigit() and len(first) == len(second)
    return any(map(str.isdigit, first)) and bool(_SUFFIX.fullmatch(second)) and not is_series
