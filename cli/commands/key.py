"""``caretrace key``: creates and moves people's keys, and replaces them on the ledger."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json
from caretrace.client.lookup import fetch_person
from caretrace.client.session import Session
from caretrace.client.wallet import Key, Wallet, load_organisation_key, replacement_key_path
from caretrace.client.writing import commit
from caretrace.keys.did import encode_did, is_did, parse_did
from caretrace.keys.keyfile import (
    KeyFile,
    Kind,
    copy_key_file,
    create_key_file,
    ensure_organisation_key,
    load_key_file,
    new_secrets,
)
from caretrace.paths import exists
from caretrace.protocol.people import (
    KeyRotated,
    RotateKey,
)
from cli.command import CommandGroup, CommandResult
from cli.layout import format_fields, format_table
from cli.lookup import with_remaining_delegations
from cli.options import FILE, new_passphrase_options, with_offline_wallet, with_signing_session
from cli.passphrases import CliPassphraseSource
from cli.summary import format_count

# --- caretrace key ----------------------------------------------------------------------------------------------------


@click.group(cls=CommandGroup)
def key() -> None:
    """People's keys in a wallet, which sign transactions and decrypt records."""


@key.command("new", example="caretrace key new pia --kind patient\ncaretrace key new ben --kind practitioner")
@click.argument("name")
@click.option(
    "--kind",
    type=click.Choice(["patient", "practitioner", "organisation"]),
    default="patient",
    show_default=True,
    help="The person's role.",
)
@with_offline_wallet
@new_passphrase_options
def create_personal_keys(
    wallet: Wallet, name: str, kind: Kind, passphrases: CliPassphraseSource, no_passphrase: bool
) -> CommandResult:
    """Create a person's keys: a signing key and an encryption key.

    Use NAME@MEMBER for a patient's second hospital. Others then cannot see that both DIDs belong to one person.
    """
    path = wallet.path_of(name)
    wallet.require_free(name)
    wallet.create_key(name, kind, passphrase=passphrases.choose(name, unprotected=no_passphrase))
    return _key_output(Key(name, load_key_file(path)))


@key.command("officer", example="caretrace key officer ann.key")
@click.argument("path", metavar="FILE", type=FILE)
@new_passphrase_options
def create_signing_officer_key(path: Path, passphrases: CliPassphraseSource, no_passphrase: bool) -> CommandResult:
    """Create the key of an officer, who signs for a member, and show its public key. This needs no network.

    If FILE exists, it is only shown. Keep the file away from the node's machine. FILE may be a pkcs11: URI.
    """
    is_new = ensure_organisation_key(path, lambda: passphrases.choose(str(path), unprotected=no_passphrase))
    found = load_organisation_key(path)
    fields = {"file": str(path), "public_key": found.did.hex(), "created": is_new}
    note = "" if found.file.is_sealed or found.file.token_keys else "This is a TEST KEY: its file has no passphrase."
    return CommandResult(fields, format_fields(fields.items()), note).with_sentence(
        f"{path} has {'a new' if is_new else 'an'} officer's key. Its public part is:", found.did.hex()
    )


@key.command("list", example="caretrace key list")
@with_offline_wallet
def list_keys(wallet: Wallet) -> CommandResult:
    """List the keys in the wallet, and the names it has for others."""
    rows: list[dict[str, str | None]] = []
    for name, entry in wallet.entries().items():
        if isinstance(entry, KeyFile):
            protected = "passphrase" if entry.is_sealed else "none (test key)"
            rows.append({"name": name, "kind": entry.kind, "did": _did(Key(name, entry)), "protection": protected})
        elif isinstance(entry, bytes):
            # A petname is a name for somebody else's DID. The wallet has no secret for it.
            rows.append({"name": name, "kind": "petname", "did": encode_did(entry), "protection": None})
        else:
            rows.append({"name": name, "kind": "unusable", "did": None, "protection": None, "why": str(entry)})
    columns = [[row["name"], row["kind"], row["did"], row.get("why") or row["protection"]] for row in rows]
    empty = f"no keys in {wallet.folder}"
    brief = format_table(["NAME", "KIND", "PROTECTION"], [[name, kind, seal] for name, kind, _, seal in columns], "")
    return CommandResult(
        {"wallet": str(wallet.folder), "keys": rows},
        format_table(["NAME", "KIND", "DID", "PROTECTION"], columns, empty),
    ).with_sentence(f"{wallet.folder} has {format_count(len(rows), 'key')}.", body=brief, mark=None)


