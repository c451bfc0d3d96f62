"""A backup key is read however it was saved."""

from pathlib import Path

import pytest
from pyrage import x25519

from caretrace.keys.private_file import write_private
from node.hospital.backup.encryption import load_backup_key
from tests.support.backup_keys import CHEAP_KEY_BASE64, CHEAP_PASSPHRASE, CHEAP_RECIPIENT


def save_as_windows_does(path: Path, text: str, encoding: str) -> None:
    write_private(path, f"\n{text}\n".replace("\n", "\r\n").encode(encoding), replace=False)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
def test_a_key_that_windows_has_saved_is_the_same_key(tmp_path: Path, encoding: str) -> None:
    identity = x25519.Identity.generate()
    save_as_windows_does(tmp_path / "key", f"# north\n{identity}\n", encoding)

    assert [*map(str, load_backup_key(tmp_path / "key", lambda: b"secret"))] == [str(identity)]


@pytest.mark.slow
def test_an_armored_key_that_windows_has_saved_is_the_same_key(tmp_path: Path) -> None:
    armored = f"-----BEGIN AGE ENCRYPTED FILE-----\n{CHEAP_KEY_BASE64}-----END AGE ENCRYPTED FILE-----\n"
    save_as_windows_does(tmp_path / "key", armored, "utf-16")

    identities = load_backup_key(tmp_path / "key", lambda: CHEAP_PASSPHRASE)

    assert [str(each.to_public()) for each in identities] == [CHEAP_RECIPIENT]
