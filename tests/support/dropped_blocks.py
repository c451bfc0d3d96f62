"""A reopening that drops blocks which the hospitals' files already reflect."""

import shutil
from contextlib import contextmanager

from node.hospital.member.reopenings import ReopeningWorker
from tests.support.persistent_ledger import KeptLedger
from tests.support.recoveries import recovery


@contextmanager
def dropped_afterwards(chain, outage_s=3600):
    """Set the ledger back to its state before this block, and reopen it after an outage. The hospitals' files stay."""
    folder = chain.kept.database.path
    archived = shutil.copytree(folder, folder.with_name("archived") / "ledger")
    yield
    chain.kept.close()
    vars(chain.kept).update(vars(KeptLedger(archived, chain.genesis).ledger))
    chain.commits.height = chain.kept.head.height
    chain.kept.reopen(recovery(chain.kept))
    chain.wait(outage_s)
    chain.order()


async def rewind(node):
    (worker,) = (worker for worker in node.workers if isinstance(worker, ReopeningWorker))
    await worker.step()
