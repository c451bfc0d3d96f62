"""Keeps a running node's code together, and notices that its program was replaced.

Commands load some converters only when they need them. A node loads them at its start, here, so that they fit the rest.
But it also starts processes for large files and for backups. After pip or git has replaced its files, those are of
another build. Builds may share a release number, so the files themselves are compared.
"""

from collections.abc import Iterator
from pathlib import Path

import node.formats.conversion.hl7_messages
import node.formats.dicom  # noqa: F401
from caretrace.answers.checks import DiagnosticFinding
from caretrace.paths import rglob
from node.conditions import report_finding

_PACKAGES = ("caretrace", "cli", "consensus", "node", "storage")


class ProgramFiles:
    """The modules in the folder of an installation, as they were when this was created."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._at_first = self._sizes_and_times()

    def check(self) -> Iterator[DiagnosticFinding]:
        """Report if a module was changed, added or removed since. This blocks on the disk."""
        if self._sizes_and_times() != self._at_first:
            yield report_finding(
                "program_replaced", f"the program in {self._folder} has changed since the node started"
            )

    def _sizes_and_times(self) -> dict[Path, tuple[int, int]]:
        found = {path: path.stat() for package in _PACKAGES for path in rglob(self._folder / package, "*.py")}
        return {path: (each.st_size, each.st_mtime_ns) for path, each in found.items()}


# Not resolved: a link on the way may be pointed at another release.
RUNNING_PROGRAM = ProgramFiles(Path(__file__).parents[2])
