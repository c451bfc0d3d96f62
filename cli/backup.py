"""``caretrace backup``, ``restore`` and ``vault adopt``: prepares for the day on which a node's disk fails."""

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec
from pyrage.x25519 import Identity

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.keys.keyfile import KeyFile, load_key_file
from caretrace.keys.private_file import write_private
from cli.command import Answer, Noun, Verb
from cli.home import as_owner, as_owner_of_backups, home_option, load_genesis, running_pid
from cli.layout import facts, table
from cli.options import FILE, FOLDER, INPUT_FOLDER, new_passphrase, passphrase
from cli.passphrases import Passphrases
from cli.progress import Progress
from cli.session import home_of
from cli.times import AGO
from node.backup import mirror
from node.backup.archive import create_key, load_key, parse_recipient
from node.backup.backups import TIME_FORMAT, CreatedBackup, RestoredHome, open_records, restore_file
from node.backup.backups import adopt as adopt_set
from node.backup.backups import create as create_set
from node.backup.backups import restore as restore_set
from node.backup.backups import verify as verify_sets
from node.backup.sets import BackupError, Backups, restored_file, write_note
from node.config import BucketSettings, Config, ConfigError, Home, load_config
from node.vault.errors import VaultError
from node.vault.folder import BlobFolder, Folder
from node.vault.mounts import mounts_of
from node.vault.vault import Vault

if TYPE_CHECKING:
    from node.vault.bucket import Bucket

# --- Backups and restoration ------------------------------------------------------------------------------------------


@click.group(cls=Noun)
def backup() -> None:
    """Backups of what only this node has."""


@backup.command(
    "key",
    example="caretrace backup key north-backup.key\ncaretrace backup key north-backup.key --show",
)
@click.argument("file", metavar="FILE", type=FILE)
@click.option("--show", is_flag=True, help="Only show the public part of the key in FILE.")
@new_passphrase
def key(file: Path, show: bool, passphrases: Passphrases, no_passphrase: bool) -> Answer:
    """Create the key that opens backups, and show its public part.

    Backups are sealed to the public part, so the node needs no secret for them. Keep FILE offline with the
    organisation's key. The program age can also open backups with it.
    """
    if show:
        known = [str(each.to_public()) for each in load_key(file, lambda: passphrases.of(file.name))]
        return Answer({"file": str(file), "recipient": known[0]}, known[0])
    recipient = create_key(file, passphrases.choose("the key of backups", unprotected=no_passphrase))
    fields = {"file": str(file), "recipient": recipient}
    return Answer(fields, f"{facts(fields.items())}\n\nTAKE {file} OFFLINE: without it no backup opens.")


@backup.command(
    "create",
    example="caretrace backup create /backup/north --to age1… --home /var/lib/caretrace\n"
    "caretrace backup create /backup/north --to age1… --keep 14d --json",
)
@click.argument("folder", metavar="FOLDER", type=FOLDER)
@click.option(
    "--to",
    "recipients",
    metavar="AGE1…",
    multiple=True,
    required=True,
    help="Public part of the key that opens the backup: see backup key.",
)
@click.option("--keep", "oldest_s", type=AGO, default="28d", show_default=True, help="Remove older backups.")
@click.option("--make-room", is_flag=True, help="If the disk is full, remove the oldest backups, but never the newest.")
@click.option("--thin", is_flag=True, help="Keep only one backup an hour after an hour, and one a day after a day.")
@click.option("--upload", is_flag=True, help="Then copy FOLDER to the bucket of the setting backup_bucket.")
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
def create(
    folder: Path,
    recipients: tuple[str, ...],
    oldest_s: int,
    make_room: bool,
    thin: bool,
    upload: bool,
    home: Path | None,
) -> Answer:
    """Back up a running or stopped node.

    The command adds new ciphertext to FOLDER/vault, and sealed keys and settings to FOLDER/datakeys and FOLDER/sets.
    It leaves out the ledger, because a node can fetch that from the other members. If the command is interrupted, run
    it again. If the home has a missing or damaged file, the command names it, backs up the rest, and
    ends with exit code 6.

    Old backups contain the keys of records that were erased since: delete them within weeks.
    """
    place = home_of(home)
    config = load_config(place, os.environ)
    if upload and not config.backup_bucket:
        raise usage_error(f"--upload requires the setting backup_bucket in {place.config_file}")
    now = datetime.now(UTC)
    try:
        made = _create(place, config, folder, recipients, now, oldest_s, make_room=make_room, thin=thin)
        if upload:
            _upload(place, config.backup_bucket, folder)
    except Exception as error:
        _note_attempt(place, None, getattr(error, "code", "system.error"))
        raise
    note = _note_attempt(place, int(now.timestamp() * 1000), "record.damaged" if made.damaged else "", made.slot)
    fields = {
        "backup": made.name,
        "folder": str(folder),
        "member": config.name,
        "ciphertexts": made.blobs,
        "copied": made.copied,
        "sealed_bytes": made.sealed_bytes,
        "expired": list(made.expired),
    }
    words = "The backup has everything else. See what to do: caretrace health, and caretrace vault verify"
    return replace(_answer_with_damage(fields, made.damaged, words if made.damaged else None), note=note)


