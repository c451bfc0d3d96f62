"""The calls that a node has accepted are there again after a restart, and their file stays small."""

import errno
import os
from pathlib import Path

import pytest

from storage import accepted_log
from storage.accepted_log import PendingTransactionLog
from storage.database import DiskFullError, TooManyFilesError


def calls(*numbers):
    return {number.to_bytes(32, "big"): b"envelope %d, with CALL in it" % number for number in numbers}


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "accepted.log"


@pytest.fixture
def syncs(monkeypatch):
    synced = []
    sync = os.fdatasync
    monkeypatch.setattr(os, "fdatasync", lambda file: synced.append(sync(file)))
    return synced


def test_calls_come_back_in_their_order_and_once_each(path):
    log = PendingTransactionLog(path)
    log.add(calls(3, 1), sync=False)
    log.add(calls(1, 2), sync=True)

    again = PendingTransactionLog(path)

    assert list(again.envelopes.items()) == list(calls(3, 1, 2).items())
    assert again.skipped_bytes == 0
    assert path.stat().st_mode & 0o777 == 0o600


def test_ordinary_calls_share_one_sync_and_an_idle_node_makes_none(path, syncs):
    log = PendingTransactionLog(path)
    log.add(calls(0), sync=True)
    syncs.clear()

    for number in range(1, 50):
        log.add(calls(number), sync=False)
    before = len(syncs)
    log.tidy()
    log.tidy()

    assert (before, len(syncs)) == (0, 1)


def test_a_file_that_is_cut_anywhere_keeps_its_whole_calls_and_takes_new_ones(path):
    PendingTransactionLog(path).add(calls(1, 2), sync=True)
    whole = path.read_bytes()

    for size in range(len(whole)):
        path.write_bytes(whole[:size])
        PendingTransactionLog(path).add(calls(3), sync=False)

        again = PendingTransactionLog(path)
        assert again.envelopes == (calls(1, 3) if size >= len(whole) // 2 else calls(3))
        assert again.skipped_bytes == 0


def test_a_changed_byte_costs_only_the_call_that_it_is_in(path):
    PendingTransactionLog(path).add(calls(1, 2, 3), sync=True)
    whole = path.read_bytes()
    size = len(whole) // 3

    for at in range(size, 2 * size):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 0x81]) + whole[at + 1 :])

        again = PendingTransactionLog(path)
        assert (again.envelopes, again.skipped_bytes) == (calls(1, 3), size)


def test_a_call_that_was_given_up_does_not_come_back(path):
    log = PendingTransactionLog(path)
    log.add(calls(1, 2), sync=False)

    log.withdraw(calls(1, 7))
    log.tidy()

    assert PendingTransactionLog(path).envelopes == calls(2)


def test_the_file_stays_small_while_one_call_waits_and_is_empty_when_none_does(path, monkeypatch):
    monkeypatch.setattr(accepted_log, "REWRITE_BYTES_MIN", 1_000)
    log = PendingTransactionLog(path)
    sizes = []
    log.add(calls(0), sync=False)

    for number in range(1, 100):
        log.add(calls(number), sync=False)
        log.forget(calls(number))
        log.tidy()
        sizes.append(path.stat().st_size)
    kept = PendingTransactionLog(path).envelopes
    log.forget(calls(0))
    log.tidy()

    assert max(sizes) <= 1_000
    assert calls(0).items() <= kept.items()
    assert path.stat().st_size == 0


def test_a_full_disk_is_reported_and_the_call_is_stored_once_there_is_room(path, monkeypatch):
    log = PendingTransactionLog(path)
    write = os.write
    log.add(calls(1), sync=False)

    def write_half(file, data):
        write(file, data[: len(data) // 2])
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", write_half)
        with pytest.raises(DiskFullError):
            log.add(calls(2), sync=True)
    log.add(calls(2), sync=True)

    assert PendingTransactionLog(path).envelopes == calls(1, 2)


def test_a_process_without_a_free_descriptor_names_the_limit_and_not_the_disk(path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    log = PendingTransactionLog(path)
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refuse)
        with pytest.raises(TooManyFilesError, match="Too many open files"):
            log.add(calls(1), sync=True)
