"""The keys with which a hospital logs in at its EHR, and the assertions that they sign (SMART Backend Services)."""

import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ec import SECP384R1, EllipticCurvePrivateKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from joserfc import jwt
from joserfc.jwk import ECKey, RSAKey

from caretrace.keys.private_file import read_private, write_private
from caretrace.paths import exists

KEY_BITS = 3072
KEY_BITS_MIN = 2048
KEY_BYTES_MAX = 16 << 10
ASSERTION_S = 240
"""SMART allows five minutes. The rest is left for an EHR whose clock is behind."""

Key = RSAKey | ECKey


def create_missing_client_keys(path: Path) -> list[Path]:
    """Write the private keys that are missing, and return their files. ``path`` is that of the RSA key.

    SMART lets an EHR accept only RS384 or only ES384, so a client needs both.
    """
    created = [each for each in (path, _beside(path)) if not exists(each)]
    for each in created:
        key = RSAKey.generate_key(KEY_BITS) if each == path else ECKey.generate_key("P-384")
        write_private(each, key.as_pem(private=True), replace=False)
    return created


def load_keys(path: Path) -> dict[str, Key]:
    """Read the private keys, by algorithm. Homes of earlier releases have only the one at ``path``.

    Raises:
        OSError, ValueError: that file is missing, or a file is not private or has no usable key.
    """
    keys = [_load(path), *([_load(_beside(path))] if exists(_beside(path)) else ())]
    return {_algorithm(each): each for each in keys}


def public_jwks(keys: Mapping[str, Key]) -> dict[str, Any]:
    """Return the JWK set that the EHR's administrator registers."""
    return {
        "keys": [
            {**key.as_dict(private=False), "kid": key.thumbprint(), "alg": algorithm, "use": "sig"}
            for algorithm, key in keys.items()
        ]
    }


def build_token_request(key: Key, client: str, token_url: str, scope: str, now_s: int) -> dict[str, str]:
    """Return the fields of a request for an access token. They are valid once."""
    claims = {"iss": client, "sub": client, "aud": token_url, "exp": now_s + ASSERTION_S, "jti": secrets.token_hex(16)}
    header = {"alg": _algorithm(key), "kid": key.thumbprint(), "typ": "JWT"}
    return {
        "grant_type": "client_credentials",
        "scope": scope,
        "client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
        "client_assertion": jwt.encode(header, claims, key, algorithms=[_algorithm(key)]),
    }


def _algorithm(key: Key) -> str:
    return "RS384" if isinstance(key, RSAKey) else "ES384"


def _beside(path: Path) -> Path:
    return path.with_stem(f"{path.stem}-es384")


def _load(path: Path) -> Key:
    pem = read_private(path, KEY_BYTES_MAX)
    try:
        key = load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)
    except TypeError, ValueError:
        key = None
    if isinstance(key, RSAPrivateKey) and key.key_size >= KEY_BITS_MIN:
        return RSAKey(key, pem)
    if isinstance(key, EllipticCurvePrivateKey) and isinstance(key.curve, SECP384R1):
        return ECKey(key, pem)
    kinds = f"RSA of at least {KEY_BITS_MIN} bits, or P-384"
    raise ValueError(f"{path.name} is not a private key ({kinds}) as PEM without a password")
