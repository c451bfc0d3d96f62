"""The events that a node counts, in Prometheus' format. The benchmark compares its own figures with them.

Values that are read when Prometheus asks are in ``node/runtime/gauges.py``.
"""

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest

OUTCOMES = ("ok", "refused", "failed")
"""A refusal is a decision about the caller or her request. A failure is the service's: the alarms count only those."""
_REQUEST_BUCKETS_S = (0.01, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 10)


class Metrics:
    """The counters of a node. Each has its unit in its name."""

    def __init__(self) -> None:
        """Create a separate registry, so that several nodes in one test do not share counters."""
        self.registry = CollectorRegistry()
        counter = self._counter
        gauge = self._gauge
        self.signatures_verified = counter("signatures_verified", "Transaction signatures checked by this node.")
        self.transactions_committed = counter("transactions_committed", "Transactions in committed blocks.")
        self.transactions_refused = counter(
            "transactions_refused", "Committed transactions whose outcome is a refusal."
        )
        self.blocks_committed = counter("blocks_committed", "Blocks committed by this node.")
        self.synced_batches = counter("synced_batches", "LevelDB batches written with a sync.")
        self.vote_syncs = counter("vote_syncs", "Syncs of the vote log.")
        self.admissions_refused = counter("admissions_refused", "Transactions that were not admitted to the mempool.")
        self.envelopes_shed = counter("envelopes_shed", "Peers' transactions dropped because the queue was full.")
        self.transactions_repeated = counter(
            "transactions_repeated",
            "Pending transactions sent to the validators again because no block took them in 5 s.",
        )
        self.proposals_refused = counter("proposals_refused", "Proposals that this node would not vote for.")
        self.bodies_fetched = counter("bodies_fetched", "Transaction bodies fetched from peers for a proposal.")
        self.blocks_caught_up = counter("blocks_caught_up", "Blocks fetched from peers with their certificate.")
        self.sent_bytes = gauge("sent_bytes", "Bytes sent to other members since the start, before encryption.")
        self.view = gauge("view", "The view that this replica is in.")
        self.implants_recalled = gauge("implants_recalled", "Recalled devices in patients whom this member follows.")
        self.reads_over_limit = counter(
            "reads_over_limit", "Patients whose records one person requested beyond reads_per_hour."
        )
        self.new_people_refused = counter(
            "new_people_refused", "First logins beyond new_people_per_day. Despite the name, none is refused."
        )
        self.mail_sent = counter("mail_sent", "Messages to patients that the mail server has accepted.")
        self.mail_dropped = counter("mail_dropped", "Messages given up: the address is unknown, or seven days passed.")
        self.office_signatures_refused = counter(
            "office_signatures_refused", "Signatures for the desk or an officer refused beyond signatures_per_day."
        )
        self.commit_seconds = Histogram(
            "caretrace_commit_seconds",
            "Time to write one block to disk.",
            registry=self.registry,
            buckets=(0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5),
        )
        self._request_seconds = Histogram(
            "caretrace_request_seconds",
            "Time until a response begins, by the labels `route` and `outcome`.",
            ("route", "outcome"),
            registry=self.registry,
            buckets=_REQUEST_BUCKETS_S,
        )
        self._read_seconds = Histogram(
            "caretrace_read_seconds",
            "The same for requests that read records or their keys. One has failed if any of its records has.",
            ("outcome",),
            registry=self.registry,
            buckets=_REQUEST_BUCKETS_S,
        )
        self.emergencies = Counter(
            "caretrace_emergencies",
            "Emergencies of this hospital's staff: as the ledger has decided them, or failed for a login.",
            ("outcome",),
            registry=self.registry,
        )
        # Prometheus sees the first failure as an increase only if it has seen a zero before.
        for outcome in OUTCOMES:
            self._read_seconds.labels(outcome)
            self.emergencies.labels(outcome)

    def _counter(self, name: str, description: str) -> Counter:
        return Counter(f"caretrace_{name}", description, registry=self.registry)

    def _gauge(self, name: str, description: str) -> Gauge:
        return Gauge(f"caretrace_{name}", description, registry=self.registry)

    def committed(self, transactions: int, refused: int) -> None:
        """Count a committed block. ``storage`` counts the syncs."""
        self.blocks_committed.inc()
        self.transactions_committed.inc(transactions)
        self.transactions_refused.inc(refused)

    def answered(self, route: str, outcome: str, seconds: float, *, is_read: bool, is_emergency: bool) -> None:
        """Count a request. ``route`` is the declared pattern, because a path may name a person."""
        self._request_seconds.labels(route, outcome).observe(seconds)
        if is_read:
            self._read_seconds.labels(outcome).observe(seconds)
        if is_emergency and outcome == "failed":
            self.emergencies.labels(outcome).inc()

    def render(self) -> bytes:
        """Return the text for a Prometheus server."""
        return generate_latest(self.registry)
