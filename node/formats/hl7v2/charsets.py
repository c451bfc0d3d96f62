"""Decodes HL7 v2 messages, each by the character set that its MSH-18 states. An empty one, or ASCII, means UTF-8.

A message that contradicts its character set has a *fault*. A new one is then refused or parked. One that an earlier
release has stored is read as that release did (``decode_stored``).

Senders omit and misstate MSH-18, so a setting or an option may name the encoding. ``with_encoding`` writes that into
MSH-18, and changes no other byte. So a stored original states its own encoding, for every later reader and in every
copy.

Example: a message has "Müller" in Windows-1252, and no MSH-18. It has the fault "line 2 is not in UTF-8". After
``with_encoding(message, "windows-1252")`` it has none.
"""

import re
from contextlib import suppress
from functools import cached_property
from itertools import pairwise
from typing import Any, NamedTuple, Self

from caretrace.text import EncodingError, ascii_encoding_named, decode_text, encoding_of
from node.formats.hl7v2.segments import find_header_lines, split_segments
from node.formats.text_extraction import decode_stored

UTF_8 = "utf-8"
_ISO_2022 = "iso2022_jp_ext"
# HL7's table 0211. Those who state Latin-1, Big5 or KS X 1001 send the wider code page of Windows.
_TABLE_0211 = {
    **dict.fromkeys(("UNICODE", "UNICODE UTF-8"), UTF_8),
    **{f"8859/{part}": f"iso8859-{part}" for part in (*range(2, 12), *range(13, 17))},
    **dict.fromkeys(("ISO IR87", "ISO IR159"), _ISO_2022),
    **dict.fromkeys(("8859/1", "ISO-8859-1"), "cp1252"),
    "ISO IR14": "shift_jis",
    "GB 18030-2000": "gb18030",
    "KS X 1001": "cp949",
    "BIG-5": "cp950",
}
_MSH_18 = 17
_MSH_13 = 12
_NAME = re.compile(r"[A-Z0-9][A-Z0-9 /_-]{0,30}(?<! )")
_C1_CONTROL = re.compile("[\x80-\x9f]")
"""ISO 8859 has no characters there, but the code pages of Windows have."""
HEXADECIMAL = "X(?:[0-9A-Fa-f]{2})+"
"""The escape for bytes in the message's character set."""
CHARSET_SWITCH = "C2[89ABDEF][0-9A-F]{2}|M24(?:[0-9A-F]{2}){1,2}"
"""The escapes that stand for an escape sequence of ISO 2022."""


class DecodedMessage(NamedTuple):
    """A message's text, the encoding of its bytes, and how it contradicts that, if it does."""

    text: str
    encoding: str
    fault: str = ""


class Hl7File(bytes):
    """The bytes of one or more messages. They are decoded once, for all to whom they are passed on.

    Attributes:
        resources: what ``hl7_to_resources`` returns for it, once that is known.
    """

    resources: list[dict[str, Any]] | None = None

    @classmethod
    def of(cls, content: bytes) -> Self:
        """Return a content as such a file, with all that is already known of it."""
        return content if isinstance(content, cls) else cls(content)

    @cached_property
    def decoded(self) -> list[DecodedMessage]:
        """Its parts, from one header to the next. A file with a byte order mark is one part."""
        if encoding_of(self) != UTF_8:
            return [_decode(self, UTF_8)]
        return [_decode(part, stated_encoding(header)) for header, part in _split_at_headers(self)]

    @cached_property
    def text(self) -> str:
        """All its text."""
        return "".join(each.text for each in self.decoded).lstrip()

    @cached_property
    def messages(self) -> list[tuple[list[str], str]]:
        """The segments and the encoding of each message."""
        return [(segments, each.encoding) for each in self.decoded for segments in split_segments(each.text)]

    @property
    def segments(self) -> list[str]:
        """The segments of all messages."""
        return [each for segments, _ in self.messages for each in segments]

    @property
    def fault(self) -> str:
        """How a message contradicts its character set; empty if none does."""
        return next((each.fault for each in self.decoded if each.fault), "")


def _split_at_headers(content: bytes) -> list[tuple[bytes, bytes]]:
    """Return each line with MSH, and the bytes up to the next. The first part has all that comes before it too."""
    lines = [*find_header_lines(content)]
    starts = [0, *(start for start, _ in lines[1:]), len(content)]
    headers = [header for _, header in lines] or [b""]
    return [(header, content[start:end]) for header, (start, end) in zip(headers, pairwise(starts), strict=True)]


def stated_encoding(header: bytes) -> str:
    """Return Python's name of the character set in a line with MSH; UTF-8 if it names none that is known."""
    fields = header.decode("latin-1").upper().split(chr(header[3]).upper())[:30] if header else []
    own = _NAME.findall("".join(fields[_MSH_18 : _MSH_18 + 1]))
    # Senders count the fields wrongly. And in Big5, a byte of a name may equal the separator.
    misplaced = _NAME.findall("|".join(fields[_MSH_13:]))
    found = [*filter(None, map(_encoding_or_nothing, own))] or [*filter(None, map(_TABLE_0211.get, misplaced))]
    return _ISO_2022 if _ISO_2022 in found else next(iter(found), UTF_8)


def _encoding_or_nothing(name: str) -> str:
    with suppress(EncodingError):
        found = _TABLE_0211.get(name) or ascii_encoding_named(name)
        return "" if found == "ascii" else found
    return ""


