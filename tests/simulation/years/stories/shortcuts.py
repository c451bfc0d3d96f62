"""Saves the processor time that no law depends on. ``--real`` lives through a story without these shortcuts."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from hashlib import sha256
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from fastapi import routing

from caretrace.client import http
from caretrace.keys import encryption
from caretrace.keys.did import encode_did
from node.api import signatures
from node.people.patient_names import PatientNames
from node.records import held_records
from node.vault import store
from storage.ledger import Ledger
from tests.simulation.years.stories.model import BIRTH_YEARS


@contextmanager
def shortcuts() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(encryption, "_HPKE", _SeededSeals())
        patch.setattr(routing, "_extract_endpoint_context", lambda _: {})  # It reads source files for error messages.
        patch.setattr(held_records, "_subjects_after", _subjects_after)
        _believe_requests(patch)
        _remember_rows(patch)
        _skip_years_without_births(patch)
        yield


class _SeededSeals:
    """Stands in for HPKE, whose chance cannot be seeded. A seal opens only with its key and its purpose."""

    def encrypt(self, secret: bytes, key: X25519PublicKey, info: bytes) -> bytes:
        salt = os.urandom(32)
        return salt + self._cipher(salt, key).encrypt(bytes(12), secret, info)

    def decrypt(self, sealed: bytes, key: X25519PrivateKey, info: bytes) -> bytes:
        return self._cipher(sealed[:32], key.public_key()).decrypt(bytes(12), sealed[32:], info)

    def _cipher(self, salt: bytes, key: X25519PublicKey) -> ChaCha20Poly1305:
        return ChaCha20Poly1305(sha256(salt + key.public_bytes_raw()).digest())


def _subjects_after(ledger: Ledger, last: bytes | None) -> Iterator[bytes]:
    """Read a small ledger's ids in 32 groups instead of 1,024."""
    for digit in held_records._DIGITS:
        yield from (each for each in ledger.subjects_matching(digit, 1 << 20) if each > (last or b""))


def _believe_requests(patch: pytest.MonkeyPatch) -> None:
    """Let an HTTP request name its key without a signature. The node still checks what that key may ask."""

    def sign(request: http._RequestToSign, _body: bytes, public_key: bytes, _seed: bytes) -> None:
        request.headers["Signature"] = f"{encode_did(public_key)} {int(time.time())} {os.urandom(16).hex()}"

    def verify(_self: object, request: signatures._SignedParts, **_: object) -> list[SimpleNamespace]:
        key, created, nonce = request.headers["signature"].split()
        return [SimpleNamespace(parameters={"keyid": key, "created": created}, nonce=nonce)]

    patch.setattr(http, "_sign_request", sign)
    patch.setattr(signatures._Verifier, "verify", verify)
    patch.setattr(signatures._Verifier, "verify_body", lambda *_: None)


def _remember_rows(patch: pytest.MonkeyPatch) -> None:
    """Read a row once after each start and each write of it. Stories damage only the files of a stopped node."""
    read, commit = store.Store._row, store._commit
    copies_of = lru_cache(1 << 14)(lambda _name: {})

    def read_once(own: store.Store, name: str) -> bytes | None:
        copies = copies_of(name)
        if own not in copies:
            copies[own] = read(own, name)
        return copies[own]

    def write(database: object, keys: object, changes: dict, **more: object) -> None:
        for name in changes:
            copies_of(name).clear()
        commit(database, keys, changes, **more)

    patch.setattr(store.Store, "_row", read_once)
    patch.setattr(store, "_commit", write)


def _skip_years_without_births(patch: pytest.MonkeyPatch) -> None:
    """A successor finds its predecessor's patients by looking up each day of more than a century."""
    listed = PatientNames._listed

    def listed_if_born(own: PatientNames, index: bytes) -> list[str]:
        return [] if index.startswith(b"born ") and index[5:9].decode() not in BIRTH_YEARS else listed(own, index)

    patch.setattr(PatientNames, "_listed", listed_if_born)