def _note_attempt(home: Home, made_ms: int | None, failure: str, slot: int = 0) -> str:
    """Tell the node how a backup ended; returns a warning if that fails."""
    try:
        with as_owner(home.path):
            write_note(home, made_ms, failure, slot)
    except OSError as error:
        return f"The node's status will not show this backup, because {home.path} takes no writes: {error.strerror}."
    return ""


def _create(
    place: Home,
    config: Config,
    folder: Path,
    recipients: Sequence[str],
    now: datetime,
    oldest_s: int,
    *,
    make_room: bool,
    thin: bool,
) -> CreatedBackup:
    _check_no_home(folder, place, config)
    genesis = load_genesis(place)
    oldest = datetime.fromtimestamp(oldest_s, UTC)
    if oldest > now:
        raise usage_error("--keep is in the future, which would remove every older backup", "--keep 28d")
    known = [parse_recipient(each) for each in recipients]
    with Progress("looked at", "ciphertexts") as progress, as_owner_of_backups(place.path, folder):
        told, backups = progress.tell, Backups(folder)
        try:
            return create_set(
                place, config, genesis.chain_id, backups, known, now, oldest, told, makes_room=make_room, thins=thin
            )
        except BackupError as error:
            if error.code == "backup.disk_full" and len(backups.names()) < 2:
                # --make-room never removes the newest backup.
                raise CareTraceError(
                    error.code, str(error), hint="free some space there, or use another disk"
                ) from None
            raise


def _upload(home: Home, settings: str | BucketSettings, folder: Path) -> None:
    table = BucketSettings(url=settings) if isinstance(settings, str) else settings
    with (
        _bucket(home, table, "backup_bucket.") as bucket,
        Progress("sent", "files") as progress,
        as_owner_of_backups(home.path, folder),
    ):
        mirror.upload(Backups(folder), bucket, progress.tell)


@contextmanager
def _bucket(home: Home, settings: BucketSettings, prefix: str) -> Iterator["Bucket"]:
    """Open a bucket of backups. Errors name its settings with ``prefix``, in place of those of the vault."""
    try:
        yield import_module("node.runtime.vaults").open_bucket(home, settings, os.environ)
    except (ConfigError, VaultError) as error:
        detail = re.sub(r"\bvault\.(?=url|endpoint|credentials|ca\b)", prefix, str(error))
        raise BackupError("backup.bucket", f"{settings.url}: {detail.replace('vault is', 'bucket is')}") from None


@backup.command(
    "download",
    example="caretrace backup download s3://backups/north /backup/north --endpoint https://objects.north.example",
)
@click.argument("url", metavar="s3://BUCKET/PREFIX")
@click.argument("folder", metavar="FOLDER", type=FOLDER)
@click.option("--endpoint", metavar="URL", help="Address of the object store.  [AWS_ENDPOINT_URL, or Amazon]")
@click.option("--region", metavar="NAME", help="Region of the bucket.  [us-east-1]")
@click.option("--credentials", metavar="FILE", type=FILE, help="TOML file with access_key_id and secret_access_key.")
@click.option("--ca", metavar="FILE", type=FILE, help="Certificate of the store's private authority.")
def download(folder: Path, **options: str | Path | None) -> Answer:
    """Fetch the backups in a bucket into a folder, to verify or restore them.

    Without --credentials, the command reads AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. If it is interrupted, run it
    again. After a lost disk, choose the node's backup_folder, so that the node can continue these backups.
    """
    try:
        settings = msgspec.convert({name: str(value) for name, value in options.items() if value}, BucketSettings)
    except msgspec.ValidationError:
        example = "s3://backups/north FOLDER --endpoint https://objects.north.example:9000 --region eu-central-1"
        raise usage_error("the bucket, --endpoint or --region is invalid", example) from None
    if Home(folder).config_file.exists():
        raise usage_error(f"{folder} is the home of a node", "a folder for backups alone")
    backups = Backups(folder)
    with _bucket(Home(Path.cwd()), settings, "--") as bucket, Progress("fetched", "files") as progress:
        fetched = mirror.download(bucket, backups, progress.tell)
    fields = {"folder": str(folder), "newest": backups.newest(), "backups": len(backups.names()), "fetched": fetched}
    return Answer(fields, f"{facts(fields.items())}\n\nCheck them: caretrace backup verify {shlex.quote(str(folder))}")


