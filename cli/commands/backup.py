"""``caretrace backup``: creates, lists, downloads and verifies a node's encrypted backups.

These commands work on files, so the node may run or be stopped. ``node.hospital.backup`` does the work. A *set* is one
backup, and the sets of a folder share the files of their records. A *recipient* is a public key to which a set is
encrypted, so making a backup needs no secret. The *archive* in the same folder has the ledger's blocks.

* ``create`` has two halves: first the records and keys, which other members cannot replace, and then the archive. If
  only the archive fails, the backup still counts, with a warning.
* A damaged file in the home does not stop a backup. The rest is saved, and the exit code is 6.
* Each attempt at the first half is recorded in the home, also a failed one, so that the node's status can warn.
* The mount point of a missing disk looks like an empty folder. So the node's own backup folder is refused if its
  earlier backups are gone. Any other folder gets at most a warning, because a script may rotate its disks.
* A folder with a node's vault is refused, because each backup deletes the ciphertext in its folder that no set needs.

Example: The share at ``backup_folder`` is not mounted after a reboot. The next scheduled backup fails, and the node's
status says so. Otherwise it would be written to the node's own disk, and be lost with it.
"""

import shlex
import time
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
import msgspec
from click.core import ParameterSource
from pyrage.x25519 import Identity

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.times import rfc3339_from_ms
from caretrace.keys.keyfile import KeyFile
from caretrace.paths import exists, is_dir
from cli.backup_bucket import open_backup_bucket
from cli.command import CommandGroup, CommandResult
from cli.home import drop_root_to_write_backups, run_as_home_owner
from cli.layout import format_fields, format_table
from cli.ledger_archiving import LedgerBackup
from cli.options import FILE, FOLDER, INPUT_FOLDER, new_passphrase_options, passphrase_option
from cli.passphrases import CliPassphraseSource
from cli.progress import Progress
from cli.service import node_passphrases
from cli.session import load_config_file_or_running, place_for_home, resolve_home
from cli.summary import StatusMark, format_count, format_size
from cli.times import RETENTION
from node.hospital.backup import mirror
from node.hospital.backup.acceptance import (
    end_acceptance,
    is_configured_folder,
    is_folder_accepted,
    require_accepted_folder,
)
from node.hospital.backup.backups import CreatedBackup, verify_decryption
from node.hospital.backup.backups import create_backup as create_set
from node.hospital.backup.backups import verify_backups as verify_sets
from node.hospital.backup.encryption import create_backup_key, load_backup_key, parse_recipient
from node.hospital.backup.journal.restore_point import RestorePoint
from node.hospital.backup.ledger.bucket import download_archive
from node.hospital.backup.ledger.segments import ARCHIVE_FOLDER
from node.hospital.backup.ledger.status import read_archive_status
from node.hospital.backup.ledger.verification import verify_archive
from node.hospital.backup.lost_sets import find_lost_sets
from node.hospital.backup.sets import (
    TIME_FORMAT,
    BackupError,
    BackupFolder,
    archive_name_to_home_path,
    backup_set_start_time,
    write_backup_status,
)
from node.hospital.vault.store_files import StorePaths
from node.settings.config import BucketSettings, Config
from node.settings.home import Home
from node.settings.membership import load_genesis

# --- Backups and restoration ------------------------------------------------------------------------------------------


@click.group(cls=CommandGroup)
def backup() -> None:
    """Encrypted backups of a node's records, keys, settings and ledger."""


@backup.command(
    "key",
    example="caretrace backup key north-backup.key\ncaretrace backup key north-backup.key --show",
)
@click.argument("file", metavar="FILE", type=FILE)
@click.option("--show", is_flag=True, help="Only show the public part of the key in FILE.")
@new_passphrase_options
def generate_backup_key(file: Path, show: bool, passphrases: CliPassphraseSource, no_passphrase: bool) -> CommandResult:
    """Create the key that decrypts backups, and show its public key.

    Backups are encrypted to the public key, so the node needs no secret for them. Keep FILE offline with the
    organisation key. The tool age can also decrypt backups with it.
    """
    if show:
        known = [str(each.to_public()) for each in load_backup_key(file, lambda: passphrases.of(file.name))]
        return CommandResult({"file": str(file), "recipient": known[0]}, known[0])
    recipient = create_backup_key(file, passphrases.choose("the key of backups", unprotected=no_passphrase))
    fields = {"file": str(file), "recipient": recipient}
    done = CommandResult(fields, format_fields(fields.items())).with_sentence(
        f"{file} has a new key. Make backups for this recipient:", recipient
    )
    return done.followed_by(f"\n\nTAKE {file} OFFLINE: without it no backup can be decrypted.")


