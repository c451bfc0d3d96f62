"""The files that commands and editors write from outside the node. Each heartbeat records those that have changed."""

from collections.abc import Iterable
from contextlib import suppress

from caretrace.paths import glob
from node.hospital.backup.journal.entries import chain_file
from node.settings.home import Home

_PATTERNS = ("config.toml", "card.json", "network.*", "keys/*", "own_log.waiting/*")


def read_watched_files(home: Home, known: Iterable[str] = ()) -> dict[str, bytes | None]:
    """Return their contents by their paths within the home, and None for each ``known`` one that is gone."""
    found = dict[str, bytes | None].fromkeys(known)
    for path in (path for pattern in _PATTERNS for path in glob(home.path, pattern)):
        if path != chain_file(home) and not path.name.startswith("."):
            found.pop(name := str(path.relative_to(home.path)), None)
            with suppress(OSError):  # The next backup reports a file that cannot be read.
                found[name] = path.read_bytes()
    return found
