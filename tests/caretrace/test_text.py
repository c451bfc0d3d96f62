"""Bytes become text by the encoding that they show or that is stated. Nothing is guessed."""

# ruff: noqa: RUF001 - letters of other alphabets look like Latin ones.

import pytest

from caretrace.text import EncodingError, decode_ascii_values, decode_stream, decode_text

NAME = "Name\nWałęsa"


@pytest.mark.parametrize("stated", ["", "windows-1250"])
@pytest.mark.parametrize("saved", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-be"])
def test_a_file_that_shows_its_encoding_is_read_in_it(saved, stated):
    assert decode_text(NAME.encode(saved), stated) == NAME


@pytest.mark.parametrize(
    ("text", "stated"),
    [
        (NAME, "UTF-8"),
        (NAME, "Windows-1250"),
        ("Гепарин", "cp1251"),
        ("O’Neil", "windows-1252"),
        ("青霉素", "GB18030"),
        # These bytes are valid UTF-8 by accident.
        ("PÓŁTORAK", "iso-8859-2"),
        ("毛", "GB18030"),
    ],
)
def test_a_stated_encoding_is_used(text, stated):
    assert decode_text(text.encode(stated), stated) == text


@pytest.mark.parametrize(
    ("data", "stated", "cause"),
    [
        (NAME.encode("cp1250"), "", "line 2 is not in UTF-8"),
        (b"a\rb\r\n\xb3", "", "line 3 is not in UTF-8"),
        (NAME.encode(), "iso-8859-2", "it is in UTF-8, and not in ISO8859-2"),
        ("青霉".encode(), "gb18030", "it is in UTF-8, and not in GB18030"),
        (b"\x81", "windows-1252", "line 1 is not in CP1252"),
        (b"a", "klingon", "'klingon' is not a known encoding"),
        (b"a", "base64", "'base64' is not a known encoding"),
        (b"a", "unicode_escape", "is not a known encoding"),
    ],
)
def test_what_does_not_fit_is_refused_with_the_cause(data, stated, cause):
    with pytest.raises(EncodingError, match=cause):
        decode_text(data, stated)


def test_ascii_values_are_read_whatever_their_heading_is():
    assert decode_ascii_values("Серия\nA17".encode("cp1251")).splitlines()[1] == "A17"


@pytest.mark.parametrize("size", [4, 5, 7, 1000])
@pytest.mark.parametrize(("encoding", "stated"), [("utf-8", ""), ("utf-16", ""), ("cp1250", "windows-1250")])
def test_a_stream_gives_the_same_text_wherever_it_is_cut(size, encoding, stated):
    data = "name\nŁucja Wałęsa\n".encode(encoding)

    chunks = (data[at : at + size] for at in range(0, len(data), size))

    assert "".join(decode_stream(chunks, stated)) == "name\nŁucja Wałęsa\n"


@pytest.mark.parametrize(
    ("encoding", "stated", "cause"), [("cp1250", "", "line 3 is not in UTF-8"), ("utf-8", "cp1250", "it is in UTF-8")]
)
def test_a_stream_that_does_not_fit_its_encoding_is_refused(encoding, stated, cause):
    with pytest.raises(EncodingError, match=cause):
        list(decode_stream([b"name\nAnn\n", "Wałęsa\n".encode(encoding)], stated))
