"""Writes node/web/js/file_type_table.js, the pages' copy of the table in caretrace/client/media_types.py."""

import json
from pathlib import Path

from caretrace.client.media_types import BEGINNING_BYTES, FILE_TYPES

TARGET = Path(__file__).resolve().parents[2] / "node" / "web" / "js" / "file_type_table.js"
_FIELDS = ("extensions", "mediaTypes", "signature", "hints", "mayRun")


def as_module() -> str:
    """Return the text of the file."""
    rows = "".join(f"  {json.dumps(dict(zip(_FIELDS, each, strict=True)))},\n" for each in FILE_TYPES)
    return (
        "// Written by scripts/generators/make_file_types.py from caretrace/client/media_types.py; change it there.\n"
        f"export const BEGINNING_BYTES = {BEGINNING_BYTES};\n"
        "/** @type {{ extensions: string[], mediaTypes: string[], signature: string, hints: string[], "
        "mayRun: boolean }[]} */\n"
        f"export const FILE_TYPES = [\n{rows}];\n"
    )


if __name__ == "__main__":
    TARGET.write_text(as_module(), "utf-8")
