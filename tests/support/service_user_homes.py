"""Homes that belong to a service's own user, where root works on them."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

SERVICE = 64_123
only_for_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can work on the home of another user")


@contextmanager
def home_of_service(source: Path) -> Iterator[Path]:
    """Copy a home to where a service's user reaches it, and give it to that user."""
    with TemporaryDirectory(prefix="ct-") as folder:
        os.chown(folder, SERVICE, SERVICE)
        home = Path(folder) / "home"
        shutil.copytree(source, home, ignore=shutil.ignore_patterns("*.sock"))
        for path in (home, *home.rglob("*")):
            os.chown(path, SERVICE, SERVICE)
        yield home


def not_of_service(home: Path) -> list[str]:
    """Name what in a home does not belong to its service."""
    return [path.name for path in home.rglob("*") if path.lstat().st_uid != SERVICE]
