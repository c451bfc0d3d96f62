"""Remembers whether a node has answered from an old state, so that no command or method has to ask."""

from dataclasses import dataclass
from datetime import datetime

from caretrace.client.errors import CareTraceError


@dataclass
class Freshness:
    """How current the responses of one session were.

    Attributes:
        known_until: the time of the node's newest block in the oldest response that had ``KNOWN_UNTIL_HEADER``.
        needed_until: the end of the period that the session asks about. Blocks after it do not matter.
    """

    known_until: datetime | None = None
    needed_until: datetime | None = None

    def record(self, header: str | None) -> None:
        """Take the header of a response. A later response without it does not make an earlier one current.

        Raises:
            CareTraceError: it is not a time.
        """
        if header is None:
            return
        try:
            moment = datetime.fromisoformat(header)
        except ValueError:
            moment = None
        if moment is None or moment.utcoffset() is None or moment.utcoffset():
            raise CareTraceError("node.bad_answer", "the node says that it may be behind, but names no time in UTC")
        self.known_until = min(moment, self.known_until or moment)

    @property
    def gap_from(self) -> datetime | None:
        """The time after which the responses may lack something that was asked for; None if they do not."""
        if self.known_until and self.needed_until and self.needed_until < self.known_until:
            return None
        return self.known_until
