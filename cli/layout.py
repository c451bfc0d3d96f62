"""Lays out what a command tells people: facts in two columns, tables that fit the terminal, and coloured verdicts."""

import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import datetime
from itertools import zip_longest
from textwrap import wrap

import click
from msgspec import UNSET

VERBOSE = "caretrace.verbose"
"""The key of ``--verbose`` in click's context."""
_FOR_A_FILE = ContextVar("for_a_file", default=False)
_GAP = "  "
_WHOLE_ID = re.compile(r"(?<![\w/.-])[a-z]-[a-z2-7]{52}(?![\w/-]|\.\w)")
_UTC_TIME = re.compile(r"(?<![\w/.-])\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z(?![\w/-]|\.\w)")
_BEFORE_COMMAND = re.compile(r"(?:^| )(?=caretrace [a-z])")
_ID_SHOWN = 12
_WRAPPED_MIN = 16
"""A column is never wrapped narrower than this."""
_UNFOLDED_MAX, _FIRST_MAX, _DETAILS_MIN = 3, 19, 36
"""A table that is too wide keeps so many columns, each so wide, and needs so much room for the rest."""
_VERDICT_NAMES = {"decision", "ok", "ready", "valid", "verdict"}
_WORDS = {
    "green": "genuine good justified permit yes",
    "yellow": "cannot-say doubtful not-here scan-again serial-needed",
    "red": "bad deny dispensed duplicate-scan expired no quarantined recalled unjustified unknown "
    "wrong-expiry wrong-lot",
}
_COLOURS = {word: colour for colour, words in _WORDS.items() for word in words.split()}


class Verdict(str):
    """A word that judges. A terminal shows it in green, yellow or red."""

    __slots__ = ()


def printable(text: str) -> str:
    """Make a text safe for a terminal: text from outside must not move the cursor or change the window title."""
    return "\n".join(line if line.isprintable() else _replaced(line) for line in text.split("\n"))


def _replaced(line: str) -> str:
    return "".join(character if character.isprintable() else "?" for character in line)


def fitted(text: str, room: int) -> str:
    """Wrap the sentences that are wider than ``room``, unless that is 0. Columns stay as they are."""
    return "\n".join(part for line in text.split("\n") for part in _fitted_line(line, room))


