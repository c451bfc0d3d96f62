"""``caretrace testnet add`` and ``remove``: change the members with the commands and votes of real operators."""

from dataclasses import replace
from itertools import islice
from pathlib import Path

import click

from caretrace.answers.members import Proposal
from caretrace.answers.status import Status
from caretrace.client.errors import usage_error
from caretrace.client.http import NodeClient
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.members import ProposeJoining
from cli.command import CliCommand, CommandResult
from cli.commands.members.governance import check_quorum_after_change
from cli.options import allow_fewer
from cli.prompts import print_status
from cli.summary import format_count
from node.settings.config import format_multiaddr
from node.settings.home import Home
from testnet.cluster import (
    HOST,
    READY_TIMEOUT_S,
    Cluster,
    ClusterError,
    ClusterNode,
    catch_up,
    deferring_signals,
    is_port_free,
    load_cluster,
    start_node,
    stop_gateway,
    stop_node,
    testnet_folder,
    wait_for_nodes,
    why_not_ready,
)
from testnet.demo_runner import DemoRunner
from testnet.lifecycle import create_test_home, parse_hospital_name, supports_tour
from testnet.tour.process import stop_tour
from testnet.votes import vote_for

_REQUEST_S = 30.0
_PBFT_VALIDATORS_MIN = 4


@click.command("add", cls=CliCommand, example="caretrace testnet add harbour")
@click.argument("name")
@testnet_folder
def add_member(name: str, folder: Path) -> CommandResult:
    """Add a hospital: the members vote to admit it as a validator, and its node starts.

    After an interruption, the same command continues.
    """
    cluster = load_cluster(folder)
    name = parse_hospital_name(name)
    if _removed_home(cluster, name).exists():
        raise usage_error(f"{name} was removed, and a member's name is never given again", "choose another name")
    if any(node.name == name for node in cluster.places):
        raise usage_error(f"{name} is a member already", f"caretrace testnet start {name}{cluster.dir_option}")
    if all(node.name != name for node in cluster.added):
        _admit(cluster, name)
        cluster = load_cluster(folder)
    node = cluster.place(name)
    if node.pid is None:
        print_status(f"starting {name}")
        start_node(node)
    wait_for_nodes((node,), _why_not_validating, READY_TIMEOUT_S)
    sentence = f"{name} has joined, and validates. The network has {format_count(len(cluster.nodes), 'hospital')}."
    fields = {"name": name, "home": str(node.home), "web": node.web}
    return CommandResult(fields, sentence).with_sentence(sentence, f"its pages: {node.web}")


def _admit(cluster: Cluster, name: str) -> None:
    """Create a hospital's home, vote for its card, and give it an invite."""
    inviter = _ready_node(cluster)
    versions = _status(inviter).protocol
    protocol = versions.version if versions else 0
    if protocol < (needed := DECLARED[ProposeJoining].since):
        raise usage_error(f"this requires protocol version {needed}", "caretrace members propose admit")
    home = Home(cluster.folder / name)
    if not home.card_file.exists():
        p2p_port, http_port = _next_ports(cluster)
        node = ClusterNode(name=name, home=home.path, http=f"{HOST}:{http_port}", p2p=format_multiaddr(HOST, p2p_port))
        with deferring_signals():
            create_test_home(node, protocol)
    print_status(f"voting to admit {name}")
    vote_for(cluster, ("admit", str(home.card_file), "--role", "validator"), lambda each: _is_about(each, "join", name))
    invite = cluster.folder / f"{name}.invite"
    runner = DemoRunner(cluster.folder)
    runner.run("members", "invite", name, "--node", inviter.name, "--out", str(invite))
    runner.run("join", str(invite), "--home", str(home.path), "--no-start")
    invite.unlink()


def _next_ports(cluster: Cluster) -> list[int]:
    """Return the first two free ports above those that the network uses."""
    addresses = (text for node in (*cluster.places, *cluster.added) for text in (node.http, node.gateway, node.mllp))
    last = max(int(text.rpartition(":")[2]) for text in (*addresses, cluster.provider, cluster.ehr) if text)
    free = (port for port in range(last + 1, 1 << 16) if is_port_free(port))
    return list(islice(free, 2))


def _why_not_validating(node: ClusterNode) -> str:
    return why_not_ready(node) or ("" if node.name in _status(node).validators else "it is no validator yet")


@click.command("remove", cls=CliCommand, example="caretrace testnet remove harbour")
@click.argument("name")
@allow_fewer
@testnet_folder
def remove_member(name: str, allow_fewer: bool, folder: Path) -> CommandResult:
    """Remove a hospital for good: the members vote for that, and its node stops.

    Nobody can read the records that only it holds. The tour ends when one of the first hospitals is removed.
    """
    cluster = load_cluster(folder)
    node = cluster.place(name)
    if cluster.places == (node,):
        raise usage_error(f"{name} is the last of the first hospitals", f"caretrace testnet clean{cluster.dir_option}")
    if cluster.genesis().body.engine == "pbft" and len(cluster.nodes) <= _PBFT_VALIDATORS_MIN and not allow_fewer:
        hint = f"give --allow-fewer-than-four, or first: caretrace testnet add NAME{cluster.dir_option}"
        raise usage_error(f"without {name}, the network would tolerate no faulty hospital", hint)
    check_quorum_after_change(_status(_ready_node(cluster)), "remove", node.name, None)
    remaining = _without(cluster, node)
    print_status(f"voting to remove {name}")
    change = ("remove", node.name, "--allow-fewer-than-four")
    vote_for(cluster, change, lambda each: _is_about(each, "remove", node.name), force=True)
    for other in remaining.nodes:
        if other.pid is not None:
            catch_up(cluster, other)  # Until the others have that block, their quorum may need this node.
    has_lost_tour = supports_tour(cluster) and not supports_tour(remaining)
    old_home = _removed_home(cluster, node.name)
    with deferring_signals():
        if has_lost_tour:
            stop_tour(cluster)
        stop_gateway(cluster, node)
        stop_node(node)
        old_home.parent.mkdir(exist_ok=True)
        node.home.rename(old_home)
        remaining.save()
    sentence = f"{name} is removed. The network has {format_count(len(remaining.nodes), 'hospital')}."
    note = f"The tour has ended, because its test people need {name}." if has_lost_tour else ""
    fields = {"name": node.name, "home": str(old_home)}
    return CommandResult(fields, sentence, note).with_sentence(sentence, f"its home is now {old_home}")


def _without(cluster: Cluster, removed: ClusterNode) -> Cluster:
    places = []
    for node in cluster.places:
        if node != removed:
            reach = tuple((name, address) for name, address in node.reach if name != removed.name)
            places.append(replace(node, reach=reach))
    added = [node for node in cluster.added if node != removed]
    return replace(cluster, places=tuple(places), added=tuple(added))


def _removed_home(cluster: Cluster, name: str) -> Path:
    return cluster.folder / "removed" / name


def _is_about(proposal: Proposal, kind: str, name: str) -> bool:
    return (proposal.change.kind, proposal.change.name) == (kind, name)


def _ready_node(cluster: Cluster) -> ClusterNode:
    """Return a node that has a quorum, or refuse at once: no vote could be committed."""
    for node in cluster.nodes:
        if not why_not_ready(node):
            return node
    raise ClusterError("too few nodes are ready to vote", hint=f"caretrace testnet up{cluster.dir_option}")


def _status(node: ClusterNode) -> Status:
    return NodeClient(node.name, node.socket, _REQUEST_S).get("/v1/status", Status)
