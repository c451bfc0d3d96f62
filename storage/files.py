"""The files of a node's data folder: their names, and how they are created and replaced to survive a crash.

| name | what |
|---|---|
| ``ledger`` | the ledger |
| ``ledger.created`` | a ledger was created here; if the folder is missing, it was lost |
| ``ledger.before``, ``ledger.before-2``, … | the ledgers that snapshots have replaced (``storage.replaced_ledgers``) |
| ``removing`` | one of these that is being removed |
| ``votes-<key>.log`` | the vote log of a node key (``storage.vote_log``) |
| ``votes-<key>.lost`` | the vote log of this key was lost |
| ``accepted.log`` | the transactions that were accepted here and are not committed yet (``storage.accepted_log``) |
| ``standstill.log`` | for how long block time has stood still, if it was ahead lately (``node.ledger.clock``) |
| ``arriving`` | a state snapshot that is being fetched (``storage.snapshot``), not yet a ledger |
| ``quarantine/<name>/`` | a damaged ledger, unchanged; ``why``; and the name of its vote log, ``votes`` |

The program never repairs a ledger and never removes one from quarantine, because a damaged ledger is evidence. After a
crash between any two steps, the next start continues.
"""

import os
import re
import shutil
from dataclasses import dataclass
from pathlib import Path

from caretrace.keys.private_file import sync_folder
from caretrace.paths import exists, glob, is_dir

LEDGER_FOLDER = "ledger"
QUARANTINES_MAX = 4
"""If a disk damages one ledger after another, fetching a new one does not help.

The node then stops, and its operator must check the disk.
"""

_WHY = "why"
_VOTES = "votes"
_REMOVING = "removing"


class LedgerQuarantineFullError(Exception):
    """The quarantine holds the maximum number of damaged ledgers. Check the disk, then empty the folder."""

    code = "quarantine.full"


@dataclass(frozen=True, slots=True)
class QuarantinedLedger:
    """A ledger in quarantine: its name there, and the reason."""

    name: str
    why: str
    votes: str
    """The name of the vote log that belonged to it, which must still exist."""


def ledger_created_marker_file(ledger: Path) -> Path:
    """Return the path of the file that says that a ledger was created."""
    return ledger.with_name(ledger.name + ".created")


def mark_created(ledger: Path, text: str) -> None:
    """Record durably that a ledger was created, so that its loss is noticed."""
    _write(ledger_created_marker_file(ledger), text)


def vote_log_file(data: Path, node_key: bytes) -> Path:
    """Return the path of a key's vote log. Each key has its own, because a new key has promised nothing."""
    return data / f"votes-{node_key.hex()[:16]}.log"


def mark_votes_lost(data: Path, node_key: bytes, why: str) -> None:
    """Record durably that a key's earlier votes are unknown. No vote log is created for this key again."""
    make_folder(data)
    _write(_lost_marker(data, node_key), why)


def are_votes_lost(data: Path, node_key: bytes) -> bool:
    """Tell whether a key's earlier votes are recorded as unknown."""
    return exists(_lost_marker(data, node_key))


def why_votes_are_lost(data: Path, node_key: bytes) -> str:
    """Return the reason that ``mark_votes_lost`` has recorded; empty if there is none."""
    return _read(_lost_marker(data, node_key))


def _lost_marker(data: Path, node_key: bytes) -> Path:
    return vote_log_file(data, node_key).with_suffix(".lost")


def pending_transactions_file(ledger: Path) -> Path:
    """Return the path of the log of accepted transactions. It stays when the ledger is replaced."""
    return ledger.with_name("accepted.log")


def standstill_file(ledger: Path) -> Path:
    """Return the path of the count of the time for which block time has stood still."""
    return ledger.with_name("standstill.log")


def incoming_snapshot_folder(ledger: Path) -> Path:
    """Return the folder in which the state of a snapshot is collected."""
    return ledger.with_name("arriving")


