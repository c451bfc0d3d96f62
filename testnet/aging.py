"""Ages a stopped test network: gives its nodes the state that years of reads leave, without making these reads.

No block explains the added entries. So the nodes start, vote and serve as usual, but ``ledger verify`` fails.
"""

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

from caretrace.protocol.codec import encode
from node.ledger.contracts.entries import AccessEntry
from node.ledger.replication.chain import Blockchain
from node.metrics import Metrics
from node.runtime.ledger import open_ledger
from storage.blocks import trail_key
from storage.database import STATE, Database
from storage.ledger import Ledger
from storage.state import State
from storage.tree_files import BucketHashFile
from testnet.cluster import Cluster, ClusterError
from testnet.offline_blocks import commit_block

_EXPIRED_PERMIT = AccessEntry(
    record=bytes(32),
    requester=bytes(32),
    signing_key=bytes(32),
    member="south",
    purpose="TREAT",
    consent=bytes(32),
    study=None,
    until_ms=10**12,
    height=1,
    served_height=1,
    received_height=1,
    case=None,
)


def fill_state_with_expired_permits(cluster: Cluster, entry_count: int) -> None:
    """Add expired permits to the state of every node, and certify the new root with the validators' keys.

    A million take about 10 seconds and 250 MB. The nodes share these files.

    Raises:
        ClusterError: a node is running.
    """
    if running := [place.name for place in cluster.places if place.pid is not None]:
        raise ClusterError(f"only a stopped network can be aged; still running: {', '.join(running)}")
    genesis = cluster.genesis()
    with ExitStack() as opened:
        ledgers = [opened.enter_context(closing(open_ledger(each.home / "data", genesis))) for each in cluster.places]
        newest = max(ledgers, key=lambda ledger: ledger.head.height)
        add_expired_permits(newest, genesis.body.tree_depth, entry_count)
        commit_block(cluster, [Blockchain(newest, genesis, Metrics())], round(time.time() * 1000))
        others = {ledger.database.path: ledger.vote_log_key for ledger in ledgers if ledger is not newest}
    for folder, vote_log_key in others.items():
        shutil.rmtree(folder)
        shutil.copytree(newest.database.path, folder, copy_function=_link_or_copy)
        if vote_log_key is not None:
            with closing(open_ledger(folder.parent, genesis)) as ledger:
                ledger.record_vote_log(vote_log_key)


def add_expired_permits(ledger: Ledger, tree_depth: int, count: int) -> None:
    """Write permits into a ledger's state and its index of trails. The next block covers them."""
    database = ledger.database
    permit = encode(_EXPIRED_PERMIT)
    for ids in _sorted_random_ids(count):
        _put_all(database, [STATE + each for each in ids], permit)
    for ids in _sorted_random_ids(count):
        _put_all(database, [trail_key(each, (1, 0)) for each in ids], b"")
    ledger.state.close()
    ledger.state = State.load(database, tree_depth, ledger.head.header.version)
    ledger.state.keep_hashes(BucketHashFile(database.path))


def _sorted_random_ids(count: int) -> Iterator[list[bytes]]:
    """Yield ids in ascending groups, so that LevelDB need not merge its files."""
    for first in range(256):
        prefix = bytes([first])
        random = os.urandom(31 * ((count + first) // 256))
        yield sorted([prefix + random[at : at + 31] for at in range(0, len(random), 31)])


def _put_all(database: Database, keys: list[bytes], value: bytes) -> None:
    batch = database.batch(sync=False)
    for key in keys:
        batch.put(key, value)
    database.write(batch)


def _link_or_copy(source: str, target: str) -> None:
    """Share LevelDB's tables, which never change."""
    if Path(source).suffix == ".ldb":
        os.link(source, target)
    else:
        shutil.copy(source, target)
