"""Opens a node's ledger and vote log, checks the ledger for its operator, and heals a damaged one.

``caretrace doctor`` and ``caretrace ledger verify`` load this module, so it must not import libp2p or trio.
"""

import faulthandler
import logging
import shutil
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from caretrace.answers.ledger import Block
from caretrace.answers.status import NodeCondition
from caretrace.client.errors import CareTraceError
from caretrace.paths import exists, glob, is_dir
from caretrace.protocol.block import Header, faults_tolerated
from caretrace.protocol.codec import tagged_digest
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.genesis import Genesis, load_file
from caretrace.protocol.members import Upgrade
from caretrace.protocol.transaction import Transaction
from node.hospital.ehr.identity.partners import check_partners
from node.ledger.contracts.members import genesis_state
from node.ledger.contracts.protocol import scheduled_upgrade
from node.ledger.execution.transition import BlockExecution, execute_block, trail_index_entries
from node.ledger.views.blocks import show_block
from node.runtime.block_sources import opened_stopped_ledger
from node.settings.config import Config
from node.settings.home import Home
from storage import integrity
from storage.blocks import BlockReader, load_epochs
from storage.database import STATE, Database, DatabaseCorruptError, DatabaseError, opened_copy
from storage.files import (
    LEDGER_FOLDER,
    are_votes_lost,
    incoming_snapshot_folder,
    make_folder,
    move_to_quarantine,
    quarantined_ledgers,
    replace_ledger_with_snapshot,
    replaced_ledger_folders,
    vote_log_file,
)
from storage.integrity import REPLAY_PREFIX, LedgerIntegrityReport, Progress
from storage.ledger import Ledger, LedgerError, head_height
from storage.replay import Execute
from storage.snapshot import is_snapshot_complete
from storage.vote_log import VoteLog, VoteLogAheadError, VoteLogError

log = logging.getLogger("caretrace.runtime")
healing_log = logging.getLogger("caretrace.healing")


# --- Opening ----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class LedgerAndVoteLog:
    """The open ledger and vote log. They must be closed again.

    If the vote log is ahead of the ledger, ``vote_log`` is None, and ``votes_height`` is the height in that log.
    Otherwise ``votes_height`` is 0.
    """

    ledger: Ledger
    vote_log: VoteLog | None
    votes_height: int = 0


@contextmanager
def open_ledger_and_vote_log(data: Path, genesis: Genesis, node_key: bytes) -> Iterator[LedgerAndVoteLog]:
    """Open ledger and vote log. If the vote log may lack votes, leave it closed: the node then follows without voting.

    Raises:
        LedgerError, DatabaseError: the ledger cannot be used. The message names the damaged area and the reason.
    """
    make_folder(data)
    install_fetched_snapshot(data, genesis)
    ledger = open_ledger(data, genesis)
    vote_log: VoteLog | None = None
    votes_height = 0
    try:
        try:
            vote_log = open_vote_log(data, ledger, genesis, node_key)
        except VoteLogAheadError as error:
            votes_height = error.height
            log.warning("the vote log: %s; this node is non-voting until its ledger has caught up with it", error)
        except VoteLogError as error:
            log.error("the vote log: %s; this node is non-voting until it has a new node key", error)
        yield LedgerAndVoteLog(ledger, vote_log, votes_height)
    finally:
        if vote_log is not None:
            vote_log.close()
        ledger.close()


def install_fetched_snapshot(data: Path, genesis: Genesis) -> None:
    """If a complete state snapshot was fetched, replace the ledger with it."""
    ledger = data / LEDGER_FOLDER
    if is_snapshot_complete(incoming_snapshot_folder(ledger), genesis):
        replace_ledger_with_snapshot(ledger)
        log.info("the ledger continues from the fetched state snapshot")


def open_ledger(data: Path, genesis: Genesis) -> Ledger:
    """Open the ledger of a data folder, or create it.

    Raises:
        LedgerError, DatabaseError: it cannot be used. The message names the damaged area and the reason.
    """
    return Ledger.open(data / LEDGER_FOLDER, genesis, genesis_state(genesis))