@backup.command(
    "create",
    example="caretrace backup create /backup/north --to age1… --home /var/lib/caretrace\n"
    "caretrace backup create /backup/north --to age1… --keep 14d --json",
)
@click.argument("folder", metavar="[FOLDER]", type=FOLDER, required=False)
@click.option(
    "--to",
    "recipients",
    metavar="AGE1…",
    multiple=True,
    help="Public key to encrypt the backup to: see backup key.  [the setting backup_to]",
)
# ``RETENTION`` turns a duration into a point in time: ``oldest_s`` is in seconds since 1970.
@click.option("--keep", "oldest_s", type=RETENTION, default="28d", show_default=True, help="Remove older backups.")
@click.option("--make-room", is_flag=True, help="If the disk is full, remove the oldest backups, but never the newest.")
@click.option("--thin", is_flag=True, help="Keep only one backup an hour after an hour, and one a day after a day.")
@click.option("--upload", is_flag=True, help="Then copy FOLDER to the bucket of the setting backup_bucket.")
@click.option("--require-folder", is_flag=True, help="Fail if FOLDER is missing, as when its disk is not mounted.")
@click.option("--only", type=click.Choice(["records", "ledger"]), help="Do only this half of the backup.")
@click.option("--scheduled", is_flag=True, help="As the node does: also fail if FOLDER has lost its earlier backups.")
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
def back_up_node(
    folder: Path | None,
    recipients: tuple[str, ...],
    oldest_s: int,
    make_room: bool,
    thin: bool,
    upload: bool,
    require_folder: bool,
    only: str | None,
    scheduled: bool,
    home: Path | None,
) -> CommandResult:
    """Back up a running or stopped node, by default to its backup_folder.

    The command adds new encrypted records to FOLDER/vault, and encrypted keys and settings to FOLDER/datakeys and
    FOLDER/sets. If the command is interrupted, run it again. If the home has a missing or damaged file, the command
    names it, backs up the rest, and ends with exit code 6.

    It then adds the new blocks to FOLDER/ledger, unless the setting backup_ledger is off. The first time, that may
    take hours. If it fails, the command and the node warn; the exit code shows it only with --only ledger.

    With --thin, only the first backup of a day copies a large log completely. The others copy its changes, and the
    first of each hour checks it.

    Old backups contain the keys of records that were erased since: delete them within weeks. For --keep, a
    pause or a jump of the clock counts as one day, or as the usual time between your backups if that is longer.
    """
    place = resolve_home(home)
    config = load_config_file_or_running(place)
    if folder is None:
        folder = _configured_folder(place, "create")
        require_folder = True
        upload = upload or bool(config.backup_bucket)
        if click.get_current_context().get_parameter_source("oldest_s") is ParameterSource.DEFAULT:
            oldest_s = int(time.time()) - config.backup_days * 86_400
    recipients = recipients or config.backup_to
    if not recipients:
        detail = f"this requires --to, or the setting backup_to in {place.config_file}"
        raise usage_error(detail, "to create a key and see its public half: caretrace backup key FILE")
    if upload and not config.backup_bucket:
        raise usage_error(f"--upload requires the setting backup_bucket in {place.config_file}")
    ledger = LedgerBackup(place, config, folder, recipients)
    if only == "ledger":
        return ledger.archive(is_scheduled=scheduled, uploads=upload)
    if config.backup_ledger != "off":
        # This creates the archive's key, so that the new set has it. It leaves its errors to ``ledger.archive``.
        ledger.prepare_set()
    try:
        if (require_folder or scheduled) and not is_dir(folder):
            raise CareTraceError("backup.not_found", f"{folder} is missing", hint="mount its disk, or create it")
        if scheduled or is_configured_folder(place, config, folder):
            # Accepted is a folder that has backups, the home's first one, or a new disk that ``setup backup`` marked.
            require_accepted_folder(place, BackupFolder(folder))
        warning = _warning_of_emptied_folder(place, folder)
        now = _unused_second(BackupFolder(folder))
        made = _create(place, config, folder, recipients, now, oldest_s, make_room=make_room, thin=thin)
        # Remove the mark of a new disk, so that a later loss of all sets is noticed.
        end_acceptance(BackupFolder(folder))
        # With the ledger's height beside the set, ``verify`` and ``restore`` notice missing blocks.
        ledger.record_height(made.name)
        made, repaired = _upload(place, config.backup_bucket, folder, made) if upload else (made, [])
        is_same_disk = _is_on_disk_of_store(folder, place, config)
    except Exception as error:
        _record_attempt(place, None, getattr(error, "code", "system.error"))
        raise
    # ``slot`` is the last row of the store that the set has. The node counts later records as not backed up.
    note = _record_attempt(place, int(now.timestamp() * 1000), _failure_code(made), made.slot)
    done = _report_backup(made, folder, config, repaired).with_fields(same_disk=is_same_disk, repaired=repaired)
    note = f"{warning}\n{note}".strip()
    done = replace(done, note=note)
    if only == "records" or config.backup_ledger == "off":
        return done
    try:
        archived = ledger.archive(is_scheduled=scheduled, uploads=upload)
    except CareTraceError as error:
        done = done.with_fields(ledger={"ok": False, "code": error.code, "message": error.message})
        return replace(done, note=f"{note}\nTHE LEDGER IS NOT ARCHIVED: {error.message}".strip())
    return done.with_fields(**archived.fields).followed_by(f"\n\n{archived.text}")


