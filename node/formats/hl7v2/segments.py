"""Splits a file or an MLLP frame into messages and segments. Every reader of HL7 version 2 uses this one rule."""

import re
from collections.abc import Iterator

_ENVELOPE = ("FHS", "BHS", "BTS", "FTS")
_OTHER_LINE_ENDS = "\n\x0b\x1c"
_BEFORE_NAME = " \t\ufeff\xef\xbb\xbf"
"""Indentation, and a byte order mark: decoded, or byte for byte."""
_HEADER = re.compile(r"MSH[^\w\s]{4}")
"""With its separators, because a line of text may begin with a gene such as MSH2."""
_HEADER_LINE = re.compile(rb"MSH[^\w\s]{4}[^\r\n\x0b\x1c]*")
_INDENTATION_MAX = 256
_NAME = re.compile(r"[A-Z][A-Z0-9]{2}")
_RULE = re.compile(r"[-=*_#+ ]+")
_TITLED_RULE = re.compile(r" *([-=*_#+])\1\1[^|]*")
"""People put such lines between the messages of a file: "-----", or "=== message 2 ==="."""
_WITH_TEXT = ("NTE", "OBX")
_AFTER_TEXT = (
    *("ACC", "AL1", "BLG", "BTS", "CTD", "CTI", "DG1", "DRG", "DSC", "FT1", "FTS", "GT1", "IAM", "IN1", "IN2", "NK1"),
    *("NTE", "OBR", "OBX", "ORC", "PD1", "PR1", "PRT", "PV1", "PV2", "ROL", "RXA", "RXC", "RXE", "RXR", "SAC", "SPM"),
    *("TQ1", "TQ2", "TXA", "UB1", "UB2", "Z"),
)
"""How the empty segments begin that may follow a text. Any other line of three letters, such as DVT, continues it."""


def split_segments(text: str) -> list[list[str]]:
    """Return the segments of each message. Lines may end in any way, and some senders break a long field into lines.

    An ADD segment continues the one before it. After MSH, it continues another message, and stays a segment.
    """
    for line_end in _OTHER_LINE_ENDS:
        text = text.replace(line_end, "\r")
    messages = list[list[list[str]]]()
    separator = ""
    for line in filter(None, text.split("\r")):
        segment = line.lstrip(_BEFORE_NAME)
        if _HEADER.match(segment):
            messages.append([[segment]])
            separator = segment[3]
        elif not messages:
            continue
        elif not _begins_segment(line, segment, separator, previous=messages[-1][-1][0]):
            _continue_text(messages[-1], line)
        elif segment.startswith(f"ADD{separator}") and len(messages[-1]) > 1:
            messages[-1][-1].append(f"\r{segment[4:]}")  # No line has a carriage return, so that marks the joint.
        elif not segment.startswith(_ENVELOPE):
            messages[-1].append([segment])
    for segments in messages:
        _remove_closing_rules(segments[-1])
    return [["\n".join(lines).replace("\n\r", "") for lines in segments] for segments in messages]


def _remove_closing_rules(lines: list[str]) -> None:
    """They would join a message's last field. A text may itself end in a line with words."""
    while len(lines) > 1 and (
        _RULE.fullmatch(lines[-1]) or (_TITLED_RULE.fullmatch(lines[-1]) and not lines[0].startswith(_WITH_TEXT))
    ):
        lines.pop()


def _continue_text(segments: list[list[str]], line: str) -> None:
    """Add a line to the last segment. An empty segment has no text to continue, so it was a line of text itself."""
    lines = [line]
    if any(map(str.isalnum, line)):
        while _NAME.fullmatch(segments[-1][0].rstrip()):
            lines.extend(reversed(segments.pop()))
    segments[-1].extend(reversed(lines))


def _begins_segment(line: str, unindented: str, separator: str, *, previous: str) -> bool:
    if line != unindented:
        return unindented[3:4] == separator and bool(_NAME.match(unindented))
    if _NAME.fullmatch(line.rstrip()):
        return line.startswith(_AFTER_TEXT) or not previous.startswith(_WITH_TEXT)
    return line[3:4] == separator


def segments_of(message: bytes) -> list[bytes]:
    """Return the segments of a message byte for byte, whatever its character set. There are none without MSH."""
    return [each.encode("latin-1") for segments in split_segments(message.decode("latin-1")) for each in segments]


def find_header_lines(content: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield where each line with a header begins, and that line without its indentation."""
    for found in _HEADER_LINE.finditer(content):
        start = max(found.start() - _INDENTATION_MAX, 0)
        before = content[start : found.start()].rstrip(b" \t\xef\xbb\xbf")
        if before[-1:] in f"\r{_OTHER_LINE_ENDS}".encode():
            yield start + len(before), found[0]


def find_headers(frame: bytearray) -> list[int]:
    """Return where a message may begin in a frame that is still arriving."""
    return [each.start() for each in _HEADER.finditer(frame.decode("latin-1"))]


def split_frame(frame: bytes) -> list[bytes]:
    """Return the messages of an MLLP frame. Like a file, it keeps its bytes unless it has several."""
    messages = split_segments(frame.decode("latin-1"))
    if len(messages) <= 1:
        return [frame]
    return ["\r".join((*segments, "")).encode("latin-1") for segments in messages]