@backup.command(
    "verify",
    example="caretrace backup verify /backup/north\n"
    "caretrace backup verify /backup/north --key north-backup.key    # opens every record",
)
@click.argument("folder", metavar="FOLDER", type=INPUT_FOLDER)
@click.option("--key", "key_file", metavar="FILE", type=FILE, help="Open the newest backup, and every record in it.")
@click.option("--node-passphrase-file", metavar="FILE", type=FILE, help="File with the passphrase of the node's keys.")
@passphrase
def verify(folder: Path, key_file: Path | None, node_passphrase_file: Path | None, passphrases: Passphrases) -> Answer:
    """Check a folder of backups completely, without the node, and list what is damaged or missing.

    With --key, the command also opens the newest backup as a restored node would, with all keys and records. Exit code
    6 if anything is wrong.
    """
    backups = Backups(folder)
    newest = backups.newest()
    with Progress("verified", "ciphertexts") as progress:
        found = verify_sets(backups, progress.tell)
    fields: dict[str, Any] = {"newest": newest, "backups": found.sets, "ciphertexts": found.blobs}
    bad, words = found.bad, None
    if key_file:
        node_passphrases = Passphrases(node_passphrase_file, "--node-passphrase-file")

        def open_keys(files: Sequence[KeyFile]) -> list[bytes]:
            return [each["encryption"] for each in node_passphrases.open_together(files, "the node's keys")[0]]

        identities = load_key(key_file, lambda: passphrases.of(key_file.name))
        with Progress("opened", "records") as progress:
            opened = open_records(backups, newest, identities, open_keys, progress.tell)
        fields["records"] = opened.records
        bad = bad | opened.bad
        if opened.vault:
            words = f"Only the keys of the records were checked where their ciphertext is in {opened.vault}."
    if bad.keys() & set(backups.blobs()):
        # A new backup compares only lengths, so it would not replace a damaged file.
        words = (
            f"Remove damaged files from {folder / 'vault'}; the next backup copies them again, if the node has them."
        )
    return _answer_with_damage(fields, bad, words)


@click.command(
    cls=Verb,
    example="caretrace restore /backup/north --key north-backup.key --home /var/lib/caretrace\n"
    "caretrace restore /backup/north --key north-backup.key --organisation-key north-organisation.key",
)
@click.argument("folder", metavar="FOLDER", type=INPUT_FOLDER)
@click.option("--key", "key_file", metavar="FILE", type=FILE, required=True, help="The key that opens backups.")
@click.option("--set", "name", metavar="NAME", help="The backup to restore.  [the newest]")
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder to create; it must not exist, or be empty.")
@click.option(
    "--file", metavar="NAME", help="Only put this file back into a stopped node's home, such as trade/book.db."
)
@click.option(
    "--organisation-key",
    "cold",
    metavar="FILE",
    type=FILE,
    help="Also fetch the ledger, appoint new keys with this key, and list what is lost.",
)
@click.option("--organisation-passphrase-file", "of_cold", metavar="FILE", type=FILE, help="File with its passphrase.")
@click.option("--node-passphrase-file", "own", metavar="FILE", type=FILE, help="File with the node's passphrase.")
@passphrase
def restore(
    folder: Path,
    key_file: Path,
    name: str | None,
    home: Path | None,
    file: str | None,
    cold: Path | None,
    of_cold: Path | None,
    own: Path | None,
    passphrases: Passphrases,
) -> Answer:
    """Restore a node's home from a backup.

    When you start the node, it fetches the ledger from the other members, destroys records that were erased since, and
    serves the others again. It votes once its organisation has appointed new keys. With --organisation-key, the command
    does all that, fetches the records that other members have, and stops the node again.

    If the command is interrupted, run it again. If something is lost, it shows what, with exit code 6.
    """
    place, backups = home_of(home), Backups(folder)
    if cold and file:
        raise usage_error("choose --file or --organisation-key")
    if (of_cold or own) and not cold:
        raise usage_error("the passphrases of the organisation and the node require --organisation-key FILE")
    chosen = name or backups.newest()
    identities = load_key(key_file, lambda: passphrases.of(key_file.name))
    if file:
        return _restore_file(backups, chosen, identities, place, file)
    if cold:
        sources = Passphrases(of_cold, "--organisation-passphrase-file"), Passphrases(own, "--node-passphrase-file")
        return _recover(backups, chosen, identities, place, cold, *sources)
    restored = _restore_home(backups, chosen, identities, place)
    rekey = f"caretrace members rekey {home_option(place.path)} --key {restored.member}-organisation.key"
    next_steps = {"start": f"caretrace start {home_option(place.path)}", "rekey": rekey}
    fields = {
        "backup": chosen,
        "member": restored.member,
        "home": str(place.path),
        "ciphertexts": restored.blobs,
        "next": next_steps,
    }
    words = (
        f"Start it: {next_steps['start']}\nIt only follows, and has no vote, until its organisation appoints new keys: "
        f"{rekey}\nThen restart it."
    )
    missing = restored.missing
    if missing:
        mend = f"caretrace vault verify --backup {shlex.quote(str(folder / 'vault'))} {home_option(place.path)}"
        words += f"\nThen look for the missing records in the ciphertext of older backups: {mend}"
    return _answer_with_damage(fields, missing | restored.missing_files, words)


