"""Responses for watching a network: its newest blocks, and what one node has seen in the last hour."""

from msgspec import UNSET, Struct

from caretrace.answers.fields import Hex, Omittable, Time


class CallSummary(Struct, kw_only=True):
    """A transaction, without the people in it. ``member`` pays for it.

    ``done`` and ``refused`` count its records, or the transaction itself if it has none. The vote of another member has
    no ``transaction`` if the caller may not request that.
    """

    transaction: Omittable[Hex] = UNSET
    method: str
    member: str
    done: int
    refused: int


class BlockSummary(Struct, kw_only=True):
    """A block with its first ``calls``. ``hidden`` counts those among them that do not concern the caller's member.

    ``header``, ``result`` and ``certificate`` are the encoded structures that prove the block.
    """

    height: int
    time: Time
    signers: list[str]
    # How many validators there were, of which the ``signers`` have signed.
    validators: int
    tx_count: int
    calls: list[CallSummary]
    hidden: int
    header: Hex
    result: Hex
    certificate: Hex


class BlockList(Struct, kw_only=True):
    """Blocks, the newest first."""

    blocks: list[BlockSummary]


class Sample(Struct, kw_only=True):
    """The metrics of one interval, which begins at ``time_ms``.

    ``calls`` counts the transactions in its blocks. ``commit_ms`` is the longest time from accepting a request at this
    node to storing its first transaction; null without one. ``lag`` is the most blocks that a validator or this node
    was behind; null if the node was paused.
    """

    time_ms: int
    calls: int = 0
    commit_ms: int | None = None
    lag: int | None = None


class NetworkEvent(Struct, kw_only=True):
    """A failure, a change of leader, or a vote. ``height`` is that of its block.

    Its ``kind`` is ``lost``, ``back``, ``quorum_lost``, ``quorum_back``, ``leader``, ``proposed``, ``voted_for``,
    ``voted_against``, ``two_votes``, or a proposal's end: ``accepted``, ``rejected``, ``expired``, ``overtaken``.
    """

    time_ms: int
    kind: str
    member: Omittable[str] = UNSET
    height: Omittable[int] = UNSET


class LastHour(Struct, kw_only=True):
    """What a node has seen in the last hour, or since it ``started_ms``. Both lists have the oldest first."""

    started_ms: int
    now_ms: int
    interval_ms: int
    samples: list[Sample]
    events: list[NetworkEvent]
