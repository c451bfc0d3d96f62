"""Pending transactions: verified, without duplicates, limited, and shared fairly between paying members.

The *payer* is the member whose quota a transaction uses. Each payer has four queues:

| queue | transactions |
|---|---|
| urgent | those whose method is ``urgent``, such as revocations |
| emergencies | those that open a break-glass access, agree to one, or read in one |
| reads | during a backlog only: permitted requests to read, and releases of keys by custodians |
| others | all other ones, which are called *ordinary* |

A block takes all urgent transactions first. Then the payers take turns, each with its queues in this order.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import chain, islice, zip_longest

from caretrace.protocol.transaction import Transaction

TRANSACTIONS_MAX = 20_000
BYTES_MAX = 32 << 20
# The pool's size divided by this is reserved for each queue of each member: 8 transactions by default, even if the pool
# is full. So no member can fill the pool and block a revocation, an emergency, or another member's transactions.
RESERVED_PARTS = 2_500
DROPPED_REMEMBERED_MAX = 10_000
# With this many transactions pending, those for which a reader waits go first. With fewer, all keep their order.
BACKLOG_MIN = 200
# A person has few requests pending. A signer with this many is automated, and its further requests are bulk work.
REQUESTS_AHEAD_MAX = 8
# A reader waits for these: the release of a record's key, and of a patient's label key.
_CUSTODIANS_ACTIONS = frozenset({"serve", "release-labels"})


_Queues = dict[str, dict[bytes, Transaction]]
"""By payer, then by id, in order of arrival."""


class MempoolFullError(Exception):
    """The pool, or the paying member's share of it, is full; try again after the next blocks."""

    code = "mempool.full"