def _decode(message: bytes, encoding: str) -> DecodedMessage:
    if encoding == _ISO_2022:
        switch = _escape_pattern(message, CHARSET_SWITCH)
        message = re.sub(switch, lambda found: b"\x1b" + bytes.fromhex(found[0][2:-1].decode()), message)
    try:
        text = decode_text(message, encoding)
    except EncodingError as error:
        return DecodedMessage(decode_stored(message, encoding), encoding, str(error))
    return DecodedMessage(text, encoding, _find_contradiction(message, text, encoding))


def _find_contradiction(message: bytes, text: str, encoding: str) -> str:
    """Tell what shows that a message is in another encoding, although its bytes fit."""
    if "\x1b$" in text:
        return "it has escape sequences of ISO 2022"
    if encoding.startswith("iso8859") and encoding != "iso8859-1" and _C1_CONTROL.search(text):
        return f"it has characters that {encoding.upper()} lacks"
    # Only in ASCII do the escapes show the encoding. Otherwise no setting could make both fit, so they give a gap.
    if message.isascii() and has_misfit_escapes(message, encoding):
        return f"its hexadecimal escapes are not in {encoding.upper()}"
    return ""


def has_misfit_escapes(message: bytes, encoding: str) -> bool:
    """Tell whether the bytes in a message's hexadecimal escapes are not in an encoding."""
    try:
        decode_text(_all_escaped_bytes(message, encoding), encoding)
    except EncodingError:
        return True
    return False


def _escape_pattern(message: bytes, name: str) -> bytes:
    """Return the pattern of an escape, between the characters that a message's header has chosen."""
    escape = next((re.escape(header[6:7]) for _, header in find_header_lines(message)), rb"\\")
    return b"%s(?:%s)%s" % (escape, name.encode(), escape)


def _all_escaped_bytes(message: bytes, encoding: str) -> bytes:
    one = _escape_pattern(message, HEXADECIMAL)
    runs = re.findall(b"%s(?:%s)*" % (one, one), message)  # With a plain beginning, the search is much quicker.
    return b"".join(b" " + _escaped_bytes(each.decode("latin-1"), encoding) for each in runs)


def decode_hexadecimal(run: str, encoding: str) -> str:
    r"""Return the text of escapes in a row, such as ``\XC3\\XA4\``: a character may span several."""
    return decode_stored(b" " + _escaped_bytes(run, encoding), encoding)[1:]  # It has no byte order mark.


def _escaped_bytes(run: str, encoding: str) -> bytes:
    r"""Some senders write the numbers of Unicode instead, as in ``\X000d\``. No text has a NUL."""
    pieces = (bytes.fromhex(each[1:]) for each in re.findall(HEXADECIMAL, run))
    return b"".join(
        each if len(each) % 2 or any(each[::2]) else each.decode("utf-16-be").encode(encoding, "backslashreplace")
        for each in pieces
    ).replace(b"\0", b"")


def with_encoding(content: bytes, *names: str) -> Hl7File:
    """Return messages in the first of some encodings that fits them. MSH-18 changes only if it is read otherwise.

    If none fits, the result has the fault of the last.

    Raises:
        EncodingError: no message can be in one of them.
    """
    found = as_sent = Hl7File.of(content)
    if encoding_of(content) != UTF_8 or _is_plain(content):
        return as_sent
    for encoding in map(ascii_encoding_named, names):
        if {each.encoding for each in as_sent.decoded} == {encoding}:
            found = as_sent
        else:
            parts = _split_at_headers(content)
            found = Hl7File(b"".join(part.replace(line, _with_msh_18(line, encoding), 1) for line, part in parts))
        if not found.fault:
            break
    return found


def split_file(file: Hl7File) -> list[bytes]:
    """Return the messages of a file. A single one keeps its bytes. Several are in UTF-8, if their escapes allow it."""
    if len(file.messages) == 1:
        return [bytes(file)]
    found = list[bytes]()
    for segments, own in file.messages:
        text = "\r".join((*segments, ""))
        encoding = UTF_8 if own.startswith("utf") or _all_escaped_bytes(text.encode(), own).isascii() else own
        found.append(bytes(with_encoding(text.encode(encoding), encoding)))
    return found


def _is_plain(content: bytes) -> bool:
    """Tell whether messages are the same in every encoding."""
    if not content.isascii() or b"\x1b" in content or re.search(_escape_pattern(content, CHARSET_SWITCH), content):
        return False
    return _all_escaped_bytes(content, UTF_8).isascii()


def _with_msh_18(header: bytes, encoding: str) -> bytes:
    fields = split_header(header, encoding) if header else []
    if len(fields) < 9:  # It must not look whole afterwards.
        return header
    fields += [b""] * (_MSH_18 + 1 - len(fields))
    name = b"UNICODE UTF-8" if encoding == UTF_8 else encoding.upper().encode()
    # Earlier releases have followed a stated part of ISO 8859. So it stays, and shows how they have read this sender.
    fields[_MSH_18] = header[5:6].join((name, *re.findall(rb"\A8859/[0-9]+\Z", fields[_MSH_18])))
    return header[3:4].join(fields)


def split_header(header: bytes, encoding: str) -> list[bytes]:
    """Return the fields of a line with MSH, so that MSH-n is at n - 1. No separator lies within a character."""
    with suppress(UnicodeError):
        fields = [each.encode(encoding) for each in header.decode(encoding).split(chr(header[3]))]
        if header[3:4].join(fields) == header:
            return fields
    return header.split(header[3:4])
