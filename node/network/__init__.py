"""Connections between nodes: libp2p over TCP, Noise and Yamux, with workarounds for libp2p's defects.

``peers`` is the interface. From the top down: ``host`` has all peers and the gossip that reaches them, ``link`` is one
peer, and ``transport`` opens its connection and divides that into streams.
"""