def _unused_second(backups: BackupFolder) -> datetime:
    """A backup is named by its second, so wait for the next one if the last backup has this."""
    if datetime.now(UTC).strftime(TIME_FORMAT) in backups.names():
        time.sleep(1)
    return datetime.now(UTC)


def _warning_of_emptied_folder(home: Home, folder: Path) -> str:
    """Only warn of a folder that the settings do not name, because a script may rotate its disks on purpose."""
    if read_archive_status(home).folder != str(folder.resolve()) or is_folder_accepted(home, BackupFolder(folder)):
        return ""
    return f"THE EARLIER BACKUPS IN {folder} ARE GONE. If its disk is not mounted, remove this backup, and mount it."


def _failure_code(made: CreatedBackup) -> str:
    if made.damaged:
        return "record.damaged"
    return "backup.damaged" if made.older_damage else ""


def _is_on_disk_of_store(folder: Path, home: Home, config: Config) -> bool:
    """A mount point exists also while its disk is not mounted."""
    keys = StorePaths.of(home, config).keys
    return exists(keys) and folder.stat().st_dev == keys.stat().st_dev


def _report_backup(made: CreatedBackup, folder: Path, config: Config, repaired: Sequence[str]) -> CommandResult:
    fields = {
        "backup": made.name,
        "folder": str(folder),
        "member": config.name,
        "ciphertexts": made.blobs,
        "copied": made.copied,
        "sealed_bytes": made.sealed_bytes,
        "expired": list(made.expired),
    }
    words = (
        "The backup has everything else. See what to do: caretrace health, and caretrace vault verify\n"
        "Once lost records are sent again or given up, remove their remains: caretrace vault verify --discard"
    )
    bad = made.damaged | made.older_damage
    done = build_damage_report("The backup is written.", fields, bad, words if made.damaged else None)
    return done.followed_by(f"\n\nRepaired from the bucket; check the disk: {', '.join(repaired)}" if repaired else "")


def _record_attempt(home: Home, made_ms: int | None, failure: str, slot: int = 0) -> str:
    """Record a backup's result for the node's status; returns a warning if that fails."""
    try:
        with run_as_home_owner(home.path):
            write_backup_status(home, made_ms, failure, slot)
    except OSError as error:
        return f"The node's status will not show this backup, because {home.path} is not writable: {error.strerror}."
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
    with Progress("checked", "records") as progress, drop_root_to_write_backups(place.path, folder):
        told = progress.tell
        backups = BackupFolder(folder)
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


