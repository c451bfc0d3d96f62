"""``caretrace restore``: restores a node's home, or one file of it, from a backup.

It has four modes:

* ``--file`` puts one file back into the home of a stopped node.
* ``--ledger`` restores the home, and rebuilds the ledger from the backups' archive (``ledger``).
* ``--organisation-key`` restores the home, fetches the ledger from the other members, and rotates the node's keys
  (``recovery``). The code calls that key ``cold``, because it is kept offline.
* Without these options, it only restores the home's files.

A restored node does not know how it voted after the backup, and could contradict itself. So it cannot vote until it
has new keys. ``begun`` is the ``RestoreProgress`` in the home, with which a repeated command continues.
"""

import os
import shlex
import time
from collections.abc import Sequence
from pathlib import Path

import click
from pyrage.x25519 import Identity

from caretrace.client.errors import usage_error
from caretrace.keys.private_file import write_private
from caretrace.paths import exists
from caretrace.protocol.ids import IdKind
from cli.command import CliCommand, CommandResult
from cli.commands.backup import build_damage_report, restore_point_fields
from cli.commands.restore.ownership import chown_home, find_service_owner, kept_for_service
from cli.commands.vault.vault import SEND_AGAIN
from cli.home import format_home_option, run_as_home_owner, running_pid
from cli.options import FILE, FOLDER, INPUT_FOLDER, passphrase_option
from cli.passphrases import CliPassphraseSource
from cli.preflight import force_option
from cli.progress import Progress
from cli.prompts import print_status
from cli.service import node_passphrases
from cli.session import place_for_home
from node.hospital.access_log.restore_time import write_restore_time
from node.hospital.backup.backups import RestoredHome, describe_missing_rows, describe_unrecovered_rows, restore_file
from node.hospital.backup.backups import restore_home as restore_set
from node.hospital.backup.encryption import load_backup_key
from node.hospital.backup.journal.restore_point import RestorePoint, read_restore_point
from node.hospital.backup.later_keys import take_later_keys
from node.hospital.backup.lost_sets import find_lost_sets
from node.hospital.backup.sets import (
    OWN_LOG,
    BackupFolder,
    backup_set_start_time,
    restore_marker_file,
    write_restored_status,
)
from node.settings.home import Home, load_config
lazy from cli.commands.restore import ledger, recovery

_GAP_PAGE = "docs/operating/repair.md, Fill a gap after a restore"
_FILL_GAP = f"""\
Before staff use the node, enter its recalls, implants, opt-outs and changes of settings again:
  {_GAP_PAGE}"""
_LOST_RESTRICTIONS = """\
A reopening also drops the restrictions after its block. Repeat yours before staff use the node:
  revocations of staff: until then, they can read again (practitioner revoke)
  ends of guardianships and of treatments, and replacements of stolen keys and of officers
  recalls, stops of studies, and verdicts on emergencies
  withdrawals, exclusions and erasures that you have entered for patients
Tell patients to repeat their own. Those without a key see no warning.
`caretrace outbox send` repeats the restrictions that a surviving wallet has signed."""


@click.command(
    "restore",
    cls=CliCommand,
    example="caretrace restore /backup/north --key north-backup.key --organisation-key north-organisation.key\n"
    "caretrace restore /backup/north --key north-backup.key --ledger    # the network has no quorum\n"
    "caretrace restore /backup/north --key north-backup.key --ledger --ledger-copy /mnt/snapshot",
)
@click.argument("folder", metavar="FOLDER", type=INPUT_FOLDER)
@click.option("--key", "key_file", metavar="FILE", type=FILE, required=True, help="The key that decrypts backups.")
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
@click.option("--ledger", "with_ledger", is_flag=True, help="Also rebuild the ledger from the archive in the backups.")
@click.option(
    "--ledger-copy",
    metavar="DIR",
    type=INPUT_FOLDER,
    help="Begin with this copy of a ledger, such as a volume snapshot.",
)
@click.option("--organisation-passphrase-file", "of_cold", metavar="FILE", type=FILE, help="File with its passphrase.")
@click.option("--node-passphrase-file", "own", metavar="FILE", type=FILE, help="File with the node's passphrase.")
@force_option
@passphrase_option
def restore_from_backup(
    folder: Path,
    key_file: Path,
    name: str | None,
    home: Path | None,
    file: str | None,
    cold: Path | None,
    with_ledger: bool,
    ledger_copy: Path | None,
    of_cold: Path | None,
    own: Path | None,
    force: bool,
    passphrases: CliPassphraseSource,
) -> CommandResult:
    """Restore a node's home from a backup and its journal.

    With --organisation-key, the command fetches the ledger from the other members, appoints new keys, fetches the
    records that others have, stops the node again, and makes a backup. It says up to which second the node has every
    write. If it cannot go on, it says why, and names the next step. It refuses while the original node runs. Without
    that key, it only restores the files. To test a backup, use `backup verify --key`.

    If too few members are left, use --ledger, and then `members recover`. It verifies and executes every archived
    block, and writes a card with new keys. With --ledger-copy, it executes only the blocks after that copy, which it
    checks and leaves unchanged. In the existing home of a stopped node, it only adds the blocks that the node lacks,
    also pruned ones.

    If the command is interrupted, run it again. If something is lost, it shows what, with exit code 6.
    """
    place = place_for_home(home)
    backups = BackupFolder(folder)
    if cold and file:
        raise usage_error("choose --file or --organisation-key")
    with_ledger = with_ledger or ledger_copy is not None
    if with_ledger and (cold or file):
        raise usage_error("--ledger and --ledger-copy take neither --file nor --organisation-key")
    if (of_cold or own) and not (cold or with_ledger):
        raise usage_error("the passphrases of the organisation and the node require --organisation-key FILE")
    chosen = name or _choose_newest(backups)
    identities = load_backup_key(key_file, lambda: passphrases.of(key_file.name))
    if file:
        return _restore_file(backups, chosen, identities, place, file)
    if with_ledger:
        return _restore_with_ledger(
            backups, chosen, identities, place, CliPassphraseSource(own, "--node-passphrase-file"), ledger_copy
        )
    if cold:
        sources = (
            CliPassphraseSource(of_cold, "--organisation-passphrase-file"),
            CliPassphraseSource(own, "--node-passphrase-file"),
        )
        return _recover(backups, chosen, identities, place, cold, *sources, force=force)
    restored = _restore_home(backups, chosen, identities, place)
    if owner := find_service_owner(place):
        chown_home(place, owner)
    return _describe_restored_home(backups, chosen, restored, place)


