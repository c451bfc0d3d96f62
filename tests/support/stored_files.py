"""What users stored with a past release: the fixtures of ``tests/compatibility``, opened with the program of today."""

import json
import tarfile
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from tests.support.program import answer_of, caretrace
from tests.support.source_tree import ROOT

FIXTURES = ROOT / "tests" / "compatibility" / "version_0"


@dataclass(frozen=True)
class Stored:
    """``network`` holds a test network's homes, ``wallet`` one with a passphrase, ``files`` what left the nodes."""

    folder: Path

    @cached_property
    def expected(self) -> dict[str, Any]:
        """What the past program answered about it."""
        expected: dict[str, Any] = json.loads((self.folder / "expected.json").read_text())
        return expected

    @property
    def genesis(self) -> str:
        return str(self.folder / "network" / "genesis.json")

    def file(self, name: str) -> str:
        return str(self.folder / "files" / name)

    def ask(self, *arguments: str, exit_code: int = 0) -> dict[str, Any]:
        """Run a command in this process and return its JSON."""
        return answer_of(caretrace(*arguments, "--json", folder=self.folder), exit_code)


def unpack(folder: Path, version: int = 0) -> Stored:
    """Unpack the fixtures of a protocol version into a folder."""
    with tarfile.open(FIXTURES.with_name(f"version_{version}") / "stored.tar.xz") as archive:
        # Python has this filter from 3.11.4 on, and Debian 12 has 3.11.2.
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(folder)  # noqa: S202 - our own fixture
    return Stored(folder)