def _upload(
    home: Home, settings: str | BucketSettings, folder: Path, made: CreatedBackup
) -> tuple[CreatedBackup, list[str]]:
    """Return the backup with the damage that is left, and the files that were repaired from the bucket."""
    with (
        open_backup_bucket(home, settings) as bucket,
        Progress("sent", "files") as progress,
        drop_root_to_write_backups(home.path, folder),
    ):
        _, repaired, damaged = mirror.upload_backups(BackupFolder(folder), bucket, progress.tell)
    stems = {Path(name).stem for name in repaired}
    left = {name: why for name, why in made.older_damage.items() if Path(name).stem not in stems}
    left |= dict.fromkeys(damaged, "it is damaged, and the bucket has no intact copy; remove it")
    return msgspec.structs.replace(made, older_damage=left), repaired


@backup.command(
    "download",
    example="caretrace backup download s3://backups/north /backup/north --endpoint https://objects.north.example",
)
@click.argument("url", metavar="s3://BUCKET/PREFIX")
@click.argument("folder", metavar="FOLDER", type=FOLDER)
@click.option("--endpoint", metavar="URL", help="Address of the object store.  [AWS_ENDPOINT_URL, or Amazon]")
@click.option("--region", metavar="NAME", help="Region of the bucket.  [us-east-1]")
@click.option("--credentials", metavar="FILE", type=FILE, help="TOML file with access_key_id and secret_access_key.")
@click.option("--ca", metavar="FILE", type=FILE, help="Certificate of the store's private CA.")
def download_bucket_backups(folder: Path, **options: str | Path | None) -> CommandResult:
    """Fetch the backups in a bucket into a folder, to verify or restore them.

    Without --credentials, the command reads AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. If it is interrupted, run it
    again. After a lost disk, choose the node's backup_folder, so that the node can continue these backups.
    """
    try:
        settings = msgspec.convert({name: str(value) for name, value in options.items() if value}, BucketSettings)
    except msgspec.ValidationError:
        example = "s3://backups/north FOLDER --endpoint https://objects.north.example:9000 --region eu-central-1"
        raise usage_error("the bucket, --endpoint or --region is invalid", example) from None
    if exists(Home(folder).config_file):
        raise usage_error(f"{folder} is the home of a node", "use a separate folder for backups")
    backups = BackupFolder(folder)
    with open_backup_bucket(Home(Path.cwd()), settings, "--") as bucket, Progress("fetched", "files") as progress:
        fetched = mirror.download_backups(bucket, backups, progress.tell)
        fetched += download_archive(bucket, folder / ARCHIVE_FOLDER, progress.tell)
    fields = {"folder": str(folder), "newest": backups.newest(), "backups": len(backups.names()), "fetched": fetched}
    done = CommandResult(fields, format_fields(fields.items())).with_sentence(
        f"Fetched {format_count(fetched, 'file')} to {folder}.", f"newest backup {backups.newest()}"
    )
    return done.followed_by(f"\n\nCheck them: caretrace backup verify {shlex.quote(str(folder))}")


@backup.command("list", example="caretrace backup list /backup/north\ncaretrace backup list --home /var/lib/caretrace")
@click.argument("folder", metavar="[FOLDER]", type=INPUT_FOLDER, required=False)
@click.option("--home", metavar="DIR", type=FOLDER, help="Without FOLDER: the node whose backup_folder is listed.")
def list_backups(folder: Path | None, home: Path | None) -> CommandResult:
    """List the backups in a folder, in the order in which they were made.

    The command restore takes the last one, or the one that you name with --set. Only the descriptions are read; to
    check the content, use backup verify. Exit code 6 if a description is damaged.
    """
    backups = BackupFolder(folder or _configured_folder(resolve_home(home)))
    names = backups.names()
    sets = [_describe_set(backups, name, names[place + 1 :]) for place, name in enumerate(names)]
    rows = [(each["backup"], each["member"], each["ciphertexts"], "; ".join(each["notes"])) for each in sets]
    table = format_table(["BACKUP", "MEMBER", "CIPHERTEXTS", "NOTES"], rows, f"there is no backup in {backups.folder}")
    fields = {"folder": str(backups.folder), "newest": names[-1] if names else None, "backups": sets}
    exit_code = Exit.UNVERIFIED if any(each["damaged"] for each in sets) else Exit.OK
    sentence = f"{format_count(len(sets), 'backup')} in {backups.folder}, the newest last. Names are times in UTC."
    return CommandResult(fields, table, exit_code=exit_code).listing(sets, sentence)


