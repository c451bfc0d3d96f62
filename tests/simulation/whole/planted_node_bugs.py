"""Bugs put into driver and storage of whole nodes to see that the simulation finds them; they live here only."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import pytest

from caretrace.protocol.codec import encode
from consensus.engine import Effect, PersistVotes
from node.ledger.mempool import Mempool
from node.ledger.replication import catch_up, history, retention
from node.ledger.replication.chain import Blockchain, NewlyCommittedBlock
from node.ledger.replication.driver import ConsensusDriver, StoredVotes
from storage import accepted_log
from storage.accepted_log import PendingTransactionLog
from storage.ledger import Ledger
from tests.simulation.whole import disks

Plant = Callable[[pytest.MonkeyPatch], None]


def _commit_without_sync(patch: pytest.MonkeyPatch) -> None:
    """A block is told of while it is in no more than the memory of the operating system."""
    commit = Ledger.commit
    patch.setattr(Ledger, "commit", lambda ledger, block, **_: commit(ledger, block, sync=False))


def _tell_before_commit(patch: pytest.MonkeyPatch) -> None:
    """Clients hear of a block before it is written."""
    commit = Blockchain.commit

    def commit_later(chain: Any, header: Any, transactions: Any, execution: Any, certificate: Any) -> None:
        listeners = chain._listeners
        chain._listeners = []
        for listener in listeners:
            listener(
                NewlyCommittedBlock(header, certificate, tuple(transactions), execution.outcomes, members_changed=False)
            )
        commit(chain, header, transactions, execution, certificate)
        chain._listeners = listeners

    patch.setattr(Blockchain, "commit", commit_later)


def _promise_without_sync(patch: pytest.MonkeyPatch) -> None:
    """A promise is heard while the disk could still forget it."""
    patch.setattr(disks._Os, "fdatasync", lambda _os, _file: None)


def _send_before_promise(patch: pytest.MonkeyPatch) -> None:
    """Effects are not carried out in order: what is to be kept comes last."""
    carry_out = ConsensusDriver._carry_out

    def carry_out_late(driver: Any, effects: tuple[Effect, ...]) -> None:
        carry_out(driver, tuple(sorted(effects, key=lambda effect: isinstance(effect, PersistVotes))))

    patch.setattr(ConsensusDriver, "_carry_out", carry_out_late)


def _truncate_too_early(patch: pytest.MonkeyPatch) -> None:
    """Each promise takes the place of the one before, at the same height as well."""
    keep = StoredVotes.keep

    def keep_newest(promises: Any, records: Sequence[bytes], transactions: Any) -> None:
        promises.truncate((), 0)
        keep(promises, records, transactions)

    patch.setattr(StoredVotes, "keep", keep_newest)


def _believe_certificates(patch: pytest.MonkeyPatch) -> None:
    """Who catches up takes the others' word for what a quorum has signed."""
    patch.setattr(catch_up, "verify_certificate", lambda *_: None)


def _keep_abandoned_execution(patch: pytest.MonkeyPatch) -> None:
    """What executing a block gave stays in the state, also if another block is committed."""
    execute = Blockchain.execute

    def execute_for_good(chain: Any, header: Any, transactions: Any) -> Any:
        execution = execute(chain, header, transactions)
        with chain.ledger.state._lock:
            chain.ledger.state._values.put_all(execution.writes)
        return execution

    patch.setattr(Blockchain, "execute", execute_for_good)


def _keep_committed_waiting(patch: pytest.MonkeyPatch) -> None:
    """What is committed stays in the pool."""
    patch.setattr(Mempool, "remove", lambda _pool, _ids: None)


def _bound_no_pool(patch: pytest.MonkeyPatch) -> None:
    """The pool takes whatever comes."""
    patch.setattr(Mempool, "_check_limits", lambda _pool, _transaction: None)


def _forget_seen_ids(patch: pytest.MonkeyPatch) -> None:
    """Nodes do not look whether the ledger holds a transaction already."""
    patch.setattr(Ledger, "is_replay", lambda _ledger, _tx_id, _not_after_s: False)
    patch.setattr(Ledger, "contains", lambda _ledger, _tx_id: False)


def _accept_without_sync(patch: pytest.MonkeyPatch) -> None:
    """An urgent call is accepted while the disk could still forget it."""
    add = PendingTransactionLog.add
    patch.setattr(PendingTransactionLog, "add", lambda log, calls, **_: add(log, calls, sync=False))


def _forget_accepted_calls(patch: pytest.MonkeyPatch) -> None:
    """A node that starts knows nothing of the calls that it had accepted."""
    patch.setattr(accepted_log, "_decode", lambda _data: ())


PLANTED: dict[str, Plant] = {
    "accept without sync": _accept_without_sync,
    "forget accepted calls": _forget_accepted_calls,
    "commit without sync": _commit_without_sync,
    "tell before commit": _tell_before_commit,
    "promise without sync": _promise_without_sync,
    "send before promise": _send_before_promise,
    "truncate too early": _truncate_too_early,
    "believe certificates": _believe_certificates,
    "keep abandoned execution": _keep_abandoned_execution,
    "keep committed waiting": _keep_committed_waiting,
    "bound no pool": _bound_no_pool,
    "forget seen ids": _forget_seen_ids,
}


def _count_members_that_prune(patch: pytest.MonkeyPatch) -> None:
    """Any member with the old blocks at this moment counts as their keeper."""

    async def declare_all(*_: object) -> bytes:
        return encode(0)

    patch.setattr(retention.BlockRetention, "_answer", declare_all)


def _never_restore_a_whole_copy(patch: pytest.MonkeyPatch) -> None:
    """A node fetches only its ``history_days``, however few copies are left."""
    patch.setattr(retention.BlockRetention, "is_short", False)


def _ignore_replaced_ledgers(patch: pytest.MonkeyPatch) -> None:
    """A ledger that a snapshot has replaced supplies no block."""
    patch.setattr(history, "find_replaced_ledgers", lambda _folder: [])


# Only the schedules of ``old_blocks`` find these.
PLANTED_IN_HISTORY: dict[str, Plant] = {
    "count members that prune": _count_members_that_prune,
    "never restore a whole copy": _never_restore_a_whole_copy,
    "ignore replaced ledgers": _ignore_replaced_ledgers,
}


@contextmanager
def planted(name: str) -> Iterator[None]:
    """While this lasts, nodes have this bug."""
    with pytest.MonkeyPatch.context() as patch:
        (PLANTED | PLANTED_IN_HISTORY)[name](patch)
        yield