def _fitted_line(line: str, room: int) -> list[str]:
    if not room or len(click.unstyle(line)) <= room or _GAP in line.strip():
        return [line]
    # A command stays in one line, so that it can be copied.
    words, *command = _BEFORE_COMMAND.split(line, maxsplit=1)
    indent = _GAP * line.startswith(_GAP)
    lines = wrap(words, room, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
    return [*lines, *(_GAP + each for each in command)]


def is_terminal() -> bool:
    """Tell whether a person reads standard output."""
    return sys.stdout is not None and sys.stdout.isatty() and not _FOR_A_FILE.get()


@contextmanager
def for_a_file() -> Iterator[None]:
    """Lay text out as for a pipe, although the command runs in a terminal."""
    token = _FOR_A_FILE.set(True)
    try:
        yield
    finally:
        _FOR_A_FILE.reset(token)


def is_brief() -> bool:
    """Tell whether to show summaries, short ids and local times: in a terminal, without ``--verbose``."""
    context = click.get_current_context(silent=True)
    return is_terminal() and not (context and context.meta.get(VERBOSE))


def in_local_time(moment: datetime) -> datetime:
    """Return a time in this machine's zone. One at the end of the calendar stays as it is."""
    with suppress(OverflowError, ValueError):
        return moment.astimezone()
    return moment


def _with_local_times(name: str, text: str, form: str) -> str:
    """Write the times in a value as local ones. An expiry is a day that is printed on a pack, so it must not move."""

    def local(found: re.Match[str]) -> str:
        try:
            return format(in_local_time(datetime.fromisoformat(found[0])), form)
        except ValueError:
            return found[0]  # It only looks like a time.

    if name.lower() == "expiry":
        return text.removesuffix("T23:59:59Z")
    return text if isinstance(text, Verdict) else _UTC_TIME.sub(local, text)


def facts(pairs: Iterable[tuple[str, object]]) -> str:
    """Write names and values in two columns; values that are None are omitted."""
    rows = [(name, _shown(value)) for name, value in pairs if value is not None]
    if is_brief():
        rows = [(name, _with_local_times(name, text, "%Y-%m-%d %H:%M:%S %Z")) for name, text in rows]
    width = max((len(name) for name, _ in rows), default=0)
    room = max(terminal_width() - width - len(_GAP), 0) if is_brief() else 0
    return "\n".join(
        _line([title, Verdict(part) if name in _VERDICT_NAMES else part], [width, 0])
        for name, text in rows
        for title, part in zip_longest([name], _fitted_line(text, room), fillvalue="")
    )


def table(columns: Sequence[str], rows: Iterable[Sequence[object]], empty: str) -> str:
    """Write rows under their column names; ``empty`` is the text if there are none.

    In a pipe or file, each row is one line. A terminal gets its widest columns wrapped between words. If that is still
    too wide, the last columns share one, or each row becomes a paragraph. Nothing is cut, except ids if ``is_brief``.
    """
    body = [[_shown(value) for value in row] for row in rows]
    if not body:
        return empty
    if is_brief():
        columns, body = _brief(columns, body)
    room = terminal_width()
    widths = _widths(list(zip(columns, *body, strict=True)), room)
    if widths is None and is_brief() and (folded := _folded(columns, body, room)):
        columns, body, widths = folded
    if widths is None:
        return "\n\n".join(_paragraph(columns, row, room) for row in body)
    head = [click.style(line, bold=True) for line in _lines(columns, widths)]
    return "\n".join([*head, *(line for row in body for line in _lines(row, widths))])


def _brief(columns: Sequence[str], body: list[list[str]]) -> tuple[list[str], list[list[str]]]:
    """Shorten ids, write times as local ones, and leave out the columns that are empty."""
    kept = [place for place in range(len(columns)) if place == 0 or any(row[place] != "-" for row in body)]
    return [columns[place] for place in kept], [[_brief_cell(columns[at], row[at]) for at in kept] for row in body]


def _brief_cell(column: str, cell: str) -> str:
    if isinstance(cell, Verdict):
        return cell
    if column == "TRANSACTION" and len(cell) == 64:
        return short(cell)
    return _with_local_times(column, _WHOLE_ID.sub(lambda found: short(found[0]), cell), "%Y-%m-%d %H:%M")


def _folded(
    columns: Sequence[str], body: list[list[str]], room: int
) -> tuple[list[str], list[list[str]], list[int]] | None:
    """Keep the first columns, and put the others into one that names its values. None if even that is too wide."""
    for kept in range(min(len(columns) - 2, _UNFOLDED_MAX), 0, -1):
        names = [*columns[:kept], "DETAILS"]
        rows = [[*row[:kept], _named(columns[kept:], row[kept:])] for row in body]
        first = [
            max(min(max(map(len, cells)), _FIRST_MAX), _longest_word(cells)) for cells in zip(names, *rows, strict=True)
        ]
        widths = [*first[:-1], room - sum(first[:-1]) - len(_GAP) * kept]
        if widths[-1] >= max(_DETAILS_MIN, first[-1]):
            return names, rows, widths
    return None


def _named(columns: Sequence[str], cells: Sequence[str]) -> str:
    pairs = zip(columns, cells, strict=True)
    return "; ".join(f"{name.lower()}: {cell}".removeprefix(": ") for name, cell in pairs if cell != "-")


def _longest_word(cells: Iterable[str]) -> int:
    return max(len(word) for cell in cells for word in cell.split(" "))


def terminal_width() -> int:
    """Return the width of standard output; 0 if it has none."""
    return os.get_terminal_size(sys.stdout.fileno()).columns if is_terminal() else 0


def _widths(columns: Sequence[Sequence[str]], room: int) -> list[int] | None:
    """Narrow the widest columns until all fit into the room; None if they cannot."""
    widths = [max(map(len, cells)) for cells in columns]
    if not room:
        return widths
    floors = [max(_WRAPPED_MIN, _longest_word(cells)) for cells in columns]
    for _ in range(sum(widths) + len(_GAP) * (len(widths) - 1) - room):
        wrappable = [place for place, width in enumerate(widths) if width > floors[place]]
        if not wrappable:
            return None
        widths[max(wrappable, key=widths.__getitem__)] -= 1
    return widths


def _paragraph(columns: Sequence[str], cells: Sequence[str], room: int) -> str:
    """Write the values that a row has after their names, as many on a line as fit."""
    lines = list[str]()
    for name, cell in zip(columns, cells, strict=True):
        if cell == "-":
            continue
        pair = f"{name.lower()}: {_coloured(cell)}".removeprefix(": ")
        if lines and len(joined := f"{lines[-1]}{_GAP}{pair}") <= room:
            lines[-1] = joined
        else:
            lines += wrap(pair, room, subsequent_indent=_GAP, break_long_words=False, break_on_hyphens=False)
    return "\n".join(lines)


def _lines(cells: Sequence[str], widths: Sequence[int]) -> list[str]:
    wrapped = (
        [cell] if len(cell) <= width else wrap(cell, width, break_on_hyphens=False)
        for cell, width in zip(cells, widths, strict=True)
    )
    return [_line(parts, widths) for parts in zip_longest(*wrapped, fillvalue="")]


def _line(cells: Sequence[str], widths: Sequence[int]) -> str:
    padded = (_coloured(cell) + " " * (width - len(cell)) for cell, width in zip(cells, widths, strict=True))
    return _GAP.join(padded).rstrip()


def _coloured(cell: str) -> str:
    return click.style(cell, fg=_COLOURS[cell]) if isinstance(cell, Verdict) and cell in _COLOURS else cell


def _shown(value: object) -> str:
    """Write one value for people, safe for a terminal."""
    if value is None or value is UNSET or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:.1f}"
    if isinstance(value, list | tuple):
        return ", ".join(_shown(item) for item in value) or "-"
    if isinstance(value, dict):
        return ", ".join(f"{name} {_shown(item)}" for name, item in value.items())
    text = printable(str(value)).replace("\n", " ")
    return Verdict(text) if isinstance(value, Verdict) else text


def short(identifier: object) -> str:
    """Return the first part of an id, which is enough for commands."""
    return str(identifier)[:_ID_SHOWN] if identifier else "-"


def to_the_second(time: object) -> str:
    """Write a time of RFC 3339 for a table: ``2026-11-03 10:00:00``."""
    return str(time)[:19].replace("T", " ")
