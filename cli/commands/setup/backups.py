"""The step of ``setup``, ``found`` and ``join`` that gives a node its second place: usually backups."""

import os
import shlex
from pathlib import Path

from caretrace.client.errors import usage_error
from caretrace.keys.private_file import user_name_of_uid
from caretrace.paths import exists, is_dir
from cli.commands.setup.wizard import NONE, SetupWizard
from cli.founding.new_member import JoiningMember, NewHospitalOptions
from cli.home import run_as_home_owner
from cli.passphrases import CliPassphraseSource
from cli.prompts import has_terminal, print_status
from cli.service import is_in_container
from node.hospital.backup.acceptance import accept_folder, is_folder_accepted
from node.hospital.backup.backups import check_folder_owner
from node.hospital.backup.encryption import create_backup_key, load_backup_key, parse_recipient
from node.hospital.backup.second_place import lacks_second_place
from node.hospital.backup.sets import BackupFolder
from node.settings.membership import load_genesis

USUAL_FOLDER = "/var/backups/caretrace"
"""The package and the image create it, and the node's service may write there."""


def ask_new_member_for_backups(me: JoiningMember, options: NewHospitalOptions) -> None:
    """Ask for the second place before the first start. Without an answer, ``setup`` asks again."""
    if me.has_joined:
        return
    answers = options.backup_answers()
    setup = SetupWizard(me.home, me.service, answers, is_unattended=options.yes or not has_terminal())
    if any(answers.values()):
        print_status(configure_backups(setup))
    elif lacks_second_place(me.home, setup.config):
        print_status(configure_backups(setup, suggests_folder=False))


def configure_backups(setup: SetupWizard, *, suggests_folder: bool = True) -> str:
    """Choose the folder of the backups and the key that decrypts them, or say why the node needs none."""
    current = setup.config.backup_folder and str(setup.home.resolve(setup.config.backup_folder))
    usual = USUAL_FOLDER if setup.service or is_in_container() else None
    is_declared = setup.is_given("--second-place")
    if is_declared:
        _declare_second_place(setup)
    question = "Folder for backups, on another machine's disk"
    if is_declared or not suggests_folder:
        question, usual = f"{question} ({NONE}: later)", NONE
    is_answered = is_declared and not setup.is_given("--backup-folder")
    typed = current if is_answered else setup.ask(question, "--backup-folder", current or usual)
    if not typed:
        setup.save({("backup_folder",): ""})
        if suggests_folder and not is_declared and lacks_second_place(setup.home, setup.config):
            _declare_second_place(setup)
        if lacks_second_place(setup.home, setup.config):
            return "The node makes no backups. A new node takes no patient data until then: caretrace setup backup"
        return "The node makes no backups."
    folder = Path(typed).expanduser().absolute()
    if exists(setup.home.genesis_file):
        check_folder_owner(BackupFolder(folder), setup.config.name, load_genesis(setup.home).chain_id)
    if str(folder) == current:
        # If it is missing, its disk is not mounted. A new folder would hide that.
        setting = setup.config.backup_folder
    else:
        _prepare_folder(setup, folder)
        setting = str(folder)
    if is_dir(folder) and not is_folder_accepted(setup.home, BackupFolder(folder)):
        if str(folder) == current:
            _confirm_new_disk(setup, folder)
            _prepare_folder(setup, folder)
        with run_as_home_owner(setup.home.path):
            accept_folder(BackupFolder(folder))
    setup.save({("backup_folder",): setting, ("backup_to",): _ask_for_recipients(setup, folder)})
    return f"The node makes a backup in {folder} every {setup.config.backup_minutes} minutes."


def _declare_second_place(setup: SetupWizard) -> None:
    question = "Is the node's disk replicated to another machine, or is this a rehearsal? (replicated, rehearsal, none)"
    current = setup.config.second_place
    answer = setup.ask(question, "--second-place", NONE if current == "backups" else current).lower() or "backups"
    if answer not in ("backups", "replicated", "rehearsal"):
        raise usage_error(f"{answer!r} is no second place", "answer replicated, rehearsal or none")
    setup.save({("second_place",): answer})


def _confirm_new_disk(setup: SetupWizard, folder: Path) -> None:
    problem = f"{folder} has none of this node's backups"
    if setup.ask(f"{problem}. Is a new disk mounted there?", "--backup-new-disk", "no").lower() not in ("y", "yes"):
        raise usage_error(problem, "mount its disk, or accept a new one: --backup-new-disk yes")


def _prepare_folder(setup: SetupWizard, folder: Path) -> None:
    if folder.resolve().is_relative_to(setup.home.path.resolve()):
        raise usage_error(f"{folder} is in the node's home, and would be lost with it", "name a folder on another disk")
    if setup.service and not setup.service.may_write(folder):
        hint = f"mount the disk at {USUAL_FOLDER}, or add ReadWritePaths=-{folder} with: systemctl edit caretrace"
        raise usage_error(f"the node's service may not write to {folder}", hint)
    if not is_dir(folder.parent):
        raise usage_error(f"there is no folder {folder.parent}", "mount its disk")
    folder.mkdir(mode=0o700, exist_ok=True)
    owner = setup.home.path.stat()
    if setup.service and owner.st_uid == 0:
        # The service gets a new home only at its first start.
        if all(each.name == "lost+found" for each in folder.iterdir()):
            setup.service.chown_folder(folder)
        return
    if folder.stat().st_uid == owner.st_uid:
        return
    if os.geteuid() or any(each.name != "lost+found" for each in folder.iterdir()):
        hint = f"name a new folder in it, or: chown -R {user_name_of_uid(owner.st_uid)}: {shlex.quote(str(folder))}"
        raise usage_error(f"{folder} does not belong to the node's user", hint)
    os.chown(folder, owner.st_uid, owner.st_gid, follow_symlinks=False)


def _ask_for_recipients(setup: SetupWizard, folder: Path) -> tuple[str, ...]:
    current = setup.config.backup_to
    if setup.is_given("--backup-to") or not setup.is_given("--backup-key"):
        question = f"Public keys of the backups, age1… ({NONE} to create a key)"
        typed = setup.ask(question, "--backup-to", ",".join(current) or NONE)
        current = tuple(str(parse_recipient(each)) for each in typed.replace(",", " ").split())
        if current:
            return current
    usual = f"{setup.config.name}-backup.key"
    file = Path(setup.ask("File for the key that decrypts backups", "--backup-key", usual) or usual).expanduser()
    given = setup.option("--backup-passphrase-file")
    passphrases = CliPassphraseSource(Path(given) if given else None, "--backup-passphrase-file")
    if exists(file):
        recipient = str(load_backup_key(file, lambda: passphrases.of(file.name))[0].to_public())
        return current if recipient in current else (*current, recipient)
    if current:
        # The same script runs again, and the key is offline by now.
        print_status(f"The backups keep their key, and {file} is not created. For a new one, add --backup-to {NONE}.")
        return current
    if any(file.resolve().is_relative_to(each.resolve()) for each in (folder, setup.home.path)):
        raise usage_error("keep the key of the backups outside the home and the backups", "--backup-key FILE")
    recipient = create_backup_key(file, passphrases.choose("the key of backups"))
    print_status(f"! Take {file} off this machine. Without it, no backup can be decrypted.")
    return (recipient,)
