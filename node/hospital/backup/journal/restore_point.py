"""Up to which time a restored home has every write. ``restore`` saves it, and the node checks it with the members."""

from datetime import UTC, datetime
from pathlib import Path

import msgspec

from caretrace.keys.private_file import write_private
from node.settings.home import Home


class RestorePoint(msgspec.Struct, frozen=True):
    """How far a restore has got.

    Attributes:
        until_ms: the home has every write that was acknowledged before this time.
        gap: why later ones may be lost; empty if nothing says so.
        restored_ms: when the home was restored.
        is_confirmed: whether the other members have answered, and have no mark that the journal was behind.
    """

    until_ms: int
    gap: str = ""
    restored_ms: int = 0
    is_confirmed: bool = False

    @property
    def is_whole(self) -> bool:
        """Whether no acknowledged write is lost."""
        return self.is_confirmed and not self.gap

    @property
    def until(self) -> str:
        """The second up to which it has every write, for people."""
        return f"{datetime.fromtimestamp(self.until_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"


def read_restore_point(home: Home) -> RestorePoint | None:
    """Return the point of a home's last restore; None if it was never restored by this release."""
    try:
        return msgspec.json.decode(_file(home).read_bytes(), type=RestorePoint)
    except FileNotFoundError:
        return None
    except OSError, ValueError:
        return RestorePoint(0, f"{_file(home).name} in the home is damaged")


def write_restore_point(home: Home, point: RestorePoint) -> None:
    """Save it."""
    write_private(_file(home), msgspec.json.encode(point), replace=True)


def _file(home: Home) -> Path:
    return home.path / "restore_point.json"