def _choose_newest(backups: BackupFolder) -> str:
    for name, why in find_lost_sets(backups).items():
        print_status(f"note: the newer backup {name} is left out: {why}")
    return backups.newest()


def _describe_restored_home(backups: BackupFolder, chosen: str, restored: RestoredHome, place: Home) -> CommandResult:
    rekey = f"caretrace members rekey {format_home_option(place.path)} --key {restored.member}-organisation.key"
    next_steps = {"start": _start_command(place), "rekey": rekey}
    fields = {
        "backup": chosen,
        "member": restored.member,
        "home": str(place.path),
        "ciphertexts": restored.blobs,
        "next": next_steps,
    }
    words = (
        f"{_describe_point(place)}\n\n"
        "This copy must not run beside the original node, and cannot vote until it has new keys. "
        "To finish, run this command again with --organisation-key. "
        "Or start the node, appoint the keys, and restart it:\n"
        f"  {next_steps['start']}\n"
        f"  {rekey}"
    )
    missing = restored.missing
    if missing.keys() - describe_missing_rows(backups, chosen):
        vault = shlex.quote(str(backups.folder / "vault"))
        mend = f"caretrace vault verify --backup {vault} {format_home_option(place.path)}"
        words += f"\nThen look for the missing records in the ciphertext of older backups: {mend}"
    report = build_damage_report("The home is restored.", fields, missing | restored.missing_files, words)
    return report.with_fields(**restore_point_fields(restored.point))


def _describe_point(home: Home) -> str:
    """Say up to when a home has every write. Only a gap needs manual work."""
    point = _point_of(home)
    has = f"It has every write up to {point.until}."
    if point.gap:
        return f"{has}\nTHERE IS A GAP after that: {point.gap}.\n{_FILL_GAP}"
    # They cannot know of a node that went on without them.
    members = "The members know of no later one."
    if not point.is_confirmed:
        members = 'If the members know of later ones, the node will log "this home lacks writes".'
    return f"{has} {members}\nIf the lost machine has worked after that time, there is a gap: {_GAP_PAGE}"


def _point_of(home: Home) -> RestorePoint:
    return read_restore_point(home) or RestorePoint(0, "an earlier release has restored this home")


def _start_command(home: Home) -> str:
    return (
        "systemctl enable --now caretrace"
        if find_service_owner(home)
        else f"caretrace start {format_home_option(home.path)}"
    )


def _restore_home(
    backups: BackupFolder, name: str, identities: Sequence[Identity], home: Home, *, takes_later_keys: bool = True
) -> RestoredHome:
    with Progress("restored", "records") as progress:
        restored = restore_set(backups, name, identities, home, progress.tell)
    if takes_later_keys and (newer := take_later_keys(backups, name, identities, home)):
        print_status(f"note: the node's keys have changed since that backup, and come from {newer}")
    # The marker stays until the node has checked all its records.
    write_private(restore_marker_file(home), f"{name}\n".encode(), replace=True)
    if restored.point.gap:
        write_restore_time(home.access_log_folder, restored.point.restored_ms)
    write_restored_status(home, backups.ledger_height(name))
    return restored


