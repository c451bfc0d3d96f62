"""Lets the members of a test network vote for a change, with the commands that their operators use."""

from collections.abc import Callable

from caretrace.answers.members import Proposal, ProposalPage
from caretrace.client.http import NodeClient
from testnet.cluster import Cluster, ClusterError, catch_up
from testnet.demo_runner import DemoRunner

_TIMEOUT_S = 30.0


def vote_for(
    cluster: Cluster,
    change: tuple[str, ...],
    is_this_change: Callable[[Proposal], bool],
    runner: DemoRunner | None = None,
    *,
    force: bool = False,
) -> None:
    """Have a change accepted, unless it was before. ``change`` has the arguments of ``members propose``.

    Raises:
        CareTraceError: a command was refused, or too few members run.
    """
    runner = runner or DemoRunner(cluster.folder)
    voters = [node for node in cluster.nodes if node.pid is not None and node.organisation_key_file.exists()]
    for voter in voters:
        catch_up(cluster, voter)
        node = NodeClient(voter.name, voter.socket, _TIMEOUT_S)
        options = ("--key", str(voter.organisation_key_file), "--node", voter.name, *["--force"] * force)
        proposal = _find_proposal(node, is_this_change)
        if proposal is None:
            runner.run("members", "propose", *change, *options)
        elif proposal.status == "open" and all(vote.member != voter.name for vote in proposal.votes):
            runner.run("members", "vote", proposal.proposal, *options)
        proposal = _find_proposal(node, is_this_change)
        if proposal and proposal.status == "accepted":
            return
    raise ClusterError(f"too few members run to accept the proposal: {' '.join(change)}")


def _find_proposal(node: NodeClient, is_this_change: Callable[[Proposal], bool]) -> Proposal | None:
    proposals = node.get("/v1/proposals", ProposalPage).proposals
    return next((each for each in proposals if each.status in ("open", "accepted") and is_this_change(each)), None)
