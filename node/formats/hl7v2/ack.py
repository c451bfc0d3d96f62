"""Writes the acknowledgement of a message of HL7 version 2, in the version and the mode that its sender uses.

The code in MSA-1 has two letters. The first is its level (``_level``). The second is A for a success, R for a transient
error, and E for any other. ``fields`` are those of the message's MSH, so that MSH-n is at n - 1.
"""

import re
from datetime import UTC, datetime
from typing import NamedTuple

from node.formats.hl7v2.events import msh_fields_of, msh_line_of

_ERROR = ("207", "Application internal error", "HL70357")
"""The general entry of HL7's table of errors. The reason has a code of its own."""
_MSA_TEXT_MAX = 80
_USER_TEXT_MAX = 250


class Hl7Rejection(NamedTuple):
    """Why a message was not processed. ``is_transient``: the error is transient, so the sender should retry."""

    code: str
    message: str
    is_transient: bool = False


def build_ack(message: bytes, rejection: Hl7Rejection | None, now_ms: int) -> bytes:
    """Return the ACK of any bytes. It is empty if the sender wants none."""
    header = msh_fields_of(message)
    is_valid = len(header) >= 9
    fields = [*(header if is_valid else ("MSH", "^~\\&")), *[""] * 18]
    if not (level := _level(fields[14].strip().upper(), fields[15].strip().upper(), is_success=rejection is None)):
        return b""
    bar = msh_line_of(message)[3] if is_valid else "|"
    caret = fields[1][:1] or "^"
    stated = fields[11] or "2.5"
    version = tuple(map(int, re.findall(r"[0-9]{1,3}", stated.partition(caret)[0])))
    event = "".join(fields[8].split(caret)[1:2])
    kind = caret.join(("ACK", event, "ACK" if version >= (2, 3, 1) else "")).rstrip(caret)
    time = datetime.fromtimestamp(now_ms / 1000, UTC).strftime("%Y%m%d%H%M%S+0000")
    segments = [("MSH", fields[1], *fields[4:6], *fields[2:4], time, "", kind, str(now_ms), fields[10] or "P", stated)]
    if rejection is None:
        segments.append(("MSA", f"{level}A", fields[9]))
    else:
        code, words = (re.sub(f"[^ -~]|[{re.escape(bar + fields[1])}]", " ", each) for each in rejection[:2])
        segments.append(("MSA", level + ("R" if rejection.is_transient else "E"), fields[9], words[:_MSA_TEXT_MAX]))
        if version >= (2, 5):
            segments.append(("ERR", "", "", caret.join(_ERROR), "E", code, "", words, words[:_USER_TEXT_MAX]))
        elif ampersand := fields[1][3:4]:
            segments.append(("ERR", caret * 3 + ampersand.join((_ERROR[0], words, _ERROR[2]))))
    return "".join(f"{bar.join(each)}\r" for each in segments).encode("latin-1")


def _level(accept: str, application: str, *, is_success: bool) -> str:
    """Return C for an accept acknowledgement (MSH-15), A for one of the application (MSH-16), or nothing.

    A sender never gets both: on one connection, it would take the second for the answer to its next message.
    """
    # The sender wants one always (AL), never (NE), only after a success (SU), or only after an error (ER).
    wanted = ("AL", "SU" if is_success else "ER")
    if accept == "AL" or (accept in wanted and application not in wanted):
        return "C"
    is_declined = application in ("NE", "SU", "ER") or (not application and accept in ("SU", "ER"))
    return "A" if application in wanted or not is_declined else ""
