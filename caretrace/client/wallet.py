"""A wallet: a folder with people's keys and names, the network that it is used for, and the passphrases of its keys.

``NAME.key`` has somebody's keys, ``NAME.next`` the keys that are about to replace them, and ``retired/`` the former
ones. ``NAME@MEMBER.key`` has the keys that the same person uses at one member, so that nobody can see that two DIDs
are one patient. ``NAME.did`` is another person's DID. ``network.json`` pins the genesis of the network and the
wallet's home node at first use. ``outbox/`` has signed transactions that may not be in force yet.
"""

import os
import re
import unicodedata
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from difflib import get_close_matches
from functools import cached_property
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec

from caretrace.client.errors import CareTraceError, Exit, converting_coded_errors, usage_error
from caretrace.keys.did import DidError, encode_did, is_did, parse_did, shorten_did
from caretrace.keys.keyfile import (
    KeyFile,
    KeyFileDamagedError,
    KeyFileError,
    KeyFileMissingError,
    Kind,
    create_key_file,
    load_key_file,
    new_secrets,
)
from caretrace.keys.private_file import write_private
from caretrace.paths import exists, glob
from caretrace.protocol.genesis import Member, load_file
from caretrace.protocol.signatures import SigningKey

# --- The wallet -------------------------------------------------------------------------------------------------------


_NAME = re.compile(r"\A[A-Za-z0-9][A-Za-z0-9_.-]{0,62}(?:@[a-z][a-z0-9-]{0,31})?\Z")
_NAME_BYTES_MAX = 200
_DID_BYTES_MAX = 128
_ANSWER_BYTES_MAX = 4096
_PIN_BYTES_MAX = 2 << 20
_HOSPITALS_NAMED_MAX = 8
_ORGANISATION_KEY = "use your organisation's key file, which caretrace init has written as NAME-organisation.key"