def open_vote_log(data: Path, ledger: Ledger, genesis: Genesis, node_key: bytes) -> VoteLog:
    """Open the vote log of a node key beside a ledger, or create it.

    A new log is never created if there was one before. The ledger, a ledger in quarantine, or a restored home shows
    that.

    Raises:
        VoteLogError: the log may lack votes of this validator, so it must not vote.
    """
    owner = tagged_digest(b"CARETRACE/votes/1", genesis.chain_id, node_key)
    height = ledger.head.header.height
    path = vote_log_file(data, node_key)
    was_aside = any(kept.votes == path.name for kept in quarantined_ledgers(ledger.database.path))
    must_exist = ledger.has_vote_log(node_key) or was_aside or are_votes_lost(data, node_key)
    if exists(path):
        ledger.record_vote_log(node_key)  # Even if it cannot be used.
    vote_log = VoteLog.open(path, owner, ledger_height=height, must_exist=must_exist)
    ledger.record_vote_log(node_key)
    return vote_log


# --- Checking for the operator ----------------------------------------------------------------------------------------


class LedgerInspectionError(Exception):
    """A folder has no ledger that can be verified: there is none, it is another network's, or it is in use.

    Attributes:
        code: the stable code of the error.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


def verify_stopped_node_ledger(data: Path, genesis_file: bytes, progress: Progress) -> LedgerIntegrityReport:
    """Verify the ledger in the data folder of a stopped node.

    Raises:
        GenesisError: the founders have not signed this genesis file.
        LedgerInspectionError: there is no ledger, it is another network's, or it is in use.
    """
    genesis = load_file(genesis_file)
    state = genesis_state(genesis)
    folder = data / LEDGER_FOLDER
    try:
        return integrity.verify_folder(
            folder, genesis, state, block_executor(genesis), progress, trail_of=trail_index_entries
        )
    except (DatabaseError, LedgerError) as error:
        raise LedgerInspectionError(error.code, str(error)) from None


def verify_open_ledger(ledger: Ledger, genesis: Genesis, progress: Progress) -> LedgerIntegrityReport:
    """Verify the ledger that this process has open, up to its newest block. Call this in a thread of its own."""
    state = genesis_state(genesis)
    return integrity.verify_ledger(
        ledger.database, genesis, state, block_executor(genesis), progress, trail_of=trail_index_entries
    )


class _StoredState:
    """Reads single entries of the state, without building the tree of all entries as ``storage.state`` does."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def get(self, key: bytes) -> bytes | None:
        return self._database.get(STATE + sha256(key).digest())


@contextmanager
def stopped_state(data: Path, genesis: Genesis | None) -> Iterator[StateReader]:
    """Open the state of a stopped node, or that of its genesis if it has no ledger. This does not change the folder.

    Raises:
        LedgerInspectionError: the ledger cannot be read.
    """
    folder = data / LEDGER_FOLDER
    if not is_dir(folder):
        yield genesis_state(genesis) if genesis else {}
        return
    try:
        with opened_copy(folder) as database:
            yield _StoredState(database)
    except DatabaseError as error:
        raise LedgerInspectionError(error.code, str(error)) from None
    except OSError as error:
        raise LedgerInspectionError("ledger.unreadable", str(error)) from None


def show_stopped_node_block(data: Path, genesis: Genesis, height: int | None) -> Block:
    """Show a block of a stopped node, or its newest one. This does not change the folder.

    Raises:
        CareTraceError: the ledger cannot be read, or lacks the block.
    """
    with opened_stopped_ledger(data, genesis) as database:
        head = head_height(database)
        if height is not None and height > head:
            raise CareTraceError("block.not_found", f"the newest block has height {head}")
        return show_block(BlockReader(database), load_epochs(database, genesis), head if height is None else height)


def check_settings(state: StateReader, config: Config) -> list[NodeCondition]:
    """Return what a stopped node would report about settings that do not fit its ledger."""
    return [*check_partners(state, config.name, config.discovery_partners)]


