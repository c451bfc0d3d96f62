"""What the inbox keeps of a message that can never be carried out: the reason, and the message's beginning.

The reason comes first, so that no release takes the beginning for a whole message and stores it.
"""

from typing import NamedTuple

from node.formats.hl7v2.content import clinical_segments
from node.formats.hl7v2.segments import segments_of

BEGINNING_BYTES_MAX = 64 << 10
_MARK = b"Unusable: "


class UnusableMessage(NamedTuple):
    """Why a message cannot be used, and its ``beginning``, whose last line may be cut."""

    reason: str
    beginning: bytes

    @classmethod
    def decode(cls, stored: bytes) -> UnusableMessage | None:
        """Read a message of the inbox; None if it is a whole one."""
        if not stored.startswith(_MARK):
            return None
        reason, _, beginning = stored.removeprefix(_MARK).partition(b"\r")
        return cls(reason.decode(), beginning)

    def encode(self) -> bytes:
        """Return what the inbox stores."""
        return _MARK + self.reason.encode() + b"\r" + self.beginning[:BEGINNING_BYTES_MAX]

    def is_repeated_in(self, message: bytes) -> bool:
        """Tell whether a message has all its clinical segments, except the attachments that made it too large."""
        whole_lines = self.beginning[: max(self.beginning.rfind(b"\r"), self.beginning.rfind(b"\n"))]
        said = _segments_without_files(whole_lines)
        return bool(said) and not _is_empty_report(message) and said <= _segments_without_files(message)


def name_without_files(message: bytes) -> str:
    """Return what a resend without attachments or with another header has too; empty if nothing else is clinical."""
    if _is_empty_report(message):
        return ""
    return b"\r".join(sorted(_segments_without_files(message))).decode("latin-1")


def _is_empty_report(message: bytes) -> bool:
    """A report that was only a file is still missing if its header comes alone."""
    names = {each[:3] for each in segments_of(message)}
    return b"OBX" not in names and not names.isdisjoint((b"OBR", b"TXA"))


def _segments_without_files(message: bytes) -> set[bytes]:
    segments = (each for group in clinical_segments(message).values() for each in group)
    return {each for each in segments if not _is_file(each)}


def _is_file(segment: bytes) -> bool:
    """Tell whether a segment is an OBX whose value type (OBX-2) is encapsulated data, such as a PDF."""
    return segment.startswith(b"OBX") and segment.split(segment[3:4] or b"|", 3)[2:3] == [b"ED"]
