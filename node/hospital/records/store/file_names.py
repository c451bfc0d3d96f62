"""Stores the file names of this member's records. All functions block on the disk."""

import logging

from caretrace.keys.file_names import UNNAMED, FileName, decrypt_file_name, encrypt_file_name
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import BlobNotFoundError, DataKeyDamagedError
from node.hospital.vault.table_rules import BY_RECORD, PART_OF_RECORD, Merge, prefer_own
from node.hospital.vault.tables import ValueFamily

log = logging.getLogger("caretrace.custody")

FILE_NAMES = ValueFamily(
    "file name ",
    BY_RECORD,
    bytes,
    content="a record's file name and media type, encrypted under its data key",
    on_damage="fail",
    at_merger=Merge(prefer_own),
    at_forget=PART_OF_RECORD,
    after_restore="backup",
)


def store_file_name(data_keys: DataKeyStore, record: bytes, data_key: bytes, file: FileName) -> None:
    """Store the name of a new record, if it has one."""
    if file != UNNAMED:
        FILE_NAMES.open(data_keys).put(record, encrypt_file_name(data_key, file))


def find_encrypted_file_name(data_keys: DataKeyStore, record: bytes) -> bytes:
    """Return a record's encrypted name; empty if it has none. A damaged name must not close its record."""
    try:
        return FILE_NAMES.open(data_keys).get(record) or b""
    except DataKeyDamagedError:
        log.error("the file name of record %s is damaged; run caretrace vault verify --backup FOLDER", record.hex())
        return b""


def find_file_name(data_keys: DataKeyStore, record: bytes) -> FileName:
    """Return the name of a record. One whose key is erased or lost has none."""
    if not (encrypted := find_encrypted_file_name(data_keys, record)):
        return UNNAMED
    try:
        return decrypt_file_name(data_keys.get(record).key, encrypted) or UNNAMED
    except BlobNotFoundError, DataKeyDamagedError:
        return UNNAMED


def move_file_name(data_keys: DataKeyStore, old: bytes, new: bytes) -> None:
    """Move a name to its record's new id, under which it has the same data key."""
    if encrypted := find_encrypted_file_name(data_keys, old):
        FILE_NAMES.open(data_keys).put(new, encrypted)
        FILE_NAMES.open(data_keys).erase(old)


def erase_file_name(data_keys: DataKeyStore, record: bytes) -> None:
    """Remove the name of a record. Most have none, and then cost no write."""
    if find_encrypted_file_name(data_keys, record):
        FILE_NAMES.open(data_keys).erase(record)
