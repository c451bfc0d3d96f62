"""Lets only a hospital's load balancers use a server, and learns from them who is asking."""

from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from starlette.types import ASGIApp, Receive, Scope, Send

from node.servers.api.responses import ProblemError

_FOR_ANYBODY = ("/livez", "/readyz")


class TrustedProxyMiddleware:
    """ASGI middleware that refuses all other addresses, except for health checks.

    The request's ``client`` becomes the address that the proxy states in ``X-Forwarded-For``.
    """

    def __init__(self, app: ASGIApp, proxies: Sequence[str]) -> None:
        """Take the addresses or networks of the proxies, such as ``10.0.0.0/24``."""
        self._app = app
        self._networks = [ip_network(each.strip(), strict=False) for each in proxies]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Check where a request comes from, then pass it on."""
        peer = scope["client"][0] if scope.get("client") else ""
        if self._is_proxy(_address(peer)):
            await self._app({**scope, "client": (self._client(scope) or peer, 0)}, receive, send)
        elif scope["path"] in _FOR_ANYBODY:
            await self._app(scope, receive, send)
        else:
            hint = "use the public address; or add this one to the node's http_proxies, or to the gateway's --proxy"
            problem = ProblemError(403, "http.not_proxy", f"{peer} is not one of this server's proxies", hint=hint)
            await problem(scope, receive, send)

    def _client(self, scope: Scope) -> str:
        """Return the last forwarded address that is not a proxy's. The client may have invented those before it."""
        stated = b",".join(value for name, value in scope["headers"] if name == b"x-forwarded-for")
        for address in map(_address, reversed(stated.decode("latin-1").split(","))):
            if not self._is_proxy(address):
                return str(address or "")
        return ""

    def _is_proxy(self, address: IPv4Address | IPv6Address | None) -> bool:
        return address is not None and any(address in each for each in self._networks)


def _address(text: str) -> IPv4Address | IPv6Address | None:
    """Read an address. Some load balancers add the port."""
    text = text.strip()
    if text.startswith("["):
        host = text[1:].partition("]")[0]
    elif "." in text[:4]:
        host = text.partition(":")[0]
    else:
        host = text
    try:
        address = ip_address(host)
    except ValueError:
        return None
    return (address.ipv4_mapped if isinstance(address, IPv6Address) else None) or address
