"""Reads whole blocks from a running node or from a stopped one's folder, for backups and exports.

Commands load this module, so it must not import libp2p or trio.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import RESPONSE_BYTES_MAX, NodeClient
from caretrace.operations.ledger import BLOCK_PAGE, EPOCHS_FILE
from caretrace.operations.node import STATUS
from caretrace.paths import exists, is_dir
from caretrace.protocol.block import Header
from caretrace.protocol.codec import DecodeError, Form
from caretrace.protocol.epochs import Epochs, load_epochs
from caretrace.protocol.genesis import Genesis
from storage import blocks as stored_blocks
from storage.database import DatabaseError, DatabaseReader, HistoryIncompleteError, opened_copy
from storage.files import LEDGER_FOLDER, ledger_created_marker_file
from storage.ledger import LedgerError, check_ledger_format_and_network, head_height
from storage.snapshot import HistoryMismatchError, verify_backfill_block

_PAGE: Form[tuple[bytes, ...]] = Form(tuple[bytes, ...], RESPONSE_BYTES_MAX)


@dataclass
class VerifiedBlockSource:
    """A ledger's blocks ``lowest`` to ``head``. Each is checked against its certificate, so damage is never copied.

    ``read_page`` returns the first encoded blocks of a range of heights.
    """

    lowest: int
    head: int
    epochs: Epochs
    read_page: Callable[[int, int], tuple[bytes, ...]]

    def digest(self, height: int) -> bytes:
        """Return the digest of one of the blocks, or of the block just below them."""
        stored = max(height, self.lowest)
        header, _ = next(self.blocks(stored, stored))
        return header.digest() if stored == height else header.parent

    def blocks(self, first: int, last: int) -> Iterator[tuple[Header, bytes]]:
        """Yield blocks, each as its header and as an encoded ``BackfillBlock``.

        Raises:
            CareTraceError: one is damaged, or the node does not send it.
        """
        height = first
        try:
            while height <= last:
                page = self.read_page(height, last)
                if not 0 < len(page) <= last - height + 1:
                    raise HistoryMismatchError("the node has sent other blocks than were requested")
                for encoded in page:
                    header = verify_backfill_block(encoded, None, self.epochs).block.header
                    if header.height != height:
                        raise HistoryMismatchError(f"block {header.height} is in its place")
                    yield header, encoded
                    height += 1
        except (DecodeError, HistoryMismatchError) as error:
            detail = f"the node's block {height} is damaged: {error}"
            hint = "caretrace ledger verify"
            raise CareTraceError(HistoryMismatchError.code, detail, hint=hint, exit_code=Exit.UNVERIFIED) from None


def blocks_of_running_node(node: NodeClient, genesis: Genesis) -> VerifiedBlockSource:
    """Read through the operator's socket, up to the block that is the newest now.

    Raises:
        CareTraceError: the node does not answer.
        EpochError: it belongs to another network.
    """

    def read_page(first: int, last: int) -> tuple[bytes, ...]:
        return _PAGE.decode(node.get_bytes(BLOCK_PAGE.path(), first=first, last=last))

    # The head first, so that the epochs reach it.
    status = node.get(STATUS.path(), Status)
    epochs = load_epochs(node.get_bytes(EPOCHS_FILE.path()), genesis)
    return VerifiedBlockSource(status.history_from or 1, status.height, epochs, read_page)


@contextmanager
def blocks_of_stopped_node(data: Path, genesis: Genesis) -> Iterator[VerifiedBlockSource]:
    """Read a data folder without changing it. A node that has never started has no blocks.

    Raises:
        CareTraceError: the ledger is lost, damaged, or another network's.
    """
    folder = data / LEDGER_FOLDER
    if not exists(folder) and not exists(ledger_created_marker_file(folder)):
        yield VerifiedBlockSource(1, 0, Epochs(genesis), lambda _first, _last: ())
        return
    with opened_stopped_ledger(data, genesis) as database:
        yield VerifiedBlockSource(
            stored_blocks.load_lowest_height(database),
            head_height(database),
            stored_blocks.load_epochs(database, genesis),
            stored_blocks.BlockReader(database).encoded_page,
        )


@contextmanager
def opened_stopped_ledger(data: Path, genesis: Genesis) -> Iterator[DatabaseReader]:
    """Open a copy of the ledger in a data folder.

    Raises:
        CareTraceError: it is missing, damaged, or another network's; also while it is read.
    """
    if not is_dir(data / LEDGER_FOLDER):
        raise CareTraceError("database.lost", f"{data} contains no ledger")
    try:
        with opened_copy(data / LEDGER_FOLDER) as database:
            check_ledger_format_and_network(database, genesis)
            yield database
    except (DatabaseError, HistoryIncompleteError, LedgerError) as error:
        raise CareTraceError(error.code, f"{data}: {error}") from None