def _restore_home(backups: Backups, name: str, identities: Sequence[Identity], home: Home) -> RestoredHome:
    with Progress("restored", "ciphertexts") as progress:
        restored = restore_set(backups, name, identities, home, progress.tell)
    write_private(restored_file(home), f"{name}\n".encode(), replace=True)
    return restored


def _recover(
    backups: Backups,
    name: str,
    identities: Sequence[Identity],
    home: Home,
    cold: Path,
    of_cold: Passphrases,
    of_node: Passphrases,
) -> Answer:
    # Imported late: it loads the commands that run a node.
    from cli import recovery

    cold_passphrase = recovery.passphrase_of([cold], cold.name, of_cold)
    if (begun := recovery.find_begun(home)) is None:
        restored = _restore_home(backups, name, identities, home)
        begun = recovery.begin(home, name, restored.blobs, restored.missing | restored.missing_files)
    member = load_config(home, os.environ).name
    own = recovery.passphrase_of([home.key_file, *home.retired_key_files], f"the node {member}", of_node)
    fetched, lost = recovery.recover(home, begun, own, cold, cold_passphrase)
    start = f"caretrace start {home_option(home.path)}"
    fields = {"backup": begun.backup, "member": member, "home": str(home.path), "ciphertexts": begun.ciphertexts}
    since = datetime.strptime(begun.backup, TIME_FORMAT).replace(tzinfo=UTC)
    words = (
        f"Also lost, and not on the ledger, is what came after {since:%Y-%m-%d %H:%M} UTC: lines of the access log, "
        "patients' names and numbers, new keys of labels and of staff, and goods that have arrived.\n"
        f"The node has new keys, and is stopped. Start it, and make a backup: {start}"
    )
    return _answer_with_damage(fields | {"fetched": len(fetched), "next": {"start": start}}, lost, words)


def _restore_file(backups: Backups, newest: str, identities: Sequence[Identity], home: Home, name: str) -> Answer:
    config = load_config(home, os.environ)
    if running_pid(home):
        raise usage_error(f"a node runs in {home.path}", f"caretrace stop {home_option(home.path)}")
    with as_owner(home.path):
        chosen, aside = restore_file(backups, newest, identities, home, config, name)
    fields = {"backup": chosen, "member": config.name, "home": str(home.path), "file": name}
    words = f"{name} lacks what came after that backup. Start the node, and type: caretrace health"
    if aside:
        words += f"\nThe file that was there is now {aside}. It may have personal data: remove it soon."
    return _answer_with_damage(fields, {}, words)


def _check_no_home(folder: Path, home: Home, config: Config) -> None:
    """Refuse a folder whose vault is a node's: each backup removes the ciphertext there that no backup needs.

    Raises:
        CareTraceError: the folder is a home, or has the vault of ``home``.
    """
    vault = [home.resolve(config.vault).resolve()] if isinstance(config.vault, str) else []
    if Home(folder).config_file.exists() or (folder / "vault").resolve() in vault:
        raise usage_error(f"{folder} has the vault of a node", "a folder for backups alone, best on another disk")


