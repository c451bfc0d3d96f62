"""Homes that hospitals make themselves, and a network that they found with them, as docs/operating says."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from cli.home import save_settings
from node.settings.config import format_multiaddr
from node.settings.home import Home
from testnet.cluster import Cluster, ClusterNode
from tests.support.running_network import RunningNetwork, base_port

HOST = "127.0.0.1"


def cold_key(network: RunningNetwork, name: str) -> str:
    """Where a hospital keeps its organisation's key."""
    return str(network.folder / "cold" / f"{name}-organisation.key")


def found(
    network: RunningNetwork,
    founders: Sequence[str],
    later: Sequence[str] = (),
    sealed: Mapping[str, Path] | None = None,
    protocol: int | None = None,
    in_token: Mapping[str, tuple[str, str]] = {},
) -> None:
    """Have each founder make a home, and all of them sign the genesis file; no node runs yet.

    Commands also find the homes of those who join ``later``, once there are any. The keys of a founder in ``sealed``
    are sealed with the passphrase in that file. One ``in_token`` has the URIs of its token and its organisation key.
    """
    ports = iter(range(base_port(), 1 << 16))
    places = [
        ClusterNode(
            name=name, home=network.folder / name, http=f"{HOST}:{next(ports)}", p2p=format_multiaddr(HOST, next(ports))
        )
        for name in (*founders, *later)
    ]
    Cluster(network.folder, "four", tuple(places)).save()
    opening = {name: ("--passphrase-file", str(file)) for name, file in (sealed or {}).items()}
    for name in founders:
        token = ("--token", in_token[name][0], "--organisation-key", in_token[name][1]) if name in in_token else ()
        make_home(network, name, *opening.get(name, ("--no-passphrase",)), *token)
    draft = str(network.folder / "genesis.draft.json")
    cards = [str(network.place(name).home / "card.json") for name in founders]
    version = () if protocol is None else ("--protocol", str(protocol))
    network.ask("found", *cards, "--network", "four", *version, "--out", draft)
    for name in founders:
        key = in_token[name][1] if name in in_token else cold_key(network, name)
        network.ask("found", "sign", draft, "--key", key, *opening.get(name, ()))


def make_home(network: RunningNetwork, name: str, *protection: str) -> None:
    """Make the home of a hospital that has a place in the network's folder."""
    place = network.place(name)
    where = ("--home", str(place.home), "--port", place.p2p.rpartition("/")[2], "--http", place.http)
    network.ask("init", "--name", name, *where, "--organisation-key", cold_key(network, name), *protection)
    if "--passphrase-file" in protection:
        save_settings(Home(place.home), {"second_place": "rehearsal"})