class Mempool:
    """Pending transactions, by id and by leaf, in the order of their arrival.

    Add only transactions with verified signatures. Attack: a forged copy with the same id would replace the real one.
    """

    def __init__(
        self,
        transactions_max: int = TRANSACTIONS_MAX,
        bytes_max: int = BYTES_MAX,
        is_emergency: Callable[[Transaction], bool] = lambda _: False,
    ) -> None:
        """Limit the pool, except for the reserved shares; one paying member may use at most half of it."""
        self._is_emergency = is_emergency
        self._transactions_max = transactions_max
        self._bytes_max = bytes_max
        self._by_id: dict[bytes, Transaction] = {}
        self._by_leaf: dict[bytes, Transaction] = {}
        self._urgent: _Queues = {}
        self._emergencies: _Queues = {}
        self._reads: _Queues = {}
        self._requests_by_signer: Counter[bytes] = Counter()
        self._others: _Queues = {}
        self._all = (self._urgent, self._emergencies, self._reads, self._others)
        self._bytes = 0
        self._dropped: dict[bytes, str] = {}
        self._drop_listeners: list[Callable[[Iterable[bytes]], None]] = []

    def __len__(self) -> int:
        """Return the number of pending transactions."""
        return len(self._by_id)

    def __contains__(self, tx_id: bytes) -> bool:
        """Return whether a transaction with this id is pending."""
        return tx_id in self._by_id

    @property
    def has_pressing(self) -> bool:
        """Whether an urgent transaction or an emergency is pending."""
        return bool(self._urgent or self._emergencies)

    @property
    def size_bytes(self) -> int:
        """The total size of the pending envelopes."""
        return self._bytes

    def add(self, transaction: Transaction, is_permitted: Callable[[Transaction], bool] = lambda _: False) -> bool:
        """Add a verified transaction; return False if one with the same id is already pending.

        A request to read passes a backlog only if it ``is_permitted`` now. Another one may need a pending grant.

        Raises:
            MempoolFullError: the pool or the payer's share is full.
        """
        if transaction.id in self._by_id:
            return False
        self._dropped.pop(transaction.id, None)
        queues = self._queues_for(transaction, is_permitted)
        payer = transaction.body.payer
        if len(queues.get(payer, ())) >= self._transactions_max // RESERVED_PARTS:
            self._check_limits(transaction)
        self._by_id[transaction.id] = transaction
        self._by_leaf[transaction.leaf] = transaction
        queues.setdefault(payer, {})[transaction.id] = transaction
        self._bytes += len(transaction.envelope)
        if transaction.method.action == "read":
            self._requests_by_signer[transaction.body.signers[0]] += 1
        return True

    def _check_limits(self, transaction: Transaction) -> None:
        count = len(self._by_id)
        payer = transaction.body.payer
        share = self._transactions_max // 2
        if count >= self._transactions_max or self._bytes + len(transaction.envelope) > self._bytes_max:
            raise MempoolFullError(f"{count} transactions are already pending")
        if count >= share and (held := sum(len(queues.get(payer, ())) for queues in self._all)) >= share:
            raise MempoolFullError(f"{held} transactions that {payer} pays for are already pending")

    def get(self, tx_id: bytes) -> Transaction | None:
        """Return the pending transaction with this id."""
        return self._by_id.get(tx_id)

    def by_leaf(self, leaf: bytes) -> Transaction | None:
        """Return the pending transaction with exactly this envelope."""
        return self._by_leaf.get(leaf)

    def remove(self, ids: Iterable[bytes]) -> None:
        """Remove transactions, such as committed ones, and tell nobody."""
        for tx_id in ids:
            transaction = self._by_id.pop(tx_id, None)
            if transaction is None:
                continue
            del self._by_leaf[transaction.leaf]
            self._bytes -= len(transaction.envelope)
            payer = transaction.body.payer
            if transaction.method.action == "read":
                signer = transaction.body.signers[0]
                self._requests_by_signer[signer] -= 1
                if not self._requests_by_signer[signer]:
                    del self._requests_by_signer[signer]
            for queues in self._all:
                if tx_id in queues.get(payer, ()):
                    del queues[payer][tx_id]
                    if not queues[payer]:
                        del queues[payer]

    def on_drop(self, tell: Callable[[Iterable[bytes]], None]) -> None:
        """Call ``tell`` with the ids of dropped transactions."""
        self._drop_listeners.append(tell)

    def drop(self, dropped: Iterable[tuple[Transaction, str]]) -> None:
        """Drop transactions that no block can include, each with the reason as a code, and tell the listeners."""
        codes = {transaction.id: code for transaction, code in dropped if transaction.id in self._by_id}
        self.remove(codes)
        self.report_dropped(codes)

    def report_dropped(self, codes: dict[bytes, str]) -> None:
        """Remember why no block can include some transactions that are not pending, and tell the listeners."""
        if not codes:
            return
        self._dropped |= codes
        while len(self._dropped) > DROPPED_REMEMBERED_MAX:
            del self._dropped[next(iter(self._dropped))]
        for tell in self._drop_listeners:
            tell(codes)

    def why_dropped(self, tx_id: bytes) -> str:
        """Return why a transaction was dropped recently, as a code; empty if it was not, or was added again."""
        return self._dropped.get(tx_id, "")

    def in_fair_order(self, count: int) -> list[Transaction]:
        """Return up to ``count`` transactions: urgent ones first, in turn from each paying member, in order of arrival.

        So a member that sends too many delays only its own transactions, and never a revocation. A member's
        emergencies take its first turns, then its reads, so they do not wait for its imports.
        """
        chosen = _turns([self._urgent], count)
        return chosen + _turns([self._emergencies, self._reads, self._others], count - len(chosen))

    def is_ordinary(self, transaction: Transaction) -> bool:
        """Tell whether a pending transaction has no precedence."""
        return transaction.id in self._others.get(transaction.body.payer, ())

    def is_pressing(self, transaction: Transaction) -> bool:
        """Tell whether a transaction is urgent or belongs to an emergency."""
        return transaction.method.urgent or self._is_emergency(transaction)

    def is_ahead(self, transaction: Transaction) -> bool:
        """Tell whether a pending transaction is an emergency or a read that goes before its member's other ones."""
        payer = transaction.body.payer
        return transaction.id in self._emergencies.get(payer, ()) or transaction.id in self._reads.get(payer, ())

    def _queues_for(self, transaction: Transaction, is_permitted: Callable[[Transaction], bool]) -> _Queues:
        if transaction.method.urgent:
            return self._urgent
        if self._is_emergency(transaction):
            return self._emergencies
        action = transaction.method.action
        if action == "read" and len(self._by_id) >= BACKLOG_MIN:
            has_place = self._requests_by_signer[transaction.body.signers[0]] < REQUESTS_AHEAD_MAX
            return self._reads if has_place and is_permitted(transaction) else self._others
        return self._reads if action in _CUSTODIANS_ACTIONS and len(self._by_id) >= BACKLOG_MIN else self._others

    def ids(self) -> list[bytes]:
        """Return the ids of all pending transactions, the oldest first."""
        return list(self._by_id)

    def oldest(self, count: int) -> list[Transaction]:
        """Return up to ``count`` of the oldest pending transactions."""
        return list(islice(self._by_id.values(), count))


def _turns(ranks: list[_Queues], count: int) -> list[Transaction]:
    payers = dict.fromkeys(chain(*ranks))
    waiting = [chain(*(queues[payer].values() for queues in ranks if payer in queues)) for payer in payers]
    rounds = zip_longest(*waiting)
    return list(islice(filter(None, chain.from_iterable(rounds)), count))
