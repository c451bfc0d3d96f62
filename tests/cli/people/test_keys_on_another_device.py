import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp

import pytest

from caretrace.keys.keyfile import WrongPassphraseError, create_key_file, load_key_file, new_secrets
from node.settings.home import Home
from tests.support.program import answer_of, caretrace
from tests.support.service_user_homes import home_of_service, not_of_service, only_for_root


@pytest.fixture
def device(tmp_path: Path) -> Iterator[Path]:
    """A folder on another file system than the home."""
    folder = Path(mkdtemp(dir="/dev/shm"))
    if folder.stat().st_dev == tmp_path.stat().st_dev:
        pytest.skip("this machine has one file system only")
    yield folder
    shutil.rmtree(folder)


def made(folder: Path, *protection: str) -> Home:
    caretrace("init", "--name", "north", "--home", "north", *protection, folder=folder)
    return Home(folder / "north")


@pytest.mark.slow
def test_without_the_other_device_nothing_in_the_home_opens_its_keys(tmp_path: Path, device: Path) -> None:
    (tmp_path / "old").write_text("old passphrase\n")
    home = made(tmp_path, "--passphrase-file", "old")
    secrets = load_key_file(home.key_file).open_secrets(b"old passphrase")
    retired = home.retired_key_file(b"\x07" * 32)
    create_key_file(retired, "retired", {"encryption": new_secrets("node")["encryption"]}, b"old passphrase")
    key = device / "north.unlock"

    seal = ("vault", "seal", "--key", str(key), "--home", "north", "--passphrase-file", "old", "--json")
    answer = answer_of(caretrace(*seal, folder=tmp_path))

    assert answer["sealed"] == ["node.key", retired.name]
    assert load_key_file(home.key_file).open_secrets(key.read_bytes().strip()) == secrets
    for path in (home.key_file, retired):
        with pytest.raises(WrongPassphraseError):
            load_key_file(path).open_secrets(b"old passphrase")
    assert key.stat().st_mode & 0o777 == 0o600
    # Interrupted before the second file, and given again.
    create_key_file(home.retired_key_file(b"\x08" * 32), "retired", {"encryption": b"\x01" * 32}, b"old passphrase")
    assert len(answer_of(caretrace(*seal, folder=tmp_path))["sealed"]) == 3
    for path in home.retired_key_files:
        load_key_file(path).open_secrets(key.read_bytes().strip())


@only_for_root
def test_root_seals_the_keys_of_a_service_with_a_passphrase_that_only_root_can_read(
    tmp_path: Path, device: Path
) -> None:
    passphrase = tmp_path / "old"
    passphrase.write_text("old passphrase\n")
    passphrase.chmod(0o600)
    made(tmp_path, "--passphrase-file", "old")
    key = device / "north.unlock"

    with home_of_service(tmp_path / "north") as home:
        seal = ("vault", "seal", "--key", str(key), "--home", str(home), "--passphrase-file", "old", "--json")
        answer_of(caretrace(*seal, folder=tmp_path))

        load_key_file(Home(home).key_file).open_secrets(key.read_bytes().strip())
        assert not_of_service(home) == []


def test_a_key_on_the_disk_that_it_protects_is_refused(tmp_path: Path) -> None:
    home = made(tmp_path, "--no-passphrase")
    before = home.key_file.read_bytes()

    done = caretrace("vault", "seal", "--key", "north.unlock", "--home", "north", folder=tmp_path)

    assert done.returncode == 2
    assert "a thief could decrypt them" in done.stderr
    assert home.key_file.read_bytes() == before
    assert not (tmp_path / "north.unlock").exists()


def test_a_node_whose_key_is_not_there_says_what_to_mount(tmp_path: Path, device: Path) -> None:
    made(tmp_path, "--no-passphrase")
    key = device / "north.unlock"
    answer_of(caretrace("vault", "seal", "--key", str(key), "--home", "north", "--json", folder=tmp_path))
    # As far as a start comes before it opens the keys.
    for name in ("east", "south", "west"):
        caretrace("init", "--name", name, "--home", name, "--no-passphrase", folder=tmp_path)
    names = ("east", "north", "south", "west")
    caretrace("found", *(f"{name}/card.json" for name in names), folder=tmp_path)
    for name in names:
        caretrace("found", "sign", "--key", f"{name}-organisation.key", folder=tmp_path)
    os.unlink(key)

    start = ("start", "--home", "north", "--genesis", "genesis.json", "--passphrase-file", str(key))
    done = caretrace(*start, folder=tmp_path)

    assert done.returncode == 5
    assert f"there is no file {key}, which should hold the passphrase" in done.stderr
    assert "mount the device" in done.stderr