@key.command("show", example="caretrace key show pia")
@click.argument("who", metavar="NAME")
@with_offline_wallet
def show_public_key(wallet: Wallet, who: str) -> CommandResult:
    """Show the public part of a key, or the DID for a name."""
    if is_did(who) or wallet.knows_keys(who):
        return _key_output(wallet.key(who))
    did = encode_did(wallet.did(who))
    return CommandResult({"name": who, "kind": "petname", "did": did}, format_fields([("name", who), ("did", did)]))


@key.command("export", example="caretrace key export pia --out /media/stick/pia.key")
@click.argument("who", metavar="NAME")
@click.option("--out", metavar="FILE", type=FILE, help="Where to write it.  [NAME.key]")
@with_offline_wallet
def export_key_file(wallet: Wallet, who: str, out: Path | None) -> CommandResult:
    """Copy a key file out of the wallet. It stays encrypted."""
    found = wallet.key(who)
    place = out or Path(f"{found.name}.key")
    copy_key_file(found.file, place)
    warning = "" if found.file.is_sealed else "\nThis is a test key: anybody who can read the file can use it."
    done = CommandResult({"name": found.name, "file": str(place)}, format_fields([("file", place)]))
    return done.with_sentence(f"Copied the key {found.name} to {place}.").followed_by(warning)


@key.command(
    "import", example="caretrace key import /media/stick/pia.key\ncaretrace key import did:key:z6Mk... --name ben"
)
@click.argument("source", metavar="FILE|DID")
@click.option("--name", help="Its name in the wallet.  [the file's]")
@with_offline_wallet
def import_key(wallet: Wallet, source: str, name: str | None) -> CommandResult:
    """Add a key file to the wallet, or a name for somebody's DID."""
    if is_did(source):
        if name is None:
            raise usage_error("a DID requires --name NAME")
        path = wallet.keep_petname(name, parse_did(source))
        return CommandResult(
            {"name": name, "kind": "petname", "did": source}, format_fields([("name", name), ("file", path)])
        )
    file = load_key_file(Path(source))
    if file.kind in ("node", "retired"):
        raise CareTraceError("keyfile.wrong_kind", f"{source} contains a node's keys, which belong in the node's home")
    name = name or Path(source).stem
    path = wallet.path_of(name)
    wallet.require_free(name)
    wallet.make_folder()
    return _key_output(Key(name, copy_key_file(file, path)))


def _did(key: Key) -> str:
    return encode_did(key.did)


def _key_output(key: Key) -> CommandResult:
    sealing = key.file.public.get("sealing")
    fields = {
        "name": key.name,
        "kind": key.file.kind,
        "did": _did(key),
        "signing_key": key.signing_key.hex(),
        "sealing_key": sealing.hex() if sealing else None,
        "protection": "passphrase" if key.file.is_sealed else None,
        "file": str(key.file.path),
    }
    note = "" if key.file.is_sealed else "\nThis is a TEST KEY: its file has no passphrase."
    shown = CommandResult(fields, format_fields(fields.items()))
    sentence = f"The wallet has the {key.file.kind} key {key.name}{', under a passphrase' * key.file.is_sealed}."
    return shown.with_sentence(sentence, _did(key) or key.signing_key.hex(), str(key.file.path)).followed_by(note)


# --- Replacing keys ---------------------------------------------------------------------------------------------------
# After an interruption, either the old keys or the new ones are in use, and the same command finishes the change. The
# new keys are on disk before the ledger learns of them, and replace the old ones only after it has named them.


