"""The header of a table is found by its names, also in the files that a guess by the look of the lines misreads."""

import pytest

from caretrace.tables import NoHeaderError, TableError, find_table, lines_of


def rows_of(text):
    table = find_table(lines_of(text), lambda cells: {*cells} & {"serial", "lot"}, lambda found: "serial" in found)
    return [(row.line, row.cells) for row in table.rows() if any(row.cells)]


@pytest.mark.parametrize(
    ("text", "rows"),
    [
        ("serial,lot\n1,A", [(2, ["1", "A"])]),
        ("serial;price\r1;2,50\r", [(2, ["1", "2,50"])]),
        ("serial\n1,234\n", [(2, ["1,234"])]),
        ("serial\tname\n1\tBerg, Anna\n2\n", [(2, ["1", "Berg, Anna"]), (3, ["2"])]),
        ("Delivery, 3 May\n\n;;\nserial;lot\n;\n1;A\n", [(6, ["1", "A"])]),
        ("serial\nserial;lot\n1;A\n", [(3, ["1", "A"])]),
        ('"Delivery\nserial|lot\n1|"A"\n', [(3, ["1", "A"])]),
        ('\ufeff"serial","two\nlines"\n="01", "a\nb"\n2,c', [(3, ["01", "a\nb"]), (5, ["2", "c"])]),
        ("sep=;\r\nserial;lot\r\n1\x1d2;A\r\n", [(3, ["1\x1d2", "A"])]),
    ],
)
def test_the_rows_below_the_header_are_read_with_their_lines(text, rows):
    assert rows_of(text) == rows


def test_without_a_header_the_line_that_is_most_like_one_is_named():
    with pytest.raises(NoHeaderError) as raised:
        rows_of("Delivery, 3 May, Graz\nnumber;lot\n1;A\n")

    assert raised.value.closest == ["number", "lot"]


def test_a_quotation_mark_that_would_swallow_later_rows_is_refused():
    with pytest.raises(TableError, match="line 3"):
        rows_of('serial;lot\n1;A\n2;"B\n3;C\n')
