"""Opens connections to the addresses of members, directly or through the hospital's proxy."""

import trio
from libp2p.io.exceptions import ConnectionClosedError

from node.ledger.network.peers import NetworkLimits
from node.ledger.network.tcp import (
    AddressError,
    ConnectError,
    SocketAddress,
    TcpStream,
    connect,
    parse_address,
    resolve_multiaddr,
)
from node.proxy import ConnectTunnel, Proxy, ProxyError, ProxyLoginError
from node.settings.config import format_multiaddr

# Simultaneous DNS lookups: while no DNS server answers, each one blocks a thread for up to half a minute.
_LOOKUPS_MAX = 16
# A login that the proxy has rejected is not sent again for this long, because many failures lock an account.
LOGIN_AGAIN_S = 60.0


class Dialler:
    """Resolves a peer's multiaddr to socket addresses, and dials one."""

    def __init__(self, limits: NetworkLimits, proxy: Proxy | None) -> None:
        """Send all connections through ``proxy``, if there is one."""
        self._limits = limits
        self._proxy = proxy
        self._lookups = trio.CapacityLimiter(_LOOKUPS_MAX)
        self._trial = trio.Lock()
        # The login that was last sent, and the proxy's objection to it.
        self._login = self._rejection = ""
        self._login_sent_s = float("-inf")

    async def resolve(self, address: str) -> list[SocketAddress]:
        """Return the socket addresses behind a multiaddr, or those of the proxy.

        Raises:
            ConnectError: the message gives the reason.
        """
        if self._proxy is None:
            return await resolve_multiaddr(address, self._limits.lookup_s_max, self._lookups)
        try:
            proxy = format_multiaddr(self._proxy.host, self._proxy.port)
            return await resolve_multiaddr(proxy, self._limits.lookup_s_max, self._lookups)
        except ConnectError as error:
            raise ConnectError(f"cannot resolve the proxy: {error}") from error

    async def connect(self, place: SocketAddress, address: str) -> TcpStream:
        """Open a connection to an address, at one of the socket addresses from ``resolve``.

        Raises:
            ConnectError: the message gives the reason.
        """
        if self._proxy is None:
            return await connect(place, self._limits.connect_s_max)
        try:
            return await self._connect_through(place, address, self._proxy.login())
        except (ProxyError, AddressError) as error:
            raise ConnectError(str(error)) from error
        except (ConnectError, ConnectionClosedError) as error:
            raise ConnectError(f"cannot reach the proxy: {error}") from error
        except trio.TooSlowError as error:
            raise ConnectError("no answer through the proxy") from error

    async def _connect_through(self, proxy: SocketAddress, address: str, login: str) -> TcpStream:
        self._refuse_if_rejected(login)
        tunnel = ConnectTunnel(*parse_address(address), login)
        tcp = await connect(proxy, self._limits.connect_s_max)
        try:
            # One connection tries a login out while the others wait. Otherwise a wrong one fails once for each member.
            async with self._trial:
                if login and not self._was_just_sent(login):
                    await self._open(tunnel, tcp, login)
            if not tunnel.is_open:
                await self._open(tunnel, tcp, login)
        finally:
            if not tunnel.is_open:
                await tcp.close()
        return tcp

    async def _open(self, tunnel: ConnectTunnel, tcp: TcpStream, login: str) -> None:
        self._refuse_if_rejected(login)
        rejection = ""
        try:
            with trio.fail_after(self._limits.connect_s_max):
                await tcp.write(tunnel.request)
                while not tunnel.is_open:
                    tunnel.feed(await tcp.read(1))
        except ProxyLoginError as error:
            rejection = str(error)
            raise
        finally:
            # An older connection that ends now says nothing new about a login that was rejected meanwhile.
            if not (self._rejection and self._was_just_sent(login)):
                self._login = login
                self._rejection = rejection
                self._login_sent_s = trio.current_time()

    def _was_just_sent(self, login: str) -> bool:
        return login == self._login and trio.current_time() < self._login_sent_s + LOGIN_AGAIN_S

    def _refuse_if_rejected(self, login: str) -> None:
        if self._rejection and self._was_just_sent(login):
            raise ProxyLoginError(self._rejection)
