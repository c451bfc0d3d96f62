"""The key file of a node or a wallet: readable public keys, and secret keys encrypted with a passphrase.

Argon2id makes a key from the passphrase, at libsodium's interactive limits, and secretbox encrypts the secrets with it.
A test key is written without a passphrase and says so. A checksum tells a damaged file from a wrong passphrase; the
protection is the encryption (docs/spec/keyfile.md).

Signing keys may be in a hardware token. A node's file then has their URIs in place of their secrets. An organisation's
key needs no file then: its URI stands for the path.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any, Literal, TypedDict

import msgspec
from nacl import bindings
from nacl.exceptions import CryptoError
from nacl.pwhash import argon2id
from nacl.secret import SecretBox
from nacl.utils import random

from caretrace.keys.hardware_token import TokenKey, TokenUri, ensure_token_key, is_token_uri, load_token_key
from caretrace.keys.private_file import PrivateFileError, read_private, write_private
from caretrace.paths import exists
from caretrace.protocol.signatures import SigningKey, public_key_of

SCHEMA = "caretrace.keyfile/1"
TEST_KEY_WARNING = "TEST KEY: its secrets stand here without a passphrase"
SIGNING_KEYS = frozenset({"signing", "organisation", "node", "service"})
SEALING_KEYS = frozenset({"sealing", "encryption"})
_FILE_BYTES_MAX = 16 * 1024
# A file from somebody else must not cost its reader gigabytes or minutes for one passphrase.
_OPERATIONS_MAX = 4
_MEMORY_BYTES_MAX = 256 * 1024 * 1024

# A "retired" file has an earlier encryption key of a node, which still opens what was encrypted to it.
Kind = Literal["patient", "practitioner", "organisation", "node", "retired"]
KEY_NAMES: dict[Kind, tuple[str, ...]] = {
    "patient": ("signing", "sealing"),
    "practitioner": ("signing", "sealing"),
    "organisation": ("organisation",),
    "node": ("node", "service", "encryption"),
    "retired": ("encryption",),
}
"""The keys in a file, for each kind of owner."""

_Hex = Annotated[str, msgspec.Meta(pattern=r"\A(?:[0-9a-f]{2})+\Z")]
_Salt = Annotated[_Hex, msgspec.Meta(min_length=2 * argon2id.SALTBYTES, max_length=2 * argon2id.SALTBYTES)]
_Box = Annotated[_Hex, msgspec.Meta(min_length=2 * (SecretBox.NONCE_SIZE + SecretBox.MACBYTES))]
_Key = Annotated[_Hex, msgspec.Meta(min_length=64, max_length=64)]
_FileKeys = Mapping[str, bytes | TokenKey]
_Keys = Annotated[dict[str, _Hex], msgspec.Meta(min_length=1, max_length=8)]


class KeyFileError(Exception):
    """A key file cannot be used; ``code`` gives the reason, and no message ever contains a secret."""

    code = "keyfile.error"


class KeyFileMissingError(KeyFileError):
    """There is no key file with this name."""

    code = "keyfile.not_found"


class KeyFileExistsError(KeyFileError):
    """The name is taken; a key is never overwritten."""

    code = "keyfile.exists"


class KeyFileDamagedError(KeyFileError):
    """The file has changed since it was written."""

    code = "keyfile.damaged"


class KeyFileNotPrivateError(KeyFileError):
    """Other users can read or change the file."""

    code = "keyfile.not_private"


class PassphraseNeededError(KeyFileError):
    """The file is encrypted, and no passphrase was given."""

    code = "passphrase.needed"


class WrongPassphraseError(KeyFileError):
    """The passphrase does not decrypt the file."""

    code = "passphrase.wrong"


class _Sealed(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    kdf: Literal["argon2id"]
    operations: Annotated[int, msgspec.Meta(ge=argon2id.OPSLIMIT_MIN, le=_OPERATIONS_MAX)]
    memory_bytes: Annotated[int, msgspec.Meta(ge=argon2id.MEMLIMIT_MIN, le=_MEMORY_BYTES_MAX)]
    salt: _Salt
    box: _Box


class _Content(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    schema: Literal["caretrace.keyfile/1"]
    kind: Kind
    public: _Keys
    checksum: _Hex
    inception: _Key | None = None
    sealed: _Sealed | None = None
    warning: str = ""
    secrets: _Keys | None = None
    tokens: dict[Literal["node", "service"], str] | None = None


class NodeKeys(TypedDict):
    """A node's keys, ready for use."""

    node: SigningKey
    service: SigningKey
    encryption: bytes


_decode = msgspec.json.Decoder(_Content).decode
_decode_secrets = msgspec.json.Decoder(_Keys).decode