@key.command(
    "rotate",
    example="caretrace key rotate pia --node north\n"
    "caretrace key rotate ben --node south --passphrase-file old.txt --new-passphrase-file new.txt",
)
@click.argument("who", metavar="NAME")
@click.option(
    "--new-passphrase-file", metavar="FILE", type=FILE, help="File with the passphrase for the new keys.  [as before]"
)
@with_signing_session
def rotate_personal_keys(session: Session, who: str, new_passphrase_file: Path | None) -> CommandResult:
    """Replace a person's keys. Do this immediately if somebody else may have the old ones.

    The DID and all its consents stay. The old key becomes invalid with the next block, and so do its unused permits.
    The file stays in the wallet's folder retired/ to decrypt older data. If the command is interrupted, run it again. A
    patient also sees who may still act for them, and the command that ends it.
    """
    key = session.key(who)
    (secrets,), passphrase = session.passphrases.open_together([key.file], key.name)
    if new_passphrase_file is not None:
        passphrase = CliPassphraseSource(new_passphrase_file).choose(key.name)
    fresh = _fresh_keys(key, passphrase)
    told = _commit_rotation(session, key, fresh, secrets, passphrase)
    fields = {
        "name": key.name,
        "did": encode_did(key.did),
        "signing_key": fresh.public["signing"].hex(),
        "sealing_key": fresh.public["sealing"].hex(),
        "retired": str(_retired_file(key)),
        **told,
    }
    done = CommandResult(fields, format_fields(fields.items()))
    said = done.with_sentence(f"{key.name} has new keys, and the same DID.", f"the old ones: {_retired_file(key)}")
    # Requests to a node over the network are signed with the new keys, which are still in their own file.
    whole = with_remaining_delegations(session, said, key, key.did)
    _install_new_key(key, fresh)
    return whole


def _fresh_keys(key: Key, passphrase: bytes | None) -> KeyFile:
    """Return the new keys: those of an interrupted command, or new ones."""
    path = replacement_key_path(key.file.path)
    if exists(path):
        return load_key_file(path)
    return create_key_file(path, key.file.kind, new_secrets(key.file.kind), passphrase, inception=key.did)


def _commit_rotation(
    session: Session, key: Key, fresh: KeyFile, secrets: dict[str, bytes], passphrase: bytes | None
) -> dict[str, Any]:
    """Commit the key rotation unless the ledger already has the new key; returns fields for the output."""
    opened = fresh.open_secrets(passphrase)
    if _is_in_force(session, key.did, fresh.public["signing"]):
        return {}
    arguments = RotateKey(fresh.public["sealing"])
    try:
        done = commit(session, key, secrets, "identity.rotate_key", arguments, with_seed=opened["signing"])
    except CareTraceError as error:
        if error.exit_code in (Exit.NOT_COMMITTED, Exit.UNREACHABLE, Exit.INTERRUPTED):
            error.message = f"not yet in force: {error.message}\nKeep {fresh.path}: it may become your only valid key."
            error.hint = "run this command again until it succeeds"
        if error.exit_code is Exit.UNREACHABLE:
            raise
        # An interrupted command may have finished since we asked the ledger.
        if _is_in_force(session, key.did, fresh.public["signing"]):
            return {}
        raise
    done.event(KeyRotated)
    proven = done.proven
    return {
        "transaction": proven.transaction.id.hex(),
        "height": proven.header.height,
        "status": proven.outcome.code,
        "latency_ms": done.latency_ms,
    }


def _is_in_force(session: Session, did: bytes, signing_key: bytes) -> bool:
    """Return whether the ledger has this key as a person's current one."""
    session.require_same_network()
    return fetch_person(session, encode_did(did)).signing_key == signing_key.hex()


def _install_new_key(key: Key, fresh: KeyFile) -> None:
    retired = _retired_file(key)
    retired.parent.mkdir(mode=0o700, exist_ok=True)
    if not exists(retired):
        copy_key_file(key.file, retired)
    os.replace(fresh.path, key.file.path)


def _retired_file(key: Key) -> Path:
    return key.file.path.parent / "retired" / f"{key.name}-{key.signing_key.hex()[:16]}.key"


def bind_key_to_patient(session: Session, key: Key, did: bytes, finish: Callable[[], Json]) -> CommandResult:
    """Bind a new key to a patient's DID, and write the DID to the key file.

    ``finish`` commits the transaction. It is skipped if the ledger already has the key.
    """
    (secrets,), passphrase = session.passphrases.open_together([key.file], key.name)
    told = {} if _is_in_force(session, did, key.signing_key) else finish()
    # A key file's ``inception`` is the key that its DID was made from.
    if key.file.inception != did:
        # Not NAME.next: that file may be the only copy of keys from an interrupted rotation.
        named = key.file.path.with_suffix(".recovered")
        named.unlink(missing_ok=True)
        os.replace(create_key_file(named, key.file.kind, secrets, passphrase, inception=did).path, key.file.path)
    fields = {"name": key.name, "did": encode_did(did), "signing_key": key.signing_key.hex(), **told}
    done = CommandResult(fields, format_fields(fields.items()))
    return with_remaining_delegations(
        session, done.with_sentence(f"{key.name} is now the patient's key.", encode_did(did)), key, did
    )
