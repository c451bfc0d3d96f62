"""The addresses of the members' nodes, as a home knows them, and whether anything answers there."""

import errno
import socket
from contextlib import suppress

import msgspec

from caretrace.client.errors import CareTraceError
from caretrace.protocol.codec import DecodeError
from caretrace.protocol.invite import Contact
from caretrace.protocol.members import decode_addresses
from node.settings.config import is_multiaddr, parse_multiaddr
from node.settings.home import Home
from node.settings.membership import load_genesis

DIAL_S = 2.0


class _MembersFile(msgspec.Struct):
    members: tuple[Contact, ...]


def load_peer_addresses(home: Home, own_name: str) -> dict[str, tuple[str, ...]]:
    """Return the other members' newest addresses that a home's node has saved, or else the founders'."""
    found: dict[str, tuple[str, ...]] = {}
    with suppress(CareTraceError):
        found = {each.name: each.addresses for each in load_genesis(home).body.members}
    with suppress(FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError):
        saved = msgspec.json.decode(home.members_file.read_bytes(), type=_MembersFile)
        found = {each.name: each.addresses for each in saved.members}
    with suppress(FileNotFoundError, DecodeError):
        moves = (each.stated for each in decode_addresses(home.addresses_file.read_bytes()))
        found |= {each.member: each.addresses for each in moves if each.member in found}
    return {name: tuple(filter(is_multiaddr, each)) for name, each in found.items() if name != own_name}


def find_peer_at(home: Home, own_name: str, address: str) -> str | None:
    """Return the other member whose node has this address, also under another name of its host."""
    host, port = parse_multiaddr(address)
    for name, addresses in load_peer_addresses(home, own_name).items():
        if any(at == port and _is_same_host(host, other) for other, at in map(parse_multiaddr, addresses)):
            return name
    return None


def _is_same_host(first: str, second: str) -> bool:
    return first.lower() == second.lower() or not _resolve_host(first).isdisjoint(_resolve_host(second))


def _resolve_host(host: str) -> set[str]:
    with suppress(OSError, UnicodeError):
        return {str(each[4][0]) for each in socket.getaddrinfo(host, None)}
    return set()


def is_port_taken(host: str, port: int) -> bool:
    """Tell whether a program on this machine keeps a node from listening at an address."""
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def is_port_open(host: str, port: int) -> bool:
    """Return whether a TCP port accepts connections. A wildcard address is tried on loopback."""
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)  # noqa: S104 - it is read, not bound
    try:
        with socket.create_connection((host, port), timeout=DIAL_S):
            return True
    except OSError:
        return False