@dataclass(frozen=True, slots=True)
class KeyFile:
    """A key file before any passphrase: its owner's kind and public keys.

    ``inception`` is the key that the person's DID was made from, if other keys have replaced it.
    """

    path: Path
    kind: Kind
    public: Mapping[str, bytes]
    inception: bytes | None
    token_keys: Mapping[str, TokenKey]
    _content: _Content

    @property
    def is_sealed(self) -> bool:
        """Whether decrypting it requires a passphrase; a test key requires none."""
        return self._content.sealed is not None

    def open_secrets(self, passphrase: bytes | None) -> dict[str, bytes]:
        """Return the secret keys by name, 32 bytes each, without those in a token. A test key ignores the passphrase.

        Raises:
            PassphraseNeededError: the file is encrypted and no passphrase was given.
            WrongPassphraseError: the passphrase does not decrypt the file.
            KeyFileDamagedError: the secret keys do not belong to the public keys.
        """
        secrets = self._open(passphrase)
        if _public_keys({**secrets, **self.token_keys}) != dict(self.public):
            raise KeyFileDamagedError(f"{self.path}: the secret keys do not belong to its public keys")
        return secrets

    def signing_key(self, name: str, secrets: Mapping[str, bytes]) -> SigningKey:
        """Return one of its signing keys: from the token, or from its opened ``secrets``."""
        return self.token_keys.get(name) or secrets[name]

    def node_keys(self, secrets: Mapping[str, bytes]) -> NodeKeys:
        """Return the keys of a node's file, from its opened ``secrets`` and its token."""
        node = self.signing_key("node", secrets)
        return NodeKeys(node=node, service=self.signing_key("service", secrets), encryption=secrets["encryption"])

    def _open(self, passphrase: bytes | None) -> dict[str, bytes]:
        sealed = self._content.sealed
        if sealed is None:
            assert self._content.secrets is not None
            return _unhex(self._content.secrets)
        if passphrase is None:
            raise PassphraseNeededError(f"{self.path} is encrypted with a passphrase")
        box = SecretBox(_derive(passphrase, bytes.fromhex(sealed.salt), sealed.operations, sealed.memory_bytes))
        try:
            plain = box.decrypt(bytes.fromhex(sealed.box))
        except CryptoError:
            raise WrongPassphraseError(f"the passphrase does not decrypt {self.path}") from None
        return _unhex(_decode_secrets(plain))


def new_secrets(kind: Kind) -> dict[str, bytes]:
    """Create independent secrets: an Ed25519 seed for each signing key, an X25519 secret for each encryption key."""
    return {name: random(32) for name in KEY_NAMES[kind]}


def new_node_keys(token: TokenUri | None, names: Iterable[str] = KEY_NAMES["node"]) -> dict[str, bytes | TokenKey]:
    """Create some of a node's keys. With a ``token``, it generates the signing keys.

    Raises:
        TokenError: the token fails, or refuses the PIN.
    """
    made: dict[str, bytes | TokenKey] = {}
    for name in names:
        if token and name in SIGNING_KEYS:
            uri = token.with_new_key(f"caretrace-{name}")
            ensure_token_key(uri)
            made[name] = load_token_key(uri)
        else:
            made[name] = random(32)
    return made


def ensure_organisation_key(place: Path, passphrase: Callable[[], bytes | None]) -> bool:
    """Create an organisation's or officer's key in a file or a token, unless it is there. Tell whether it is new."""
    if is_token_uri(place):
        return ensure_token_key(TokenUri.parse(str(place)))
    is_new = not exists(place)
    if is_new:
        create_key_file(place, "organisation", new_secrets("organisation"), passphrase())
    return is_new


def _public_keys(keys: _FileKeys) -> dict[str, bytes]:
    return {name: key.public if isinstance(key, TokenKey) else public_key(name, key) for name, key in keys.items()}


def public_key(name: str, secret: bytes) -> bytes:
    """Return the public key of a secret; ``name`` says whether it signs or decrypts.

    Raises:
        KeyFileDamagedError: an unknown kind of key, or not 32 bytes.
    """
    if len(secret) != 32 or name not in SIGNING_KEYS | SEALING_KEYS:
        raise KeyFileDamagedError("a key has an unknown kind or size")
    return public_key_of(secret) if name in SIGNING_KEYS else bindings.crypto_scalarmult_base(secret)


def create_key_file(
    path: Path, kind: Kind, secrets: _FileKeys, passphrase: bytes | None, *, inception: bytes | None = None
) -> KeyFile:
    """Write a new key file, mode 0600; without a passphrase it is a test key and says so.

    ``inception`` is the key that the person's DID was made from, if these keys replace others.

    Raises:
        KeyFileExistsError: the name is taken.
    """
    _write(path, _render(kind, secrets, passphrase, inception))
    return load_key_file(path)


def seal_anew(file: KeyFile, secrets: Mapping[str, bytes], passphrase: bytes) -> KeyFile:
    """Encrypt a file's secrets with another passphrase; after a crash, either the old or the new file exists."""
    write_private(
        file.path, _render(file.kind, {**secrets, **file.token_keys}, passphrase, file.inception), replace=True
    )
    return load_key_file(file.path)


