"""Finds the separator and the header of a table that a person or a program has saved as text, and reads its rows.

A table may have a title and empty rows above its header, and any of the ``SEPARATORS``. ``csv.Sniffer`` misreads such
files, because it goes by the look of the lines. This reader goes by the names of the columns, which the caller knows:

1. With each separator, the candidate is the first row that names enough known columns. If the very next row names them
   better, that is the candidate, and the first was a title.
2. The candidate wins that has the most known columns, and then the most cells.

Example: for a caller that knows "lot" and "expiry", the lines ``Lot``, ``Lot;Expiry`` and ``A17;06/2028`` are a title,
the header and one row.
"""

import csv
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from io import StringIO
from itertools import chain, islice
from typing import NamedTuple

SEPARATORS = ";\t,|"
HEADER_LINES_MAX = 100
_INVISIBLE = "\ufeff\u200b\u200e\u200f\u2060"
_QUOTED = re.compile(r'="([^"]*)"|"([^"]*)"|\'([0-9].*)')
"""Matches what protects a number from a spreadsheet: ``="0042"``, ``"0042"`` and ``'0042``."""
_reader = partial(csv.reader, skipinitialspace=True)


class TableError(ValueError):
    """The rows from a ``line`` on cannot be told apart."""

    def __init__(self, line: int) -> None:
        """Name the first line of the row."""
        super().__init__(f"line {line} opens a quotation mark that is not closed, or has too long a cell")
        self.line = line


class NoHeaderError(ValueError):
    """No line names enough columns. ``closest`` has the cells of the line that is most like a header."""

    def __init__(self, closest: list[str]) -> None:
        """The caller says which columns are missing."""
        super().__init__("it has no header")
        self.closest = closest


class Row(NamedTuple):
    """The number of a row's first ``line``, its cleaned ``cells``, and its ``text`` as it was saved."""

    line: int
    cells: list[str]
    text: str


class Table(NamedTuple):
    """A table's header, the lines ``above`` it, and the lines ``below`` it, which can be read once."""

    above: list[str]
    header: Row
    separator: str
    below: Iterator[str]

    @property
    def first_line(self) -> int:
        """The number of the first line below the header."""
        return self.header.line + len(lines_of(self.header.text))

    def rows(self) -> Iterator[Row]:
        """Yield the rows below the header, also empty ones.

        Raises:
            TableError: a stray quotation mark would make one cell of several rows.
        """
        taken = list[str]()

        def taking() -> Iterator[str]:
            for line in self.below:
                taken.append(line)
                yield line

        number = self.first_line
        try:
            for cells in _reader(taking(), delimiter=self.separator):
                if len(taken) > 1:
                    next(_reader(taken, delimiter=self.separator, strict=True))
                yield Row(number, [*map(clean_cell, cells)], "".join(taken))
                number += len(taken)
                taken.clear()
        except csv.Error:
            raise TableError(number) from None


def lines_of(text: str) -> list[str]:
    """Split a text after each CR, LF or CRLF, and nowhere else: barcodes contain other separators."""
    return StringIO(text, newline="").readlines()


def clean_cell(cell: str) -> str:
    """Return a cell without invisible characters, and without the quotes that protect it from a spreadsheet."""
    text = cell.strip().strip(_INVISIBLE).strip()
    if text.startswith(("=", '"', "'")) and (quoted := _QUOTED.fullmatch(text)):
        return (quoted[1] or quoted[2] or quoted[3] or "").strip()
    return text


def find_table(
    lines: Iterable[str],
    columns_in: Callable[[Sequence[str]], Collection[str]],
    is_enough: Callable[[Collection[str]], bool],
) -> Table:
    """Return the table in some lines, which have their ends. Only the first of them are read now.

    Args:
        lines: the text.
        columns_in: returns the meanings of those cells of a row that are known names of columns.
        is_enough: tells whether a row with these meanings is a header.

    Raises:
        NoHeaderError: none is.
    """
    rest = iter(lines)
    head = list(islice(rest, HEADER_LINES_MAX))
    closest = _Candidate((0, 0), Row(0, [], ""), "")
    headers = list[_Candidate]()
    for separator in SEPARATORS:
        found: _Candidate | None = None
        for row in _filled_rows(head, separator):
            columns = columns_in(row.cells)
            candidate = _Candidate((len(columns), sum(map(bool, row.cells))), row, separator)
            closest = max(closest, candidate, key=_merit)
            if is_enough(columns) and (found is None or candidate.rank > found.rank):
                found = candidate
            elif found:
                break
        headers += [found] if found else []
    if not headers:
        raise NoHeaderError(closest.row.cells)
    best = max(headers, key=_merit)
    above = head[: best.row.line - 1]
    return Table(above, best.row, best.separator, chain(head[len(above) + len(lines_of(best.row.text)) :], rest))


class _Candidate(NamedTuple):
    """A possible header. Its ``rank`` is the number of its known columns, and that of its filled cells."""

    rank: tuple[int, int]
    row: Row
    separator: str


def _merit(candidate: _Candidate) -> tuple[int, ...]:
    return *candidate.rank, len(candidate.row.cells)


def _filled_rows(lines: Sequence[str], separator: str) -> Iterator[Row]:
    """Yield the rows that are not empty. A quoted name may have several lines; a stray quote joins none."""
    at = 0
    while at < len(lines):
        cells = list[str]()
        count = 1
        for given, is_strict in ((lines[at:], True), (lines[at : at + 1], False)):
            reader = _reader((given[0].lstrip(_INVISIBLE), *given[1:]), delimiter=separator, strict=is_strict)
            with suppress(csv.Error):
                cells = [*map(clean_cell, next(reader, ()))]
                count = reader.line_num
                break
        if any(cells):
            yield Row(at + 1, cells, "".join(lines[at : at + count]))
        at += count