def _configured_folder(home: Home, command: str = "list") -> Path:
    if not (folder := load_config_file_or_running(home).backup_folder):
        raise usage_error(f"{home.config_file} has no backup_folder", f"name it: caretrace backup {command} FOLDER")
    return home.resolve(folder)


def _describe_set(backups: BackupFolder, name: str, later: Sequence[str]) -> dict[str, Any]:
    fields = {"backup": name, "time": f"{backup_set_start_time(name):%Y-%m-%dT%H:%M:%SZ}"}
    try:
        content = backups.load(name)
        missing = backups.missing_files(name)
    except BackupError as error:
        return {**fields, "member": None, "ciphertexts": None, "damaged": True, "notes": [str(error)]}
    notes = [f"it lacks {archive_name_to_home_path(entry)}" for entry in missing]
    notes += ["the clock went back after it"] if later and later[0] < name else []
    return {**fields, "member": content.member, "ciphertexts": content.ciphertexts, "damaged": False, "notes": notes}


@backup.command(
    "verify",
    example="caretrace backup verify /backup/north\n"
    "caretrace backup verify /backup/north --key north-backup.key    # decrypts every record",
)
@click.argument("folder", metavar="FOLDER", type=INPUT_FOLDER)
@click.option("--key", "key_file", metavar="FILE", type=FILE, help="Decrypt the newest backup and all its records.")
@click.option("--node-passphrase-file", metavar="FILE", type=FILE, help="File with the passphrase of the node's keys.")
@passphrase_option
def verify_backup_folder(
    folder: Path, key_file: Path | None, node_passphrase_file: Path | None, passphrases: CliPassphraseSource
) -> CommandResult:
    """Check a folder of backups completely, without the node, and list what is damaged or missing.

    With --key, the command also decrypts the newest backup and its journal as a restored node would, with all keys and
    records, and the archive of the ledger. Exit code 6 if anything is wrong.
    """
    backups = BackupFolder(folder)
    newest = backups.newest()
    with Progress("verified", "records") as progress:
        found = verify_sets(backups, progress.tell)
    fields: dict[str, Any] = {"newest": newest, "backups": found.sets, "ciphertexts": found.blobs}
    bad = found.bad | find_lost_sets(backups)
    words = None
    identities: list[Identity] = []
    if key_file:
        given = CliPassphraseSource(node_passphrase_file, "--node-passphrase-file")

        def open_keys(files: Sequence[KeyFile]) -> list[bytes]:
            source = node_passphrases(place_for_home(None), given, files[0])
            return [each["encryption"] for each in source.open_together(files, "the node's keys")[0]]

        identities = load_backup_key(key_file, lambda: passphrases.of(key_file.name))
        with Progress("decrypted", "records") as progress:
            opened = verify_decryption(backups, newest, identities, open_keys, progress.tell)
        fields["records"] = opened.records
        bad = bad | opened.bad
        identities += opened.archive_keys
        fields |= restore_point_fields(opened.point)
        words = f"A restore would have every write up to {opened.point.until}"
        words += f", and no later one: {opened.point.gap}." if opened.point.gap else "."
        # ``vault`` names the bucket that has the large ciphertexts instead of the backup. It was not read.
        if opened.vault:
            words += f"\nOnly the keys of the records were checked where their ciphertext is in {opened.vault}."
    if bad.keys() & set(backups.blobs()):
        # A new backup compares only lengths, so it would not replace a damaged file.
        repair = (
            f"Remove damaged files from {folder / 'vault'}; the next backup copies them again, if the node has them."
        )
        words = "\n".join(filter(None, (words, repair)))
    fields["ledger_height"], bad_segments, advice = _verify_ledger_archive(backups, identities)
    bad = bad | bad_segments
    words = "\n".join(filter(None, (words, advice)))
    sentence = f"Checked the backups in {folder}." + " No damage was found." * (not bad)
    report = build_damage_report(sentence, fields, bad, words, labels={"records": "decrypted"})
    return report.with_fields(ledger_advice=advice)