def _render(kind: Kind, keys: _FileKeys, passphrase: bytes | None, inception: bytes | None) -> bytes:
    assert set(keys) == set(KEY_NAMES[kind]), "a file holds the keys of its kind"
    content: dict[str, Any] = {"schema": SCHEMA, "kind": kind}
    secrets = {name: key for name, key in keys.items() if isinstance(key, bytes)}
    if tokens := {name: key.uri.format() for name, key in keys.items() if isinstance(key, TokenKey)}:
        content["tokens"] = tokens
    if inception is not None:
        content["inception"] = inception.hex()
    if passphrase is None:
        content |= {"warning": TEST_KEY_WARNING, "secrets": _hex(secrets)}
    else:
        content["sealed"] = _seal(secrets, passphrase)
    content["public"] = _hex(_public_keys(keys))
    content["checksum"] = _checksum(content)
    return (json.dumps(content, indent=1) + "\n").encode()


def copy_key_file(source: KeyFile, path: Path) -> KeyFile:
    """Write a copy of a key file, encrypted as it is.

    Raises:
        KeyFileExistsError: the name is taken.
    """
    _write(path, source.path.read_bytes())
    return load_key_file(path)


def load_key_file(path: Path) -> KeyFile:
    """Read a key file's public part. For a ``pkcs11:`` URI, log in at its token, which has an organisation's key.

    Raises:
        KeyFileMissingError: there is none.
        KeyFileNotPrivateError: other users can read or change it.
        KeyFileDamagedError: it has changed since it was written.
        TokenError: the token fails, refuses the PIN, or lacks the key.
    """
    if is_token_uri(path):
        key = load_token_key(TokenUri.parse(str(path)))
        empty = _Content(schema="caretrace.keyfile/1", kind="organisation", public={}, checksum="", secrets={})
        return KeyFile(path, "organisation", {"organisation": key.public}, None, {"organisation": key}, empty)
    try:
        data = read_private(path, _FILE_BYTES_MAX)
    except FileNotFoundError:
        raise KeyFileMissingError(f"there is no key file {path}") from None
    except PrivateFileError as error:
        raise KeyFileNotPrivateError(str(error)) from None
    try:
        content = _decode(data)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        raise KeyFileDamagedError(f"{path} is not a key file, or it is damaged") from None
    plain = msgspec.to_builtins(content)
    plain.pop("checksum")
    if len(data) > _FILE_BYTES_MAX or _checksum(plain) != content.checksum:
        raise KeyFileDamagedError(f"{path} is damaged: it has changed since it was written")
    uris = content.tokens or {}
    if set(content.public) != set(KEY_NAMES[content.kind]) or (uris and content.kind != "node"):
        raise KeyFileDamagedError(f"{path} does not hold the keys of a {content.kind}")
    if (content.sealed is None) == (content.secrets is None):
        raise KeyFileDamagedError(f"{path} holds its secrets neither encrypted nor as a test key")
    if content.inception is not None and "signing" not in content.public:
        raise KeyFileDamagedError(f"{path} names a DID, but has no signing key of a person")
    inception = None if content.inception is None else bytes.fromhex(content.inception)
    public = _unhex(content.public)
    in_token: dict[str, TokenKey] = {name: TokenKey(TokenUri.parse(uri), public[name]) for name, uri in uris.items()}
    return KeyFile(path, content.kind, public, inception, in_token, content)


def _seal(secrets: Mapping[str, bytes], passphrase: bytes) -> dict[str, Any]:
    salt = random(argon2id.SALTBYTES)
    operations = argon2id.OPSLIMIT_INTERACTIVE
    memory_bytes = argon2id.MEMLIMIT_INTERACTIVE
    box = SecretBox(_derive(passphrase, salt, operations, memory_bytes))
    return {
        "kdf": "argon2id",
        "operations": operations,
        "memory_bytes": memory_bytes,
        "salt": salt.hex(),
        "box": box.encrypt(msgspec.json.encode(_hex(secrets))).hex(),
    }


def _derive(passphrase: bytes, salt: bytes, operations: int, memory_bytes: int) -> bytes:
    return argon2id.kdf(SecretBox.KEY_SIZE, passphrase, salt, operations, memory_bytes)


def _checksum(content: Mapping[str, Any]) -> str:
    return sha256(json.dumps(content, sort_keys=True, separators=(",", ":")).encode()).hexdigest()


def _hex(keys: Mapping[str, bytes]) -> dict[str, str]:
    return {name: key.hex() for name, key in keys.items()}


def _unhex(keys: Mapping[str, str]) -> dict[str, bytes]:
    return {name: bytes.fromhex(key) for name, key in keys.items()}


def _write(path: Path, data: bytes) -> None:
    try:
        write_private(path, data, replace=False)
    except FileExistsError:
        raise KeyFileExistsError(f"{path} already exists; keys are never overwritten") from None
