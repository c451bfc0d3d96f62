"""Lists the files that somebody means when they name a file or a folder."""

from pathlib import Path


def visible_files(path: Path) -> list[Path]:
    """Return a file, or those in and below a folder by name. Hidden files and those of open workbooks are left out."""
    if not path.is_dir():
        return [path]
    found = (each for each in path.rglob("*") if each.is_file())
    return sorted(each for each in found if not any(n.startswith((".", "~$")) for n in each.relative_to(path).parts))
