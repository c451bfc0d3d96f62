"""Loads libp2p without the libraries that it imports and a node never uses, and without needing a nameserver."""

import sys
from importlib import import_module
from types import ModuleType
from typing import Any

from typing import override

from node.ledger.network.secp256k1 import replace_coincurve

# With these HTTP clients, libp2p would request certificates. They take 10 MB of memory.
_UNUSED = ("httpx", "requests")


class _LoadedWhenUsed(ModuleType):
    """A placeholder that imports the real module when one of its attributes is read."""

    @override
    def __getattr__(self, name: str) -> object:
        self.step_aside()
        return getattr(import_module(self.__name__), name)

    def step_aside(self) -> None:
        """Let the next import load the real module."""
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]


def load_libp2p() -> None:
    """Import libp2p. Call this before anything else imports it."""
    unused = [_LoadedWhenUsed(name) for name in _UNUSED]
    for module in unused:
        sys.modules.setdefault(module.__name__, module)
    _skip_resolver_configuration()
    replace_coincurve()
    import_module("libp2p")
    for module in unused:
        module.step_aside()


def _skip_resolver_configuration() -> None:
    """Keep libp2p's DNS resolvers from reading ``resolv.conf``, which fails if that names no nameserver.

    The library makes them at its import and for each swarm. None is used: ``network.tcp`` asks the operating system.
    """
    resolvers = import_module("multiaddr.resolvers.dns")

    def initialise(self: Any) -> None:
        self._resolver = resolvers.dns.asyncresolver.Resolver(configure=False)

    resolvers.DNSResolver.__init__ = initialise
