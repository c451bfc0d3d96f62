from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from nacl.public import PrivateKey

from caretrace.keys import encryption
from node.hospital.vault.data_keys import DataKey, DataKeyStore
from node.hospital.vault.errors import BlobNotFoundError, DataKeyDamagedError
from node.hospital.vault.store import CustodyStore
from tests.support.store_damage import damage_row, store_in

SECRET = b"e" * 32
PUBLIC = bytes(PrivateKey(SECRET).public_key)
RECORD = b"r" * 32
OTHER_RECORD = b"o" * 32
PATIENT = b"p" * 32
DATA_KEY = DataKey(b"k" * 32, b"b" * 16, 1_700_000_000)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[CustodyStore]:
    with closing(store_in(tmp_path)) as opened:
        yield opened


@pytest.fixture(params=[4, 5], ids=["with a key agreement", "symmetric"])
def keys(store: CustodyStore, request: pytest.FixtureRequest) -> DataKeyStore:
    return DataKeyStore(store, PUBLIC, (SECRET,), lambda: request.param)


def keep_pending(keys: DataKeyStore, record: bytes) -> None:
    """Store a key as release 0.5.0 did until its record was registered."""
    keys.keep(record, DATA_KEY)
    keys.store.change({f"{record.hex()}.pending": keys.store.get(record.hex()), record.hex(): None})


def test_a_pending_key_of_an_earlier_release_opens_before_and_after_it_is_confirmed(keys: DataKeyStore) -> None:
    keep_pending(keys, RECORD)

    assert (keys.pending(), keys.get(RECORD)) == ([RECORD], DATA_KEY)
    keys.confirm(RECORD)
    assert (keys.pending(), keys.get(RECORD)) == ([], DATA_KEY)


@pytest.mark.parametrize("confirmed", [True, False])
def test_a_destroyed_key_is_gone(keys: DataKeyStore, confirmed: bool) -> None:
    keep_pending(keys, RECORD)
    keys.mark_as_copy(RECORD)
    if confirmed:
        keys.confirm(RECORD)

    keys.destroy(RECORD)

    assert list(keys.store.rows()) == []
    with pytest.raises(BlobNotFoundError):
        keys.get(RECORD)


def test_the_row_shows_no_byte_of_the_key_and_opens_for_its_member_only(
    keys: DataKeyStore, store: CustodyStore, tmp_path: Path
) -> None:
    keys.keep(RECORD, DATA_KEY)

    assert DATA_KEY.key not in store.get(RECORD.hex())
    assert {path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")} == {0o600, 0o700}
    with pytest.raises(DataKeyDamagedError):
        DataKeyStore(store, PUBLIC, (b"x" * 32,)).get(RECORD)


def test_a_key_moved_to_another_record_does_not_open(keys: DataKeyStore, store: CustodyStore) -> None:
    keys.keep(RECORD, DATA_KEY)

    store.change({OTHER_RECORD.hex(): store.get(RECORD.hex())})

    with pytest.raises(DataKeyDamagedError):
        keys.get(OTHER_RECORD)


@pytest.mark.parametrize("position", [0, 31, 32, 60, -1, None])
def test_a_changed_byte_of_a_key_or_a_damaged_row_is_found(
    keys: DataKeyStore, store: CustodyStore, position: int | None
) -> None:
    keys.keep(RECORD, DATA_KEY)
    if position is None:
        damage_row(store.place, RECORD.hex())
    else:
        content = bytearray(store.get(RECORD.hex()))
        content[position] ^= 1
        store.change({RECORD.hex(): bytes(content)})

    with pytest.raises(DataKeyDamagedError):
        keys.get(RECORD)


def test_a_patient_has_one_label_key_at_a_member_which_stays(keys: DataKeyStore) -> None:
    first = keys.label_key(PATIENT, b"1" * 32)

    assert first == b"1" * 32
    assert keys.label_key(PATIENT, b"2" * 32) == first
    assert keys.label_key(OTHER_RECORD, b"3" * 32) == b"3" * 32
    assert keys.pending() == []


def test_a_patients_first_label_key_is_one_however_many_records_come_in_at_once(keys: DataKeyStore) -> None:
    fresh = [bytes([number]) * 32 for number in range(8)]

    with ThreadPoolExecutor(8) as threads:
        given = set(threads.map(lambda key: keys.label_key(PATIENT, key), fresh))

    assert given == {keys.label_key(PATIENT, bytes(32))}


def test_a_key_is_found_while_it_is_being_confirmed(keys: DataKeyStore) -> None:
    records = [bytes([number]) * 32 for number in range(60)]
    for record in records:
        keep_pending(keys, record)

    with ThreadPoolExecutor(1) as threads:
        confirming = threads.map(keys.confirm, records)
        found = [keys.get(record) for _ in range(20) for record in records]
        list(confirming)

    assert found == [DATA_KEY] * len(found)


def test_what_was_sealed_to_an_encryption_key_before_opens_and_new_keys_are_sealed_to_the_new_one(
    store: CustodyStore,
) -> None:
    new_secret = b"n" * 32
    new_key = bytes(PrivateKey(new_secret).public_key)
    DataKeyStore(store, PUBLIC, (SECRET,)).keep(RECORD, DATA_KEY)
    keys = DataKeyStore(store, new_key, (new_secret, SECRET))

    kept = keys.get(RECORD)
    keys.keep(OTHER_RECORD, DATA_KEY)

    assert kept == DATA_KEY
    assert DataKeyStore(store, new_key, (new_secret,)).get(OTHER_RECORD) == DATA_KEY


def test_from_protocol_version_5_on_a_row_needs_no_key_agreement_and_all_earlier_rows_still_open(
    store: CustodyStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    version = [4]
    new_secret = b"n" * 32
    keys = DataKeyStore(store, PUBLIC, (SECRET,), lambda: version[0])
    keys.keep(RECORD, DATA_KEY)
    version[0] = 5
    with monkeypatch.context() as patch:
        patch.setattr(encryption, "_HPKE", None)
        keys.keep(OTHER_RECORD, DATA_KEY)
        assert keys.get(OTHER_RECORD) == DATA_KEY
    old = store.get(RECORD.hex())
    new = store.get(OTHER_RECORD.hex())
    new_key = bytes(PrivateKey(new_secret).public_key)
    rekeyed = DataKeyStore(store, new_key, (new_secret, SECRET))
    stranger = DataKeyStore(store, new_key, (new_secret,))

    assert (rekeyed.get(RECORD), rekeyed.get(OTHER_RECORD), len(new)) == (DATA_KEY, DATA_KEY, len(old))
    assert encryption.open_at_rest((SECRET,), old, RECORD), "as release 0.6.0 opens it"
    with pytest.raises(DataKeyDamagedError):
        stranger.get(OTHER_RECORD)
    for name, wrong in ((RECORD, new), (OTHER_RECORD, new[:-1] + bytes([new[-1] ^ 1])), (OTHER_RECORD, new[:40])):
        store.change({name.hex(): wrong})
        with pytest.raises(DataKeyDamagedError):
            keys.get(name)