def _answer_with_damage(fields: dict[str, Any], bad: dict[str, str], words: str | None) -> Answer:
    """Add the damaged or missing items to an answer, and set the exit code."""
    shown = facts((name, value) for name, value in fields.items() if name != "next")
    damage = table(["DAMAGED OR MISSING", "WHY"], bad.items(), "") if bad else None
    text = "\n\n".join(part for part in (shown, damage, words) if part)
    listed = [{"name": name, "why": why} for name, why in bad.items()]
    return Answer({"ok": not bad, **fields, "damaged": listed}, text, exit_code=Exit.UNVERIFIED if bad else Exit.OK)


# --- Taking over the backup of another hospital -----------------------------------------------------------------------


@click.command(cls=Verb, example="caretrace vault adopt /mnt/north --key east-backup.key --home /var/lib/caretrace")
@click.argument("folder", metavar="FOLDER", type=INPUT_FOLDER)
@click.option("--key", "key_file", metavar="FILE", type=FILE, required=True, help="The key that opens the backup.")
@click.option("--set", "name", metavar="NAME", help="The backup to adopt.  [the newest]")
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the successor's node.")
@click.option("--old-passphrase-file", "old", metavar="FILE", type=FILE, help="File with the old node's passphrase.")
@click.option("--node-passphrase-file", "own", metavar="FILE", type=FILE, help="File with this node's passphrase.")
@passphrase
def adopt(
    folder: Path,
    key_file: Path,
    name: str | None,
    home: Path | None,
    old: Path | None,
    own: Path | None,
    passphrases: Passphrases,
) -> Answer:
    """Take over the records, patients, staff, goods and access log in another member's backup.

    The node may keep running; restart it once afterwards. It uses nothing of the backup until the members have voted
    that it succeeds the other member: members propose succeed. Then it leaves out the records that were erased since.

    You can run the command again, after an interruption or with a newer backup. If the backup is incomplete, it shows
    what is missing, with exit code 6.
    """
    place, backups = home_of(home), Backups(folder)
    config, chosen = load_config(place, os.environ), name or backups.newest()
    identities = load_key(key_file, lambda: passphrases.of(key_file.name))
    own_keys = [load_key_file(place.key_file)]
    _, own_passphrase = Passphrases(own, "--node-passphrase-file").open_together(own_keys, f"the node {config.name}")
    # Only root may read the passphrase of a service, so read it before the command acts as the home's owner.
    old_passphrase = Passphrases(old).of("the old node") if old else None

    def open_keys(files: Sequence[KeyFile]) -> list[bytes]:
        if old:
            return [file.open_secrets(old_passphrase if file.is_sealed else None)["encryption"] for file in files]
        opened, _ = Passphrases(None, "--old-passphrase-file").open_together(files, "the old node")
        return [each["encryption"] for each in opened]

    with as_owner(place.path), Progress("copied", "ciphertexts") as progress:
        adopted = adopt_set(
            backups,
            chosen,
            identities,
            home=place,
            chain_id=load_genesis(place).chain_id,
            own_name=config.name,
            own_passphrase=own_passphrase,
            vault=_vault_of(place, config),
            open_keys=open_keys,
            progress=progress.tell,
        )
    vote = f"caretrace members propose succeed {adopted.member} {config.name} --key {config.name}-organisation.key"
    words = f"Restart the node, unless you have done so since an earlier adoption from {adopted.member}.\n"
    words += f"It takes the backup in once the members have accepted. If it is not proposed yet: {vote}\n"
    words += "After the vote, check it: caretrace vault verify"
    missing = dict(adopted.missing)
    if adopted.bucket:
        missing["all ciphertext"] = f"it is in {adopted.bucket}, not in the backup"
        words += "\nCopy the objects of that bucket to a folder, and add to the check: --backup FOLDER"
    fields = {"backup": chosen, "member": adopted.member, "successor": config.name, "ciphertexts": adopted.blobs}
    return _answer_with_damage(fields, missing, words)


def _vault_of(home: Home, config: Config) -> Vault:
    """Open the vault's files for writing, without removing those that a running node is just writing."""
    if not isinstance(config.vault, str):
        return Vault(import_module("node.runtime.vaults").open_bucket(home, config.vault, os.environ))
    mount = mounts_of(home, config)["vault"]
    mount.require()
    mount.path.mkdir(mode=0o700, parents=True, exist_ok=True)
    return Vault(BlobFolder(Folder.of_others(mount.path)))
