"""Writes log lines to standard error: as text for people, or as one JSON object a line for programs.

If systemd connects standard error to its journal, text goes there in the journal's own protocol, with priorities and
fields.
"""

import json
import logging
import os
import socket
import sys
import time
from collections.abc import Mapping

from typing import override

JOURNAL = "/run/systemd/journal/socket"
_STANDARD_ERROR = 2
_PRIORITIES = {logging.DEBUG: 7, logging.INFO: 6, logging.WARNING: 4, logging.ERROR: 3, logging.CRITICAL: 2}


class _TextFormatter(logging.Formatter):
    """``time level logger message``, in UTC."""

    converter = staticmethod(time.gmtime)

    def __init__(self) -> None:
        super().__init__("%(asctime)s.%(msecs)03dZ %(levelname)-7s %(name)s: %(message)s", "%Y-%m-%dT%H:%M:%S")

    @override
    def formatMessage(self, record: logging.LogRecord) -> str:
        """Write the line. Text from a peer in it must not start another line, or move a terminal's cursor."""
        record.message = _on_one_line(record.message)
        return super().formatMessage(record)


def _on_one_line(message: str) -> str:
    return message if message.isprintable() else "".join(c if c.isprintable() else "?" for c in message)


class _JsonFormatter(logging.Formatter):
    """Writes one JSON object a line, for programs that collect logs."""

    converter = staticmethod(time.gmtime)

    @override
    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "time": self.formatTime(record, "%Y-%m-%dT%H:%M:%SZ"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return json.dumps(fields)


class JournaldHandler(logging.StreamHandler):  # type: ignore[type-arg]
    """Sends records to systemd's journal, or to standard error if the journal does not take one."""

    def __init__(self, path: str = JOURNAL) -> None:
        """Connect to the journal.

        Raises:
            OSError: there is no journal at ``path``.
        """
        super().__init__(sys.stderr)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            self._socket.connect(path)
        except OSError:
            self._socket.close()
            raise

    @override
    def emit(self, record: logging.LogRecord) -> None:
        """Send one record. The length precedes each field, so that no value can start another field."""
        try:
            self._socket.send(_entry(record))
        except (OSError, TypeError, ValueError):
            super().emit(record)

    @override
    def close(self) -> None:
        """Close the connection."""
        self._socket.close()
        super().close()


def _entry(record: logging.LogRecord) -> bytes:
    fields = {
        "MESSAGE": _on_one_line(record.getMessage()),
        "PRIORITY": str(_PRIORITIES.get(record.levelno, 6)),
        "SYSLOG_IDENTIFIER": "caretrace",
        "CARETRACE_LOGGER": record.name,
    }
    if record.exc_info:
        fields["CARETRACE_EXCEPTION"] = logging.Formatter().formatException(record.exc_info)
    values = {name: value.encode(errors="replace") for name, value in fields.items()}
    return b"".join(b"%s\n%s%s\n" % (k.encode(), len(v).to_bytes(8, "little"), v) for k, v in values.items())


def is_journald_stream(stream: str, descriptor: int) -> bool:
    """Tell whether ``JOURNAL_STREAM``, which systemd sets for a service, names this open file."""
    status = os.fstat(descriptor)
    return stream == f"{status.st_dev}:{status.st_ino}"


def _handler(form: str, environment: Mapping[str, str]) -> logging.Handler:
    stream = environment.get("JOURNAL_STREAM")
    if form == "text" and stream and is_journald_stream(stream, _STANDARD_ERROR):
        try:
            handler = JournaldHandler()
        except OSError:
            pass  # The service may not be allowed to use the socket. Then the journal reads standard error.
        else:
            handler.setFormatter(_TextFormatter())
            return handler
    plain = logging.StreamHandler(sys.stderr)
    plain.setFormatter(_JsonFormatter() if form == "json" else _TextFormatter())
    return plain


def set_up_logs(level: str, log_format: str) -> None:
    """Send CareTrace's log lines to standard error or the journal. Of libraries, log only warnings and errors."""
    handler = _handler(log_format, os.environ)
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
    set_log_level(level)


def set_log_level(level: str) -> None:
    """Change the log level."""
    logging.getLogger("caretrace").setLevel(level.upper())
    # A SIEM gets its events at every level.
    logging.getLogger("caretrace.security").setLevel(logging.INFO)
