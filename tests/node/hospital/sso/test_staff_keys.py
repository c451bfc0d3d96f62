"""The keys that a hospital keeps for its people, as files."""

from collections.abc import Callable
from pathlib import Path

import pytest

from node.hospital.sso.users import StaffKeyError, StaffKeyStore, staff_key_file_name
from node.hospital.vault.folder import PrivateFolder
from tests.support.live_node import sealing_secret
from tests.support.small_ledger import of_member

ENCRYPTION = of_member("south", "encryption")
ISSUER = "https://login.south.example"


def kept(folder: Path, *older: bytes, on_new: Callable[[int], None] = lambda _: None) -> StaffKeyStore:
    secrets = (sealing_secret(ENCRYPTION), *older)
    return StaffKeyStore(PrivateFolder(folder), ENCRYPTION.sealing_key, secrets, on_new)


def test_a_person_is_known_by_issuer_and_sub_together(tmp_path: Path) -> None:
    keys = kept(tmp_path)

    ito = keys.load_or_create(ISSUER, "staff-ito", 0)

    assert keys.load_or_create(ISSUER, "staff-ito", 0) == ito
    assert keys.find(ISSUER, "staff-ito") == ito.did
    assert keys.find("https://login.elsewhere.example", "staff-ito") is None
    assert keys.load_or_create("https://login.elsewhere.example", "staff-ito", 0).did != ito.did


def test_a_file_shows_no_secret_and_is_private(tmp_path: Path) -> None:
    ito = kept(tmp_path).load_or_create(ISSUER, "staff-ito", 0)
    (path,) = tmp_path.iterdir()
    content = path.read_bytes()

    assert path.name == staff_key_file_name(ISSUER, "staff-ito")
    assert path.stat().st_mode & 0o777 == 0o600
    assert not any(secret in content for secret in (ito.signing, ito.sealing, b"staff-ito"))


def test_keys_open_after_the_hospitals_own_key_was_replaced(tmp_path: Path) -> None:
    ito = kept(tmp_path).load_or_create(ISSUER, "staff-ito", 0)
    new = of_member("north", "encryption")

    after = StaffKeyStore(
        PrivateFolder(tmp_path), new.sealing_key, (sealing_secret(new), sealing_secret(ENCRYPTION)), 20
    )

    assert after.load_or_create(ISSUER, "staff-ito", 0) == ito


def test_a_damaged_file_keeps_one_person_out_and_nobody_else(tmp_path: Path) -> None:
    keys = kept(tmp_path)
    keys.load_or_create(ISSUER, "staff-ito", 0)
    ana = keys.load_or_create(ISSUER, "staff-ana", 0)
    (tmp_path / staff_key_file_name(ISSUER, "staff-ito")).write_bytes(b"damaged")

    again = kept(tmp_path)

    assert again.load_or_create(ISSUER, "staff-ana", 0) == ana
    with pytest.raises(StaffKeyError) as refused:
        again.load_or_create(ISSUER, "staff-ito", 0)
    assert refused.value.code == "login.key_damaged"
    assert staff_key_file_name(ISSUER, "staff-ito") in str(refused.value)


def test_one_persons_file_does_not_serve_for_another(tmp_path: Path) -> None:
    keys = kept(tmp_path)
    keys.load_or_create(ISSUER, "staff-ito", 0)
    keys.load_or_create(ISSUER, "staff-ana", 0)
    (tmp_path / staff_key_file_name(ISSUER, "staff-ana")).write_bytes(
        (tmp_path / staff_key_file_name(ISSUER, "staff-ito")).read_bytes()
    )

    with pytest.raises(StaffKeyError, match="encrypted for another key"):
        keys.load_or_create(ISSUER, "staff-ana", 0)


def test_the_new_people_of_the_last_day_are_counted_also_after_a_restart(tmp_path: Path) -> None:
    counts: list[int] = []
    kept(tmp_path).load_or_create(ISSUER, "staff-ito", 1000)
    after = kept(tmp_path, on_new=counts.append)

    for subject, now_s in (("staff-ana", 86_000), ("staff-ana", 87_000), ("staff-eva", 200_000)):
        after.load_or_create(ISSUER, subject, now_s)

    assert counts == [2, 1]