class PinnedNetwork(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The network of a wallet: its genesis file at first use, and the folder or address of the home node."""

    schema: str
    chain_id: str
    genesis: str
    home_node: str


@dataclass(frozen=True)
class Key:
    """Somebody's keys in the wallet, not yet decrypted."""

    name: str
    file: KeyFile

    @property
    def did(self) -> bytes:
        """The first signing key of a person, or the organisation key of a member."""
        return self.file.inception or self.signing_key

    @property
    def signing_key(self) -> bytes:
        """The current key that signs a person's or an organisation's transactions."""
        public = self.file.public
        return public["signing"] if "signing" in public else public["organisation"]


def load_organisation_key(path: Path) -> Key:
    """Read an organisation's key, which is not in a wallet: from its file, or from the token that a URI names.

    Raises:
        CareTraceError: the file is missing, damaged, or has other keys.
        KeyFileError: other users can read it.
    """
    try:
        file = load_key_file(path)
        if file.kind != "organisation":
            owner = {"node": "a node", "retired": "a node"}.get(file.kind, f"a {file.kind}")
            raise KeyFileDamagedError(f"{path} is not the key file of an organisation: it has the keys of {owner}")
    except (KeyFileMissingError, KeyFileDamagedError) as error:
        raise CareTraceError(error.code, str(error), hint=_ORGANISATION_KEY) from None
    return Key(str(path), file)


def _with_host(member: Member) -> str:
    """Write a member with the host of its first address, which is a multiaddr such as ``/dns/HOST/tcp/PORT``."""
    host = "".join(member.addresses[0].split("/")[2:3]) if member.addresses else ""
    return f"{member.name} ({host})" if host else member.name


class Wallet:
    """The keys, names and network in one folder."""

    def __init__(self, folder: str | os.PathLike[str]) -> None:
        """Use a folder, which is created when something is first stored in it."""
        self.folder = Path(os.path.expanduser(folder) if isinstance(folder, str) else folder)
        self.outbox = self.folder / "outbox"

    def create_key(self, name: str, kind: Kind = "patient", *, passphrase: str | bytes | None) -> str:
        """Create a person's keys, and return their DID. Without a passphrase they are unprotected test keys.

        Raises:
            CareTraceError: the name is invalid or taken, or the passphrase is empty.
        """
        path = self.path_of(name)
        self.require_free(name)
        if kind not in ("patient", "practitioner", "organisation"):
            raise usage_error(f"a wallet has no keys of the kind {kind!r}", "patient or practitioner")
        if passphrase is not None and not passphrase:
            raise usage_error("the passphrase is empty", "for a test key, give None")
        self.make_folder()
        with converting_coded_errors():
            secret = passphrase.encode() if isinstance(passphrase, str) else passphrase
            file = create_key_file(path, kind, new_secrets(kind), secret)
        vars(self).pop("names_by_did", None)
        return encode_did(Key(name, file).did)

    def did_of(self, name: str) -> str:
        """Return the DID that a name in the wallet stands for.

        Raises:
            CareTraceError: the wallet does not have this name.
        """
        with converting_coded_errors():
            return encode_did(self.did(name))

    def describe_other_hospitals(self) -> str:
        """Say where else a person can turn, from the pinned genesis; empty if the wallet has no network yet.

        The genesis has the hosts at which nodes reach each other. A hospital may serve people at another address.
        """
        pin = self.pin()
        if pin is None:
            return ""
        members = load_file(pin.genesis.encode()).body.members
        named = [_with_host(member) for member in members[:_HOSPITALS_NAMED_MAX]]
        return (
            "You can use another hospital's node: ask it for the address of its patients' pages. "
            f"The network's founders include {', '.join(named)}."
        )

    def make_folder(self) -> None:
        """Create the folder, for its owner only."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)

    def path_of(self, name: str) -> Path:
        """Return the file for a name's keys, which may not exist.

        Raises:
            CareTraceError: it is not a valid name for a key.
        """
        if not _is_name(name):
            joined = "_".join(name.split())
            detail = f"{name!r} is not a valid key name: letters, digits and _.- (and @MEMBER at the end)"
            raise usage_error(detail, joined if _is_name(joined) else None)
        # Some keyboards write an umlaut as a letter and two dots, others as one character.
        return self.folder / f"{unicodedata.normalize('NFC', name)}.key"

    def entries(self) -> dict[str, KeyFile | bytes | KeyFileError | DidError]:
        """Return all files in the wallet by name: keys, another person's DID, or why a file cannot be used."""
        found: dict[str, KeyFile | bytes | KeyFileError | DidError] = {}
        for path in sorted([*glob(self.folder, "*.did"), *glob(self.folder, "*.key")]):
            try:
                found[path.stem] = load_key_file(path) if path.suffix == ".key" else self._read_petname(path)
            except (KeyFileError, DidError) as error:
                found[path.stem] = error
        return found

    def keys(self) -> list[Key]:
        """Return all usable keys, by name."""
        return [Key(name, entry) for name, entry in self.entries().items() if isinstance(entry, KeyFile)]

    def key(self, who: str, member: str | None = None) -> Key:
        """Find keys by name or DID; if a name has keys for several members, those for ``member`` come first.

        Raises:
            KeyFileError: there is no such key, or its file cannot be used.
        """
        if is_did(who):
            did = parse_did(who)
            for key in self.keys():
                if key.did == did:
                    return key
            raise KeyFileMissingError(f"no key in {self.folder} belongs to {who}")
        return Key(*self._load(who, member))

    def _load(self, name: str, member: str | None) -> tuple[str, KeyFile]:
        _require_name(name)
        for candidate in (f"{name}@{member}", name) if member and "@" not in name else (name,):
            path = self.path_of(candidate)
            if exists(path):
                return candidate, load_key_file(path)
        if exists(self.path_of(name).with_suffix(".did")):
            own = "If you act for them, sign with your own key: --as NAME"
            raise KeyFileMissingError(f"{self.folder} has the DID of {name}, but not their keys. {own}")
        raise KeyFileMissingError(self._missing(name, "*.key"))

    def _missing(self, name: str, *patterns: str) -> str:
        """Say that a name is missing, and name a similar one: letter case and umlauts are easily mistyped."""
        names = {path.stem.casefold(): path.stem for pattern in patterns for path in glob(self.folder, pattern)}
        similar = get_close_matches(name.casefold(), names, n=1)
        return f"{self.folder} has no key named {name}" + (f"; did you mean {names[similar[0]]}?" if similar else "")

    def did(self, who: str, member: str | None = None) -> bytes:
        """Return the raw DID for a name in the wallet, or for a DID as text.

        Raises:
            DidError: a malformed DID.
            CareTraceError: the wallet does not have this name.
        """
        if is_did(who):
            return parse_did(who)
        _require_name(who)
        if self.knows_keys(who, member):
            return self.key(who, member).did
        path = self.path_of(who).with_suffix(".did")
        if not exists(path):
            raise CareTraceError(
                "name.not_found",
                self._missing(who, "*.key", "*.did"),
                hint=f"give the DID, or store it with this name: caretrace key import DID --name {who}",
            )
        return self._read_petname(path)

    def knows(self, who: str, member: str | None = None) -> bool:
        """Return whether the wallet has this name."""
        return _is_name(who) and (self.knows_keys(who, member) or exists(self.path_of(who).with_suffix(".did")))

    def knows_keys(self, name: str, member: str | None = None) -> bool:
        """Return whether the wallet has keys with this name."""
        return exists(self.path_of(name)) or bool(
            member and "@" not in name and exists(self.path_of(f"{name}@{member}"))
        )

    def require_free(self, name: str) -> None:
        """Refuse a name that the wallet already has.

        Raises:
            CareTraceError: the name is taken.
        """
        if self.knows(name):
            raise CareTraceError(
                "name.taken", f"{self.folder} already has a key named {name}", hint="choose another name"
            )

    def keep_petname(self, name: str, did: bytes) -> Path:
        """Store a name for somebody's DID.

        Raises:
            CareTraceError: the name is taken.
        """
        self.require_free(name)
        self.make_folder()
        path = self.path_of(name).with_suffix(".did")
        write_private(path, (encode_did(did) + "\n").encode(), replace=False)
        return path

    @cached_property
    def names_by_did(self) -> dict[str, str]:
        """The wallet's names by DID, to show names to people."""
        known = {encode_did(entry): name for name, entry in self.entries().items() if isinstance(entry, bytes)}
        return known | {encode_did(key.did): key.name for key in self.keys()}

    def shown(self, did: str) -> str:
        """Return the wallet's name for a DID, else its short form, which commands accept."""
        if did in self.names_by_did:
            return self.names_by_did[did]
        return shorten_did(did) if is_did(did) else did

    def named(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields of a response for people, with names instead of known DIDs."""
        return {field: self._named(value) for field, value in fields.items()}

    def _named(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self._named(each) for each in value]
        return self.names_by_did.get(value, value) if isinstance(value, str) else value

    @staticmethod
    def _read_petname(path: Path) -> bytes:
        with path.open("rb") as file:
            text = file.read(_DID_BYTES_MAX)
        return parse_did(text.decode("ascii", "replace").strip())

    def cache_response(self, subject: str, answer: bytes) -> None:
        """Cache a node's response, so that a transaction can be signed while the node is not reachable."""
        if self.cached_response(subject) != answer:
            # Without it, only signing without a node fails, and says so.
            with suppress(OSError):
                self._response_file(subject).parent.mkdir(mode=0o700, exist_ok=True)
                write_private(self._response_file(subject), answer, replace=True, is_durable=False)

    def cached_response(self, subject: str) -> bytes:
        """Return what ``cache_response`` has stored; empty if there is nothing."""
        try:
            with self._response_file(subject).open("rb") as file:
                return file.read(_ANSWER_BYTES_MAX)
        except OSError:
            return b""

    def _response_file(self, subject: str) -> Path:
        return self.outbox / f"{sha256(subject.encode()).hexdigest()[:32]}.json"

    def pin(self) -> PinnedNetwork | None:
        """Return the wallet's network, or None before its first use.

        Raises:
            CareTraceError: the file is damaged.
        """
        path = self.folder / "network.json"
        try:
            with path.open("rb") as file:
                return msgspec.json.decode(file.read(_PIN_BYTES_MAX), type=PinnedNetwork)
        except FileNotFoundError, NotADirectoryError:
            return None
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise CareTraceError(
                "wallet.damaged",
                f"{path}: {error}",
                exit_code=Exit.ERROR,
                hint="remove the file. The wallet then accepts the next network it sees, so check its genesis file",
            ) from None

    def keep_pin(self, chain_id: bytes, genesis: bytes, home: str) -> PinnedNetwork:
        """Pin the network. If two commands do this at the same time, the first one decides.

        Raises:
            CareTraceError: the file of the other command is damaged.
        """
        pin = PinnedNetwork("caretrace.network/1", chain_id.hex(), genesis.decode("ascii"), home)
        self.make_folder()
        try:
            write_private(self.folder / "network.json", msgspec.json.encode(pin), replace=False)
        except FileExistsError:
            kept = self.pin()
            assert kept is not None, "a file that exists was read"
            return kept
        return pin


def replacement_key_path(path: Path) -> Path:
    """Return the file for the keys that are about to replace those in another file."""
    return path.with_suffix(".next")


def _is_name(name: str) -> bool:
    """Return whether a text can be a name; it may have letters and marks of any script."""
    plain = "".join("a" if letter > "\x7f" and unicodedata.category(letter)[0] in "LMN" else letter for letter in name)
    return bool(_NAME.match(plain)) and len(name.encode()) <= _NAME_BYTES_MAX


def _require_name(text: str) -> None:
    """Refuse a text that no key can have as its name, such as a person's full name from a trail."""
    if not _is_name(text):
        hint = "give a name from caretrace key list, or the person's DID"
        raise usage_error(f"{text!r} is neither the name of a key nor a DID", hint)


def require_person_key(key: Key) -> None:
    """Refuse keys that do not belong to a person.

    Raises:
        CareTraceError: they belong to an organisation.
    """
    # Only a person has a "sealing" (encryption) key.
    if "sealing" not in key.file.public:
        raise CareTraceError(
            "keyfile.wrong_kind", f"{key.file.path} has the keys of a {key.file.kind}, not of a person"
        )


# --- Passphrases ------------------------------------------------------------------------------------------------------


class PassphraseSource(ABC):
    """Gives the passphrases that decrypt key files: a wallet's, a node's or a backup's."""

    @property
    @abstractmethod
    def is_given(self) -> bool:
        """Whether there is a passphrase without asking anybody."""

    @abstractmethod
    def of(self, name: str) -> bytes:
        """Return the passphrase for something encrypted.

        Raises:
            CareTraceError: there is none, and no way to ask for it.
        """

    def open(self, key_file: KeyFile, name: str) -> dict[str, bytes]:
        """Return the secrets of a key file; ``name`` is the key's name for the user.

        Raises:
            KeyFileError: the passphrase is wrong, or the file is damaged.
            CareTraceError: a passphrase is needed, and there is no way to ask for it.
        """
        (secrets,), _ = self.open_together([key_file], name)
        return secrets

    def open_organisation_key(self, key: Key) -> SigningKey:
        """Return what signs with an organisation's or officer's key. It raises the errors of ``open``."""
        return key.file.signing_key("organisation", self.open(key.file, key.name))

    def open_together(self, files: Sequence[KeyFile], name: str) -> tuple[list[dict[str, bytes]], bytes | None]:
        """Return the secrets of files with the same passphrase, and the passphrase; it is asked for once.

        Raises:
            KeyFileError, CareTraceError: as for ``open``.
        """
        is_encrypted = any(file.is_sealed for file in files)
        passphrase = self.of(name) if is_encrypted else None
        return [file.open_secrets(passphrase) for file in files], passphrase
