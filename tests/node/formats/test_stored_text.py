"""Releases up to 0.13.2 have stored bytes that are refused today. Each still reads as it did then."""

import pytest

from caretrace.text import EncodingError, decode_text
from node.formats.text_extraction import decode_stored


@pytest.mark.parametrize(
    ("content", "stated", "text"),
    [
        pytest.param("Jörg".encode("utf-16") + b"x", "", "Jörg\ufffd", id="UTF-16 that is cut short"),
        pytest.param("Wałęsa".encode(), "iso8859-2", "Wałęsa", id="UTF-8 under another name"),
        pytest.param("Άννα".encode("iso8859-7") + b"\xff", "iso8859-7", "Άννα\ufffd", id="a byte that its set lacks"),
        pytest.param("50 µg".encode("cp1252"), "", "50 µg", id="a code page without a name"),
        pytest.param("50 µg".encode("cp1252"), "utf-8", "50 µg", id="a code page that is called UTF-8"),
    ],
)
def test_stored_text_that_would_be_refused_today_keeps_its_letters(content, stated, text):
    with pytest.raises(EncodingError):
        decode_text(content, stated)

    assert decode_stored(content, stated) == text
