"""A failing disk never looks like a missing file or an empty folder."""

import errno
import re
from pathlib import Path
from unittest.mock import patch

import pytest

from caretrace.paths import exists, glob, is_dir, is_file, rglob
from node.hospital.vault.store_files import StoreFiles, StorePaths
from tests.support.source_tree import python_files, shown

FAILED_DISK = OSError(errno.EIO, "Input/output error")


@pytest.fixture
def folder(tmp_path):
    for name in ("a.db", ".b.db", "c.DB", "keys/d.db", "keys/old/e.db"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "link").symlink_to("keys")
    (tmp_path / "loop").symlink_to("loop")
    return tmp_path


@pytest.mark.parametrize("name", ["a.db", "keys", "link", "loop", "missing", "a.db/below", "null\0"])
def test_a_sound_disk_answers_as_with_pathlib(folder, name):
    path = folder / name

    assert (exists(path), is_file(path), is_dir(path)) == (path.exists(), path.is_file(), path.is_dir())


@pytest.mark.parametrize("pattern", ["*", "*.db", "*/", "*/*.db", "keys/*", "[a-c].*", "missing/*", "a.db"])
def test_a_pattern_matches_as_with_pathlib(folder, pattern):
    assert sorted(glob(folder, pattern)) == sorted(folder.glob(pattern))


@pytest.mark.parametrize("name", ["*", "*.db"])
def test_a_name_matches_at_any_depth_as_with_pathlib(folder, name):
    assert sorted(rglob(folder, name)) == sorted(folder.rglob(name))


@pytest.mark.parametrize("check", [exists, is_file, is_dir])
def test_a_file_on_a_failed_disk_is_not_missing(folder, check):
    with patch("os.stat", side_effect=FAILED_DISK), pytest.raises(OSError, match="Input/output"):
        check(folder / "a.db")


@pytest.mark.parametrize("find", [glob, rglob])
def test_a_folder_on_a_failed_disk_is_not_empty(folder, find):
    with patch("os.scandir", side_effect=FAILED_DISK), pytest.raises(OSError, match="Input/output"):
        list(find(folder, "*"))


def test_a_store_keeps_its_key_file_if_its_disk_fails_for_a_moment(tmp_path):
    paths = StorePaths(tmp_path / "store", tmp_path / "keys")
    StoreFiles(paths, writable=True).close()
    keys = paths.key_file.read_bytes()
    stat = Path.stat

    def fail_for_the_store(path, **options):
        if path in (paths.key_file, paths.database):
            raise FAILED_DISK
        return stat(path, **options)

    with patch.object(Path, "stat", fail_for_the_store), pytest.raises(OSError, match="Input/output"):
        StoreFiles(paths, writable=True)

    assert paths.key_file.read_bytes() == keys


def test_the_product_never_asks_pathlib():
    asks = re.compile(r"\.(exists|is_file|is_dir)\(\)|\.r?glob\(|Path\.(exists|is_file|is_dir)\b")
    sources = python_files("caretrace", "cli", "consensus", "node", "storage")

    assert [shown(path, 1) for path in sources if asks.search(path.read_text())] == []