def restore_point_fields(point: RestorePoint) -> dict[str, Any]:
    """Return the output fields that say up to when backups have every write, and why later ones may be lost."""
    return {"complete_until": rfc3339_from_ms(point.until_ms), "gap": point.gap or None}


def _verify_ledger_archive(backups: BackupFolder, identities: Sequence[Identity]) -> tuple[int, dict[str, str], str]:
    """Return the height that the archive restores, its damage, and advice."""
    # Take the newest set whose description is readable.
    newest = next((name for name, _ in backups.readable_outlines()), backups.newest())
    try:
        chain_id = bytes.fromhex(backups.load(newest).chain_id)
    except BackupError:
        return 0, {}, "The archive of the ledger was not checked, because the backup that names its network is damaged."
    archive = backups.folder / ARCHIVE_FOLDER
    archived = backups.archived_heights(newest)
    with Progress("verified", "segments") as progress:
        restorable, bad = verify_archive(archive, chain_id, identities, progress.tell, archived)
    set_height = backups.ledger_height(newest)
    advice = ""
    if bad:
        advice = (
            f"Move any damaged segment out of {archive}, and never delete its files by age.\n"
            "Copy missing ones again. The next backup also archives their blocks, if the node still has them."
        )
    elif not restorable:
        advice = "These backups cannot rebuild the ledger: they lack its first block."
    elif restorable < set_height:
        advice = f"The archive of the ledger is behind the newest backup, which was made at block {set_height:,}."
    return restorable, bad, advice


def _check_no_home(folder: Path, home: Home, config: Config) -> None:
    """Refuse a folder whose vault is a node's: each backup removes the ciphertext there that no backup needs.

    Raises:
        CareTraceError: the folder is a home, or has the vault of ``home``.
    """
    vault = [home.resolve(config.vault).resolve()] if isinstance(config.vault, str) else []
    if exists(Home(folder).config_file) or (folder / "vault").resolve() in vault:
        raise usage_error(
            f"{folder} has the vault of a node", "use a separate folder for backups, ideally on another disk"
        )


def build_damage_report(
    sentence: str,
    fields: dict[str, Any],
    damaged: dict[str, str],
    words: str | None,
    labels: dict[str, str] | None = None,
) -> CommandResult:
    """Build a command's output that lists damaged or missing items, and set the exit code.

    ``labels`` replaces the names of fields in a terminal.
    """
    # ``restore`` and ``vault adopt`` use this too. The field "next" has the commands that follow a restore, for
    # programs. People get them in ``words``, the advice below the report.
    labels = {"ciphertexts": "records"} | (labels or {})
    shown = format_fields((name, value) for name, value in fields.items() if name != "next")
    damage = format_table(["DAMAGED OR MISSING", "WHY"], damaged.items(), "") if damaged else None
    listed = [{"name": name, "why": why} for name, why in damaged.items()]
    done = CommandResult(
        {"ok": not damaged, **fields, "damaged": listed}, shown, exit_code=Exit.UNVERIFIED if damaged else Exit.OK
    )
    verdict = f" Damaged or missing: {len(damaged):,}." if damaged else ""
    said = done.with_sentence(
        sentence + verdict,
        *(_detail(labels.get(name, name), value) for name, value in fields.items()),
        mark=StatusMark.BAD if damaged else StatusMark.GOOD,
    )
    return said.followed_by("".join(f"\n\n{part}" for part in (damage, words) if part))


def _detail(name: str, value: object) -> str:
    """Format one field for the detail line below the summary sentence."""
    if name == "next" or value in (None, []):
        return ""
    if name.endswith("_bytes") and isinstance(value, int):
        return f"{format_size(value)} {name.removesuffix('_bytes').replace('sealed', 'encrypted')}"
    label = name.replace("_", " ")
    return f"{label}: {', '.join(value) if isinstance(value, list) else value}"
