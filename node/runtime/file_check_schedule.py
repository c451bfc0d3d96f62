"""Chooses the files of a home that a check reads, so that years of logs do not slow down a start or a daily check."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from node.hospital.vault.errors import VaultError
from node.hospital.vault.store import CustodyStore

SMALL_BYTES_MAX = 256 << 10
DAY_S = 86_400


class IntegrityCheckSchedule:
    """Remembers in the store when each large file was last found intact. All calls block on the disk."""

    def __init__(self, store: CustodyStore, paths: Mapping[str, Path], now_s: int) -> None:
        """Plan one check of these files, which are given by their names."""
        self._store = store
        self._paths = paths
        self._now_s = now_s

    def choose_files(self) -> set[str]:
        """Return the small files, those that are not known to be intact, and some that were checked over a day ago.

        Of the last, it returns those that have changed since, and of the others the one that has waited longest.
        """
        skipped = set[str]()
        waiting = list[tuple[int, str]]()
        for name, path in self._paths.items():
            with suppress(OSError, VaultError):  # Then it is read.
                found = path.stat()
                if found.st_size <= SMALL_BYTES_MAX or not (checked_s := self._store.get_metadata(f"intact {name}")):
                    continue
                if 0 <= self._now_s - checked_s < DAY_S:
                    skipped.add(name)
                elif found.st_mtime < checked_s <= self._now_s:
                    waiting.append((checked_s, name))
        return self._paths.keys() - skipped - {name for _, name in sorted(waiting)[1:]}

    def record_results(self, checked: Iterable[str], damaged: set[str]) -> None:
        """Remember which of the checked files are intact. A damaged one is read by every check."""
        for name in checked:
            with suppress(OSError, VaultError):  # Then the next check reads it again.
                if self._paths[name].stat().st_size > SMALL_BYTES_MAX:
                    self._store.set_metadata(f"intact {name}", None if name in damaged else self._now_s)
