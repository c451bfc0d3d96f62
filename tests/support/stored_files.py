"""What users stored with a past release: the fixtures of ``tests/compatibility``, opened with the program of today."""

import json
import tarfile
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from tests.support import past_release
from tests.support.program import answer_of, caretrace
from tests.support.source_tree import ROOT

FIXTURES = ROOT / "tests" / "compatibility" / "version_0"
RELEASES = FIXTURES.with_name("releases")
STORED_RELEASES = {
    "0.5.0": (past_release.VERSION_3, 3),
    "0.6.0": (past_release.VERSION_4, 4),
    "0.7.0": (past_release.VERSION_5, 5),
    "0.13.2": (past_release.RELEASE_0_13, 8),
    "0.13.3": (past_release.RELEASE_0_13_3, 8),
    "0.14.0": (past_release.RELEASE_0_14, 9),
    "0.15.0": (past_release.RELEASE_0_15, 9),
}
"""The commit and the protocol version of each archive in ``RELEASES``."""
PASSPHRASE = "of a stored wallet"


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


def has_journal(release: str) -> bool:
    """Tell whether the stored backups of a release have a journal."""
    return tuple(map(int, release.split("."))) >= (0, 13, 3)


def has_stated_files(release: str) -> bool:
    """Tell whether the stored homes of a release have files that state facts about patients."""
    return tuple(map(int, release.split("."))) >= (0, 15, 0)


def unpack(folder: Path, version: int = 0) -> Stored:
    """Unpack the fixtures of a protocol version into a folder."""
    return _extract(FIXTURES.with_name(f"version_{version}") / "stored.tar.xz", folder)


def unpack_release(folder: Path, release: str) -> Stored:
    """Unpack what a release has stored. ``tests/compatibility/make_homes_of_release.py`` tells the story."""
    return _extract(RELEASES / f"{release}.tar.xz", folder)


def _extract(file: Path, folder: Path) -> Stored:
    with tarfile.open(file) as archive:
        archive.extractall(folder, filter="data")
    return Stored(folder)
