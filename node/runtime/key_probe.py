"""Finds out whether a node with a given key answers at an address, without disturbing its connections."""

import secrets
from contextlib import suppress

import trio
from libp2p.peer.id import ID

from node.ledger.network.dialler import Dialler
from node.ledger.network.peers import NetworkLimits
from node.ledger.network.tcp import ConnectError
from node.ledger.network.transport import Libp2pTransport, peer_id_of, quiet_library_logs


def peer_proves_node_key(address: str, node_key: bytes) -> bool:
    """Dial with a throwaway key, and tell whether the other side proves this node key in the handshake."""
    quiet_library_logs()
    return trio.run(_probe_address, address, peer_id_of(node_key))


async def _probe_address(address: str, expected: ID) -> bool:
    limits = NetworkLimits()
    proven = list[ID]()
    transport = Libp2pTransport(secrets.token_bytes(32), limits.handshake_s_max)
    dialler = Dialler(limits, None)

    def record_and_hang_up(peer_id: ID) -> bool:
        proven.append(peer_id)
        return False

    with suppress(ConnectError):
        for place in await dialler.resolve(address):
            with suppress(ConnectError):
                await transport.shake_hands(await dialler.connect(place, address), expected, record_and_hang_up)
    return expected in proven