def move_to_quarantine(ledger: Path, name: str, why: str, votes: str) -> Path:
    """Move a damaged or lost ledger into quarantine, so that a new one can begin. Return its new folder.

    ``votes`` is the name of the vote log that belonged to it. The next ledger must remember it too.

    Raises:
        LedgerQuarantineFullError: the quarantine is full.
    """
    folder = ledger.with_name("quarantine")
    taken = {kept.name for kept in quarantined_ledgers(ledger)}
    if len(taken) >= QUARANTINES_MAX:
        raise LedgerQuarantineFullError(f"{len(taken)} damaged ledgers are in {folder}")
    place = folder / next(each for each in (name, *(f"{name}-{n}" for n in range(2, 99))) if each not in taken)
    make_folder(place)
    _write(place / _VOTES, votes)
    _write(place / _WHY, why)
    if exists(ledger):
        rename_durably(ledger, place / ledger.name)
    ledger_created_marker_file(ledger).unlink(missing_ok=True)
    sync_folder(ledger.parent)
    return place


def quarantined_ledgers(ledger: Path) -> tuple[QuarantinedLedger, ...]:
    """Return the ledgers in quarantine, oldest first."""
    folder = ledger.with_name("quarantine")
    places = sorted(place for place in folder.iterdir() if is_dir(place)) if is_dir(folder) else []
    return tuple(QuarantinedLedger(place.name, _read(place / _WHY), _read(place / _VOTES)) for place in places)


def quarantined_ledger_folders(ledger: Path) -> list[Path]:
    """Return the folders of the ledgers in quarantine. A ledger that was lost has none."""
    return sorted(glob(ledger.with_name("quarantine"), f"*/{ledger.name}"))


def replace_ledger_with_snapshot(ledger: Path) -> None:
    """Replace the ledger by the fetched snapshot. The old one is kept until its history is stored again."""
    if exists(ledger):
        place = ledger.with_name(f"{ledger.name}.before")
        number = 1
        while exists(place):
            number += 1
            place = ledger.with_name(f"{ledger.name}.before-{number}")
        rename_durably(ledger, place)
    rename_durably(incoming_snapshot_folder(ledger), ledger)


def replaced_ledger_folders(ledger: Path) -> list[Path]:
    """Return the folders of the ledgers that snapshots have replaced, but no copy that an operator has named alike."""
    name = re.compile(rf"{re.escape(ledger.name)}\.before(-[0-9]{{1,3}})?")
    return sorted(folder for folder in glob(ledger.parent, "*") if name.fullmatch(folder.name))


def remove_replaced_ledger(folder: Path) -> None:
    """Remove one of these folders. It is renamed first, so that a crash leaves nothing that looks like damage."""
    rename_durably(folder, folder.with_name(_REMOVING))
    finish_removal(folder.parent)


def finish_removal(data: Path) -> None:
    """Remove the rest of a replaced ledger, if its removal has begun."""
    if exists(data / _REMOVING):
        shutil.rmtree(data / _REMOVING)


def _write(path: Path, text: str) -> None:
    with path.open("wb") as file:
        file.write(text.encode() + b"\n")
        file.flush()
        os.fsync(file.fileno())
    sync_folder(path.parent)


def _read(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except FileNotFoundError:
        return ""


# --- Names that survive a crash ---------------------------------------------------------------------------------------
# A new name is only on the disk after a sync of its folder.


def make_folder(folder: Path, mode: int = 0o700) -> None:
    """Create a folder and its parents so that they still exist after a crash."""
    if not is_dir(folder):
        make_folder(folder.parent, mode)
        folder.mkdir(mode=mode, exist_ok=True)
        sync_folder(folder.parent)


def rename_durably(source: Path, target: Path) -> None:
    """Rename a file or folder.

    After a crash it has either the old or the new name. Once this has returned, it has the new one.
    """
    source.rename(target)
    sync_folder(target.parent)
    if source.parent != target.parent:
        sync_folder(source.parent)