def _restore_with_ledger(
    backups: BackupFolder,
    name: str,
    identities: Sequence[Identity],
    home: Home,
    node_passphrases: CliPassphraseSource,
    copy: Path | None,
) -> CommandResult:
    copy = copy and ledger.require_ledger_in(copy)
    if exists(home.config_file):
        ledger.require_stopped_home_of_set(backups, name, home, takes_only_blocks=True)
        begun = recovery.load_restore_progress(home)
        sentence = "The home exists, so only missing blocks were added."
    else:
        restored = _restore_home(backups, name, identities, home, takes_later_keys=False)
        begun = recovery.create_restore_progress(home, name, restored.blobs, restored.missing | restored.missing_files)
        sentence = "The home is restored."
    with kept_for_service(home):
        rebuilt, card = ledger.rebuild_home_ledger(backups, identities, home, node_passphrases, copy)
    missing: dict[str, str] = {}
    if begun:
        missing = begun.missing
        recovery.end_restore_progress(home, begun)
    start = _start_command(home)
    fields = {
        "backup": name,
        "member": backups.load(name).member,
        "home": str(home.path),
        "height": rebuilt.head.height,
        "copied_height": rebuilt.copied_height or None,
        "card": str(card) if card else None,
        "next": {"start": start},
    }
    steps = ledger.describe_next_steps(
        rebuilt, backups.ledger_height(name), card, start, is_restored=ledger.has_keys_of_backup(home)
    )
    if card:
        steps = f"{_LOST_RESTRICTIONS}\n\n{steps}"
    if begun:
        steps = f"{_describe_point(home)}\n\n{steps}"
    return build_damage_report(sentence, fields, missing | rebuilt.bad, steps)


def _recover(
    backups: BackupFolder,
    name: str,
    identities: Sequence[Identity],
    home: Home,
    cold: Path,
    of_cold: CliPassphraseSource,
    of_node: CliPassphraseSource,
    *,
    force: bool,
) -> CommandResult:
    cold_passphrase = recovery.ask_key_passphrase([cold], cold.name, of_cold)
    begun = recovery.load_restore_progress(home)
    if begun:
        ledger.require_home_of_set(backups, name, home)
    # An earlier command has restored this home, but has not replaced its keys.
    if begun is None and ledger.has_keys_of_backup(home):
        ledger.require_stopped_home_of_set(backups, name, home)
        # The node finds lost records again by itself, but not lost rows.
        rows = describe_unrecovered_rows(backups, name, home, load_config(home, os.environ))
        begun = recovery.create_restore_progress(home, name, backups.load(name).ciphertexts, rows)
    if begun is None:
        restored = _restore_home(backups, name, identities, home)
        begun = recovery.create_restore_progress(home, name, restored.blobs, restored.missing | restored.missing_files)
    member = load_config(home, os.environ).name
    of_node = node_passphrases(home, of_node)
    own = recovery.ask_key_passphrase([home.key_file, *home.retired_key_files], f"the node {member}", of_node)
    fetched, lost, not_voting, no_backup = recovery.recover_restored_node(
        home, begun, own, cold, cold_passphrase, force=force
    )
    start = _start_command(home)
    fields = {"backup": begun.backup, "member": member, "home": str(home.path), "ciphertexts": begun.ciphertexts}
    lines = [_describe_point(home), f"The node is stopped. Start it: {start}"]
    next_steps = {"start": start}
    if not_voting:
        next_steps["rekey"] = f"caretrace members rekey --key {shlex.quote(str(cold))} {format_home_option(home.path)}"
        lines.append(f"It serves its records, but {not_voting.text}.\nThen: {next_steps['rekey']}")
    if no_backup:
        lines.append(f"Then make a backup, because this command could not: {no_backup}")
    words = "\n".join(lines)
    if any(each.startswith(IdKind.RECORD.prefix) for each in lost):
        words = f"{SEND_AGAIN}\n{words}"
    return build_damage_report(
        "The node is restored, and does not vote yet." if not_voting else "The node is restored, with new keys.",
        fields | {"fetched": len(fetched), "next": next_steps},
        lost,
        words,
    ).with_fields(**restore_point_fields(_point_of(home)))


def _may_lack_log_entries(name: str, backup: str) -> bool:
    """Tell whether a file belongs to the access log, and is not a month that had ended before its backup."""
    # Apart from people.db, the log's files are named after their month, so the names sort by time.
    folder, _, file = name.partition("/")
    return folder == OWN_LOG and (file == "people.db" or file >= f"{backup_set_start_time(backup):%Y-%m}")


def _restore_file(
    backups: BackupFolder, newest: str, identities: Sequence[Identity], home: Home, name: str
) -> CommandResult:
    config = load_config(home, os.environ)
    if running_pid(home):
        raise usage_error(f"a node runs in {home.path}", f"caretrace stop {format_home_option(home.path)}")
    with run_as_home_owner(home.path):
        chosen, aside, missing = restore_file(backups, newest, identities, home, config, name)
        if _may_lack_log_entries(name, chosen):
            write_restore_time(home.access_log_folder, int(time.time() * 1000))
    fields = {"backup": chosen, "member": config.name, "home": str(home.path), "file": name}
    words = f"{name} lacks what came after that backup. Start the node, and run: caretrace health"
    if aside:
        words += f"\nThe file that was there is now {aside}. It may have personal data: remove it soon."
    return build_damage_report("The file is restored.", fields, missing, words)