def missed_upgrade(state: StateReader, now_ms: int) -> Upgrade | None:
    """Return the upgrade that a stopped node has missed, if any: it is due, but the ledger has no block after it."""
    upgrade = scheduled_upgrade(state)
    return upgrade if upgrade is not None and upgrade.at_ms <= now_ms else None


def remove_temporary_ledgers(data: Path) -> None:
    """Remove the temporary ledgers that verifications left in a data folder when they were killed."""
    for folder in glob(data, f"{REPLAY_PREFIX}*"):
        shutil.rmtree(folder)


def block_executor(genesis: Genesis) -> Execute:
    """Return the function that executes a block by the rules of this network."""

    def execute(header: Header, transactions: Sequence[Transaction], ledger: Ledger) -> BlockExecution:
        return execute_block(header, transactions, ledger, genesis)

    return execute


# --- Healing ----------------------------------------------------------------------------------------------------------
# The node moves a damaged or lost ledger to quarantine, and fetches a new one from the other members. If it finds the
# damage while it runs, ``replica.replace_damaged_ledger`` restarts it first.
#
# Nothing is repaired in place. The node's votes are in its vote log, not in the ledger. So the node follows without
# voting until the new ledger has reached the height of that log, and then votes again (docs/dev/decisions/storage.md).


def quarantine_damaged_ledger(data: Path, damage: DatabaseError, vote_log_name: str) -> None:
    """Move the ledger of a data folder to quarantine, and record there the name of its vote log.

    Raises:
        LedgerQuarantineFullError: quarantine already has too many ledgers that this disk has damaged.
    """
    name = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    place = move_to_quarantine(data / LEDGER_FOLDER, name, f"{damage.code}: {damage}", vote_log_name)
    healing_log.error(
        "the ledger is damaged: %s. It is now in %s, and the other members send a new one",
        damage,
        place,
    )


def can_refetch_ledger_from_peers(height: int, peer_heights: Iterable[int], validator_count: int) -> bool:
    """Tell whether enough connected members say that they have reached this node's height."""
    return sum(at >= height for at in peer_heights) > faults_tolerated(validator_count)


def log_damage_without_repair(damage: DatabaseCorruptError) -> None:
    """Log the damage, and leave the ledger unchanged for an operator who wants to look at it first."""
    healing_log.error("the ledger is damaged: %s. It is left as it is", damage)


# --- Files that cannot be read ----------------------------------------------------------------------------------------
# LevelDB maps its tables into memory. If a page cannot be read, there is no exception: the kernel kills the process
# with SIGBUS. Python then writes a fault file. The next start reads every file of the ledger in the ordinary way,
# and so gets an error with the reason and the file name.


_CHUNK_BYTES = 1 << 20


@contextmanager
def writing_fault_file_on_crash(home: Home, data: Path) -> Iterator[None]:
    """Write a fault file to the home if a signal kills the process, and log what the previous process has written.

    The kernel sends one for an unreadable page, and systemd's watchdog for a process that hangs.

    Raises:
        OSError: this happened to the previous process, and this file still cannot be read.
    """
    home.run_folder.mkdir(mode=0o700, exist_ok=True)
    if home.ended_by_read_error:
        _read_all(data)
        log.warning("the disk with %s could not be read, which ended the node; now all files are readable", data)
    elif exists(home.fault_file) and (report := home.fault_file.read_text(errors="replace")):
        log.error("a signal has ended the node's last run, in this place: %s", " ".join(report.split()))
    with home.fault_file.open("w") as note:
        faulthandler.enable(note, all_threads=False)
        try:
            yield
        finally:
            faulthandler.disable()


def _read_all(data: Path) -> None:
    ledger = data / LEDGER_FOLDER
    files = [file for folder in (ledger, *replaced_ledger_folders(ledger)) for file in glob(folder, "*")]
    for path in sorted([*files, *glob(data, "votes-*.log")]):
        try:
            with path.open("rb", buffering=0) as file:
                while file.read(_CHUNK_BYTES):
                    pass
        except OSError as error:
            error.filename = str(path)  # Errors from reading do not name the file.
            raise
