"""A backup key is read however it was saved."""

from pathlib import Path

import pytest
from pyrage import passphrase, x25519

from caretrace.keys.private_file import write_private
from node.hospital.backup.encryption import load_backup_key


@pytest.mark.parametrize(
    ("encoding", "is_armored"),
    [
        ("utf-8-sig", False),
        ("utf-16", False),
        ("utf-16-be", False),
        pytest.param("utf-16", True, marks=pytest.mark.slow),
    ],
)
def test_a_key_that_windows_has_saved_is_the_same_key(tmp_path: Path, encoding: str, is_armored: bool) -> None:
    identity = x25519.Identity.generate()
    text = f"# north\n{identity}\n"
    if is_armored:
        text = passphrase.encrypt(text.encode(), "secret", armored=True).decode()
    write_private(tmp_path / "key", f"\n{text}\n".replace("\n", "\r\n").encode(encoding), replace=False)

    assert [*map(str, load_backup_key(tmp_path / "key", lambda: b"secret"))] == [str(identity)]
