"""What a trail and its proof cost (docs/spec/trail.md): ``python -m benchmarks.components.measure_trails``."""

import sys
import time
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from msgspec.structs import replace

from caretrace.protocol.access import ReceiveAccess, RequestAccess, ServeAccess
from caretrace.protocol.codec import encode
from caretrace.protocol.trail import TRAIL_HEADS, named_in
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.rule import StateOverlay
from node.ledger.execution.transition import AuditTrailIndexer
from node.ledger.views.trail import audit_trail, network_audit_trail
from storage.ledger import TrailProofBuilder
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

READINGS = 3_350
# More requests of one pair no block holds.
TOGETHER = 25
PAGE = 1_000


def with_readings(folder: Path) -> Story:
    """A ledger on disk in which ben has asked for, been served, and confirmed many readings."""
    story = Story(path=folder / "data")
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
    for _ in range(READINGS // TOGETHER):
        asked = [
            story.sign("access.request", RequestAccess(story.record, "TREAT"), [story.ben], "south")
            for _ in range(TOGETHER)
        ]
        story.order(*asked)
        accesses = [derived_id(each.id) for each in asked]
        story.order(*(story.sign("access.served", ServeAccess(each), [service("north")]) for each in accesses))
        received = (story.sign("access.received", ReceiveAccess(each), [story.ben], "south") for each in accesses)
        story.order(*received)
    return story


def proof_page(story: Story) -> str:
    """The node's work for the newest 50 readings and their proof, and for the oldest page."""
    ledger = story.ledger.ledger
    pia = story.pia.key
    began_s = time.process_time()
    page = TrailProofBuilder(ledger, pia).newest(150)
    size = len(encode(page))
    proved_s = time.process_time()
    lines = list(audit_trail(ledger, pia, ledger.head.height, after=page.entries[0].height - 1))
    shown_s = time.process_time()
    encode(TrailProofBuilder(ledger, pia).older(12 << 14, 150))
    return (
        f"newest 150 of {page.skipped + 150} outcomes ({size} bytes): {1000 * (proved_s - began_s):.1f} ms for the "
        f"proof, {1000 * (shown_s - proved_s):.1f} ms for their {len(lines)} lines; an old page of the proof: "
        f"{1000 * (time.process_time() - shown_s):.1f} ms"
    )


def cost_of_heads(story: Story) -> str:
    """The added work if each outcome of a block concerns another patient, with the hashes of the state tree."""
    patients = [Actor(f"patient {number}") for number in range(200)]
    for patient in patients:
        story.register(patient)
    permitted = story.request().events[0]
    outcomes = [(replace(permitted, patient=patient.key),) for patient in patients]
    state = story.ledger.state
    times_s = []
    for round_ in range(20):
        began_s = time.process_time()
        heads = AuditTrailIndexer(StateOverlay(state), story.ledger.head.header)
        for events in outcomes:
            heads.add(*named_in(events), bytes([round_]) * 32)
        prepared = state.prepare(heads.writes())
        times_s.append(time.process_time() - began_s)
    mark = max(map(len, heads.entries[0].values()))
    head = len(encode(TRAIL_HEADS.get(state, story.pia.key)))
    return (
        f"a transaction: {1e6 * median(times_s) / len(prepared.writes):.1f} µs and {mark} to {head} bytes more; "
        f"a patient's head: {33 + head} bytes, once"
    )


def main() -> None:
    with TemporaryDirectory() as folder:
        story = with_readings(Path(folder))
        head = story.ledger.head.header.height
        walks: dict[str, Callable[[], Iterator[object]]] = {
            "a patient's trail, readings with their serving": lambda: audit_trail(story.ledger, story.pia.key, head),
            "the network's, every outcome": lambda: network_audit_trail(story.ledger, head),
        }
        for name, walk in walks.items():
            began_s = time.process_time()
            count = sum(1 for _ in islice(walk(), PAGE))
            took_ms = 1000 * (time.process_time() - began_s)
            sys.stdout.write(f"{name}: a page of {count} in {took_ms:.0f} ms of processor time\n")
        sys.stdout.write(f"{proof_page(story)}\n{cost_of_heads(story)}\n")
        story.ledger.close()


if __name__ == "__main__":
    main()
