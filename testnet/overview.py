"""What ``testnet up`` and ``testnet status`` show."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError
from caretrace.client.http import NodeClient
from caretrace.keys.private_file import write_private
from cli.command import CommandResult
from cli.layout import format_table, is_terminal
from cli.summary import StatusMark, Summary
from testnet.cluster import (
    Cluster,
    ClusterNode,
    gateway_urls_and_tokens,
)
from testnet.histories.model import SOUTH
from testnet.histories.rosa import ROSA
from testnet.people import (
    people_wallet_folder,
)
from testnet.relay import (
    RelayCommand,
    RelayReport,
    fetch_network_faults,
    send_relay_command,
)
from testnet.tour.process import tour_address


def network_overview(cluster: Cluster, *, has_just_started: bool = False) -> CommandResult:
    """Describe the nodes and their addresses. A terminal gets the tokens in files, because they would fill it."""
    nodes = [_describe(place) | gateway_urls_and_tokens(cluster, place) for place in cluster.nodes]
    relay = _relay(cluster)
    tour = tour_address(cluster)
    fields = {"dir": str(cluster.folder), "network": cluster.network, "nodes": nodes, "relay": relay}
    rows = [
        (n["name"], n["running"], n["ready"], n["height"], (n["state_root"] or "")[:16], n["web"], n["home"])
        for n in nodes
    ]
    lines = [format_table(("node", "running", "ready", "height", "state root", "pages", "home"), rows, "no nodes")]
    lines += _gateway_lines(nodes, lambda node: node["token"])
    result = CommandResult(fields, "\n".join(lines)).with_summary(lambda: _summary(cluster, nodes))
    if relay is not None:
        faults = format_faults(relay) if relay["running"] else "the relay is not running, so no node reaches another"
        result = result.followed_by(f"\n{faults}")
    if cluster.ehr:
        result = result.with_fields(ehr=cluster.ehr_url).followed_by(f"\n{_format_pilot(cluster)}")
    if tour:
        text = f"Open {tour}\n\n{result.text}" if has_just_started else f"{result.text}\ntour: {tour}"
        result = replace(result, text=text).with_fields(tour=tour)
    if has_just_started and is_terminal():
        result = result.followed_by(f"\n\nNext: {_first_command(cluster)}")
    return result


def _summary(cluster: Cluster, nodes: list[dict[str, Any]]) -> Summary:
    ready = sum(node["ready"] for node in nodes)
    rows = [(n["name"], n["running"], n["ready"], n["height"], n["web"]) for n in nodes]
    paragraphs = [format_table(("NODE", "RUNNING", "READY", "HEIGHT", "PAGES"), rows, "")]
    if gateways := _gateway_lines(nodes, partial(_save_token, cluster)):
        paragraphs.append("\n".join(gateways))
    return Summary(
        f"{ready} of {len(nodes)} nodes are ready.",
        [f"their homes are in {_short_path(cluster.folder)}"],
        "\n\n".join(paragraphs),
        StatusMark.GOOD if ready == len(nodes) else StatusMark.WARNING,
    )


def _gateway_lines(nodes: list[dict[str, Any]], show_token: Callable[[dict[str, Any]], str]) -> list[str]:
    lines = []
    for node in nodes:
        if "fhir" in node:
            token = show_token(node) if node["token"] else "none"
            lines.append(f"{node['name']}'s staff log in at {node['staff_pages']}")
            lines.append(f"{node['name']} answers FHIR at {node['fhir']}; a physician's token: {token}")
    return lines


def _save_token(cluster: Cluster, node: dict[str, Any]) -> str:
    file = cluster.folder / f"{node['name']}.token"
    write_private(file, node["token"].encode(), replace=True)
    return f"in {_short_path(file)}"


def _short_path(path: Path) -> Path:
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path


def _first_command(cluster: Cluster) -> str:
    return f"caretrace patient register NAME --node {cluster.places[0].name}{cluster.dir_option}"


def _format_pilot(cluster: Cluster) -> str:
    lines = [f"{node.name} receives HL7 v2 by MLLP at {node.mllp}" for node in cluster.places if node.mllp]
    lines.append(f"south's EHR answers FHIR at {cluster.ehr_url}")
    if people_wallet_folder(cluster).exists():
        lines.append(f"Log in at south as Dr Ito, and find {ROSA.given} {ROSA.family} by her MRN {ROSA.mrns[SOUTH]}.")
    return "\n".join(lines)


def _relay(cluster: Cluster) -> dict[str, Any] | None:
    """Return the state of the relay; None if the nodes are connected directly."""
    if not cluster.is_relayed:
        return None
    if send_relay_command(cluster.folder, RelayCommand()) is None:
        return {"running": False}
    return {"running": True, **fault_fields(fetch_network_faults(cluster))}


def _describe(node: ClusterNode) -> dict[str, Any]:
    known = None
    if node.pid is not None:
        with suppress(CareTraceError):  # A node that does not answer is shown as not ready.
            known = NodeClient(node.name, node.socket, 2.0).get("/v1/status", Status)
    return {
        "name": node.name,
        "pid": node.pid,
        "home": str(node.home),
        "http": node.http,
        "pages": f"http://{node.http}/" if node.http else "",
        "web": node.web,
        "p2p": node.p2p,
        **({"mllp": node.mllp} if node.mllp else {}),
        "running": node.pid is not None,
        "ready": bool(known and known.ready),
        "height": known.height if known else None,
        "state_root": known.state_root if known else None,
    }


def format_faults(fields: dict[str, Any]) -> str:
    """Describe which connections are cut or slow."""
    cuts = [f"nothing arrives from {cut['from']} at {cut['to']}" for cut in fields["cuts"]]
    slow = [
        f"{s['name']} is slow: {s['delay_ms']} ms, give or take {s['jitter_ms']}, and {s['loss_percent']} % lost"
        + (f", on a link of {s['kbit_per_s']} kbit/s" if "kbit_per_s" in s else "")
        for s in fields["slow"]
    ]
    return "\n".join(cuts + slow) or "all connections work"


def fault_fields(report: RelayReport) -> dict[str, Any]:
    """Return which connections are cut or slow, for ``--json``."""
    return {
        "relay_pid": report.pid,
        "cuts": [{"from": sender, "to": receiver} for sender, receiver in sorted(report.weather.cuts)],
        "slow": [
            {"name": name, "delay_ms": s.delay_ms, "jitter_ms": s.jitter_ms, "loss_percent": s.loss_percent}
            | ({"kbit_per_s": s.kbit_per_s} if s.kbit_per_s else {})
            for name, s in sorted(report.weather.slow.items())
        ],
    }
