"""Shows long work on a terminal: how much is done, of how much, and the time left."""

import sys
import threading
import time
from typing import Self

import click

_EVERY_S = 0.1
_ESTIMATE_AFTER_S = 2.0
_BAR = 20


class Progress:
    """One line on standard error that is updated during the work, and removed at its end."""

    def __init__(self, done: str, unit: str) -> None:
        """Show ``fetched 3 of 9 MiB``: ``done`` is "fetched", and ``unit`` is "MiB"."""
        self._done = done
        self._unit = unit
        self._told_at = 0.0
        self._width = 0
        self._first: tuple[float, int] | None = None

    def __enter__(self) -> Self:
        """Start without a line."""
        return self

    def __exit__(self, *_error: object) -> None:
        """Remove the line."""
        if self._width:
            click.echo(f"\r{'':<{self._width}}\r", nl=False, err=True)

    def tell(self, count: int, of: int | None = None) -> None:
        """Show how much is done, and of how much if that is known, at most several times a second."""
        if not (count or of):
            return  # Such as a file of less than one MiB.
        now = time.monotonic()
        # For several things at once, the line shows how many are done.
        is_alone = threading.current_thread() is threading.main_thread()
        if is_alone and sys.stderr.isatty() and now - self._told_at >= _EVERY_S:
            self._told_at, line = now, self.line(count, of, now)
            self._width = max(self._width, len(line))
            click.echo(f"\r{line:<{self._width}}", nl=False, err=True)

    def line(self, count: int, of: int | None, now_s: float) -> str:
        """Write the line. The pace is that since the first line, because resumed work does not begin at 0."""
        if not of:
            return f"{self._done} {count} {self._unit}"
        first_s, first_count = self._first = self._first or (now_s, count)
        line = f"[{'#' * (_BAR * min(count, of) // of):<{_BAR}}] {self._done} {count} of {of} {self._unit}"
        if now_s - first_s < _ESTIMATE_AFTER_S or not first_count < count < of:
            return line
        return f"{line}, {_duration((of - count) * (now_s - first_s) / (count - first_count))} left"


def _duration(seconds: float) -> str:
    if seconds < 90:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 90 * 60 else f"{seconds / 3600:.1f} h"
