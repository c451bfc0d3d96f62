"""Changes the files with settings for a command."""

from collections.abc import Mapping
from pathlib import Path

from caretrace.client.errors import CareTraceError
from caretrace.keys.private_file import write_private
from caretrace.paths import is_file
from node.settings.changes import SettingPath as SettingPath  # noqa: PLC0414
from node.settings.changes import edit_settings


def with_settings(text: str, values: Mapping[SettingPath, object]) -> str:
    """Return a text in which these settings have these values.

    Raises:
        CareTraceError: the file is laid out so that the edit would change another setting.
    """
    try:
        return edit_settings(text, values)
    except ValueError as error:
        raise CareTraceError("config.not_changed", str(error), hint="edit it yourself") from None


def write_if_changed(file: Path, content: bytes) -> bool:
    """Replace a private file unless it has this content, so that its time is that of its last change."""
    if is_file(file) and file.read_bytes() == content:
        return False
    write_private(file, content, replace=True)
    return True
