"""The demo's crash: it kills the primary while transactions flow."""

import shutil
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count, cycle
from pathlib import Path

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, NodeClient
from caretrace.protocol.consent import Grant, Period, Provision
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.receipt import verify_receipt
from caretrace.protocol.transaction import decode_transaction
from testnet.cluster import kill_node
from testnet.demo.cast import DemoCast
from testnet.demo_runner import expect
from testnet.population import BenchSigner, make_signed_envelope

_COMMITS = 20
_PATIENCE_S = 120


def show_crash(cast: DemoCast) -> Path:
    """Show that the others continue, and that nothing is lost. Return a copy of the killed node's data."""
    runner = cast.runner
    nodes = [cast.node(place) for place in cast.cluster.places]
    patients = [cast.signer(patient) for patient in cast.patients]
    flow = ConsentGrantLoadGenerator(genesis=cast.cluster.genesis(), patients=patients, nodes=nodes)
    flow.start()
    _await_commits(flow, "no transactions are committed")
    victim = cast.cluster.place(nodes[0].get("/v1/status", Json)["primary"])
    killed_at = time.monotonic()
    kill_node(victim)
    runner.tick(f"The demo kills the PBFT primary, {victim.name}, while transactions flow (kill -9).")

    _await_commits(flow, "the others do not continue")
    runner.tick(
        f"The others continue: {_COMMITS} more are committed within {flow.last_acknowledged - killed_at:.1f} s."
    )

    copy = runner.folder / "copy"
    shutil.copytree(victim.home / "data" / "ledger", copy / "ledger")
    acknowledged = flow.stop()
    runner.run("testnet", "start", victim.name)
    _until(lambda: _are_level(nodes), "the nodes do not reach the same block")
    for node, transaction in zip(cycle(nodes), acknowledged, strict=False):
        node.get(f"/v1/transactions/{transaction}", Json)
    runner.tick(f"It restarts and catches up. None of {len(acknowledged)} acknowledged transactions is lost.")
    return copy


def _await_commits(flow: ConsentGrantLoadGenerator, failure: str) -> None:
    wanted = len(flow.acknowledged) + _COMMITS
    _until(lambda: len(flow.acknowledged) >= wanted, failure)


def _are_level(nodes: list[NodeClient]) -> bool:
    """Tell whether all nodes have the same blocks. One that was far behind fetches the older ones last."""
    statuses = [node.get("/v1/status", Json) for node in nodes]
    heads = {(status["block_hash"], status["state_root"]) for status in statuses}
    return len(heads) == 1 and not any(status.get("history_from") for status in statuses)


def _until(is_so: Callable[[], bool], failure: str) -> None:
    deadline = time.monotonic() + _PATIENCE_S
    while not is_so():
        expect(time.monotonic() < deadline, f"{failure} within {_PATIENCE_S} s")
        time.sleep(0.1)


# --- Transactions in the background -----------------------------------------------------------------------------------


_PAUSE_S = 0.03
_ROLES = ("physician", "nurse", "pharmacist")


@dataclass(slots=True, kw_only=True)
class ConsentGrantLoadGenerator:
    """Submits grants in the background until it is stopped; nodes that do not answer are skipped."""

    genesis: Genesis
    patients: list[BenchSigner]
    nodes: list[NodeClient]
    pause_s: float = _PAUSE_S
    acknowledged: list[str] = field(default_factory=list)
    last_acknowledged: float = 0.0
    failure: CareTraceError | None = None
    _stop: threading.Event = field(default_factory=threading.Event)
    _threads: list[threading.Thread] = field(default_factory=list)

    def start(self) -> None:
        """Start, with one thread for each node."""
        for number in range(len(self.nodes)):
            thread = threading.Thread(target=self._submit_to, args=(number,), daemon=True)
            thread.start()
            self._threads.append(thread)

    def stop(self) -> list[str]:
        """Stop; returns the ids of all transactions with a valid receipt.

        Raises:
            CareTraceError: a node refused a valid transaction, or gave an invalid receipt.
        """
        self._stop.set()
        for thread in self._threads:
            thread.join()
        if self.failure is not None:
            raise self.failure
        return list(self.acknowledged)

    def _submit_to(self, number: int) -> None:
        node = self.nodes[number]
        for turn in count():
            if self._stop.is_set():
                return
            try:
                self._one(node, self.patients[(number + turn) % len(self.patients)], turn)
            except CareTraceError as error:
                # A killed node cannot answer, and may lose transactions for which nobody has a receipt.
                if error.exit_code not in (Exit.UNREACHABLE, Exit.NOT_COMMITTED) and error.code != "node.bad_answer":
                    self.failure = error
                    return
            time.sleep(self.pause_s)

    def _one(self, node: NodeClient, patient: BenchSigner, turn: int) -> None:
        members = [member.name for member in self.genesis.body.members]
        role = f"{members[turn % len(members)]}/{_ROLES[turn % len(_ROLES)]}"
        until = Period(None, int(time.time()) + 3600)
        provision = Provision(effect="permit", period=until, roles=(role,), actions=("read",), purposes=("TREAT",))
        envelope = make_signed_envelope(self.genesis.chain_id, patient, "consent.grant", Grant(provision, None))
        tx_id = decode_transaction(envelope).id.hex()
        node.post_msgpack("/v1/transactions", [envelope], Json)
        verify_receipt(node.get_bytes(f"/v1/transactions/{tx_id}/receipt", wait_s=20), self.genesis)
        self.acknowledged.append(tx_id)
        self.last_acknowledged = time.monotonic()
