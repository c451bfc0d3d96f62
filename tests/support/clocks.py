"""A node's clock that shows what a test says."""

from dataclasses import replace

from node.ledger.clock import NodeClock


def clock_of(ledger, wall_ms):
    return NodeClock(ledger, wall_ms, int)


def with_clock(context, wall_ms):
    """Return a member's context on a machine with another clock."""
    return replace(context, clock=clock_of(context.ledger, wall_ms))
