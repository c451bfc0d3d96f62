"""Saves the processor time that no law depends on. ``--real`` lives through a story without these shortcuts."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from hashlib import sha256, sha512
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from fastapi import routing
from fastapi.dependencies import utils as dependencies
from nacl import bindings
from nacl.exceptions import BadSignatureError

from caretrace.client import http
from caretrace.keys import encryption
from caretrace.keys.did import encode_did
from caretrace.protocol import genesis
from node.hospital.people import demographics_store
from node.hospital.vault import store
from node.ledger.replication import driver
from node.servers.api import signatures
from tests.simulation.decoded_once import decoded_once
from tests.simulation.years.stories.model import BIRTH_DATES

PURE_FUNCTIONS = (
    (genesis, "parse_file"),
    (genesis, "check_body"),
    (bindings, "crypto_core_ed25519_is_valid_point"),
    (bindings, "crypto_scalarmult"),
    (bindings, "crypto_scalarmult_base"),
    (X25519PrivateKey, "from_private_bytes"),
)
"""Each node and each command calls these with the same arguments."""
_ANALYSED = lru_cache(1 << 10, typed=True)(dependencies.analyze_param)


@contextmanager
def shortcuts() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch, decoded_once():
        patch.setattr(encryption, "_HPKE", _SeededSeals())
        patch.setattr(routing, "_extract_endpoint_context", lambda _: {})  # It reads source files for error messages.
        patch.setattr(driver, "TURNS_TO_SEND", 1)  # Simulated wires take a message at once.
        patch.setattr(bindings, "crypto_sign", _sign)
        patch.setattr(bindings, "crypto_sign_open", _open_signed)
        patch.setattr(dependencies, "analyze_param", _analyse_once)
        for module, name in PURE_FUNCTIONS:
            patch.setattr(module, name, lru_cache(1 << 10)(getattr(module, name)))
        _believe_requests(patch)
        _remember_rows(patch)
        _skip_days_without_births(patch)
        yield


def _analyse_once(*, path_param_names: set[str], **parameter: object) -> object:
    """Let all nodes share the validator that FastAPI builds for a parameter of a route."""
    return _ANALYSED(path_param_names=frozenset(path_param_names), **parameter)


def _sign(message: bytes, key: bytes) -> bytes:
    """Stand in for Ed25519. A signature fits only its message and its public key, with which a secret key ends."""
    return sha512(key[-32:] + message).digest() + message


def _open_signed(signed: bytes, public_key: bytes) -> bytes:
    if signed != _sign(signed[64:], public_key):
        raise BadSignatureError
    return signed[64:]


class _SeededSeals:
    """Stands in for HPKE, whose chance cannot be seeded. A seal opens only with its key and its purpose."""

    def encrypt(self, secret: bytes, key: X25519PublicKey, info: bytes) -> bytes:
        salt = os.urandom(32)
        return salt + self._cipher(salt, key).encrypt(bytes(12), secret, info)

    def decrypt(self, sealed: bytes, key: X25519PrivateKey, info: bytes) -> bytes:
        return self._cipher(sealed[:32], key.public_key()).decrypt(bytes(12), sealed[32:], info)

    def _cipher(self, salt: bytes, key: X25519PublicKey) -> ChaCha20Poly1305:
        return ChaCha20Poly1305(sha256(salt + key.public_bytes_raw()).digest())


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
    read = store.CustodyStore._row
    commit = store._commit
    copies_of = lru_cache(1 << 14)(lambda _name: {})

    def read_once(own: store.CustodyStore, name: str) -> bytes | None:
        copies = copies_of(name)
        if own not in copies:
            copies[own] = read(own, name)
        return copies[own]

    def write(database: object, keys: object, changes: dict, **more: object) -> None:
        for name in changes:
            copies_of(name).clear()
        commit(database, keys, changes, **more)

    patch.setattr(store.CustodyStore, "_row", read_once)
    patch.setattr(store, "_commit", write)


def _skip_days_without_births(patch: pytest.MonkeyPatch) -> None:
    """A successor finds its predecessor's patients by looking up each day of more than a century."""
    patch.setattr(demographics_store, "_birth_dates", lambda _: BIRTH_DATES)
