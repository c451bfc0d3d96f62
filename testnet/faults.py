"""``caretrace testnet kill``, ``partition``, ``tamper`` and the like: causes faults in a test network."""

import re
import shutil
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from cli.client import Json, Node, part_of
from cli.command import Answer, Verb, usage_error
from cli.ledger import verify_folder
from testnet.cluster import (
    READY_TIMEOUT_S,
    Cluster,
    ClusterError,
    NodePlace,
    kill_node,
    load_cluster,
    send_signal,
    start_node,
    stop_node,
    testnet_folder,
    wait_for,
    why_not_ready,
    why_not_up,
)
from testnet.relay import RelayReport, Slowness, Weather, change_weather, weather_of

# --- Failures ---------------------------------------------------------------------------------------------------------


_DELAY_MS_MAX = 60_000
_DURATION = re.compile(r"\A(\d{1,5})(ms|s)\Z", re.ASCII)


class Milliseconds(click.ParamType[int]):
    """A short time, such as ``50ms`` or ``2s``."""

    name = "TIME"

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Read a time.

        Raises:
            BadParameter: it is not a time, or longer than a minute.
        """
        if isinstance(value, int):
            return value
        match = _DURATION.match(value)
        milliseconds = int(match[1]) * (1 if match[2] == "ms" else 1000) if match else None
        if milliseconds is None or milliseconds > _DELAY_MS_MAX:
            self.fail(f"{value!r} is not a time up to a minute, such as 50ms or 2s", param, ctx)
        return milliseconds


@click.command(cls=Verb, example="caretrace testnet kill west")
@click.argument("name")
@testnet_folder
def kill(name: str, folder: Path) -> Answer:
    """Kill a node, like a crash (SIGKILL)."""
    pid = kill_node(load_cluster(folder).place(name))
    return Answer({"name": name, "pid": pid}, f"{name} is dead (process {pid})")


@click.command(cls=Verb, example="caretrace testnet pause west")
@click.argument("name")
@testnet_folder
def pause(name: str, folder: Path) -> Answer:
    """Freeze a node (SIGSTOP): it keeps its connections but does not answer."""
    pid = send_signal(load_cluster(folder).place(name), signal.SIGSTOP)
    return Answer({"name": name, "pid": pid}, f"{name} is frozen")


@click.command(cls=Verb, example="caretrace testnet resume west")
@click.argument("name")
@testnet_folder
def resume(name: str, folder: Path) -> Answer:
    """Continue a frozen node (SIGCONT)."""
    pid = send_signal(load_cluster(folder).place(name), signal.SIGCONT)
    return Answer({"name": name, "pid": pid}, f"{name} continues")


@click.command(
    cls=Verb,
    example="caretrace testnet partition north,east south,west\ncaretrace testnet partition north --one-way",
)
@click.argument("side", metavar="NAMES")
@click.argument("other", metavar="[NAMES]", required=False)
@click.option("--one-way", is_flag=True, help="Lose only what the first side sends.")
@testnet_folder
def partition(side: str, other: str | None, one_way: bool, folder: Path) -> Answer:
    """Cut the connections between two sides until `heal`; without a second side, between the first and all others.

    Connections stay open but nothing arrives, as when a cable is cut. Earlier cuts stay. This requires a network that
    was started with `testnet up --relay`.
    """
    cluster = load_cluster(folder)
    before = weather_of(cluster).weather
    first = _side(cluster, side)
    second = _side(cluster, other) if other else [place.name for place in cluster.places if place.name not in first]
    if not second or set(first) & set(second):
        raise usage_error("name two sides of the partition; a node can be on only one", "north,east south,west")
    cuts = {(sender, receiver) for sender in first for receiver in second}
    if not one_way:
        cuts |= {(receiver, sender) for sender, receiver in cuts}
    return _weather_answer(change_weather(cluster, Weather(before.cuts | cuts, before.slow)))


@click.command(cls=Verb, example="caretrace testnet slow south --delay 50ms --jitter 20ms --loss 5")
@click.argument("name")
@click.option(
    "--delay", "delay_ms", type=Milliseconds(), default=0, help="Additional delay of each packet, in each direction."
)
@click.option("--jitter", "jitter_ms", type=Milliseconds(), default=0, help="By how much the delay varies.")
@click.option("--loss", "loss_percent", type=click.IntRange(0, 100), default=0, help="Percentage of lost packets.")
@testnet_folder
def slow(name: str, delay_ms: int, jitter_ms: int, loss_percent: int, folder: Path) -> Answer:
    """Slow all connections of a node until `heal`; this requires a network that was started with `testnet up --relay`.

    As with TCP, nothing is lost for good: a lost packet is sent again after 200 ms, and the following ones wait for it.
    """
    cluster = load_cluster(folder)
    before = weather_of(cluster).weather
    if not delay_ms and not jitter_ms and not loss_percent:
        raise usage_error("choose --delay, --jitter or --loss", "--delay 50ms")
    slowness = {cluster.place(name).name: Slowness(delay_ms, jitter_ms, loss_percent)}
    return _weather_answer(change_weather(cluster, Weather(before.cuts, before.slow | slowness)))


@click.command(cls=Verb, example="caretrace testnet heal")
@testnet_folder
def heal(folder: Path) -> Answer:
    """Repair all connections: none is cut or slow any more."""
    return _weather_answer(change_weather(load_cluster(folder), Weather()))


def weather_fields(cluster: Cluster) -> dict[str, Any]:
    """Return which connections are cut or slow, for ``--json``."""
    return _report_fields(weather_of(cluster))


def weather_words(fields: dict[str, Any]) -> str:
    """Describe which connections are cut or slow."""
    cuts = [f"nothing arrives from {cut['from']} at {cut['to']}" for cut in fields["cuts"]]
    slow = [
        f"{s['name']} is slow: {s['delay_ms']} ms, give or take {s['jitter_ms']}, and {s['loss_percent']} % lost"
        for s in fields["slow"]
    ]
    return "\n".join(cuts + slow) or "all connections work"


def _report_fields(report: RelayReport) -> dict[str, Any]:
    return {
        "relay_pid": report.pid,
        "cuts": [{"from": sender, "to": receiver} for sender, receiver in sorted(report.weather.cuts)],
        "slow": [
            {"name": name, "delay_ms": s.delay_ms, "jitter_ms": s.jitter_ms, "loss_percent": s.loss_percent}
            for name, s in sorted(report.weather.slow.items())
        ],
    }


def _weather_answer(report: RelayReport) -> Answer:
    fields = _report_fields(report)
    return Answer(fields, weather_words(fields))


def _side(cluster: Cluster, text: str) -> list[str]:
    return [cluster.place(name.strip()).name for name in text.split(",")]


# --- Dishonest hospitals ----------------------------------------------------------------------------------------------


# The members take turns to report, three seconds each.
_REPORTED_S = 20.0
_ATTEMPTS = 3


@click.command(cls=Verb, example="caretrace testnet tamper west")
@click.argument("name")
@testnet_folder
def tamper(name: str, folder: Path) -> Answer:
    """Change the past in a node's database, as a dishonest administrator could, and let verification find it.

    The database now claims that the newest transaction had no effect. `caretrace ledger verify` names the block. Then
    the node fetches the true ledger from the other members.
    """
    cluster = load_cluster(folder)
    place, _ = cluster.place(name), _witness(cluster, name)
    stop_node(place)
    data, genesis = place.home / "data", cluster.folder / "genesis.json"
    # Imported late: it loads the contracts and LevelDB.
    from testnet.dishonesty import deny_newest

    tampered = deny_newest(data, genesis.read_bytes())
    if tampered is None:
        _restart(place, why_not_ready)
        raise ClusterError(f"the ledger of {name} has no transaction to tamper with; register a patient first")
    found = verify_folder(data, genesis).first_bad
    shutil.rmtree(data / "ledger")
    _restart(place, why_not_ready)
    if found is None:
        raise ClusterError(f"the verification did not find what was changed in block {tampered.height}")
    fields = {
        "name": name,
        **tampered._asdict(),
        "found": {"height": found.height, "area": found.area, "why": found.why},
    }
    text = (
        f"The database of {name} was changed. It claimed that the transaction {tampered.transaction[:12]} "
        f"({tampered.method}) had no effect.\n"
        f"caretrace ledger verify found it: block {found.height}, {found.area}: {found.why}\n"
        f"{name} has fetched the true ledger from the other members."
    )
    return Answer(fields, text)


@click.command(cls=Verb, example="caretrace testnet cheat south")
@click.argument("name")
@testnet_folder
def cheat(name: str, folder: Path) -> Answer:
    """Let a hospital sign two contradicting votes for one block, and the others prove it.

    The proof is on the ledger: see `caretrace evidence list`. The node then refuses to vote until it has a new key, so
    this network can lose no further node.
    """
    cluster = load_cluster(folder)
    place, witness = cluster.place(name), _witness(cluster, name)
    voting = part_of(witness.get("/v1/status", Json), "quorum", dict[str, int])
    if voting["have"] <= voting["need"]:
        hint = "make a new network: caretrace testnet clean, then caretrace testnet up"
        raise ClusterError(f"{voting['have']} members vote, and without {name} they are too few", hint=hint)
    known = {each.get("evidence") for each in _evidence(witness, name)}
    stop_node(place)
    # Imported late: it loads libp2p.
    from testnet.dishonesty import vote_twice

    new: list[Json] = []
    for _ in range(_ATTEMPTS):  # On a busy network the height may be decided before the votes arrive.
        status = witness.get("/v1/status", Json)
        vote_twice(place.home, status["epoch"], status["view"], status["height"] + 1)
        deadline = time.monotonic() + _REPORTED_S
        while not new and time.monotonic() < deadline:
            time.sleep(0.2)
            new = [each for each in _evidence(witness, name) if each.get("evidence") not in known]
        if new:
            break
    _restart(place, why_not_up)
    if not new:
        raise ClusterError(f"nobody reported {name} within {_ATTEMPTS * _REPORTED_S:.0f} s")
    proof = new[0]
    text = (
        f"{name} signed two different votes for block {proof['height']}.\n"
        f"{proof['reporter']} noticed, and the ledger has the proof: {proof['evidence']}\n"
        f"Anyone can check it: caretrace evidence show {proof['evidence'][:12]} --node {witness.name}\n"
        f"The members can now decide to suspend {name}. Its node does not vote until it has a new key."
    )
    return Answer({"name": name, **proof}, text)


def _witness(cluster: Cluster, name: str) -> Node:
    """Return another node, if enough others run to notice and to continue."""
    others = [place for place in cluster.places if place.name != name and place.pid is not None]
    needed = cluster.genesis().validators.quorum
    if len(others) < needed:
        raise ClusterError(f"{needed} other nodes must run; start them with: caretrace testnet up")
    return Node(others[0].name, others[0].socket, 20.0)


def _evidence(witness: Node, member: str) -> list[Json]:
    listed = part_of(witness.get("/v1/evidence", Json), "evidence", list[Json])
    return [each for each in listed if each.get("member") == member]


def _restart(place: NodePlace, why_not: Callable[[NodePlace], str]) -> None:
    start_node(place)
    wait_for((place,), why_not, READY_TIMEOUT_S)
