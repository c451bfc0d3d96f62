"""Dials a node from outside its process, and the peers of a node that cannot report on them."""

import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from caretrace.answers.checks import DiagnosticFinding
from caretrace.answers.status import Peer
from caretrace.hosts import is_loopback
from node.conditions import CONDITIONS
from node.proxy import ConnectTunnel, Proxy, ProxyError, ProxyTargetError, configured_proxy
from node.settings.addresses import DIAL_S, is_port_open, load_peer_addresses
from node.settings.config import (
    Config,
    parse_multiaddr,
)
from node.settings.home import Home

_PROXY = "check the proxy and its settings: docs/operating/network.md"
_FIREWALLS = "ask that hospital whether its node runs. If so, check the firewalls: docs/operating/network.md"


def check_ports(config: Config, *, is_running: bool) -> Iterator[DiagnosticFinding]:
    """Check that a node's ports answer if it runs, and are free if not."""
    for address in config.listen:
        host, port = parse_multiaddr(address)
        if ":" in host and not _has_ipv6():
            continue
        answers = is_port_open(host, port)
        if answers == is_running:
            yield DiagnosticFinding("port", "good", f"{address} {'answers' if answers else 'is free'}")
        elif answers:
            yield DiagnosticFinding(
                "port", "bad", f"another program uses {address}", "stop it, or change the setting listen"
            )
        else:
            yield DiagnosticFinding(
                "port", "bad", f"the node runs, and {address} does not answer", "see the node's log"
            )


def dial_announced_addresses(home: Home, config: Config) -> Iterator[DiagnosticFinding]:
    """Dial the node as the other members do. Silence is no condition, because NAT can hide a correct address.

    The node itself reports an address that is certainly wrong.
    """
    for address in config.advertise:
        if address in config.listen:
            continue  # The check of the ports has tried it.
        host, port = parse_multiaddr(address)
        if is_port_open(host, port):
            yield DiagnosticFinding("address", "good", f"{address} answers")
        elif not is_loopback(host) and configured_proxy(home, config) is None:
            found = f"the node announces {address}, and nothing answers there"
            advice = f"unless NAT or a firewall hides it from this machine: {CONDITIONS['address_wrong'].remedy}"
            yield DiagnosticFinding("address", "doubtful", found, advice)


def describe_connection(peer: Peer) -> DiagnosticFinding:
    """Say how a connected peer is reached."""
    relay = f"connected through {peer.via}, because the direct connection fails: {peer.why or 'not connected'}"
    return DiagnosticFinding(peer.name, "good", relay if peer.via else "connected")


def dial_peers(home: Home, config: Config) -> Iterator[DiagnosticFinding]:
    """Connect to the other members, for a node that cannot report its own connections."""
    places = {name: config.reach.get(name) or known for name, known in load_peer_addresses(home, config.name).items()}
    proxy = configured_proxy(home, config)
    addresses = [address for each in places.values() for address in each]
    try:
        # One trial first: a wrong password that is sent once for each member could lock the account.
        if proxy is not None and addresses:
            with suppress(ProxyTargetError):
                _tunnels(proxy, *parse_multiaddr(addresses[0]))
    except ProxyError as error:
        yield DiagnosticFinding("proxy", "bad", str(error), _PROXY)
        return
    # All at once, because a firewall lets each connection wait until its timeout.
    with ThreadPoolExecutor(max_workers=len(places) or 1) as pool:
        yield from pool.map(partial(_port_of, proxy), places, places.values())


def _port_of(proxy: Proxy | None, member: str, addresses: Sequence[str]) -> DiagnosticFinding:
    found = f"nothing answers at {', '.join(addresses)}"
    for host, port in map(parse_multiaddr, addresses):
        try:
            if is_port_open(host, port) if proxy is None else _tunnels(proxy, host, port):
                return DiagnosticFinding(member, "good", "its port answers")
        except ProxyError as error:
            found = str(error)
    return DiagnosticFinding(member, "doubtful", found, _FIREWALLS if proxy is None else _PROXY)


def _tunnels(proxy: Proxy, host: str, port: int) -> bool:
    """Return whether a port answers through the proxy in time; raises ProxyError if the proxy fails or refuses."""
    tunnel = ConnectTunnel(host, port, proxy.login())
    try:
        connection = socket.create_connection((proxy.host, proxy.port), timeout=DIAL_S)
    except OSError as error:
        raise ProxyError(f"the proxy is not reached: {error.strerror or error}") from None
    with connection, suppress(OSError):
        connection.sendall(tunnel.request)
        while not tunnel.is_open:
            tunnel.feed(connection.recv(1))
    return tunnel.is_open


def _has_ipv6() -> bool:
    with suppress(FileNotFoundError):
        return bool(Path("/proc/net/if_inet6").read_text())
    return False
